//! What files say, and what is said of files that are wrong.
#![allow(clippy::unwrap_used, reason = "tests")]

mod auth;
mod catalog;
mod environment;
mod network;
mod sizing;

use super::*;
use std::path::Path;

/// The least that a file has to say.
const LEAST: &str = r#"
[cluster]
name = "c"
initial_members = [{ address = "127.0.0.1:9441", region = "r", zone = "a" }]
[node]
data_dir = "data"
region = "r"
zone = "a"
"#;

fn parse(text: &str) -> Result<Config, Problem> {
    Config::parse(text, Path::new("/base"))
}

fn message(text: &str) -> String {
    parse(text).expect_err("the file is wrong").to_string()
}

#[test]
fn the_least_file_has_the_defaults() {
    let config = parse(LEAST).unwrap();
    assert_eq!(config.cluster.vnodes, VnodeBits::DEFAULT);
    assert_eq!(config.node.data_dir, Path::new("/base/data"));
    assert_eq!(config.node.client_address.to_string(), "127.0.0.1:9440");
    assert_eq!(config.node.http_address.to_string(), "127.0.0.1:9442");
    assert!(config.node.runtimes >= 1);
    assert_eq!(config.limits.mutation_mib_max, 16);
    assert_eq!(config.log, LogConfig { level: tracing::Level::INFO, format: LogFormat::Text, slow_ms: 500 });
    assert_eq!(config.store().segment_bytes, 64 << 20);
}

/// The defaults are those of the reference page. Each can be reached: it is below its setting's maximum, or is a hard
/// limit of the store.
#[test]
fn every_guardrail_is_on_by_default() {
    let page = include_str!("../../../docs/settings.md");
    let section = page.split("\n[guardrails]\n").nth(1).and_then(|rest| rest.split("\n```").next()).unwrap();
    let shown = section.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).count();
    let defaults = parse(LEAST).unwrap().guardrails;
    assert_eq!(parse(&format!("{LEAST}\n[guardrails]\n{section}\n")).unwrap().guardrails, defaults);
    let numbers = <GuardrailsConfig as declared::Declared>::numbers();
    assert_eq!(shown, numbers.len(), "{section}");
    // These are bounds where they stand: no value is larger than 8 MiB, and no row of one mutation than 16.
    let greatest = numbers.iter().filter(|number| number.default >= number.max).map(|number| number.key);
    assert_eq!(greatest.collect::<Vec<_>>(), ["value_kib_max", "row_kib_max"]);
    let held = defaults.of_requests();
    assert_eq!((held.value_bytes_max, held.row_bytes_max), (8 << 20, 16 << 20));
    assert_eq!((held.tombstones_max, held.batch_mutations_max), (100_000, 20_000));
}

#[test]
fn what_is_written_reads_back() {
    let mut config = parse(LEAST).unwrap();
    config.node.data_dir = PathBuf::from("/a \"b\" \\ c");
    config.cluster.vnodes = VnodeBits::new(3).unwrap();
    config.storage = StorageConfig {
        segment_mib: 48,
        log_kept_mib: 7,
        memtable_mib: 33,
        cache_mib: 9,
        huge_pages: true,
        disk_access_mode: DiskAccessMode::Mmap,
    };
    config.snapshots = SnapshotsConfig { before_drop: false, dropped_kept_days: 3, dropped_kept_most: 4 };
    config.compaction = CompactionConfig { threads: 3, mib_per_s: 5 };
    config.hints = HintsConfig { mib_per_node: 2, window_s: 3, kept_s: 4, mib_per_s: 5, queue_mib: 6 };
    config.scrub = ScrubConfig { every_days: 0, mib_per_s: 6 };
    config.replication.link_compression = LinkCompression::Regions;
    config.limits.page_kib_default = 77;
    config.guardrails.tombstones_max = 7;
    config.log = LogConfig { level: tracing::Level::DEBUG, format: LogFormat::Json, slow_ms: 7 };
    assert_eq!(parse(&config.to_toml()).unwrap(), config);
}

