"""Builds the programs on the Rust driver, in tests/drivers/rust."""

from support.cql_cluster import must
from support.manual import ROOT, TARGET


def build(profile="dev"):
    """The path of the executable. `.ci/run` builds in the same directory when it lints the crate."""
    directory = TARGET.absolute() / "ci/drivers/rust"
    options = ["--locked", "--profile", profile, "--target-dir", directory]
    must(["cargo", "build", *options], cwd=ROOT / "tests/drivers/rust")
    return directory / ("debug" if profile == "dev" else profile) / "trefoil-drivers"
