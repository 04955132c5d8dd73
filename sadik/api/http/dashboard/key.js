// One key: what it holds, to read and to change, and which replica has which version.

import { collection, items } from "./collections.js";
import { copies, waits } from "./copies.js";
import { h } from "./elements.js";
import { ownership, stateRows } from "./exact.js";
import { bytesOf, preview, readable, textIn, textOf } from "./names.js";
import { ask, binary, documentOf, failure, order, read, Refused } from "./node.js";
import { bytes, duration, listed, time } from "./units.js";
import { worker } from "./work.js";

/** The routes of collections, by the type that replicas report. */
const ROUTES = { set: "sets", hash: "hashes", zset: "sorted-sets", list: "lists" };

/**
 * The state of the shown key. `draft` is the value being edited, or null. With `isEnding` the next press
 * deletes the key.
 */
const state = { target: null, found: null, failure: "", busy: false, draft: null, done: "", isEnding: false };
const work = worker(state);

export function keyView(cluster, bucket, key) {
  const target = `${bucket}/${key}`;
  if (state.target !== target) {
    Object.assign(state, { target, found: null, draft: null, done: "", isEnding: false });
    work(cluster, async () => ({ found: await find(bucket, key) }));
  }
  return [
    h("h2", { class: "name" }, readable(key)),
    state.failure && h("p", { class: "error", role: "alert" }, state.failure),
    h("p", { class: "well", role: "status" }, state.done),
    state.busy && !state.found && h("p", { class: "empty" }, "Loading …"),
    state.found && [
      state.found.unread
        ? h("p", { class: "error", role: "alert" }, state.found.unread)
        : held(cluster, bucket, key, state.found),
      h("section", {}, h("h3", {}, "Replicas"), replicas(cluster, state.found.explained)),
    ],
  ];
}

/** Make a change, read the key again, and show a message. The message may be a function of the new state. */
const change = (cluster, bucket, key, done, doing) =>
  work(cluster, async () => {
    await doing();
    const found = await find(bucket, key);
    const text = typeof done === "function" ? done(found) : done;
    return { found, draft: null, done: text, isEnding: false };
  });

/** Fetch the replicas' states and the key's value. For a collection, fetch the page behind `cursor`. */
async function find(bucket, key, cursor = "0") {
  if ([".", ".."].includes(textOf(key))) {
    throw new Refused({ detail: "Browsers cannot request this key; use `curl --path-as-is`" });
  }
  const explained = await read(`v1/kv/${bucket}/${key}?explain=1`);
  try {
    return await contents(bucket, key, cursor, explained);
  } catch (error) {
    // The replicas show why an exact partition gives no answer.
    if (!explained.exact || error.problem?.code !== "UNAVAILABLE") throw error;
    return { explained, unread: failure(error) };
  }
}

async function contents(bucket, key, cursor, explained) {
  const path = `v1/kv/${bucket}/${key}`;
  const holds = explained.replicas.map((one) => one.holds).find(Boolean) ?? "";
  if (Object.hasOwn(ROUTES, holds)) {
    const page = await collection(`v1/${ROUTES[holds]}/${bucket}/${key}`, holds, cursor);
    return { explained, holds, page, seen_ms: Date.now() };
  }
  const answer = await ask("GET", path, { headers: { Accept: "application/json" } });
  const document = await answer.json();
  if (answer.status === 404) {
    return { explained, holds, siblings: [], context: document.context, seen_ms: Date.now() };
  }
  if (answer.status >= 400) throw new Refused(document);
  return { explained, holds, ...document, tag: answer.headers.get("ETag"), seen_ms: Date.now() };
}

const stampMs = (stamp) => Number(BigInt(`0x${stamp}`) >> 16n);

