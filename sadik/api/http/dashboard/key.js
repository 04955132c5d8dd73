// One key: what it holds, to read and to change, and which replica has which version.

import { fetchPage, collectionPage } from "./collections.js";
import { replicationText, quorumText } from "./replication.js";
import { h } from "./elements.js";
import { leadership, stateRows } from "./strong.js";
import { fromBase64, preview, readable, decodeText, decodeName } from "./names.js";
import { request, binaryString, documentOf, failureMessage, sendJson, getJson, ProblemError } from "./api.js";
import { bytes, duration, listed, time } from "./units.js";
import { taskRunner } from "./tasks.js";

/** The routes of collections, by the type that replicas report. */
const ROUTES = { set: "sets", hash: "hashes", zset: "sorted-sets", list: "lists" };

/**
 * The state of the shown key. `draft` is the value being edited, or null. `isConfirmingDelete` is set
 * between the first and the second press of the delete button.
 */
const state = {
  target: null,
  keyData: null,
  failure: "",
  busy: false,
  draft: null,
  done: "",
  isConfirmingDelete: false,
};
const runTask = taskRunner(state);

export function keyView(cluster, bucket, key) {
  const target = `${bucket}/${key}`;
  if (state.target !== target) {
    Object.assign(state, { target, keyData: null, draft: null, done: "", isConfirmingDelete: false });
    runTask(cluster, async () => ({ keyData: await fetchKey(bucket, key) }));
  }
  return [
    h("h2", { class: "name" }, readable(key)),
    state.failure && h("p", { class: "error", role: "alert" }, state.failure),
    h("p", { class: "well", role: "status" }, state.done),
    state.busy && !state.keyData && h("p", { class: "empty" }, "Loading …"),
    state.keyData && [
      state.keyData.readError
        ? h("p", { class: "error", role: "alert" }, state.keyData.readError)
        : contentSection(cluster, bucket, key, state.keyData),
      h("section", {}, h("h3", {}, "Replicas"), replicas(cluster, state.keyData.explanation)),
    ],
  ];
}

/** Make a change, read the key again, and show a message. The message may be a function of the new state. */
const change = (cluster, bucket, key, message, action) =>
  runTask(cluster, async () => {
    await action();
    const keyData = await fetchKey(bucket, key);
    const text = typeof message === "function" ? message(keyData) : message;
    return { keyData, draft: null, done: text, isConfirmingDelete: false };
  });

/** Fetch the replicas' states and the key's value. For a collection, fetch the page behind `cursor`. */
async function fetchKey(bucket, key, cursor = "0") {
  if ([".", ".."].includes(decodeName(key))) {
    throw new ProblemError({ detail: "Browsers cannot request this key; use `curl --path-as-is`" });
  }
  const explanation = await getJson(`v1/kv/${bucket}/${key}?explain=1`);
  try {
    return await fetchContents(bucket, key, cursor, explanation);
  } catch (error) {
    // The replicas show why a strongly consistent partition does not respond.
    if (!explanation.exact || error.problem?.code !== "UNAVAILABLE") throw error;
    return { explanation, readError: failureMessage(error) };
  }
}

async function fetchContents(bucket, key, cursor, explanation) {
  const path = `v1/kv/${bucket}/${key}`;
  const keyType = explanation.replicas.map((replica) => replica.holds).find(Boolean) ?? "";
  if (Object.hasOwn(ROUTES, keyType)) {
    const page = await fetchPage(`v1/${ROUTES[keyType]}/${bucket}/${key}`, keyType, cursor);
    return { explanation, keyType, page, seen_ms: Date.now() };
  }
  const answer = await request("GET", path, { headers: { Accept: "application/json" } });
  const document = await answer.json();
  if (answer.status === 404) {
    return { explanation, keyType, siblings: [], context: document.context, seen_ms: Date.now() };
  }
  if (answer.status >= 400) throw new ProblemError(document);
  return { explanation, keyType, ...document, tag: answer.headers.get("ETag"), seen_ms: Date.now() };
}

const stampMs = (stamp) => Number(BigInt(`0x${stamp}`) >> 16n);

