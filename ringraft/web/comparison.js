// A group's results: the table of GET /work/compare, and the curves of its first or chosen rows in one chart.

import { hrefWith, pageNumber, setParams } from "./address.js";
import { get, optional } from "./api.js";
import { curveLook, CURVES_MAX, swatch } from "./chart.js";
import { h } from "./dom.js";
import { capitalize, cause, count, NONE, plural, shortHash } from "./format.js";
import { curveOf, curvesChart, describeDivergence, scaleControls } from "./metrics.js";
import { isLoopId } from "./plans.js";
import { badge, card, empty, isFinal, itemLink, muted, notice, pager, stateBadge } from "./widgets.js";

const PAGE_SIZE = 50;
const TOP_CURVES = 8;
const LABEL_PARAMETERS_MAX = 3;
const BEST_PARAMETERS_MAX = 8;
/** With more parameters than this, the results come first, so that they are on the screen. */
const LEADING_PARAMETERS_MAX = 6;
const KINDS = { param: "Parameters", extreme: "Lowest and highest", result: "Results", metric: "Last metrics" };
const NOT_FINITE = ["NaN", "Infinity", "-Infinity"];

/** The last load. A change of the chart alone reuses its table, and a finished row's curve is not read again. */
let last = { curves: new Map() };

export async function loadComparison(params) {
  const { group, sort, state, diverged, work_type: type } = params;
  const cursor = (pageNumber(params) - 1) * PAGE_SIZE;
  const query = { group, sort, state, diverged, work_type: type, limit: PAGE_SIZE, cursor };
  const [asked, address] = [JSON.stringify(query), JSON.stringify(params)];
  const isChartChange = asked === last.asked && address !== last.address && Date.now() - last.atMs < 30_000;
  const table = isChartChange ? last.table : await loadTable(query);
  if (table === null) return null;
  // A loop's trainings differ only in hashes and seeds.
  if (isLoopId(group)) table.columns = table.columns.filter(({ kind }) => kind !== "param");
  const metric = [params.metric, sortedMetric(table), "loss", ...table.metrics].find((name) =>
    table.metrics.includes(name),
  );
  const ids = metric === undefined ? [] : plottedIds(table, params);
  const curves = new Map(await Promise.all(ids.filter(Boolean).map((id) => loadCurve(id, metric, table))));
  last = { asked, address, table, curves, atMs: isChartChange ? last.atMs : Date.now() };
  return { table, metric, ids, curves };
}

/** Resolves to null if the group has no items. A link may name a column that no item has reported yet. */
async function loadTable(query) {
  try {
    return await get("work/compare", query);
  } catch (error) {
    if (error.status === 404) return null;
    if (error.status !== 422 || !query.sort) throw error;
    const table = await loadTable({ ...query, sort: null });
    return table && { ...table, notes: [`there is no column to sort by "${query.sort}"`, ...table.notes] };
  }
}

async function loadCurve(id, metric, table) {
  const row = table.items.find((one) => one.work_id === id);
  const version = row && isFinal(row.state) ? JSON.stringify([metric, row]) : null;
  const known = last.curves.get(id);
  if (version !== null && known?.version === version && known.curve.x.length > 0) return [id, known];
  const answer = await optional(get(`work/item/${encodeURIComponent(id)}/metrics`, { name: metric }));
  return [id, { version, curve: curveOf(answer, metric) }];
}

/** A row's place in this list gives its colour. A row that is taken out leaves a gap, so the others keep theirs. */
function plottedIds(table, params) {
  if (!params.rows) return table.items.slice(0, TOP_CURVES).map((row) => row.work_id);
  return params.rows.split(",").slice(0, CURVES_MAX);
}

function toggled(ids, id) {
  if (ids.includes(id)) return ids.map((one) => (one === id ? "" : one));
  return ids.includes("") ? ids.with(ids.indexOf(""), id) : [...ids, id];
}

const sortName = (table) => table.sort?.replace(/^[-+]/, "");
const sortedBy = (table) => table.columns.find(({ name }) => name === sortName(table));
const sortedMetric = (table, column = sortedBy(table)) =>
  column?.kind === "extreme" ? column.name.replace(/^(extreme\.)*(min|max)\./, "") : column?.name;
const isDescending = (table) => table.sort?.startsWith("-") ?? false;
const parametersOf = (table) => table.columns.filter(({ kind }) => kind === "param");

