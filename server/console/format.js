// Numbers and times for people. An unknown number is a dash.

/** @typedef {number | null | undefined} Maybe */

export const UNKNOWN = "–";

const THREE_DIGITS = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });

/**
 * @param {Maybe} value
 * @param {[number, string][]} units Their sizes ascend.
 */
function scaled(value, units) {
  if (value === null || value === undefined) {
    return UNKNOWN;
  }
  const [size, name] = units.findLast(([size]) => value >= size) ?? units[0];
  return `${THREE_DIGITS.format(value / size)}\u00a0${name}`;
}

/** @param {Maybe} value */
export function count(value) {
  return value?.toLocaleString("en", { maximumFractionDigits: value < 10 ? 1 : 0 }) ?? UNKNOWN;
}

/**
 * A count that is not exact.
 * @param {Maybe} value
 */
export function estimate(value) {
  return value && value >= 1e6 ? scaled(value, [[1e6, "M"], [1e9, "bn"]]) : count(value);
}

/**
 * A count per second. A rare event does not round to zero.
 * @param {Maybe} value
 */
export function rate(value) {
  return value && value < 0.1 ? "<0.1" : count(value);
}

/**
 * Three significant digits, so that the ticks of a small scale differ.
 * @param {Maybe} value
 */
export function decimal(value) {
  return value === null || value === undefined ? UNKNOWN : THREE_DIGITS.format(value);
}

/** @param {Maybe} fraction */
export function percent(fraction) {
  return fraction === null || fraction === undefined ? UNKNOWN : `${Math.round(fraction * 100)}%`;
}

/** @param {Maybe} value */
export function bytes(value) {
  return scaled(value, ["B", "KiB", "MiB", "GiB", "TiB"].map((name, power) => [1024 ** power, name]));
}

/** @param {Maybe} microseconds */
export function latency(microseconds) {
  return microseconds === 0 ? "0" : scaled(microseconds, [[1, "µs"], [1e3, "ms"], [1e6, "s"]]);
}

/** @param {number} seconds */
export function duration(seconds) {
  /** @type {[number, string][]} */
  const units = [[86_400, "d"], [3_600, "h"], [60, "min"]];
  const [size, name] = units.find(([size]) => seconds >= 2 * size) ?? [1, "s"];
  return `${Math.floor(seconds / size)} ${name}`;
}

/**
 * A time in UTC, as the command line prints and reads it.
 * @param {number} microseconds Since 1970.
 */
export function utc(microseconds) {
  return new Date(microseconds / 1000).toISOString().slice(0, 19) + "Z";
}
