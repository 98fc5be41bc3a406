//! Checks the structure of the sources: which crate or module may import which, that the core does no I/O, and the sizes
//! of files.
//!
//! Rust allows import cycles within a crate, and no part of a cycle can be read, tested or simulated alone. The tables
//! here (the crates, and the modules of the core) and in `layering/layers.rs` (the server and the client) forbid them.
//! Changing a table is a design change: give its reason here and update `docs/architecture.md` in the same commit.
//!
//! `cargo test --test layering -- --nocapture` prints the sizes.

#![allow(clippy::disallowed_methods, reason = "this test reads source files, not a node's files")]
#![allow(clippy::print_stdout, reason = "one test prints statistics")]

#[path = "layering/guarantees.rs"]
mod guarantees;
#[path = "layering/imports.rs"]
mod imports;
#[path = "layering/layers.rs"]
mod layers;
#[path = "layering/sources.rs"]
mod sources;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use imports::paths;
use sources::{Source, read, relative, root, sources, walk, without_tests};

/// Each package's folder, the folder of its sources, and the packages that it may depend on, without `trefoil-`.
#[rustfmt::skip]
const PACKAGES: &[(&str, &str, &[&str])] = &[
    ("src/model", "src/model", &[]),
    ("src/storage", "src/storage", &["model"]),
    ("src/meta", "src/meta", &["model"]),
    ("src/cluster", "src/cluster", &["model", "storage", "meta"]),
    ("src/backup", "src/backup", &["model", "storage", "meta", "cluster"]),
    ("src/certs", "src/certs", &[]),
    ("src/charts", "src/charts", &[]),
    ("src/commit", "src/commit", &[]),
    ("proto", "proto/src", &["model", "meta"]),
    ("proto/convert", "proto/convert", &["model", "storage", "meta", "cluster", "backup", "proto"]),
    ("src/s3", "src/s3", &["model", "storage", "meta", "cluster", "backup", "proto"]),
    ("server/cql", "server/cql/src", &["model", "storage", "meta", "cluster"]),
    ("server", "server/src",
        &["model", "storage", "meta", "cluster", "backup", "certs", "charts", "commit", "proto", "convert", "s3", "cql"]),
    ("client/derive", "client/derive/src", &[]),
    ("client/driver", "client/driver", &["model", "meta", "certs", "proto", "derive"]),
    ("client/cli", "client/cli",
        &["model", "storage", "meta", "cluster", "backup", "certs", "charts", "commit", "proto", "convert", "s3", "driver"]),
    ("client", "client/src", &["driver", "cli"]),
    ("tests/bench", "tests/bench/src", &["model", "storage", "meta", "cluster", "backup", "proto", "s3", "client"]),
];

/// The crates that do no I/O, and that the simulation runs.
const CORE: [&str; 5] = ["src/model", "src/storage", "src/meta", "src/cluster", "src/backup"];

/// The module of any crate that reads old formats. It may import any other, and be imported by any other.
const LEGACY: &str = "legacy";

/// Each module of a crate, the modules of that crate that it may import, and why.
type Arrows = &'static [(&'static str, &'static [&'static str], &'static str)];

const STORAGE: Arrows = &[
    ("vfs", &[], "the file system interface"),
    ("pacer", &["vfs"], "paces background work, and sizes its writes between two syncs"),
    ("received", &[], "sets of mutation IDs, and their encoding"),
    ("index", &[], "predicates, and the commands that carry them to replicas"),
    ("memtable", &["index"], "sorted rows in memory, and their index terms"),
    ("commitlog", &["vfs", "received"], "the footer of a sealed segment lists its mutation IDs"),
    ("sstable", &["vfs"], "sorted rows in a file"),
    ("compaction", &["sstable"], "selects and merges SSTables without decoding rows"),
    (
        "snapshot",
        &["vfs", "commitlog", "sstable", "received"],
        "a fixed set of files; below the store, which takes a snapshot before it drops a table",
    ),
    (
        "store",
        &["vfs", "memtable", "commitlog", "sstable", "compaction", "received", "snapshot", "index"],
        "one node's data: combines the commit log, memtables and SSTables",
    ),
];

const META: Arrows = &[
    ("cql", &[], "parses DDL into schema changes"),
    ("ring", &[], "maps tokens to owners"),
    ("metadata", &["ring"], "the cluster's metadata"),
    ("events", &["ring", "metadata"], "describes changes of the cluster state"),
];

