//! The optional sections at the end of a backup part.
//!
//! ```text
//! sections  (tag u8 | contents bytes) ...        ascending by tag, to the end of the head; an empty one is omitted
//! 1         (file 16 | first token i64 | last token i64) ...      ascending by file
//! 2         sharing (sharing.rs)
//! 3         (index file 16 | its SSTable 16) ...                  ascending by index file
//! ```
//!
//! A reader refuses an unknown tag: a section may change which objects a backup needs.

use std::collections::BTreeMap;

use trefoil_model::codec::varint::{Reader, put_bytes};
use trefoil_model::{Result, Token, TokenRange};
use uuid::Uuid;

use super::sharing::Sharing;

const TOKEN_BOUNDS: u8 = 1;
const SHARING: u8 = 2;
const INDEX_FILES: u8 = 3;

/// The optional sections of a [`Part`](crate::objects::Part).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PartSections {
    /// The first and last token of SSTables, by ID. One that is not listed may hold any token.
    pub token_bounds: BTreeMap<Uuid, (Token, Token)>,
    /// The SSTables that other replicas may borrow, and those that are borrowed from them.
    pub sharing: Sharing,
    /// The part's index files, each with its SSTable. They belong to none of its tables.
    pub index_files: BTreeMap<Uuid, Uuid>,
}

impl PartSections {
    /// Whether an SSTable of the part may hold a token of `range`.
    pub fn may_overlap(&self, file: Uuid, range: TokenRange) -> bool {
        self.token_bounds.get(&file).is_none_or(|(first, last)| {
            range.after.is_none_or(|after| *last > after) && range.up_to.is_none_or(|up_to| *first <= up_to)
        })
    }

    pub(super) fn put(&self, out: &mut Vec<u8>) {
        put_section(out, TOKEN_BOUNDS, &encode_bounds(&self.token_bounds));
        put_section(out, SHARING, &self.sharing.encode());
        let ids = self.index_files.iter().flat_map(|(index, sstable)| [index, sstable]);
        put_section(out, INDEX_FILES, &Vec::from_iter(ids.flat_map(|id| id.into_bytes())));
    }

    /// Reads sections until `reader` is exhausted.
    pub(super) fn read(reader: &mut Reader) -> Result<PartSections> {
        let mut sections = PartSections::default();
        let mut previous = 0;
        while reader.remaining() > 0 {
            let tag = reader.u8()?;
            if tag <= previous {
                return Err(reader.corrupt("sections are not in ascending order").into());
            }
            previous = tag;

            let mut contents = Reader::new("section of a backup part", reader.bytes()?);
            match tag {
                TOKEN_BOUNDS => sections.token_bounds = read_bounds(&mut contents)?,
                SHARING => sections.sharing = Sharing::read(&mut contents)?,
                INDEX_FILES => sections.index_files = read_index_files(&mut contents)?,
                _ => return Err(reader.corrupt(format!("unknown section {tag}; use a newer release")).into()),
            }
            contents.end()?;
        }
        Ok(sections)
    }
}

fn put_section(out: &mut Vec<u8>, tag: u8, contents: &[u8]) {
    if !contents.is_empty() {
        out.push(tag);
        put_bytes(out, contents);
    }
}

fn encode_bounds(bounds: &BTreeMap<Uuid, (Token, Token)>) -> Vec<u8> {
    let mut out = Vec::new();
    for (file, (first, last)) in bounds {
        out.extend_from_slice(file.as_bytes());
        out.extend(first.0.to_le_bytes());
        out.extend(last.0.to_le_bytes());
    }
    out
}

fn read_bounds(reader: &mut Reader) -> Result<BTreeMap<Uuid, (Token, Token)>> {
    let mut bounds = BTreeMap::new();
    while reader.remaining() > 0 {
        let file = Uuid::from_bytes(reader.array()?);
        let first = Token(reader.i64()?);
        let last = Token(reader.i64()?);
        if first > last || bounds.last_key_value().is_some_and(|(previous, _)| *previous >= file) {
            return Err(reader.corrupt("token bounds are not in ascending order").into());
        }
        bounds.insert(file, (first, last));
    }
    Ok(bounds)
}

fn read_index_files(reader: &mut Reader) -> Result<BTreeMap<Uuid, Uuid>> {
    let mut files = BTreeMap::new();
    while reader.remaining() > 0 {
        let index = Uuid::from_bytes(reader.array()?);
        if files.last_key_value().is_some_and(|(previous, _)| *previous >= index) {
            return Err(reader.corrupt("index files are not in ascending order").into());
        }
        files.insert(index, Uuid::from_bytes(reader.array()?));
    }
    Ok(files)
}
