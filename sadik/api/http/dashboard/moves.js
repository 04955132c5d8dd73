// Data that moves to new replicas, as an item of a list.

import { h } from "./elements.js";
import { bytes, count, counted, duration } from "./units.js";

const STEPS = {
  copying: "Copying data to new replicas",
  switching: "Switching reads to new replicas",
  settled: "Cleaning up old replicas",
};

export function moves(one) {
  const isCopied = one.partitions_done === one.partitions_total;
  const pace = !isCopied && one.bytes_per_second ? ` at ${bytes(one.bytes_per_second)}/s` : "";
  const left = !isCopied && one.left_ms !== null ? `, about ${duration(one.left_ms)} left` : "";
  return h(
    "li",
    {},
    h("b", {}, STEPS[one.step]),
    ` (layout ${one.version})`,
    h("progress", { max: one.partitions_total || 1, value: one.partitions_done }),
    `${count(one.partitions_done)} of ${counted(one.partitions_total, "replica")}, `,
    `${bytes(one.bytes)}${pace}${left}`,
    one.waits_for && h("p", { class: "warning" }, `Blocked: ${one.waits_for}`),
  );
}

export function otherWork({ node, name, percent, left_ms }) {
  return h(
    "li",
    {},
    h("b", {}, `${node}: ${name}`),
    h("progress", { max: 100, value: percent }),
    `${percent} %${left_ms ? `, about ${duration(left_ms)} left` : ""}`,
  );
}
