// The last hour as curves, which every node keeps: what went on before the page was opened, and why it changed.

import { h } from "./elements.js";
import { read } from "./node.js";
import { count, milliseconds, rate, time } from "./units.js";

const EVERY_MS = 10_000;
/** Numbers of steps to show, with their titles. The shortest span that has all known steps is used. */
const SPANS = [
  [60, "Last 10 minutes"],
  [180, "Last 30 minutes"],
  [270, "Last 45 minutes"],
  [360, "Last hour"],
];
const TICK_MS = { 60: 120_000, 180: 300_000, 270: 600_000, 360: 600_000 };
/** Pixels between two labels of events. Events that are nearer share a label. */
const LABEL_GAP = 16;
const GRID_LINES_MAX = 3;
/** Room above a plot for its name, and below the last one for times. */
const HEAD = 22;
const GAP = 10;
const LEGEND = [
  "Latency",
  h("tspan", { class: "median", dx: 12 }, "━ p50"),
  h("tspan", { class: "slow", dx: 12 }, "━ p99"),
];

/** `at` is the step that a person looks at, counted from the newest, or null. */
const state = { found: null, asked_ms: 0, at: null };

/** Ask for the hour again when a step has gone by. A node that does not answer leaves what is known. */
export async function refresh() {
  if (Date.now() - state.asked_ms < EVERY_MS - 500) return;
  state.asked_ms = Date.now();
  try {
    state.found = await read("v1/history");
  } catch (error) {
    if (error.problem) state.found = null;
  }
}

export function history(cluster) {
  const { found } = state;
  if (!found) return null;
  const all = found.per_second;
  const known =
    all.length -
    Math.max(
      0,
      all.findIndex((one) => one !== null),
    );
  const [steps, title] = SPANS.find(([most]) => known <= most) ?? SPANS.at(-1);
  const cut = (values) => values.slice(-steps);
  const end_ms = found.start_ms + all.length * found.step_ms;
  const start_ms = end_ms - steps * found.step_ms;
  const place = (ms) => `${((100 * (ms - start_ms)) / (end_ms - start_ms)).toFixed(2)}%`;
  const at = state.at === null ? null : Math.max(0, steps - 1 - state.at);
  const [requests, p50, p99, failed, hints] = [
    found.per_second,
    found.p50_ms,
    found.p99_ms,
    found.failed,
    found.hints,
  ].map(cut);
  const most = (values) => Math.max(0, ...values);
  const told = (values, shown) => {
    if (at === null) return most(values) ? `peak ${shown(most(values))}` : "none";
    return values[at] === null ? "–" : shown(values[at]);
  };
  const times = at === null ? "" : `${milliseconds(p50[at])}, ${milliseconds(p99[at])}`;
  const plots = [
    ["Requests per second", told(requests, rate), 56, area(requests, most(requests))],
    [LEGEND, times, 66, latencies(p50, p99)],
    ["Failed requests", told(failed, count), 26, area(failed, most(failed), "failed")],
    ["Pending hints", told(hints, count), 26, area(hints, most(hints), "hints")],
  ];
  let top = HEAD;
  const drawn = plots.map(([name, value, height, content]) => {
    const y = top + HEAD;
    top = y + height + GAP;
    return [
      h("text", { x: 0, y: y - 7 }, name),
      h("text", { x: "100%", y: y - 7, class: "value" }, value),
      content(y, height, steps),
      h("line", { class: "ground", x1: 0, x2: "100%", y1: y + height, y2: y + height }),
    ];
  });
  const look = (step) => {
    state.at = step === null ? null : Math.min(steps - 1, Math.max(0, step));
    cluster.draw();
  };
  const shownAt = at === null ? "now" : time(start_ms + (at + 1) * found.step_ms, end_ms);
  return h(
    "section",
    { class: "hour" },
    h("h2", {}, title, at !== null && h("span", { class: "note" }, ` at ${shownAt}`)),
    h(
      "svg",
      {
        height: top + 14,
        role: "img",
        "aria-label": `Requests, latency, failed requests and hints. ${title}`,
        onpointermove: (event) => {
          const { left, width } = event.currentTarget.getBoundingClientRect();
          look(steps - 1 - Math.floor((steps * (event.clientX - left)) / width));
        },
        onpointerleave: () => look(null),
      },
      marks(found.marks, start_ms, end_ms, place, top),
      drawn,
      ticks(start_ms, end_ms, TICK_MS[steps], place, top + 10),
      at !== null &&
        h("line", {
          class: "cursor",
          x1: place(start_ms + (at + 0.5) * found.step_ms),
          x2: place(start_ms + (at + 0.5) * found.step_ms),
          y1: HEAD,
          y2: top,
        }),
    ),
    h("input", {
      type: "range",
      min: 0,
      max: steps - 1,
      value: steps - 1,
      "aria-label": "Selected time",
      "aria-valuetext": `${shownAt}: ${told(requests, rate)} requests per second`,
      oninput: (event) => look(steps - 1 - Number(event.target.value)),
      onblur: () => look(null),
    }),
  );
}

