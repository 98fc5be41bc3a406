// The charts: they start with the nodes' history, and those of requests continue with the live reports.

import { percentile, throughput } from "./activity.js";
import { messageOf, view } from "./api.js";
import { Chart } from "./charts.js";
import { fill, find } from "./dom.js";
import * as format from "./format.js";

/** The most lines in a chart by node. It shows the nodes with the highest values. */
const NODES_SHOWN_MAX = 8;

/** The pause after a failed request, in seconds. */
const RETRY_S = 10;

const span = find("span", HTMLSelectElement);
const charts = {
  throughput: new Chart("throughput", format.count),
  latency: new Chart("latency", format.latency),
  errors: new Chart("errors", format.decimal),
  cpu: new Chart("cpu", format.decimal),
  memory: new Chart("memory", format.bytes),
  logSync: new Chart("log-sync", format.latency),
  diskRead: new Chart("disk-read", format.latency),
};

/** @typedef {Exclude<keyof HistorySeries, "at_us">} Figure */
/** @typedef {[string, HistorySeries]} Line */

/**
 * One figure of some lines at every step from the first to the last, so that a step without a point is a gap.
 * @param {Line[]} lines
 * @param {Figure} figure
 * @param {number} step In seconds.
 * @returns {import("./charts.js").Sample[]}
 */
export function samplesOf(lines, figure, step) {
  const byTime = lines.map(([, series]) => new Map(series.at_us.map((us, at) => [us / 1e6, series[figure][at]])));
  const ends = lines.flatMap(([, { at_us }]) => [...at_us.slice(0, 1), ...at_us.slice(-1)]);
  const [first, last] = [Math.min(...ends) / 1e6, Math.max(...ends) / 1e6];
  const samples = [];
  // A node whose clock is far ahead must not stretch the loop.
  for (let time = first; time <= Math.min(last, first + Number(span.value) + 2 * step); time += step) {
    samples.push({ time, values: new Map(lines.map(([name], at) => [name, byTime[at].get(time) ?? null])) });
  }
  return samples;
}

/**
 * The lines of the nodes with the highest peaks, in the order of their IDs.
 * @param {NodeHistory[]} nodes
 * @param {Figure} figure
 * @returns {Line[]}
 */
export function worstNodes(nodes, figure) {
  const peaks = nodes.map((node) => ({ node, peak: Math.max(0, ...node.points[figure].map((value) => value ?? 0)) }));
  const worst = peaks.sort((a, b) => b.peak - a.peak).slice(0, NODES_SHOWN_MAX);
  return worst.sort((a, b) => a.node.node - b.node.node).map(({ node }) => [`node ${node.node}`, node.points]);
}

/** @param {ClusterHistory} history */
function showHistory({ step_s: step, zones, nodes }) {
  const seconds = Number(span.value);
  /** @type {Line[]} */
  const byZone = zones.map(({ zone, points }) => [zone, points]);
  charts.throughput.setHistory(samplesOf(byZone, "requests_per_s", step), seconds);
  charts.latency.setHistory(samplesOf(byZone, "p99_us", step), seconds);
  charts.errors.setHistory(samplesOf(byZone, "errors_per_s", step), seconds);
  charts.cpu.setHistory(samplesOf(worstNodes(nodes, "cpu_cores"), "cpu_cores", step), seconds);
  charts.memory.setHistory(samplesOf(worstNodes(nodes, "resident_bytes"), "resident_bytes", step), seconds);
  charts.logSync.setHistory(samplesOf(worstNodes(nodes, "log_sync_max_us"), "log_sync_max_us", step), seconds);
  charts.diskRead.setHistory(samplesOf(worstNodes(nodes, "disk_read_mean_us"), "disk_read_mean_us", step), seconds);
  const silent = nodes.filter((node) => node.error !== "");
  const names = silent.map((node) => node.node).join(", ");
  fill("history-note", silent.length > 0 ? `No answer from node ${names}: ${silent[0].error}` : "");
}

/**
 * Appends the present load of each zone.
 * @param {number} time In seconds since 1970.
 * @param {{ name: string, load: import("./activity.js").Load | undefined }[]} zones
 */
export function showLoads(time, zones) {
  charts.throughput.add(time, new Map(zones.map(({ name, load }) => [name, throughput(load)])));
  charts.latency.add(time, new Map(zones.map(({ name, load }) => [name, percentile(load, 0.99)])));
  charts.errors.add(time, new Map(zones.map(({ name, load }) => [name, load?.errors ?? null])));
}

/** @param {ClusterEvent[]} events */
export function markEvents(events) {
  const ascending = events.toSorted((a, b) => a.at_us - b.at_us);
  const marks = ascending.map(({ at_us: at, text }) => ({ time: at / 1e6, text: `${format.utc(at)} ${text}` }));
  Object.values(charts).forEach((chart) => chart.setMarks(marks));
}

/** Fetches the history once per step while the charts are visible, and at once when the span changes. */
export async function followHistory() {
  for (;;) {
    const asked = span.value;
    let seconds = 1;
    if (!document.hidden && !find("cluster", HTMLElement).hidden) {
      try {
        const history = await view("history", { span_s: asked });
        showHistory(history);
        seconds = history.step_s;
      } catch (error) {
        fill("history-note", messageOf(error));
        seconds = RETRY_S;
      }
    }
    await new Promise((resolve) => {
      span.onchange = resolve;
      setTimeout(resolve, span.value === asked ? seconds * 1000 : 0);
    });
  }
}
