// The progress of rebalancing and of other background jobs, as list items.

import { h } from "./elements.js";
import { bytes, count, counted, duration } from "./units.js";

const STEPS = {
  copying: "Copying data to new replicas",
  switching: "Switching reads to new replicas",
  settled: "Cleaning up old replicas",
};

export function rebalancing(progress) {
  const isCopied = progress.partitions_done === progress.partitions_total;
  const speed = !isCopied && progress.bytes_per_second ? ` at ${bytes(progress.bytes_per_second)}/s` : "";
  const left = !isCopied && progress.left_ms !== null ? `, about ${duration(progress.left_ms)} left` : "";
  return h(
    "li",
    {},
    h("b", {}, STEPS[progress.step]),
    ` (layout ${progress.version})`,
    h("progress", { max: progress.partitions_total || 1, value: progress.partitions_done }),
    `${count(progress.partitions_done)} of ${counted(progress.partitions_total, "replica")}, `,
    `${bytes(progress.bytes)}${speed}${left}`,
    progress.waits_for && h("p", { class: "warning" }, `Blocked: ${progress.waits_for}`),
  );
}

export function backgroundJob({ node, name, percent, left_ms }) {
  return h(
    "li",
    {},
    h("b", {}, `${node}: ${name}`),
    h("progress", { max: 100, value: percent }),
    `${percent} %${left_ms ? `, about ${duration(left_ms)} left` : ""}`,
  );
}
