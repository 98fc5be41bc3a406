//! The position that a search has reached in the order of the ring.

use std::cmp::Ordering;

use trefoil_model::codec::position::{put_position, read_position};
use trefoil_model::codec::varint::Reader;
use trefoil_model::codec::wire::Wire;
use trefoil_model::{ClusteringKey, Direction, PagePosition, PartitionKey, Result, RowPosition, Token};

use crate::coordinator::Start;

/// A place between two rows. Unlike a [`PagePosition`], it can lie between two vnodes.
#[derive(Debug, Clone)]
pub(super) enum Position {
    /// Before all partitions with this token.
    Before(Token),
    At(PagePosition),
    End,
}

impl Position {
    /// The position after all partitions up to this token, or without a token after all partitions.
    pub(super) fn behind(token: Option<Token>) -> Position {
        token.and_then(|token| token.0.checked_add(1)).map_or(Position::End, |next| Position::Before(Token(next)))
    }

    /// The position after this row, or without a row after the partition.
    pub(super) fn after(partition: &PartitionKey, row: Option<&ClusteringKey>) -> Position {
        let row = row.cloned().map_or(RowPosition::End, RowPosition::After);
        Position::At(PagePosition { partition: partition.clone(), row })
    }

    pub(super) fn of(start: &Start) -> Position {
        match start {
            Start::Beginning => Position::Before(Token(i64::MIN)),
            Start::Behind(token) => Position::behind(Some(*token)),
            Start::Resume(resume) => Position::At(resume.position.clone()),
        }
    }

    /// The lowest token that can follow.
    pub(super) fn token(&self) -> Option<Token> {
        match self {
            Position::Before(token) => Some(*token),
            Position::At(position) => Some(position.partition.token()),
            Position::End => None,
        }
    }

    /// The position within a partition, if this is one.
    pub(super) fn within(&self) -> Option<&PagePosition> {
        if let Position::At(position) = self { Some(position) } else { None }
    }
}

impl Ord for Position {
    fn cmp(&self, other: &Position) -> Ordering {
        match (self, other) {
            (Position::At(a), Position::At(b)) => {
                a.partition.cmp(&b.partition).then_with(|| a.row.compare(&b.row, Direction::Forward))
            }
            _ => {
                let rank = |it: &Position| (it.token().is_none(), it.token(), it.within().is_some());
                rank(self).cmp(&rank(other))
            }
        }
    }
}

impl PartialOrd for Position {
    fn partial_cmp(&self, other: &Position) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Position {
    fn eq(&self, other: &Position) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Position {}

impl Wire for Position {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Position::Before(token) => (0u8, token.0).put(out),
            Position::At(position) => {
                out.push(1);
                put_position(out, position);
            }
            Position::End => out.push(2),
        }
    }

    fn read(reader: &mut Reader) -> Result<Position> {
        match reader.u8()? {
            0 => Ok(Position::Before(Token(reader.zigzag()?))),
            1 => Ok(Position::At(read_position(reader)?)),
            2 => Ok(Position::End),
            other => Err(reader.corrupt(format!("unknown search position {other}")).into()),
        }
    }
}
