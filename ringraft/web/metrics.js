// Plots of the metrics that a program appended to RINGRAFT_METRICS_FILE.

import { chart, SERIES_COLORS } from "./chart.js";
import { h } from "./dom.js";
import { count, number, words } from "./format.js";
import { muted } from "./widgets.js";

const PLOTS_MAX = 12;

/** One plot for each numeric field of an answer of /work/item/{id}/metrics; null without any. */
export function metricPlots(metrics) {
  const xName = metrics?.x ?? null;
  const points = (metrics?.items ?? [])
    .map((values, index) => ({ x: xName ? values[xName] : index + 1, values }))
    .filter(({ x }) => Number.isFinite(x))
    .sort((a, b) => a.x - b.x);
  const numeric = ({ values }) => Object.keys(values).filter((name) => name !== xName && Number.isFinite(values[name]));
  const names = [...new Set(points.flatMap(numeric))];
  if (names.length === 0) return null;
  const plots = names.slice(0, PLOTS_MAX).map((name, index) => {
    const known = points.filter(({ values }) => Number.isFinite(values[name]));
    const values = known.map((point) => point.values[name]);
    const series = [{ label: name, color: SERIES_COLORS[index % 5], values }];
    return h(
      "div",
      { key: name },
      h("h3", name, " ", muted(number(values.at(-1)))),
      chart({ label: `Plot of ${name}`, xLabel: words(xName ?? "line"), x: known.map(({ x }) => x), series }),
    );
  });
  const more = names.length - PLOTS_MAX;
  return [h("div.plots", plots), more > 0 && h("p.muted", `${count(more)} more are shown by "ringraft work metrics".`)];
}
