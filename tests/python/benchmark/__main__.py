"""Benchmarks Trefoil beside Cassandra 5 through the same driver. docs/performance.md describes the method.

By default it measures the scenarios of that page, in under an hour. --all takes several hours.
Prints progress to stderr and the tables to stdout. Needs Linux, a JDK, Maven and an otherwise idle machine.
Allow 20 GB in --dir, where Trefoil's bucket keeps every write, and 50 GB with --all. --before doubles that.
The scenarios `vectors:` need the package wordnet-base, and download a model from Hugging Face.
An operation of the scenario `scan` reads the whole table.
"""

import argparse
import contextlib
import itertools
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from support import rust_driver
from support.manual import ROOT, TARGET

from . import clusters, embeddings, measure, report, results
from .clients import Driver, Pipe, Scripted, script_source
from .scenarios import WIDE_LAYOUTS, published, scenarios
from .script import Dataset

SYSTEMS = ["Trefoil", "Cassandra"]


def positive(text):
    if not text.isdigit() or int(text) == 0:
        raise argparse.ArgumentTypeError(f"expected a positive whole number, found {text!r}")
    return int(text)


def parse_options():
    style = argparse.ArgumentDefaultsHelpFormatter
    parser = argparse.ArgumentParser(".ci/run benchmark", description=__doc__, formatter_class=style)
    add = parser.add_argument
    add("--only", choices=SYSTEMS, help="measure one system")
    chosen = parser.add_mutually_exclusive_group().add_argument
    chosen("--all", action="store_true", help="run every scenario")
    chosen("--match", action="append", metavar="TEXT", help="run the scenarios whose name contains this; repeatable")
    add("--nodes", type=int, choices=[1, 3], default=3, help="nodes, each with a copy of all data")
    for flag, default, meaning in [
        ("--seconds", 4, "length of a measured run"),
        ("--runs", 3, "measured runs of each scenario"),
        ("--warm-up-seconds", 2, "length of a run of the warm-up"),
        ("--warm-up-limit", 240, "seconds after which a scenario is measured, and marked, although it is not warm"),
        ("--in-flight", 256, "requests in flight at saturation"),
        ("--conditional-in-flight", 64, "conditional writes in flight"),
        ("--rate", 3000, "requests per second of the steady load; the slower workloads run at a third of it"),
        ("--keys", 100_000, "rows of 100 bytes in the table that fits in memory"),
        ("--large-keys", 550_000, "rows of 1,000 bytes in the table that is four times the caches"),
        ("--indexed-keys", 100_000, "rows of 100 bytes in the table with an index"),
        ("--vectors", 10_000, "vectors of 768 floats in the table of the vector search"),
        ("--partitions", 2000, "partitions of 200 rows in the time series"),
        ("--wide-keys", 20_000, "rows in the table of 100 columns"),
        ("--text-keys", 2_000_000, "rows of ten 30-byte texts in the table that compresses"),
        ("--everyday-rows", 5000, "rows or map entries in a table of everyday work; a multiple of 1,000"),
        ("--changed-rows", 60_000, "rows that have left stale entries in an index or a view"),
        ("--memtable-mib", 64, "memtables of each Trefoil node"),
        ("--cache-mib", 64, "block cache of each Trefoil node"),
        ("--heap-mib", 2048, "heap of each Cassandra node"),
    ]:
        add(flag, type=positive, default=default, metavar="N", help=meaning)
    add("--embeddings", type=positive, nargs="+", default=[10_000, 100_000], metavar="N", help="rows of real vectors")
    add("--profile", choices=["dist", "release", "dev"], default="release", help="dev only tests the setup")
    add("--binaries", type=Path, metavar="DIR", help="use this directory's trefoild and trefoil instead of building")
    add("--before", type=Path, metavar="DIR", help="also measure this directory's trefoild and trefoil, and compare")
    add("--at-once", action="store_true", help="load both builds of --before at the same time, for a noisy host")
    add("--generator", type=Path, metavar="FILE", help="use this trefoil-drivers instead of building it")
    add("--dir", type=Path, default=TARGET / "benchmark", help="for runs.jsonl and, during the run, the nodes' data")
    earlier = parser.add_mutually_exclusive_group().add_argument
    earlier("--resume", action="store_true", help="keep runs.jsonl, and measure only the scenarios that it lacks")
    earlier("--report", type=Path, nargs="+", metavar="FILE", help="only print these runs; give their options again")
    options = parser.parse_args()
    options.systems = [options.only] if options.only else SYSTEMS
    if options.before and options.only == "Cassandra":
        parser.error("--before compares two builds of Trefoil; leave out --only Cassandra")
    if options.at_once and not (options.before and options.only):
        parser.error("--at-once compares two builds of Trefoil; add --only Trefoil and --before DIR")
    if options.everyday_rows % 1000:
        parser.error(f"--everyday-rows must be a multiple of 1000, found {options.everyday_rows}")

    known, texts = scenarios(options), options.match or ([""] if options.all else published(options))
    for text in texts:
        if not any(text in scenario.name for scenario in known):
            parser.error(f"--match {text!r} selects none of: " + "; ".join(scenario.name for scenario in known))
    options.scenarios = [scenario for scenario in known if any(text in scenario.name for text in texts)]
    if options.report:
        return options
    needed = ["java", "jcmd", "mvn"] if "Cassandra" in options.systems else []
    for directory in filter(None, [options.binaries, options.before]):
        needed += [directory.absolute() / name for name in ("trefoild", "trefoil")]
    needed += [options.generator.absolute()] if options.generator else []
    if missing := [str(program) for program in needed if not shutil.which(program)]:
        parser.error(f"cannot find {', '.join(missing)}")
    return options