const CLUSTER: Arrows = &[
    ("coordinator", &[], "counts responses; replicas are only indices here"),
    ("hints", &[], "one hint log per peer"),
    ("liveness", &[], "heartbeats carry changes of the received sets"),
    ("overload", &[], "enforces the traffic limits; requests are opaque here"),
    ("feed", &[], "the change stream: a replica reads its store, and the gateway tracks what a consumer has"),
    ("requests", &["coordinator", "hints", "overload"], "runs requests on a node"),
    ("repair", &["coordinator"], "reconciles replicas with the merge rule of read repair"),
    ("topology", &["repair"], "plans and drives moves of vnodes, which are filled like lost ones"),
    ("ddl", &["topology"], "resolves parsed statements against the cluster state; a change of replicas is a plan"),
];

const BACKUP: Arrows = &[
    ("objects", &[], "the formats and rules of a backup bucket; requests to it are made elsewhere"),
    ("archive", &["objects"], "turns the store's log and snapshots into objects of a backup; the caller uploads them"),
    ("restore", &["objects"], "decides what a restore loads and when tables open; makes no requests"),
    ("drill", &["objects", "restore"], "compares a restored sample with the store's own data"),
];

/// The only file with a glob import: `trefoil-client` is the driver under another name.
const FACADE: &str = "client/src/lib.rs";

/// APIs that the core must not use, the one module that is exempt, and why.
const FORBIDDEN_IN_CORE: &[(&str, Option<&str>, &str)] = &[
    ("std::fs", Some("vfs"), "use vfs, so that tests can simulate power loss"),
    (
        "std::time",
        Some("vfs"),
        "pass time in, so that the simulation controls it; vfs reads the creation times of files",
    ),
    ("std::thread", None, "threads belong to the server"),
    ("std::net::Tcp", None, "sockets belong to the server"),
    ("std::net::Udp", None, "sockets belong to the server"),
    ("std::process", None, "the core never ends the process"),
    ("std::env", None, "pass settings in"),
    ("use std::{", None, "import each part of std on its own line, so that this check sees it"),
    ("tokio", None, "no runtime"),
    ("rand::rng(", None, "pass a seeded generator in"),
    ("rand::random", None, "pass a seeded generator in"),
    ("Uuid::new_v4", None, "pass a seeded generator in"),
    ("Uuid::now_v7", None, "pass a seeded generator and the time in"),
];

/// What only `store/files` may use within the store, and the other files that are exempt.
const OWNED_BY_STORE_FILES: &[(&str, &[&str])] = &[
    ("file_name", &[]),
    (".sst\"", &[]),
    ("join(DATA_DIRECTORY", &[]),
    ("BuilderOptions", &[]),
    ("Sstable::open", &[]),
    (".with_published(", &[]),
    (".remove_once_settled(", &[]),
    ("Change::FileAdded", &["src/storage/store/manifest/change.rs"]),
    ("Change::FileRemoved", &["src/storage/store/manifest/change.rs"]),
];

/// File names that describe no job.
const VAGUE_NAMES: &[&str] = &["util", "utils", "common", "helper", "helpers", "misc"];

const FILE_LINES_MAX: usize = 600;

#[test]
fn the_core_imports_only_downwards() {
    let mut faults = Vec::new();
    for (folder, arrows) in
        [("src/storage", STORAGE), ("src/meta", META), ("src/cluster", CLUSTER), ("src/backup", BACKUP)]
    {
        for source in sources(folder).iter().filter(|source| !source.code.is_empty()) {
            let module = source.module();
            if module == "lib" || module == LEGACY {
                continue;
            }
            let Some((_, allowed, _)) = arrows.iter().find(|(name, ..)| *name == module) else {
                faults.push(format!("{}: module {module} has no row in the table of its crate", source.path));
                continue;
            };

            for named in imported_modules(source) {
                if named != module && named != LEGACY && !allowed.contains(&named.as_str()) {
                    faults.push(format!("{}: {module} may not import {named}", source.path));
                }
            }
        }
    }
    report(faults);
}

#[test]
fn the_model_does_not_depend_on_its_encodings() {
    let plain = sources("src/model").into_iter().filter(|source| !["lib", "codec", LEGACY].contains(&source.module()));
    let upward = plain.filter(|source| imported_modules(source).contains("codec"));
    report(upward.map(|source| format!("{}: may not import codec", source.path)).collect());
}

