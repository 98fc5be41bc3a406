//! Writes a [`Config`] as TOML with a comment on every setting. Parsing the text on the same host gives the same
//! [`Config`].

use toml::Value;

use super::auth;
use super::declared::Declared;
use super::settings::{self, Number, runtimes};
use super::tls;
use super::{Config, backup, network};

/// Comments are wrapped at this width.
const COMMENT_CHARS_MAX: usize = 120;

/// Shown in a comment if the budget is not set.
const EXAMPLE_MEMORY_MIB: u64 = 2_048;

impl Config {
    /// Formats the configuration as the text of a settings file.
    pub fn to_toml(&self) -> String {
        [
            self.cluster_text(),
            self.node_text(),
            self.tls.as_ref().map_or_else(tls::absent_text, tls::text),
            self.storage_text(),
            self.compaction.text(&self.sizing),
            self.scrub.text(&self.sizing),
            self.replication.text(&self.sizing),
            self.repair.text(&self.sizing),
            self.topology.text(&self.sizing),
            self.streaming.text(&self.sizing),
            self.snapshots.text(&self.sizing),
            self.hints.text(&self.sizing),
            self.backup.as_ref().map_or_else(backup::absent_text, |config| backup::text(config, &self.sizing)),
            self.limits.text(&self.sizing),
            self.guardrails.text(&self.sizing),
            auth::text(&self.auth),
            self.log_text(),
        ]
        .join("\n")
    }

    /// The sections that a node which joins does not get from its cluster, except `[tls]`.
    pub(crate) fn to_local_toml(&self) -> String {
        let compaction = self.compaction.text(&self.sizing);
        [self.node_text(), self.storage_text(), compaction, self.log_text()].join("\n")
    }

    fn cluster_text(&self) -> String {
        let mut text = format!(
            "[cluster]\n\
             # Required. Up to 64 letters, digits, '-', '_' and '.', like the names of regions and zones.\n\
             name = {}\n\
             # Token ranges in the ring, fixed at bootstrap (a power of two from 1 to 65536, default 1024).\n\
             vnodes = {}\n\
             # Required. The same list, in the same order, on every node; `address` is the node's peer_address.\n\
             # After bootstrap these addresses serve only as seeds. One member, alone in its region, may have\n\
             # `witness = true`: it votes on metadata and holds no data.\n\
             initial_members = [\n",
            quoted(&self.cluster.name),
            self.cluster.vnodes.count()
        );

        let members = self.cluster.initial_members.iter().zip(self.network.member_addresses(&self.cluster));
        for (index, (member, address)) in members.enumerate() {
            text += &format!(
                "  {{ address = \"{}\", region = {}, zone = {}{} }},\n",
                address,
                quoted(&member.zone.region),
                quoted(&member.zone.name),
                if self.network.witness == Some(index) { ", witness = true" } else { "" }
            );
        }

        format!(
            "{text}]\n\
             # Further peer addresses at which to ask for the addresses of nodes that have moved (default: none).\n\
             seeds = {}\n",
            Value::from(self.network.seeds.clone())
        )
    }

    fn node_text(&self) -> String {
        let node = &self.node;
        format!(
            "[node]\n\
             # Required. A relative path starts at the directory of this file.\n\
             data_dir = {}\n\
             # Required. The node's region and availability zone (Cassandra's datacenter and rack).\n\
             region = {}\n\
             zone = {}\n\
             {}{}",
            quoted(&node.data_dir.to_string_lossy()),
            quoted(&node.zone.region),
            quoted(&node.zone.name),
            network::text(node, &self.network),
            self.sizing.line(&runtimes(), node.runtimes as u64),
        )
    }

    fn storage_text(&self) -> String {
        let budget = match self.sizing.memory_mib {
            Some(mib) => line(&settings::MEMORY_MIB, mib),
            None => commented_line(&settings::MEMORY_MIB, EXAMPLE_MEMORY_MIB),
        };
        format!("[storage]\n{budget}{}", self.storage.lines(&self.sizing))
    }

    fn log_text(&self) -> String {
        format!(
            "[log]\n\
             # error, warn, info, debug or trace (default info).\n\
             level = \"{}\"\n\
             # text or json; one line per event on standard error (default text).\n\
             format = \"{}\"\n",
            self.log.level.as_str().to_ascii_lowercase(),
            self.log.format
        ) + &line(&settings::SLOW_MS, self.log.slow_ms)
    }
}

/// A numeric setting under its help. A default of 0 is not printed: it stands for one that the help describes.
pub(super) fn line(number: &Number, value: u64) -> String {
    let Number { key, min, max, default, about } = number;
    let default = if *default == 0 { String::new() } else { format!(", default {default}") };
    let range = format!("({min} to {max}{default}).");

    let mut lines = vec!["#".to_owned()];
    for word in about.split(' ').chain([range.as_str()]) {
        match lines.last_mut() {
            Some(line) if line.len() + 1 + word.len() <= COMMENT_CHARS_MAX => *line += &format!(" {word}"),
            _ => lines.push(format!("# {word}")),
        }
    }
    format!("{}\n{key} = {value}\n", lines.join("\n"))
}

/// Like `line`, with the setting commented out.
pub(super) fn commented_line(number: &Number, value: u64) -> String {
    line(number, value).replace(&format!("\n{} = ", number.key), &format!("\n#{} = ", number.key))
}

pub(super) fn quoted(text: &str) -> String {
    Value::String(text.to_owned()).to_string()
}
