// The page "Buckets": the largest buckets beside their limits, and the longest lists and streams.

import { h } from "./elements.js";
import { readable } from "./names.js";
import { table } from "./tables.js";
import { bytes, count, counted, share } from "./units.js";

const BUCKETS = [
  ["Bucket", "", ({ bucket }) => h("a", { class: "given", href: `#/keys/${bucket}` }, readable(bucket))],
  ["Type", "", kind],
  ["Keys", "number", (one) => count(one.keys)],
  ["Size", "number", (one) => bytes(one.bytes)],
  ["Limit", "number", limit],
  ["Hit ratio", "number", ({ hits, misses }) => (hits + misses ? `${share(hits / (hits + misses))} of ${count(hits + misses)}` : "no reads")],
  ["Evicted keys", "number", (one) => count(one.evicted)],
];
const QUEUES = [
  ["Key", "", (one) => h("span", { class: "given" }, readable(one.key))],
  ["Bucket", "", (one) => h("span", { class: "given" }, readable(one.bucket))],
  ["Type", "", (one) => one.type],
  ["Length", "number", (one) => count(one.length)],
  ["Consumer groups", "", (one) => (one.groups.length ? one.groups.map(group) : "none")],
];

export function bucketsView({ overview: { refused, buckets, queues } }) {
  if (refused) return h("p", { class: "empty" }, `Permission denied: ${refused}.`);
  return [
    section("Largest buckets", BUCKETS, buckets, "Hits and evictions are counted since the nodes started."),
    section("Longest lists and streams", QUEUES, queues, "A list or stream appears once a node has loaded it into memory."),
  ];
}

function section(title, columns, found, note) {
  const rows = found.map((one) => ({ ...one, name: `${one.bucket}/${one.key}` }));
  return h(
    "section",
    {},
    h("h2", {}, title),
    rows.length ? table(columns, rows) : h("p", { class: "empty" }, "None yet."),
    h("p", { class: "note" }, note),
  );
}

function kind(one) {
  const name = { plain: "eventually consistent", exact: "strongly consistent" }[one.kind] ?? one.kind;
  return [name, one.kind === "cache" && one.policy, one.together && "together"].filter(Boolean).join(", ");
}

function limit({ bytes: used, bytes_max: most }) {
  return most ? `${Math.round((100 * used) / most)} % of ${bytes(most)}` : "none";
}

function group(one) {
  const name = h("b", { class: "given" }, readable(one.group));
  return h("div", {}, name, `: lag ${count(one.lag)}, ${count(one.pending)} pending`);
}
