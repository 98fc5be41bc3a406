//! Converts between a row's key in its table, its key in a materialized view, and its term.
//!
//! ```text
//! term   the view's token, 9 bytes | the view's partition key, escaped | its clustering key | the table's token i64
//! ```
//!
//! Terms sort as the view's rows do. They are never cut, so a term identifies its row, and replicas nominate from the
//! index alone. Unlike a table's key, that of a view may be empty or of any length, because its rows can be older than
//! the view. New writes keep to the limits of a table.
//!
//! A clustering key drops the scale of a decimal, but 1.0 and 1.00 are different partitions. If the view clusters by
//! such a column of the table's partition key, its clustering key ends in one more component: that partition key.
//!
//! Terms are stored. A change to them needs a new [`TERMS_VERSION`], which rebuilds the index files of all views.

use bytes::Bytes;
use trefoil_model::codec::row::is_visible_at;
use trefoil_model::decimal::{has_decimal, normal_form};
use trefoil_model::value::validate;
use trefoil_model::{ClusteringKey, ColumnId, Order, PartitionKey, Result, Row, Table, Token, Type, View, fingerprint};

use super::ViewRange;
use super::column::ColumnReader;
use super::definition::put_shape;
use super::key::{HEADER, KeyRef};
use super::terms::put_escaped;

/// Starts the input of [`ViewKeys::hash`], and differs from every version of the terms of other indexes.
const VERSION: u8 = 0x81;

/// Version 1 omitted the rows whose keys are empty or too long for a table. Its files are named by [`ViewKeys::hash`].
const TERMS_VERSION: u8 = 2;

/// The length of the token with which a term starts.
pub const TOKEN_BYTES: usize = 9;

/// A primary key, of a table or of a view.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct RowKey {
    /// The partition key.
    pub partition: PartitionKey,
    /// The clustering key.
    pub clustering: ClusteringKey,
}

/// The keys of a view and of its table.
#[derive(Debug)]
pub struct ViewKeys {
    /// A hash of the key's columns and order, by which commands and paging states name the view.
    pub hash: u64,
    base: KeyTypes,
    own: KeyTypes,
    /// For each of the view's key columns, its position in the table's key; the added column counts as the last.
    sources: Vec<usize>,
    /// The regular column that the view adds to the key.
    added: Option<ColumnReader>,
    /// Whether the last of the clustering types in `own` stands for the table's partition key.
    ends_in_partition: bool,
}

#[derive(Debug)]
struct KeyTypes {
    partition: Vec<Type>,
    clustering: Vec<(Type, Order)>,
}

impl KeyTypes {
    fn of(table: &Table) -> KeyTypes {
        KeyTypes { partition: table.partition_types().cloned().collect(), clustering: table.clustering_types() }
    }

    fn columns(&self) -> usize {
        self.partition.len() + self.clustering.len()
    }

    /// Also accepts the empty key.
    fn decode_partition(&self, key: &PartitionKey) -> Result<Vec<Bytes>> {
        if self.partition.len() == 1 { Ok(vec![key.bytes().clone()]) } else { key.decode(&self.partition) }
    }

    fn decode(&self, key: &RowKey) -> Result<Vec<Bytes>> {
        let mut values = self.decode_partition(&key.partition)?;
        values.extend(key.clustering.decode(&self.clustering)?);
        Ok(values)
    }

    fn encode(&self, values: &[Bytes]) -> Option<RowKey> {
        let (partition, clustering) = values.split_at_checked(self.partition.len())?;
        Some(RowKey {
            partition: PartitionKey::encode(partition, &self.partition).ok()?,
            clustering: ClusteringKey::encode(clustering, &self.clustering).ok()?,
        })
    }

    /// Like `encode`, without the limits of a table.
    fn encode_for_view(&self, values: &[Bytes]) -> Option<RowKey> {
        let (partition, clustering) = values.split_at_checked(self.partition.len())?;
        partition.iter().zip(&self.partition).try_for_each(|(value, ty)| validate(ty, value)).ok()?;
        Some(RowKey {
            partition: PartitionKey::of_view(partition),
            clustering: ClusteringKey::of_view(clustering, &self.clustering).ok()?,
        })
    }
}

