// The page's frame: it shows the chosen view, and polls the node every two seconds while the tab is visible.

import { h, show } from "./elements.js";
import { bucketsView } from "./buckets.js";
import { clusterView } from "./cluster.js";
import { refresh } from "./history.js";
import { keysView } from "./keys.js";
import { layoutView } from "./layout.js";
import { isLoggedIn, logOut, pageOf, read } from "./node.js";
import { darkScheme } from "./rings.js";
import { time } from "./units.js";

const EVERY_MS = 2000;
const VIEWS = {
  "": ["Cluster", clusterView],
  buckets: ["Buckets", bucketsView],
  keys: ["Keys", keysView],
  layout: ["Layout", layoutView],
};
/** Views that have another address as well. */
const OTHERS = { find: "keys" };

const main = document.getElementById("main");
const state = { overview: null, layout: null, seen_ms: 0, failure: "" };
let timer = 0;

/** Everything that views share: the last overview, its layout, and a way to be drawn again. */
const cluster = {
  get overview() {
    return state.overview;
  },
  get layout() {
    return state.layout;
  },
  get isSilent() {
    return Boolean(state.failure);
  },
  draw,
  look,
  /** Show a layout that was committed here: the next overview may be older. */
  adopt(layout) {
    state.layout = { mark: "", ...layout };
    draw();
  },
};

function draw() {
  const [name = "", ...rest] = location.hash.replace(/^#\/?/, "").split("/");
  const wanted = Object.hasOwn(OTHERS, name) ? OTHERS[name] : name;
  const known = Object.hasOwn(VIEWS, wanted) ? wanted : "";
  const [title, view] = VIEWS[known];
  const { overview } = state;
  show(
    document.getElementById("pages"),
    Object.entries(VIEWS).map(([path, [text]]) =>
      h("a", { href: `#/${path}`, "aria-current": path === known ? "page" : null }, text),
    ),
  );
  document.title = `${overview ? `${overview.cluster} – ` : ""}${title} – Sadik`;
  show(document.getElementById("title"), overview ? overview.cluster : "Sadik");
  show(
    document.getElementById("source"),
    overview && ["connected to ", h("b", {}, overview.node)],
    isLoggedIn() && h("button", { type: "button", class: "quiet", onclick: logOut }, "Log out"),
  );
  show(
    main,
    state.failure ? silence(overview) : !overview && h("p", { class: "empty" }, "Loading …"),
    overview && h("div", { key: known, class: `view ${known || "cluster"}` }, view(cluster, rest, name)),
  );
}

/** The notice at the top of the page while the node does not answer. */
function silence(overview) {
  const others = (overview?.nodes ?? []).filter(
    (one) => one.http && one.node !== overview.node && one.report,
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
        others.map((one) => [" ", h("a", { href: pageOf(one) }, one.node)]),
      ],
    ),
  );
}

/** The overview. A user without the right gets only the public facts, and the reason in `refused`. */
async function overviewOf() {
  try {
    return await read("v1/overview");
  } catch (error) {
    if (error.problem?.code !== "NOPERM") throw error;
    const [status, { members }, moves] = await Promise.all(["v1/status", "v1/members", "v1/moves"].map(read));
    return {
      refused: error.message,
      time_ms: Date.now(),
      node: status.node,
      cluster: status.cluster,
      layout: { version: moves.version, step: moves.step, staged: 0 },
      sites: [],
      nodes: members
        .filter((one) => one.state !== "left")
        .map((one) => ({ ...one, missing: "", report: null })),
      moves,
    };
  }
}

/** Ask for the overview, and for the layout if it has changed. */
async function look() {
  clearTimeout(timer);
  try {
    const [overview] = await Promise.all([overviewOf(), refresh()]);
    const { version, step, staged } = overview.layout;
    const mark = [version, step, staged, overview.nodes.length].join();
    if (state.layout?.mark !== mark) state.layout = { mark, ...(await read("v1/layout")) };
    Object.assign(state, { overview, seen_ms: Date.now(), failure: "" });
  } catch (error) {
    state.failure = error.problem ? `${error.message}.` : "Is it running?";
  }
  draw();
  clearTimeout(timer);
  // All browsers ask in the same second, so a node makes one answer for all of them.
  if (!document.hidden) timer = setTimeout(look, EVERY_MS - (Date.now() % EVERY_MS));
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
document.addEventListener("visibilitychange", () => document.hidden || look());
draw();
look();
