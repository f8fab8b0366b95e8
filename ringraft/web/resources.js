// An attempt's use of CPUs, memory and GPUs over time, beside what its item asked for.

import { chart, SERIES_COLORS } from "./chart.js";
import { h } from "./dom.js";
import { duration, number } from "./format.js";
import { card, muted, notice } from "./widgets.js";

/** The field of a sample, its title, and what its overall figure is. */
const PLOTS = [
  ["cpus", "CPUs", "on average"],
  ["memory_gb", "Memory (GiB)", "at most"],
  ["gpu_percent", "GPU (%)", "on average"],
  ["gpu_memory_gb", "GPU memory (GiB)", "at most"],
];

/** The card for an answer of /work/item/{id}/resources; null without samples. */
export function resourcesCard(resources) {
  if (!resources?.overall) return null;
  const { attempt, asked, items, overall, findings } = resources;
  const plots = PLOTS.filter(([name]) => overall[name] !== null).map(([name, label, kind], index) => {
    const values = items.map((sample) => sample[name]);
    const full = name === "gpu_percent" ? 100 : asked[name];
    return h(
      "div",
      { key: name },
      h("h3", label, " ", muted(`${number(overall[name])} ${kind}`)),
      chart({
        label: `Plot of ${label}`,
        x: items.map((sample) => sample.at_s),
        xLabel: "Run time",
        xFormat: duration,
        series: [{ label, values, color: SERIES_COLORS[index] }],
        levels: asked[name] ? [{ y: asked[name], label: `Asked for ${number(asked[name])}`, color: "gray" }] : [],
        fit: full ? [0, Math.max(full, ...values)] : undefined,
        min: 0,
      }),
    );
  });
  return card(
    "Resources",
    { id: "resources", aside: muted(`Attempt ${attempt}`) },
    findings.map(({ detail }) => notice("amber", `${detail[0].toUpperCase()}${detail.slice(1)}.`)),
    h("div.plots", plots),
  );
}
