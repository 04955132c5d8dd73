// The layout: the nodes that hold data, a form to stage changes, and the plan to commit.

import { h } from "./elements.js";
import { keysHeld, memberOf, stateLabel } from "./members.js";
import { rebalancing } from "./rebalancing.js";
import { sendJson, getJson } from "./api.js";
import { partitionRing } from "./partitions.js";
import { table } from "./tables.js";
import { tokenRing } from "./tokens.js";
import { bytes, count, counted, duration, percent } from "./units.js";
import { taskRunner } from "./tasks.js";

const ACTIONS = { join: "Add", leave: "Remove", replace: "Replace", weight: "Change the capacity of" };
/** `done` says what this page has committed last, until something is staged. */
const state = { plan: null, signature: null, failure: "", busy: false, action: "join", done: "" };
const runTask = taskRunner(state);

export function layoutView(cluster) {
  const { overview, layout } = cluster;
  if (state.signature !== layout.signature) {
    state.signature = layout.signature;
    runTask(cluster, async () => ({ plan: await getJson("v1/layout/plan") }));
  }
  const { plan } = state;
  const isCopying = layout.step === "copying";
  const held = Math.min(layout.replicas, layout.nodes.length);
  return [
    h(
      "section",
      {},
      h("h2", {}, `Layout ${layout.version}`),
      h(
        "p",
        {},
        `${counted(layout.partitions, "partition")}, each on ${counted(held, "node")}.`,
        layout.placement !== "balanced" && ` The placement is ${placement(layout)}.`,
      ),
      overview.moves.running && h("ul", { class: "work" }, rebalancing(overview.moves)),
      isCopying &&
        !layout.staged.length &&
        h(
          "button",
          { type: "button", disabled: state.busy, onclick: () => revert(cluster) },
          `Revert to layout ${overview.moves.base_version}`,
        ),
      nodeTable(cluster),
      partitionRing(cluster),
      tokenRing(cluster),
    ),
    h(
      "section",
      {},
      h("h2", {}, "Change the layout"),
      changeForm(cluster),
      state.failure && h("p", { class: "error", role: "alert" }, state.failure),
      h("p", { class: "well", role: "status" }, state.done),
      plan &&
        (plan.changes.length
          ? planSection(cluster, plan)
          : !state.done &&
            h("p", { class: "empty" }, "Nothing is planned. Changes take effect when you commit the plan.")),
    ),
  ];
}

const stage = (cluster, change) =>
  runTask(cluster, async () => {
    const plan = await sendJson("POST", "v1/layout/stage", change);
    return { plan, done: "" };
  });
const revert = (cluster) =>
  runTask(cluster, async () => ({ plan: await sendJson("DELETE", "v1/layout/stage"), done: "" }));

const commit = (cluster, { version, name: plan, bytes: size }) =>
  runTask(cluster, async () => {
    const layout = await sendJson("POST", "v1/layout/commit", { version, plan });
    const done = `Layout ${version} is committed.${size ? ` Rebalancing will transfer ${bytes(size)}.` : ""}`;
    cluster.adopt(layout);
    cluster.poll();
    return { plan: await getJson("v1/layout/plan"), done };
  });

const nodeColumn = (overview) => ["Node", "", ({ node }) => [node, stateLabel(memberOf(overview, node))]];

const nodeTable = ({ overview, layout }) =>
  table(
    [
      nodeColumn(overview),
      ["Host", "", ({ host }) => host],
      ["Zone", "", ({ zone }) => zone || "–"],
      ["Capacity", "number", ({ capacity }) => capacity],
      ...(layout.placement === "tokens" ? [["Tokens", "number", ({ tokens }) => count(tokens)]] : []),
      ["Partitions", "number", ({ partitions }) => count(partitions)],
      ["Holds", "number", (entry) => keysHeld(entry, layout)],
    ],
    layout.nodes,
  );

