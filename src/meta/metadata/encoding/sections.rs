//! The part of an encoded [`ClusterState`] that exists from level 2 on.
//!
//! ```text
//!  level varint | section ...          section = tag u8 | length varint | body
//! ```
//!
//! Tags ascend, and an empty section is omitted, so that equal states have equal bytes.

use trefoil_model::Result;
use trefoil_model::codec::varint::{Reader, put_bytes, put_varint};

use crate::metadata::loads::{instant, rewind, undo, undo_notice};
use crate::metadata::membership::{addresses, counter_claims, join, voters, witness};
use crate::metadata::options::{limits, settings, uploads};
use crate::metadata::purging::{purge_rule, suspension};
use crate::metadata::roles::{self, revocations};
use crate::metadata::schema::{dropped_columns, inert};
use crate::metadata::{ClusterState, Level, change_streams, history, lineage, repairs, topology};

/// The encoding of one optional part of the state.
struct Section {
    tag: u8,
    /// Appends the body: nothing if the state has no such part.
    put: fn(&mut Vec<u8>, &ClusterState),
    /// Reads the body into the state.
    read: fn(&mut Reader, &mut ClusterState) -> Result<()>,
}

/// All sections, by ascending tag.
const SECTIONS: &[Section] = &[
    Section { tag: 1, put: addresses::put_section, read: addresses::read_section },
    Section { tag: 2, put: roles::put_section, read: roles::read_section },
    Section { tag: 4, put: inert::put_section, read: inert::read_section },
    Section { tag: 6, put: suspension::put_section, read: suspension::read_section },
    Section { tag: 7, put: repairs::put_section, read: repairs::read_section },
    Section { tag: 8, put: witness::put_section, read: witness::read_section },
    Section { tag: 10, put: topology::put_section, read: topology::read_section },
    Section { tag: 11, put: join::put_section, read: join::read_section },
    Section { tag: 12, put: voters::put_section, read: voters::read_section },
    Section { tag: 13, put: limits::put_section, read: limits::read_section },
    Section { tag: 14, put: repairs::cycle::put_section, read: repairs::cycle::read_section },
    Section { tag: 15, put: purge_rule::put_section, read: purge_rule::read_section },
    Section { tag: 17, put: rewind::put_section, read: rewind::read_section },
    Section { tag: 19, put: undo::put_section, read: undo::read_section },
    Section { tag: 27, put: instant::put_section, read: instant::read_section },
    Section { tag: 29, put: uploads::put_section, read: uploads::read_section },
    Section { tag: 32, put: settings::put_section, read: settings::read_section },
    Section { tag: 33, put: roles::put_additions, read: roles::read_additions },
    Section { tag: 34, put: revocations::put_section, read: revocations::read_section },
    Section { tag: 35, put: dropped_columns::put_section, read: dropped_columns::read_section },
    Section { tag: 42, put: undo_notice::put_section, read: undo_notice::read_section },
    Section { tag: 44, put: uploads::put_archiving, read: uploads::read_archiving },
    Section { tag: 50, put: repairs::conflicts::put_section, read: repairs::conflicts::read_section },
    Section { tag: 66, put: change_streams::put_section, read: change_streams::read_section },
    Section { tag: 70, put: history::put_section, read: history::read_section },
    Section { tag: 72, put: repairs::incremental::put_section, read: repairs::incremental::read_section },
    Section { tag: 73, put: counter_claims::put_section, read: counter_claims::read_section },
    Section { tag: 74, put: change_streams::losses::put_section, read: change_streams::losses::read_section },
    Section { tag: 80, put: repairs::results::put_section, read: repairs::results::read_section },
    Section { tag: 84, put: topology::sizing::put_section, read: topology::sizing::read_section },
    Section { tag: 86, put: lineage::put_section, read: lineage::read_section },
];

pub(in crate::metadata) fn put(out: &mut Vec<u8>, state: &ClusterState) {
    put_varint(out, u64::from(state.level.0));
    for section in SECTIONS {
        let body = section.body(state);
        if !body.is_empty() {
            out.push(section.tag);
            put_bytes(out, &body);
        }
    }
}

/// Reads the level and the sections, which take up the rest of `reader`.
pub(in crate::metadata) fn read(reader: &mut Reader, state: &mut ClusterState) -> Result<()> {
    state.level = level(reader)?;
    let mut unread = SECTIONS.iter();
    while reader.remaining() > 0 {
        let tag = reader.u8()?;
        let Some(section) = unread.find(|section| section.tag == tag) else {
            return Err(reader.corrupt(format!("section {tag} is unknown or out of order")).into());
        };

        let body = reader.bytes()?;
        let mut fields = Reader::new("cluster state", body.clone());
        (section.read)(&mut fields, state)?;
        fields.end()?;

        if body.is_empty() || section.body(state) != body {
            return Err(reader.corrupt(format!("section {tag} is not in its canonical form")).into());
        }
    }
    Ok(())
}

/// Reads a level above the first that this build supports.
pub(in crate::metadata) fn level(reader: &mut Reader) -> Result<Level> {
    let level = Level(reader.varint_u32()?);
    if !(Level::TWO..=Level::NEWEST).contains(&level) {
        let reason = format!("cluster level {level} is not supported; this build supports up to {}", Level::NEWEST);
        return Err(reader.corrupt(reason).into());
    }
    Ok(level)
}

impl Section {
    fn body(&self, state: &ClusterState) -> Vec<u8> {
        let mut body = Vec::new();
        (self.put)(&mut body, state);
        body
    }
}