impl ViewKeys {
    /// Derives the keys of a view that fits its table, as the views in the cluster state do.
    pub fn of(table: &Table, view: &View) -> ViewKeys {
        let shown = view.as_table(table);
        let base = KeyTypes::of(table);
        let mut own = KeyTypes::of(&shown);
        let mut sources = Vec::new();
        let mut added = None;
        let mut hashed = vec![VERSION];

        hashed.extend((own.partition.len() as u32).to_le_bytes());
        hashed.extend(own.clustering.iter().map(|(_, order)| u8::from(*order == Order::Descending)));
        for column in shown.columns.iter().take(own.columns()) {
            let source = table.columns.iter().take(base.columns()).position(|key| key.id == column.id);
            if source.is_none() {
                added = ColumnReader::of(table, column.id);
            }
            sources.push(source.unwrap_or(base.columns()));
            hashed.extend(column.id.0.to_le_bytes());
            put_shape(&mut hashed, &column.ty);
        }

        let ends_in_partition =
            sources.iter().skip(own.partition.len()).any(|source| base.partition.get(*source).is_some_and(has_decimal));
        own.clustering.extend(ends_in_partition.then_some((Type::Blob, Order::Ascending)));
        ViewKeys { hash: fingerprint(&hashed) as u64, base, own, sources, added, ends_in_partition }
    }

    /// A hash of everything that decides the terms, which names the index files.
    pub(crate) fn terms_hash(&self) -> u64 {
        fingerprint(&[&self.hash.to_le_bytes()[..], &[TERMS_VERSION]].concat()) as u64
    }

    /// The regular column that the view adds to the key.
    pub fn added_column(&self) -> Option<ColumnId> {
        self.added.as_ref().map(|column| column.id)
    }

    /// The term of an entry of one memtable or SSTable, even if the entry has expired.
    pub(crate) fn term_of_entry(&self, at: KeyRef<'_>, row: Option<&[u8]>) -> Result<Option<Vec<u8>>> {
        let Some(bytes) = row.filter(|_| at.row != HEADER) else { return Ok(None) };
        let added = match &self.added {
            Some(column) => column.value(at, row, i64::MIN)?,
            None => is_visible_at(bytes, i64::MIN)?.then(Bytes::new),
        };
        let Some(added) = added else { return Ok(None) };

        let clustering = ClusteringKey::from_bytes(Bytes::copy_from_slice(at.row))?;
        let key = self.own_key(&RowKey { partition: at.partition_key(), clustering }, added);
        Ok(key.map(|key| key.term(at.token)))
    }

    /// The term of a merged entry that is live at `now_s`. With `only`, the added column must have that value.
    pub fn live_term(
        &self,
        at: KeyRef<'_>,
        row: Option<&[u8]>,
        now_s: i64,
        only: Option<&Bytes>,
    ) -> Result<Option<Vec<u8>>> {
        let Some(bytes) = row else { return Ok(None) };
        let is_live = match &self.added {
            Some(column) => column.value(at, row, now_s)?.is_some_and(|value| only.is_none_or(|only| *only == value)),
            None => is_visible_at(bytes, now_s)?,
        };
        if is_live { self.term_of_entry(at, row) } else { Ok(None) }
    }

    /// The added column's value in all terms of a range, if the range lies in the partition of `term` and that decides.
    pub fn only_added_value(&self, range: &ViewRange, term: &[u8]) -> Option<Bytes> {
        let partition = RowKey::of_term(term)?.partition;
        let prefix = term_within(&partition, &[]);
        let is_within = range.spans.iter().all(|(start, end)| start.starts_with(&prefix) && end.starts_with(&prefix));

        let at = self.sources.iter().position(|source| *source == self.base.columns()).filter(|_| is_within)?;
        self.own.decode_partition(&partition).ok()?.into_iter().nth(at)
    }

    /// The view's key of a merged, visible row of the table; `None` if the row is not in the view.
    pub fn key_of_row(&self, base: &RowKey, row: &Row, now_s: i64) -> Option<RowKey> {
        self.own_key(base, self.added_value(row, now_s)?)
    }