#[test]
fn packages_depend_only_on_those_below_them() {
    let mut faults = Vec::new();
    for (package, _, allowed) in PACKAGES {
        let manifest = read(&root().join(package).join("Cargo.toml"));
        for dependency in dependencies(&manifest).filter_map(|name| name.strip_prefix("trefoil-")) {
            if !allowed.contains(&dependency) {
                faults.push(format!("{package} depends on trefoil-{dependency}"));
            }
        }
    }

    for entry in fs::read_dir(root().join("src")).expect("the folder of the shared crates").flatten() {
        let folder = relative(&entry.path());
        if !PACKAGES.iter().any(|(package, ..)| *package == folder) {
            faults.push(format!("{folder} has no row in PACKAGES"));
        }
    }
    report(faults);
}

#[test]
fn the_core_uses_no_io_clock_or_threads() {
    let mut faults = Vec::new();
    for source in CORE.into_iter().flat_map(sources) {
        for (number, line) in source.statements() {
            for (api, exempt, reason) in FORBIDDEN_IN_CORE {
                if line.contains(api) && *exempt != Some(source.module()) {
                    faults.push(format!("{}:{number}: {api}: {reason}", source.path));
                }
            }
        }
    }
    report(faults);
}

/// Any other reader could miss the buckets of other regions, their encryption, or the check of the caller's rights.
#[test]
fn buckets_are_opened_in_one_place() {
    // Besides the opener: a node's own clients, and commands that need more of a client than an object store has.
    const ALLOWED: [&str; 6] = [
        "src/s3/s3/mod.rs",
        "src/s3/repository/connect.rs",
        "server/src/archive/mod.rs",
        "server/src/archive/drills.rs",
        "client/cli/backups/backup/deletions.rs",
        "client/cli/backups/backup/maintenance.rs",
    ];

    let mut faults = Vec::new();
    for source in ["server/src", "src/s3", "client/cli"].into_iter().flat_map(sources) {
        for (number, line) in source.statements() {
            if line.contains("S3::connect") && !ALLOWED.contains(&source.path.as_str()) {
                faults.push(format!("{}:{number}: open buckets with `Connect`", source.path));
            }
        }
    }
    report(faults);
}

#[test]
fn one_component_of_the_store_names_and_publishes_sstables() {
    let mut faults = Vec::new();
    for source in
        sources("src/storage/store").iter().filter(|source| !source.path.starts_with("src/storage/store/files/"))
    {
        for (number, line) in source.statements() {
            for (api, exempt) in OWNED_BY_STORE_FILES {
                if line.contains(api) && !exempt.contains(&source.path.as_str()) {
                    faults.push(format!("{}:{number}: {api}: use store/files instead", source.path));
                }
            }
        }
    }
    report(faults);
}

#[test]
fn imports_are_few_and_spelled_out() {
    let mut faults = Vec::new();
    for source in all_sources() {
        let mut seen = BTreeSet::new();
        for (number, line) in source.statements() {
            let Some(path) = line.strip_prefix("use crate::") else { continue };
            let module = path.rsplit_once("::").map_or(path, |(module, _)| module);
            let module = module.split_once("::{").map_or(module, |(module, _)| module);
            let module = if module.starts_with(|c: char| c.is_lowercase()) { module } else { "" };
            if !seen.insert(module) {
                faults.push(format!("{}:{number}: a second import of crate::{module}", source.path));
            }
        }
        for (number, line) in source.statements().filter(|_| source.path != FACADE) {
            if line.trim_start().trim_start_matches("pub ").starts_with("use ") && line.contains("::*") {
                faults.push(format!("{}:{number}: glob import; list the items", source.path));
            }
        }
    }
    report(faults);
}

#[test]
fn files_have_a_header_a_specific_name_and_a_limited_size() {
    let mut faults = Vec::new();
    for source in all_sources() {
        let first = source.first_line();
        if !first.starts_with("//!") {
            faults.push(format!("{}: opens without //!", source.path));
        }
        if source.code.len() > FILE_LINES_MAX {
            faults.push(format!("{}: {} lines, {FILE_LINES_MAX} at most", source.path, source.code.len()));
        }
        if VAGUE_NAMES.iter().any(|name| Path::new(&source.path).file_stem().is_some_and(|stem| stem == *name)) {
            faults.push(format!("{}: name the file after its job", source.path));
        }
    }
    report(faults);
}

#[test]
fn test_files_are_small() {
    let beside = all_sources().into_iter().filter(|source| source.code.is_empty());
    let lengths = beside.chain(sources("tests")).map(|source| (source.code.len() + source.test_lines, source.path));
    let long = lengths.filter(|(lines, _)| *lines > FILE_LINES_MAX);
    report(long.map(|(lines, path)| format!("{path}: {lines} lines, {FILE_LINES_MAX} at most")).collect());
}

