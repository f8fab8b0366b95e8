// Shows the page that the address names, and keeps its data fresh.
// A page is a module with title(address), load(address) and view(data, address).

import { currentAddress, href } from "./address.js";
import { ApiError, get, now, optional, token } from "./api.js";
import { h, render } from "./dom.js";
import { capitalize, dateTime } from "./format.js";
import * as campaigns from "./pages/campaigns.js";
import * as cluster from "./pages/cluster.js";
import * as failures from "./pages/failures.js";
import * as files from "./pages/files.js";
import * as games from "./pages/games.js";
import * as generation from "./pages/generation.js";
import * as item from "./pages/item.js";
import * as machines from "./pages/machines.js";
import * as overview from "./pages/overview.js";
import * as plan from "./pages/plan.js";
import * as run from "./pages/run.js";
import * as tests from "./pages/tests.js";
import * as training from "./pages/training.js";
import * as work from "./pages/work.js";
import { session } from "./session.js";
import { signInForm, useToken } from "./signin.js";
import { followTheme, otherTheme, toggleTheme } from "./theme.js";
import { badge, empty, notice } from "./widgets.js";

const REFRESH_MS = 3000;
const REFRESH_MAX_MS = 30_000;
/** The pause after a load is at least this many times as long as the load, so a busy node is asked less often. */
const PAUSE_FACTOR = 8;

/** Maps a path's first segment to the page module, its section, and the number of further segments required. */
const PAGES = new Map(
  Object.entries({
    overview: [overview, "overview"],
    work: [work, "work"],
    failures: [failures, "work"],
    campaigns: [campaigns, "work"],
    item: [item, "work", 1],
    training: [training, "training"],
    run: [run, "training", 1],
    generation: [generation, "training", 2],
    games: [games, "work", 1],
    plan: [plan, "training", 2],
    tests: [tests, "tests"],
    machines: [machines, "machines"],
    cluster: [cluster, "cluster"],
    files: [files, "cluster"],
  }),
);
const SECTIONS = ["overview", "work", "training", "tests", "machines", "cluster"];
const NOT_FOUND = {
  title: () => "No such page",
  load: async () => ({}),
  view: () => empty("There is no page at this address", "Check the link, or choose a page above."),
};

const main = document.getElementById("page");
let address = currentAddress();
/** { data, address, atMs } of the last successful load of this page. */
let loaded = null;
let failure = null;
let failuresInRow = 0;
let otherVoters = null;
let timer = null;
let loadNumber = 0;

function currentPage() {
  const [page, section, parts = 0] = PAGES.get(address.path[0] ?? "overview") ?? [NOT_FOUND];
  return { page: address.path.slice(1).length < parts ? NOT_FOUND : page, section };
}

const needsToken = () => failure?.status === 401 || (failure?.status === 403 && session.user === null);

async function refresh() {
  clearTimeout(timer);
  const number = ++loadNumber;
  const startMs = performance.now();
  const asked = address;
  const { page } = currentPage();
  try {
    session.user ??= await get("whoami");
    session.clusterId ??= (await optional(get("status")))?.cluster_id ?? null;
    const loadHealth = async () => {
      session.health = await get("health");
    };
    const [data] = await Promise.all([page.load(asked), loadHealth()]);
    if (number !== loadNumber) return;
    [loaded, failure, failuresInRow] = [{ data, address: asked, atMs: now() }, null, 0];
    if (otherVoters === null) findOtherVoters();
  } catch (error) {
    if (number !== loadNumber) return;
    if (!(error instanceof ApiError)) console.error(error);
    [failure, failuresInRow] = [error, failuresInRow + 1];
    if (loaded?.address !== asked || needsToken()) loaded = null;
  }
  const pauseMs = failure ? REFRESH_MS * failuresInRow : PAUSE_FACTOR * (performance.now() - startMs);
  const waitMs = Math.min(REFRESH_MAX_MS, Math.max(REFRESH_MS, pauseMs));
  if (!needsToken()) timer = setTimeout(() => document.hidden || refresh(), waitMs);
  draw();
  if (needsToken()) document.getElementById("token").focus();
}

