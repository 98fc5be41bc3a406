//! Reads that gather the pages of enough replicas, without comparing, merging or repairing them.

use trefoil_model::PageEnd;

use super::{Phase, ReadAction, ReadAnswer, ReadOp, Want};
use crate::coordinator::read_repair;

impl ReadOp {
    /// Makes a read that has just started gather pages, and changes its first `actions` to ask for them. The answer has
    /// the fragments of one page after those of the other, so it is no ordered stream.
    pub(crate) fn gather(&mut self, actions: &mut [ReadAction]) {
        self.is_gathering = true;
        self.owe_page |= std::mem::take(&mut self.owe_digest);
        for action in actions {
            if let ReadAction::Ask(_, want) = action {
                *want = Want::Page;
            }
        }
    }

    /// Completes the read if its pages meet the level.
    pub(super) fn answer_gathered(&mut self, out: &mut Vec<ReadAction>) {
        if !self.requirement.met_by(self.paged()) {
            return;
        }

        let decode = |(replica, page): &(usize, _)| read_repair::decode(page, &self.command).map_err(|_| *replica);
        match self.pages.iter().map(decode).collect::<Result<Vec<_>, usize>>() {
            Ok(pages) => {
                let fragments = pages.into_iter().flatten().collect();
                self.phase = Phase::Over;
                out.push(ReadAction::Answer(Ok(ReadAnswer { fragments, end: PageEnd::Complete, repaired: false })));
            }
            Err(broken) => self.drop_broken(broken, out),
        }
    }
}
