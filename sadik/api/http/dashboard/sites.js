// The section "Sites": a map of the sites and their links, and the replication backlog of each link.

import { h } from "./elements.js";
import { table } from "./tables.js";
import { count, duration, milliseconds } from "./units.js";

/** A link that lags by more than its round trip and this is drawn as a warning. */
const LAG_MS = 1000;

export function siteMap({ sites, nodes }) {
  const positions = sites.map((site, number) => {
    const members = nodes.filter(({ zone }) => zone === site.site);
    const up = members.filter(({ state }) => state === "alive").length;
    const angle = Math.PI * (sites.length === 2 ? number - 0.5 : (2 * number) / sites.length);
    return { ...site, up, all: members.length, x: 130 * Math.sin(angle), y: -100 * Math.cos(angle) };
  });
  const links = positions.flatMap((from) =>
    positions.filter((to) => to !== from).map((to) => direction(from, to)),
  );
  const [top, bottom] = [Math.min, Math.max].map((end) => end(...positions.map(({ y }) => y)));
  return h(
    "section",
    { class: "sites" },
    h("h2", {}, "Sites"),
    h(
      "div",
      { class: "columns even" },
      table(COLUMNS, links),
      h(
        "svg",
        {
          viewBox: `-180 ${top - 30} 360 ${bottom - top + 60}`,
          role: "img",
          "aria-label": "Map of the sites",
        },
        // Each direction is drawn from its site to the middle of the link.
        links.map(({ from, to, type }) =>
          h("line", {
            class: type,
            x1: from.x,
            y1: from.y,
            x2: (from.x + to.x) / 2,
            y2: (from.y + to.y) / 2,
          }),
        ),
        positions.map(({ site, up, all, x, y }) =>
          h(
            "g",
            { class: up === all ? "well" : up ? "warning" : "error", transform: `translate(${x} ${y})` },
            h("rect", { x: -44, y: -22, width: 88, height: 44, rx: 6 }),
            h("text", { y: -7 }, site),
            h("text", { y: 10, class: "note" }, `${up} of ${all} up`),
          ),
        ),
      ),
    ),
  );
}

/** One direction of a link. An unreachable site reports nothing, so its side is unknown. */
function direction(from, to) {
  const [round_trip_ms = null, backlog] = [from.round_trips_ms[to.site], from.backlog[to.site]];
  const isLate = backlog?.lag_ms > round_trip_ms + LAG_MS;
  const [type, state] =
    round_trip_ms === null
      ? ["error", from.up ? "down" : "unknown"]
      : isLate
        ? ["warning", "lagging"]
        : ["well", "up"];
  return { name: `${from.site} → ${to.site}`, from, to, round_trip_ms, backlog, type, state };
}

const COLUMNS = [
  ["Link", "", (link) => link.name],
  ["State", "", (link) => h("span", { class: link.type }, link.state)],
  ["RTT", "number", (link) => milliseconds(link.round_trip_ms)],
  [
    "Lag",
    "number",
    ({ backlog }) =>
      backlog?.lag_ms >= 1000 ? duration(backlog.lag_ms) : milliseconds(backlog?.lag_ms ?? null),
  ],
  ["Unconfirmed writes", "number", ({ backlog }) => (backlog ? count(backlog.writes) : "–")],
];
