"""Which tests the gate selects."""

import dataclasses
import os
import re
import subprocess
import sys
from pathlib import Path

import selection
from conftest import ROOT, commit
from selection import Area, History, Reason, Rules

LINES = [f"server::cluster {module}::{name}" for module in "abcdef" for name in ("one", "two")]
TESTS = [*map(selection.Test.of_nextest, LINES), selection.Test("python::long")]
RULES = Rules(["cluster::a::one"], 100, 0, {"python::*": 1000, "*": 1}, [Area(["src/b/*"], ["cluster::[bc]::*"])])


def groups(reason, changed=(), seed="", **rules):
    selected = selection.select(TESTS, dataclasses.replace(RULES, **rules), changed, History(), seed)
    return {test.group for test in selected if selected[test] == reason}


def test_a_change_selects_its_area_and_the_tests_that_it_edits():
    assert groups(Reason.CHANGED, ["src/other.rs"]) == set()
    assert groups(Reason.CHANGED, ["src/b/deep/file.rs"]) == {"cluster::b", "cluster::c"}
    assert groups(Reason.CHANGED, ["tests/cluster/d.rs", "tests/cluster/e/mod.rs"]) == {"cluster::d", "cluster::e"}
    assert groups(Reason.CHANGED, ["tests/python/long.py"]) == {"python::long"}


def test_edited_tests_come_first_within_the_budget():
    for seed in "0123456789":
        assert groups(Reason.CHANGED, ["src/b/x.rs", "tests/cluster/f.rs"], seed, changed_budget_s=2) == {"cluster::f"}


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


def test_the_rotation_repeats_a_failure_and_reaches_every_test_and_full_omits_none(repository, tmp_path):
    scripts = {f"tests/python/{name}.py" for name in "abcd"}
    commit(*scripts, "docs/guarantees.md")
    Path("docs/guarantees.md").write_text("| `kept` | A promise. | `promised` |\n")
    Path(".ci/selection.toml").write_text(
        "always = []\nchanged_budget_s = 0\nrotation_budget_s = 1\ncost_s = { '*' = 9 }\nareas = {}"
    )
    (tmp_path / "second").write_text("server::cluster a::promised\n")
    (tmp_path / "history").write_text('{"torn')

    def run(command):
        commit("file")
        subprocess.run([sys.executable, ".ci/selection.py", command, tmp_path, tmp_path / "history"], check=True)
        assert (tmp_path / "filter").read_text() == "not (none())\n"
        return set((tmp_path / "scripts").read_text().split())

    seen = set()
    for _ in scripts:
        failed = run("gate")
        assert run("gate") == failed
        assert ": 3 tests" in (tmp_path / "left-out").read_text()
        seen |= run("passed")
    assert seen == scripts == run("full")