    /// Fails if a written row gets a key in the view that would be too long for a table.
    pub fn check_length(&self, base: &RowKey, row: &Row, now_s: i64) -> Result<()> {
        let Some(added) = self.added_value(row, now_s) else { return Ok(()) };
        let values = self.in_own_order(base, added)?;
        let (partition, clustering) = values.split_at(self.own.partition.len());

        if !matches!(partition, [only] if only.is_empty()) {
            PartitionKey::encode(partition, &self.own.partition)?;
        }
        ClusteringKey::encode(clustering, &self.own.clustering).map(drop)
    }

    /// The live value of the added column; an empty one if the view adds none.
    fn added_value(&self, row: &Row, now_s: i64) -> Option<Bytes> {
        self.added.as_ref().map_or(Some(Bytes::new()), |column| row.cell(column.id)?.value_at(now_s).cloned())
    }

    fn own_key(&self, base: &RowKey, added: Bytes) -> Option<RowKey> {
        self.own.encode_for_view(&self.in_own_order(base, added).ok()?)
    }

    /// The components of the view's key.
    fn in_own_order(&self, base: &RowKey, added: Bytes) -> Result<Vec<Bytes>> {
        let mut values = self.base.decode(base)?;
        values.push(added);
        let mut own: Vec<Bytes> = self.sources.iter().map(|source| values[*source].clone()).collect();
        own.extend(self.ends_in_partition.then(|| base.partition.bytes().clone()));
        Ok(own)
    }

    /// The values of a key of the view, with those of the table's partition key as they were written.
    fn own_values(&self, own: &RowKey) -> Result<Vec<Bytes>> {
        let mut values = self.own.decode(own)?;
        if self.ends_in_partition {
            let written = PartitionKey::from_bytes(values.pop().unwrap_or_default()).decode(&self.base.partition)?;
            for (value, source) in values.iter_mut().zip(&self.sources) {
                if let Some(written) = written.get(*source) {
                    value.clone_from(written);
                }
            }
        }
        Ok(values)
    }

    /// The values of the view's clustering columns.
    pub fn clustering_values(&self, partition: &PartitionKey, clustering: &ClusteringKey) -> Result<Vec<Bytes>> {
        if !self.ends_in_partition {
            return clustering.decode(&self.own.clustering);
        }
        let mut values = self.own_values(&RowKey { partition: partition.clone(), clustering: clustering.clone() })?;
        Ok(values.split_off(self.own.partition.len()))
    }

    /// Whether a decimal in the view's partition key comes from a clustering column, and so has its normal form.
    pub fn normalizes_partitions(&self) -> bool {
        self.own.partition.iter().zip(&self.sources).any(|(ty, source)| self.is_clustering(*source) && has_decimal(ty))
    }

    /// The partition of the view that has the rows with the values of `key`.
    pub fn normal_partition(&self, key: &PartitionKey) -> Result<PartitionKey> {
        let mut values = self.own.decode_partition(key)?;
        for ((value, ty), source) in values.iter_mut().zip(&self.own.partition).zip(&self.sources) {
            if self.is_clustering(*source) {
                *value = normal_form(ty, value.clone())?;
            }
        }
        Ok(PartitionKey::of_view(&values))
    }

    fn is_clustering(&self, source: usize) -> bool {
        (self.base.partition.len()..self.base.columns()).contains(&source)
    }

    /// The table's key for a key of the view, and its values.
    pub fn base_key(&self, own: &RowKey) -> Option<(RowKey, Vec<Bytes>)> {
        let values = self.in_base_order(&self.own_values(own).ok()?, self.base.columns())?;
        Some((self.base.encode(&values)?, values))
    }

    /// The partition of the table that has all rows of a partition of the view, if there is one.
    pub fn base_partition(&self, own: &PartitionKey) -> Option<PartitionKey> {
        let values = self.in_base_order(&own.decode(&self.own.partition).ok()?, self.base.partition.len())?;
        PartitionKey::encode(&values, &self.base.partition).ok()
    }

