"""Counts the instructions that three nodes spend on each request, under valgrind's callgrind.

The counts omit the kernel's work, and what idle nodes would have done meanwhile. They overstate large copies, and
SHA-256, which valgrind makes the nodes compute in software. Each node's profile of each workload stays in --dir, for
`callgrind_annotate`.
"""

import argparse
import contextlib
import itertools
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from support.cql_cluster import dev, must
from support.manual import ROOT, TARGET

from . import common, everyday, measure, queries
from .clients import Driver, script_source
from .clusters import Trefoil
from .script import Work

NODES = 3
RELEASE = "711ec61f"
IDLE_SAMPLE_S = 1
IDLE_SAMPLES = 3
WARM_UPS_MAX = 30
# An upload on a timer would count for whichever workload runs then.
NO_TIMERS = {"TREFOIL_BACKUP_LOG_EVERY_S": "3600", "TREFOIL_BACKUP_CHECKPOINT_EVERY_MIN": "0"}
NUMBERS = [
    ("--seconds", 3, "length of the run of each workload"),
    ("--in-flight", 8, "requests in flight"),
    ("--everyday-rows", 2000, "rows or map entries in a table of everyday work; a multiple of 1,000"),
]


class Counted(Trefoil):
    """A cluster whose nodes run under callgrind, which writes to `dumps`."""

    dumps: Path

    def cpu_seconds(self) -> float:
        """Even idle nodes are busy here, so only their backlogs tell whether they have work left."""
        return 0

    def tell(self, *command: str) -> None:
        for pid in self.pids:
            must(["vgdb", f"--pid={pid}", *command])

    def take_count(self, keep_as: Path | None = None) -> int:
        """The instructions since the last call."""
        self.tell("dump")
        total = 0
        for node, pid in enumerate(self.pids, 1):
            [dump] = self.dumps.glob(f"{pid}.*")
            total += int(re.findall(r"^totals: (\d+)", dump.read_text(), re.MULTILINE)[0])
            if keep_as:
                shutil.copy(dump, f"{keep_as}.{node}")
            dump.unlink()
        return total

    def idle_rate(self) -> float:
        """The instructions per second without requests. The lowest sample counts, since a flush may fall into one."""
        rates = []
        self.take_count()
        for _ in range(IDLE_SAMPLES):
            began = time.monotonic()
            time.sleep(IDLE_SAMPLE_S)
            rates.append(self.take_count() / (time.monotonic() - began))
        return min(rates)


@contextlib.contextmanager
def counted(binaries: Path) -> Iterator[Counted]:
    with tempfile.TemporaryDirectory() as name:
        scratch = Path(name)
        options = ["--tool=callgrind", "--quiet", "--trace-children=yes", "--instr-atstart=no", "--fair-sched=yes"]
        valgrind = [sys.executable, "-P", str(Path(__file__).with_name("without_auxv.py")), "valgrind"]
        command = [*valgrind, *options, f"--callgrind-out-file={scratch}/%p", str(binaries / "trefoild")]
        (scratch / "trefoild").write_text(f'#!/bin/sh\nexec {shlex.join(command)} "$@"\n')
        (scratch / "trefoild").chmod(0o755)
        (scratch / "trefoil").symlink_to(binaries / "trefoil")

        with dev("--zones", str(NODES), binaries=scratch, **NO_TIMERS) as running:
            running.until_alive(NODES, among=range(1, NODES + 1))
            cluster = Counted(running, NODES, "periodic")
            cluster.dumps = scratch
            yield cluster


def count(driver: Driver, work: Work, profile: Path, options: argparse.Namespace) -> float:
    """The instructions per request, after a warm-up."""
    cluster: Counted = driver.cluster
    with script_source(work.table, work.step) as source:

        def run(seconds: int) -> dict:
            return driver.ask(script={"source": source, "in_flight": options.in_flight, "seconds": seconds})

        # While valgrind translates new code, nodes can stall for long enough to lose each other.
        warm_ups = (run(1) for _ in range(WARM_UPS_MAX))
        next((done for done in warm_ups if not done["errors"] and done["ops"] > 2 * options.in_flight), None)
        idle_rate = cluster.idle_rate()

        began = time.monotonic()
        done = run(options.seconds)
        if done["errors"]:
            sys.exit(f"{done['errors']} requests of '{work.kind}' failed, the last with: {done['last_error']}")
        return (cluster.take_count(profile) - idle_rate * (time.monotonic() - began)) / done["ops"]


def name_of(work: Work) -> str:
    return work.kind if work.read_back else f"{work.kind}, {'SSTables' if work.table.is_flushed else 'memtables'}"


def count_all(build: str, binaries: Path, works: list[Work], options: argparse.Namespace) -> dict[str, float]:
    counts = {}
    with counted(binaries) as cluster, Driver(options.generator, cluster) as driver:
        driver.create_keyspace()
        for table, group in itertools.groupby(works, lambda work: work.table):
            driver.fill_dataset(table, options.in_flight)
            cluster.tell("instrumentation", "on")
            for work in group:
                name = name_of(work)
                counts[name] = count(driver, work, options.dir / re.sub(r"\W+", "-", f"{build} {name}"), options)
                measure.note(f"{build}; {name}: {counts[name]:,.0f}")
            cluster.tell("instrumentation", "off")
    return counts


def build_release(profile: str) -> Path:
    """The directory of the last release's programs."""
    tree = TARGET.absolute() / "ci/releases" / RELEASE
    if not tree.exists():
        tree.mkdir(parents=True)
        archive = subprocess.run(["git", "archive", RELEASE], check=True, stdout=subprocess.PIPE, cwd=ROOT)
        subprocess.run(["tar", "--extract"], check=True, input=archive.stdout, cwd=tree)

    build = ["cargo", "build", "--locked", "--profile", profile, "--target-dir", "target"]
    subprocess.run([*build, "-p", "trefoil-server", "-p", "trefoil-client"], check=True, cwd=tree)
    return tree / "target" / ("debug" if profile == "dev" else profile)


def main() -> None:
    parser = common.parser("instructions", __doc__, NUMBERS)
    parser.set_defaults(profile="release", dir=TARGET / "benchmark/instructions")
    parser.add_argument("--match", action="append", metavar="TEXT", help="only the workloads whose name contains this")
    earlier = parser.add_mutually_exclusive_group().add_argument
    earlier("--before", type=Path, metavar="DIR", help="compare with this directory's trefoild and trefoil")
    earlier("--release", action="store_true", help=f"build the last release, {RELEASE}, and compare with it")
    if not (shutil.which("valgrind") and shutil.which("vgdb")):
        parser.error("cannot find valgrind; install its package")
    options = common.prepare(parser)

    works = [*queries.workloads(), *everyday.workloads(options.everyday_rows)]
    works = [work for work in works if any(text in name_of(work) for text in options.match or [""])]
    if not works:
        parser.error("--match selects no workload")
    before = build_release(options.profile) if options.release else options.before

    now = count_all("now", options.binaries, works, options)
    columns = {"instructions": {name: f"{value:,.0f}" for name, value in now.items()}}
    if before:
        then = count_all("before", before.absolute(), works, options)
        columns["before"] = {name: f"{value:,.0f}" for name, value in then.items()}
        columns["now ÷ before"] = {name: f"{now[name] / then[name]:.2f}" for name in now}
    common.print_table(columns)


if __name__ == "__main__":
    main()
