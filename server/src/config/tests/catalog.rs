//! The values and sources that a running node shows, and the changes that it accepts.

use std::collections::BTreeMap;
use std::ffi::OsString;

use super::{LEAST, parse};
use crate::config::{Environment, JOINED_FILE, Sources};

#[test]
fn each_value_has_its_source() {
    let directory = tempfile::tempdir().unwrap();
    let (file, data) = (directory.path().join("node.toml"), directory.path().join("data"));
    let backup = "[backup]\nregion = \"r\"\nbucket = \"backups\"\nprefix = \"a/\"\n";
    std::fs::write(&file, format!("{LEAST}[storage]\nmemory_mib = 2048\n[scrub]\nmib_per_s = 4\n{backup}")).unwrap();
    std::fs::create_dir(&data).unwrap();
    std::fs::write(data.join(JOINED_FILE), "[hints]\nkept_s = 9\n[scrub]\nmib_per_s = 8\n").unwrap();
    let mut environment = Environment::new([(OsString::from("TREFOIL_LOG_SLOW_MS"), OsString::from("70"))]);
    environment.set_flag("node", "peer_address", "127.0.0.1:9451".into());
    let sources = Sources::read(Some(&file), environment).unwrap();
    let (config, _) = sources.load().unwrap();
    let cluster = [("hints.mib_per_s", "3"), ("hints.window_s", "1"), ("log.level", "loud"), ("later.setting", "1")];
    let cluster = BTreeMap::from(cluster.map(|(name, value)| (name.to_owned(), value.to_owned())));
    let values = sources.catalog(&config).effective(&cluster);
    let cache = format!("{} derived ", config.storage.cache_mib);
    for (name, expected) in [
        ("hints.window_s", "10800 default "),
        ("log.level", "info default "),
        ("node.console", "true default "),
        ("storage.disk_access_mode", "standard default "),
        ("storage.cache_mib", cache.as_str()),
        ("auth.required", "false derived "),
        ("scrub.mib_per_s", "4 file "),
        ("backup.prefix", "a file "),
        ("hints.kept_s", "9 file joined.toml"),
        ("log.slow_ms", "70 environment TREFOIL_LOG_SLOW_MS"),
        ("node.peer_address", "127.0.0.1:9451 flag --peer-address"),
        ("hints.mib_per_s", "3 cluster "),
    ] {
        let found = &values[name];
        assert_eq!(format!("{} {} {}", found.value, found.source, found.origin), expected, "{name}");
    }
    assert!(!values.contains_key("later.setting"));
}

#[test]
fn a_change_is_checked_and_a_refusal_says_what_to_do() {
    let catalog = parse(LEAST).unwrap().catalog();
    assert_eq!(catalog.check("compaction.mib_per_s", "+016"), Ok("16".to_owned()));
    for (name, value, expected) in [
        ("compaction.mib_per_s", "0", "compaction.mib_per_s = \"0\": must be a whole number from 1 to 1048576"),
        ("guardrails.value_kib_max", "8\n", "guardrails.value_kib_max = \"8\\n\": must be a whole number"),
        ("log.level", "loud", "must be one of error, warn, info, debug, trace"),
        ("storage.cache_mib", "64", "or as TREFOILD_STORAGE_CACHE_MIB, then restart"),
        ("cluster.vnodes", "8", "cluster.vnodes is fixed"),
        ("replication.link_compression", "on", "must be one of auto, always, regions, off"),
        ("compaction.typo", "1", "\"compaction.typo\" is not a live setting"),
    ] {
        let refusal = catalog.check(name, value).unwrap_err();
        assert!(refusal.contains(expected), "{refusal}");
    }
    assert!(catalog.check(&"x".repeat(9_000), "1").unwrap_err().len() < 200);
    let mut guardrails = catalog.values.keys().filter(|name| name.starts_with("guardrails."));
    assert!(guardrails.all(|name| catalog.live.contains_key(name)), "every guardrail is live");
}

#[test]
fn a_warning_limit_cannot_be_set_above_its_maximum() {
    const WARN: &str = "guardrails.tombstones_warn";
    const MAX: &str = "guardrails.tombstones_max";
    let catalog = parse(LEAST).unwrap().catalog();
    let cluster = BTreeMap::from([(MAX.to_owned(), "500000".to_owned())]);
    let check = |changes: &[(&str, Option<&str>)]| {
        let changes: BTreeMap<String, Option<String>> =
            changes.iter().map(|(name, value)| ((*name).to_owned(), value.map(str::to_owned))).collect();
        catalog.check_warnings(&cluster, &changes)
    };
    assert_eq!(check(&[(WARN, Some("500000"))]), Ok(()));
    assert_eq!(check(&[(WARN, Some("500001")), (MAX, Some("600000"))]), Ok(()));
    assert_eq!(check(&[(WARN, None), (MAX, Some("1"))]), Ok(()));
    assert!(check(&[(WARN, Some("500001"))]).unwrap_err().contains("tombstones_max = 500000"));
    assert!(check(&[(WARN, Some("100001")), (MAX, None)]).unwrap_err().contains("tombstones_max = 100000"));
}
