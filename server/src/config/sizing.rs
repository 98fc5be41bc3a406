//! Derives the sizes that are not set from one memory budget, the cores and the disk. `docs/sizing.md` has the rules.
//!
//! ```text
//!   budget ─┬─ fixed: the process, its threads, the queues of the commit log and of hints, backup transfers
//!           └─ the rest ─┬─ 1/4 for the allocator, and for what grows with files, vnodes and the retained log
//!                        └─ 3/4: the sizes that are set; what they leave goes 1:1:2 to requests, memtables and cache
//! ```
//!
//! **Invariant:** a derived value is never written as a setting, so it follows the host at every start.

use std::collections::BTreeMap;

use toml::Table;

use super::environment::Environment;
use super::host::Host;
use super::settings::{MEMORY_MIB, Number};
use super::write::{commented_line, line};
use super::{Config, LimitsConfig, Problem, StorageConfig};
use crate::replica::LOG_QUEUE_BYTES_MAX;

/// The program, the metadata and the connections of a small cluster.
const PROCESS_MIB: u64 = 48;

/// A request thread with its readers, or a flush or compaction with its read buffers and the filter that it builds.
const THREAD_MIB: u64 = 16;

/// One concurrent transfer of a backup.
const TRANSFER_MIB: u64 = 4;

/// Requests take this many times their limit, which counts no copies.
const REQUEST_COPIES: u64 = 4;

/// The memory that each used core needs. A small budget uses fewer cores, because every thread needs memory.
const CORE_MIB: u64 = 128;

/// The compaction rate for each default thread.
const COMPACTION_MIB_PER_S: u64 = 32;

/// A start after a crash replays up to twice the memtables' size, and a stop flushes them.
const MEMTABLE_MIB_MAX: u64 = 2 << 10;

/// The largest default for requests in flight. With more memory, requests would only wait longer.
const REQUEST_MIB_MAX: u64 = 1 << 10;

/// Without `memory_mib`, the sizes that are set may exceed the budget. The others then still share up to this much.
const SHARED_MIB_MIN: u64 = 1 << 10;

/// The retained log takes this fraction of the disk. The IDs in its segments stay in memory, about a 250th of their
/// size, so it is also held to a multiple of the budget.
const LOG_KEPT_DISK_DIVISOR: u64 = 50;
const LOG_KEPT_PER_BUDGET: u64 = 4;
const LOG_KEPT_MIB_MAX: u64 = 64 << 10;

/// The settings that can be derived, with their sections. No two have the same name.
const DERIVED: [(&str, &str); 7] = [
    ("node", "runtimes"),
    ("storage", "log_kept_mib"),
    ("storage", "memtable_mib"),
    ("storage", "cache_mib"),
    ("compaction", "threads"),
    ("compaction", "mib_per_s"),
    ("limits", "request_mib_in_flight"),
];

/// The rates of background work whose defaults are for [`RATE_CORES`] cores, and grow in proportion on a larger host.
const RATES: [&str; 4] =
    ["streaming.mib_per_s", "backup.mib_per_s", "repair.disk_mib_per_s", "replication.fetch_mib_per_s"];
const RATE_CORES: u64 = 4;

/// More cores than this seldom come with a faster network or disk.
const RATE_CORES_MAX: u64 = 32;

/// The memory budget, and which sizes were derived.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Sizing {
    /// `storage.memory_mib`, or `None` if it is not set. Parsing applies it; changing it afterwards changes no size.
    pub memory_mib: Option<u64>,
    /// The host that the sizes were derived from.
    host: Option<Host>,
    /// The settings that were not given, and their values.
    derived: Vec<(&'static str, u64)>,
}

impl Sizing {
    /// The setting, or else half of the host's memory. The other half is left to the kernel's page cache.
    fn budget_mib(&self) -> Option<u64> {
        let (host_mib, _) = self.host.and_then(|host| host.memory).unzip();
        self.memory_mib.or(host_mib.map(|mib| (mib / 2).max(MEMORY_MIB.min)))
    }

    /// Sets `setting` to `value` if it is among the `unset` ones.
    fn derive(&mut self, unset: &[&str], key: &'static str, setting: &mut u64, value: u64) {
        if unset.contains(&key) {
            *setting = value;
            self.derived.push((key, value));
        }
    }

    /// The derived values, by the full name of their setting.
    pub(super) fn derived_values(&self) -> BTreeMap<String, String> {
        let mut values = BTreeMap::new();
        for (section, key) in DERIVED {
            let found = self.derived.iter().find(|(name, _)| *name == key);
            values.extend(found.map(|(_, value)| (format!("{section}.{key}"), value.to_string())));
        }
        let rates = self.derived.iter().filter(|(name, _)| RATES.contains(name));
        values.extend(rates.map(|(name, value)| ((*name).to_owned(), value.to_string())));
        let budget = self.budget_mib().filter(|_| self.memory_mib.is_none());
        values.extend(budget.map(|mib| ("storage.memory_mib".to_owned(), mib.to_string())));
        values
    }

