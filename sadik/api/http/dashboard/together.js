// Buckets whose keys are all in one partition: their nodes, their size, and whether they outgrow the nodes.

import { h } from "./elements.js";
import { readable } from "./names.js";
import { table } from "./tables.js";
import { bytes, count, listed } from "./units.js";

const size = (one) =>
  one.outgrows
    ? h("span", { class: "warning", title: one.outgrows }, `${bytes(one.bytes)}, outgrowing its nodes`)
    : bytes(one.bytes);

const COLUMNS = [
  ["Bucket", "", (one) => h("a", { href: `#/keys/${one.name}` }, readable(one.name))],
  ["Nodes", "", (one) => listed(one.nodes)],
  ["Keys", "number", (one) => count(one.keys)],
  ["Size", "number", size],
];

/** The member `together` of the overview. */
export const togetherBuckets = (together) => [
  h("h3", {}, "Largest single-partition buckets (together)"),
  table(
    COLUMNS,
    together.map((one) => ({ ...one, name: one.bucket })),
  ),
];