def build_programs(options: argparse.Namespace) -> None:
    if "Trefoil" in options.systems and not options.binaries:
        packages = ["-p", "trefoil-server", "-p", "trefoil-client"]
        subprocess.run(["cargo", "build", "--locked", "--profile", options.profile, *packages], check=True, cwd=ROOT)
        options.binaries = TARGET / ("debug" if options.profile == "dev" else options.profile)


def build(options):
    """Builds and downloads everything first, so that nothing else runs during a measurement."""
    if "Cassandra" in options.systems:
        subprocess.run([clusters.CASSANDRA_TOOLS, "install"], check=True, stdout=sys.stderr)
        if os.geteuid() != 0:
            measure.note("warning: only root can raise the priority of the JIT compiler; Cassandra warms up slowly")
    build_programs(options)
    if options.generator:
        return options.generator.absolute()
    measure.note("building the load generator")
    return rust_driver.build("dev" if options.profile == "dev" else "release")


def fill(driver, table, options):
    measure.note(f"filling {table.name} of {table.keys:,} rows")
    if isinstance(table, Dataset):
        driver.fill_dataset(table, options.in_flight)
        return
    driver.fill(table, options.in_flight)
    if table.layout in WIDE_LAYOUTS:
        driver.flush(table.name)


def run_scenario(scenario, drivers, options):
    steps = {Driver.name: scenario.work.step, "scan": scenario.work.scan} if scenario.work else {}
    with contextlib.ExitStack() as stack:
        sources = {name: stack.enter_context(script_source(scenario.table, it)) for name, it in steps.items() if it}
        subjects = []
        for system, driver in drivers.items():
            clients = [Scripted(driver, source, name) for name, source in sources.items()] or [driver]
            if scenario.compares_pipe and system != "Cassandra":
                clients.append(Pipe(driver.cluster.dev))
            subjects.append(measure.Subject(system, driver.cluster, clients))
        return (measure.runs_at_once if options.at_once else measure.runs)(scenario, subjects, options)


def run_clusters(systems, durability, chosen, generator, options):
    """Starts a cluster of each system, and yields each of the scenarios with its runs on all of them."""
    with contextlib.ExitStack() as stack:
        drivers = {}
        for system in systems:
            measure.note(f"starting {system}, {durability}")
            cluster = stack.enter_context(clusters.STARTERS[system](durability, options))
            drivers[system] = stack.enter_context(Driver(generator, cluster))
            drivers[system].create_keyspace()

        for table, group in itertools.groupby(chosen, lambda scenario: scenario.table):
            for driver in drivers.values():
                fill(driver, table, options)
            for scenario in group:
                yield scenario, run_scenario(scenario, drivers, options)


def run_missing(log, options):
    """Measures the selected scenarios that `log` lacks, and appends their runs to it."""
    generator, done = build(options), results.load([log], options)
    for scenario in options.scenarios:
        if scenario.family == "vectors":
            embeddings.generate(scenario.table.keys)

    # The nodes' data goes here, because /tmp is often in memory, where an fsync costs nothing.
    tempfile.tempdir = str(options.dir.absolute())
    # Stop the nodes also when this process is terminated.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    setup, started = report.setup(options), time.monotonic()
    for durability, group in itertools.groupby(options.scenarios, lambda scenario: scenario.durability):
        group = list(group)
        for system in options.systems:
            systems = [clusters.BEFORE, system] if options.before and system == "Trefoil" else [system]
            chosen = [scenario for scenario in group if any((each, scenario.name) not in done for each in systems)]
            if not chosen:
                continue
            with contextlib.closing(run_clusters(systems, durability, chosen, generator, options)) as measured:
                for scenario, runs in measured:
                    about = {"setup": setup, "parameters": results.parameters(scenario, options)}
                    results.append(log, [{"scenario": scenario.name, **run, **about} for run in runs])
                    measure.note(f"saved after {(time.monotonic() - started) / 60:.0f} min: {system}, {scenario.name}")


def main():
    options = parse_options()
    log = options.dir / "runs.jsonl"
    if not options.report:
        options.dir.mkdir(parents=True, exist_ok=True)
        if not options.resume and log.exists() and log.stat().st_size:
            log.replace(options.dir / "runs.previous.jsonl")
        log.touch()
        run_missing(log, options)
    found = results.load(options.report or [log], options)
    print(report.render([run for runs in found.values() for run in runs], options))


if __name__ == "__main__":
    main()
