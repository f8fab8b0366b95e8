// The <data-chart> element: a uPlot chart that follows its container's width and the colour theme.

import { h, render } from "./dom.js";
import { compact, dateTime, number } from "./format.js";
import uPlot from "./vendor/uplot/uPlot.esm.js";

const WHOLE_STEPS = [0, 1, 2, 3, 4, 5, 6, 7, 8, 9].flatMap((power) => [1, 2, 5].map((step) => step * 10 ** power));
const TIME_LABELS = [
  [86_400, "{MMM} {D}"],
  [60, "{HH}:{mm}"],
  [0.001, "{HH}:{mm}:{ss}"],
];
export const SERIES_COLORS = ["blue", "amber", "green", "violet", "cyan", "red"];

/**
 * spec.label    describes the chart to screen readers
 * spec.x        ascending values: Unix seconds, or whole numbers when spec.xLabel names them
 * spec.series   [{ label, values, color, style: "line" | "area" | "bars" | "dots" | "marked", errors }]
 * spec.levels   [{ y, label, color }], drawn as horizontal lines
 * spec.format   formats a value; spec.min fixes the bottom of the y axis; spec.whole keeps its ticks whole
 */
export function chart(spec) {
  const legend = spec.series.map((series) => h("span", h("i.dot", { class: series.color }), series.label));
  return h(
    "div.chart",
    { key: spec.label },
    h("data-chart", { spec, tabindex: 0, role: "img", "aria-label": spec.label, class: spec.size }),
    legend.length > 1 && h("div.legend", legend),
  );
}

class DataChart extends HTMLElement {
  #spec = null;
  #plot = null;
  #drawn = {};
  #isZoomed = false;
  #tooltip = Object.assign(document.createElement("div"), { className: "tooltip", hidden: true });
  #observer = new ResizeObserver(() => this.#draw());

  set spec(spec) {
    this.#spec = spec;
    this.#draw();
  }

  connectedCallback() {
    this.#observer.observe(this);
    this.onkeydown = (event) => this.#moveCursor(event);
    this.ondblclick = () => {
      this.#isZoomed = false;
    };
    this.onblur = () => this.#plot?.setCursor({ left: -10, top: -10 });
  }

  disconnectedCallback() {
    this.#observer.disconnect();
    this.#plot?.destroy();
    this.#plot = null;
  }

