// The ring of the placement `tokens`: all tokens, with those of one node marked.

import { h } from "./elements.js";
import { read } from "./node.js";
import { counted } from "./units.js";
import { worker } from "./work.js";

/** Tokens that are nearer than one of these steps share a line. */
const STEPS = 1024;
const state = { version: null, steps: null, node: "", failure: "", busy: false };
const work = worker(state);

export function ring(cluster) {
  const { layout } = cluster;
  if (layout.placement !== "tokens" || !layout.nodes.length) return null;
  if (state.version !== layout.version) {
    state.version = layout.version;
    work(cluster, async () => ({ steps: stepsOf(await read("v1/layout/tokens")) }));
  }
  if (state.failure) return h("p", { class: "error", role: "alert" }, state.failure);
  if (!state.steps) return null;
  const chosen = layout.nodes.find((one) => one.node === state.node) ?? layout.nodes[0];
  const all = new Set([...state.steps.values()].flatMap((steps) => [...steps]));
  const title = `${counted(chosen.tokens, "token")} of ${chosen.node}`;
  const choose = (event) => {
    state.node = event.target.value;
    cluster.draw();
  };
  return [
    h(
      "svg",
      { class: "tokens", viewBox: "-150 -150 300 300", role: "img", "aria-label": `The ring with ${title}` },
      h("circle", { r: 125 }),
      h("path", { class: "others", d: lines(all, 117, 125) }),
      h("path", { d: lines(state.steps.get(chosen.node) ?? [], 125, 145) }),
      h("text", {}, title),
    ),
    h(
      "div",
      { class: "row" },
      h(
        "label",
        {},
        "Show the tokens of",
        h(
          "select",
          { name: "tokens", onchange: choose },
          layout.nodes.map(({ node }) => h("option", { key: node, selected: node === chosen.node }, node)),
        ),
      ),
    ),
  ];
}

/** For each node the steps of the ring at which it has a token. */
function stepsOf({ nodes, tokens, owners }) {
  const [places, numbers] = [tokens, owners].map(
    (text) => new DataView(Uint8Array.from(atob(text), (one) => one.charCodeAt(0)).buffer),
  );
  const steps = new Map(nodes.map((node) => [node, new Set()]));
  for (let at = 0; 2 * at < numbers.byteLength; at += 1) {
    const top = places.getUint16(8 * at + 6, true);
    steps.get(nodes[numbers.getUint16(2 * at, true)]).add(Math.floor((top * STEPS) / 2 ** 16));
  }
  return steps;
}

/** A line from one radius to another for each step, clockwise from the top. */
function lines(steps, from, to) {
  const point = (step, radius) => {
    const angle = (2 * Math.PI * step) / STEPS;
    return `${(radius * Math.sin(angle)).toFixed(1)} ${(-radius * Math.cos(angle)).toFixed(1)}`;
  };
  return [...steps].map((step) => `M${point(step, from)}L${point(step, to)}`).join("");
}
