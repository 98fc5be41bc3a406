//! An application that depends on `trefoil-client` with `default-features = false` compiles no crate that only the
//! command line needs. The tests read the lock file through `cargo tree`; nothing is built or downloaded.

use std::collections::BTreeSet;
use std::process::Command;

/// The crates that the library must not depend on. A name also stands for those that continue it after `-` or `_`.
const CLI_ONLY: &[&str] = &[
    "aws-sdk",
    "aws-smithy",
    "clap",
    "comfy-table",
    "hdrhistogram",
    "indicatif",
    // Its build script compiles C, and an application chooses its own allocator.
    "libmimalloc-sys",
    "mimalloc",
    // The command line enables `arbitrary_precision`, which would change how the application parses its own JSON.
    "serde_json",
    "scylla",
    "trefoil-backup",
    "trefoil-certs",
    "trefoil-charts",
    "trefoil-cli",
    "trefoil-cluster",
    "trefoil-convert",
    "trefoil-s3",
    "trefoil-storage",
    "zstd",
];

#[test]
fn the_library_depends_on_no_cli_crate() {
    let crates = dependencies(&["--no-default-features"]);
    assert!(crates.contains("tonic"), "cargo tree listed the wrong package: {crates:?}");
    let found: Vec<_> = crates.iter().filter(|name| CLI_ONLY.iter().any(|family| is_of(name, family))).collect();
    assert!(found.is_empty(), "only trefoil-cli may depend on these: {found:?}");
}

#[test]
fn time_and_decimal_crates_are_optional() {
    let optional = ["bigdecimal", "chrono", "rust_decimal", "time"];
    let without = dependencies(&["--no-default-features"]);
    let with = dependencies(&["--no-default-features", "--features", &optional.join(",")]);
    for name in optional {
        assert!(with.contains(name) && !without.contains(name), "{name}");
    }
}

/// Also shows that `CLI_ONLY` has no stale or misspelled entry.
#[test]
fn the_backup_feature_includes_the_whole_command_line() {
    let crates = dependencies(&["--no-default-features", "--features", "backup,migrate,parquet"]);
    assert_eq!(crates, dependencies(&[]));
    for family in CLI_ONLY {
        assert!(crates.iter().any(|name| is_of(name, family)), "the command line does not depend on {family}");
    }
}

fn is_of(name: &str, family: &str) -> bool {
    name.strip_prefix(family).is_some_and(|rest| rest.is_empty() || rest.starts_with(['-', '_']))
}

/// The names of the crates that are compiled for `trefoil-client` with these feature options.
fn dependencies(options: &[&str]) -> BTreeSet<String> {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--locked", "--offline", "--package=trefoil-client", "--edges=normal,build", "--prefix=none"])
        .args(options)
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()
        .expect("cargo runs this test");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let tree = String::from_utf8_lossy(&output.stdout);
    tree.lines().filter_map(|line| line.split_whitespace().next()).map(str::to_owned).collect()
}