  #color(name) {
    return getComputedStyle(this).getPropertyValue(`--${name}`).trim();
  }

  #draw() {
    const spec = this.#spec;
    if (spec === null || this.clientWidth === 0) return;
    const data = [spec.x, ...spec.series.map((series) => series.values)];
    const wanted = {
      form: JSON.stringify([this.#color("text"), spec.xLabel, spec.series.map((one) => [one.label, one.style])]),
      size: `${this.clientWidth} ${this.clientHeight}`,
      content: JSON.stringify(spec),
    };
    const size = { width: this.clientWidth, height: this.clientHeight };
    if (this.#plot === null || wanted.form !== this.#drawn.form) {
      this.#plot?.destroy();
      this.#plot = new uPlot({ ...size, ...this.#options() }, data, this);
      this.#plot.over.append(this.#tooltip);
    } else {
      if (wanted.size !== this.#drawn.size) this.#plot.setSize(size);
      if (wanted.content !== this.#drawn.content) this.#plot.setData(data, !this.#isZoomed);
    }
    this.#drawn = wanted;
  }

  #options() {
    const { xLabel, series, whole } = this.#spec;
    const font = `11px ${getComputedStyle(this).fontFamily}`;
    const axis = { stroke: this.#color("muted"), font, ticks: { show: false }, gap: 6 };
    const counted = { incrs: WHOLE_STEPS, values: (_, ticks) => ticks.map(compact), space: 44 };
    const titled = { label: xLabel, labelFont: font, labelSize: 14 };
    return {
      legend: { show: false },
      padding: [10, xLabel ? 12 : 24, 0, 0],
      cursor: { y: false },
      scales: {
        x: { time: !xLabel, range: (_, min, max) => this.#xRange(min, max) },
        y: { range: (_, min, max) => this.#yRange(min, max) },
      },
      axes: [
        {
          ...axis,
          size: 24,
          grid: { show: false },
          ...(xLabel ? { ...counted, ...titled } : { values: TIME_LABELS, space: 72 }),
        },
        {
          ...axis,
          size: 48,
          space: 26,
          grid: { stroke: this.#color("line"), width: 1 },
          values: (_, ticks) =>
            ticks.map((tick) => (Math.max(...ticks) >= 10_000 ? compact(tick) : this.#format(tick))),
          ...(whole ? { incrs: WHOLE_STEPS } : {}),
        },
      ],
      series: [{}, ...series.map((one) => this.#seriesOptions(one))],
      hooks: {
        drawAxes: [(plot) => this.#drawLevels(plot), (plot) => this.#drawErrors(plot)],
        setCursor: [(plot) => this.#showTooltip(plot)],
        setSelect: [
          (plot) => {
            this.#isZoomed ||= plot.select.width > 0;
          },
        ],
      },
    };
  }

  #format(value) {
    return (this.#spec.format ?? number)(value);
  }

  #seriesOptions({ label, color, style = "line" }) {
    const stroke = this.#color(color);
    const dots = { show: true, size: 7, fill: stroke };
    // A line through one point would be invisible.
    const points = { show: (plot) => plot.data[0].length === 1, size: 6, fill: stroke };
    const styles = {
      line: {},
      area: { fill: `${stroke}22` },
      bars: { paths: uPlot.paths.bars({ size: [0.75, 36] }), fill: stroke, width: 0, points: { show: false } },
      dots: { paths: () => null, points: dots },
      marked: { points: { ...dots, show: (plot) => plot.data[0].length <= 80 } },
    };
    return { label, stroke, width: 2, spanGaps: true, points, ...styles[style] };
  }

  /** Leaves room for the outermost marks and bars. */
  #xRange(min, max) {
    const { x, xLabel, series } = this.#spec;
    if (x.length === 1) return xLabel ? [x[0] - 0.9, x[0] + 0.9] : [x[0] - 300, x[0] + 60];
    const step = (x.at(-1) - x[0]) / (x.length - 1);
    const needsRoom = series.some((one) => ["bars", "dots", "marked"].includes(one.style));
    const margin = needsRoom ? Math.min(step / 2, xLabel ? 0.4 + (max - min) / 50 : Infinity) : 0;
    return [min - margin, max + margin];
  }

  #yRange(dataMin, dataMax) {
    const { series, levels = [], min, whole } = this.#spec;
    const ends = series.flatMap(({ values, errors }) =>
      (errors ?? []).flatMap((error, i) => (values[i] === null ? [] : [values[i] - error, values[i] + error])),
    );
    const all = [dataMin, dataMax, ...ends, ...levels.map((level) => level.y)].filter(Number.isFinite);
    if (all.length === 0) return [0, 1];
    const [low, high] = uPlot.rangeNum(Math.min(...all), Math.max(...all), 0.12, true);
    return [min ?? low, whole ? Math.max(1, Math.ceil(high)) : high];
  }

  #drawLevels(plot) {
    const { ctx, bbox } = plot;
    const scale = uPlot.pxRatio;
    ctx.save();
    ctx.setLineDash([4 * scale, 4 * scale]);
    Object.assign(ctx, { lineWidth: scale, textAlign: "right", textBaseline: "bottom" });
    for (const { y, label, color = "muted" } of this.#spec.levels ?? []) {
      const top = Math.round(plot.valToPos(y, "y", true)) + 0.5;
      ctx.strokeStyle = ctx.fillStyle = this.#color(color);
      ctx.stroke(new Path2D(`M${bbox.left} ${top}h${bbox.width}`));
      ctx.fillText(label, bbox.left + bbox.width, top - 3 * scale);
    }
    ctx.restore();
  }

  #drawErrors(plot) {
    const { ctx } = plot;
    const cap = 3 * uPlot.pxRatio;
    ctx.save();
    ctx.lineWidth = 1.5 * uPlot.pxRatio;
    for (const { values, errors = [], color } of this.#spec.series) {
      ctx.strokeStyle = `${this.#color(color)}77`;
      for (const [i, error] of errors.entries()) {
        const x = this.#spec.x[i];
        if (values[i] === null || x < plot.scales.x.min || x > plot.scales.x.max) continue;
        const left = plot.valToPos(x, "x", true) - cap;
        const [top, bottom] = [values[i] + error, values[i] - error].map((y) => plot.valToPos(y, "y", true));
        ctx.stroke(new Path2D(`M${left} ${top}h${2 * cap}m${-cap} 0V${bottom}m${-cap} 0h${2 * cap}`));
      }
    }
    ctx.restore();
  }

  #showTooltip(plot) {
    const { idx, left } = plot.cursor;
    const { x, xLabel, series } = this.#spec;
    this.#tooltip.hidden = x[idx] === undefined || left < 0;
    if (this.#tooltip.hidden) return;
    const lines = series
      .filter(({ values }) => Number.isFinite(values[idx]))
      .map(({ label, values, errors, color }) =>
        h(
          "div",
          h("i.dot", { class: color }),
          `${label} `,
          h("b", this.#format(values[idx]), errors && ` ± ${this.#format(errors[idx])}`),
        ),
      );
    render(this.#tooltip, h("div.muted", xLabel ? `${xLabel} ${number(x[idx])}` : dateTime(1000 * x[idx])), lines);
    const fitsRight = left + this.#tooltip.offsetWidth + 12 < plot.over.clientWidth;
    this.#tooltip.style.left = `${fitsRight ? left + 12 : Math.max(-40, left - this.#tooltip.offsetWidth - 12)}px`;
  }

  /** The arrow keys step through the points. */
  #moveCursor(event) {
    const step = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
    if (step === undefined || this.#plot === null) return;
    event.preventDefault();
    const { x } = this.#spec;
    const index = Math.max(0, Math.min(x.length - 1, (this.#plot.cursor.idx ?? x.length) + step));
    this.#plot.setCursor({ left: this.#plot.valToPos(x[index], "x"), top: 0 });
  }
}

customElements.define("data-chart", DataChart);
