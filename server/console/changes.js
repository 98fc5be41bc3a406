// The panel of change streams and their consumers.

import { badges, element, fill, muted, notice, table } from "./dom.js";
import * as format from "./format.js";

/** A consumer is marked from this lag on, in milliseconds, as by the packaged alert. */
const LAG_MS_MAX = 600_000;

/** @param {ChangeConsumer} consumer */
function consumerCells({ name, part, parts, node, lag_ms: lag, snapshots_left: left }) {
  const marks = badges(
    [left > 0, "busy", `snapshot lacks ${format.count(left)} ${left === 1 ? "vnode" : "vnodes"}`],
    [lag >= LAG_MS_MAX, "warn", "behind"],
  );
  const delay = lag < 60_000 ? format.latency(lag * 1000) : format.duration(lag / 1000);
  // Parts are counted from 1, as in `trefoil changes --part`.
  return [element("bdi", "", name), `${part + 1}/${parts}`, `node ${node}`, element("span", "", delay, " ", ...marks)];
}

/** @param {ChangeStream} stream */
function rowsOf(stream) {
  const name = element("span", "", stream.table, " ", ...badges([stream.pending, "busy", "pending"]));
  const own = [name, format.duration(stream.kept_s), format.bytes(stream.disk_bytes)];
  const consumers = stream.consumers.toSorted((a, b) => b.lag_ms - a.lag_ms).map(consumerCells);
  const cells = consumers.length > 0 ? consumers : [[muted("none"), "", "", ""]];
  return cells.map((consumer, at) => [...(at === 0 ? own : ["", "", ""]), ...consumer]);
}

/** @param {ChangeStream[]} streams */
export function showChangeStreams(streams) {
  // The streams with the slowest consumers come first, and those without any last.
  const lag = (/** @type {ChangeStream} */ stream) => Math.max(-1, ...stream.consumers.map((it) => it.lag_ms));
  const rows = streams.toSorted((a, b) => lag(b) - lag(a)).flatMap(rowsOf);
  const headings = ["Table", "Kept for", "Size on all nodes", "Consumer", "Part", "Served by", "Lag"];
  fill("changes", rows.length > 0 ? table(headings, rows) : notice("idle", "No table has a change stream."));
}
