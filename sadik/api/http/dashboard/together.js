// Buckets whose keys are all in one partition: their nodes, their size, and whether they outgrow the nodes.

import { h } from "./elements.js";
import { readable } from "./names.js";
import { table } from "./tables.js";
import { bytes, count, listed } from "./units.js";

const size = (bucket) =>
  bucket.outgrows
    ? h("span", { class: "warning", title: bucket.outgrows }, `${bytes(bucket.bytes)}, outgrowing its nodes`)
    : bytes(bucket.bytes);

const COLUMNS = [
  ["Bucket", "", (bucket) => h("a", { href: `#/keys/${bucket.name}` }, readable(bucket.name))],
  ["Nodes", "", (bucket) => listed(bucket.nodes)],
  ["Keys", "number", (bucket) => count(bucket.keys)],
  ["Size", "number", size],
];

/** The member `together` of the overview. */
export const togetherBuckets = (together) => [
  h("h3", {}, "Largest single-partition buckets (together)"),
  table(
    COLUMNS,
    together.map((bucket) => ({ ...bucket, name: bucket.bucket })),
  ),
];
