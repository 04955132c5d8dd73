// How the data fares: partitions by the replicas that are up, and the nodes with their parts of the data.

import { h } from "./elements.js";
import { buckets } from "./exact.js";
import { togetherBuckets } from "./together.js";
import { count, share } from "./units.js";

/** Members of a report's `health`, the class of their colour, and their words for some partitions and for all. */
const PARTITIONS = [
  ["with_all", "well", "have all replicas", "All replicas of every key are up."],
  ["with_quorum", "warning", "lack some, not a quorum", "Every key lacks replicas, and has a quorum."],
  ["without_quorum", "error", "lack a quorum", "Fewer replicas are up than a quorum."],
];

export function health({ nodes, node, exact, together }, layout) {
  const found = nodes.find((one) => one.node === node)?.report?.health;
  return h(
    "section",
    { class: "health" },
    h("h2", {}, "Replicas"),
    found && replicas(found, layout.partitions),
    h("ul", { class: "blocks", "aria-label": "Nodes and their parts of the data" }, layout.nodes.map(block)),
    exact && buckets(exact, layout.partitions),
    together && togetherBuckets(together),
  );
}

/** A sentence where all partitions fare alike, as with few nodes; else how many fare how. */
function replicas(found, all) {
  const alike = PARTITIONS.find(([name]) => found[name] === all);
  if (alike) return h("p", { class: alike[1] }, alike[3]);
  let end = 0;
  return [
    h(
      "svg",
      { class: "parts", viewBox: "0 0 100 10", preserveAspectRatio: "none", "aria-hidden": "true" },
      PARTITIONS.map(([name, type]) => {
        const width = (100 * found[name]) / all;
        end += width;
        return h("rect", { class: type, x: end - width, width, height: 10 });
      }),
    ),
    h("p", { class: "note" }, `Of ${count(all)} partitions`),
    h(
      "ul",
      { class: "shares" },
      PARTITIONS.map(([name, type, text]) =>
        h("li", { class: type }, h("i", { class: "dot" }), h("b", {}, count(found[name])), ` ${text}`),
      ),
    ),
  ];
}

/** A node as a block: whether it is up, and its part of the data. */
const block = ({ node, up, share: part }) =>
  h("li", { class: up ? "up" : "down" }, h("b", {}, node), h("span", {}, up ? share(part) : "down"));