/** A table of the replicas, each with the newest write that it knows of each actor. */
function replicas({ overview }, { replicas: all, partition, n, r, w, exact: leader }) {
  const newest = new Map();
  for (const { entries } of all) {
    for (const { actor, stamp } of entries) {
      if (stamp > (newest.get(actor) ?? "")) newest.set(actor, stamp);
    }
  }
  const writers = new Map(overview.nodes.map((member) => [member.actor, member.node]));
  const formatTime = (stamp) => time(stampMs(stamp), overview.time_ms);
  const timestampIn = ({ entries }, actor) => entries.find((entry) => entry.actor === actor)?.stamp;
  const isBehind = (replica) => [...newest].some(([actor, stamp]) => timestampIn(replica, actor) !== stamp);
  const shown = all.filter((replica) => replica.role !== "fallback" || replica.state !== "absent");
  const behind = shown
    .filter((replica) => replica.up && replica.role !== "fallback" && isBehind(replica))
    .map((replica) => replica.node);
  const isCollection = all.some((replica) => Object.hasOwn(ROUTES, replica.holds));
  const { sites } = overview;
  const siteOf = new Map(overview.nodes.map((member) => [member.node, member.zone]));
  const row = (name, cell) =>
    h(
      "tr",
      {},
      h("th", { scope: "row" }, name),
      shown.map((replica) => h("td", {}, cell(replica))),
    );
  return [
    leader ? leadership(leader) : h("p", {}, summary(newest, behind, shown)),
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
          shown.map((replica) => h("th", { scope: "col" }, replica.node)),
        ),
        sites.length > 0 && row("Site", (replica) => siteOf.get(replica.node) || "–"),
        row("Role", (replica) => (replica.role === "next" ? "receiving data" : replica.role)),
        row("State", (replica) => (replica.up ? replica.state : h("span", { class: "error" }, "down"))),
        leader && stateRows(row, formatTime),
        [...newest].map(([actor, stamp]) =>
          row(
            `Write at ${formatTime(stamp)}${writers.has(actor) ? ` by ${writers.get(actor)}` : ""}`,
            (replica) => {
              const known = timestampIn(replica, actor);
              if (!replica.up) return "–";
              if (known === stamp) return "present";
              return h("span", { class: "warning" }, known ? `stale: ${formatTime(known)}` : "missing");
            },
          ),
        ),
        // A collection's elements have records of their own.
        !isCollection && row("Values", (replica) => (replica.up ? replica.siblings : "–")),
        !isCollection && row("Size", (replica) => (replica.up ? bytes(replica.bytes) : "–")),
      ),
    ),
    h(
      "p",
      { class: "note" },
      `Partition ${partition} has ${replicationText(n)}. ${quorumText(r, w, leader)}`,
    ),
  ];
}

function summary(newest, behind, shown) {
  if (!newest.size) return "No replica has this key.";
  const are = behind.length > 1 ? "are" : "is";
  if (behind.length)
    return `${listed(behind)} ${are} missing a write. Loading this page has triggered read repair.`;
  return shown.every((replica) => replica.up)
    ? "All replicas have the same version."
    : "All live replicas have the same version.";
}

function contentSection(cluster, bucket, key, keyData) {
  const { siblings, keyType, page, seen_ms } = keyData;
  const submitChange = (message, action) => change(cluster, bucket, key, message, action);
  const isGone = !page && !siblings.length;
  return h(
    "section",
    {},
    page ? collectionSection(cluster, bucket, key, page, submitChange) : null,
    isGone && h("p", { class: "empty" }, "The key has no value. Write one:"),
    !page && keyType === "counter" && !isGone && counter(bucket, key, siblings[0], submitChange),
    !page && (keyType !== "counter" || isGone) && values(cluster, bucket, key, keyData, submitChange),
    page &&
      h(
        "p",
        { class: "note" },
        `Concurrent updates merge without creating siblings. ${expiry(page, seen_ms)}`,
      ),
    !isGone && deleteButtons(cluster, bucket, key, keyData, submitChange),
  );
}

const collectionSection = (cluster, bucket, key, page, submitChange) =>
  collectionPage(page, {
    isBusy: state.busy,
    go: (cursor) =>
      runTask(cluster, async () => ({ keyData: await fetchKey(bucket, key, cursor), done: "" })),
    post: (body, message) =>
      submitChange(message, () =>
        sendJson("POST", `${page.path}${page.isBase64 ? "?encoding=base64" : ""}`, body),
      ),
  });

function counter(bucket, key, sibling, submitChange) {
  const submit = (event) => {
    event.preventDefault();
    const amount = Number(event.target.elements.amount.value);
    submitChange(`Added ${amount}.`, () => sendJson("POST", `v1/counters/${bucket}/${key}`, { add: amount }));
  };
  return [
    h("h3", {}, "Counter"),
    h("p", { class: "large" }, preview(fromBase64(sibling.value))),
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
      `Concurrent increments are summed without creating siblings. ${expiry(sibling, Date.now())}`,
    ),
  ];
}