#[test]
fn backup_encryption_is_checked_and_reads_back() {
    use trefoil_s3::Encryption;

    let file = |lines: &str| format!("{LEAST}\n[backup]\nregion = \"r\"\nbucket = \"backups\"\n{lines}\n");
    for (lines, expected) in [
        ("", Encryption::BucketDefault),
        ("encryption = \"sse-s3\"", Encryption::S3),
        ("encryption = \"sse-kms\"", Encryption::Kms(None)),
        ("encryption = \"sse-kms\"\nkms_key_id = \"alias/a\"", Encryption::Kms(Some("alias/a".to_owned()))),
    ] {
        let config = parse(&file(lines)).unwrap();
        assert_eq!(config.backup_of_nodes().unwrap().bucket.encryption(), expected);
        assert_eq!(parse(&config.to_toml()).unwrap(), config);
    }
    for (lines, expected) in [
        ("encryption = \"aes\"", "backup.encryption = \"aes\": must be one of \"bucket-default\""),
        ("kms_key_id = \"k\"", "backup.kms_key_id = \"k\": a KMS key id needs the encryption sse-kms"),
        ("encryption = \"sse-kms\"\nkms_key_id = \"\"", "backup.kms_key_id = \"\": the KMS key must be"),
    ] {
        assert!(message(&file(lines)).starts_with(expected), "{}", message(&file(lines)));
    }
}

/// Each line is put into its section of a file that is right without it.
#[test]
fn a_wrong_setting_is_named() {
    let cases: &[(&str, &str, &str)] = &[
        ("storage", "segment_mib = 47", "storage.segment_mib = 47: must be a whole number from 48 to 1024"),
        ("storage", "segment_mib = \"64\"", "storage.segment_mib = \"64\": must be a whole number from 48 to 1024"),
        ("storage", "cache_mib = -1", "storage.cache_mib = -1: must be a whole number from 8 to 1048576"),
        ("storage", "memtable_mib = 1.5", "storage.memtable_mib = 1.5: must be a whole number from 8 to 1048576"),
        (
            "storage",
            "memtables_mib = 64",
            "storage.memtables_mib is not a setting; storage accepts memory_mib, segment_mib, log_kept_mib, \
             memtable_mib, cache_mib, huge_pages, disk_access_mode",
        ),
        (
            "storage",
            "disk_access_mode = \"auto\"",
            "storage.disk_access_mode = \"auto\": must be one of standard, mmap",
        ),
        ("snapshots", "before_drop = 1", "snapshots.before_drop = 1: must be true or false"),
        (
            "limits",
            "timeout_default_ms = 61000",
            "limits.timeout_default_ms = 61000: must not be more than timeout_max_ms = 60000",
        ),
        ("limits", "mutation_mib_max = 17", "limits.mutation_mib_max = 17: must be a whole number from 1 to 16"),
        (
            "guardrails",
            "value_kib_max = 8193",
            "guardrails.value_kib_max = 8193: must be a whole number from 1 to 8192",
        ),
        ("log", "level = \"loud\"", "log.level = \"loud\": must be one of error, warn, info, debug, trace"),
        (
            "tls",
            "ca_file = \"ca.crt\"",
            "tls.cert_file is missing: it must be the path of a PEM file with this node's certificate",
        ),
        ("log", "format = 1", "log.format = 1: must be one of text, json"),
        (
            "ssl",
            "key = \"k\"",
            "ssl is not a setting; the file accepts cluster, node, tls, storage, compaction, scrub, replication, \
             repair, topology, streaming, snapshots, hints, backup, limits, guardrails, auth, log",
        ),
    ];
    for (section, line, expected) in cases {
        assert_eq!(message(&format!("{LEAST}\n[{section}]\n{line}\n")), *expected);
    }
}

