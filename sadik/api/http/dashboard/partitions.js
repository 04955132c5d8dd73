// The ring of partitions: one circle for each replica, in the colour of the node that owns it.
// The replicas of a node that is down are hatched.

import { h } from "./elements.js";
import { textAlternative, downCount, legend, nodesOf, point, sitesOf } from "./rings.js";
import { counted } from "./units.js";

/** A larger layout is sampled at this many places. */
const ARCS_MAX = 256;
/** `group` is the name of the highlighted group of nodes, or empty. */
const state = { group: "" };

export function partitionRing(cluster) {
  const { assignment, width, partitions, nodes } = cluster.layout;
  if (!width) return null;
  const numbers = new DataView(
    Uint8Array.from(atob(assignment), (character) => character.charCodeAt(0)).buffer,
  );
  const arcs = Math.min(partitions, ARCS_MAX);
  const step = 60 / width;
  const paths = nodes.map(() => "");
  for (let arc = 0; arc < arcs; arc += 1) {
    for (let position = 0; position < width; position += 1) {
      const radius = 145 - step * (position + 0.5);
      const [from, middle, to] = [0, 0.5, 1].map((part) => point((arc + part) / arcs, radius));
      const owner = numbers.getUint16(2 * (((arc * partitions) / arcs) * width + position), true);
      paths[owner] += `M${from}${[middle, to].map((end) => `A${radius} ${radius} 0 0 1 ${end}`).join("")}`;
    }
  }
  const sites = sitesOf(cluster);
  const down = { name: "Nodes that are down", nodes: nodesOf(sites).filter(({ isDown }) => isDown) };
  const groups = [...sites, down].filter((group) => group.name && group.nodes.length);
  const chosen = groups.find(({ name }) => name === state.group);
  const shown = arcs < partitions ? `${arcs} of ${partitions} partitions` : counted(partitions, "partition");
  const label = textAlternative(`The owners of ${shown}`, sites);
  return [
    h(
      "svg",
      { class: "owners", viewBox: "-150 -150 300 300", role: "img", "aria-label": label },
      h(
        "pattern",
        {
          id: "hatching",
          width: 3,
          height: 3,
          patternUnits: "userSpaceOnUse",
          patternTransform: "rotate(45)",
        },
        h("rect", { width: 1, height: 3 }),
      ),
      nodesOf(sites).map((node) =>
        h(
          "g",
          { class: chosen && !chosen.nodes.includes(node) ? "faded" : null },
          h("title", {}, node.title),
          band(node, paths[node.number], step - 2),
        ),
      ),
      h("text", { y: -8 }, shown),
      h("text", { y: 8 }, "first replica outermost"),
      downCount(sites, 28),
    ),
    legend("Legend of the partitions", sites, (node) => band(node, "M-7 0H7", 14)),
    down.nodes.length > 0 && h("p", { class: "note" }, "Hatched replicas are on a node that is down."),
    groups.length > 0 && highlight(cluster, groups, chosen),
  ];
}

/** A node's replicas. If it is down they are hatched, and a thin line keeps the colour of the node. */
const band = ({ colour, isDown }, d, width) => [
  isDown && h("path", { class: "down", d, stroke: "url(#hatching)", "stroke-width": width }),
  h("path", { d, stroke: colour, "stroke-width": isDown ? width / 5 : width }),
];

/** Fades all nodes outside a group, so that it stands out in a dense ring and without its colours. */
function highlight(cluster, groups, chosen) {
  const choose = (event) => {
    state.group = event.target.value;
    cluster.draw();
  };
  return h(
    "div",
    { class: "row" },
    h(
      "label",
      {},
      "Highlight",
      h(
        "select",
        { name: "highlight", onchange: choose },
        h("option", { value: "" }, "All nodes"),
        groups.map((group) => h("option", { key: group.name, selected: group === chosen }, group.name)),
      ),
    ),
  );
}