    /// Whether the setting is one of the [`DERIVED`].
    pub(super) fn derives(section: &'static str, key: &'static str) -> bool {
        DERIVED.contains(&(section, key))
    }

    /// The lines of a setting whose help describes its default. A derived value is commented out.
    pub(super) fn line(&self, number: &Number, value: u64) -> String {
        let number = Number { default: 0, ..*number };
        if self.derived.contains(&(number.key, value)) { commented_line(&number, value) } else { line(&number, value) }
    }

    /// Like `line`, for any other setting of `section`. Only the [`RATES`] can be derived.
    pub(super) fn rate_line(&self, section: &str, number: &Number, value: u64) -> String {
        let name = format!("{section}.{}", number.key);
        let is_derived = self.derived.contains(&(name.as_str(), value));
        if is_derived { commented_line(number, value) } else { line(number, value) }
    }
}

/// The settings that can be derived, and that neither the file nor a variable gives.
pub(super) fn unset(table: &Table, environment: &Environment) -> Vec<&'static str> {
    let is_given = |section: &str, key: &str| {
        table.get(section).is_some_and(|section| section.get(key).is_some()) || environment.get(section, key).is_some()
    };
    let sizes = DERIVED.into_iter().filter(|(section, key)| !is_given(section, key)).map(|(_, key)| key);
    let rates =
        RATES.into_iter().filter(|name| name.split_once('.').is_some_and(|(section, key)| !is_given(section, key)));
    sizes.chain(rates).collect()
}

impl Config {
    /// Derives the `unset` sizes. Without a budget they keep their fixed defaults.
    pub(super) fn fit(&mut self, memory_mib: Option<u64>, host: Option<Host>, unset: &[&str]) -> Result<(), Problem> {
        let host = host.or_else(|| memory_mib.map(|_| Host::of_cores()));
        self.sizing = Sizing { memory_mib, host, derived: Vec::new() };
        let (Some(host), Some(budget)) = (host, self.sizing.budget_mib()) else { return Ok(()) };

        self.derive_threads(unset, host.cores.min(budget / CORE_MIB));
        self.derive_rates(unset, host.cores.min(budget / CORE_MIB));
        self.derive_memory(unset, budget);

        let of_disk = host.disk_mib.map_or(0, |mib| mib / LOG_KEPT_DISK_DIVISOR);
        let kept = of_disk.min(budget * LOG_KEPT_PER_BUDGET).min(LOG_KEPT_MIB_MAX).max(self.storage.log_kept_mib);
        self.sizing.derive(unset, "log_kept_mib", &mut self.storage.log_kept_mib, kept);

        if memory_mib.is_none() || self.planned_mib() <= budget {
            return Ok(());
        }
        let reason = format!(
            "the other settings need {} MiB; raise it, or lower or remove storage.memtable_mib, storage.cache_mib, \
             limits.request_mib_in_flight, hints.queue_mib, node.runtimes or compaction.threads",
            self.planned_mib()
        );
        Err(Problem::Value { setting: "storage.memory_mib".to_owned(), value: budget.to_string(), reason })
    }

    fn derive_threads(&mut self, unset: &[&str], cores: u64) {
        let mut runtimes = self.node.runtimes as u64;
        self.sizing.derive(unset, "runtimes", &mut runtimes, (cores / 2).clamp(1, 64));
        self.node.runtimes = runtimes as usize;

        // At least two, since one can be busy with a large compaction for long.
        let threads = (cores / 2).clamp(2, 16);
        self.sizing.derive(unset, "threads", &mut self.compaction.threads, threads);
        self.sizing.derive(unset, "mib_per_s", &mut self.compaction.mib_per_s, threads * COMPACTION_MIB_PER_S);
    }

    /// The pacer protects requests, so these limits only need to leave room on the disk and the network.
    fn derive_rates(&mut self, unset: &[&str], cores: u64) {
        let settings = [
            Some(&mut self.streaming.mib_per_s),
            self.backup.as_mut().map(|backup| &mut backup.mib_per_s),
            Some(&mut self.repair.disk_mib_per_s),
            Some(&mut self.replication.fetch_mib_per_s),
        ];
        for (name, setting) in RATES.into_iter().zip(settings) {
            if let Some(setting) = setting.filter(|_| cores > RATE_CORES) {
                let value = *setting * cores.min(RATE_CORES_MAX) / RATE_CORES;
                self.sizing.derive(unset, name, setting, value);
            }
        }
    }

