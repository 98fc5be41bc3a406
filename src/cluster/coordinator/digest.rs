//! Page digests, which replicas compare instead of full answers. A digest hashes a normalized page, which is the same
//! on all replicas that have received the same writes.
//!
//! ```text
//! page ──► drop the values of cells expired by now_s ──► drop deletions and expired cells below the bound ──► hash
//!                                                                                 end of the page ──────────────┘
//! ```
//!
//! One replica may have purged a tombstone or an expired value that another still holds (B017), so neither affects the
//! digest. The position at which a page ends is part of the digest, so answers that cover different ranges never match.
//! Rows without expired or deleted data are hashed as their encoded bytes.

use bytes::Bytes;
use trefoil_model::codec::EncodedRow;
use trefoil_model::codec::entry::view::{EntryView, EntryViews};
use trefoil_model::codec::entry::{Entries, Trust, put_entry};
use trefoil_model::codec::position::put_position;
use trefoil_model::codec::row::inserted;
use trefoil_model::codec::row::view::{KindView, Part, RowView};
use trefoil_model::purge::{is_below_bound, written_s};
use trefoil_model::reconcile::expire_row;
use trefoil_model::{
    Cell, CellKind, Deletion, Fragment, LivenessKind, Page, PageEnd, PartitionHeader, Result, Row, Stream, Timestamp,
    fingerprint,
};

/// The digest of one page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Digest(pub [u8; 16]);

/// The data that a digest ignores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Unseen {
    /// The coordinator's clock, in seconds since 1970. Values that have expired by then are ignored.
    pub now_s: i64,
    /// Tombstones and the remains of expired values are ignored below this timestamp. If it is `None`, all of them
    /// count. The lowest 2^32 values represent deletion times instead (`docs/formats.md`).
    pub below: Option<Timestamp>,
}

/// Computes the digest of a page that this node has produced, or whose entries have been decoded without error.
pub fn digest(page: &Page, unseen: Unseen) -> Result<Digest> {
    let normal = if is_normal(&page.entries, unseen)? { page.entries.clone() } else { normalised(page, unseen)? };
    Ok(digest_of_normal(&normal, &page.end))
}

/// Computes the digest of entries that are already normalized.
pub(super) fn digest_of_normal(normal: &[u8], end: &PageEnd) -> Digest {
    let mut whole = fingerprint(normal).to_le_bytes().to_vec();
    whole.extend_from_slice(&(normal.len() as u64).to_le_bytes());
    if let PageEnd::At(position) = end {
        put_position(&mut whole, position);
    }
    Digest(fingerprint(&whole).to_le_bytes())
}

/// Whether the entries are already normalized, and can be hashed as they are.
fn is_normal(entries: &[u8], unseen: Unseen) -> Result<bool> {
    // Whether the previous entry was a partition header that holds only its key.
    let mut is_bare = false;
    for entry in EntryViews::new(entries) {
        let entry = entry?;
        let is_normal = match entry {
            EntryView::Partition { .. } if is_bare => false,
            EntryView::Partition { deletion, static_row, .. } => {
                let static_row = static_row.map_or(Ok(true), |row| unseen.is_normal_row(row))?;
                static_row && !deletion.is_some_and(|deletion| unseen.hides(deletion.timestamp, deletion.ldt_s))
            }
            EntryView::Row(_, row) => inserted::matches(row) || unseen.is_normal_row(row)?,
            EntryView::Change(_, deletion) => {
                !deletion.is_some_and(|deletion| unseen.hides(deletion.timestamp, deletion.ldt_s))
            }
        };

        if !is_normal {
            return Ok(false);
        }
        is_bare = matches!(entry, EntryView::Partition { deletion: None, static_row: None, .. });
    }
    Ok(!is_bare)
}

/// Re-encodes the entries without the data that the digest ignores.
fn normalised(page: &Page, unseen: Unseen) -> Result<Bytes> {
    let mut entries = Entries::new(page.entries.clone(), Trust::Trusted);
    let mut out = Vec::with_capacity(page.entries.len());
    let mut waiting: Option<PartitionHeader<EncodedRow>> = None;
    let mut in_force: Option<Deletion> = None;

    while let Some(fragment) = entries.next()? {
        let shown = match fragment {
            Fragment::Partition(PartitionHeader { key, deletion, static_row }) => {
                let static_row = static_row.map(|row| unseen.row(row)).transpose()?.flatten();
                let header = PartitionHeader { key, deletion: unseen.deletion(deletion), static_row };
                in_force = None;
                waiting = Some(header).filter(|header| {
                    let says_something = header.says_something();
                    if says_something {
                        put_entry(&mut out, &Fragment::Partition(header.clone()));
                    }
                    !says_something
                });
                None
            }
            Fragment::Row(key, row) => unseen.row(row)?.map(|row| Fragment::Row(key, row)),
            Fragment::Change(bound, deletion) => {
                let deletion = unseen.deletion(deletion);
                let changes = deletion != in_force;
                in_force = deletion;
                changes.then_some(Fragment::Change(bound, deletion))
            }
        };

        let Some(shown) = shown else { continue };
        if let Some(header) = waiting.take() {
            put_entry(&mut out, &Fragment::Partition(header));
        }
        put_entry(&mut out, &shown);
    }
    Ok(out.into())
}

