// Buttons that create and heal network partitions between the sites of a demo.

import { h } from "./elements.js";
import { sendJson } from "./api.js";
import { milliseconds } from "./units.js";
import { taskRunner } from "./tasks.js";

const state = { busy: false, failure: "", changed: null };
const runTask = taskRunner(state);
/** An overview may be this much older than a change. */
const STALE_MS = 4000;

export function links(cluster) {
  const { far_ms, sites, cut } = Date.now() < state.changed?.until ? state.changed : cluster.overview.links;
  const change = (next) => async () => ({
    changed: { ...(await sendJson("POST", "v1/links", { cut: next })), until: Date.now() + STALE_MS },
  });
  const button = (site) => {
    const isCut = cut.includes(site);
    const next = isCut ? cut.filter((other) => other !== site) : [...cut, site];
    const onclick = () => runTask(cluster, change(next));
    return [h("button", { type: "button", onclick }, `${isCut ? "Reconnect" : "Isolate"} ${site}`), " "];
  };
  return h(
    "section",
    {},
    h("h2", {}, `Links between sites: ${milliseconds(far_ms)} RTT`),
    h("p", {}, [...new Set(Object.values(sites))].flatMap(button)),
    state.failure && h("p", { class: "error", role: "alert" }, state.failure),
  );
}
