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
/** Red is left out, because it marks failures. */
const CURVE_COLORS = ["blue", "amber", "green", "violet", "cyan", "pink", "olive", "gray"];
export const CURVES_MAX = 2 * CURVE_COLORS.length;
const MARK_ROWS = 4;
/** Up to this many, a band's line shows where it was measured. */
const BAND_POINTS_MAX = 20;
/** A click this near a point picks it. Elsewhere, a double click can still reset the zoom. */
const PICK_PIXELS = 24;

/** The look of one of several curves: eight colours, and then the same ones dashed. */
export const curveLook = (index) => ({
  color: CURVE_COLORS[index % CURVE_COLORS.length],
  isDashed: index % CURVES_MAX >= CURVE_COLORS.length,
});

export const swatch = ({ color, isDashed }) => h("i.dot", { class: `${color}${isDashed ? " hollow" : ""}` });

/** Puts series that each have their own `x` on one axis. Returns the `x` and `series` of a spec. */
export function overlay(curves) {
  const x = [...new Set(curves.flatMap((curve) => curve.x))].sort((a, b) => a - b);
  const places = new Map(x.map((value, index) => [value, index]));
  const series = curves.map(({ x: own, ...curve }) => {
    const spread = (values) => {
      const all = Array(x.length).fill(null);
      for (const [index, value] of values.entries()) all[places.get(own[index])] = value;
      return all;
    };
    const { values, errors, ranges } = curve;
    return { ...curve, values: spread(values), errors: errors && spread(errors), ranges: ranges && spread(ranges) };
  });
  return { x, series, isOverlay: true };
}

/**
 * spec.label    describes the chart to screen readers
 * spec.x        ascending values: Unix seconds, or numbers that spec.xLabel names and spec.xFormat formats
 * spec.series   [{ label, values, color, isDashed, style, errors }]. The style is "line", "area", "bars", "dots",
 *               "marked", "band" (a line with its errors as a band) or "faint" (left out of legend and tooltip)
 *               In place of `errors`, a band may have `ranges`, each [low, high]
 * spec.levels   [{ y, label, color }], drawn as horizontal lines
 * spec.marks    [{ x, label, color }], drawn as vertical lines
 * spec.onPick   gets the x of a point that is clicked, or chosen with the arrow keys and Enter
 * spec.isLog    a logarithmic y axis, which leaves out values that are not positive
 * spec.fit      [low, high]: the y axis fits these values instead of the data
 * spec.format   formats a value; spec.min fixes the bottom of the y axis; spec.whole keeps its ticks whole
 */
export function chart(spec) {
  const legend = spec.series.filter(isListed).map((series) => h("span", swatch(series), series.label));
  return h(
    "div.chart",
    { key: spec.label },
    h("data-chart", { spec, tabindex: 0, role: "img", "aria-label": spec.label, class: spec.size }),
    (legend.length > 1 || spec.series.some(({ style }) => style === "dots")) && h("div.legend", legend),
  );
}

/** The lower and the upper end of a value's error bar or band; null if it has none. */
function endsOf({ values, errors, ranges }, index) {
  if (ranges) return ranges[index];
  const error = errors?.[index];
  return values[index] !== null && Number.isFinite(error) ? [values[index] - error, values[index] + error] : null;
}

const isListed = (series) => series.style !== "faint";

/** A canvas drops a whole line if one of its points is very far outside. */
function drawable(values, { isLog, fit }) {
  if (isLog) return values.map((value) => (value > 0 ? value : null));
  if (!fit) return values;
  const reach = 1000 * Math.max(...fit.map(Math.abs), Number.MIN_VALUE);
  return values.map((value) => (value === null ? null : Math.max(-reach, Math.min(reach, value))));
}

/** Ticks at powers of ten, and between them while there is room. */
function logTicks(low, high, most) {
  const first = Math.floor(Math.log10(low));
  const powers = Array.from({ length: Math.ceil(Math.log10(high)) - first + 1 }, (_, index) => first + index);
  const within = (ticks) => ticks.filter((tick) => tick >= low && tick <= high);
  if (high < 3 * low) {
    const [step] = [1, 2, 5, 10]
      .map((size) => size * 10 ** Math.floor(Math.log10((high - low) / most)))
      .filter((size) => size * most >= high - low);
    return within(Array.from({ length: most + 1 }, (_, index) => (Math.ceil(low / step) + index) * step));
  }
  const fine = within(powers.flatMap((power) => [1, 2, 5].map((digit) => Number(`${digit}e${power}`))));
  if (fine.length <= most) return fine;
  const stride = Math.ceil(Math.log10(high / low) / most);
  return within(powers.filter((power) => power % stride === 0).map((power) => Number(`1e${power}`)));
}

