//! Fetches the chunk headers that make up a [`LogTail`].

use futures_util::future::join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use trefoil::backup::{Part, PieceHead};
use trefoil::model::Stamp;
use trefoil::unstable::restore::{LogTail, Span, Undecodable};

use super::{AT_ONCE, Repository, damaged};
use crate::{Error, Result};

/// Pieces behind a part that are asked for before anybody knows which there are: a backup's own cut needs no more, so
/// that no keys are listed for it.
const NEXT_PIECES: u64 = 4;

pub(super) fn undecodable(Undecodable { key, error }: Undecodable) -> Error {
    damaged(&key, error.to_string())
}

impl Repository {
    /// The pieces behind a part, without a gap, up to the one that closes the time, if one does.
    pub(super) async fn log_tail(&self, part: Part, span: Span) -> Result<LogTail> {
        let mut tail = LogTail::new(part).map_err(undecodable)?;
        let (node, first) = (tail.part.node, tail.part.first_piece);
        let next = first..first.saturating_add(NEXT_PIECES);
        let next = join_all(next.map(|number| self.head(node, number))).await;
        // What became of the others does not matter if these suffice, and shows below if they do not.
        tail.take(next.into_iter().map_while(Result::ok).collect(), span).map_err(undecodable)?;
        if tail.is_open() {
            let numbers = self.pieces(node, tail.next()).await?;
            self.take_heads(&mut tail, numbers.into_iter(), span).await?;
        }
        Ok(tail)
    }

    /// The same pieces again as when `last` was the last of them, whatever has come since.
    pub(super) async fn log_tail_up_to(&self, part: Part, last: u64, span: Span) -> Result<LogTail> {
        let numbers = part.first_piece..=last;
        let mut tail = LogTail::new(part).map_err(undecodable)?;
        self.take_heads(&mut tail, numbers, span).await?;
        Ok(tail)
    }

    /// Takes in pieces by their numbers, until the time is closed or some are missing.
    async fn take_heads(&self, tail: &mut LogTail, mut numbers: impl Iterator<Item = u64>, span: Span) -> Result<()> {
        let node = tail.part.node;
        while tail.is_open() {
            let some: Vec<u64> = numbers.by_ref().take(AT_ONCE).collect();
            if some.is_empty() {
                break;
            }
            let asked = some.into_iter().map(|number| self.head(node, number));
            let heads: Vec<PieceHead> = stream::iter(asked).buffered(AT_ONCE).try_collect().await?;
            tail.take(heads, span).map_err(undecodable)?;
        }
        Ok(())
    }

    /// Adds the names of those pieces that hold something later too: only their records tell which are of the time.
    pub(super) async fn all_names(&self, tail: &mut LogTail, at: Stamp) -> Result<()> {
        for number in tail.straddling(at) {
            let piece = self.piece(tail.part.node, number).await?;
            tail.add_names(&piece, at).map_err(undecodable)?;
        }
        Ok(())
    }
}
