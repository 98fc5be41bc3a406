// Draws the charts of a load report from the runs that the page embeds. The types mirror summary.rs and timeline.rs.

/** @typedef {{ops: number, errors: number, shed: number, p50_us: number, p99_us: number, max_us: number}} Point */
/** @typedef {{name: string, points: Point[]}} Series */
/** @typedef {{ends_s: number[], due: number[], total: Series, tenants: Series[], zones: Series[]}} Timeline */
/** @typedef {{timeline: Timeline, events: {Ok?: {at_s: number}[]}}} Run */
/** @typedef {{label: string, color: string, times: number[], values: (number | null)[], dash?: number[]}} Line */
/** @typedef {{format: (value: number) => string, isLogarithmic: boolean}} Unit */

const COLORS = ["#2f6fde", "#e07b12", "#1a9b73", "#a24fd0", "#d23f6c", "#1499b8", "#8a8f1c", "#8b6248"];
const [BLUE, ORANGE] = COLORS;
const [RED, GREY] = ["#d6333b", "#8994a5"];
const HEIGHT_PX = 220;
/** The number of an event is left out if it would be closer than this to the previous one. */
const MARK_GAP_PX = 16;

const digits = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });
/** @type {Unit} */
const RATE = { format: (value) => digits.format(value), isLogarithmic: false };
/** @type {Unit} */
const LATENCY = { format: latency, isLogarithmic: true };

/** @param {number} us */
function latency(us) {
  const [size, name] = us < 1e3 ? [1, "µs"] : us < 1e6 ? [1e3, "ms"] : [1e6, "s"];
  return `${digits.format(us / size)} ${name}`;
}

/** @param {string} id */
const embedded = (id) => JSON.parse(document.getElementById(id)?.textContent ?? "null");
/** @type {Run} */
const run = embedded("run");
/** @type {Run | null} */
const earlier = embedded("earlier");

/** @param {string} name */
const themeColor = (name) => () => getComputedStyle(document.body).getPropertyValue(name);

/**
 * Counts per interval, as a rate in the middle of each interval.
 * @param {Timeline} timeline
 * @param {number[]} counts
 */
function perSecond({ ends_s: ends }, counts) {
  const values = ends.map((end, at) => (counts[at] ?? 0) / (end - (ends[at - 1] ?? 0)));
  return { times: middles(ends), values };
}

/** @param {number[]} ends */
function middles(ends) {
  return ends.map((end, at) => (end + (ends[at - 1] ?? 0)) / 2);
}

/**
 * One field of a series. Latencies have a gap where no operation succeeded.
 * @param {Timeline} timeline
 * @param {Series} series
 * @param {keyof Point} field
 */
function curve(timeline, { points }, field) {
  if (!field.endsWith("_us")) {
    return perSecond(timeline, points.map((point) => point[field]));
  }
  return { times: middles(timeline.ends_s), values: timeline.ends_s.map((_, at) => points[at]?.[field] || null) };
}

/**
 * Marks each event with a line and its number in the table of events.
 * @param {uPlot} plot
 */
function drawEvents(plot) {
  const { ctx, bbox } = plot;
  const scale = window.devicePixelRatio;
  let labelled = -Infinity;
  ctx.save();
  Object.assign(ctx, { strokeStyle: GREY, fillStyle: themeColor("--muted")(), lineWidth: scale });
  Object.assign(ctx, { font: `${11 * scale}px system-ui, sans-serif`, textAlign: "center", textBaseline: "bottom" });
  ctx.setLineDash([2 * scale, 3 * scale]);
  (run.events.Ok ?? []).forEach((event, at) => {
    const x = Math.round(plot.valToPos(event.at_s, "x", true));
    if (x < bbox.left || x > bbox.left + bbox.width || x - labelled < MARK_GAP_PX * scale) {
      return;
    }
    labelled = x;
    ctx.beginPath();
    ctx.moveTo(x, bbox.top);
    ctx.lineTo(x, bbox.top + bbox.height);
    ctx.stroke();
    ctx.fillText(String(at + 1), x, bbox.top - 2 * scale);
  });
  ctx.restore();
}

/**
 * The range of the vertical axis: from zero, or whole powers of ten.
 * @param {Unit} unit
 * @param {number | null} min
 * @param {number | null} max
 * @returns {[number, number]}
 */
function range(unit, min, max) {
  if (!unit.isLogarithmic) {
    return [0, Math.max(1, (max ?? 0) * 1.15)];
  }
  const lowest = Math.floor(Math.log10(min ?? 100));
  return [10 ** lowest, 10 ** Math.max(lowest + 1, Math.ceil(Math.log10(max ?? 1)))];
}

/**
 * Grid lines at powers of ten, and at 2 and 5 times those if there is room.
 * @type {uPlot.Axis}
 */
