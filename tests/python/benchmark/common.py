"""What the measurements of overload, moves, repairs and bytes share: options, the build, clusters and the output."""

import argparse
import contextlib
import signal
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from support.manual import TARGET

from .__main__ import build, build_programs, positive
from .clients import Driver
from .clusters import STARTERS

# A heading, and its cells by the heading of their row.
Column = tuple[str, dict[str, str]]


def parser(name, description, numbers):
    """`numbers` are options with a positive value: flag, default and meaning."""
    style = argparse.ArgumentDefaultsHelpFormatter
    parser = argparse.ArgumentParser(f".ci/run benchmark {name}", description=description, formatter_class=style)
    add = parser.add_argument
    for flag, default, meaning in numbers:
        add(flag, type=positive, default=default, metavar="N", help=meaning)
    add("--profile", choices=["dist", "release", "dev"], default="dist", help="cargo profile; dev only tests the setup")
    add("--binaries", type=Path, metavar="DIR", help="use this directory's trefoild and trefoil instead of building")
    add("--generator", type=Path, metavar="FILE", help="use this trefoil-drivers instead of building it")
    add("--dir", type=Path, default=TARGET / "benchmark", help="for the nodes' data during the run")
    parser.set_defaults(systems=["Trefoil"])
    return parser


def prepare(parser, needs_generator=True):
    """Parses the options, and builds the programs that they do not name."""
    options = parser.parse_args()
    if options.generator and not options.binaries:
        parser.error("--generator needs --binaries")
    given = [options.binaries / name for name in ("trefoild", "trefoil")] if options.binaries else []
    if missing := [str(path) for path in [*given, options.generator] if path and not path.is_file()]:
        parser.error(f"cannot find {', '.join(missing)}")
    build_programs(options)
    if needs_generator:
        options.generator = (options.generator or build(options)).absolute()
    options.binaries = options.binaries.absolute()
    options.dir.mkdir(parents=True, exist_ok=True)
    tempfile.tempdir = str(options.dir.absolute())
    # Stop the nodes also when this process is terminated.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    return options


@contextlib.contextmanager
def started(system: str, options: argparse.Namespace, nodes: int, **variables: str) -> Iterator[Driver]:
    """The driver of a new cluster, each of whose nodes is a zone with a replica of the keyspace."""
    sized = argparse.Namespace(**vars(options), nodes=nodes)
    with STARTERS[system]("periodic", sized, **variables) as cluster, Driver(options.generator, cluster) as driver:
        driver.create_keyspace()
        yield driver


def failed(run):
    """The operations of a generator's run that were not served."""
    return run["errors"] + run["shed"] + run.get("unfinished", 0)


def p99_ms(run):
    return run["p99_us"] / 1000 if run["ops"] else float("inf")


def before_and_during(before, during):
    """The cells that compare the requests beside some background work with those before it."""
    return {
        "p99 before, ms": f"{p99_ms(before):.1f}",
        "p99 during, ms": f"{p99_ms(during):.1f}",
        "not served before": str(failed(before)),
        "not served during": str(failed(during)),
    }


def print_table(columns):
    """Prints a Markdown table. `columns` maps each heading to its cells, by the heading of their row."""
    print("| figure |", " | ".join(columns), "|")
    print("|---" * (len(columns) + 1) + "|")
    for row in dict.fromkeys(row for cells in columns.values() for row in cells):
        print(f"| {row} |", " | ".join(cells.get(row, "") for cells in columns.values()), "|")
