//! The host's memory, and the sizes that follow from it.

use std::path::Path;

use super::{LEAST, message, parse};
use crate::config::host::{Host, memory};
use crate::config::{Config, Environment};

const MEMINFO: (&str, &str) = ("/proc/meminfo", "MemTotal:       16777216 kB\nMemFree:  1 kB\n");
const V2: (&str, &str) = (
    "/proc/self/mountinfo",
    "22 1 8:1 / / rw - ext4 /dev/sda1 rw\n30 22 0:26 / /sys/fs/cgroup rw shared:4 - cgroup2 cgroup2 rw,nsdelegate\n",
);
const GIB: &str = "1073741824\n";
const TWO_GIB: &str = "2147483648\n";

fn memory_with(files: &[(&str, &str)]) -> Option<(u64, &'static str)> {
    memory(&|path: &Path| files.iter().find(|(name, _)| Path::new(name) == path).map(|(_, text)| (*text).to_owned()))
}

#[test]
fn the_lowest_limit_of_a_version_2_group_and_its_ancestors_counts() {
    let own = "/sys/fs/cgroup/a/b/memory.max";
    let limited = |first: (&str, &str), second: (&str, &str)| {
        memory_with(&[MEMINFO, V2, ("/proc/self/cgroup", "0::/a/b\n"), first, second])
    };
    assert_eq!(limited((own, "max\n"), ("/sys/fs/cgroup/a/memory.max", GIB)), Some((1_024, "cgroup")));
    assert_eq!(limited((own, GIB), ("/sys/fs/cgroup/a/memory.max", TWO_GIB)), Some((1_024, "cgroup")));
    assert_eq!(limited((own, TWO_GIB), ("/sys/fs/cgroup/a/b/memory.high", GIB)), Some((1_024, "cgroup")));
    // Neither a sibling nor a file above the mount point counts, and no odd text does.
    for odd in ["max\n", "", "\n", "0\n", "-1\n", "1G\n", "99999999999999999999999\n", "68719476736\n"] {
        for other in ["/sys/fs/cgroup/a/c/memory.max", "/sys/fs/memory.max"] {
            assert_eq!(limited((own, odd), (other, GIB)), Some((16_384, "machine")), "{odd:?}");
        }
    }
    // In a container the own group is the root, or lies outside of what is mounted.
    for group in ["0::/\n", "0::/../../a\n"] {
        let files = [MEMINFO, V2, ("/proc/self/cgroup", group), ("/sys/fs/cgroup/memory.max", GIB)];
        assert_eq!(memory_with(&files), Some((1_024, "cgroup")), "{group}");
    }
}

#[test]
fn a_version_1_group_is_found_by_its_controller_and_its_mount() {
    let groups = ("/proc/self/cgroup", "5:cpu,cpuacct:/other\n4:memory:/docker/x/inner\n0::/\n");
    let mounts = (
        "/proc/self/mountinfo",
        "37 36 0:33 / /cg/cpu rw - cgroup cgroup rw,cpu,cpuacct\n\
         40 36 0:36 /docker/x /cg/my\\040memory rw - cgroup cgroup rw,memory\n\
         46 36 0:42 / /cg/unified rw - cgroup2 cgroup2 rw\n",
    );
    let unlimited = ("/cg/my memory/inner/memory.limit_in_bytes", "9223372036854771712\n");
    for (file, expected) in [
        (("/cg/cpu/memory.limit_in_bytes", GIB), None),
        (("/cg/my memory/memory.limit_in_bytes", GIB), Some((1_024, "cgroup"))),
        (("/cg/my memory/inner/memory.stat", "rss 1\nhierarchical_memory_limit 2147483648\n"), Some((2_048, "cgroup"))),
    ] {
        assert_eq!(memory_with(&[groups, mounts, unlimited, file]), expected, "{file:?}");
    }
}

#[test]
fn missing_and_garbled_files_set_no_limit() {
    assert_eq!(memory_with(&[]), None);
    assert_eq!(memory_with(&[("/proc/meminfo", "MemTotal: lots\n")]), None);
    for garbled in ["", ":", " - ", "1 - cgroup2", "1 2 3 4 5 - cgroup", "0::\u{0}"] {
        for (groups, mounts) in [(garbled, V2.1), ("0::/\n", garbled)] {
            let files = [MEMINFO, ("/proc/self/cgroup", groups), ("/proc/self/mountinfo", mounts)];
            assert_eq!(memory_with(&files), Some((16_384, "machine")), "{garbled:?}");
        }
    }
}

