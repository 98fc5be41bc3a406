"""Which tests the gate selects."""

import dataclasses
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
import selection
from conftest import ROOT, commit
from selection import Area, History, Reason, Rules

LINES = [f"server::cluster {module}::{name}" for module in "abcdef" for name in ("one", "two")]
TESTS = [*map(selection.Test.of_nextest, LINES), selection.Test("python::long")]
AREAS = [Area(["src/b/*"], ["cluster::[bc]::*"])]
RULES = Rules(["cluster::a::one"], ["src/*"], 2000, 0, {"python::*": 1000, "*": 1}, AREAS)


def groups(reason, changed=(), seed="", **fields):
    rules = dataclasses.replace(RULES, **fields)
    selected = selection.select(TESTS, rules, selection.affected_by(changed, TESTS, rules), History(), seed)
    return {test.group for test in selected if selected[test] == reason}


def test_a_change_selects_its_area_and_the_tests_that_it_edits():
    assert groups(Reason.CHANGED, ["LICENSE"]) == set()
    assert groups(Reason.CHANGED, ["src/other.rs"]) == {test.group for test in TESTS}
    assert groups(Reason.CHANGED, ["src/b/deep/file.rs"]) == {"cluster::b", "cluster::c"}
    assert groups(Reason.CHANGED, ["tests/cluster/d.rs", "tests/cluster/e/util.rs"]) == {"cluster::d", "cluster::e"}
    assert groups(Reason.CHANGED, ["tests/python/long.py"]) == {"python::long"}


def test_edited_tests_come_first_within_the_budget():
    changed = ["src/b/x.rs", "tests/cluster/harness.rs", "tests/cluster/f.rs"]
    for seed in "0123456789":
        assert groups(Reason.CHANGED, changed, seed, changed_budget_s=2) == {"cluster::f"}


def test_commits_rotate_without_a_history():
    seen = [groups(Reason.ROTATION, seed=str(seed), rotation_budget_s=1) for seed in range(50)]
    assert set().union(*seen) == {test.group for test in TESTS}


def test_stale_patterns_are_found():
    assert RULES.unused_patterns(TESTS, ["src/b/x.rs"]) == []
    assert RULES.unused_patterns(TESTS[1:], ["src/c/x.rs"]) == ["cluster::a::one", "src/b/*"]


def test_every_promise_of_the_manual_selects_its_tests():
    page = (ROOT / "docs/guarantees.md").read_text()
    names = re.findall(r"`(\w+(?:_\w+){3})`", page.partition("## Exceptions")[0])
    assert len(names) > 20
    assert selection.promised_tests(page) == [f"*::{name}" for name in names]


def test_the_base_is_the_given_commit_the_upstream_the_last_pass_or_an_old_commit(repository, monkeypatch, tmp_path):
    assert selection.find_base(History()) == ""
    passed = commit("passed", hour=10)
    pushed = commit("pushed", hour=11)
    subprocess.run(["git", "clone", "-q", ".", tmp_path / "clone"], check=True)
    os.chdir(tmp_path / "clone")

    monkeypatch.setenv("CI_BASE", "0" * 40)
    assert selection.find_base(History("f" * 40)) == repository
    assert selection.find_base(History(passed)) == passed
    commit("local", hour=12)
    assert selection.find_base(History(passed)) == pushed
    monkeypatch.setenv("CI_BASE", repository)
    assert selection.find_base(History(passed)) == repository

    Path("passed").rename("né w")
    assert selection.changed_files(pushed) == ["local", "passed", "né w"]


SCRIPTS = {f"tests/python/{name}.py" for name in "abcdefgh"}


@pytest.fixture
def run(repository, tmp_path):
    """Runs a new commit with these budgets, in numbers of scripts, and returns the selected scripts."""
    commit(*SCRIPTS, "docs/guarantees.md")
    Path("docs/guarantees.md").write_text("| `kept` | A promise. | `promised` |\n")
    (tmp_path / "second").write_text("server::cluster a::promised\n")
    (tmp_path / "history").write_text('{"torn')

    def call(command, output=""):
        arguments = [sys.executable, ".ci/selection.py", command, tmp_path, tmp_path / "history"]
        subprocess.run(arguments, input=output, text=True, check=True)

    def run(command="gate", changed=0, rotation=0, failing=()):
        budgets = f"changed_budget_s = {changed}\nrotation_budget_s = {rotation}\n"
        Path(".ci/selection.toml").write_text(budgets + "always = []\nproduct = []\ncost_s = { '*' = 1 }\nareas = {}")
        commit("file")
        call(command)

        scripts = set((tmp_path / "scripts").read_text().split())
        assert (tmp_path / "filter").read_text() == "not (none())\n"
        assert f": {len(SCRIPTS - scripts)} tests" in (tmp_path / "left-out").read_text()

        steps = "".join(f"{'FAILED' if script in failing else 'passed'}  1 s  1 s  {script}\n" for script in scripts)
        call("record", f"    PASS [   1.5s] ( 1/10) server::cluster a::promised\n{steps}")
        assert len(History.read(tmp_path / "history").unproven) == len(failing)
        return scripts

    return run


def test_the_rotation_reaches_every_test(run):
    assert run(rotation=3) | run(rotation=3) | run(rotation=2) == SCRIPTS


def test_affected_tests_beyond_the_budget_run_next_time(run):
    assert run(changed=5) ^ run(changed=5) == SCRIPTS
    assert run(changed=5) == set()


def test_after_a_slow_build_affected_tests_wait_for_the_next_run(run, monkeypatch):
    monkeypatch.setenv("BUILD_SECONDS", str(selection.USUAL_BUILD_S + 1))
    first = run(changed=5)
    assert len(first) == 2
    monkeypatch.setenv("BUILD_SECONDS", str(selection.USUAL_BUILD_S))
    assert first | run(changed=6) == SCRIPTS


def test_full_omits_nothing_and_a_failed_test_runs_until_it_passes(run):
    failing = {"tests/python/c.py"}
    assert run("full", failing=failing) == SCRIPTS
    assert run(failing=failing) == failing
    assert run() == failing
    assert run() == set()
