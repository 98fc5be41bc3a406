//! The layers of the server, the client and the command line.
//!
//! A table lists modules from top to bottom, and a module may import only those that are listed after it. Every module
//! is listed exactly once, so the imports cannot form a cycle. Test code may import anything.

use super::imports::{paths, root_exports};
use super::sources::{Source, sources};
use super::{LEGACY, report};

/// The layers of a crate: the modules of each, and its purpose.
type Layers = &'static [(&'static [&'static str], &'static str)];

/// A feature's `grpc` counts as a part of `api::grpc`, and its `admin` as a part of `admin`; see [`layer_path`].
const SERVER: Layers = &[
    (&["main", "dev", "serve", "join", "recover", "node", "descriptors", "huge_pages", "config"], "composition"),
    (&["api::cql", "api::grpc", "api::http"], "front ends: decode, call one function, encode"),
    (&["api::statements"], "prepares and starts CQL statements for two front ends"),
    (&["admin"], "operations that the front ends share"),
    (&["auth"], "identities, rights and the audit log"),
    (&["features::ring::job"], "moves vnodes"),
    (
        &["features::restore::partition_rewind", "features::restore::revert"],
        "rewind single partitions, and revert a window of writes",
    ),
    (&["features::ring::region_salvage"], "writes what a lost region has archived into the live tables"),
    (&["features::restore::session"], "the threads and the stream of a job that lasts as long as its call"),
    (&["features::restore::undo_comparison"], "compares live tables with their old rows"),
    (&["features::drill::job"], "restores samples of the newest backup, and compares them"),
    (&["features::repair::job"], "runs the audit in batches"),
    (
        &[
            "features::restore::job",
            "features::backup::job",
            "features::repair::verify",
            "features::repair::audit",
            "features::repair::catch_up",
            "features::clock::timekeeping",
        ],
        "background work",
    ),
    (&["features::repair::healing"], "writes the rows that audits heal"),
    (&["features::batches::job"], "replays logged batches"),
    (&["features::diagnosis::history"], "samples of the last hours"),
    (&["features::events::job"], "the event log"),
    (&["features::security::certificates"], "issues and renews the certificates of joined nodes"),
    (&["features::changes::feed"], "runs a change stream for one consumer"),
    (&["features::changes::pull"], "pulls changes from a replica"),
    (&["cluster"], "handles that jobs share"),
    (&["coordinate"], "requests in flight"),
    (&["replication", "archive"], "state, without tasks of its own"),
    (&["bootstrap", "metadata_log", "peers", "hints", "replica"], "one node's storage and links"),
    (&["settings"], "the values and sources of a running node's settings"),
    (&["event_queue"], "events until they are saved"),
    (&["net"], "listen, dial, connection limits"),
    (&["memory"], "the memory of requests and connections"),
    (&["clients"], "what is known about each open connection"),
    (&["sstable_file"], "reads of SSTables that do not wait for the disk"),
    (&["log_output"], "writes the log without waiting for its reader"),
    (&["systemd"], "reports the node's state to the service manager"),
    (&["version"], "the commit of this program"),
    (&["disk_space"], "the size and free space of a file system"),
    (&["foreground", "runtime", "metrics", "priority", "signal", "allocator", "clock"], "the process"),
];

/// The features whose `grpc` and `admin` may import those of other features, and which ones.
const BETWEEN_FEATURES: &[(&str, &[&str])] = &[
    ("changes", &["status"]),
    ("clock", &["status"]),
    ("diagnosis", &["restore", "settings", "status"]),
    ("drill", &["backup"]),
    ("limits", &["schema"]),
    ("repair", &["schema"]),
    ("restore", &["backup", "diagnosis", "events", "ring", "schema", "security"]),
    ("ring", &["restore", "schema", "status"]),
    ("schema", &["ring"]),
    ("security", &["schema", "status"]),
    ("settings", &["diagnosis"]),
    ("status", &["backup", "drill", "repair", "restore", "ring", "routing", "security"]),
    ("upgrade", &["status"]),
];

