// Training: a table of all runs; a variant's runs side by side; for each, Elo and losses, games, gauntlets, runs and models.

import { href } from "../address.js";
import { get, optional } from "../api.js";
import { branchButtons, branchesCard, exclusionsCard, trainingLink } from "../branches.js";
import { changesCard, generationHref, lagCard, lossCards, marksOf, statCards } from "../curves.js";
import { h } from "../dom.js";
import { downloadButton } from "../download.js";
import { comparisonCards } from "../experiments.js";
import { bytes, count, duration, gameName, NONE, number, plural, shortHash, thousandths, words } from "../format.js";
import { loadMatrix, matrixCard } from "../matrix.js";
import { metricPlots } from "../metrics.js";
import {
  generationsOf,
  isCheck,
  judgedBy,
  kindName,
  listPlans,
  loadGauntlet,
  namerOf,
  opponentsTable,
  planBadge,
  planLink,
  testChart,
  warningNotice,
  withGivenNames,
} from "../plans.js";
import { runKey, variantOf } from "../run_key.js";
import { allRunsCard } from "../runs.js";
import {
  ageNotice,
  agentsChart,
  ancestry,
  bestModel,
  eloChart,
  gamesChart,
  pointsCard,
  loadProblems,
  problemNotices,
  strengthVerdict,
  useFigures,
  verdictLine,
} from "../strength.js";
import {
  badge,
  card,
  command,
  empty,
  figures,
  heading,
  itemLink,
  muted,
  pageOf,
  pager,
  spanChoices,
  spanOf,
  SPANS_S,
  table,
  timeAgo,
} from "../widgets.js";
import { campaignsTable, liveFirst } from "./campaigns.js";

const MODELS_PER_PAGE = 15;
const GAUNTLETS_SHOWN = 3;
const RUNS_SHOWN = 30;

const keyOf = (campaign) => runKey(campaign.class, campaign.experiment);

const isMatch = (plan) => plan.id.startsWith("match-");

export const title = ({ path }) => (path[1] ? `Training ${gameName(path[1])}` : "Training");

export async function load({ path, params }) {
  const [allRuns, known, allPlans, campaigns] = await Promise.all([
    // A voter of an earlier release has no such table.
    path[1] === undefined ? optional(get("training/runs")) : null,
    get("training/configs"),
    listPlans(),
    get("campaigns", { limit: 1000 }),
  ]);
  const listed = [...new Set([...known.items, ...allPlans].map((one) => one.config).filter(Boolean))];
  if (path[1] === undefined && listed.length === 0) return { configs: [], progress: null };
  // A variant's own page compares its experiments.
  const configs = [...new Set([...listed, ...listed.map(variantOf)])];
  if (new Set(allRuns?.items.map((run) => variantOf(run.config))).size > 1) return { configs, allRuns, progress: null };
  const variant = variantOf(path[1] ?? listed[0]);
  const mayCompare = [undefined, variant].includes(path[1]) && listed.some((one) => one.startsWith(`${variant}:`));
  const compare = (names) => optional(get("training/experiments", { config: variant, names }));
  const comparison = mayCompare ? (params.names && (await compare(params.names))) || (await compare()) : null;
  const lines = comparison ? comparison.experiments.length + comparison.others.length : 0;
  const config = path[1] ?? (lines > 1 ? variant : listed[0]);
  const plans = allPlans.filter((plan) => plan.config === config && !isMatch(plan));
  const newestGauntlets = plans.filter((plan) => plan.kind === "gauntlet").slice(0, GAUNTLETS_SHOWN);
  const [progress, dataset, branches, problems, matrix, ...gauntlets] = await Promise.all([
    get("training/progress", { config, span_s: SPANS_S[spanOf(params)] }),
    optional(get(`datasets/${encodeURIComponent(config)}`, { consistency: "stale" })),
    optional(get(`models/${encodeURIComponent(config)}`, { consistency: "stale" })),
    loadProblems(config),
    loadMatrix(config, params),
    ...newestGauntlets.map((plan) => optional(loadGauntlet(plan.id))),
  ]);
  const newest = progress.models.findLast((model) => model.work_id !== null);
  const metrics =
    newest && (await optional(get(`work/item/${encodeURIComponent(newest.work_id)}/metrics`, { timeout_s: 2 })));
  const own = campaigns.items.filter((one) => !one.loop && keyOf(one) === config);
  const runs = { plans, gauntlets: gauntlets.filter(Boolean), campaigns: own };
  return { configs, allRuns, comparison, progress, dataset, branches, problems, matrix, newest, metrics, ...runs };
}