/** Shows five significant digits, and whole numbers in full. */
function cellText(value) {
  if (value === null || value === undefined) return NONE;
  if (typeof value !== "number") return shortHash(String(value));
  if (Number.isSafeInteger(value)) return String(value);
  const rounded = Number(value.toPrecision(5));
  return Math.abs(rounded) < 1e-4 || Math.abs(rounded) >= 1e9 ? rounded.toExponential() : String(rounded);
}

const settingsOf = (row, columns) =>
  columns.filter(({ name }) => row[name] !== null).map(({ name }) => `${name}=${cellText(row[name])}`);

/** The first row in a line, if the table is sorted by something that the items reported. */
export function bestLine({ table }, params) {
  const [column, row] = [sortedBy(table), table.items[0]];
  if (isLoopId(params.group)) return null;
  if (!column || column.kind === "param" || pageNumber(params) > 1 || params.diverged) return null;
  if (typeof row?.[column.name] !== "number" || ["FAILED", "CANCELLED"].includes(row.state)) return null;
  const settings = settingsOf(row, parametersOf(table));
  const more = settings.length - BEST_PARAMETERS_MAX;
  const soFar = Object.keys(table.by_state).every(isFinal) ? "" : " so far";
  return h(
    "div.best",
    { id: "best" },
    muted(`${isDescending(table) ? "Highest" : "Lowest"} ${column.name}${soFar}`),
    h("strong", cellText(row[column.name])),
    itemLink(row.work_id),
    settings.slice(0, BEST_PARAMETERS_MAX).map((text) => h("code", { title: text }, text)),
    more > 0 && muted(`and ${count(more)} more`),
  );
}

export function comparisonView(data, params) {
  const { table, metric } = data;
  const noRows = empty("No item matches", h("a", { href: hrefWith({ state: null, diverged: null }) }, "Show all"));
  return [
    table.notes.map((note) => notice("amber", `${capitalize(note)}.`)),
    metric !== undefined && table.items.length > 0 && curvesCard(data, params),
    card(
      null,
      { id: "results", flush: true },
      table.items.length ? resultsTable(data, params) : noRows,
      pager(params, PAGE_SIZE, table.total),
    ),
    h("p.muted", h("code", csvCommand(params)), " prints this table with all its rows and digits."),
  ];
}

function csvCommand({ group, work_type: type = isLoopId(group) && "training" }) {
  return `ringraft work compare --group ${group}${type ? ` --type ${type}` : ""} -o csv`;
}

function curvesCard({ table, metric, ids, curves }, params) {
  const parameters = parametersOf(table);
  const label = (id) => {
    const row = table.items.find((one) => one.work_id === id);
    if (isLoopId(params.group)) return id.replace(`${params.group}.`, "");
    if (!row || parameters.length === 0 || parameters.length > LABEL_PARAMETERS_MAX) return id;
    return settingsOf(row, parameters).join(" ").slice(0, 60) || id;
  };
  const lines = ids.flatMap((id, index) =>
    curves.get(id)?.curve.x.length ? [{ ...curves.get(id).curve, ...curveLook(index), label: label(id) }] : [],
  );
  const keepPage = { page: params.page };
  const which = params.rows
    ? [`${plural(curves.size, "chosen row")} · `, h("a", { href: hrefWith({ ...keepPage, rows: null }) }, "Reset")]
    : `The first ${plural(curves.size, "row")}. Tick up to ${CURVES_MAX} in the table.`;
  const choice = h(
    "select",
    {
      "aria-label": "Metric",
      value: metric,
      onchange: ({ target }) => setParams({ ...keepPage, metric: target.value }),
    },
    table.metrics.map((name) => h("option", { value: name, key: name }, name)),
  );
  return card(
    [choice, rankLinks(table, metric), h("small.muted", which)],
    { id: "curves", aside: scaleControls(params) },
    lines.length
      ? curvesChart(metric, lines, params, "medium")
      : empty(`These rows have not reported ${metric}`, "Tick other rows in the table, or choose another metric."),
  );
}

/** Sorting by a metric's lowest or highest value adds these two columns to the table. */
function rankLinks(table, metric) {
  const column = table.columns.find(({ name }) => name === `metric.${metric}`);
  const { name, better } = column ?? table.columns.find((one) => one.name === metric) ?? { name: metric };
  const link = (text, sort) =>
    sort === table.sort ? h("strong", text) : h("a", { href: hrefWith({ sort, metric }) }, text);
  const [lowest, highest] = [link("lowest", `min.${metric}`), link("highest", `-max.${metric}`)];
  const last = link("last", signed(name, better === "higher"));
  return h("small.muted", { id: "rank" }, "Rank by its ", last, ", ", lowest, " or ", highest, " value.");
}

