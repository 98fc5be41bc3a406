"""The nightly run's order and budget, the times of steps, the cache, and the planted faults."""

import importlib
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest
from conftest import ROOT

# The rows a, b and c, which run the command in the variable ROW.
ROWS = """
install_tools() { true; }
nightly_names() { printf '%s\\n' a b c; }
nightly_row() { echo "row $1"; eval "$ROW"; }
"""


@pytest.fixture
def nightly(repository):
    with open(".ci/lib/nightly.sh", "a") as library:
        library.write(ROWS)

    def run(*arguments, row="step $1 true", **variables):
        variables = os.environ | {"ROW": row, **variables}
        done = subprocess.run([".ci/run", "nightly", *arguments], env=variables, stdout=subprocess.PIPE, text=True)
        return "".join(re.findall("^row (.)", done.stdout, re.MULTILINE)), done.returncode

    return run


def test_a_run_resumes_with_the_interrupted_row(nightly):
    assert nightly(row="[ $1 != b ] || kill $$") == ("ab", -15)
    assert nightly() == ("bca", 0)


def test_a_row_that_is_always_interrupted_blocks_no_other(nightly):
    assert [nightly(row="kill $$")[0] for _ in range(3)] == ["a", "a", "b"]


def test_a_failed_row_is_remembered_and_blocks_no_other(nightly):
    assert nightly("minutes=0", row="step $1 false") == ("a", 1)
    assert nightly("minutes=0") == ("b", 0)
    assert re.search(rb"\na +FAILED", subprocess.check_output([".ci/run", "nightly", "--status"]))


def test_overlapping_runs_keep_their_own_results(nightly):
    for own, other, status in [("false", "true", 1), ("true", "false", 0)]:
        row = f"step $1 {own}; ROW='step b {other}' .ci/run nightly b >/dev/null || true"
        assert nightly("a", row=row) == ("a", status)


def test_a_row_that_does_not_fit_the_budget_begins_the_next_run(nightly, tmp_path):
    (records := tmp_path / "cache/nightly").mkdir(parents=True)
    for name, record in {"a": "30 9000", "b": "20 5", "c": "10 5"}.items():
        (records / name).write_text(f"{record} passed 0\n")

    assert nightly() == ("cb", 0)
    assert nightly("minutes=0") == ("a", 0)


def test_named_rows_run_and_bad_arguments_run_nothing(nightly):
    assert nightly("c", "a") == ("ca", 0)
    for arguments in (["a", "d"], ["minutes=soon"], ["minutes=5", "a"], [""]):
        assert nightly(*arguments) == ("", 2)


def test_a_release_allows_no_skip(nightly):
    assert nightly("a", row="skip $1 missing") == ("a", 0)
    assert nightly("a", row="skip $1 missing", CI_NO_SKIPS="true") == ("a", 1)


def test_a_step_records_the_cpu_time_of_its_children(nightly):
    nightly("a", row="step busy python3 -c 'import os\nwhile os.times().user < 1.1: sum(range(9999))'; step idle true")
    times = Path("target/ci/times/nightly.txt").read_text()
    assert re.search(r"passed +[1-9]\d* s +[1-9] s  busy\npassed +\d+ s +0 s  idle\n", times)


def test_an_unfinished_build_is_cached(repository):
    for name in ("bytes/1/out/libbytes-1.rlib", "trefoil-server/2/out/lib.rlib", "trefoil-meta/3/fingerprint/started"):
        (file := Path("target/debug/build", name)).parent.mkdir(parents=True, exist_ok=True)
        file.touch()

    subprocess.run([".ci/cache", "save"], check=True)
    shutil.rmtree("target")
    subprocess.run([".ci/cache", "restore"], check=True)
    assert os.listdir("target/debug/build") == ["bytes"]


@pytest.mark.parametrize("suite", ["simulation", "world"])
def test_the_planted_faults_match_the_source(suite, tmp_path):
    plants = importlib.import_module(f"{suite}.plants")
    edits = [edit for _, _, edits in plants.PLANTS for edit in edits]
    for name in {*importlib.import_module("simulation.plants").LIBRARIES, *(name for name, _, _ in edits)}:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, tmp_path / name)

    plants.plant(tmp_path, plants.PLANTS)
    assert all((tmp_path / name).read_text() != (ROOT / name).read_text() for name, _, _ in edits)


def test_every_excuse_has_a_planted_fault_of_its_own():
    plants = importlib.import_module("world.plants")
    declared = re.search(r"^excuses! \{$(.*?)^\}", (ROOT / "tests/world/excuses.rs").read_text(), re.M | re.S)
    faults = list(plants.BESIDE_EXCUSES.values())

    assert sorted(re.findall(r"^    (\w+),$", declared[1], re.M)) == sorted(plants.BESIDE_EXCUSES)
    assert len(set(faults)) == len(faults)
    assert set(faults) <= {number for number, _, _ in plants.PLANTS} == set(plants.FOCUS)
