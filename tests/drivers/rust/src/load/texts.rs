//! The table whose rows are ten short texts. They compress about as well as English does.
//!
//! Every value follows from its row's key, so that each answer is checked in full.

use std::sync::LazyLock;

use scylla::client::session::Session;
use scylla::deserialize::row::ColumnIterator;
use scylla::statement::prepared::PreparedStatement;

use super::wide::noise;
use crate::Result;

const COLUMNS: usize = 10;
const TEXT_BYTES: usize = 30;

/// Values are slices of a text of this length. It is far larger than a compressor's window or dictionary.
const POOL_BYTES: usize = 4 << 20;

/// The number of different words. A word's frequency is inversely proportional to its rank, as in a language.
const WORDS: f64 = 20_000.0;

/// Letters in about the proportions of English.
const LETTERS: &[u8] =
    b"eeeeeeeeeeeetttttttttaaaaaaaaoooooooiiiiiiinnnnnnnsssssshhhhhhrrrrrrddddllllcccuuummwwffggyyppbvk";

static POOL: LazyLock<String> = LazyLock::new(|| {
    let mut pool = String::new();
    while pool.len() < POOL_BYTES + TEXT_BYTES {
        let fraction = below(1 << 24, pool.len() as i64, 0) as f64 / f64::from(1 << 24);
        let rank = WORDS.powf(fraction) as i64;
        let length = 2 + i64::from(rank.ilog2() / 2);
        pool.extend((1..=length).map(|at| char::from(LETTERS[below(LETTERS.len(), rank, at)])));
        pool.push(' ');
    }
    pool
});

fn below(limit: usize, key: i64, index: i64) -> usize {
    (noise(key, index).cast_unsigned() >> 32) as usize % limit
}

fn texts(key: i64) -> [&'static str; COLUMNS] {
    std::array::from_fn(|column| &POOL[below(POOL_BYTES, key, column as i64)..][..TEXT_BYTES])
}

pub(super) fn insert(table: &str) -> String {
    let names: String = (0..COLUMNS).map(|column| format!(", c{column}")).collect();
    format!("INSERT INTO {table} (key{names}) VALUES (?{})", ", ?".repeat(COLUMNS))
}

pub(super) async fn write(session: &Session, insert: &PreparedStatement, key: i64) -> Result<()> {
    let [c0, c1, c2, c3, c4, c5, c6, c7, c8, c9] = texts(key);
    session.execute_unpaged(insert, (key, c0, c1, c2, c3, c4, c5, c6, c7, c8, c9)).await?;
    Ok(())
}

pub(super) async fn read(session: &Session, select: &PreparedStatement, key: i64) -> Result<()> {
    let result = session.execute_unpaged(select, (key,)).await?.into_rows_result()?;
    let found = result.single_row::<ColumnIterator>()?.skip(1).map(|column| Some(column.ok()?.slice?.as_slice()));
    match found.eq(texts(key).map(|text| Some(text.as_bytes()))) {
        true => Ok(()),
        false => Err(format!("the row {key} of texts has a wrong value").into()),
    }
}