/** A table of the replicas, each with the newest write that it knows of each actor. */
function replicas({ overview }, { replicas: all, partition, n, r, w, exact }) {
  const newest = new Map();
  for (const { entries } of all) {
    for (const { actor, stamp } of entries) {
      if (stamp > (newest.get(actor) ?? "")) newest.set(actor, stamp);
    }
  }
  const writers = new Map(overview.nodes.map((one) => [one.actor, one.node]));
  const at = (stamp) => time(stampMs(stamp), overview.time_ms);
  const has = ({ entries }, actor) => entries.find((one) => one.actor === actor)?.stamp;
  const isBehind = (one) => [...newest].some(([actor, stamp]) => has(one, actor) !== stamp);
  const shown = all.filter((one) => one.role !== "fallback" || one.state !== "absent");
  const behind = shown
    .filter((one) => one.up && one.role !== "fallback" && isBehind(one))
    .map((one) => one.node);
  const isCollection = all.some((one) => Object.hasOwn(ROUTES, one.holds));
  const { sites } = overview;
  const siteOf = new Map(overview.nodes.map((one) => [one.node, one.zone]));
  const row = (name, cell) =>
    h(
      "tr",
      {},
      h("th", { scope: "row" }, name),
      shown.map((one) => h("td", {}, cell(one))),
    );
  return [
    exact ? ownership(exact) : h("p", {}, summary(newest, behind, shown)),
    h(
      "div",
      { class: "scroll", tabindex: 0, role: "region", "aria-label": "Replicas side by side" },
      h(
        "table",
        { class: "versions" },
        h(
          "tr",
          {},
          h("td"),
          shown.map((one) => h("th", { scope: "col" }, one.node)),
        ),
        sites.length > 0 && row("Site", (one) => siteOf.get(one.node) || "–"),
        row("Role", (one) => (one.role === "next" ? "receiving data" : one.role)),
        row("State", (one) => (one.up ? one.state : h("span", { class: "error" }, "down"))),
        exact && stateRows(row, at),
        [...newest].map(([actor, stamp]) =>
          row(`Write at ${at(stamp)}${writers.has(actor) ? ` by ${writers.get(actor)}` : ""}`, (one) => {
            const known = has(one, actor);
            if (!one.up) return "–";
            if (known === stamp) return "present";
            return h("span", { class: "warning" }, known ? `stale: ${at(known)}` : "missing");
          }),
        ),
        // A collection's elements have records of their own.
        !isCollection && row("Values", (one) => (one.up ? one.siblings : "–")),
        !isCollection && row("Size", (one) => (one.up ? bytes(one.bytes) : "–")),
      ),
    ),
    h("p", { class: "note" }, `Partition ${partition} has ${copies(n)}. ${waits(r, w, exact)}`),
  ];
}

function summary(newest, behind, shown) {
  if (!newest.size) return "No replica has this key.";
  const are = behind.length > 1 ? "are" : "is";
  if (behind.length)
    return `${listed(behind)} ${are} missing a write. Loading this page has triggered read repair.`;
  return shown.every((one) => one.up)
    ? "All replicas have the same version."
    : "All live replicas have the same version.";
}

function held(cluster, bucket, key, found) {
  const { siblings, holds, page, seen_ms } = found;
  const act = (done, doing) => change(cluster, bucket, key, done, doing);
  const isGone = !page && !siblings.length;
  return h(
    "section",
    {},
    page ? pageOf(cluster, bucket, key, page, act) : null,
    isGone && h("p", { class: "empty" }, "The key has no value. Write one:"),
    !page && holds === "counter" && !isGone && counter(bucket, key, siblings[0], act),
    !page && (holds !== "counter" || isGone) && values(cluster, bucket, key, found, act),
    page &&
      h("p", { class: "note" }, `Concurrent updates merge without creating siblings. ${expiry(page, seen_ms)}`),
    !isGone && ending(cluster, bucket, key, found, act),
  );
}

const pageOf = (cluster, bucket, key, page, act) =>
  items(page, {
    isBusy: state.busy,
    go: (cursor) => work(cluster, async () => ({ found: await find(bucket, key, cursor), done: "" })),
    post: (body, done) =>
      act(done, () => order("POST", `${page.path}${page.isBase64 ? "?encoding=base64" : ""}`, body)),
  });

function counter(bucket, key, one, act) {
  const submit = (event) => {
    event.preventDefault();
    const amount = Number(event.target.elements.amount.value);
    act(`Added ${amount}.`, () => order("POST", `v1/counters/${bucket}/${key}`, { add: amount }));
  };
  return [
    h("h3", {}, "Counter"),
    h("p", { class: "large" }, preview(bytesOf(one.value))),
    h(
      "form",
      { class: "row", onsubmit: submit },
      h(
        "label",
        {},
        "Add",
        h("input", { name: "amount", type: "number", step: "any", value: 1, required: true }),
      ),
      h("button", { disabled: state.busy }, "Add"),
    ),
    h(
      "p",
      { class: "note" },
      `Concurrent increments are summed without creating siblings. ${expiry(one, Date.now())}`,
    ),
  ];
}

const written = ({ siblings }) =>
  siblings?.length > 1 ? "Saved, but a concurrent write added a sibling." : "Saved. The key has one value.";

