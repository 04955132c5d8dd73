// The whole cluster: problems, statistics, replicas, nodes, background activity and events.

import { h } from "./elements.js";
import { health } from "./health.js";
import { history } from "./history.js";
import { links } from "./links.js";
import { stateLabel } from "./members.js";
import { rebalancing, backgroundJob } from "./rebalancing.js";
import { dashboardUrl } from "./api.js";
import { siteMap } from "./sites.js";
import { head, row, table } from "./tables.js";
import {
  bytes,
  count,
  counted,
  duration,
  listed,
  milliseconds,
  plural,
  rate,
  percent,
  time,
} from "./units.js";

export function clusterView(cluster) {
  const { overview, layout } = cluster;
  if (overview.refused) {
    return [
      h("p", { class: "empty" }, `The full view requires more permissions: ${overview.refused}.`),
      health(overview, layout),
    ];
  }
  return [
    !cluster.isUnreachable && healthSummary(overview),
    overview.links && links(cluster),
    overview.sites.length > 0 && siteMap(overview),
    statistics(overview.total),
    history(cluster),
    h(
      "div",
      { class: "columns" },
      health(overview, layout),
      h("div", { class: "stack" }, nodes(overview), errors(overview), backgroundActivity(overview)),
    ),
    h("div", { class: "columns even" }, events(overview), staleness(overview)),
  ];
}

function healthSummary({ troubles: problems, nodes, exact = [] }) {
  // Dead nodes come first, because they explain the other problems.
  const worst =
    problems.find(({ text }) => /^(Nodes?|Site) .* (is|are) down( or cut off)?$/.test(text)) ?? problems[0];
  const others = problems.filter((problem) => problem !== worst);
  const up = nodes.filter((node) => node.state === "alive").length;
  const some = up === nodes.length ? `All ${up}` : `${up} of ${nodes.length}`;
  const all = nodes.length === 1 ? "The only node" : `${some} nodes`;
  const isServed =
    nodes.every(({ in_layout, report }) => !in_layout || !isRefusing(report?.health)) &&
    exact.every((bucket) => !bucket.without_majority.length);
  return h(
    "section",
    { class: `verdict ${worst ? problems[0].level : "well"}`, role: "status" },
    h("h2", {}, worst ? `${worst.text}.` : "The cluster is healthy."),
    worst?.advice && h("p", {}, withCode(worst.advice), "."),
    h("p", {}, `${all} ${plural(up, "is", "are")} up${isServed ? ", and every key has a quorum" : ""}.`),
    others.length > 0 &&
      h(
        "ul",
        {},
        others.map(({ level, text, advice }) =>
          h("li", {}, h("span", { class: level }, `${text}.`), advice && [" ", withCode(advice), "."]),
        ),
      ),
  );
}

/** Whether a node reports that some requests get no quorum. */
const isRefusing = (health) => Boolean(health?.reads_refused || health?.writes_refused);

/** Text with commands between backticks. */
const withCode = (text) => text.split("`").map((part, number) => (number % 2 ? h("code", {}, part) : part));

function statistic(label, value, note, type) {
  return h(
    "div",
    { class: type || null },
    h("dt", {}, label),
    h("dd", {}, value),
    h("dd", { class: "note" }, note),
  );
}

function statistics(total) {
  const { requests, siblings, hints } = total;
  const failed = total.errors.reduce((sum, error) => sum + (error.cause === "cluster" ? error.count : 0), 0);
  const seconds = requests.history;
  return h(
    "dl",
    { class: "figures" },
    h(
      "div",
      { class: "requests" },
      h("dt", {}, "Requests/s"),
      h("dd", {}, rate(requests.per_second)),
      h("dd", { class: "note" }, `peak ${rate(Math.max(0, ...seconds))} in the last minute`),
      sparkline(seconds),
    ),
    statistic("p50", milliseconds(requests.p50_ms), "median latency"),
    statistic("p99", milliseconds(requests.p99_ms), "99th percentile"),
    statistic("p99.9", milliseconds(requests.p999_ms), "99.9th percentile"),
    statistic(
      "Failed",
      count(failed),
      failed ? `${plural(failed, "request")} in the last minute` : "none in the last minute",
      failed && "error",
    ),
    statistic("Hints", count(hints), hints ? "awaiting handoff" : "none pending"),
    statistic(
      "Siblings",
      count(siblings.keys),
      siblings.keys
        ? `${plural(siblings.keys, "key with", "keys with up to")} ${counted(siblings.most, "value")}`
        : "none at the last count",
    ),
    statistic(
      total.keys_are_all ? "Keys" : "Keys, at least",
      count(total.keys),
      `${bytes(total.stored_bytes)} on all disks`,
    ),
  );
}

