// The ring of the placement `tokens`: all tokens, with those of one node marked.
// Each site has a track of its own, and the tokens of a node that is down have crosses.

import { h } from "./elements.js";
import { getJson } from "./api.js";
import { textAlternative, downCount, legend, nodesOf, point, sitesOf } from "./rings.js";
import { counted } from "./units.js";
import { taskRunner } from "./tasks.js";

/** Tokens that are nearer than one of these steps share a line. */
const STEPS = 1024;
/** The chosen node's tokens are outside this circle, and the tracks are inside. */
const RADIUS = 125;
const state = { version: null, steps: null, node: "", failure: "", busy: false };
const runTask = taskRunner(state);

export function tokenRing(cluster) {
  const { layout } = cluster;
  if (layout.placement !== "tokens" || !layout.nodes.length) return null;
  if (state.version !== layout.version) {
    state.version = layout.version;
    runTask(cluster, async () => ({ steps: stepsOf(await getJson("v1/layout/tokens")) }));
  }
  if (state.failure) return h("p", { class: "error", role: "alert" }, state.failure);
  if (!state.steps) return null;
  const chosen = layout.nodes.find((entry) => entry.node === state.node) ?? layout.nodes[0];
  const sites = sitesOf(cluster);
  const home = sites.find(({ nodes }) => nodes.some(({ node }) => node === chosen.node));
  const { isDown } = home.nodes.find(({ node }) => node === chosen.node);
  const depth = Math.min(18, 54 / sites.length);
  const title = `${counted(chosen.tokens, "token")} of ${chosen.node}`;
  const label = textAlternative(`The ring with ${title}`, sites);
  const choose = (event) => {
    state.node = event.target.value;
    cluster.draw();
  };
  return [
    h(
      "svg",
      { class: "tokens", viewBox: "-150 -150 300 300", role: "img", "aria-label": label },
      sites.map((site, index) => track(site, RADIUS - index * depth, depth)),
      h("path", {
        class: isDown ? "chosen absent" : "chosen",
        stroke: home.colour,
        d: lines(stepsAt([chosen]), RADIUS, RADIUS + 20),
      }),
      h("text", {}, title),
      downCount(sites, 20),
    ),
    legend("Legend of the tokens", sites, symbol, (index) =>
      h("span", { class: "note" }, ` track ${index + 1}`),
    ),
    h(
      "p",
      { class: "note" },
      `The long lines are the tokens of ${chosen.node}${isDown ? ", dashed because it is down" : ""}.`,
      sites.length > 1 && " Each site has a track, and track 1 is outermost.",
      nodesOf(sites).some((entry) => entry.isDown) && " Crosses mark the tokens of a node that is down.",
    ),
    h(
      "div",
      { class: "row" },
      h(
        "label",
        {},
        "Show the tokens of",
        h(
          "select",
          { name: "tokens", onchange: choose },
          layout.nodes.map(({ node }) => h("option", { key: node, selected: node === chosen.node }, node)),
        ),
      ),
    ),
  ];
}

/** A site's tokens: a short line for each, which ends in a cross if its node is down. */
function track({ name, nodes, colour }, radius, depth) {
  const down = stepsAt(nodes.filter(({ isDown }) => isDown));
  const crosses = down.map((step) => cross(point(step / STEPS, radius - 0.6 * depth), depth / 7));
  return h(
    "g",
    { stroke: colour },
    name && h("title", {}, name),
    h("circle", { r: radius }),
    h("path", { class: "others", d: lines(stepsAt(nodes), radius - depth / 2, radius) }),
    down.length > 0 && h("path", { class: "down", d: crosses.join("") }),
  );
}

const symbol = ({ isDown }, { colour }) =>
  h(
    "path",
    isDown ? { class: "cross", d: cross("0 0", 5) } : { class: "line", stroke: colour, d: "M0 -7V7" },
  );

/** The steps at which any of these nodes has a token. A new node has none until the tokens are read again. */
const stepsAt = (nodes) => [...new Set(nodes.flatMap(({ node }) => [...(state.steps.get(node) ?? [])]))];

/** For each node the steps of the ring at which it has a token. */
function stepsOf({ nodes, tokens, owners }) {
  const [tokenView, ownerView] = [tokens, owners].map(
    (text) => new DataView(Uint8Array.from(atob(text), (character) => character.charCodeAt(0)).buffer),
  );
  const steps = new Map(nodes.map((node) => [node, new Set()]));
  for (let index = 0; 2 * index < ownerView.byteLength; index += 1) {
    const top = tokenView.getUint16(8 * index + 6, true);
    steps.get(nodes[ownerView.getUint16(2 * index, true)]).add(Math.floor((top * STEPS) / 2 ** 16));
  }
  return steps;
}

/** A line from one radius to another for each step, clockwise from the top. */
const lines = (steps, from, to) =>
  steps.map((step) => `M${point(step / STEPS, from)}L${point(step / STEPS, to)}`).join("");

/** A diagonal cross that reaches `arm` to each side of its centre. */
function cross(centre, arm) {
  const [half, whole] = [arm, 2 * arm].map((length) => length.toFixed(1));
  return `M${centre}m-${half} -${half}l${whole} ${whole}m0 -${whole}l-${whole} ${whole}`;
}