/** One value or several, and a form that replaces all of them. */
function values(cluster, bucket, key, found, act) {
  const { siblings, seen_ms } = found;
  const [newest] = siblings;
  const isSplit = siblings.length > 1;
  const resolve = (body, like) => act(written, () => write(bucket, key, found, body, like));
  const text = newest ? textIn(bytesOf(newest.value)) : "";
  const draft = state.draft ?? text ?? "";
  const isOpen = isSplit || !newest || state.draft !== null;
  return [
    newest && h("h3", {}, isSplit ? `${siblings.length} siblings` : "Value"),
    isSplit &&
      h(
        "p",
        {},
        "These values were written concurrently. To resolve the conflict, keep one or write a merged value.",
      ),
    newest &&
      h(
        "ol",
        { class: "siblings" },
        siblings.map((one, number) =>
          h(
            "li",
            {},
            value(one, seen_ms),
            isSplit &&
              h(
                "button",
                {
                  type: "button",
                  disabled: state.busy,
                  "aria-label": `Keep value ${number + 1}`,
                  onclick: () => resolve(bytesOf(one.value), one),
                },
                "Keep this",
              ),
          ),
        ),
      ),
    isOpen
      ? h(
          "form",
          {
            class: "merge",
            onsubmit: (event) => {
              event.preventDefault();
              resolve(event.target.elements.value.value, newest);
            },
          },
          h(
            "label",
            {},
            isSplit ? "Merged value" : "New value",
            h(
              "textarea",
              {
                name: "value",
                rows: 4,
                spellcheck: "false",
                oninput: (event) => (state.draft = event.target.value),
              },
              draft,
            ),
          ),
          h("button", { disabled: state.busy }, isSplit ? "Write merged value" : "Write"),
        )
      : text !== null &&
        h(
          "button",
          {
            type: "button",
            onclick: () => {
              state.draft = text;
              cluster.draw();
            },
          },
          "Edit",
        ),
  ];
}

/** Headers by which a write replaces only what the page shows. An exact bucket needs a condition for that. */
function seen({ explained, context, tag, page }) {
  if (!explained.exact) return context ? { "X-Sadik-Context": context } : {};
  if (page) return {};
  return tag ? { "If-Match": tag } : { "If-None-Match": "*" };
}

/** Replace the shown values, and no later ones. Type, metadata and expiry come from a sibling. */
async function write(bucket, key, found, body, like) {
  const headers = { "Content-Type": like?.content_type ?? "text/plain", ...seen(found) };
  for (const [name, text] of Object.entries(like?.metadata ?? {}))
    headers[`X-Sadik-Meta-${name}`] = binary(text);
  const ends_ms = like?.expires_at_ms ?? null;
  const left_ms = ends_ms === null ? "" : `?ttl_ms=${Math.max(1, ends_ms - Date.now())}`;
  await documentOf(await ask("PUT", `v1/kv/${bucket}/${key}${left_ms}`, { headers, body }));
}

/** Deletes the key at the second press. */
function ending(cluster, bucket, key, found, act) {
  const press = () => {
    if (!state.isEnding) {
      state.isEnding = true;
      return cluster.draw();
    }
    const headers = seen(found);
    return act("Key deleted.", async () =>
      documentOf(await ask("DELETE", `v1/kv/${bucket}/${key}`, { headers })),
    );
  };
  return h(
    "div",
    { class: "row ending" },
    h(
      "button",
      { type: "button", disabled: state.busy, onclick: press },
      state.isEnding ? "Delete permanently" : "Delete key",
    ),
    state.isEnding &&
      h(
        "button",
        {
          type: "button",
          class: "quiet",
          onclick: () => {
            state.isEnding = false;
            cluster.draw();
          },
        },
        "Cancel",
      ),
  );
}

const expiry = ({ expires_at_ms }, now_ms) =>
  expires_at_ms === null || expires_at_ms === undefined ? "" : `Expires in ${duration(expires_at_ms - now_ms)}.`;

function value(one, now_ms) {
  const raw = bytesOf(one.value);
  const facts = [bytes(raw.length), one.content_type, `written ${time(one.stamp_ms, now_ms)}`];
  return [
    h("pre", { tabindex: 0 }, raw.length ? preview(raw) : h("span", { class: "empty" }, "empty")),
    h(
      "p",
      { class: "note" },
      `${facts.join(", ")}${textIn(raw) === null ? ", as hexadecimal bytes" : ""}. ${expiry(one, now_ms)}`,
    ),
  ];
}
