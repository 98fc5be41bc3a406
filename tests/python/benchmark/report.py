"""Turns the measured runs into Markdown tables."""

import collections
import os
import platform
import time
from statistics import median

from .clusters import BEFORE
from .scenarios import FSYNC_GOAL, HOT, LARGE_ROW_BYTES, PIPE_GOAL, STALE_GOAL

CPU, P99 = "server_cpu_us_per_op", "p99_us"
# A steady run that completes less than this share of its rate has not kept up.
KEPT_UP = 0.95
# A figure that is worse than before by more than this share is marked.
WORSE = 0.05
CPU_RATIO = "CPU, Cassandra ÷ Trefoil"
SCAN_RATIO = "CPU, Trefoil ÷ its filtering scan"


def render(runs, options):
    measured = collections.defaultdict(list)
    for run in runs:
        if run["phase"] == "measured":
            measured[run["scenario"]].append(run)
    figures, ratios, changes = [], [], []
    summaries = collections.defaultdict(list)
    for scenario in options.scenarios:
        series = collections.defaultdict(list)
        for run in measured[scenario.name]:
            series[run["system"], run["client"]].append(run)
        figures += [figures_row(scenario, *subject, own) for subject, own in series.items()]
        summaries[scenario.family].append(summary_row(scenario, series))
        ratios += ratio_rows(scenario, series)
        changes += change_rows(scenario, series)
    return "\n\n".join(
        [
            *dict.fromkeys(run["setup"] for run in runs),
            heading(options),
            *(table("|".join(rows[0]), [row.values() for row in rows]) for rows in summaries.values()),
            table("scenario|system|ops/s|servers' CPU, µs/op|p50, ms|p99, ms|MiB per node|notes|flaws", figures),
            table("scenario|ratio|measured|goal", ratios),
            *(comparison(changes) if changes else []),
            extremes(ratios, options.scenarios),
        ]
    )


def setup(options):
    """Describes this invocation. It is kept with each run."""
    memory_gib = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    return (
        f"Started {time.strftime('%Y-%m-%d %H:%M:%S')}. "
        f"Machine: {len(os.sched_getaffinity(0))} cores for the nodes and the client, {memory_gib:.0f} GiB, "
        f"Linux {platform.release()}. Load average at the start: {os.getloadavg()[0]:.1f}.\n"
        f"Trefoil's binaries: {options.binaries or 'not run'}. Cargo profile: {options.profile}."
        + (f" Binaries before: {options.before}." if options.before else "")
    )


def heading(options):
    multiple = options.large_keys * LARGE_ROW_BYTES / 2**20 / (options.memtable_mib + options.cache_mib)
    return (
        f"Nodes: {options.nodes}, QUORUM. Rows: {options.keys:,}, or {options.large_keys:,} where large, which is "
        f"{multiple:.1f} times Trefoil's memtables and cache ({options.memtable_mib} and {options.cache_mib} MiB). "
        f"Cassandra's heap: {options.heap_mib} MiB.\n"
        f"Runs: {options.runs} of {options.seconds} s. Figures are medians (min to max). Missed goals are bold."
    )


def extremes(ratios, scenarios):
    """The best and the weakest CPU ratio, and the scenarios without one, which may be weaker still."""
    valid = {name: float(text) for name, ratio, text, _ in ratios if ratio == CPU_RATIO and "invalid" not in text}
    if not valid:
        return f"{CPU_RATIO}: no scenario has a valid ratio."
    best, weakest = max(valid, key=valid.get), min(valid, key=valid.get)
    summary = f"{CPU_RATIO}: best {valid[best]:.1f} ({best}), weakest {valid[weakest]:.2f} ({weakest})."
    others = [scenario.name for scenario in scenarios if scenario.name not in valid]
    return summary + (f"\nWithout a valid ratio: {'; '.join(others)}." if others else "")


def summary_row(scenario, series):
    """The scenario's row in docs/performance.md, by heading. Each cell has one figure."""
    ratios = {name: text for _, name, text, _ in ratio_rows(scenario, series)}

    def both(label, key, unit=1):
        cells = {}
        for system in ("Trefoil", "Cassandra"):
            values = [run[key] / unit for run in series[system, "CQL"] if run.get(key) is not None]
            cells[f"{system}, {label}"] = three_digits(median(values)) if values else ""
        return cells

    cpu = both("CPU µs", CPU) | {"CPU ratio": ratios.get(CPU_RATIO, "")}
    match scenario.family:
        case "everyday" | "queries":
            cells = cpu
        case "stale":
            cells = {"CPU ÷ filtering scan": ratios.get(SCAN_RATIO, "")}
        case "vectors":
            cells = both("CPU ms", CPU, 1000) | both("p50 ms", "p50_us", 1000) | both("recall", "recall")
        case _:
            cells = both("ops/s", "ops_per_s") | cpu | both("p99 ms", P99, 1000)
    return {"workload": scenario.name.removeprefix(f"{scenario.family}: "), **cells}


def three_digits(value):
    return f"{float(f'{value:.3g}'):,.12g}"