    fn derive_memory(&mut self, unset: &[&str], budget: u64) {
        let usable = budget.saturating_sub(self.fixed_mib()) / 4 * 3;
        let requests = LimitsConfig::request_mib_in_flight();
        // Each size with its cost per MiB, its weight and its largest default.
        let sizes = [
            (requests, &mut self.limits.request_mib_in_flight, REQUEST_COPIES, 1_u64, REQUEST_MIB_MAX),
            (StorageConfig::memtable_mib(), &mut self.storage.memtable_mib, 1, 1, MEMTABLE_MIB_MAX),
            (StorageConfig::cache_mib(), &mut self.storage.cache_mib, 1, 2, StorageConfig::cache_mib().max),
        ];

        let mut left = usable;
        let mut weights = 0_u64;
        let mut open = Vec::new();
        for (number, setting, cost, weight, most) in sizes {
            if unset.contains(&number.key) {
                weights += weight;
                open.push((number, setting, cost, weight, most));
            } else {
                left = left.saturating_sub(*setting * cost);
            }
        }
        if self.sizing.memory_mib.is_none() {
            left = left.max((usable / 2).min(SHARED_MIB_MIN));
        }

        for (number, setting, cost, weight, most) in open {
            let value = (left * weight / weights / cost).clamp(number.min, most);
            self.sizing.derive(unset, number.key, setting, value);
            left = left.saturating_sub(value * cost);
            weights -= weight;
        }
    }

    /// The memory that does not depend on the three sizes. The extra thread flushes, or compacts an urgent backlog.
    fn fixed_mib(&self) -> u64 {
        let threads = self.node.runtimes as u64 + self.compaction.threads + 1;
        let transfers = self.backup.as_ref().map_or(0, |backup| backup.requests_at_once);
        let queues = (LOG_QUEUE_BYTES_MAX >> 20) as u64 + self.hints.queue_mib;
        PROCESS_MIB + threads * THREAD_MIB + transfers * TRANSFER_MIB + queues
    }

    /// The budget that these settings need.
    pub(super) fn planned_mib(&self) -> u64 {
        let requests = self.limits.request_mib_in_flight * REQUEST_COPIES;
        self.fixed_mib() + (requests + self.storage.memtable_mib + self.storage.cache_mib) * 4 / 3
    }

    /// The budget that the process keeps to. Sizes that are set can raise a default budget.
    pub(crate) fn enforced_mib(&self) -> u64 {
        self.sizing.budget_mib().unwrap_or(0).max(self.planned_mib())
    }

    /// A warning if the host or the container has less memory than the process may use at its peak.
    pub(super) fn memory_warning(&self) -> Option<String> {
        let (host_mib, limit) = self.sizing.host?.memory?;
        let budget_mib = self.enforced_mib();
        let peak_mib = budget_mib + budget_mib / 4;
        (host_mib < peak_mib).then(|| {
            format!(
                "with a budget of {budget_mib} MiB this node can need {peak_mib} MiB of memory, but its {limit} allows \
                 only {host_mib}, so it may be killed under load; give it {} MiB, or see docs/sizing.md",
                2 * budget_mib
            )
        })
    }

    /// Logs the sizes, and what they were derived from.
    pub(crate) fn log_sizes(&self) {
        let Sizing { memory_mib, host, derived } = &self.sizing;
        let (host_mib, host_limit) = host.and_then(|host| host.memory).unzip();
        let budget_from = memory_mib.map(|_| "storage.memory_mib").or(host_limit);
        let is_derived = |key: &str| derived.iter().any(|(name, _)| *name == key);
        let names = DERIVED.into_iter().filter(|(_, key)| is_derived(key));
        let names: Vec<String> = names.map(|(section, key)| format!("{section}.{key}")).collect();
        let planned_mib = self.planned_mib();

        tracing::info!(
            host_mib,
            cores = host.map(|host| host.cores),
            disk_mib = host.and_then(|host| host.disk_mib),
            budget_mib = self.sizing.budget_mib(),
            budget_from,
            planned_mib,
            memtable_mib = self.storage.memtable_mib,
            cache_mib = self.storage.cache_mib,
            request_mib_in_flight = self.limits.request_mib_in_flight,
            log_kept_mib = self.storage.log_kept_mib,
            runtimes = self.node.runtimes,
            compaction_threads = self.compaction.threads,
            compaction_mib_per_s = self.compaction.mib_per_s,
            derived = names.join(", "),
            "sizes"
        );

        if let Some(warning) = self.memory_warning() {
            tracing::warn!("{warning}");
        }
    }
}
