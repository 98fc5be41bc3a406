"""The terminal of a reader who follows one page: its directory, variables, cluster and background processes."""

import contextlib
import json
import os
import re
import shlex
import signal
import subprocess
import tempfile
import time
from collections.abc import Mapping, Sequence
from pathlib import Path

from support.dev import Cluster, dev
from support.launcher import LOG_LINES
from support.manual import until
from support.ports import free_ports

from runner.output import matches, normalize
from runner.page import Command

PATIENCE_S = 600
SETTLE_S = 180
POLL_S = 0.5

# `trefoild dev` uses ten ports for each node, starting at this one.
DEFAULT_PORT = 9440
DEFAULT_CQL_PORT = 9042
NODES_MAX = 10

# A stalled test machine must not look like a failed request.
SETTINGS = {"TREFOIL_LIMITS_TIMEOUT_DEFAULT_MS": "60000"}


def replace_words(text: str, replacements: Mapping[str, object]) -> str:
    """Replaces in one pass, the longest key first, and never a part of a word."""

    def pattern(key: str) -> str:
        return (r"\b" if key[0].isalnum() else "") + re.escape(key) + (r"(?![\w-])" if key[-1].isalnum() else "")

    patterns = "|".join(map(pattern, sorted(replacements, key=len, reverse=True)))
    return re.sub(patterns, lambda found: str(replacements[found[0]]), text) if replacements else text


def end(process: subprocess.Popen) -> None:
    """Kills a process that leads its own session, and its children."""
    if process.poll() is None:
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


