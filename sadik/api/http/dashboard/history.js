// Charts of the last hour, with marks for node failures and layout changes. Every node stores this history.

import { h } from "./elements.js";
import { getJson } from "./api.js";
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

/** `at` is the selected step, counted from the newest, or null. */
const state = { data: null, asked_ms: 0, at: null };

/** Fetch the history once per step. If the node does not respond, the previous data stays. */
export async function refreshHistory() {
  if (Date.now() - state.asked_ms < EVERY_MS - 500) return;
  state.asked_ms = Date.now();
  try {
    state.data = await getJson("v1/history");
  } catch (error) {
    if (error.problem) state.data = null;
  }
}

export function history(cluster) {
  const { data } = state;
  if (!data) return null;
  const all = data.per_second;
  const known =
    all.length -
    Math.max(
      0,
      all.findIndex((value) => value !== null),
    );
  const [steps, title] = SPANS.find(([spanSteps]) => known <= spanSteps) ?? SPANS.at(-1);
  const cut = (values) => values.slice(-steps);
  const end_ms = data.start_ms + all.length * data.step_ms;
  const start_ms = end_ms - steps * data.step_ms;
  const xOf = (ms) => `${((100 * (ms - start_ms)) / (end_ms - start_ms)).toFixed(2)}%`;
  const selected = state.at === null ? null : Math.max(0, steps - 1 - state.at);
  const [requests, p50, p99, failed, hints] = [
    data.per_second,
    data.p50_ms,
    data.p99_ms,
    data.failed,
    data.hints,
  ].map(cut);
  const maximum = (values) => Math.max(0, ...values);
  const valueText = (values, format) => {
    if (selected === null) return maximum(values) ? `peak ${format(maximum(values))}` : "none";
    return values[selected] === null ? "–" : format(values[selected]);
  };
  const times = selected === null ? "" : `${milliseconds(p50[selected])}, ${milliseconds(p99[selected])}`;
  const plots = [
    ["Requests per second", valueText(requests, rate), 56, area(requests, maximum(requests))],
    [LEGEND, times, 66, latencies(p50, p99)],
    ["Failed requests", valueText(failed, count), 26, area(failed, maximum(failed), "failed")],
    ["Pending hints", valueText(hints, count), 26, area(hints, maximum(hints), "hints")],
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
  const select = (step) => {
    state.at = step === null ? null : Math.min(steps - 1, Math.max(0, step));
    cluster.draw();
  };
  const selectedTime = selected === null ? "now" : time(start_ms + (selected + 1) * data.step_ms, end_ms);
  return h(
    "section",
    { class: "hour" },
    h("h2", {}, title, selected !== null && h("span", { class: "note" }, ` at ${selectedTime}`)),
    h(
      "svg",
      {
        height: top + 14,
        role: "img",
        "aria-label": `Requests, latency, failed requests and hints. ${title}`,
        onpointermove: (event) => {
          const { left, width } = event.currentTarget.getBoundingClientRect();
          select(steps - 1 - Math.floor((steps * (event.clientX - left)) / width));
        },
        onpointerleave: () => select(null),
      },
      marks(data.marks, start_ms, end_ms, xOf, top),
      drawn,
      ticks(start_ms, end_ms, TICK_MS[steps], xOf, top + 10),
      selected !== null &&
        h("line", {
          class: "cursor",
          x1: xOf(start_ms + (selected + 0.5) * data.step_ms),
          x2: xOf(start_ms + (selected + 0.5) * data.step_ms),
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
      "aria-valuetext": `${selectedTime}: ${valueText(requests, rate)} requests per second`,
      oninput: (event) => select(steps - 1 - Number(event.target.value)),
      onblur: () => select(null),
    }),
  );
}

/** A plot of `steps` values over the whole width. */
const plot = (children) => (y, height, steps) =>
  h("svg", { y, height, width: "100%", viewBox: `0 0 ${steps} 100`, preserveAspectRatio: "none" }, children);

/** Runs of values that are known, as lists of points. */
function knownRuns(values, level) {
  const segments = [[]];
  values.forEach((value, step) => {
    if (value === null) segments.push([]);
    else segments.at(-1).push(`${step + 0.5},${(100 - level(value)).toFixed(1)}`);
  });
  return segments.filter((run) => run.length);
}

const area = (values, maximum, type = "") =>
  plot(
    knownRuns(values, (value) => (97 * value) / (maximum || 1)).map((run) => {
      const [first, last] = [run[0], run.at(-1)].map((point) => point.split(",")[0]);
      return [
        h("polygon", { class: type, points: `${first},100 ${run.join(" ")} ${last},100` }),
        h("polyline", { class: type, points: run.join(" ") }),
      ];
    }),
  );

const powerOfTen = (power) => (power < 3 ? `${10 ** power} ms` : `${10 ** (power - 3)} s`);

/** Both curves on a logarithmic scale, with grid lines at powers of ten. */
function latencies(p50, p99) {
  const all = [...p50, ...p99].filter((value) => value);
  const low = Math.floor(Math.log10(Math.min(...all, 1)));
  const powers = Math.max(1, Math.ceil(Math.log10(Math.max(...all, 0.1))) - low);
  const stride = Math.ceil(powers / GRID_LINES_MAX);
  const lines = Math.ceil(powers / stride);
  const high = low + lines * stride;
  const level = (ms) => (100 * (Math.log10(ms) - low)) / (high - low);
  const curves = plot([
    knownRuns(p50, level).map((run) => h("polyline", { points: run.join(" ") })),
    knownRuns(p99, level).map((run) => h("polyline", { class: "slow", points: run.join(" ") })),
  ]);
  return (y, height, steps) => [
    curves(y, height, steps),
    Array.from({ length: lines }, (_, line) => {
      const lineY = y + height - (height * (line + 1)) / lines;
      return [
        h("line", { class: "grid", x1: 0, x2: "100%", y1: lineY, y2: lineY }),
        h("text", { class: "grid", x: 0, y: lineY + 12 }, powerOfTen(low + (line + 1) * stride)),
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
  const whole = [...new Set(events.map(markText))].join(", ");
  const worst = events.find(({ kind }) => kind === "down") ?? events[0];
  const fits = events.length === 1 || ruler.measureText(whole).width < width / 3;
  const text = fits ? whole : `${markText(worst)} and ${events.length - 1} more`;
  const size = ruler.measureText(text).width;
  const centre = (pixelOf(events[0]) + pixelOf(events.at(-1))) / 2;
  const left = Math.max(0, Math.min(width - size, centre - size / 2));
  return { events, text, left, right: left + size };
}

/** A line for each event, and labels above the lines. Labels that would touch become one. */
function marks(events, start_ms, end_ms, xOf, bottom) {
  const visible = events.filter((mark) => mark.time_ms >= start_ms);
  const width = chartWidth();
  const pixelOf = ({ time_ms }) => (width * (time_ms - start_ms)) / (end_ms - start_ms);
  const labels = [];
  for (const mark of visible) {
    let next = label([mark], pixelOf, width);
    while (labels.length && next.left < labels.at(-1).right + LABEL_GAP) {
      next = label([...labels.pop().events, ...next.events], pixelOf, width);
    }
    labels.push(next);
  }
  return [
    visible.map(({ time_ms, kind }) => {
      const x = xOf(time_ms);
      return h("line", { class: `mark ${kind}`, x1: x, x2: x, y1: HEAD - 6, y2: bottom });
    }),
    labels.map(({ events, text, left }) =>
      h(
        "text",
        { class: "mark", x: left, y: HEAD - 10 },
        text,
        h("title", {}, events.map(markText).join(", ")),
      ),
    ),
  ];
}

const markText = ({ kind, name }) =>
  ({ down: `${name} down`, up: `${name} up`, layout: `layout ${name}` })[kind];

function ticks(start_ms, end_ms, every_ms, xOf, y) {
  // A label at the left edge would be cut off.
  const first = Math.ceil((start_ms + every_ms / 5) / every_ms) * every_ms;
  return Array.from({ length: Math.ceil((end_ms - first) / every_ms) }, (_, number) => {
    const ms = first + number * every_ms;
    return h("text", { class: "tick", x: xOf(ms), y }, time(ms, ms).slice(0, -3));
  });
}
