// The page "Buckets": the largest buckets beside their limits, and the longest lists and streams.

import { h } from "./elements.js";
import { readable } from "./names.js";
import { table } from "./tables.js";
import { bytes, count, counted, percent } from "./units.js";

const BUCKETS = [
  ["Bucket", "", ({ bucket }) => h("a", { class: "given", href: `#/keys/${bucket}` }, readable(bucket))],
  ["Type", "", kind],
  ["Keys", "number", (bucket) => count(bucket.keys)],
  ["Size", "number", (bucket) => bytes(bucket.bytes)],
  ["Limit", "number", limit],
  [
    "Hit ratio",
    "number",
    ({ hits, misses }) =>
      hits + misses ? `${percent(hits / (hits + misses))} of ${count(hits + misses)}` : "no reads",
  ],
  ["Evicted keys", "number", (bucket) => count(bucket.evicted)],
];
const QUEUES = [
  ["Key", "", (queue) => h("span", { class: "given" }, readable(queue.key))],
  ["Bucket", "", (queue) => h("span", { class: "given" }, readable(queue.bucket))],
  ["Type", "", (queue) => queue.type],
  ["Length", "number", (queue) => count(queue.length)],
  ["Consumer groups", "", (queue) => (queue.groups.length ? queue.groups.map(groupLine) : "none")],
];

export function bucketsView({ overview: { refused, buckets, queues } }) {
  if (refused) return h("p", { class: "empty" }, `Permission denied: ${refused}.`);
  return [
    section("Largest buckets", BUCKETS, buckets, "Hits and evictions are counted since the nodes started."),
    section(
      "Longest lists and streams",
      QUEUES,
      queues,
      "A list or stream appears once a node has loaded it into memory.",
    ),
  ];
}

function section(title, columns, entries, note) {
  const rows = entries.map((entry) => ({ ...entry, name: `${entry.bucket}/${entry.key}` }));
  return h(
    "section",
    {},
    h("h2", {}, title),
    rows.length ? table(columns, rows) : h("p", { class: "empty" }, "None yet."),
    h("p", { class: "note" }, note),
  );
}

function kind(bucket) {
  const name = { plain: "eventually consistent", exact: "strongly consistent" }[bucket.kind] ?? bucket.kind;
  return [name, bucket.kind === "cache" && bucket.policy, bucket.together && "together"]
    .filter(Boolean)
    .join(", ");
}

function limit({ bytes: used, bytes_max: maximum }) {
  return maximum ? `${Math.round((100 * used) / maximum)} % of ${bytes(maximum)}` : "none";
}

function groupLine(group) {
  const name = h("b", { class: "given" }, readable(group.group));
  return h("div", {}, name, `: lag ${count(group.lag)}, ${count(group.pending)} pending`);
}