/** The last minute as a line; without requests it lies at the bottom. */
function sparkline(seconds) {
  const maximum = Math.max(1, ...seconds);
  const start = 60 - seconds.length;
  const points = seconds
    .map((requests, second) => `${start + second},${(30 - (28 * requests) / maximum).toFixed(1)}`)
    .join(" ");
  return h(
    "svg",
    { class: "minute", viewBox: "0 0 59 30", preserveAspectRatio: "none", "aria-hidden": "true" },
    seconds.length > 1 && [
      h("polygon", { points: `${start},30 ${points} 59,30` }),
      h("polyline", { points }),
    ],
  );
}

const CAUSES = {
  cluster: "cluster failure",
  request: "request rejected",
  protocol: "normal protocol reply",
};

/** Every error that a client got in the last minute; nothing if there is none. */
function errors({ total, nodes }) {
  if (!total.errors.length) return null;
  const nodesWith = ({ code }) =>
    nodes
      .filter(({ report }) => report?.errors.some((error) => error.code === code))
      .map((node) => node.node);
  const columns = [
    ["Error", "", ({ code, cause }) => h("span", { class: cause === "cluster" ? "error" : null }, code)],
    ["Requests", "number", (error) => count(error.count)],
    ["Cause", "", ({ cause }) => CAUSES[cause]],
    ["Nodes", "", (error) => listed(nodesWith(error))],
  ];
  const rows = total.errors.map((error) => ({ ...error, name: error.code }));
  return h("section", { class: "errors" }, h("h2", {}, "Errors in the last minute"), table(columns, rows));
}

/** A node's memory, with its limit once half of that is used. */
function memory({ memory_bytes: used, status: { memory_max_bytes: maximum } }) {
  if (!maximum) return bytes(used);
  const both = `${bytes(used)} of ${bytes(maximum)}`;
  return h("span", { title: both }, used > maximum / 2 ? both : bytes(used));
}

function nodes(overview) {
  const columns = [
    ["Node", "", nodeLabel],
    ["Requests/s", "number", ({ report }) => rate(report.requests.per_second)],
    ["p99", "number", ({ report }) => milliseconds(report.requests.p99_ms)],
    ["CPU", "number", ({ report }) => `${Math.round(100 * report.cpu)} %`],
    ["Memory", "number", ({ report }) => memory(report)],
    ["Data", "number", ({ report }) => bytes(report.status.stored_bytes)],
    ["Disk free", "number", ({ report }) => diskFree(report)],
    [
      "Clock",
      "number",
      ({ report }) => `${report.clock_offset_ms > 0 ? "+" : ""}${report.clock_offset_ms} ms`,
    ],
    ["Up since", "since", ({ report }) => time(report.started_ms, overview.time_ms)],
  ];
  const others = columns.length - 1;
  const line = (node) => {
    if (node.report) return row(columns, node);
    const reason =
      node.state === "alive" ? node.missing : `for ${duration(overview.time_ms - node.since_ms)}`;
    const name = h("th", { scope: "row" }, nodeLabel(node));
    return h(
      "tr",
      { key: `${node.node} absent`, class: "absent" },
      name,
      h("td", { colspan: others }, reason),
    );
  };
  const { sites } = overview;
  const groups = sites.length
    ? sites.map((site) =>
        h(
          "tbody",
          { key: `site ${site.site}` },
          h(
            "tr",
            { class: "site" },
            h("th", { scope: "rowgroup", colspan: columns.length }, siteHeading(site)),
          ),
          overview.nodes.filter(({ zone }) => zone === site.site).map(line),
        ),
      )
    : h("tbody", {}, overview.nodes.map(line));
  return h(
    "section",
    { class: "nodes" },
    h("h2", {}, "Nodes"),
    h("table", { class: "cards" }, head(columns), groups),
    h(
      "p",
      { class: "note" },
      `Clock offsets are relative to ${overview.node}. Rates and percentiles cover the last 10 seconds.`,
    ),
  );
}

function nodeLabel(node) {
  return [
    node.http
      ? h("a", { href: dashboardUrl(node), title: "Open this node's dashboard" }, node.node)
      : node.node,
    stateLabel(node, node.in_layout ? "" : ", spare"),
    node.passed_over ? h("div", { class: "note" }, `demoted: ${node.passed_over}`) : null,
  ];
}

