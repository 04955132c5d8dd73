// What both rings share: each node's site, colour and state, and the same information as a legend and as text.

import { h } from "./elements.js";
import { memberOf, presence, stateLabel } from "./members.js";
import { counted, listed } from "./units.js";

/** The colours of nodes depend on the scheme, so the page is drawn again when it changes. */
export const darkScheme = matchMedia("(prefers-color-scheme: dark)");

/** Blue, amber, green and purple. Red is left out, because it marks what is down. */
const SITE_HUES = [250, 75, 165, 320];

/** A colour with enough contrast for a shape. `shade` goes from 0, the darkest, to 1. */
function colour(hue, shade) {
  const [least, most] = darkScheme.matches ? [58, 84] : [42, 64];
  return `oklch(${(least + shade * (most - least)).toFixed(1)}% 0.12 ${Math.round(hue)})`;
}

/**
 * The layout's nodes by site. Each site has a hue, and its nodes have shades of it. A single site has no name,
 * and each of its nodes has a hue. A node's `number` is its index in the layout.
 */
export function sitesOf({ overview, layout }) {
  const zones = [...new Set(layout.nodes.map(({ zone }) => zone))].sort();
  const isSingle = zones.length === 1;
  const numbered = layout.nodes.map((entry, number) => ({ ...entry, number }));
  return zones.map((zone, index) => {
    const hue = zones.length > SITE_HUES.length ? 75 + (245 * index) / (zones.length - 1) : SITE_HUES[index];
    const name = isSingle ? "" : zone ? `Site ${zone}` : "No zone";
    const nodes = numbered
      .filter((entry) => entry.zone === zone)
      .map(({ node, number }, at, { length }) => {
        const member = memberOf(overview, node);
        return {
          node,
          number,
          member,
          isDown: presence(member) === "down",
          title: [node, name, presence(member)].filter(Boolean).join(", "),
          colour: isSingle
            ? colour(220 + (360 * at) / length, at % 2 ? 1 : 0.3)
            : colour(hue, length > 1 ? at / (length - 1) : 0.6),
        };
      });
    return { name, nodes, colour: colour(hue, 0.6) };
  });
}

export const nodesOf = (sites) => sites.flatMap(({ nodes }) => nodes);

/** The text alternative of a ring: its subject, the nodes of each site, and the nodes that are not fully up. */
export function textAlternative(subject, sites) {
  const members = sites.map(
    ({ name, nodes }) => name && `${name}: ${listed(nodes.map(({ node }) => node))}.`,
  );
  const unhealthy = nodesOf(sites)
    .filter(({ member }) => member.state !== "alive")
    .map(({ node, member, isDown }) => `Node ${node} ${isDown ? "is" : "has"} ${presence(member)}.`);
  return [`${subject}.`, ...members, ...unhealthy].filter(Boolean).join(" ");
}

/** A line in the middle of a ring that counts the nodes that are down, if there are any. */
export function downCount(sites, y) {
  const nodes = nodesOf(sites);
  const down = nodes.filter(({ isDown }) => isDown).length;
  return down > 0 && h("text", { class: "error", y }, `${down} of ${counted(nodes.length, "node")} down`);
}

/**
 * One row for each site, with its nodes. `symbol(node, site)` draws a node's mark in a square of 14 units around
 * the origin, and `remark(index)` follows a site's name.
 */
export const legend = (label, sites, symbol, remark = () => null) =>
  h(
    "ul",
    { class: "legend", "aria-label": label },
    sites.map((site, index) =>
      h(
        "li",
        {},
        site.name && h("span", {}, h("b", {}, site.name), remark(index)),
        site.nodes.map((entry) =>
          h(
            "span",
            {},
            h("svg", { viewBox: "-7 -7 14 14", "aria-hidden": "true" }, symbol(entry, site)),
            entry.node,
            entry.member.state !== "alive" && stateLabel(entry.member),
          ),
        ),
      ),
    ),
  );

/** The point at a share of the circle, clockwise from the top. */
export function point(share, radius) {
  const angle = 2 * Math.PI * share;
  return `${(radius * Math.sin(angle)).toFixed(2)} ${(-radius * Math.cos(angle)).toFixed(2)}`;
}
