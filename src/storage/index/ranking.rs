//! Vector search: keeps the nearest rows of a scan, and tells replicas which score a further row must beat.
//!
//! **Invariant:** the threshold comes only from rows that a read has returned at its consistency level. A stale vector
//! on one replica therefore never displaces a row.

use bytes::Bytes;
use trefoil_model::ColumnId;

use super::{Analyzer, Near, Predicate, Similarity, Test};

/// The best rows so far. Of rows with equal scores, the one that came first ranks first.
#[derive(Debug)]
pub struct Ranking<T> {
    column: ColumnId,
    near: Near,
    count: usize,
    /// Best first.
    rows: Vec<(f32, T)>,
}

impl<T> Ranking<T> {
    /// Keeps the `count` rows whose `column` is nearest to `vector`.
    pub fn new(column: ColumnId, similarity: Similarity, vector: Bytes, count: usize) -> Ranking<T> {
        let near = Near { similarity, vector, threshold_bits: f32::NEG_INFINITY.to_bits(), count: None };
        Ranking { column, near, count, rows: Vec::new() }
    }

    /// The predicate that a further row must satisfy to be kept.
    pub fn predicate(&self) -> Predicate {
        Predicate { column: self.column, test: Test::Near(self.near.clone()), analyzer: Analyzer::default() }
    }

    /// Like `predicate`, for use as the last predicate of a filter that has all conditions of the query. The search may
    /// then return only the nearest rows.
    pub fn final_predicate(&self) -> Predicate {
        let near = Near { count: u32::try_from(self.count).ok(), ..self.near.clone() };
        Predicate { test: Test::Near(near), ..self.predicate() }
    }

    /// The score of a row with this vector, or `None` if the row is not admitted.
    pub fn admit(&self, vector: &[u8]) -> Option<f32> {
        self.near.admit(vector)
    }

    /// Adds an admitted row, and returns the row that it displaces.
    pub fn insert(&mut self, score: f32, row: T) -> Option<T> {
        self.rows.insert(self.rows.partition_point(|(other, _)| *other >= score), (score, row));
        let displaced = if self.rows.len() > self.count { self.rows.pop() } else { None };
        if let Some((worst, _)) = self.rows.last().filter(|_| self.rows.len() == self.count) {
            self.near.threshold_bits = worst.to_bits();
        }
        displaced.map(|(_, row)| row)
    }

    /// The rows, nearest first.
    pub fn into_rows(self) -> impl Iterator<Item = T> {
        self.rows.into_iter().map(|(_, row)| row)
    }
}
