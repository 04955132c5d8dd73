// The section "Replicas": partitions by their live replicas, and the keys that each node holds.

import { h } from "./elements.js";
import { strongBuckets } from "./strong.js";
import { keysHeld, memberOf, presence } from "./members.js";
import { togetherBuckets } from "./together.js";
import { count, counted } from "./units.js";

/** A field of a report's `health`, its colour, its words for some partitions, and its sentence for all. */
const PARTITIONS = [
  ["with_all", "well", "fully replicated", "All replicas of every key are up."],
  ["with_quorum", "warning", "degraded, with a quorum", "Some replicas are down. Every key has a quorum."],
  ["without_quorum", "error", "without a quorum", "Too few replicas are up for a quorum."],
];

export function health(overview, layout) {
  const { node, exact, together } = overview;
  const { report } = memberOf(overview, node);
  return h(
    "section",
    { class: "health" },
    h("h2", {}, "Replicas"),
    report?.health && replicas(report, layout.partitions),
    h(
      "ul",
      { class: "blocks", "aria-label": "Nodes and the keys that they hold" },
      layout.nodes.map((node) => block(node, memberOf(overview, node.node), layout)),
    ),
    exact && strongBuckets(exact, layout.partitions),
    together && togetherBuckets(together),
  );
}

/** The sentence for a cluster whose partitions are all in one state. */
function sentence([name, , , general], live) {
  if (!live || name === "with_all") return general;
  const lack = name === "without_quorum" ? ", too few for a quorum" : "";
  return `Every key has ${live.up} of its ${counted(live.total, "replica")}${lack}.`;
}

/** One sentence if all partitions are in the same state, or else a bar with the number in each state. */
function replicas({ health: partitions, live_replicas }, partitionCount) {
  const uniform = PARTITIONS.find(([name]) => partitions[name] === partitionCount);
  if (uniform) return h("p", { class: uniform[1] }, sentence(uniform, live_replicas));
  let end = 0;
  return [
    h(
      "svg",
      { class: "parts", viewBox: "0 0 100 10", preserveAspectRatio: "none", "aria-hidden": "true" },
      PARTITIONS.map(([name, type]) => {
        const width = (100 * partitions[name]) / partitionCount;
        end += width;
        return h("rect", { class: type, x: end - width, width, height: 10 });
      }),
    ),
    h("p", { class: "note" }, `${counted(partitionCount, "partition")}:`),
    h(
      "ul",
      { class: "shares" },
      PARTITIONS.map(([name, type, text]) =>
        h("li", { class: type }, h("i", { class: "dot" }), h("b", {}, count(partitions[name])), ` ${text}`),
      ),
    ),
  ];
}

/** A node as a block, with the keys that it holds, or with its state if it is not up. */
function block(holder, member, layout) {
  const isUp = member.state === "alive";
  const note = isUp ? keysHeld(holder, layout) : presence(member);
  return h("li", { class: isUp ? "up" : "down" }, h("b", {}, holder.node), h("span", {}, note));
}