#[test]
fn this_host_is_measured_before_the_data_directory_exists() {
    let host = Host::measure(Path::new("does/not/exist"));
    assert!(host.cores > 0 && host.disk_mib.is_some(), "{host:?}");
    assert_eq!(host.memory.is_some(), cfg!(target_os = "linux"));
}

fn host(gib: u64, cores: u64, disk_gib: u64) -> Host {
    Host { memory: Some((gib << 10, "machine")), cores, disk_mib: Some(disk_gib << 10) }
}

/// The least file and `lines`, as a node on `host` reads it.
fn on(host: Host, lines: &str) -> Config {
    let environment = Environment::default().on_host(move |_| host);
    Config::parse_with(&format!("{LEAST}{lines}"), Path::new("/base"), &environment).unwrap().0
}

/// The columns of the table in `docs/sizing.md`.
fn sizes(config: &Config) -> [u64; 7] {
    let Config { storage, limits, node, compaction, .. } = config;
    [
        storage.memtable_mib,
        storage.cache_mib,
        limits.request_mib_in_flight,
        node.runtimes as u64,
        compaction.threads,
        compaction.mib_per_s,
        storage.log_kept_mib,
    ]
}

#[test]
fn the_manual_shows_the_sizes_that_hosts_get() {
    let page = include_str!("../../../../docs/sizing.md");
    for (name, config) in [
        ("`memory_mib = 512`, 2 cores", on(host(24, 2, 100), "[storage]\nmemory_mib = 512\n")),
        ("4 GiB, 2 cores, 100 GiB", on(host(4, 2, 100), "")),
        ("32 GiB, 8 cores, 2 TiB", on(host(32, 8, 2 << 10), "")),
        ("256 GiB, 64 cores, 8 TiB", on(host(256, 64, 8 << 10), "")),
    ] {
        let row = format!("| {name} | {} |\n", sizes(&config).map(|size| size.to_string()).join(" | "));
        assert!(page.contains(&row), "docs/sizing.md lacks {row}");
    }
}

#[test]
fn a_container_without_room_for_the_peak_is_warned_of() {
    let warning =
        |mib: u64, lines: &str| on(Host { memory: Some((mib, "cgroup")), ..host(1, 2, 100) }, lines).memory_warning();
    assert_eq!((warning(640, ""), warning(1_024, "")), (None, None));
    assert!(warning(600, "").is_some_and(|text| text.contains("can need 640 MiB") && text.contains("give it 1024")));
    assert!(warning(1_024, "[storage]\nmemory_mib = 1000\n").is_some());
    assert!(warning(1_024, "[storage]\ncache_mib = 800\n").is_some());
}

#[test]
fn the_rates_of_background_work_follow_the_cores_unless_they_are_set() {
    let rates = |cores: u64, lines: &str| {
        let config = on(host(256, cores, 100), &format!("{lines}[backup]\nregion = 'r'\nbucket = 'backups'\n"));
        let Config { streaming, backup, repair, replication, .. } = config;
        [streaming.mib_per_s, backup.unwrap().mib_per_s, repair.disk_mib_per_s, replication.fetch_mib_per_s]
    };
    let page = include_str!("../../../../docs/sizing.md");
    for (name, cores) in [("up to 4", 2), ("up to 4", 4), ("8", 8), ("32 or more", 32), ("32 or more", 64)] {
        let row = format!("| {name} | {} |\n", rates(cores, "").map(|rate| rate.to_string()).join(" | "));
        assert!(page.contains(&row), "docs/sizing.md lacks {row}");
    }
    assert_eq!(rates(8, "[streaming]\nmib_per_s = 128\n"), [128, 128, 128, 32]);
}

#[test]
fn derived_sizes_fit_every_budget_and_are_valid_settings() {
    for budget in (512_u64..2_048).step_by(97).chain([4_096, 65_536, 1 << 22]) {
        for (cores, backup) in [(1, ""), (4, "[backup]\nregion = 'r'\nbucket = 'backups'\n"), (256, "")] {
            let config = on(host(1, cores, 1 << 20), &format!("[storage]\nmemory_mib = {budget}\n{backup}"));
            assert!(config.planned_mib() <= budget, "{budget} MiB, {cores} cores: {:?}", sizes(&config));
            assert!(config.planned_mib() + 8 >= budget.min(1 << 20), "{budget} MiB are not used");
            let frozen = Config { sizing: Default::default(), ..config.clone() };
            assert_eq!(sizes(&parse(&frozen.to_toml()).unwrap()), sizes(&config));
        }
    }
}