function changeForm(cluster) {
  const { overview, layout } = cluster;
  const inLayout = layout.nodes.map((entry) => entry.node);
  const spare = overview.nodes.map((entry) => entry.node).filter((node) => !inLayout.includes(node));
  const { action } = state;
  const choices = action === "join" ? spare : inLayout;
  const options = (names) => names.map((name) => h("option", { value: name, key: name }, name));
  const submit = (event) => {
    event.preventDefault();
    const { node, other, capacity } = event.target.elements;
    const change = { action, node: node.value };
    if (other) change.with = other.value;
    if (capacity?.value) change.capacity = Number(capacity.value);
    stage(cluster, change);
  };
  const needsSpare = action === "join" || action === "replace";
  return h(
    "form",
    { class: "row", onsubmit: submit },
    h(
      "label",
      {},
      "Change",
      h(
        "select",
        {
          name: "action",
          onchange: (event) => {
            state.action = event.target.value;
            cluster.draw();
          },
        },
        Object.entries(ACTIONS).map(([name, text]) =>
          h("option", { value: name, selected: name === action }, text),
        ),
      ),
    ),
    needsSpare && !spare.length
      ? h(
          "p",
          { class: "empty" },
          "All members are already in the layout. Start another node with a seed address to list it here.",
        )
      : [
          h("label", { key: `node ${action}` }, "Node", h("select", { name: "node" }, options(choices))),
          action === "replace" &&
            h("label", { key: "other" }, "with", h("select", { name: "other" }, options(spare))),
          (action === "join" || action === "weight") &&
            h(
              "label",
              { key: `capacity ${action}` },
              action === "join" ? "Capacity (default: the node's own)" : "to",
              h("input", {
                name: "capacity",
                type: "number",
                min: 1,
                max: 1_000_000,
                required: action === "weight",
              }),
            ),
          h("button", { key: "stage", disabled: state.busy }, "Plan"),
        ],
  );
}

const placement = ({ placement: name, vnodes }) =>
  vnodes ? `${name} with ${counted(vnodes, "vnode")}` : name;

function loss({ before, after }) {
  const now = before.dead === after.dead ? ` (now ${percent(before.chance)})` : "";
  return `Probability of data loss with ${counted(after.dead, "dead node")}: ${percent(after.chance)}${now}.`;
}

function changeText(change) {
  const { action, node, with: other, capacity } = change;
  if (action === "placement") return `Change the placement to ${placement(change)}`;
  if (action === "replace") return `Replace ${node} with ${other}`;
  if (action === "weight") return `Set the capacity of ${node} to ${capacity}`;
  return `${ACTIONS[action]} ${node}${capacity ? ` with capacity ${capacity}` : ""}`;
}

const bar = ({ before, after }, maximum) =>
  h(
    "svg",
    { viewBox: "0 0 100 8", preserveAspectRatio: "none", "aria-hidden": "true" },
    h("rect", { class: "before", width: (100 * before) / maximum, height: 8 }),
    h("rect", { class: "after", width: (100 * after) / maximum, height: 4, y: 2 }),
  );

function planSection(cluster, plan) {
  const maximum = Math.max(1, ...plan.nodes.flatMap((entry) => [entry.before, entry.after]));
  const estimate = duration(plan.duration_ms);
  const isPossible = !plan.refusal && !plan.under_way;
  return h(
    "div",
    { class: "plan", role: "region", "aria-label": "Plan" },
    h("h3", {}, `Plan for layout ${plan.version}`),
    h(
      "ul",
      {},
      plan.changes.map((change) => h("li", {}, changeText(change))),
    ),
    plan.refusal && h("p", { class: "error" }, `This cannot be committed: ${plan.refusal}.`),
    plan.under_way && h("p", { class: "warning" }, `Cannot commit yet: ${plan.under_way}.`),
    !plan.refusal && [
      table(
        [
          nodeColumn(cluster.overview),
          ["Partitions now", "number", ({ before }) => count(before)],
          ["After commit", "number", ({ after }) => count(after)],
          ["Incoming", "number", ({ receives }) => count(receives)],
          ["Size", "number", (entry) => bytes(entry.bytes)],
          [h("span", { class: "hidden" }, "Before and after"), "bar", (entry) => bar(entry, maximum)],
        ],
        plan.nodes,
      ),
      h("p", {}, `${counted(plan.moves, "replica")} to move, ${bytes(plan.bytes)}, in about ${estimate}.`),
      h("p", {}, loss(plan.loss)),
      [...plan.violations, ...(plan.warnings ?? [])].map((warning) =>
        h("p", { class: "warning" }, `${warning[0].toUpperCase()}${warning.slice(1)}.`),
      ),
    ],
    h(
      "div",
      { class: "row" },
      h(
        "button",
        {
          type: "button",
          class: "main",
          disabled: state.busy || !isPossible,
          onclick: () => commit(cluster, plan),
        },
        `Commit layout ${plan.version}`,
      ),
      h("button", { type: "button", disabled: state.busy, onclick: () => revert(cluster) }, "Discard plan"),
    ),
  );
}
