//! Parses and checks a settings file, producing a [`Config`].

use std::path::{Path, PathBuf};

use toml::{Table, Value};
use tracing::Level;
use trefoil_meta::ring::Zone;
use trefoil_model::VnodeBits;

use super::declared::Declared;
use super::environment::Environment;
use super::joined::Sources;
use super::network::{self, NetworkConfig};
use super::section::Section;
use super::settings::{self, runtimes};
use super::sizing::{self, Sizing};
use super::{
    ClusterConfig, Config, ConfigError, LimitsConfig, LogConfig, LogFormat, MemberConfig, NodeConfig, Problem,
    StorageConfig, auth, backup, tls,
};

/// Longest name of a cluster, region or zone.
const NAME_CHARS_MAX: usize = 64;

const NAME: &str = "a name of 1 to 64 letters, digits, '-', '_' and '.'";
const MEMBERS: &str = "a list of { address = \"127.0.0.1:9441\", region = \"local\", zone = \"a\" }, one for each \
                       initial node of the cluster";

/// Stands for the file in errors if there is none.
pub(super) const NO_FILE: &str = "the environment (no --config was given)";

impl Config {
    /// Reads and checks a file, ignoring the environment and the host's memory: sizes that are not set follow
    /// `storage.memory_mib` or have fixed defaults. A relative `node.data_dir` is taken from the directory of the file.
    pub fn load(file: &Path) -> Result<Config, ConfigError> {
        Sources::read(Some(file), Environment::default())?.load().map(|(config, _)| config)
    }

    /// Checks the text of a file; a relative `node.data_dir` is taken from `base`.
    pub fn parse(text: &str, base: &Path) -> Result<Config, Problem> {
        Config::parse_with(text, base, &Environment::default()).map(|(config, _)| config)
    }

    pub(super) fn parse_with(
        text: &str,
        base: &Path,
        environment: &Environment,
    ) -> Result<(Config, Vec<String>), Problem> {
        Config::from_table(parse_table(text)?, base, environment, false)
    }

    /// Builds the configuration, and also returns the names of the variables that it used. A node that `has_joined`
    /// needs no initial members.
    pub(super) fn from_table(
        table: Table,
        base: &Path,
        environment: &Environment,
        has_joined: bool,
    ) -> Result<(Config, Vec<String>), Problem> {
        let unset = sizing::unset(&table, environment);
        let mut memory_mib = None;
        let mut root = Section::root(table, environment.clone());
        let mut network = NetworkConfig::default();
        let cluster = cluster(root.section("cluster")?, &mut network, has_joined)?;
        let node = node(root.section("node")?, base, &mut network)?;

        let mut config = Config {
            cluster,
            node,
            network,
            tls: root.has("tls").then(|| tls::load(root.section("tls")?, base)).transpose()?,
            storage: storage(root.section("storage")?, &mut memory_mib)?,
            sizing: Sizing::default(),
            compaction: Declared::load(&mut root)?,
            scrub: Declared::load(&mut root)?,
            replication: Declared::load(&mut root)?,
            repair: Declared::load(&mut root)?,
            topology: Declared::load(&mut root)?,
            streaming: Declared::load(&mut root)?,
            snapshots: Declared::load(&mut root)?,
            hints: Declared::load(&mut root)?,
            backup: root.has("backup").then(|| backup::load(root.section("backup")?)).transpose()?,
            limits: limits(root.section("limits")?)?,
            guardrails: Declared::load(&mut root)?,
            auth: auth::load(root.section("auth")?, base)?,
            log: log(root.section("log")?)?,
        };

        let used = environment.taken(root.unused_environment());
        root.end()?;
        auth::check(&config)?;

        let host = environment.host(&config.node.data_dir);
        config.fit(memory_mib, host, &unset)?;
        Ok((config, used))
    }
}

pub(super) fn parse_table(text: &str) -> Result<Table, Problem> {
    text.parse().map_err(|error: toml::de::Error| {
        let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or("");
        let reason = error.message().lines().collect::<Vec<_>>().join(", ");
        Problem::Syntax { line: before.matches('\n').count() + 1, reason }
    })
}

fn is_name(text: &str) -> bool {
    let possible = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    !text.is_empty() && text.len() <= NAME_CHARS_MAX && text.chars().all(possible)
}

fn zone(section: &mut Section) -> Result<Zone, Problem> {
    Ok(Zone { region: section.text("region", NAME, is_name)?, name: section.text("zone", NAME, is_name)? })
}

