// The ring of partitions: one circle for each replica, in the colour of the node that owns it.

import { h } from "./elements.js";
import { counted } from "./units.js";

/** A larger layout is sampled at this many places. */
const ARCS_MAX = 256;

export function owners({ assignment, width, partitions, nodes }) {
  if (!width) return null;
  const numbers = new DataView(Uint8Array.from(atob(assignment), (one) => one.charCodeAt(0)).buffer);
  const arcs = Math.min(partitions, ARCS_MAX);
  const step = 60 / width;
  const paths = nodes.map(() => "");
  for (let arc = 0; arc < arcs; arc += 1) {
    for (let place = 0; place < width; place += 1) {
      const radius = 145 - step * (place + 0.5);
      const [from, middle, to] = [0, 0.5, 1].map((part) => point((arc + part) / arcs, radius));
      const owner = numbers.getUint16(2 * (((arc * partitions) / arcs) * width + place), true);
      paths[owner] += `M${from}${[middle, to].map((end) => `A${radius} ${radius} 0 0 1 ${end}`).join("")}`;
    }
  }
  const colour = (number) => `hsl(${Math.round((360 * number) / nodes.length + 190)} 50% ${number % 2 ? 62 : 44}%)`;
  const shown = arcs < partitions ? `${arcs} of ${partitions} partitions` : counted(partitions, "partition");
  return [
    h(
      "svg",
      { class: "owners", viewBox: "-150 -150 300 300", role: "img", "aria-label": "The owners of the partitions" },
      nodes.map(({ node }, number) =>
        h("path", { d: paths[number], stroke: colour(number), "stroke-width": step - 2 }, h("title", {}, node)),
      ),
      h("text", { y: -8 }, shown),
      h("text", { y: 8 }, "first replica outermost"),
    ),
    h(
      "ul",
      { class: "legend" },
      nodes.map(({ node }, number) =>
        h("li", {}, h("svg", { viewBox: "0 0 1 1" }, h("rect", { width: 1, height: 1, fill: colour(number) })), node),
      ),
    ),
  ];
}

/** The point at a share of the circle, clockwise from the top. */
function point(share, radius) {
  const angle = 2 * Math.PI * share;
  return `${(radius * Math.sin(angle)).toFixed(2)} ${(-radius * Math.cos(angle)).toFixed(2)}`;
}
