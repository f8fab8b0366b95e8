// Training: the table of all runs, or with a variant in the address the comparison of its runs.
// If there is only one run, that run's page stands in for either.

import { href } from "../address.js";
import { get } from "../api.js";
import { h } from "../dom.js";
import { comparisonCards, loadComparison } from "../experiments.js";
import { gameName } from "../format.js";
import { isMatch, listPlans } from "../plans.js";
import { loadTroubles } from "../run_answers.js";
import { partsOf, variantOf } from "../run_key.js";
import { allRunsCard } from "../runs.js";
import { card, command, crumbs, empty, heading } from "../widgets.js";
import * as run from "./run.js";

export const title = ({ path }) => (path[1] ? `Training ${gameName(path[1])}` : "Training");

export async function load({ path: [, key], params }) {
  if (key !== undefined) return loadKey(key, params);
  const [runs, plans] = await Promise.all([get("training/runs"), listPlans()]);
  const own = plans.filter((plan) => !isMatch(plan));
  const listed = [...new Set([...runs.items, ...own].map((one) => one.config).filter(Boolean))];
  if (params.names && listed.length > 0) return loadKey(variantOf(listed[0]), params);
  if (listed.length === 1) return loadRun(listed[0], params);
  const troubles = runs.items.length > 0 ? await loadTroubles(runs.items.map((one) => one.config)) : [];
  return { runs, troubles, unlisted: [...listed, ...runs.others].filter((one) => !isListed(runs, one)) };
}

const isListed = (runs, config) => runs.items.some((one) => one.config === config);
const loadRun = async (key, params) => ({ ofRun: await run.load({ path: ["run", key], params }) });

async function loadKey(key, params) {
  const isOfRun = partsOf(key).name || (run.tabOf(params) && !params.names);
  const comparison = isOfRun ? null : await loadComparison(key, params);
  return comparison ? { comparison } : loadRun(key, params);
}

export function view({ ofRun, comparison, runs, troubles, unlisted }, address) {
  if (ofRun) return run.view(ofRun, address);
  if (comparison) {
    return [
      h("div", crumbs(), heading(`Runs of ${gameName(comparison.config)}`)),
      comparisonCards(comparison, address.params),
    ];
  }
  return [
    heading("Training", unlisted.length > 0 && runPicker(unlisted)),
    runs.items.length > 0 ? allRunsCard(runs, troubles) : unlisted.length === 0 && nothingCard(),
  ];
}

function runPicker(configs) {
  const onchange = ({ target }) => location.assign(href(["run", target.value]));
  const options = ["", ...new Set(configs)].sort();
  return h(
    "select",
    { "aria-label": "Other runs", value: "", onchange },
    options.map((config) => h("option", { value: config, key: config }, gameName(config) || "Other runs")),
  );
}

function nothingCard() {
  return card(
    null,
    {},
    empty(
      "Nothing has been trained yet",
      "Add your game with ",
      h("code", "ringraft game add DIR"),
      ", or try a built-in one:",
      command("ringraft loop start hex5"),
    ),
  );
}