/// cargo-deny would also accept any other licence that a dependency may have.
#[test]
fn our_own_packages_are_under_apache_2() {
    assert!(read(&root().join("Cargo.toml")).contains("\nlicense = \"Apache-2.0\"\n"));
    for (package, ..) in PACKAGES {
        assert!(read(&root().join(package).join("Cargo.toml")).contains("\nlicense.workspace = true\n"), "{package}");
    }
}

/// Test targets are listed by hand, because some in `tests/` belong to the server or the client. None may be missing.
#[test]
fn every_test_runs() {
    let manifests: String =
        ["Cargo.toml", "server/Cargo.toml", "client/Cargo.toml"].map(|path| read(&root().join(path))).concat();
    let mut faults = Vec::new();
    for entry in fs::read_dir(root().join("tests")).expect("the folder of the tests").flatten() {
        let path = if entry.path().is_dir() { entry.path().join("main.rs") } else { entry.path() };
        let name = relative(&path);
        if path.exists() && name.ends_with(".rs") && !manifests.contains(&format!("{name}\"")) {
            faults.push(format!("{name}: no [[test]] entry names it"));
        }
    }
    report(faults);
}

#[test]
fn print_sizes() {
    let all = all_sources();
    let files: Vec<usize> = all.iter().map(|source| source.code.len()).filter(|lines| *lines > 0).collect();
    let code: usize = files.iter().sum();
    let comments =
        all.iter().flat_map(|source| &source.code).filter(|line| line.trim_start().starts_with("//")).count();
    let tests: usize = all.iter().map(|source| source.test_lines).sum::<usize>() + lines_under("tests");
    println!("files: {}, median {} lines, {} at most", files.len(), median(&files), most(&files));
    println!("lines: {code}, of which comments {} %; lines of tests {tests}", comments * 100 / code.max(1));
    assert!(files.len() > 50, "too few files were found");
}

/// The other tests rely on these parsers, so they are checked on a known text.
#[test]
fn the_parsers_read_a_known_text() {
    let text = "//! A.\nuse crate::b::C;\n\nimpl A {\n    pub fn one(&self) {\n        x();\n    }\n    fn two() {}\n}\n\
                #[cfg(test)]\nmod tests {\n    fn hidden() {\n    }\n}\nfn three(\n    a: u8,\n) {\n}\n";
    let (code, test_lines) = without_tests(text);
    assert_eq!(test_lines, 5);
    assert_eq!(code.len(), 13);

    let source = Source::parse("src", "src/a/f.rs".to_owned(), "use crate::b::C; crate::Error; super::super::d::E");
    assert_eq!(Vec::from_iter(imported_modules(&source)), ["b", "d"]);
    assert_eq!(
        dependencies("[dependencies]\na.workspace = true\n[dev-dependencies]\nb = 1\n").collect::<Vec<_>>(),
        ["a"]
    );
}

/// The top-level modules of its own crate that a file names; without root items, which start with a capital.
fn imported_modules(source: &Source) -> BTreeSet<String> {
    let first_segments = paths(source).into_iter().filter_map(|path| path.into_iter().next());
    first_segments.filter(|name| name.starts_with(char::is_lowercase)).collect()
}

/// The names under `[dependencies]` and `[build-dependencies]` of a manifest.
fn dependencies(manifest: &str) -> impl Iterator<Item = &str> {
    let mut inside = false;
    manifest.lines().filter_map(move |line| {
        if line.starts_with('[') {
            inside = line == "[dependencies]" || line == "[build-dependencies]";
            return None;
        }
        let name = line.split(['.', ' ', '=']).next().filter(|name| !name.is_empty() && !name.starts_with('#'));
        name.filter(|_| inside)
    })
}

fn all_sources() -> Vec<Source> {
    PACKAGES.iter().flat_map(|(_, folder, _)| sources(folder)).collect()
}

fn lines_under(folder: &str) -> usize {
    let mut paths = Vec::new();
    walk(&root().join(folder), &mut paths);
    paths.iter().map(|path| read(path).lines().count()).sum()
}

fn median(numbers: &[usize]) -> usize {
    let mut sorted = numbers.to_vec();
    sorted.sort_unstable();
    sorted.get(sorted.len() / 2).copied().unwrap_or(0)
}

fn most(numbers: &[usize]) -> usize {
    numbers.iter().copied().max().unwrap_or(0)
}

fn report(faults: Vec<String>) {
    assert!(faults.is_empty(), "{} faults:\n{}", faults.len(), faults.join("\n"));
}
