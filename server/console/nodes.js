// The cluster's headline figures, its alarms, and the table of nodes.

import { percentile, throughput, total } from "./activity.js";
import { badge, element, fill, gauge, muted, notice, table } from "./dom.js";
import * as format from "./format.js";
import { linkNotices } from "./links.js";

/** @import { Load, Loads } from "./activity.js" */

/**
 * @param {string} name
 * @param {string} value
 */
function tile(name, value, isBad = false) {
  return element("div", isBad ? "tile bad" : "tile", muted(name), element("strong", "", value));
}

/**
 * @param {Cluster} cluster
 * @param {Loads} loads
 */
export function showSummary({ nodes }, loads) {
  const load = total(nodes, loads);
  const up = nodes.filter((node) => node.report).length;
  const isPartial = nodes.some((node) => node.state === "not heard");
  fill(
    "summary",
    tile(isPartial ? "Nodes heard" : "Nodes up", `${up} of ${nodes.length}`, up < nodes.length),
    tile("Reads per second", format.count(load?.reads)),
    tile("Writes per second", format.count(load?.writes)),
    tile("Errors per second", format.count(load?.errors), Boolean(load?.errors)),
    tile("Median latency", format.latency(percentile(load, 0.5))),
    tile("99th percentile", format.latency(percentile(load, 0.99))),
  );
}

/**
 * Shows each alarm once, with all the nodes that raise it.
 * @param {Cluster} cluster
 */
export function showAlarms(cluster) {
  const { nodes, leader, cut_off: isCutOff } = cluster;
  /** @type {Map<string, { name: string, message: string, ids: number[] }>} */
  const alarms = new Map();
  for (const node of nodes) {
    for (const { name, message } of node.alarms) {
      const key = `${name} ${message}`;
      alarms.set(key, { name, message, ids: [...(alarms.get(key)?.ids ?? []), node.id] });
    }
  }
  const notices = [...alarms.values()].map(({ name, message, ids }) => {
    const where = ` on ${ids.length > 1 ? "nodes" : "node"} ${ids.join(", ")}: `;
    return notice("bad", element("strong", "", name), where, message);
  });
  if (leader === 0 && !isCutOff) {
    notices.push(notice("warn", "The metadata log has no known leader: the schema and the ring cannot change."));
  }
  fill("alarms", ...linkNotices(cluster), ...notices);
}

/** @param {Resources | null} report */
function disk(report) {
  if (!report?.disk_total_bytes || report.disk_free_bytes === null) {
    return format.UNKNOWN;
  }
  const used = 1 - report.disk_free_bytes / report.disk_total_bytes;
  const tone = used > 0.9 ? "bad" : used > 0.8 ? "warn" : "idle";
  return gauge(used, tone, `${format.percent(used)}, ${format.bytes(report.disk_free_bytes)} free`);
}

/** @param {Activity | null} activity */
function compaction(activity) {
  if (!activity) {
    return format.UNKNOWN;
  }
  const { compactions_running: running, compaction_backlog_bytes: backlog } = activity;
  return running > 0 || backlog > 0 ? `${running} running, ${format.bytes(backlog)} to do` : "idle";
}

/** @param {Load | undefined} load */
function hitRate(load) {
  const lookups = load ? load.cacheHits + load.cacheMisses : 0;
  return format.percent(load && lookups > 0 ? load.cacheHits / lookups : null);
}

/**
 * @param {Cluster} cluster
 * @param {Loads} loads
 */
export function showNodes({ nodes }, loads) {
  /** @type {[string, (node: Member, load?: Load) => Node | string][]} */
  const columns = [
    ["Node", (node) => String(node.id)],
    ["Zone", (node) => `${node.region}/${node.zone}`],
    ["Address", (node) => node.address],
    ["State", (node) => badge(node.state)],
    ["Requests/s", (_node, load) => format.count(throughput(load))],
    ["p99", (_node, load) => format.latency(percentile(load, 0.99))],
    ["CPU, of one core", (_node, load) => format.percent(load?.cores)],
    ["Memory", (node) => format.bytes(node.activity?.resident_bytes || null)],
    ["Cache hits", (_node, load) => hitRate(load)],
    ["Data", (node) => format.bytes(node.report?.data_bytes)],
    ["Disk", (node) => disk(node.report)],
    ["Compaction", (node) => compaction(node.activity)],
    ["Hints", (node) => format.bytes(node.report?.hint_bytes)],
    ["Up", (node) => (node.report ? format.duration(node.report.uptime_s) : format.UNKNOWN)],
    ["Version", ({ report }) => (report ? `${report.version} ${report.commit}`.trim() : format.UNKNOWN)],
    ["Level", (node) => String(node.report?.level_max ?? format.UNKNOWN)],
  ];
  const rows = nodes.map((node) => columns.map(([, cell]) => cell(node, loads.get(node.id))));
  fill("nodes", table(columns.map(([heading]) => heading), rows));
}