/// The modules of `client/driver`.
const CLIENT: Layers = &[
    (&["recipes"], "locks, uniqueness and objects, built on conditional writes"),
    (&["changes"], "change streams"),
    (&["admin::partition_rewind"], "the calls that rewind partitions and revert writes"),
    (&["admin::tokens", "admin::revocations"], "calls about join tokens and certificates"),
    (&["admin::settings"], "calls about settings, and for support bundles"),
    (&["admin::drills"], "calls about restore drills"),
    (&["admin::traces"], "calls about traces"),
    (&["admin::statistics"], "calls about tables and the nodes' history"),
    (&["admin::rewinds"], "calls about rewinds"),
    (&["admin::limits", "admin::top", "admin::workload"], "calls about traffic and its limits"),
    (&["admin::survey"], "the status from all nodes"),
    (&["admin::undo"], "calls that undo a TRUNCATE or DROP"),
    (&["admin::latest"], "reports from current metadata"),
    (
        &[
            "admin::backup",
            "admin::restores",
            "admin::repair",
            "admin::ring",
            "admin::roles",
            "admin::events",
            "admin::clock",
            "admin::upgrade",
            "admin::general",
        ],
        "administrative calls",
    ),
    (
        &[
            "query",
            "request::select",
            "request::increment",
            "request::conditional",
            "request::condition",
            "request::logged_batch",
            "request::write",
            "request::elements",
            "request::place",
        ],
        "request builders",
    ),
    (&["request::operation"], "sends a request that the caller has built"),
    (&["schema_fetch"], "fetches table definitions"),
    (&["client"], "routing and retries of one request"),
    (&["telemetry", "metrics"], "the spans and counters of requests"),
    (&["wrong_port"], "explains why an endpoint does not answer"),
    (&["schema", "timestamps", "routing", "coordinator", "node", "pipe", "retry"], "the client's state"),
    (&["cluster_check", "transport", "tls"], "connections"),
    (&["derived", "row", "value", "error"], "data types"),
];

/// The modules of `client/cli`.
#[rustfmt::skip]
const COMMAND_LINE: Layers = &[
    (&["carried"], "the options that suggested commands inherit"),
    (&["completions", "help", "ignored"], "describe the commands, and the options that they cannot use"),
    (&["testing::demo", "testing::chaos", "testing::bench"], "commands that load and disturb a cluster"),
    (&["backups::undo", "backups::rewind", "backups::revert"], "commands that return live data to an earlier time"),
    (&["backups::overlaps"], "the rows that an undo finds on both sides"),
    (&["backups::live_load", "backups::call_retry"], "the options and retries that these share"),
    (&["backups::restore", "backups::backup", "backups::snapshot"], "commands for backups"),
    (&["backups::emptied", "backups::waiting"], "checks of a time, and waits for plans and for the archive"),
    (&["security::role", "security::token", "security::certs", "security::revoke"], "commands for access control"),
    (&["cluster::tables", "cluster::replicas", "cluster::history"], "commands that show statistics"),
    (&["inspect::check", "inspect::sstable", "inspect::offline"], "commands on a stopped node's files"),
    (&["cluster::doctor", "cluster::status", "cluster::events", "cluster::top", "cluster::region", "cluster::node",
       "cluster::ring", "cluster::members", "cluster::settings"], "commands that show and resize the cluster"),
    (&["cluster::clients", "cluster::traces"], "commands that show connections and traces"),
    (&["cluster::health"], "the health check of one node"),
    (&["cluster::asked"], "the nodes that an answer lacks"),
    (&["cluster::upgrade", "cluster::flush", "cluster::compaction", "cluster::hints", "cluster::rebuild",
       "cluster::clock", "cluster::repair", "cluster::verify", "cluster::limits"], "commands that maintain it"),
    (&["data::migrate"], "commands that move from Cassandra"),
    (&["data::import", "data::export", "data::cql", "data::schema", "data::object", "data::scan", "data::increment",
       "data::element", "data::delete", "data::get", "data::put"], "commands on schemas and rows"),
    (&["data::changes"], "the command that follows a change stream"),
    (&["formats::row_changes"], "differences between rows"),
    (&["formats::merged", "formats::sink", "formats::destination", "formats::parquet", "formats::write_times",
       "formats::rows", "formats::spelling", "formats::csv", "formats::cql_file", "formats::lines"], "files"),
    (&["values::json", "values::row", "values::text"], "values and rows as text"),
    (&["connection::polling", "connection::connect", "connection::global", "connection::locality",
       "connection::credentials"], "the global options and the client"),
    (&["args::consistency", "args::part", "args::point_in_time", "args::table_name", "args::time_span"],
       "shared arguments"),
    (&["terminal::trace"], "traces as text and JSON"),
    (&["terminal::report", "terminal::interrupt", "terminal::progress", "terminal::output", "terminal::error",
       "terminal::advice", "terminal::fault", "terminal::wording"], "printing and errors"),
];

