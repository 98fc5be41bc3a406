//! Positions in a table that compare as plain bytes, for rows, partitions and the ends of pages alike.
//!
//! ```text
//! row   empty: the partition's header  <  clustering keys and bounds  <  ff: the whole partition, after its last row
//! ```

use std::cmp::Ordering;
use std::sync::Arc;

use bytes::Bytes;
use trefoil_model::{PartitionKey, Token};

/// The `row` of a partition's header.
pub const HEADER: &[u8] = &[];

/// The `row` of a partition as a whole. It sorts last, so a page that ends inside the partition has not passed it.
pub const WHOLE: &[u8] = &[0xff];

/// A borrowed position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyRef<'a> {
    /// The token of the partition.
    pub token: Token,
    /// The encoded partition key.
    pub partition: &'a [u8],
    /// The position within the partition, as the module's documentation describes.
    pub row: &'a [u8],
}

/// An owned position. Clones share its memory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Key {
    token: Token,
    bytes: Arc<[u8]>,
    partition_len: usize,
}

impl<'a> KeyRef<'a> {
    pub(crate) fn new(partition: &'a PartitionKey, row: &'a [u8]) -> KeyRef<'a> {
        KeyRef { token: partition.token(), partition: &partition.bytes()[..], row }
    }

    /// The position before all partitions with this token.
    pub fn before(token: Token) -> KeyRef<'a> {
        KeyRef { token, partition: &[], row: HEADER }
    }

    pub(crate) fn to_key(self) -> Key {
        let bytes = self.partition.iter().chain(self.row).copied().collect();
        Key { token: self.token, bytes, partition_len: self.partition.len() }
    }

    /// A copy of the partition key, with its token.
    pub fn partition_key(self) -> PartitionKey {
        PartitionKey::with_token(self.token, Bytes::copy_from_slice(self.partition))
    }

    /// The size of both keys.
    pub(crate) fn bytes(self) -> usize {
        self.partition.len() + self.row.len()
    }
}

impl Key {
    pub(crate) fn view(&self) -> KeyRef<'_> {
        let (partition, row) = self.bytes.split_at(self.partition_len);
        KeyRef { token: self.token, partition, row }
    }
}

impl Ord for Key {
    fn cmp(&self, other: &Key) -> Ordering {
        self.token.cmp(&other.token).then_with(|| self.view().cmp(&other.view()))
    }
}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Key) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
