// The page's frame: it shows the chosen view, and polls the node every two seconds while the tab is visible.

import { h, render } from "./elements.js";
import { bucketsView } from "./buckets.js";
import { clusterView } from "./cluster.js";
import { refreshHistory } from "./history.js";
import { keysView } from "./keys.js";
import { layoutView } from "./layout.js";
import { isLoggedIn, logOut, dashboardUrl, getJson } from "./api.js";
import { darkScheme } from "./rings.js";
import { time } from "./units.js";

const POLL_MS = 2000;
const VIEWS = {
  "": ["Cluster", clusterView],
  buckets: ["Buckets", bucketsView],
  keys: ["Keys", keysView],
  layout: ["Layout", layoutView],
};
/** Views that have another address as well. */
const VIEW_ALIASES = { find: "keys" };

const main = document.getElementById("main");
const state = { overview: null, layout: null, seen_ms: 0, failure: "" };
let timer = 0;

/** Everything that views share: the last overview, its layout, and functions to redraw and to poll. */
const cluster = {
  get overview() {
    return state.overview;
  },
  get layout() {
    return state.layout;
  },
  get isUnreachable() {
    return Boolean(state.failure);
  },
  draw,
  poll,
  /** Show a layout that was committed here: the next overview may be older. */
  adopt(layout) {
    state.layout = { signature: "", ...layout };
    draw();
  },
};

function draw() {
  const [name = "", ...rest] = location.hash.replace(/^#\/?/, "").split("/");
  const requested = Object.hasOwn(VIEW_ALIASES, name) ? VIEW_ALIASES[name] : name;
  const known = Object.hasOwn(VIEWS, requested) ? requested : "";
  const [title, view] = VIEWS[known];
  const { overview } = state;
  render(
    document.getElementById("pages"),
    Object.entries(VIEWS).map(([path, [text]]) =>
      h("a", { href: `#/${path}`, "aria-current": path === known ? "page" : null }, text),
    ),
  );
  document.title = `${overview ? `${overview.cluster} – ` : ""}${title} – Sadik`;
  render(document.getElementById("title"), overview ? overview.cluster : "Sadik");
  render(
    document.getElementById("source"),
    overview && ["connected to ", h("b", {}, overview.node)],
    isLoggedIn() && h("button", { type: "button", class: "quiet", onclick: logOut }, "Log out"),
  );
  render(
    main,
    state.failure ? noResponseNotice(overview) : !overview && h("p", { class: "empty" }, "Loading …"),
    overview && h("div", { key: known, class: `view ${known || "cluster"}` }, view(cluster, rest, name)),
  );
}

/** The notice at the top of the page while the node does not answer. */
function noResponseNotice(overview) {
  const others = (overview?.nodes ?? []).filter(
    (node) => node.http && node.node !== overview.node && node.report,
  );
  return h(
    "section",
    { key: "silence", class: "verdict error", role: "alert" },
    h("h2", {}, `${overview ? `Node ${overview.node}` : "This node"} is not responding.`),
    h(
      "p",
      {},
      state.failure,
      overview && ` The data below is from ${time(state.seen_ms, Date.now())}.`,
      others.length > 0 && [
        " Try another node: ",
        others.map((node) => [" ", h("a", { href: dashboardUrl(node) }, node.node)]),
      ],
    ),
  );
}

/** The overview. A user without permission gets only the public status, and the reason in `refused`. */
async function fetchOverview() {
  try {
    return await getJson("v1/overview");
  } catch (error) {
    if (error.problem?.code !== "NOPERM") throw error;
    const [status, { members }, moves] = await Promise.all(
      ["v1/status", "v1/members", "v1/moves"].map(getJson),
    );
    return {
      refused: error.message,
      time_ms: Date.now(),
      node: status.node,
      cluster: status.cluster,
      layout: { version: moves.version, step: moves.step, staged: 0 },
      sites: [],
      nodes: members
        .filter((node) => node.state !== "left")
        .map((node) => ({ ...node, missing: "", report: null })),
      moves,
    };
  }
}

/** Fetch the overview, and the layout if its signature (version, step, staged changes, node count) has changed. */
async function poll() {
  clearTimeout(timer);
  try {
    const [overview] = await Promise.all([fetchOverview(), refreshHistory()]);
    const { version, step, staged } = overview.layout;
    const signature = [version, step, staged, overview.nodes.length].join();
    if (state.layout?.signature !== signature) state.layout = { signature, ...(await getJson("v1/layout")) };
    Object.assign(state, { overview, seen_ms: Date.now(), failure: "" });
  } catch (error) {
    state.failure = error.problem ? `${error.message}.` : "Is it running?";
  }
  draw();
  clearTimeout(timer);
  // All browsers poll in the same second, so they share the node's cached overview.
  if (!document.hidden) timer = setTimeout(poll, POLL_MS - (Date.now() % POLL_MS));
}

// The skip link must not change the address, because the address chooses the view.
document.querySelector(".skip").onclick = (event) => {
  event.preventDefault();
  main.focus();
};
addEventListener("hashchange", () => {
  draw();
  main.focus({ preventScroll: true });
  scrollTo(0, 0);
});
addEventListener("resize", draw);
darkScheme.addEventListener("change", draw);
document.addEventListener("visibilitychange", () => document.hidden || poll());
draw();
poll();