const signed = (name, toDescending) => (toDescending ? "-" : /^[-+]/.test(name) ? "+" : "") + name;

function resultsTable(data, params) {
  const { table } = data;
  const kinds = Object.keys(KINDS);
  if (parametersOf(table).length > LEADING_PARAMETERS_MAX) kinds.push(kinds.shift());
  const sections = kinds.map((kind) => table.columns.filter((one) => one.kind === kind)).filter((some) => some.length);
  const columns = sections.flatMap((some) =>
    some.map((column, index) => {
      const isNumber = column.kind !== "param" || table.items.some((row) => typeof row[column.name] === "number");
      const classes = { number: isNumber, first: index === 0, sorted: column.name === sortName(table) };
      return {
        ...column,
        classes: Object.keys(classes)
          .filter((name) => classes[name])
          .join(" "),
      };
    }),
  );
  const head = h(
    "thead",
    h(
      "tr.sections",
      h("td.pinned"),
      h("td"),
      sections.map((some) => h("th.first", { colspan: some.length, scope: "colgroup" }, KINDS[some[0].kind])),
      h("td"),
    ),
    h(
      "tr",
      sortHeading(table, { name: "work_id", classes: "pinned" }, "Name"),
      sortHeading(table, { name: "state" }, "State"),
      columns.map((column) => sortHeading(table, column, column.name)),
      h("td"),
    ),
  );
  const body = table.items.map((row) =>
    h(
      "tr",
      { key: row.work_id },
      h("td.pinned", nameCell(row, data, params)),
      h("td", row.diverged && row.state === "COMPLETED" ? badge("Diverged", "amber") : stateBadge(row.state)),
      columns.map((column) => valueCell(row, column)),
      h("td.grow", note(row, data)),
    ),
  );
  return h(
    "div.scroll",
    { tabindex: 0, role: "region", "aria-label": "Parameters and results" },
    h("table.results", head, h("tbody", body)),
  );
}

/** The first click puts the best first, and the next one reverses the order. */
function sortHeading(table, { name, better, classes }, text) {
  const isSorted = name === sortName(table);
  const toDescending = isSorted ? !isDescending(table) : better === "higher";
  const sort = signed(name, toDescending);
  const direction = isSorted && (isDescending(table) ? "descending" : "ascending");
  return h("th", { key: name, class: classes, "aria-sort": direction }, h("a", { href: hrefWith({ sort }) }, text));
}

function nameCell(row, { table, metric, ids }, params) {
  const place = ids.indexOf(row.work_id);
  const box = h("input", {
    type: "checkbox",
    "aria-label": `Plot ${row.work_id}`,
    checked: place >= 0,
    disabled: place < 0 && ids.filter(Boolean).length >= CURVES_MAX,
    onchange: () => setParams({ page: params.page, rows: toggled(ids, row.work_id).join(",") }, { replace: true }),
  });
  const column = sortedBy(table);
  return h(
    "div.beside",
    metric !== undefined && [box, place >= 0 ? swatch(curveLook(place)) : h("i.dot")],
    h("div", itemLink(row.work_id), column && h("small.narrow", `${column.name} ${cellText(row[column.name])}`)),
  );
}

function valueCell(row, { name, kind, classes }) {
  const value = row[name];
  const text = cellText(value);
  const isReported = kind !== "param";
  const isUnfinished = isReported && row.state !== "COMPLETED";
  const tone = isReported && NOT_FINITE.includes(value) ? "error" : value === null || isUnfinished ? "muted" : "";
  return h("td", { key: name, class: `${classes} ${tone}`, title: value !== null && String(value) }, text);
}

function note(row, { metric, curves }) {
  if (row.error)
    return h("span", { class: row.state === "FAILED" ? "error" : "muted", title: row.error }, cause(row.error));
  const diverged = curves.get(row.work_id)?.curve.diverged;
  if (diverged) return h("span.error", `${metric}: ${describeDivergence(diverged)}`);
  return row.diverged && row.state !== "COMPLETED" && badge("Diverged", "amber");
}