#[test]
fn sizes_that_are_set_are_kept_and_the_others_share_the_rest() {
    let lines = "runtimes = 3\n[storage]\nmemory_mib = 2048\nmemtable_mib = 1000\nlog_kept_mib = 0\n\
                 [compaction]\nthreads = 1\nmib_per_s = 5\n";
    assert_eq!(sizes(&on(host(64, 16, 4 << 10), lines)), [1_000, 248, 30, 3, 1, 5, 0]);
    // Settings that were made without a budget may exceed the default one.
    let large = on(host(64, 16, 100), "[storage]\ncache_mib = 56000\n");
    assert_eq!(sizes(&large)[..3], [512, 56_000, 128]);
    let variable = Environment::new([("TREFOIL_STORAGE_CACHE_MIB".into(), "9".into())]).on_host(|_| host(64, 16, 100));
    assert_eq!(Config::parse_with(LEAST, Path::new(""), &variable).unwrap().0.storage.cache_mib, 9);
}

#[test]
fn a_budget_that_cannot_hold_the_other_settings_is_refused() {
    let lines = "runtimes = 1\n[storage]\nmemory_mib = 512\ncache_mib = 512\n[compaction]\nthreads = 2\n";
    let found = message(&format!("{LEAST}{lines}"));
    assert!(found.starts_with("storage.memory_mib = 512: the other settings need 1008 MiB; raise it"), "{found}");
    let found = message(&format!("{LEAST}[storage]\nmemory_mib = 0\n"));
    assert!(found.starts_with("storage.memory_mib = 0: must be a whole number from 512"), "{found}");
}

#[test]
fn without_a_budget_or_a_known_memory_the_fixed_defaults_stay() {
    for config in [parse(LEAST).unwrap(), on(Host { memory: None, ..host(1, 64, 1) }, "")] {
        assert_eq!(sizes(&config)[..3], [256; 3]);
        assert!(!config.to_toml().contains("\nmemory_mib"), "the budget stays unset");
    }
}

#[test]
fn derived_sizes_are_neither_written_nor_passed_to_joining_nodes() {
    let large = on(host(256, 64, 8 << 10), "");
    assert_eq!(parse(&large.to_toml()).unwrap(), parse(LEAST).unwrap());
    assert!(!large.shared_settings().contains("request_mib_in_flight"));

    let set = parse(&format!("{LEAST}[storage]\nmemory_mib = 700\n[limits]\nrequest_mib_in_flight = 21\n")).unwrap();
    assert_eq!(parse(&set.to_toml()).unwrap(), set);
    let shared = set.shared_settings();
    assert!(shared.contains("request_mib_in_flight = 21") && !shared.contains("memory_mib"), "{shared}");
}

#[test]
fn drill_settings_reach_joining_nodes() {
    let config =
        parse(&format!("{LEAST}[backup]\nregion = \"eu-west-1\"\nbucket = \"backups\"\ndrill_every_h = 0\n")).unwrap();
    assert_eq!(parse(&config.to_toml()).unwrap(), config);
    let shared = config.shared_settings();
    assert!(shared.contains("drill_every_h = 0") && shared.contains("drill_disk_mib"), "{shared}");
}

#[test]
fn the_upload_setting_is_checked_and_reaches_joining_nodes() {
    let file = |line: &str| parse(&format!("{LEAST}[backup]\nregion = \"eu-west-1\"\nbucket = \"backups\"\n{line}\n"));
    assert!(file("").unwrap().shared_settings().contains("upload = \"auto\""));
    for line in ["upload = \"all\"", "upload = \"one-zone\""] {
        let config = file(line).unwrap();
        assert_eq!(parse(&config.to_toml()).unwrap(), config);
        assert!(config.shared_settings().contains(line), "{line}");
    }
    assert!(file("upload = \"some\"").unwrap_err().to_string().contains("must be one of \"auto\""));
}

#[test]
fn the_archive_interval_is_left_to_the_cluster_unless_it_is_set() {
    for (line, source) in [("", "derived"), ("log_every_s = 60", "file")] {
        let config = parse(&format!("{LEAST}[backup]\nregion = 'r'\nbucket = 'backups'\n{line}\n")).unwrap();
        assert_eq!(parse(&config.to_toml()).unwrap(), config);
        assert_eq!(config.shared_settings().contains("log_every_s"), !line.is_empty());
        let shown = config.catalog().values["backup.log_every_s"].clone();
        assert_eq!((shown.value.as_str(), shown.source.as_str()), ("60", source));
    }
}