/** Stores the other voters' URLs, to offer as links if this node stops answering. */
async function findOtherVoters() {
  otherVoters = [];
  try {
    const status = await get("status");
    otherVoters = status.voters.filter(({ url, node_id: id }) => /^https?:\/\//.test(url) && id !== status.node_id);
  } catch {
    otherVoters = null;
  }
}

function healthBadge() {
  if (failure?.status === 0) return badge("Disconnected", "red");
  if (session.health === null || needsToken()) return null;
  if (session.health.leader_id === null) return badge("No leader", "red");
  if (failure) return badge("Not up to date", "amber");
  return session.health.status === "ok" ? badge("Live", "green") : badge("Degraded", "amber");
}

function topBar(section) {
  const status = healthBadge();
  const switchTheme = () => {
    toggleTheme();
    draw();
  };
  return h(
    "div",
    h("button.skip", { onclick: () => main.focus() }, "Skip to content"),
    h("a.brand", { href: "#/" }, h("img", { src: "web/icon.svg", alt: "" }), "ringraft"),
    h(
      "nav",
      { "aria-label": "Sections" },
      SECTIONS.map((name) =>
        h("a", { href: href(name), "aria-current": name === section && "page" }, capitalize(name)),
      ),
    ),
    h(
      "div.actions",
      status && h("a", { id: "health", href: href("cluster") }, status),
      h("button.plain.theme", { "aria-label": `Use the ${otherTheme()} theme`, onclick: switchTheme }),
      token() &&
        session.user &&
        h(
          "button.plain",
          { id: "sign-out", onclick: () => useToken(null) },
          h("span.wide.muted", `${session.user.name} · `),
          "Sign out",
        ),
    ),
  );
}

function failureNotice() {
  const retry = h("button", { onclick: refresh }, "Try again");
  const age = loaded && `This page shows the data of ${dateTime(loaded.atMs)}. `;
  if (failure.status === 0) {
    const links = (otherVoters ?? []).map(({ url, node_id: id }) => [
      " ",
      h("a", { href: `${url}/${location.hash}` }, id),
    ]);
    return notice(
      "red",
      h("strong", `${failure.message}. `),
      age,
      "Check that it runs and that you can reach it",
      links.length ? [", or open the dashboard of another voter:", links, ". "] : ". ",
      retry,
    );
  }
  const clear = [h("a", { href: href(address.path) }, "Clear the filters"), ". "];
  const advice = {
    403: "Sign out, and sign in with a token that has this role. ",
    404: Object.keys(address.params).length > 0 && clear,
    422: clear,
    503: ["The ", h("a", { href: href("cluster") }, "Cluster page"), " shows which voters are missing. "],
  }[failure.status];
  return notice("red", h("strong", "This page could not be loaded: "), `${failure.message}. `, age, advice, retry);
}

function draw() {
  const { page, section } = currentPage();
  document.title = `${page.title(address)} · ringraft`;
  render(document.getElementById("top"), topBar(section));
  main.setAttribute("aria-busy", failure === null && loaded?.address !== address);
  if (needsToken()) return render(main, signInForm(failure));
  const loading = h("div.loading", { role: "status" }, "Loading… If this takes long, the node is busy or starting.");
  const content = loaded && h("div.page", { key: address.path.join("/") }, page.view(loaded.data, loaded.address));
  render(
    main,
    failure && h("div", { id: "failure", role: "alert" }, failureNotice()),
    content ?? (!failure && loading),
  );
}

window.addEventListener("hashchange", () => {
  const before = address;
  address = currentAddress();
  const isOtherPage = before.path.join("/") !== address.path.join("/");
  // When only a filter changes, the old rows stay until the new ones arrive.
  if (isOtherPage) {
    loaded = null;
    main.focus({ preventScroll: true });
  }
  if (isOtherPage || before.params.page !== address.params.page) window.scrollTo(0, 0);
  if (!needsToken()) failure = null;
  draw();
  refresh();
});
document.addEventListener("visibilitychange", () => document.hidden || needsToken() || refresh());
document.addEventListener("keydown", (event) => {
  const search = main.querySelector("input[type=search]");
  if (event.key !== "/" || search === null || event.target.matches("input, select")) return;
  event.preventDefault();
  search.focus();
});

Object.assign(session, { redraw: draw, refresh });
followTheme(draw);
draw();
refresh();