/** The index of the value nearest to `index`, or -1 if the series has not begun or has ended there. */
function nearestIndex(values, index) {
  const before = values.findLastIndex((value, at) => at <= index && value !== null);
  const after = values.findIndex((value, at) => at >= index && value !== null);
  if (before < 0 || after < 0) return -1;
  return index - before <= after - index ? before : after;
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
    this.onkeydown = (event) => (event.key === "Enter" ? this.#pick(this.#plot?.cursor.idx) : this.#moveCursor(event));
    this.onclick = (event) => this.#pick(this.#pointAt(event));
    this.onmousemove = (event) => this.classList.toggle("on-point", this.#pointAt(event) !== null);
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

  /** The index of the point under the pointer, or null. */
  #pointAt({ clientX, clientY }) {
    const plot = this.#plot;
    if (plot === null || !this.#spec.onPick) return null;
    const { left, top } = plot.over.getBoundingClientRect();
    const index = plot.posToIdx(clientX - left);
    const dx = plot.valToPos(this.#spec.x[index], "x") + left - clientX;
    const isNear = (y) => y !== null && Math.hypot(dx, plot.valToPos(y, "y") + top - clientY) <= PICK_PIXELS;
    return this.#spec.series.some(({ values }) => isNear(values[index])) ? index : null;
  }

  #pick(index) {
    const x = this.#spec.x[index];
    if (x !== undefined) this.#spec.onPick?.(x);
  }

  #color(name) {
    return getComputedStyle(this).getPropertyValue(`--${name}`).trim();
  }

  #draw() {
    const spec = this.#spec;
    if (spec === null || this.clientWidth === 0) return;
    const data = [spec.x, ...spec.series.map((series) => drawable(series.values, spec))];
    const looks = spec.series.map((one) => [one.label, one.style, one.color, one.isDashed]);
    const wanted = {
      form: JSON.stringify([this.#color("text"), spec.xLabel, spec.isLog, spec.x.every(Number.isInteger), looks]),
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
    const { x, xLabel, series, whole, isLog } = this.#spec;
    const font = `11px ${getComputedStyle(this).fontFamily}`;
    const axis = { stroke: this.#color("muted"), font, ticks: { show: false }, gap: 6 };
    const counted = {
      ...(x.every(Number.isInteger) && x.at(-1) < WHOLE_STEPS.at(-1) ? { incrs: WHOLE_STEPS } : {}),
      values: (_, ticks) => ticks.map((tick) => (this.#spec.xFormat ?? compact)(tick)),
      space: this.#spec.xFormat ? 64 : 44,
    };
    const logarithmic = {
      splits: (plot, _, low, high) => logTicks(low, high, Math.max(3, Math.floor(plot.height / 28))),
      filter: (_, ticks) => ticks,
    };
    const titled = { label: xLabel, labelFont: font, labelSize: 14 };
    return {
      legend: { show: false },
      padding: [10, xLabel && !this.#spec.xFormat ? 12 : 24, 0, 0],
      cursor: { y: false },
      scales: {
        x: { time: !xLabel, range: (_, min, max) => this.#xRange(min, max) },
        y: { distr: isLog ? 3 : 1, range: (_, min, max) => this.#yRange(min, max) },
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
          values: (_, ticks) => ticks.map((tick) => this.#tickLabel(tick, isLog ? tick : Math.max(...ticks))),
          ...(whole ? { incrs: WHOLE_STEPS } : {}),
          ...(isLog ? logarithmic : {}),
        },
      ],
      series: [{}, ...series.map((one) => this.#seriesOptions(one))],
      hooks: {
        drawAxes: [(plot) => this.#drawLevels(plot), (plot) => this.#drawErrors(plot)],
        draw: [(plot) => this.#drawMarks(plot)],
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

  #tickLabel(tick, largest) {
    if (Math.abs(tick) >= 1e15) return tick.toExponential(1).replace(".0e", "e").replace("+", "");
    return largest >= 10_000 ? compact(tick) : this.#format(tick).replace(".0e", "e");
  }

  #seriesOptions({ label, color, isDashed, style = "line" }) {
    const stroke = this.#color(color);
    const dots = { show: true, size: 7, fill: stroke };
    // A line through one point would be invisible.
    const countOf = (plot, index) => plot.data[index].filter((value) => value !== null).length;
    const points = { show: (plot, index) => countOf(plot, index) === 1, size: 6, fill: stroke };
    const styles = {
      line: {},
      band: { points: { ...points, show: (plot, index) => countOf(plot, index) <= BAND_POINTS_MAX } },
      faint: { stroke: `${stroke}38`, width: 1, points: { show: false } },
      area: { fill: `${stroke}22` },
      bars: { paths: uPlot.paths.bars({ size: [0.75, 36] }), fill: stroke, width: 0, points: { show: false } },
      dots: { paths: () => null, points: dots },
      marked: { points: { ...dots, show: (plot) => plot.data[0].length <= 80 } },
    };
    const dash = isDashed ? [6, 4].map((length) => length * uPlot.pxRatio) : [];
    // Over time, a missing value is unknown. On another axis, it belongs to another series.
    return { label, stroke, dash, width: 2, spanGaps: Boolean(this.#spec.xLabel), points, ...styles[style] };
  }

  /** Unless the chart is zoomed, it reaches to the marks that lie after its last point. */
  #xRange(min, max) {
    const { x, marks = [] } = this.#spec;
    const [low, high] = this.#paddedRange(min, max);
    return [low, max < x.at(-1) ? high : Math.max(high, ...marks.map((mark) => mark.x))];
  }

  /** Leaves room for the outermost dots and bars. */
  #paddedRange(min, max) {
    const { x, xLabel, series } = this.#spec;
    if (x.length === 1) return xLabel ? [x[0] - 0.9, x[0] + 0.9] : [x[0] - 300, x[0] + 60];
    const step = (x.at(-1) - x[0]) / (x.length - 1);
    const needsRoom = series.some((one) => ["bars", "dots", "marked"].includes(one.style));
    const margin = needsRoom ? Math.min(step / 2, xLabel ? 0.4 + (max - min) / 50 : Infinity) : 0;
    return [min - margin, max + margin];
  }

  #yRange(dataMin, dataMax) {
    const { series, levels = [], min, whole, isLog, fit = [dataMin, dataMax] } = this.#spec;
    const ends = series.flatMap((one) => one.values.flatMap((_, i) => endsOf(one, i) ?? []));
    const all = [...fit, ...ends, ...levels.map((level) => level.y)].filter(Number.isFinite);
    if (isLog) {
      const positive = all.filter((value) => value > 0);
      if (positive.length === 0) return [1, 10];
      const [low, high] = [Math.min(...positive), Math.max(...positive)];
      const margin = low < high ? 10 ** ((Math.log10(high) - Math.log10(low)) / 25) : 2;
      return [Math.max(low / margin, 1e-300), Math.min(high * margin, 1e308)];
    }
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

  #drawMarks(plot) {
    const { ctx, bbox } = plot;
    const scale = uPlot.pxRatio;
    const marks = (this.#spec.marks ?? []).filter(({ x }) => x >= plot.scales.x.min && x <= plot.scales.x.max);
    ctx.save();
    ctx.setLineDash([3 * scale, 3 * scale]);
    const font = `${11 * scale}px ${getComputedStyle(this).fontFamily}`;
    Object.assign(ctx, { lineWidth: 1.5 * scale, textBaseline: "top", font });
    const rows = Array.from({ length: MARK_ROWS }, () => []);
    for (const { x, label, color = "red" } of marks) {
      const left = plot.valToPos(x, "x", true);
      const side = left > bbox.left + bbox.width / 2 ? -1 : 1;
      ctx.strokeStyle = ctx.fillStyle = this.#color(color);
      ctx.stroke(new Path2D(`M${left} ${bbox.top}v${bbox.height}`));
      ctx.textAlign = side < 0 ? "right" : "left";
      const end = left + side * (ctx.measureText(label).width + 12 * scale);
      const span = { from: Math.min(left, end), to: Math.max(left, end) };
      const row = rows.findIndex((taken) => taken.every(({ from, to }) => to < span.from || from > span.to));
      if (row < 0) continue;
      rows[row].push(span);
      ctx.fillText(label, left + side * 6 * scale, bbox.top + (2 + 14 * row) * scale);
    }
    ctx.restore();
  }

  #drawBand(plot, series) {
    const { ctx, bbox } = plot;
    const known = [...series.values.keys()].filter((i) => endsOf(series, i));
    const corner = (i, end) =>
      `${plot.valToPos(this.#spec.x[i], "x", true)} ${plot.valToPos(endsOf(series, i)[end], "y", true)}`;
    const corners = [...known.map((i) => corner(i, 1)), ...known.reverse().map((i) => corner(i, 0))];
    ctx.save();
    ctx.clip(new Path2D(`M${bbox.left} ${bbox.top}h${bbox.width}v${bbox.height}h${-bbox.width}z`));
    ctx.fillStyle = `${this.#color(series.color)}22`;
    ctx.fill(new Path2D(`M${corners.join("L")}z`));
    ctx.restore();
  }

  #drawErrors(plot) {
    const { ctx } = plot;
    const cap = 3 * uPlot.pxRatio;
    ctx.save();
    ctx.lineWidth = 1.5 * uPlot.pxRatio;
    for (const series of this.#spec.series) {
      const { values, errors = [], color, style } = series;
      if (style === "band") {
        this.#drawBand(plot, series);
        continue;
      }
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
    const { x, xLabel, xFormat = number, series, isOverlay } = this.#spec;
    this.#tooltip.hidden = x[idx] === undefined || left < 0;
    if (this.#tooltip.hidden) return;
    const shown = series
      .filter(isListed)
      .map((one) => ({ ...one, at: isOverlay ? nearestIndex(one.values, idx) : idx }))
      .filter(({ values, at }) => Number.isFinite(values[at]));
    // In the order of the curves on the screen.
    if (isOverlay) shown.sort((a, b) => b.values[b.at] - a.values[a.at]);
    const lines = shown.map(({ label, values, errors, at, ...look }) =>
      h("div", swatch(look), `${label} `, h("b", this.#format(values[at]), errors && ` ± ${this.#format(errors[at])}`)),
    );
    render(this.#tooltip, h("div.muted", xLabel ? `${xLabel} ${xFormat(x[idx])}` : dateTime(1000 * x[idx])), lines);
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
