// A training's branches and excluded games, and the buttons that roll it back and fork it.

import { confirm, reported, roleButton, write } from "./actions.js";
import { href } from "./address.js";
import { get, newKey, post } from "./api.js";
import { h } from "./dom.js";
import { capitalize, gameName, plural, shortHash } from "./format.js";
import { partsOf, runKey, variantOf } from "./run_key.js";
import { card, facts, muted, notice, table, timeAgo } from "./widgets.js";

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

async function rollBack(config, to, title) {
  const path = `models/${encodeURIComponent(config)}/rollback`;
  const plan = await post(path, { to, dry_run: true }, newKey());
  if (plan.status === "unchanged") return `The training already goes on from generation ${to}.`;
  const form = [
    h("div", { id: "effects" }, facts(...Object.entries(plan.effects).map(([name, text]) => [capitalize(name), text]))),
    plan.warnings.map((warning) => notice("amber", `Warning: ${warning}.`)),
    plan.excluded.length > 0 &&
      h(
        "label.beside",
        { key: newKey() },
        h("input", { id: "keep-games", type: "checkbox" }),
        "Keep the later models' games instead",
      ),
  ];
  const undo = ["Nothing is deleted.", plan.undo && [" To undo it, run ", h("code", plan.undo)]];
  if (!(await confirm(`${title}?`, undo, "Roll back", form))) return null;
  await write(path, { to, keep_games: document.getElementById("keep-games")?.checked ?? false });
  return `${gameName(config)} went back to generation ${to}.`;
}

const PARAMS_PREFIX = "params.";
const asTyped = (value) => (typeof value === "string" ? value : JSON.stringify(value));

/** Text that is no JSON stays text, and the cluster says if the setting takes none. */
function parseSetting(text, old) {
  try {
    return typeof old === "string" ? text : JSON.parse(text);
  } catch {
    return text;
  }
}

/** The fields of a loop's start for those of the `typed` settings that differ from the `old` ones. */
function changedFields(old, typed) {
  const fields = {};
  for (const [name, text] of Object.entries(typed)) {
    if (text === asTyped(old[name])) continue;
    const value = parseSetting(text, old[name]);
    if (name.startsWith(PARAMS_PREFIX)) fields.params = { ...fields.params, [name.slice(PARAMS_PREFIX.length)]: value };
    else fields[name] = value;
  }
  return fields;
}

/** `draft` has the name and each setting as text, and follows what the user types. */
function forkForm(draft, refusal) {
  const field = (label, texts, name, props = {}) => {
    const oninput = ({ target }) => (texts[name] = target.value.trim());
    return h("label", label, h("input", { ...props, type: "text", value: texts[name], oninput }));
  };
  const names = Object.keys(draft.settings).sort((a, b) => b.startsWith(PARAMS_PREFIX) - a.startsWith(PARAMS_PREFIX));
  return h(
    "div.fields",
    { key: newKey() },
    refusal && h("div", { id: "refusal", role: "alert" }, notice("red", refusal)),
    field("Its name", draft, "name", { id: "fork-name", maxlength: 64, autofocus: true }),
    names.map((name) => field(h("code", name), draft.settings, name, { name })),
  );
}

function refusalText({ faults, message }) {
  const sentence = (fault) => `${fault.pointer.slice(1).replaceAll("/", ".")} ${fault.message}.`;
  return faults.length > 0 ? faults.map(sentence).join(" ") : `${message}.`;
}

/** Asks again with what was typed, until the cluster accepts the fork or the user goes back. */
async function fork(config, generation, title) {
  const page = await get(`models/${encodeURIComponent(config)}/details`, { first: generation, limit: 1 });
  const isKept = page.items[0].can_keep_settings;
  const settings = isKept ? page.items[0].settings : {};
  const text =
    "A new loop starts with this generation's model, trainer's state and games, and with " +
    `${isKept ? "the settings above. Those that you leave are the ones that trained it" : "the default settings"}. ` +
    "This run goes on as it is.";
  const { boardType, players } = partsOf(config);
  const start = { board_type: boardType, num_players: players, from: `${config}@${generation}`, keep_settings: isKept };
  const texts = Object.entries(settings).map(([name, value]) => [name, asTyped(value)]);
  const draft = { name: "", settings: Object.fromEntries(texts) };
  let refusal = null;
  while (await confirm(`${title}?`, text, "Fork", forkForm(draft, refusal))) {
    if (draft.name === "") {
      refusal = "Give the fork a name.";
      continue;
    }
    try {
      const body = { ...changedFields(settings, draft.settings), ...start, name: draft.name };
      const { id, warnings } = await write("loop/start", body);
      location.assign(href(["run", runKey(variantOf(config), draft.name)]));
      return { done: `${id} has started.`, warnings };
    } catch (error) {
      if (![409, 422].includes(error.status)) throw error;
      refusal = refusalText(error);
    }
  }
  return null;
}

/** The buttons of a model that can be gone back to. */
export function branchButtons(config, { generation, can_roll_back: isKept }) {
  if (!isKept) return null;
  const button = (role, verb, title, act) =>
    roleButton(role, verb, () => reported(title, () => act(title)), { "aria-label": title, key: verb });
  return [
    button("developer", "Roll back", `Roll back to generation ${generation}`, (title) =>
      rollBack(config, generation, title),
    ),
    button("submitter", "Fork", `Fork generation ${generation}`, (title) => fork(config, generation, title)),
  ];
}
