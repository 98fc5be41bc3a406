//! Reads one table of the source: pages of token ranges, and single rows.

use bytes::Bytes;
use scylla::response::PagingState;
use scylla::statement::prepared::PreparedStatement;
use trefoil_meta::cql::spelling::name;
use trefoil_model::{Column, Type};

use super::Source;
use crate::data::migrate::decode::{SourceRows, padded, token_of};
use crate::data::migrate::options::ScanOptions;
use crate::data::migrate::pace::Pace;
use crate::data::migrate::record::{Key, Layout, Record, Rejected};
use crate::data::migrate::scan::{Cursor, Page};
use crate::data::migrate::span::Span;
use crate::terminal::error::Result;

/// The memory that a value of a page takes beside its bytes, even if it is null.
const VALUE_OVERHEAD_BYTES: usize = 32;

/// The result of looking up one key in the source.
pub enum Found {
    /// A record.
    Record(Box<Record>),
    /// The source has no such row.
    Nothing,
    /// A row that the target cannot hold.
    Rejected(Rejected),
}

/// A table of the source.
pub struct Reader<'a> {
    source: &'a Source,
    layout: &'a Layout,
    /// For each cell of the layout, whether the source reveals its write times and TTLs.
    timed: Vec<bool>,
    by_tokens: PreparedStatement,
    by_partition: PreparedStatement,
    by_row: PreparedStatement,
    /// The rate and the page size.
    pub pace: Pace,
}

impl<'a> Reader<'a> {
    /// Finds out what the source reveals, and prepares the statements.
    pub async fn open(source: &'a Source, layout: &'a Layout, options: &ScanOptions) -> Result<Reader<'a>> {
        let table = format!("{}.{}", name(&layout.keyspace), name(&layout.table.name));
        let keys: Vec<String> = layout.key_columns().iter().map(|column| name(&column.name)).collect();
        let token = format!("token({})", keys[..layout.partition_columns].join(", "));

        let mut selection = format!("{token}, {}", keys.join(", "));
        let mut timed = Vec::new();
        for Column { name: column, ty, .. } in &layout.cells {
            let is_timed = *ty != Type::Counter
                && (ty.is_scalar() || source.reveals_times(&table, column, ty.is_complex()).await?);
            let column = name(column);
            selection += &format!(", {column}");
            if is_timed {
                selection += &format!(", writetime({column}), ttl({column})");
            }
            timed.push(is_timed);
        }

        let by_key = |keys: &[String]| format!("{selection} FROM {table} WHERE {} = ? LIMIT 1", keys.join(" = ? AND "));
        Ok(Reader {
            source,
            layout,
            timed,
            by_tokens: source.prepare(&format!("{selection} FROM {table} WHERE {token} > ? AND {token} <= ?")).await?,
            by_partition: source.prepare(&by_key(&keys[..layout.partition_columns])).await?,
            by_row: source.prepare(&by_key(&keys)).await?,
            pace: Pace::new(options),
        })
    }

    /// The columns whose write times and TTLs the source hides.
    pub fn hidden_columns(&self) -> Vec<&str> {
        let cells = self.layout.cells.iter().zip(&self.timed);
        let hidden = cells.filter(|(column, is_timed)| !**is_timed && column.ty != Type::Counter);
        hidden.map(|(column, _)| column.name.as_str()).collect()
    }

    /// Reads the page at a cursor. Also returns the cursor of the next page.
    pub async fn scan(&self, cursor: Cursor<PagingState>) -> Result<(Option<Cursor<PagingState>>, Page)> {
        let read = async |span: Span, state: Option<PagingState>| {
            let bounds = [span.after, span.up_to].map(|token| Bytes::copy_from_slice(&token.to_be_bytes()));
            let (next, page) = self.page(&self.by_tokens, &bounds, &state.unwrap_or_default()).await?;

            let values = 1 + self.layout.key_columns().len() + 3 * self.timed.len();
            self.pace.adapt(page.rows, page.bytes + page.rows * values * VALUE_OVERHEAD_BYTES);
            Ok((next, page))
        };
        Box::pin(cursor.next_page(read)).await
    }

    /// The record with this key, under either encoding that the source may have for it. If it has both, as two
    /// partitions, `prefers_padded` chooses.
    pub async fn lookup(&self, key: &Key, prefers_padded: bool) -> Result<Found> {
        let statement = if key.clustering.is_some() { &self.by_row } else { &self.by_partition };
        let types = self.layout.key_columns().iter().map(|column| &column.ty);
        let as_drivers_send: Vec<Bytes> = types.zip(key.values()).map(|(ty, value)| padded(ty, value)).collect();
        let mut encodings = vec![as_drivers_send, key.values().cloned().collect()];
        encodings.dedup();
        if !prefers_padded {
            encodings.reverse();
        }

        for values in &encodings {
            let mut next = Some(PagingState::start());
            while let Some(start) = next {
                let (following, mut page) = self.page(statement, values, &start).await?;
                if let Some(record) = page.records.into_iter().find(|record| record.key.position == key.position) {
                    return Ok(Found::Record(Box::new(record)));
                }
                if let Some(rejected) = page.rejected.pop() {
                    return Ok(Found::Rejected(rejected));
                }
                next = following;
            }
        }
        Ok(Found::Nothing)
    }

    async fn page(
        &self,
        statement: &PreparedStatement,
        values: &[Bytes],
        start: &PagingState,
    ) -> Result<(Option<PagingState>, Page)> {
        let raw = self.source.page(statement, values, start, &self.pace).await?;
        let decoder = SourceRows { layout: self.layout, timed: &self.timed, read_s: raw.read_s };
        let (records, rejected) = decoder.decode(&raw.rows);

        let page = Page {
            records,
            rejected,
            rows: raw.rows.len(),
            bytes: raw.rows.iter().flatten().flatten().map(Bytes::len).sum(),
            last_token: raw.rows.last().and_then(|row| token_of(row)),
            read_s: raw.read_s,
            ..Page::default()
        };
        Ok((raw.next, page))
    }
}