function diskFree({ disk_free_bytes: free, disk_size_bytes: size }) {
  if (free === null) return "in memory";
  return h("span", { title: size && `of ${bytes(size)}` }, bytes(free));
}

/** A site's name, and its round-trip time to each other site. */
function siteHeading({ site, round_trips_ms }) {
  const times = Object.entries(round_trips_ms).map(
    ([other, ms]) => `${other || "no zone"} ${milliseconds(ms)}`,
  );
  return [site || "No zone", times.length > 0 && h("span", { class: "note" }, ` RTT to ${listed(times)}`)];
}

function backgroundActivity(overview) {
  const repairs = overview.nodes.filter((node) => node.report?.repair.running);
  const owners = new Map();
  for (const { report } of overview.nodes) {
    for (const { owner, hints, oldest_ms } of report?.hints.owners ?? []) {
      const known = owners.get(owner) ?? { hints: 0, oldest_ms };
      owners.set(owner, { hints: known.hints + hints, oldest_ms: Math.min(known.oldest_ms, oldest_ms) });
    }
  }
  const activities = [
    overview.moves.running && rebalancing(overview.moves),
    ...overview.moves.work.map(backgroundJob),
    ...[...owners].map(([owner, { hints, oldest_ms }]) =>
      h(
        "li",
        {},
        h("b", {}, `${counted(hints, "hint")} for ${owner}`),
        ` pending, the oldest for ${duration(overview.time_ms - oldest_ms)}`,
      ),
    ),
    ...repairs.map(({ node, report: { repair } }) =>
      h(
        "li",
        {},
        h("b", {}, `${node} is running anti-entropy`),
        repair.peer ? ` with ${repair.peer}` : "",
        h("progress", { max: repair.partitions_total || 1, value: repair.partitions_done }),
        `${count(repair.partitions_done)} of ${counted(repair.partitions_total, "partition")}, ` +
          `${counted(repair.keys_repaired, "key")} repaired`,
      ),
    ),
  ].filter(Boolean);
  return h(
    "section",
    {},
    h("h2", {}, "Background activity"),
    activities.length
      ? h("ul", { class: "work" }, activities)
      : h("p", { class: "empty" }, "No rebalancing, hinted handoff or anti-entropy in progress."),
  );
}

function staleness({ total, exact }) {
  const { reads, observed, predicted } = total.staleness;
  const maximum = Math.max(0, ...predicted.map((prediction) => prediction.r));
  const numbers = Array.from({ length: maximum }, (_, number) => number + 1);
  const stale = new Map(predicted.map((prediction) => [`${prediction.r} ${prediction.w}`, prediction.stale]));
  return h(
    "section",
    {},
    h("h2", {}, "Stale reads"),
    h(
      "p",
      {},
      observed === null
        ? "No reads yet."
        : `${percent(observed)} of ${counted(reads, "read")} missed a write that started earlier.`,
    ),
    maximum > 1 && [
      h(
        "p",
        { class: "note", id: "predicted" },
        "Predicted probability of a stale read immediately after a write, by R and W.",
      ),
      h(
        "table",
        { class: "matrix", "aria-labelledby": "predicted" },
        h(
          "tr",
          {},
          h("td"),
          numbers.map((w) => h("th", { scope: "col" }, `W=${w}`)),
        ),
        numbers.map((r) =>
          h(
            "tr",
            {},
            h("th", { scope: "row" }, `R=${r}`),
            numbers.map((w) => h("td", {}, percent(stale.get(`${r} ${w}`)))),
          ),
        ),
      ),
    ],
    exact && h("p", { class: "note" }, "Strongly consistent buckets return stale reads only with R=1."),
  );
}

function events({ events: entries, time_ms }) {
  return h(
    "section",
    { class: "events" },
    h("h2", {}, "Events"),
    entries.length
      ? h(
          "ol",
          {},
          entries.map((event) =>
            h(
              "li",
              { class: event.level, key: `${event.time_ms} ${event.text}` },
              h("time", { datetime: new Date(event.time_ms).toISOString() }, time(event.time_ms, time_ms)),
              h("span", {}, event.text),
              h("span", { class: "note" }, event.nodes.join(", ")),
            ),
          ),
        )
      : h("p", { class: "empty" }, "No events yet."),
  );
}
