//! The settings of a running node: their values and sources, the cluster settings that override some of them, and the
//! comparison between nodes.
//!
//! ```text
//!   config ─► Catalog ──┬─► admin::control        shows, checks and compares
//!   metadata log ───────┴─► node::live_settings   passes the overrides to the parts that use them
//! ```

mod comparison;
mod logging;
mod risks;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use trefoil_model::cold::CollectMap;
use trefoil_proto::v1::SettingValue;

pub(crate) use comparison::{NodeValues, compare, must_agree};
pub(crate) use logging::{SLOW_MS_DEFAULT, on_log_level, set_logging, slow_us};
pub(crate) use risks::risk;

/// The values of `log.level`.
const LOG_LEVELS: [&str; 5] = ["error", "warn", "info", "debug", "trace"];

/// The settings that bootstrap or joining has fixed.
const FIXED: [&str; 5] = ["cluster.name", "cluster.vnodes", "cluster.initial_members", "node.region", "node.zone"];

/// The maximum number of characters of a caller's text that an error repeats.
const SHOWN_CHARS_MAX: usize = 64;

/// The settings with which a node started, and those that can change while it runs.
#[derive(Debug, Clone, Default)]
pub struct Catalog {
    /// The value of each setting, by name, such as `log.level`.
    pub(crate) values: BTreeMap<String, SettingValue>,
    pub(crate) live: BTreeMap<String, Domain>,
}

/// The valid values of a live setting.
#[derive(Debug, Clone)]
pub(crate) enum Domain {
    Number(RangeInclusive<u64>),
    LogLevel,
    Word(Vec<&'static str>),
}

/// Where a value comes from. Each overrides those before it.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Source {
    Default,
    Derived,
    File,
    Environment,
    Flag,
    Cluster,
}

impl Source {
    /// A value from this source. `origin` names the variable, flag or file, and may be empty.
    pub(crate) fn gives(self, value: String, origin: String) -> SettingValue {
        let source = match self {
            Source::Default => "default",
            Source::Derived => "derived",
            Source::File => "file",
            Source::Environment => "environment",
            Source::Flag => "flag",
            Source::Cluster => "cluster",
        };
        SettingValue { value, source: source.to_owned(), origin, nodes: Vec::new() }
    }
}

impl Catalog {
    /// The canonical form of a new value of a live setting, or why it is refused.
    pub(crate) fn check(&self, name: &str, value: &str) -> Result<String, String> {
        let wrong = |valid: String| format!("{name} = {}: must be {valid}", shown(value));
        match self.domain(name)? {
            Domain::Number(range) => match value.parse::<u64>() {
                Ok(number) if range.contains(&number) => Ok(number.to_string()),
                _ => Err(wrong(format!("a whole number from {} to {}", range.start(), range.end()))),
            },
            Domain::LogLevel if LOG_LEVELS.contains(&value) => Ok(value.to_owned()),
            Domain::LogLevel => Err(wrong(format!("one of {}", LOG_LEVELS.join(", ")))),
            Domain::Word(words) if words.contains(&value) => Ok(value.to_owned()),
            Domain::Word(words) => Err(wrong(format!("one of {}", words.join(", ")))),
        }
    }

    /// The valid values of a live setting. For any other name, the error says what to do instead.
    pub(crate) fn domain(&self, name: &str) -> Result<&Domain, String> {
        self.live.get(name).ok_or_else(|| {
            if FIXED.contains(&name) {
                return format!("{name} is fixed once a node belongs to a cluster; see docs/topology.md");
            }
            if !self.values.contains_key(name) {
                return format!("{} is not a live setting; `trefoil settings` lists the settings", shown(name));
            }
            format!(
                "{name} cannot change while a node runs; set it in each node's file or as TREFOILD_{}, then restart \
                 the nodes one at a time",
                name.replace('.', "_").to_ascii_uppercase()
            )
        })
    }

    /// Refuses a change that sets a `_warn` limit above its `_max` limit, because it would never warn. Lowering a `_max`
    /// limit alone is always allowed. `cluster` has the cluster settings before the change.
    pub(crate) fn check_warnings(
        &self,
        cluster: &BTreeMap<String, String>,
        changes: &BTreeMap<String, Option<String>>,
    ) -> Result<(), String> {
        let mut after = cluster.clone();
        after.retain(|name, _| !changes.contains_key(name));
        after.extend(changes.iter().filter_map(|(name, value)| Some((name.clone(), value.clone()?))));
        let values = self.effective(&after);
        let number = |name: &str| values.get(name)?.value.parse::<u64>().ok();

        for name in changes.keys().filter(|name| after.contains_key(*name)) {
            let Some(max_name) = name.strip_suffix("_warn").map(|stem| format!("{stem}_max")) else { continue };
            if let (Some(warn), Some(max)) = (number(name), number(&max_name))
                && warn > max
            {
                return Err(format!("{name} = {warn}: must not exceed {max_name} = {max}; set both in one command"));
            }
        }
        Ok(())
    }

    /// The cluster settings that this build accepts. Another build may have logged others.
    pub(crate) fn accepted(&self, cluster: &BTreeMap<String, String>) -> BTreeMap<String, String> {
        cluster.iter().filter_map(|(name, value)| Some((name.clone(), self.check(name, value).ok()?))).collect_map()
    }

    /// The values in force under these cluster settings.
    pub(crate) fn effective(&self, cluster: &BTreeMap<String, String>) -> BTreeMap<String, SettingValue> {
        let mut values = self.values.clone();
        for (name, value) in self.accepted(cluster) {
            values.entry(name).and_modify(|own| *own = Source::Cluster.gives(value, String::new()));
        }
        values
    }
}

/// A caller's text, shortened and escaped.
fn shown(text: &str) -> String {
    format!("{:?}", text.chars().take(SHOWN_CHARS_MAX).collect::<String>())
}