impl Unseen {
    fn hides(&self, timestamp: Timestamp, deleted_s: i64) -> bool {
        self.below.is_some_and(|below| is_below_bound(below, timestamp, deleted_s))
    }

    /// Whether the remains of an expiring value count for the digest.
    fn shows_expired(&self, timestamp: Timestamp, ttl_s: u32, expiry_s: i64) -> bool {
        self.now_s < expiry_s || !self.hides(timestamp, written_s(ttl_s, expiry_s))
    }

    pub(crate) fn deletion(&self, deletion: Option<Deletion>) -> Option<Deletion> {
        deletion.filter(|deletion| !self.hides(deletion.timestamp, deletion.ldt_s))
    }

    /// Whether the row has nothing that the digest ignores.
    fn is_normal_row(&self, row: &[u8]) -> Result<bool> {
        let row = RowView::new(row)?;
        let deletion_shows = !row.deletion.is_some_and(|deletion| self.hides(deletion.timestamp, deletion.ldt_s));
        let marker_shows = row.marker.is_none_or(|marker| match marker.kind {
            LivenessKind::Live => true,
            LivenessKind::Expiring { expiry_s, .. } => self.now_s < expiry_s,
            LivenessKind::Expired { ttl_s, expiry_s } => self.shows_expired(marker.timestamp, ttl_s, expiry_s),
        });
        if !(deletion_shows && marker_shows) {
            return Ok(false);
        }

        for part in row.parts {
            let shows = match part? {
                Part::Complex { deletion, .. } => {
                    !deletion.is_some_and(|deletion| self.hides(deletion.timestamp, deletion.ldt_s))
                }
                Part::Cell(cell) | Part::Element(_, cell) => match cell.kind {
                    KindView::Live(_) => true,
                    KindView::Counter(_) => cell.deletion().is_none_or(|own| !self.hides(own.timestamp, own.ldt_s)),
                    KindView::Tombstone { ldt_s } => !self.hides(cell.timestamp, ldt_s),
                    KindView::Expiring { expiry_s, .. } => self.now_s < expiry_s,
                    KindView::Expired { ttl_s, expiry_s } => self.shows_expired(cell.timestamp, ttl_s, expiry_s),
                },
            };
            if !shows {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The part of a row that counts for the digest, or `None` if nothing does.
    pub(crate) fn row(&self, row: EncodedRow) -> Result<Option<EncodedRow>> {
        if self.is_normal_row(row.bytes())? {
            return Ok(Some(row));
        }

        let Row { marker, deletion, cells, complex } = expire_row(row.decode()?, self.now_s);
        let marker = marker.filter(|marker| match marker.kind {
            LivenessKind::Expired { ttl_s, expiry_s } => self.shows_expired(marker.timestamp, ttl_s, expiry_s),
            LivenessKind::Live | LivenessKind::Expiring { .. } => true,
        });

        let mut shown = Row { marker, deletion: self.deletion(deletion), cells, complex };
        shown.cells.retain(|(_, cell)| self.shows(cell));
        for (_, cell) in &mut shown.cells {
            if let CellKind::Counter(counter) = &mut cell.kind
                && self.deletion(counter.deletion()).is_none()
            {
                counter.forget_deletion();
            }
        }
        for (_, complex) in &mut shown.complex {
            complex.deletion = self.deletion(complex.deletion);
            complex.cells.retain(|(_, cell)| self.shows(cell));
        }
        shown.complex.retain(|(_, complex)| !complex.is_empty());

        Ok((!shown.is_empty()).then(|| EncodedRow::encode(&shown)))
    }

    fn shows(&self, cell: &Cell) -> bool {
        match cell.kind {
            CellKind::Tombstone { ldt_s } => !self.hides(cell.timestamp, ldt_s),
            CellKind::Expired { ttl_s, expiry_s } => self.shows_expired(cell.timestamp, ttl_s, expiry_s),
            CellKind::Live(_) | CellKind::Expiring { .. } | CellKind::Counter(_) => true,
        }
    }
}