/** A plot of `steps` values over the whole width. */
const plot = (children) => (y, height, steps) =>
  h("svg", { y, height, width: "100%", viewBox: `0 0 ${steps} 100`, preserveAspectRatio: "none" }, children);

/** Runs of values that are known, as lists of points. */
function runs(values, level) {
  const found = [[]];
  values.forEach((one, step) => {
    if (one === null) found.push([]);
    else found.at(-1).push(`${step + 0.5},${(100 - level(one)).toFixed(1)}`);
  });
  return found.filter((run) => run.length);
}

const area = (values, most, type = "") =>
  plot(
    runs(values, (one) => (97 * one) / (most || 1)).map((run) => {
      const [first, last] = [run[0], run.at(-1)].map((point) => point.split(",")[0]);
      return [
        h("polygon", { class: type, points: `${first},100 ${run.join(" ")} ${last},100` }),
        h("polyline", { class: type, points: run.join(" ") }),
      ];
    }),
  );

const power_of_ten = (power) => (power < 3 ? `${10 ** power} ms` : `${10 ** (power - 3)} s`);

/** Both curves on a logarithmic scale, with grid lines at powers of ten. */
function latencies(p50, p99) {
  const all = [...p50, ...p99].filter((one) => one);
  const low = Math.floor(Math.log10(Math.min(...all, 1)));
  const powers = Math.max(1, Math.ceil(Math.log10(Math.max(...all, 0.1))) - low);
  const stride = Math.ceil(powers / GRID_LINES_MAX);
  const lines = Math.ceil(powers / stride);
  const high = low + lines * stride;
  const level = (ms) => (100 * (Math.log10(ms) - low)) / (high - low);
  const curves = plot([
    runs(p50, level).map((run) => h("polyline", { points: run.join(" ") })),
    runs(p99, level).map((run) => h("polyline", { class: "slow", points: run.join(" ") })),
  ]);
  return (y, height, steps) => [
    curves(y, height, steps),
    Array.from({ length: lines }, (_, line) => {
      const at = y + height - (height * (line + 1)) / lines;
      return [
        h("line", { class: "grid", x1: 0, x2: "100%", y1: at, y2: at }),
        h("text", { class: "grid", x: 0, y: at + 12 }, power_of_ten(low + (line + 1) * stride)),
      ];
    }),
  ];
}

const ruler = document.createElement("canvas").getContext("2d");
ruler.font = `12px ${getComputedStyle(document.body).fontFamily}`;

/** The chart's width in pixels. Before the first drawing, an estimate that is never too large. */
const chartWidth = () =>
  document.querySelector(".hour > svg")?.clientWidth || document.getElementById("main").clientWidth - 80;

/** The label of some events: its text, and its edges in pixels. It is centred, and stays inside the chart. */
function label(events, pixelOf, width) {
  const whole = [...new Set(events.map(inWords))].join(", ");
  const worst = events.find(({ kind }) => kind === "down") ?? events[0];
  const fits = events.length === 1 || ruler.measureText(whole).width < width / 3;
  const text = fits ? whole : `${inWords(worst)} and ${events.length - 1} more`;
  const size = ruler.measureText(text).width;
  const centre = (pixelOf(events[0]) + pixelOf(events.at(-1))) / 2;
  const left = Math.max(0, Math.min(width - size, centre - size / 2));
  return { events, text, left, right: left + size };
}

/** A line for each event, and labels above the lines. Labels that would touch become one. */
function marks(found, start_ms, end_ms, place, bottom) {
  const shown = found.filter((one) => one.time_ms >= start_ms);
  const width = chartWidth();
  const pixelOf = ({ time_ms }) => (width * (time_ms - start_ms)) / (end_ms - start_ms);
  const labels = [];
  for (const one of shown) {
    let next = label([one], pixelOf, width);
    while (labels.length && next.left < labels.at(-1).right + LABEL_GAP) {
      next = label([...labels.pop().events, ...next.events], pixelOf, width);
    }
    labels.push(next);
  }
  return [
    shown.map(({ time_ms, kind }) => {
      const x = place(time_ms);
      return h("line", { class: `mark ${kind}`, x1: x, x2: x, y1: HEAD - 6, y2: bottom });
    }),
    labels.map(({ events, text, left }) =>
      h("text", { class: "mark", x: left, y: HEAD - 10 }, text, h("title", {}, events.map(inWords).join(", "))),
    ),
  ];
}

const inWords = ({ kind, name }) =>
  ({ down: `${name} down`, up: `${name} up`, layout: `layout ${name}` })[kind];

function ticks(start_ms, end_ms, every_ms, place, y) {
  // A label at the left edge would be cut off.
  const first = Math.ceil((start_ms + every_ms / 5) / every_ms) * every_ms;
  return Array.from({ length: Math.ceil((end_ms - first) / every_ms) }, (_, number) => {
    const ms = first + number * every_ms;
    return h("text", { class: "tick", x: place(ms), y }, time(ms, ms).slice(0, -3));
  });
}