export function view(loaded, { path, params }) {
  const { configs, comparison, progress, dataset, problems, plans, gauntlets, campaigns, newest, metrics } = loaded;
  const allRuns = loaded.allRuns?.items.length > 0 && allRunsCard(loaded.allRuns);
  if (progress === null && allRuns) return [heading("Training", runPicker(configs, "")), allRuns];
  if (progress === null) {
    return [
      heading("Training"),
      card(
        null,
        {},
        empty(
          "Nothing has been trained yet",
          "Add your game with ",
          h("code", "ringraft game add DIR"),
          ", or try a built-in one:",
          command("ringraft loop start hex5"),
        ),
      ),
    ];
  }
  const { config, models } = progress;
  const verdict = strengthVerdict(progress);
  const nameOf = namerOf(models);
  const plots = metricPlots(metrics);
  const search = progress.simulations === null ? "" : `, at ${count(progress.simulations)} simulations per move`;
  const compared = comparisonCards(comparison);
  const isOnlyComparison = compared !== null && models.length === 0 && !dataset?.items;
  const top = [
    h(
      "div",
      path[1] && h("nav.crumbs", { "aria-label": "Breadcrumbs" }, h("a", { href: href("training") }, "Training")),
      heading(
        path[1] ? gameName(config) : "Training",
        runPicker(configs, path[1] ? config : ""),
        !isOnlyComparison && spanChoices(params),
      ),
    ),
    allRuns,
    problemNotices(problems),
    ageNotice(progress),
    compared,
  ];
  const runs = [
    plans.length > 0 && runsCard(plans, nameOf),
    campaigns.length > 0 &&
      card("Campaigns", { flush: true }, campaignsTable(liveFirst(campaigns).slice(0, RUNS_SHOWN))),
  ];
  if (isOnlyComparison) return [top, runs];
  const marks = marksOf(progress, loaded.branches);
  const stats = statCards(progress, marks);
  const losses = lossCards(progress, marks);
  const trainerPlays = plans.find((plan) => plan.kind === "loop")?.trainer_plays;
  return [
    top,
    compared && h("h2", "The run without a name"),
    summary(progress, trainerPlays, spanOf(params)),
    card(
      "Estimated Elo by generation",
      { id: "elo", aside: h("small", `95% intervals${search}. Click a point to see its games.`) },
      models.length > 0 && verdictLine(verdict),
      eloChart(progress, { size: "tall", withBaselines: true, marks }) ?? empty(verdict.headline, verdict.detail),
    ),
    pointsCard(progress, marks),
    agentsCard(progress),
    matrixCard(loaded.matrix, params),
    stats.length > 0 && h("div.grid.auto", stats),
    h(
      "div.grid.auto",
      losses.length > 0 ? losses : noLossCard(),
      lagCard(progress, marks),
      !trainerPlays &&
        card(
          "Games per hour",
          { id: "games" },
          gamesChart(progress) ?? empty("No self-play", "Choose a longer time span, or start a loop."),
        ),
    ),
    changesCard(progress),
    dataset?.items > 0 && [datasetCard(dataset), exclusionsCard(dataset)],
    plots &&
      card(`Training of generation ${newest.generation}`, { id: "newest", aside: itemLink(newest.work_id) }, plots),
    gauntlets.map((gauntlet) => gauntletCard(gauntlet, nameOf)),
    branchesCard(loaded.branches),
    models.length > 0 &&
      modelsCard(
        progress,
        nameOf,
        params,
        plans.find((plan) => plan.kind === "loop"),
      ),
    progress.baselines.length > 1 && baselinesCard(progress.baselines),
    runs,
  ];
}

function agentsCard(progress) {
  const plot = agentsChart(progress);
  const exported = h("code", `ringraft elo milestones ${progress.config} -o csv`);
  return plot && card("Score against fixed agents", { id: "agents", aside: h("small", "Export: ", exported) }, plot);
}

function runPicker(configs, value) {
  const onchange = ({ target }) => location.assign(href(["training", target.value].filter(Boolean)));
  const options = [...new Set(["", ...configs, value])].sort();
  return h(
    "select",
    { "aria-label": "Run", value, onchange },
    options.map((config) => h("option", { value: config, key: config }, gameName(config) || "All runs")),
  );
}

const rating = ({ elo, error }) => (elo === null ? muted(NONE) : [count(elo), muted(` ± ${count(error)}`)]);
const provisional = (model) =>
  model.is_provisional &&
  h("span", { title: "This rating rests on games that decided a promotion." }, muted("provisional "));
const loss = (value) => (Math.abs(value) < 0.01 ? number(value) : thousandths(value));
const fileName = (config, model) =>
  `${config.replace(":", "-")}-generation-${model.generation}-${model.name?.split("/").at(-1) ?? shortHash(model.model)}`;

function summary(progress, trainerPlays, span) {
  const { config, games, models } = progress;
  const best = bestModel(progress);
  return h(
    "div.card.split",
    { id: "summary" },
    figures(
      ["Best model", best ? `Generation ${best.generation}` : NONE, best && shortHash(best.model)],
      ["Elo", best ? rating(best) : NONE, best && provisional(best)],
      [
        "Models",
        count(models.at(-1)?.generation ?? 0),
        models.length > 0 && ["newest ", timeAgo(models.at(-1).created_at)],
      ],
      !trainerPlays && [
        "Games per hour",
        count(games.per_hour),
        `${plural(games.total, "game")} in the last ${duration(SPANS_S[span])}`,
      ],
    ),
    best && downloadButton(best.model, fileName(config, best), "Download best model"),
  );
}