const WORLD: Layers = &[
    (&["main", "runner", "history"], "run seeds"),
    (&["operator", "consumers", "clients", "faults"], "act on the cluster"),
    (&["proofs"], "checks the claims of audits against the replicas"),
    (&["cluster", "wait", "simulator"], "the environment"),
    (&["keys"], "partition keys"),
    (&["ledger", "tables"], "the oracle, which sees only requests and their results"),
    (&["excuses", "reach", "shape", "swarm", "trace"], "what a seed chooses, and what it records"),
];

#[test]
fn the_world_imports_only_downwards() {
    report(upward_imports(&sources("tests/world"), WORLD));
}

#[test]
fn the_server_imports_only_downwards() {
    report(upward_imports(&sources("server/src"), SERVER));
}

#[test]
fn the_client_imports_only_downwards() {
    report(upward_imports(&sources("client/driver"), CLIENT));
}

/// The root of the command line may import everything, and is imported by nothing.
#[test]
fn the_command_line_imports_only_downwards() {
    let all = sources("client/cli");
    let mut faults = upward_imports(&all, COMMAND_LINE);
    for source in all.iter().filter(|source| source.module() != "lib") {
        for path in paths(source).iter().filter(|path| !is_within(&path.join("::"), LEGACY)) {
            if module_of(path, COMMAND_LINE).is_none() {
                faults.push(format!("{}: imports {}, which is in no layer", source.path, path.join("::")));
            }
        }
    }
    report(faults);
}

#[test]
fn features_import_only_the_listed_features() {
    let mut faults = Vec::new();
    for source in sources("server/src") {
        let module_path = source.module_path();
        let Some(own) = service_of(&module_path) else { continue };
        let allowed = BETWEEN_FEATURES.iter().find(|(name, _)| *name == own).map_or(&[][..], |(_, allowed)| allowed);

        for path in paths(&source) {
            if let Some(other) = service_of(&path).filter(|other| *other != own && !allowed.contains(other)) {
                faults.push(format!("{}: {own} may not import {other}", source.path));
            }
        }
    }
    report(faults);
}

/// A method that a higher layer adds to a type of a lower one could be called from below without any import.
#[test]
fn the_server_adds_methods_to_a_type_only_in_its_own_module() {
    let all = sources("server/src");
    let modules: Vec<_> = all.iter().map(|source| module_of(&source.module_path(), SERVER)).collect();
    let mut faults = Vec::new();
    for (source, own) in all.iter().zip(&modules) {
        for (number, line) in source.statements() {
            let Some(name) = inherent_impl(line) else { continue };
            let mut siblings = all.iter().zip(&modules).filter(|(_, module)| *module == own);
            if !siblings.any(|(other, _)| other.statements().any(|(_, line)| declares(line, name))) {
                faults.push(format!("{}:{number}: {name} is declared in another module", source.path));
            }
        }
    }
    report(faults);
}

