//! Joins the shares of a backup. A bucket's *share* is a manifest that lists only the parts and chunks in that bucket.
//!
//! The shares of one backup have the same cut. A driver that was cut off may leave one with an earlier cut, which is
//! ignored: the shares with the latest cut were judged without it.

use std::collections::BTreeMap;

use trefoil_backup::objects::{IndexEntry, Manifest};
use trefoil_model::cold::ColdSort;
use uuid::Uuid;

/// The manifest of all `shares` together; `None` if there are none.
pub(super) fn join_manifests(mut shares: Vec<Manifest>) -> Option<Manifest> {
    let cut = shares.iter().map(|share| share.cut).max()?;
    shares.retain(|share| share.cut == cut);

    let mut whole = shares.pop()?;
    for mut share in shares {
        if share.is_partial() {
            whole.tag.clone_from(&share.tag);
        }
        let is_new = |node| !whole.parts.iter().any(|part| part.node == node);
        share.chunks.retain(|chunk| is_new(chunk.node));
        share.parts.retain(|part| is_new(part.node));

        whole.parts.append(&mut share.parts);
        whole.chunks.append(&mut share.chunks);
        whole.absent.append(&mut share.absent);
    }

    whole.parts.cold_sort_by_key(|part| part.node);
    whole.chunks.cold_sort_by_key(|chunk| (chunk.node, chunk.number));
    whole.absent.retain(|absent| !whole.parts.iter().any(|part| part.node == absent.node));
    whole.absent.cold_sort_by_key(|absent| absent.node);
    whole.absent.dedup_by_key(|absent| absent.node);
    Some(whole)
}

/// One entry for each backup that any bucket lists, in the order of an index.
pub(super) fn join_entries(shares: impl IntoIterator<Item = IndexEntry>) -> Vec<IndexEntry> {
    let mut by_backup: BTreeMap<Uuid, IndexEntry> = BTreeMap::new();
    for share in shares {
        match by_backup.get_mut(&share.backup) {
            Some(whole) if whole.cut > share.cut => {}
            Some(whole) if whole.cut == share.cut => {
                whole.bytes = whole.bytes.saturating_add(share.bytes);
                whole.objects = whole.objects.saturating_add(share.objects);
                whole.absent = whole.absent.max(share.absent);
                if share.is_partial() {
                    whole.tag = share.tag;
                }
            }
            _ => {
                by_backup.insert(share.backup, share);
            }
        }
    }

    let mut entries: Vec<IndexEntry> = by_backup.into_values().collect();
    entries.cold_sort_by_key(|entry| (entry.cut, entry.backup));
    entries
}