def figures_row(scenario, system, client, runs):
    columns = [("ops_per_s", 1), (CPU, 1), ("p50_us", 1000), (P99, 1000), ("memory_mib", 1)]
    figures = [spread([run[key] / unit for run in runs]) for key, unit in columns]
    return [scenario.name, f"{system}, {client}", *figures, ", ".join(notes(runs)), ", ".join(flaws(scenario, runs))]


def notes(runs):
    if counts := sorted({run.get("sstables") for run in runs} - {None}):
        yield f"SSTables: {' or '.join(map(str, counts))}"
    if runs[0].get("recall") is not None:
        yield f"recall {median(run['recall'] for run in runs):.3f}"


def comparison(changes):
    worse = [f"{name} ({client})" for name, client, *cells in changes if any("**" in cell for cell in cells)]
    header = "scenario|client|CPU before, µs/op|CPU after, µs/op|CPU, after ÷ before|ops/s, same|p99, same|flaws"
    return [table(header, changes), f"More than {WORSE:.0%} worse than before (bold): {'; '.join(worse) or 'none'}."]


def change_rows(scenario, series):
    for client in ("CQL", "Pipe"):
        before, after = series[BEFORE, client], series["Trefoil", client]
        if not (before and after):
            continue

        cells = [spread([run[CPU] for run in runs]) for runs in (before, after)]
        for key in (CPU, "ops_per_s", P99):
            ratio = median(run[key] for run in after) / median(run[key] for run in before)
            is_worse = ratio < 1 - WORSE if key == "ops_per_s" else ratio > 1 + WORSE
            cells.append(f"**{ratio:.2f}**" if is_worse else f"{ratio:.2f}")
        yield [scenario.name, client, *cells, ", ".join(flaws(scenario, before + after))]


def flaws(scenario, runs):
    """Why these runs cannot be compared with others."""
    found = [] if all(run["warm"] for run in runs) else ["not warm"]
    if not all(run.get("drained") for run in runs):
        found.append("earlier work not drained")
    if failed := sum(run["failed"] for run in runs):
        found.append(f"{failed:,} failed or shed")
    if scenario.rate and any(run["ops_per_s"] < KEPT_UP * scenario.rate for run in runs):
        found.append("did not keep up")
    if any(run["system"] != "Cassandra" and run.get("recall") not in (None, 1) for run in runs):
        found.append("the exact search missed neighbours")
    return found


def ratio_rows(scenario, series):
    trefoil, cassandra, pipe = series["Trefoil", "CQL"], series["Cassandra", "CQL"], series["Trefoil", "Pipe"]
    if scenario.table.name == HOT:
        # Contention makes some of Cassandra's writes fail. That is part of their cost, and its figures show how many.
        cassandra = [{**run, "failed": 0} for run in cassandra]

    def row(name, above, below, key, key_below=None, at_least=None, at_most=None):
        ratio = median(run[key] for run in above) / median(run[key_below or key] for run in below)
        goal = f"≥ {at_least}" if at_least else f"≤ {at_most}" if at_most else ""
        is_missed = ratio < at_least if at_least else at_most and ratio > at_most
        if found := flaws(scenario, above + below):
            return [scenario.name, name, f"invalid: {', '.join(found)}", goal]
        return [scenario.name, name, f"{ratio:.2f}", f"**{goal}**" if is_missed else goal]

    if trefoil and cassandra:
        yield row(CPU_RATIO, cassandra, trefoil, CPU, at_least=scenario.cpu_goal)
        if scenario.rate:
            yield row("p99, Cassandra ÷ Trefoil", cassandra, trefoil, P99, at_least=scenario.p99_goal)
        else:
            yield row("ops/s, Trefoil ÷ Cassandra", trefoil, cassandra, "ops_per_s")
    if pipe:
        yield row("CPU, CQL ÷ Pipe", trefoil, pipe, CPU, at_most=PIPE_GOAL)
    for system, goal in [(BEFORE, None), ("Trefoil", STALE_GOAL), ("Cassandra", None)]:
        if scans := series[system, "scan"]:
            yield row(f"CPU, {system} ÷ its filtering scan", series[system, "CQL"], scans, CPU, at_most=goal)
    if scenario.compares_fsync:
        for system, runs, goal in [("Trefoil", trefoil, FSYNC_GOAL), ("Cassandra", cassandra, None)]:
            if runs:
                fsync_ms = spread([run["fsync_p99_us"] / 1000 for run in runs])
                yield row(f"p99, {system} ÷ bare fsync of {fsync_ms} ms", runs, runs, P99, "fsync_p99_us", at_most=goal)


def spread(values):
    points = min(values), median(values), max(values)
    low, middle, high = (f"{value:,.{0 if value >= 10 else 1}f}" for value in points)
    return middle if low == high else f"{middle} ({low} to {high})"


def table(header, rows):
    columns = header.split("|")
    return "\n".join(f"| {' | '.join(cells)} |" for cells in [columns, ["---"] * len(columns), *rows])
