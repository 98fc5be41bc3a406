"""Starts a cluster of either system on loopback, and reads what its processes use."""

import contextlib
import os
import re
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from support.cql_cluster import HOST, dev, must
from support.manual import ROOT, until
from support.ports import free_ports

CASSANDRA_TOOLS = ROOT / "tests/cassandra/tools.sh"
# The value from which each metric means work to do. Less than a chunk of commit log waits for its next regular upload.
TREFOIL_BACKLOGS = {
    "memtables_frozen": 1,
    "compaction_backlog_files": 1,
    "hint_bytes": 1,
    "backup_files_waiting": 1,
    "log_unarchived_bytes": 16 << 20,
}
CASSANDRA_POOLS = ["MutationStage", "MemtableFlushWriter", "CompactionExecutor", "HintsDispatcher"]


def cpu_seconds(pid):
    """The user and system time of a process."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def numbers(pattern, text):
    """The groups of the line that matches."""
    found = re.search(pattern, text, re.MULTILINE)
    assert found, f"no line matches {pattern} in: {text}"
    return map(float, found.groups())


class Cluster:
    table_options = ()

    def __init__(self, host, port, pids):
        self.host, self.port, self.pids = host, port, pids

    def cpu_seconds(self):
        return sum(map(cpu_seconds, self.pids))

    def memory_mib(self):
        """Of the largest node. Mapped files are left out: they are page cache, which both systems use."""
        statuses = (Path(f"/proc/{pid}/status").read_text() for pid in self.pids)
        return max(int(re.search(r"^RssAnon:\s+(\d+)", status, re.MULTILINE)[1]) for status in statuses) / 1024

    def evict_data(self) -> None:
        """Drops the open data files from the kernel's page cache."""
        for link in (link for pid in self.pids for link in Path(f"/proc/{pid}/fd").iterdir()):
            # The node may close the file meanwhile.
            with contextlib.suppress(FileNotFoundError):
                if (path := link.readlink()).name.endswith((".sst", "-Data.db")):
                    with path.open("rb") as file:
                        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def methods_to_compile(self):
        return 0

    def sstables(self, table):
        return None

    def empty_memtables(self):
        """Ensures that earlier work does not force a flush of the next writes."""
        self.flush()


class Trefoil(Cluster):
    def __init__(self, running, nodes, durability):
        super().__init__(HOST, running.cql_port, [running.pid(node + 1) for node in range(nodes)])
        self.dev, self.table_options = running, [f"durability = '{durability}'"]

    def flush(self, table=None):
        self.dev.trefoil("flush", *([table] if table else []))

    def compact(self, table: str) -> None:
        """Starts a major compaction, without waiting for it."""
        self.dev.trefoil("compaction", "run", table)

    def empty_memtables(self):
        def is_backed_up(node):
            return re.search(r'^trefoil_backup_jobs_total{end="complete"} [1-9]', self.dev.metrics(node), re.MULTILINE)

        # It starts soon after the first keyspace is created, and flushes every table.
        until("the first backup is complete", lambda: any(map(is_backed_up, range(1, len(self.pids) + 1))))
        self.flush()

    def sstables(self, table):
        """Those of the first node."""
        found = re.search(rf'^trefoil_table_sstables{{table="{table}"}} (\d+)', self.dev.metrics(1), re.MULTILINE)
        return found and int(found[1])

    def backlog(self):
        """Yields the kinds of background work that a node has not finished."""
        for metrics in map(self.dev.metrics, range(1, len(self.pids) + 1)):
            for name, least in TREFOIL_BACKLOGS.items():
                if sum(numbers(rf"^trefoil_{name} (\S+)", metrics)) >= least:
                    yield name


class Cassandra(Cluster):
    def nodetool(self, *arguments):
        """Its output for each node."""
        nodes = map(str, range(1, len(self.pids) + 1))
        commands = [[CASSANDRA_TOOLS, "nodetool", node, str(self.port), *arguments] for node in nodes]
        with ThreadPoolExecutor() as threads:
            return list(threads.map(must, commands))

    def flush(self, table=None):
        self.nodetool("flush", *(table or "bench").split("."))

    def compact(self, table: str) -> None:
        self.nodetool("compact", *table.split("."))

    def backlog(self):
        """Yields the thread pools that have active or pending tasks on a node."""
        for pools in self.nodetool("tpstats"):
            yield from (pool for pool in CASSANDRA_POOLS if any(numbers(rf"^{pool} +(\d+) +(\d+)", pools)))

    def methods_to_compile(self):
        """Those that the JIT compilers of all nodes are working on or have queued."""
        command = ["jcmd", "-J-XX:TieredStopAtLevel=1"]
        queues = [must([*command, str(pid), "Compiler.queue"]) for pid in self.pids]
        assert all("compile queue" in queue for queue in queues), f"jcmd printed no compile queue: {queues}"
        return sum("::" in line for queue in queues for line in queue.splitlines())


@contextlib.contextmanager
def trefoil(durability, options, binaries=None, **variables):
    sizes = {
        "TREFOIL_STORAGE_MEMTABLE_MIB": str(options.memtable_mib),
        "TREFOIL_STORAGE_CACHE_MIB": str(options.cache_mib),
    }
    binaries = (binaries or options.binaries).absolute()
    with dev("--zones", str(options.nodes), binaries=binaries, **sizes, **variables) as running:
        running.until_alive(options.nodes, among=range(1, options.nodes + 1))
        yield Trefoil(running, options.nodes, durability)


@contextlib.contextmanager
def cassandra(durability, options):
    port, sync, pids = free_ports(2 + options.nodes), "batch" if durability == "commit" else "periodic", []
    with contextlib.ExitStack() as stack:
        for node in range(1, options.nodes + 1):
            directory = stack.enter_context(tempfile.TemporaryDirectory())
            arguments = map(str, [directory, node, port, sync, options.heap_mib])
            process = stack.enter_context(subprocess.Popen([CASSANDRA_TOOLS, "serve-tuned", *arguments]))
            stack.callback(process.kill)  # An orderly stop would flush every table.
            must([CASSANDRA_TOOLS, "wait", directory])
            pids.append(process.pid)
        yield Cassandra("127.0.1.1", port, pids)


def trefoil_before(durability, options):
    return trefoil(durability, options, options.before)


BEFORE = "Trefoil before"
STARTERS = {"Trefoil": trefoil, BEFORE: trefoil_before, "Cassandra": cassandra}