const LOGARITHMIC_AXIS = {
  filter: (_, splits) => splits,
  splits: (_plot, _axis, min, max) => {
    const decades = Math.round(Math.log10(max / min));
    const powers = Array.from({ length: decades }, (_, exponent) => min * 10 ** exponent);
    return [...powers.flatMap((power) => (decades > 2 ? [power] : [power, 2 * power, 5 * power])), max];
  },
};

/**
 * Appends a chart. Its lines may have different times.
 * @param {string} title
 * @param {Unit} unit
 * @param {Line[]} lines
 */
function chart(title, unit, lines) {
  const figure = document.createElement("figure");
  figure.appendChild(document.createElement("h2")).textContent = title;
  const area = figure.appendChild(document.createElement("div"));
  document.getElementById("charts")?.append(figure);
  const grid = { stroke: themeColor("--line"), width: 1 };
  const axis = { stroke: themeColor("--muted"), grid, ticks: { show: false } };
  /** @type {(format: (value: number) => string) => (plot: uPlot, value: number | null) => string} */
  const legend = (format) => (_, value) => (value === null || value === undefined ? "" : format(value));
  /** @type {(format: (value: number) => string) => (plot: uPlot, values: number[]) => string[]} */
  const labels = (format) => (plot, values) => values.map((value) => legend(format)(plot, value));
  /** @param {number} value */
  const seconds = (value) => `${Number(value.toFixed(2))} s`;
  /** @type {uPlot.Options} */
  const options = {
    width: area.clientWidth,
    height: HEIGHT_PX,
    padding: [18, 14, 0, 0],
    cursor: { y: false, sync: { key: "report" } },
    scales: {
      x: { time: false },
      y: { distr: unit.isLogarithmic ? 3 : 1, range: (_, min, max) => range(unit, min, max) },
    },
    axes: [
      { ...axis, size: 28, grid: { show: false }, values: labels(seconds) },
      { ...axis, size: 64, values: labels(unit.format), ...(unit.isLogarithmic ? LOGARITHMIC_AXIS : {}) },
    ],
    series: [
      { label: "time", value: legend(seconds) },
      ...lines.map(({ label, color, dash }) => {
        return { label, stroke: color, dash, width: 1.5, points: { show: false }, value: legend(unit.format) };
      }),
    ],
    hooks: { draw: [drawEvents] },
  };
  const plot = new uPlot(options, uPlot.join(lines.map(({ times, values }) => [times, values])), area);
  new ResizeObserver(() => plot.setSize({ width: area.clientWidth, height: HEIGHT_PX })).observe(area);
}

/**
 * A line of this run's total.
 * @param {string} label
 * @param {string} color
 * @param {keyof Point} field
 * @returns {Line}
 */
const total = (label, color, field) => ({ label, color, ...curve(run.timeline, run.timeline.total, field) });

/**
 * The same line of the earlier run, if there is one.
 * @param {string} label
 * @param {string} color
 * @param {keyof Point} field
 * @returns {Line[]}
 */
function before(label, color, field) {
  const style = { label: `${label}, earlier`, color: `${color}70`, dash: [5, 3] };
  return earlier ? [{ ...style, ...curve(earlier.timeline, earlier.timeline.total, field) }] : [];
}

/**
 * One line for each zone or tenant.
 * @param {Series[]} group
 * @param {keyof Point} field
 * @returns {Line[]}
 */
function each(group, field) {
  const line = (/** @type {Series} */ series, /** @type {number} */ at) => {
    return { label: series.name, color: COLORS[at % COLORS.length], ...curve(run.timeline, series, field) };
  };
  return group.map(line);
}

const { due, zones, tenants } = run.timeline;
const target = due.length > 0 ? [{ label: "target", color: GREY, ...perSecond(run.timeline, due) }] : [];
// The last interval includes the wait for the last answers, in which nothing is due.
target.forEach(({ times, values }) => [times, values].forEach((list) => list.pop()));
chart("Operations per second", RATE, [...target, ...before("succeeded", BLUE, "ops"), total("succeeded", BLUE, "ops")]);
chart("Latency", LATENCY, [
  ...before("p50", BLUE, "p50_us"),
  ...before("p99", ORANGE, "p99_us"),
  total("maximum", `${GREY}90`, "max_us"),
  total("p99", ORANGE, "p99_us"),
  total("p50", BLUE, "p50_us"),
]);
for (const [name, group] of Object.entries({ zone: zones, tenant: tenants })) {
  if (group.length > 0) {
    chart(`Operations per second by ${name}`, RATE, each(group, "ops"));
    chart(`p99 by ${name}`, LATENCY, each(group, "p99_us"));
  }
}
chart("Errors and shed operations per second", RATE, [
  ...before("errors", RED, "errors"),
  ...before("shed", ORANGE, "shed"),
  total("shed", ORANGE, "shed"),
  total("errors", RED, "errors"),
]);
for (const [name, group] of Object.entries({ zone: zones, tenant: tenants })) {
  if (group.length > 0) {
    chart(`Errors per second by ${name}`, RATE, each(group, "errors"));
  }
}