function noLossCard() {
  return card(
    "Loss",
    {},
    empty("No losses reported", "End the training's output with a line such as", command('{"loss": 0.42}')),
  );
}

function datasetCard({ games, rows, files, bytes: size, window: current, state, use, games_from: source }) {
  const inWindow = (text) => `${text} in the window`;
  return card(
    "Dataset",
    { id: "dataset", aside: source && h("small", "The games of ", trainingLink(source)) },
    figures(
      ["Games", count(games), inWindow(count(current.games))],
      rows > 0 && ["Rows", count(rows), inWindow(count(current.rows))],
      ["Files", count(files), inWindow(count(current.files))],
      ["Size", bytes(size), inWindow(bytes(current.bytes))],
      ...useFigures(use),
      state && ["Trainer's state", bytes(state.bytes), ["saved ", timeAgo(state.saved_at)]],
    ),
  );
}

function gauntletCard(gauntlet, nameOfGeneration) {
  const nameOf = withGivenNames(gauntlet, nameOfGeneration);
  const aside = [planLink({ kind: "gauntlet", id: gauntlet.id }), planBadge(gauntlet)];
  return card(
    `${kindName({ kind: "gauntlet", id: gauntlet.id })} of ${nameOf(judgedBy(gauntlet))}`,
    { id: gauntlet.id, class: "gauntlet", aside },
    warningNotice(gauntlet, nameOf),
    h(
      "div.grid.one-two",
      testChart(gauntlet, nameOf) ?? empty("No games yet", "The test starts with the first result."),
      opponentsTable(gauntlet, nameOf),
    ),
  );
}

function modelsCard(progress, nameOf, params, loop) {
  const { config, models, best } = progress;
  const line = new Set(ancestry(bestModel(progress), models));
  const lineage = (model) =>
    model.model === best
      ? badge("Best", "green")
      : model.is_abandoned
        ? badge("Abandoned", "amber")
        : line.has(model) && model !== bestModel(progress) && badge("Ancestor", "blue");
  const parent = (model) => {
    if (model.parent_config && model.parent_config !== config) {
      return [trainingLink(model.parent_config), ` at ${model.parent_generation}`];
    }
    return model.parent ? nameOf(model.parent) : muted(model.work_id ? "Scratch" : "Unknown");
  };
  const link = ({ generation }) => h("a", { href: generationHref(config, generation) }, h("b", generation));
  const actions = (model) =>
    h("div.actions", branchButtons(config, model, loop), downloadButton(model.model, fileName(config, model)));
  const losses = [...new Set(models.flatMap((model) => Object.keys(model.losses)))].slice(0, 2);
  return card(
    "Models",
    { id: "models", flush: true },
    table(
      "Models",
      [
        ["Generation", (model) => h("div.beside", link(model), lineage(model))],
        ["Model", (model) => h("code", { title: model.model }, shortHash(model.model)), "wide"],
        ["Trained from", parent, "wide"],
        ["Elo", (model) => [provisional(model), rating(model)], "number"],
        ["Match games", (model) => count(model.games), "number wide"],
        ...losses.map((name) => [words(name), (model) => loss(model.losses[name]), "number wide"]),
        ["Size", (model) => bytes(model.bytes), "number wide"],
        [
          "Trained",
          (model) =>
            model.work_id
              ? h("a", { href: href(["item", model.work_id]) }, timeAgo(model.created_at))
              : muted("Elsewhere"),
          "number wide",
        ],
        ["", actions, "number"],
      ],
      pageOf(models.toReversed(), params, MODELS_PER_PAGE),
      (model) => model.model,
    ),
    pager(params, MODELS_PER_PAGE, models.length),
  );
}

function baselinesCard(baselines) {
  return card(
    "Named opponents",
    { id: "baselines", flush: true },
    table(
      "Named opponents",
      [
        ["Agent", (one) => one.agent],
        ["Elo", rating, "number"],
      ],
      baselines,
      (one) => one.agent,
    ),
  );
}

function runsCard(plans, nameOf) {
  const candidateOf = (plan) => withGivenNames(plan, nameOf)(plan.candidate);
  const about = (plan) =>
    plan.why ??
    plan.error ??
    (plan.candidate && `${isCheck(plan.id) ? "Against " : ""}${candidateOf(plan)}, ${plural(plan.games, "game")}`) ??
    generationsOf(plan) ??
    (plan.matches && `${count(plan.played)} of ${count(plan.matches)} matches`);
  return card(
    "Loops, gauntlets and tournaments",
    { id: "runs", flush: true },
    table(
      "Loops, gauntlets and tournaments",
      [
        ["Id", planLink],
        ["Kind", kindName, "wide"],
        ["State", planBadge],
        ["Details", (plan) => muted(about(plan)), "grow wide"],
        ["Started", (plan) => timeAgo(plan.created_at), "number wide"],
      ],
      plans.slice(0, RUNS_SHOWN),
      (plan) => plan.id,
    ),
  );
}
