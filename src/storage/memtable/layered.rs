//! A row that takes small updates without being copied for each of them.
//!
//! ```text
//! layers   ████████████████  ██████  ██  ▌     oldest first; each is more than twice as large as the next
//! ```
//!
//! An update becomes the top layer, and is merged with those below for as long as they are about as small, so each byte
//! is copied a logarithmic number of times (Bentley and Saxe, 1980). The first read after an update merges all layers,
//! and later reads share the result. Versions of a row may be merged in any order, so readers cannot see the layers.

use std::sync::OnceLock;

use bytes::Bytes;
use parking_lot::Mutex;
use trefoil_model::Result;
use trefoil_model::codec::EncodedRow;
use trefoil_model::codec::row::view::RowView;
use trefoil_model::codec::row::{self, Merged};

use super::arena::ALLOCATION_BYTES;

/// A layer up to this size takes every update at once, in bytes. Reads of most rows then never merge.
const MERGED_BYTES_MAX: usize = if cfg!(test) { 48 } else { 2 << 10 };

/// **Invariant:** the row is either in `whole` or in `layers`, and all of it has been validated.
#[derive(Debug)]
pub(super) struct LayeredRow {
    whole: OnceLock<EncodedRow>,
    layers: Mutex<Vec<EncodedRow>>,
    bytes: usize,
}

impl LayeredRow {
    /// Copies a row.
    pub(super) fn new(row: &[u8]) -> Result<LayeredRow> {
        RowView::check(row)?;
        Ok(LayeredRow { whole: copied(row).into(), layers: Mutex::default(), bytes: row.len() + ALLOCATION_BYTES })
    }

    /// Merges an update into the row. After an error the row is unchanged.
    pub(super) fn put(&mut self, update: &[u8]) -> Result<()> {
        RowView::check(update)?;

        let layers = self.layers.get_mut();
        let mut below = self.whole.take().or_else(|| layers.pop());
        let mut merged: Option<EncodedRow> = None;
        let top = loop {
            let top = merged.as_ref().map_or(update, |row| &row.bytes()[..]);
            let Some(layer) = below.take_if(|layer| layer.bytes().len() <= MERGED_BYTES_MAX.max(2 * top.len())) else {
                break copied(top);
            };

            merged = merge(layer, top).or(merged);
            below = layers.pop();
        };

        self.bytes = top.bytes().len() + ALLOCATION_BYTES;
        match below {
            None => self.whole = top.into(),
            Some(layer) => {
                layers.push(layer);
                self.bytes += layers.iter().map(|layer| layer.bytes().len() + ALLOCATION_BYTES).sum::<usize>();
                layers.push(top);
            }
        }
        Ok(())
    }

    /// The merge of all updates.
    pub(super) fn whole(&self) -> &EncodedRow {
        self.whole.get_or_init(|| {
            let layers = std::mem::take(&mut *self.layers.lock());
            let whole = layers.into_iter().rev().reduce(|top, layer| merge(layer, top.bytes()).unwrap_or(top));
            copied(whole.expect("a row that is not whole has layers").bytes())
        })
    }

    /// The memory of its layers after the last update, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }
}

/// Merges two layers. `None` if the result equals `top`.
fn merge(layer: EncodedRow, top: &[u8]) -> Option<EncodedRow> {
    match row::merged(layer.bytes(), top).expect("the layers have been validated") {
        Merged::Held => Some(layer),
        Merged::Other => None,
        Merged::Both(both) => Some(both),
    }
}

/// Copies a row into an allocation of its size. The result of a merge has room for both versions.
fn copied(row: &[u8]) -> EncodedRow {
    EncodedRow::trusted(Bytes::copy_from_slice(row))
}
