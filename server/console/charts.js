// A chart with one line per zone or node: its history, continued by live values, and marks for events.

import { element, find } from "./dom.js";

/** @typedef {{ time: number, values: Map<string, number | null> }} Sample */
/** @typedef {{ time: number, text: string }} Mark */

/** The shortest time that a chart spans, in seconds. */
const SPAN_MIN_S = 60;

/** Marks within so many pixels are drawn as one. */
const MARK_WIDTH = 9;

/** The most texts that one mark shows. */
const MARK_TEXTS_MAX = 8;

const HEIGHT = 170;
const COLOURS = ["#3b82f6", "#14b8a6", "#f59e0b", "#a855f7", "#ec4899", "#84cc16", "#06b6d4", "#f97316", "#8b95a5"];

/** @param {string} name A custom property of console.css. */
function themed(name) {
  return () => getComputedStyle(document.documentElement).getPropertyValue(name);
}

export class Chart {
  /** @type {Sample[]} */
  #history = [];
  /** @type {Sample[]} */
  #live = [];
  /** @type {Mark[]} */
  #marks = [];
  #markLayer = element("div", "");
  /** The longest time that it spans, in seconds. */
  #span = 600;
  /** @type {string[]} */
  #names = [];
  /** @type {uPlot | undefined} */
  #plot;
  #parent;
  #format;

  /**
   * @param {string} id The element to draw in.
   * @param {(value: number | null) => string} format
   */
  constructor(id, format) {
    this.#parent = find(id, HTMLElement);
    this.#format = format;
    new ResizeObserver(() => this.#plot?.setSize(this.#size())).observe(this.#parent);
  }

  /**
   * Appends the value of each line, by its name.
   * @param {number} time In seconds since 1970.
   * @param {Map<string, number | null>} values
   */
  add(time, values) {
    this.#live = this.#live.filter((sample) => sample.time > time - this.#span && sample.time < time);
    this.#live.push({ time, values });
    this.#draw();
  }

  /**
   * Replaces the history. Live values are shown only after its end.
   * @param {Sample[]} samples
   * @param {number} span In seconds.
   */
  setHistory(samples, span) {
    [this.#history, this.#span] = [samples, span];
    this.#draw();
  }

  /** @param {Mark[]} marks Ascending by time. */
  setMarks(marks) {
    this.#marks = marks;
    this.#draw();
  }

  /** @param {uPlot} plot */
  #drawMarks(plot) {
    const { min, max } = plot.scales.x;
    /** @type {{ left: number, texts: string[] }[]} */
    const groups = [];
    for (const { time, text } of this.#marks.filter((mark) => mark.time >= (min ?? 0) && mark.time <= (max ?? 0))) {
      const left = Math.round(plot.valToPos(time, "x"));
      const last = groups.at(-1);
      if (last && left - last.left < MARK_WIDTH) {
        last.texts.push(text);
      } else {
        groups.push({ left, texts: [text] });
      }
    }

    // Elements are reused, so that an open tooltip outlasts a redraw.
    const drawn = [...this.#markLayer.querySelectorAll("span")];
    drawn.slice(groups.length).forEach((mark) => mark.remove());
    groups.forEach(({ left, texts }, at) => {
      const mark = drawn[at] ?? this.#markLayer.appendChild(element("span", "event-mark"));
      const more = texts.length > MARK_TEXTS_MAX ? [`and ${texts.length - MARK_TEXTS_MAX} more`] : [];
      mark.title = [...texts.slice(0, MARK_TEXTS_MAX), ...more].join("\n");
      mark.style.left = `${left}px`;
    });
  }

  #draw() {
    const [past, present] = [this.#history, this.#live].map((samples) => [...(samples.at(-1)?.values.keys() ?? [])]);
    const names = [...new Set([...present, ...past])];
    if (names.length === 0) {
      return;
    }
    if (!this.#plot || JSON.stringify(names) !== JSON.stringify(this.#names)) {
      this.#plot?.destroy();
      this.#names = names;
      this.#plot = new uPlot(this.#options(), [], this.#parent);
      this.#plot.over.append(this.#markLayer);
    }
    const end = this.#history.at(-1)?.time ?? 0;
    const samples = [...this.#history, ...this.#live.filter((sample) => sample.time > end)];
    const lines = names.map((name) => samples.map((sample) => sample.values.get(name) ?? null));
    this.#plot.setData([samples.map((sample) => sample.time), ...lines]);
  }

  #size() {
    return { width: Math.max(this.#parent.clientWidth, 200), height: HEIGHT };
  }

  /** @returns {uPlot.Options} */
  #options() {
    const grid = { stroke: themed("--line"), width: 1 };
    const axis = { stroke: themed("--muted"), font: "11px Inter, system-ui, sans-serif", grid, ticks: { show: false } };
    /** @type {uPlot.Series[]} */
    const lines = this.#names.map((label, at) => ({
      label,
      stroke: COLOURS[at % COLOURS.length],
      width: 2,
      points: { show: false },
      // Without a cursor, the legend shows the newest value.
      value: (plot, value, series, index) => this.#format(index === null ? (plot.data[series]?.at(-1) ?? null) : value),
    }));
    const clock = (/** @type {number} */ seconds) => new Date(seconds * 1000).toISOString().slice(11, 19);
    return {
      ...this.#size(),
      padding: [8, 24, 0, 0],
      cursor: { y: false, drag: { x: false, y: false }, sync: { key: "console" } },
      scales: {
        x: { range: (_plot, from, to) => [Math.min(from, to - SPAN_MIN_S), to] },
        y: { range: (_plot, _min, max) => [0, max > 0 ? max * 1.15 : 1] },
      },
      axes: [
        { ...axis, size: 26, space: 90, values: (_plot, ticks) => ticks.map(clock) },
        { ...axis, size: 64, values: (_plot, ticks) => ticks.map((tick) => this.#format(tick)) },
      ],
      series: [{}, ...lines],
      hooks: { draw: [(plot) => this.#drawMarks(plot)] },
    };
  }
}
