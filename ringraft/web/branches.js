// A training's branches and excluded games, and the buttons that roll it back and fork it.

import { confirm, reported, roleButton, write } from "./actions.js";
import { href } from "./address.js";
import { get, newKey, post } from "./api.js";
import { h } from "./dom.js";
import { count, gameName, plural, shortHash } from "./format.js";
import { partsOf, runKey, variantOf } from "./run_key.js";
import { card, facts, muted, table, timeAgo } from "./widgets.js";

const ITEM_NOUNS = { selfplay: "self-play item", training: "training", evaluation: "match item", plan: "gate" };

const REMAINS = /:?~deleted-\d+$/;

/** Whether this names what a deleted run has left for its forks, which has no page. */
export const isDeleted = (config) => REMAINS.test(config);

export const trainingLink = (config) =>
  isDeleted(config)
    ? `${gameName(config.replace(REMAINS, ""))} (deleted)`
    : h("a", { href: href(["run", config]) }, gameName(config));
const range = ({ first, last }) => (first === last ? `${first}` : `${first}–${last}`);
const generationsIn = (ranges) =>
  `generation${ranges.length > 1 || ranges[0].first < ranges[0].last ? "s" : ""} ${ranges.map(range).join(", ")}`;
const lines = (entries) => entries.length > 0 && entries.map((entry) => h("div", entry));

/** `branches` is the answer of /models/KEY. null if the training is one line on its own. */
export function branchesCard(branches) {
  const { forked_from: parent, games_from: source, forks = [], abandoned = [], rollbacks = [] } = branches ?? {};
  if (!parent && !source && forks.length + rollbacks.length === 0) return null;
  const rollback = (one) => [`From ${one.left} to ${one.to}, `, timeAgo(one.at), one.by && ` by ${one.by}`];
  return card(
    "Branches",
    { id: "branches" },
    facts(
      ["Forked from", parent && [trainingLink(parent.config), ` at generation ${parent.generation}`]],
      ["Games from", source && trainingLink(source)],
      ["Forks", lines(forks.map((one) => [trainingLink(one.config), ` at generation ${one.generation}`]))],
      ["Abandoned", abandoned.length > 0 && abandoned.map(range).join(", ")],
      ["Rollbacks", lines(rollbacks.toReversed().map(rollback))],
      ["Kept states", branches.kept_states.join(", ")],
    ),
  );
}

function selection({ node, item, file, file_name: name, generations, version, positions }) {
  const conditions = [
    node && `worker ${node}`,
    item && `item ${item}`,
    file && `file ${name ?? shortHash(file)}`,
    generations && generationsIn([{ first: generations[0], last: generations[1] }]),
    version !== null && `version ${version}`,
    positions && `positions ${positions.join("–")}`,
  ];
  return conditions.filter(Boolean).join(", ");
}

/** null unless a dataset has excluded games, or an exclusion of its own. */
export function exclusionsCard({ excluded, exclusions = [] }) {
  if (!excluded?.items && exclusions.every((one) => one.is_distrust)) return null;
  return card(
    "Excluded games",
    {
      id: "exclusions",
      flush: true,
      aside: h("small", `${plural(excluded.games, "game")} in ${plural(excluded.files, "file")}`),
    },
    table(
      "Exclusions",
      [
        ["Games of", (one) => [selection(one), one.since && [" since ", timeAgo(one.since)]]],
        ["Why", (one) => muted([one.is_distrust && "banned", one.why].filter(Boolean).join(": ")), "grow wide"],
        ["By", (one) => one.by, "wide"],
        ["When", (one) => timeAgo(one.at), "number"],
      ],
      exclusions.toReversed(),
    ),
  );
}

function effects(plan) {
  const cancelled = Object.entries(plan.cancelled).map(([type, number]) => plural(number, ITEM_NOUNS[type] ?? type));
  const games = plan.excluded_games === null ? "" : ` (${plural(plan.excluded_games, "game")})`;
  return [
    `Generation ${plan.generation} becomes the best model${plan.has_state ? ", with its trainer's state" : ""}.`,
    plan.abandoned.length > 0 && `Abandoned afterwards: ${generationsIn(plan.abandoned)}.`,
    plan.excluded.length > 0 && `Excluded afterwards: the games of ${generationsIn(plan.excluded)}${games}.`,
    cancelled.length > 0 && `Cancelled: ${cancelled.join(", ")}.`,
    `The next model is generation ${count(plan.next_generation)}.`,
    ...plan.warnings.map((warning) => `Warning: ${warning}.`),
  ].filter(Boolean);
}

async function rollBack(config, to, title) {
  const path = `models/${encodeURIComponent(config)}/rollback`;
  const plan = await post(path, { to, dry_run: true }, newKey());
  if (plan.status === "unchanged") return `The training already goes on from generation ${to}.`;
  const form = [
    h(
      "ul",
      { id: "effects" },
      effects(plan).map((line) => h("li", line)),
    ),
    plan.excluded.length > 0 &&
      h(
        "label.beside",
        { key: newKey() },
        h("input", { id: "keep-games", type: "checkbox" }),
        "Keep the later models' games",
      ),
  ];
  const { previous_generation: left, previous_best: best } = plan;
  const undo =
    best === null || best === left
      ? `Nothing is deleted. A rollback to generation ${left} undoes it.`
      : `Nothing is deleted. To undo it, run: ringraft model rollback ${config}@${left} --best ${best}`;
  if (!(await confirm(`${title}?`, undo, "Roll back", form))) return null;
  await write(path, { to, keep_games: document.getElementById("keep-games")?.checked ?? false });
  return `${gameName(config)} goes on from generation ${to}.`;
}

/** The request that starts a loop like `loop`, or with the defaults if the training has had none. */
async function settingsOf(config, loop) {
  if (!loop) {
    const { boardType, players } = partsOf(config);
    return { board_type: boardType, num_players: players };
  }
  const { board_type, num_players, params, endless, settings } = await get("loop/status", { id: loop.id });
  return { ...settings, board_type, num_players: num_players ?? undefined, params, endless };
}

async function fork(config, generation, loop, title) {
  const settings = await settingsOf(config, loop);
  const text =
    "A new loop starts with this generation's model, trainer's state and games, and with " +
    `${loop ? `the settings of ${loop.id}` : "the default settings"}. This training goes on as it is.`;
  const input = h("input", { id: "fork-name", type: "text", maxlength: 64, autofocus: true });
  if (!(await confirm(`${title}?`, text, "Fork", h("label.beside", { key: newKey() }, "Its name", input)))) return null;
  const name = document.getElementById("fork-name").value.trim();
  const started = await write("loop/start", { ...settings, name, from: `${config}@${generation}` });
  location.assign(href(["run", runKey(variantOf(config), name)]));
  return [`${started.id} has started.`, ...started.warnings.map((warning) => `Warning: ${warning}.`)].join(" ");
}

/** The buttons of a model that can be gone back to. `loop` is the training's newest. */
export function branchButtons(config, { generation, can_roll_back: isKept }, loop) {
  if (!isKept) return null;
  const button = (role, verb, title, act) =>
    roleButton(role, verb, () => reported(title, () => act(title)), { "aria-label": title, key: verb });
  return [
    button("developer", "Roll back", `Roll back to generation ${generation}`, (title) =>
      rollBack(config, generation, title),
    ),
    button("submitter", "Fork", `Fork generation ${generation}`, (title) => fork(config, generation, loop, title)),
  ];
}