const written = ({ siblings }) =>
  siblings?.length > 1 ? "Saved, but a concurrent write added a sibling." : "Saved. The key has one value.";

/** One value or several, and a form that replaces all of them. */
function values(cluster, bucket, key, keyData, submitChange) {
  const { siblings, seen_ms } = keyData;
  const [newest] = siblings;
  const hasSiblings = siblings.length > 1;
  const resolve = (body, template) =>
    submitChange(written, () => write(bucket, key, keyData, body, template));
  const text = newest ? decodeText(fromBase64(newest.value)) : "";
  const draft = state.draft ?? text ?? "";
  const isOpen = hasSiblings || !newest || state.draft !== null;
  return [
    newest && h("h3", {}, hasSiblings ? `${siblings.length} siblings` : "Value"),
    hasSiblings &&
      h(
        "p",
        {},
        "These values were written concurrently. To resolve the conflict, keep one or write a merged value.",
      ),
    newest &&
      h(
        "ol",
        { class: "siblings" },
        siblings.map((sibling, number) =>
          h(
            "li",
            {},
            value(sibling, seen_ms),
            hasSiblings &&
              h(
                "button",
                {
                  type: "button",
                  disabled: state.busy,
                  "aria-label": `Keep value ${number + 1}`,
                  onclick: () => resolve(fromBase64(sibling.value), sibling),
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
            hasSiblings ? "Merged value" : "New value",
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
          h("button", { disabled: state.busy }, hasSiblings ? "Write merged value" : "Write"),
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

/** Headers that make a write replace only the displayed values: the causal context, or an ETag condition. */
function writeConditions({ explanation, context, tag, page }) {
  if (!explanation.exact) return context ? { "X-Sadik-Context": context } : {};
  if (page) return {};
  return tag ? { "If-Match": tag } : { "If-None-Match": "*" };
}

/** Replace the shown values, and no later ones. Type, metadata and expiry come from a sibling. */
async function write(bucket, key, keyData, body, template) {
  const headers = { "Content-Type": template?.content_type ?? "text/plain", ...writeConditions(keyData) };
  for (const [name, text] of Object.entries(template?.metadata ?? {}))
    headers[`X-Sadik-Meta-${name}`] = binaryString(text);
  const expires_at_ms = template?.expires_at_ms ?? null;
  const left_ms = expires_at_ms === null ? "" : `?ttl_ms=${Math.max(1, expires_at_ms - Date.now())}`;
  await documentOf(await request("PUT", `v1/kv/${bucket}/${key}${left_ms}`, { headers, body }));
}

/** The delete button, which asks for confirmation. */
function deleteButtons(cluster, bucket, key, keyData, submitChange) {
  const press = () => {
    if (!state.isConfirmingDelete) {
      state.isConfirmingDelete = true;
      return cluster.draw();
    }
    const headers = writeConditions(keyData);
    return submitChange("Key deleted.", async () =>
      documentOf(await request("DELETE", `v1/kv/${bucket}/${key}`, { headers })),
    );
  };
  return h(
    "div",
    { class: "row ending" },
    h(
      "button",
      { type: "button", disabled: state.busy, onclick: press },
      state.isConfirmingDelete ? "Delete permanently" : "Delete key",
    ),
    state.isConfirmingDelete &&
      h(
        "button",
        {
          type: "button",
          class: "quiet",
          onclick: () => {
            state.isConfirmingDelete = false;
            cluster.draw();
          },
        },
        "Cancel",
      ),
  );
}

const expiry = ({ expires_at_ms }, now_ms) =>
  expires_at_ms === null || expires_at_ms === undefined
    ? ""
    : `Expires in ${duration(expires_at_ms - now_ms)}.`;

function value(sibling, now_ms) {
  const raw = fromBase64(sibling.value);
  const details = [bytes(raw.length), sibling.content_type, `written ${time(sibling.stamp_ms, now_ms)}`];
  return [
    h("pre", { tabindex: 0 }, raw.length ? preview(raw) : h("span", { class: "empty" }, "empty")),
    h(
      "p",
      { class: "note" },
      `${details.join(", ")}${decodeText(raw) === null ? ", as hexadecimal bytes" : ""}. ${expiry(sibling, now_ms)}`,
    ),
  ];
}