/// Each pair is a part of the least file and what stands there instead.
#[test]
fn a_wrong_beginning_is_named() {
    let cases: &[(&str, &str, &str)] = &[
        ("name = \"c\"", "", "cluster.name is missing: it must be a name of 1 to 64 letters, digits, '-', '_' and '.'"),
        ("name = \"c\"", "name = \"a b\"", "cluster.name = \"a b\": must be a name of 1 to 64 letters"),
        (
            "name = \"c\"",
            "name = \"c\"\nvnodes = 1000",
            "cluster.vnodes = 1000: must be a power of two from 1 to 65536",
        ),
        ("name = \"c\"", "name = \"c\"\nvnodes = 131072", "cluster.vnodes = 131072: must be a power of two"),
        ("name = \"c\"", "name = c", "invalid TOML on line 3: "),
        (
            "[{ address = \"127.0.0.1:9441\", region = \"r\", zone = \"a\" }]",
            "[]",
            "cluster.initial_members = []: must be a list of { address = ",
        ),
        ("[{ address = \"127.0.0.1:9441\",", "[3, {", "cluster.initial_members[0] = 3: must be a list of { address = "),
        ("127.0.0.1:9441", "node-1", "cluster.initial_members[0].address = \"node-1\": must be a host and a port"),
        ("127.0.0.1:9441", "127.0.0.1:0", "cluster.initial_members[0].address = \"127.0.0.1:0\": must be a host"),
        ("127.0.0.1:9441", "[::]:9441", "cluster.initial_members[0].address = \"[::]:9441\": a wildcard cannot be"),
        ("zone = \"a\" }", "zone = \"a\", rack = 1 }", "cluster.initial_members[0].rack is not a setting"),
        (
            "zone = \"a\" }]",
            "zone = \"a\" }, { address = \"127.0.0.1:9441\", region = \"r\", zone = \"b\" }]",
            "cluster.initial_members[1].address = \"127.0.0.1:9441\": is listed twice",
        ),
        ("data_dir = \"data\"", "", "node.data_dir is missing: it must be the directory for the node's data"),
        (
            "zone = \"a\"\n",
            "zone = \"a\"\nclient_address = \"0.0.0.0:9440\"",
            "node.client_address = \"0.0.0.0:9440\": a wildcard cannot be advertised; to listen on all interfaces, \
             set client_listen",
        ),
        (
            "zone = \"a\"\n",
            "zone = \"a\"\nhttp_address = \"127.0.0.1:9440\"",
            "node.http_address = \"127.0.0.1:9440\": client_address, peer_address and http_address must all differ",
        ),
        ("[node]", "[[node]]", "node = [{ data_dir = \"data\", region = \"r\", zone = \"a\" }]: is a section"),
    ];
    for (part, instead, expected) in cases {
        assert!(LEAST.contains(part), "{part}");
        let found = message(&LEAST.replace(part, instead));
        assert!(found.starts_with(expected), "{instead}: {found}");
    }
}

#[test]
fn the_file_is_named() {
    let missing = Config::load(Path::new("/does/not/exist.toml")).unwrap_err().to_string();
    assert!(missing.starts_with("/does/not/exist.toml: cannot be read: "), "{missing}");
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("node.toml");
    std::fs::write(&file, LEAST.replace("zone = \"a\"\n", "zones = \"a\"\n")).unwrap();
    let wrong = Config::load(&file).unwrap_err().to_string();
    assert!(wrong.starts_with(&format!("{}: node.zone is missing", file.display())), "{wrong}");
    std::fs::write(&file, LEAST).unwrap();
    assert_eq!(Config::load(&file).unwrap().node.data_dir, directory.path().join("data"));
}

/// Each section of the commented file is a block of the reference page.
#[test]
fn the_settings_page_is_up_to_date() {
    let member = |index: u16, zone: &str| MemberConfig {
        address: ([127, 0, 0, 1], 9441 + 10 * index).into(),
        zone: Zone { region: "local".to_owned(), name: zone.to_owned() },
    };
    let cluster = ClusterConfig {
        name: "example".to_owned(),
        vnodes: VnodeBits::DEFAULT,
        initial_members: vec![member(0, "a"), member(1, "b"), member(2, "c")],
    };
    let node = NodeConfig {
        data_dir: PathBuf::from("data"),
        zone: member(0, "a").zone,
        client_address: ([127, 0, 0, 1], 9440).into(),
        peer_address: ([127, 0, 0, 1], 9441).into(),
        http_address: ([127, 0, 0, 1], 9442).into(),
        runtimes: 1,
    };
    let mut config = Config::of_member(cluster, node);
    let machine = host::Host { memory: Some((4 << 10, "machine")), cores: 2, disk_mib: None };
    let unset = super::sizing::unset(&toml::Table::new(), &Environment::default());
    config.fit(None, Some(machine), &unset).unwrap();
    let text = config.to_toml();
    let block = |section: &str| {
        let header = section.lines().find_map(|line| line.trim_start_matches('#').strip_prefix('[')).unwrap();
        (header.trim_end_matches(']').to_owned(), format!("```toml\n{}\n```\n", section.trim_end()))
    };
    crate::generated_page::check("settings.md", text.split("\n\n").map(block));
}