class Reader(contextlib.ExitStack):
    """Everything that it starts ends with its scenario."""

    def __init__(self, commands: list[Command], binaries: Path) -> None:
        super().__init__()
        self.page = commands
        self.binaries = binaries
        self.mismatches: list[str] = []

        self.scratch = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="manual-")))
        self.directory = self.scratch / "home"
        self.directory.mkdir()

        # Placeholders, addresses and directories of the page, and what stands for them in this run.
        self.substitutions: dict[str, object] = {}
        self.variables = {
            "PATH": f"{binaries}:{os.environ['PATH']}",
            "HOME": str(self.directory),
            "PWD": str(self.directory),
            "LANG": "C.UTF-8",
            "AWS_EC2_METADATA_DISABLED": "true",
            **{name: value for name, value in os.environ.items() if name.startswith("PYTHON")},
        }
        # Even without a cluster, no command may reach whatever listens on the default ports.
        self.use_port(free_ports(10 * NODES_MAX))

    def use_port(self, port: int) -> None:
        """Maps the default ports to those of a cluster whose first client port is `port`."""
        self.port = port
        self.substitutions |= {f":{DEFAULT_PORT + offset}": f":{port + offset}" for offset in range(10 * NODES_MAX)}
        self.substitutions[f":{DEFAULT_CQL_PORT}"] = f":{port + 3}"
        self.variables["TREFOIL_ENDPOINT"] = f"127.0.0.1:{port}"

    def dev(self, *options: str, **settings: str) -> Cluster:
        """Starts `trefoild dev`, which then appears to run in ./trefoil-dev on the default ports."""
        cluster = self.enter_context(dev(*options, binaries=self.binaries, **SETTINGS | settings))
        self.use_port(int(cluster.nodes[1]["grpc"].rpartition(":")[2]))
        if cluster.tls_dir:
            self.variables["TREFOIL_TLS_DIR"] = str(cluster.tls_dir)

        link = self.directory / "trefoil-dev"
        link.unlink(missing_ok=True)
        link.symlink_to(cluster.directory)
        self.substitutions["trefoil-dev"] = cluster.directory
        return cluster

    def commands(self, heading: str, block: int | None = None, only: str = "") -> list[Command]:
        """The commands up to the next heading: all, those of one block, or those that contain `only`."""
        section = [command for command in self.page if command.heading == heading]
        chosen = [command for command in section if block in (None, command.block) and only in command.text]
        assert chosen, f"no command under {heading!r} (block={block}, only={only!r})"
        return chosen

    def follow(self, heading: str, block: int | None = None, only: str = "", **options) -> str:
        """Runs `commands` with the options of `check`, and returns their output."""
        return "".join(self.check(command, **options) for command in self.commands(heading, block, only))

    def follow_dev(self, heading: str, *options: str, block: int | None = None, **settings: str) -> Cluster:
        """Runs the section's `trefoild dev` command, with another port and directory."""
        command = self.commands(heading, block, "trefoild dev --")[0]
        words = shlex.split(re.sub(r" --(port|dir) \S+|\\\n", "", command.text), comments=True)
        assert not command.shown, f"the output of `{command.text}` cannot be compared"
        command.has_run = True
        return self.dev(*words[2:], *options, **settings)

    def check(self, command: Command, status: int = 0, varies: Sequence[str] = (), eventually: bool = False) -> str:
        """Runs a command of the page, which must exit with `status` and print what the page shows.

        `varies` has patterns for measured numbers without a unit. `eventually` repeats a command that changes nothing
        until it does so. Other output fails the scenario only at its end, so that one run shows all differences.
        """
        shown = "\n".join(command.shown)
        originals = {str(value): key for key, value in self.substitutions.items() if not key.isupper()}
        expected = replace_words(shown, {key: value for key, value in self.substitutions.items() if key.isupper()})
        deadline = time.monotonic() + (SETTLE_S if eventually else 0)
        while True:
            actual_status, output = self.attempt(command.text)
            printed = replace_words(output, originals)
            is_as_shown = not shown.strip() or matches(expected, printed, varies)
            if (actual_status == status and is_as_shown) or time.monotonic() > deadline:
                break
            time.sleep(POLL_S)

        print(f"$ {command.text}\n{printed}", end="", flush=True)
        assert actual_status == status, f"`{command.text}` exited with {actual_status}, not {status}:\n{output}"
        if not is_as_shown:
            lines = [f"`{command.text}`: the page shows", *normalize(expected, varies)]
            self.mismatches.append("\n    ".join([*lines, "-- but it printed", *normalize(printed, varies)]))
        command.has_run = True
        return output

    def run(self, script: str, status: int = 0) -> str:
        """Runs commands of the scenario's own, and returns their output."""
        actual_status, output = self.attempt(script)
        assert actual_status == status, f"`{script}` exited with {actual_status}, not {status}:\n{output}"
        return output

    def json(self, script: str) -> list[dict]:
        """The lines that a command prints with --json."""
        return [json.loads(line) for line in self.run(f"{script} --json").splitlines() if line.startswith("{")]

    def until_prints(self, script: str, pattern: str) -> re.Match:
        """Repeats a command, whatever its exit status, until its output contains the pattern."""
        output = ""

        def search() -> re.Match | None:
            nonlocal output
            output = self.attempt(script)[1]
            return re.search(pattern, output, re.MULTILINE)

        try:
            return until(f"`{script}` prints {pattern!r}", search, SETTLE_S)
        except AssertionError as error:
            error.add_note(output)
            raise

    def attempt(self, script: str) -> tuple[int, str]:
        """The exit status, and both output streams together. Variables and the working directory carry over."""
        saved, log = self.scratch / "variables", self.scratch / "output"
        process = self.bash(f"trap 'env -0 > {saved}' EXIT\n{script}", log)
        try:
            process.wait(PATIENCE_S)
        except subprocess.TimeoutExpired as error:
            error.add_note(log.read_text(errors="replace"))
            raise
        finally:
            end(process)

        self.variables = dict(entry.split("=", 1) for entry in saved.read_text().split("\0") if entry)
        self.variables.pop("SHLVL", None)
        return process.returncode, log.read_text(errors="replace")

    def start(self, command: Command | str, log: str, arguments: str = "") -> subprocess.Popen:
        """Starts a command that keeps running, with its output in the file `log`. The caller checks its effect."""
        if isinstance(command, Command):
            assert not command.shown, f"the output of `{command.text}` cannot be compared"
            command.has_run = True
            command = re.sub(r" +# .*", "", command.text)

        def print_log(failure: type | None, *_: object) -> None:
            if failure:
                print(f"== {log}", *(self.directory / log).read_text().splitlines()[-LOG_LINES:], sep="\n")

        process = self.bash(f"{command} {arguments}", self.directory / log)
        self.push(print_log)
        self.callback(end, process)
        return process

    def bash(self, script: str, log: Path) -> subprocess.Popen:
        arguments = ["bash", "-a", "-e", "-o", "pipefail", "-c", replace_words(script, self.substitutions)]
        with log.open("w") as output:
            streams = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output}
            directory = self.variables["PWD"]
            return subprocess.Popen(arguments, cwd=directory, env=self.variables, start_new_session=True, **streams)