fn upward_imports(all: &[Source], layers: Layers) -> Vec<String> {
    let order: Vec<&str> = layers.iter().flat_map(|(modules, _)| modules.iter().copied()).collect();
    let mut faults = Vec::new();
    for module in &order {
        let exists = all.iter().any(|source| module_of(&source.module_path(), layers) == Some(module));
        if !exists || order.iter().filter(|other| *other == module).count() > 1 {
            faults.push(format!("{module} must exist, and be in the table of layers once"));
        }
    }
    let root = all.iter().filter(|source| source.module() == "lib").flat_map(root_exports).collect::<Vec<_>>();
    for source in all.iter().filter(|source| !["lib", LEGACY].contains(&source.module()) && !source.code.is_empty()) {
        let Some(own) = module_of(&source.module_path(), layers) else {
            if !is_container(source, &order) {
                faults.push(format!("{}: its module is not in the table of layers", source.path));
            }
            continue;
        };
        let above: Vec<&str> = order.iter().copied().take_while(|module| *module != own).collect();
        for path in paths(source) {
            let path = layer_path(root.iter().find(|export| export.last() == path.first()).unwrap_or(&path));
            // Importing a container, such as `api`, counts as importing every module in it.
            let upward = above.iter().find(|module| is_within(&path, module) || is_within(module, &path));
            if let Some(module) = upward {
                faults.push(format!("{}: {own} imports {path}, but {module} is above it", source.path));
            }
        }
    }
    faults
}

/// The listed module that contains the module `path`.
fn module_of(path: &[impl AsRef<str>], layers: Layers) -> Option<&'static str> {
    let path = layer_path(path);
    layers.iter().flat_map(|(modules, _)| modules.iter().copied()).find(|module| is_within(&path, module))
}

/// A path as the tables know it. The services of the server's features count as parts of the modules that hold them.
fn layer_path(path: &[impl AsRef<str>]) -> String {
    let path: Vec<&str> = path.iter().map(AsRef::as_ref).collect();
    match path[..] {
        ["features", _, "grpc", ..] => format!("api::grpc::{}", path.join("::")),
        ["features", _] | ["features", _, "admin", ..] | ["features", "status", "metrics", ..] => {
            format!("admin::{}", path.join("::"))
        }
        _ => path.join("::"),
    }
}

/// The feature whose services contain `path`. Its jobs are not among them.
fn service_of(path: &[impl AsRef<str>]) -> Option<&str> {
    let is_service = path.first()?.as_ref() == "features" && !is_within(&layer_path(path), "features");
    is_service.then(|| path[1].as_ref())
}

fn is_within(path: &str, module: &str) -> bool {
    path.strip_prefix(module).is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
}

/// Whether `source` only declares listed modules, as `api/mod.rs` does.
fn is_container(source: &Source, order: &[&str]) -> bool {
    let own = source.module_path().join("::");
    order.iter().any(|module| is_within(module, &own))
        && source
            .statements()
            .all(|(_, line)| line.is_empty() || line.starts_with("pub(crate) mod ") || line.starts_with("#[cfg("))
}

/// The type of a line `impl Type {`.
fn inherent_impl(line: &str) -> Option<&str> {
    let rest = line.strip_prefix("impl").filter(|rest| !rest.contains(" for "))?;
    let rest = if rest.starts_with('<') { rest.split_once("> ")?.1 } else { rest.strip_prefix(' ')? };
    rest.split(['<', ' ']).next()
}

fn declares(line: &str, name: &str) -> bool {
    let words: Vec<&str> = line.split([' ', '<', '(', ';']).collect();
    words.windows(2).any(|pair| matches!(pair[0], "struct" | "enum" | "type") && pair[1] == name)
}

#[test]
fn upward_imports_are_found_however_they_are_written() {
    const LAYERS: Layers = &[(&["jobs::high", "jobs::low", "base"], "")];
    let faults = |low: &str| {
        let files = [
            ("lib.rs", "pub use jobs::high::Exported;"),
            ("jobs/mod.rs", "pub(crate) mod high;"),
            ("jobs/high.rs", "use super::low;"),
            ("jobs/low/mod.rs", low),
            ("base.rs", "pub struct Item;"),
        ];
        upward_imports(&files.map(|(path, text)| Source::parse("src", format!("src/{path}"), text)), LAYERS).len()
    };
    assert_eq!(faults("use crate::base::{self, Item};\n// crate::jobs::high"), 0);
    for planted in [
        "use crate::jobs::high::Item;",
        "use crate::{base,\n    jobs::high};",
        "use super::high;",
        "use crate::jobs;",
        "fn f() { crate::jobs::high::g() }",
        "use crate::Exported;",
    ] {
        assert_eq!(faults(planted), 1, "{planted}");
    }
}
