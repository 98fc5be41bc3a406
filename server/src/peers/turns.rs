//! Lets a lane's other tasks run while it serves a peer's reads.
//!
//! A read of a hundred bytes can ask for a megabyte, so one message can hold seconds of work. Done at once, it would
//! stop the lane's heartbeats, and its peers would close their links.

use tokio::task::yield_now;
use trefoil_model::Instant;
use trefoil_proto::v1::PeerOperation;
use trefoil_proto::v1::peer_operation::Op;

use crate::clock;

/// The clock is checked after this many reads.
const GROUP_READS: usize = 64;

/// The link yields if it has not done so for this many microseconds.
const TURN_US: u64 = 10_000;

/// Tracks when one link last yielded.
pub(super) struct Turns {
    yielded_at: Instant,
    /// The reads of the current group, which may span messages.
    reads: usize,
}

impl Turns {
    pub(super) fn new() -> Turns {
        Turns { yielded_at: clock::now(), reads: 0 }
    }

    /// Passes all operations to `execute`, in order.
    pub(super) async fn serve(&mut self, operations: Vec<PeerOperation>, mut execute: impl FnMut(Vec<PeerOperation>)) {
        let mut rest = operations.into_iter();
        while let Some(length) = self.fill_group(rest.as_slice()) {
            execute(rest.by_ref().take(length).collect());

            if clock::now().since_us(self.yielded_at) >= TURN_US {
                yield_now().await;
                self.yielded_at = clock::now();
            }
        }
        execute(rest.collect());
    }

    /// Returns how many of `operations` complete the current group, if they do.
    fn fill_group(&mut self, operations: &[PeerOperation]) -> Option<usize> {
        for (at, operation) in operations.iter().enumerate() {
            self.reads += usize::from(matches!(operation.op, Some(Op::Read(_))));
            if self.reads == GROUP_READS {
                self.reads = 0;
                return Some(at + 1);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn slow_reads_yield_after_each_group_however_they_are_divided_into_messages() {
        let read = |id| PeerOperation { id, op: Some(Op::Read(Box::default())), ..PeerOperation::default() };
        let reads: Vec<PeerOperation> = (0..150).map(read).collect();

        for message_reads in [50, 150] {
            let served = RefCell::new(Vec::<PeerOperation>::new());
            let execute_slowly = |operations: Vec<PeerOperation>| {
                served.borrow_mut().extend(operations);
                let began = clock::now();
                while clock::now().since_us(began) < TURN_US {}
            };
            let mut serving = pin!(async {
                let mut turns = Turns::new();
                for message in reads.chunks(message_reads) {
                    turns.serve(message.to_vec(), execute_slowly).await;
                }
            });

            let mut yields = Vec::new();
            while serving.as_mut().now_or_never().is_none() {
                yields.push(served.borrow().len());
            }
            assert_eq!(yields, [64, 128]);
            assert_eq!(reads, *served.borrow());
        }
    }
}
