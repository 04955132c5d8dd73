// The keys of a bucket: a search by prefix, page by page, with the type and size of each key.

import { replicationText, quorumText } from "./replication.js";
import { h } from "./elements.js";
import { keyView } from "./key.js";
import { escaped, readable, decodeName } from "./names.js";
import { getJson } from "./api.js";
import { table } from "./tables.js";
import { bytes, count, counted, duration } from "./units.js";
import { taskRunner } from "./tasks.js";

const KEYS_MAX = 50;
/** Requests for one page of a rare prefix: each looks at 50,000 keys. */
const ROUNDS_MAX = 20;
const TYPE_LABELS = {
  string: (size) => ["value", bytes(size)],
  set: (size) => ["set", counted(size, "member")],
  hash: (size) => ["hash", counted(size, "field")],
  list: (size) => ["list", counted(size, "element")],
  stream: (size) => ["stream", counted(size, "element")],
  zset: (size) => ["sorted set", counted(size, "member")],
};

/** `page` is the most recently fetched page, or null. */
const state = { target: null, page: null, failure: "", busy: false };
const runTask = taskRunner(state);

/** `mode` is "find" for a search by prefix, and "keys" for a single key. */
export function keysView(cluster, [named, ...rest], mode) {
  const bucket = named || "0";
  const name = rest.join("/");
  if (mode === "keys" && name) return [form(bucket, name), keyView(cluster, bucket, name)];
  const target = `${bucket}/${name}`;
  if (state.target !== target) {
    Object.assign(state, { target, page: null });
    list(cluster, bucket, name);
  }
  return [
    form(bucket, name),
    state.failure && h("p", { class: "error", role: "alert" }, state.failure),
    state.busy && !state.page && h("p", { class: "empty" }, "Loading …"),
    state.page && page(cluster, bucket, name, state.page),
  ];
}

/** Fetch the next page of keys. It is empty only at the end, or if too many keys were searched. */
const list = (cluster, bucket, prefix, cursor = "0", number = 1) =>
  runTask(cluster, async () => {
    const path = `v1/kv/${bucket}?count=${KEYS_MAX}&details=1&prefix=${prefix}`;
    const [{ buckets }, properties] = await Promise.all([
      getJson("v1/buckets"),
      getJson(`v1/buckets/${bucket}`),
    ]);
    const entries = [];
    for (let round = 0; round < ROUNDS_MAX && cursor !== null && entries.length < KEYS_MAX / 2; round += 1) {
      const { keys, details, cursor: next } = await getJson(`${path}&cursor=${cursor}`);
      entries.push(...keys.map((name, index) => ({ name, ...details[index] })));
      cursor = next;
    }
    // A search for a whole name has found the key.
    if (prefix && number === 1 && cursor === null && entries.length === 1 && entries[0].name === prefix) {
      location.replace(`#/keys/${bucket}/${prefix}`);
    }
    entries.sort((first, second) => (readable(first.name) < readable(second.name) ? -1 : 1));
    return { page: { entries, cursor, number, buckets, properties } };
  });

function form(bucket, name) {
  const isText = decodeName(bucket) !== null && decodeName(name) !== null;
  const submit = (event) => {
    event.preventDefault();
    const { bucket: inBucket, name: ofKey, raw } = event.target.elements;
    const segment = raw.checked ? (text) => text.replaceAll("/", "%2F") : escaped;
    let segments;
    try {
      segments = [inBucket.value, ofKey.value].map(segment);
    } catch {
      return ofKey.setCustomValidity("Invalid text: it contains an incomplete character.");
    }
    // Only text can be searched for: other bytes are the name of a key.
    const mode = segments[1] && decodeName(segments[1]) !== null ? "find" : "keys";
    // A repeated search asks the node again.
    state.target = null;
    const hash = `#/${mode}/${segments.join("/")}`;
    if (location.hash === hash) dispatchEvent(new Event("hashchange"));
    else location.hash = hash;
  };
  return h(
    "form",
    { class: "row", onsubmit: submit, key: `${bucket}/${name}`, role: "search" },
    h(
      "label",
      {},
      "Bucket",
      h("input", { name: "bucket", value: isText ? readable(bucket) : bucket, required: true, size: 10 }),
    ),
    h(
      "label",
      { class: "wide" },
      "Key or prefix",
      h("input", {
        name: "name",
        value: isText ? readable(name) : name,
        autocomplete: "off",
        spellcheck: "false",
        placeholder: "all keys",
        oninput: (event) => event.target.setCustomValidity(""),
      }),
    ),
    h(
      "label",
      { class: "check" },
      h("input", { name: "raw", type: "checkbox", checked: !isText }),
      "percent-encoded",
    ),
    h("button", {}, "Search"),
  );
}

function page(cluster, bucket, prefix, { entries, cursor, number, buckets, properties }) {
  const { n, r, w, consistent } = properties;
  const now_ms = cluster.overview.time_ms;
  const others = buckets.filter((name) => name !== bucket);
  const scope = prefix ? `with prefix ${readable(prefix)}` : `in bucket ${readable(bucket)}`;
  const go = (from, to) => () => list(cluster, bucket, prefix, from, to);
  const none =
    cursor === null ? `There are no ${number > 1 ? "more " : ""}keys ${scope}.` : "None found so far.";
  return h(
    "section",
    {},
    h("h2", {}, `Keys ${scope}`, number > 1 && `, page ${count(number)}`),
    entries.length
      ? table(
          [
            ["Key", "", ({ name }) => h("a", { href: `#/keys/${bucket}/${name}` }, readable(name))],
            ["Type", "", ({ type, size }) => TYPE_LABELS[type](size)[0]],
            ["Size", "number", ({ type, size }) => TYPE_LABELS[type](size)[1]],
            [
              "Expires",
              "number",
              ({ expires_at_ms: ms }) => (ms === null ? "never" : `in ${duration(ms - now_ms)}`),
            ],
          ],
          entries,
        )
      : h("p", { class: "empty" }, none),
    h(
      "div",
      { class: "row pages" },
      number > 1 && h("button", { type: "button", disabled: state.busy, onclick: go("0", 1) }, "First page"),
      cursor !== null &&
        h(
          "button",
          { type: "button", disabled: state.busy, onclick: go(cursor, number + 1) },
          entries.length ? "Next page" : "Continue search",
        ),
    ),
    h(
      "p",
      { class: "note" },
      `Each key has ${replicationText(n)}. ${quorumText(r, w, consistent)}`,
      others.length > 0 && " Other buckets:",
      others.map((name) => [" ", h("a", { href: `#/keys/${name}` }, readable(name))]),
    ),
  );
}