    /// The values of the table's first `count` key columns, if `own`, the first values of the view's key, has them all.
    fn in_base_order(&self, own: &[Bytes], count: usize) -> Option<Vec<Bytes>> {
        (0..count).map(|at| own.get(self.sources.iter().position(|source| *source == at)?).cloned()).collect()
    }
}

impl RowKey {
    /// The term of a view's key, whose row has the token `base` in the table.
    pub fn term(&self, base: Token) -> Vec<u8> {
        let mut term = term_within(&self.partition, self.clustering.bytes());
        term.extend(base.0.to_be_bytes());
        term
    }

    /// The view's key in a term; `None` if the bytes are no term.
    pub fn of_term(term: &[u8]) -> Option<RowKey> {
        let mut rest = term.get(TOKEN_BYTES..)?.split_last_chunk::<8>()?.0;
        let mut partition = Vec::new();
        loop {
            rest = match rest {
                [0, 0xff, after @ ..] => {
                    partition.push(0);
                    after
                }
                [0, clustering @ ..] => {
                    let clustering = ClusteringKey::from_bytes(Bytes::copy_from_slice(clustering)).ok()?;
                    return Some(RowKey { partition: PartitionKey::from_view_bytes(partition.into()), clustering });
                }
                [byte, after @ ..] => {
                    partition.push(*byte);
                    after
                }
                [] => return None,
            };
        }
    }
}

/// The token that a term's row has in the table; `None` for the bare token of a partition, which index files also list.
pub fn base_token(term: &[u8]) -> Option<Token> {
    term.get(TOKEN_BYTES..)?.last_chunk::<8>().map(|bytes| Token(i64::from_be_bytes(*bytes)))
}

/// The start of the terms with this token, which may be one beyond the greatest. Its first byte is not 0.
pub(super) fn token_prefix(token: i128) -> Vec<u8> {
    (token + (3_i128 << 63)).to_be_bytes()[16 - TOKEN_BYTES..].to_vec()
}

/// The position among terms of a clustering key or a bound in a partition of the view.
pub(super) fn term_within(partition: &PartitionKey, place: &[u8]) -> Vec<u8> {
    let mut term = token_prefix(partition.token().0.into());
    put_escaped(&mut term, partition.bytes());
    term.extend_from_slice(place);
    term
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// Tokens are arbitrary, so that different keys share one.
    fn any_key() -> impl Strategy<Value = RowKey> {
        let blob = || vec(prop_oneof![0_u8..2, Just(0xff_u8)], 0..4).prop_map(Bytes::from);
        let token = prop_oneof![Just(i64::MIN), -1_i64..1, Just(i64::MAX)];
        (token, blob(), blob()).prop_map(|(token, partition, row)| RowKey {
            partition: PartitionKey::with_token(Token(token), partition),
            clustering: ClusteringKey::encode(&[row], &[(Type::Blob, Order::Descending)]).unwrap(),
        })
    }

    #[test]
    fn a_term_keeps_its_bytes() {
        let key = RowKey {
            partition: PartitionKey::with_token(Token(1), Bytes::from_static(&[0, 7])),
            clustering: ClusteringKey::encode(&[Bytes::from_static(&[0, 5])], &[(Type::SmallInt, Order::Ascending)])
                .unwrap(),
        };
        let term = Bytes::from(key.term(Token(2)));
        assert_eq!(format!("{term:x}"), "018000000000000001 00ff0700 40800538 0000000000000002".replace(' ', ""));
        assert!((0..term.len()).all(|length| RowKey::of_term(&term[..length]).is_none()));
    }

    proptest! {
        #[test]
        fn terms_sort_as_keys_and_name_them(left in any_key(), right in any_key(), base in any::<i64>()) {
            let term = left.term(Token(base));
            prop_assert_eq!(term.cmp(&right.term(Token(base))), left.cmp(&right));
            let found = RowKey::of_term(&term).unwrap();
            prop_assert_eq!((found.partition.bytes(), &found.clustering), (left.partition.bytes(), &left.clustering));
            prop_assert_eq!(base_token(&term), Some(Token(base)));
        }
    }
}
