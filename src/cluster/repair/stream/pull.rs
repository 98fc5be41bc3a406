//! Pulls the pieces of a source's pinned files, several at a time, and writes them to new files in order.

use std::collections::VecDeque;

use trefoil_model::{Error, NodeId};
use trefoil_storage::store::Refill;

use super::Local;
use super::calls::Calls;
use super::error::CopyError;
use super::message::{Offer, Question};

/// The maximum number of pieces that are requested and not yet written. It bounds a receiver's memory.
const WINDOW_PIECES: usize = 8;

/// Why a batch failed.
pub(super) enum Fault {
    /// The source has failed, and another one may succeed.
    Source(CopyError),
    /// This node has failed, so no other source would help.
    Local(CopyError),
}

/// The result of [`Pull::advance`].
pub(super) enum Pulled {
    /// There are calls to send, or a piece was written.
    Some,
    /// The next piece has not arrived.
    Nothing,
    /// All files are complete.
    All,
}

pub(super) struct Pull {
    source: NodeId,
    pub(super) offer: Offer,
    pub(super) refill: Refill,
    /// The bytes that were written.
    pub(super) bytes: u64,
    /// The file and the piece to request next.
    next: (u32, u32),
    /// The requested pieces, each with its call.
    requested: VecDeque<((u32, u32), u64)>,
}

impl Pull {
    /// This node's metadata must have reached the offer's epoch, so that an unknown table is a dropped one.
    pub(super) fn new(source: NodeId, offer: Offer, refill: Refill) -> Pull {
        Pull { source, offer, refill, bytes: 0, next: (0, 0), requested: VecDeque::new() }
    }

    /// Either fills the window or writes one piece, so that calls never wait for the disk.
    pub(super) fn advance(&mut self, local: &Local<'_>, calls: &mut Calls) -> Result<Pulled, Fault> {
        let state = (local.state)();
        let source = self.source;
        let in_flight = self.requested.len();
        while self.requested.len() < WINDOW_PIECES
            && let Some(summary) = self.offer.files.get(self.next.0 as usize)
        {
            let (file, piece) = self.next;
            if piece >= summary.pieces || state.schema().table(summary.table).is_none() {
                self.next = (file + 1, 0);
                continue;
            }
            let question = Question::Piece { session: self.offer.session, file, piece };
            self.requested.push_back((self.next, calls.send(source, question)));
            self.next.1 += 1;
        }
        if self.requested.len() > in_flight {
            return Ok(Pulled::Some);
        }

        let Some(((file, number), id)) = self.requested.pop_front_if(|(_, id)| calls.has_ended(*id)) else {
            return Ok(if self.requested.is_empty() { Pulled::All } else { Pulled::Nothing });
        };

        let piece = calls.take_bytes(id);
        let file = &self.offer.files[file as usize];
        let Some(table) = state.schema().table(file.table) else { return Ok(Pulled::Some) };
        let unreadable = |cause| Fault::Source(CopyError::ReadTable { table: table.name.clone(), node: source, cause });
        let piece = piece.map_err(unreadable)?;

        self.bytes += piece.len() as u64;
        match self.refill.add_piece(local.store, file, number, piece) {
            Ok(()) => Ok(Pulled::Some),
            Err(error @ (Error::Corrupt(_) | Error::Invalid { .. })) => Err(unreadable(error.into())),
            Err(cause) => Err(Fault::Local(CopyError::WriteFile { table: table.name.clone(), cause })),
        }
    }
}
