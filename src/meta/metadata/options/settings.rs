//! Cluster settings: values that override a node setting on every node.
//!
//! ```text
//!  146 settings   count varint | (name text | is set u8 | [value text]) ...     strictly ascending by name
//!  section 32     count varint | (name text | value text) ...                   strictly ascending by name
//! ```
//!
//! Names and values are opaque here, so that every build applies an entry alike. The node that proposes a change checks
//! its meaning, and a node ignores a setting that it does not know.

use std::collections::BTreeMap;
use std::sync::Arc;

use trefoil_model::Result;
use trefoil_model::codec::varint::{Reader, put_varint};

use crate::metadata::encoding::parts;
use crate::metadata::{Applied, ClusterState, Entry, Level, Reason, Refusal, Verdict};

/// The kind of [`Entry::Settings`].
pub(in crate::metadata) const KIND: u8 = 146;

/// The maximum number of settings per cluster.
const SETTINGS_MAX: usize = 256;

/// The maximum length of a name or value, in bytes.
const TEXT_BYTES_MAX: usize = 64;

/// The settings that apply to all nodes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(in crate::metadata) struct Settings {
    values: Arc<BTreeMap<String, String>>,
}

impl Settings {
    /// The values that override those of the nodes, by the name of their setting, such as `log.level`.
    fn values(&self) -> &BTreeMap<String, String> {
        &self.values
    }

    pub(in crate::metadata) fn apply(&mut self, changes: &BTreeMap<String, Option<String>>) -> Verdict {
        let mut next = BTreeMap::clone(&self.values);
        for (name, value) in changes {
            match value {
                Some(value) => next.insert(name.clone(), value.clone()),
                None => next.remove(name),
            };
        }

        check(&next)?;
        if next == *self.values {
            return Ok(Applied::AlreadySo);
        }

        self.values = Arc::new(next);
        Ok(Applied::Changed)
    }
}

impl ClusterState {
    /// The values that override those of the nodes, by the name of their setting, such as `log.level`.
    pub fn settings(&self) -> &BTreeMap<String, String> {
        self.settings.values()
    }
}

fn check(settings: &BTreeMap<String, String>) -> Result<(), Refusal> {
    if settings.len() > SETTINGS_MAX {
        let explanation = format!("a cluster has at most {SETTINGS_MAX}; reset some");
        return Err(Refusal::new(Reason::TooMany, "settings", explanation));
    }
    if !settings.iter().all(|(name, value)| is_word(name) && is_word(value)) {
        let explanation = format!("a name or value must have 1 to {TEXT_BYTES_MAX} visible ASCII characters");
        return Err(Refusal::new(Reason::BadOption, "settings", explanation));
    }
    Ok(())
}

fn is_word(text: &str) -> bool {
    (1..=TEXT_BYTES_MAX).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic())
}

/// Appends the kind and the body of the entry.
pub(in crate::metadata) fn put_entry(out: &mut Vec<u8>, changes: &BTreeMap<String, Option<String>>) {
    out.push(KIND);
    put_varint(out, changes.len() as u64);
    for (name, value) in changes {
        parts::put_text(out, name);
        out.push(u8::from(value.is_some()));
        if let Some(value) = value {
            parts::put_text(out, value);
        }
    }
}

/// Reads the body of the entry.
pub(in crate::metadata) fn read_entry(reader: &mut Reader) -> Result<Entry> {
    let changes = parts::ascending(reader, |reader| {
        let name = reader.text()?;
        Ok((name, if parts::flag(reader)? { Some(reader.text()?) } else { None }))
    })?;
    Ok(Entry::Settings(changes))
}

pub(in crate::metadata) fn put_section(out: &mut Vec<u8>, state: &ClusterState) {
    if state.settings.values.is_empty() {
        return;
    }
    put_varint(out, state.settings.values.len() as u64);
    for (name, value) in state.settings.values.iter() {
        parts::put_text(out, name);
        parts::put_text(out, value);
    }
}

pub(in crate::metadata) fn read_section(reader: &mut Reader, state: &mut ClusterState) -> Result<()> {
    let settings = parts::ascending(reader, |reader| Ok((reader.text()?, reader.text()?)))?;
    if state.level < Level::THREE || check(&settings).is_err() {
        return Err(reader.corrupt("the cluster settings are invalid").into());
    }
    state.settings.values = Arc::new(settings);
    Ok(())
}
