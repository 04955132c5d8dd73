// The keys of a bucket: a search by prefix, page by page, with the type and size of each key.

import { copies, waits } from "./copies.js";
import { h } from "./elements.js";
import { keyView } from "./key.js";
import { escaped, readable, textOf } from "./names.js";
import { read } from "./node.js";
import { table } from "./tables.js";
import { bytes, count, counted, duration } from "./units.js";
import { worker } from "./work.js";

const KEYS_MAX = 50;
/** Requests for one page of a rare prefix: each looks at 50,000 keys. */
const ROUNDS_MAX = 20;
const HELD = {
  string: (size) => ["value", bytes(size)],
  set: (size) => ["set", counted(size, "member")],
  hash: (size) => ["hash", counted(size, "field")],
  list: (size) => ["list", counted(size, "element")],
  stream: (size) => ["stream", counted(size, "element")],
  zset: (size) => ["sorted set", counted(size, "member")],
};

/** `page` is the last page that was asked for; null: none yet. */
const state = { target: null, page: null, failure: "", busy: false };
const work = worker(state);

/** `how` is "find" for a search by prefix, and "keys" for a single key. */
export function keysView(cluster, [named, ...rest], how) {
  const bucket = named || "0";
  const name = rest.join("/");
  if (how === "keys" && name) return [form(bucket, name), keyView(cluster, bucket, name)];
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
  work(cluster, async () => {
    const path = `v1/kv/${bucket}?count=${KEYS_MAX}&details=1&prefix=${prefix}`;
    const [{ buckets }, properties] = await Promise.all([read("v1/buckets"), read(`v1/buckets/${bucket}`)]);
    const found = [];
    for (let round = 0; round < ROUNDS_MAX && cursor !== null && found.length < KEYS_MAX / 2; round += 1) {
      const { keys, details, cursor: next } = await read(`${path}&cursor=${cursor}`);
      found.push(...keys.map((name, place) => ({ name, ...details[place] })));
      cursor = next;
    }
    // A search for a whole name has found the key.
    if (prefix && number === 1 && cursor === null && found.length === 1 && found[0].name === prefix) {
      location.replace(`#/keys/${bucket}/${prefix}`);
    }
    found.sort((one, other) => (readable(one.name) < readable(other.name) ? -1 : 1));
    return { page: { found, cursor, number, buckets, properties } };
  });

function form(bucket, name) {
  const isText = textOf(bucket) !== null && textOf(name) !== null;
  const submit = (event) => {
    event.preventDefault();
    const { bucket: inBucket, name: ofKey, raw } = event.target.elements;
    const segment = raw.checked ? (text) => text.replaceAll("/", "%2F") : escaped;
    let wanted;
    try {
      wanted = [inBucket.value, ofKey.value].map(segment);
    } catch {
      return ofKey.setCustomValidity("Invalid text: it contains an incomplete character.");
    }
    // Only text can be searched for: other bytes are the name of a key.
    const how = wanted[1] && textOf(wanted[1]) !== null ? "find" : "keys";
    // A repeated search asks the node again.
    state.target = null;
    const hash = `#/${how}/${wanted.join("/")}`;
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

function page(cluster, bucket, prefix, { found, cursor, number, buckets, properties }) {
  const { n, r, w, consistent } = properties;
  const now_ms = cluster.overview.time_ms;
  const others = buckets.filter((one) => one !== bucket);
  const of = prefix ? `with prefix ${readable(prefix)}` : `in bucket ${readable(bucket)}`;
  const go = (from, to) => () => list(cluster, bucket, prefix, from, to);
  const none =
    cursor === null ? `There are no ${number > 1 ? "more " : ""}keys ${of}.` : "None found so far.";
  return h(
    "section",
    {},
    h("h2", {}, `Keys ${of}`, number > 1 && `, page ${count(number)}`),
    found.length
      ? table(
          [
            ["Key", "", ({ name }) => h("a", { href: `#/keys/${bucket}/${name}` }, readable(name))],
            ["Type", "", ({ type, size }) => HELD[type](size)[0]],
            ["Size", "number", ({ type, size }) => HELD[type](size)[1]],
            [
              "Expires",
              "number",
              ({ expires_at_ms: ms }) => (ms === null ? "never" : `in ${duration(ms - now_ms)}`),
            ],
          ],
          found,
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
          found.length ? "Next page" : "Continue search",
        ),
    ),
    h(
      "p",
      { class: "note" },
      `Each key has ${copies(n)}. ${waits(r, w, consistent)}`,
      others.length > 0 && " Other buckets:",
      others.map((one) => [" ", h("a", { href: `#/keys/${one}` }, readable(one))]),
    ),
  );
}