fn cluster(mut section: Section, network: &mut NetworkConfig, has_joined: bool) -> Result<ClusterConfig, Problem> {
    let name = section.text("name", NAME, is_name)?;
    let mut cluster = ClusterConfig { name, vnodes: vnodes(&mut section)?, initial_members: Vec::new() };

    let is_listed = !has_joined || section.has("initial_members");
    for mut item in if is_listed { section.tables("initial_members", MEMBERS)? } else { Vec::new() } {
        let address = network::member(&mut item, &cluster, network)?;
        cluster.initial_members.push(MemberConfig { address, zone: zone(&mut item)? });
        if item.flag("witness", false)? && network.witness.replace(cluster.initial_members.len() - 1).is_some() {
            return Err(item.wrong("witness", &Value::Boolean(true), "only one member can be the witness".to_owned()));
        }
        item.end()?;
    }

    if let Some(Zone { region, .. }) = network.witness.map(|index| &cluster.initial_members[index].zone) {
        let (inside, outside): (Vec<_>, Vec<_>) =
            cluster.initial_members.iter().partition(|member| member.zone.region == *region);
        if inside.len() > 1 || outside.is_empty() {
            let reason = "the witness must be alone in its region, and the nodes with data in other regions".to_owned();
            return Err(section.wrong("initial_members", &Value::String(region.clone()), reason));
        }
    }
    if is_listed && cluster.initial_members.is_empty() {
        return Err(section.wrong("initial_members", &Value::Array(Vec::new()), format!("must be {MEMBERS}")));
    }

    network.seeds = network::seeds(&mut section)?;
    section.end()?;
    Ok(cluster)
}

fn vnodes(section: &mut Section) -> Result<VnodeBits, Problem> {
    let Some(value) = section.take("vnodes") else { return Ok(VnodeBits::DEFAULT) };
    let count = value.as_integer().and_then(|value| u32::try_from(value).ok());
    let count = count.filter(|count| count.is_power_of_two());
    let bits = count.and_then(|count| u8::try_from(count.trailing_zeros()).ok()).and_then(VnodeBits::new);
    bits.ok_or_else(|| {
        section.wrong("vnodes", &value, format!("must be a power of two from 1 to {}", 1u32 << VnodeBits::MAX))
    })
}

fn node(mut section: Section, base: &Path, network: &mut NetworkConfig) -> Result<NodeConfig, Problem> {
    let data_dir = section.text("data_dir", "the directory for the node's data", |text| !text.is_empty())?;
    let zone = zone(&mut section)?;
    let [client_address, peer_address, http_address] = network::ports(&mut section, network)?;
    let runtimes = section.number(&runtimes())? as usize;
    section.end()?;
    let data_dir = base.join(PathBuf::from(data_dir));
    Ok(NodeConfig { data_dir, zone, client_address, peer_address, http_address, runtimes })
}

fn storage(mut section: Section, memory_mib: &mut Option<u64>) -> Result<StorageConfig, Problem> {
    *memory_mib = Some(section.number(&settings::MEMORY_MIB)?).filter(|mib| *mib > 0);
    let config = StorageConfig::read(&mut section)?;
    section.end()?;
    Ok(config)
}

fn limits(mut section: Section) -> Result<LimitsConfig, Problem> {
    let config = LimitsConfig::read(&mut section)?;
    if config.timeout_default_ms > config.timeout_max_ms {
        let value = Value::Integer(config.timeout_default_ms as i64);
        let reason = format!("must not be more than timeout_max_ms = {}", config.timeout_max_ms);
        return Err(section.wrong("timeout_default_ms", &value, reason));
    }

    section.end()?;
    Ok(config)
}

fn log(mut section: Section) -> Result<LogConfig, Problem> {
    let levels = [
        ("error", Level::ERROR),
        ("warn", Level::WARN),
        ("info", Level::INFO),
        ("debug", Level::DEBUG),
        ("trace", Level::TRACE),
    ];
    let formats = [("text", LogFormat::Text), ("json", LogFormat::Json)];
    let default = LogConfig::default();

    let config = LogConfig {
        level: section.word("level", &levels, default.level)?,
        format: section.word("format", &formats, default.format)?,
        slow_ms: section.number(&settings::SLOW_MS)?,
    };
    section.end()?;
    Ok(config)
}
