//! The state machine of one read command at one consistency level, from choosing replicas to an answer that later reads
//! cannot go back on.
//!
//! ```text
//! a page from the best replica, digests from as many others as the level needs ──► all match ──► answer
//!        │ one fails or is slow: ask the next best       │ they differ
//!        ▼                                               ▼
//!   no replica left: Failed             ask every live replica in the level's scope for its page
//!                                                        ▼
//!                              merge up to the end of the shortest page ─► send each replica the data that it lacks
//!                                                                              ▼ enough replicas for the level
//!                                                                                have all merged data
//!                                                                            answer
//! ```
//!
//! Once answers differ, every live replica in the scope is read. Otherwise a quorum of one replica that lost data and
//! one that is stale would spread the older value over the only copy of the newer one (B037). Replicas that already
//! have everything count for the repair without being written to (B115).
//!
//! The read does not wait until the deadline for a silent replica. After [`ReadOp::settle`], the pages that have
//! arrived are merged if they meet the level, which is all that a quorum guarantees.
//!
//! Repair data is written without its mutation ID. If the only holder of the original then lost it in a power failure,
//! no ID would show that the replicas differ. So a holder first makes the original durable, with its ID. In a table
//! with `commit` durability, everything that can be read is durable already.

use std::sync::Arc;

use trefoil_model::codec::EncodedRow;
use trefoil_model::{Durability, Fragment, Page, ReadCommand, Timestamp};

use super::conflicts::{ConflictGuard, TieWatch};
use super::consistency::{ReplicaMask, Requirement, bit, indices};
use super::digest::{Digest, Unseen, digest};
use super::plain::PlainRows;
use super::plan::Order;
use super::read_repair::{self, Difference, Merged};
use super::write::{FailureReason, Unavailable};

pub use actions::{ReadAction, ReadAnswer, ReadError, Waiting, Want};

mod actions;
mod gathering;
mod ties;

/// One read command in progress.
#[derive(Debug)]
pub struct ReadOp {
    command: Arc<ReadCommand>,
    requirement: Requirement,
    unseen: Unseen,
    /// Tombstones below this bound are written back only where they cover data.
    repair_below: Option<Timestamp>,
    durability: Durability,
    /// The live replicas in the level's scope, best first.
    order: Order,
    /// The replicas that have been sent any request.
    asked: ReplicaMask,
    /// The replicas whose page is outstanding.
    owe_page: ReplicaMask,
    /// The replicas whose digest is outstanding.
    owe_digest: ReplicaMask,
    /// The replicas that were asked to sync their data, and have not confirmed it.
    owe_sync: ReplicaMask,
    /// The replicas that have confirmed the sync.
    secured: ReplicaMask,
    /// The replicas that were sent repair data, and have not acknowledged it.
    owe_repair: ReplicaMask,
    pages: Vec<(usize, Page)>,
    /// The decoded first page and its digest, once it has been compared with another answer.
    decoded: Option<(Contents, Digest)>,
    /// Whether a plain page that needs no merging is left encoded. The answer then has no fragments.
    pub(crate) keeps_plain_rows: bool,
    /// The rows of an answer that was left encoded.
    pub(crate) plain_rows: Option<Box<PlainRows>>,
    digests: Vec<(usize, Digest)>,
    failures: Vec<(usize, FailureReason)>,
    /// Whether the wait for the outstanding pages after a mismatch is over.
    settled: bool,
    /// Whether read repair is allowed. If not, the read fails when answers differ.
    may_repair: bool,
    /// See [`ReadOp::gather`].
    is_gathering: bool,
    /// Set once pages differ.
    guard: Option<Box<ConflictGuard>>,
    /// Set once pages have a tie that may be a conflict.
    watch: Option<Box<TieWatch>>,
    /// The replicas that do not count, because they are in a conflict without a majority.
    pub(crate) undecided: ReplicaMask,
    phase: Phase,
}

/// A page that has been checked.
#[derive(Debug)]
enum Contents {
    Fragments(Vec<Fragment<EncodedRow>>),
    Plain(Box<PlainRows>),
}

#[derive(Debug)]
enum Phase {
    /// Waiting for a page and as many digests as the level needs.
    Asking,
    /// The answers differed. Waiting for the pages of all other live replicas.
    Widening,
    /// Waiting until the repair data is durable on a replica that holds it.
    Securing(Merged),
    /// Waiting until enough replicas have everything.
    Repairing {
        have: ReplicaMask,
        answer: ReadAnswer,
    },
    Over,
}

impl ReadOp {
    /// Starts a read. `alive` lists the live replicas, best first, and `durability` is that of the table.
    ///
    /// `below` is a timestamp below which all replicas are known to have the same data. Older tombstones do not affect
    /// digests.
    pub fn start(
        command: Arc<ReadCommand>,
        requirement: Requirement,
        alive: &[usize],
        below: Option<Timestamp>,
        durability: Durability,
        out: &mut Vec<ReadAction>,
    ) -> Result<ReadOp, Unavailable> {
        let scope = requirement.scope();
        let order: Order = alive.iter().copied().filter(|replica| scope & bit(*replica) != 0).collect();
        let live = order.iter().fold(0, |mask, replica| mask | bit(*replica));
        if !requirement.met_by(live) {
            let (required, alive) = requirement.shortfall(live);
            return Err(Unavailable { required, alive });
        }

        let unseen = Unseen { now_s: command.now_s, below };
        let mut op = ReadOp {
            command,
            requirement,
            unseen,
            repair_below: below,
            durability,
            order,
            asked: 0,
            owe_page: 0,
            owe_digest: 0,
            owe_sync: 0,
            secured: 0,
            owe_repair: 0,
            pages: Vec::new(),
            decoded: None,
            keeps_plain_rows: false,
            plain_rows: None,
            digests: Vec::new(),
            failures: Vec::new(),
            settled: false,
            may_repair: true,
            is_gathering: false,
            guard: None,
            watch: None,
            undecided: 0,
            phase: Phase::Asking,
        };

        op.ask_enough(out);
        Ok(op)
    }

    /// The command that is sent to every replica.
    pub fn command(&self) -> &Arc<ReadCommand> {
        &self.command
    }

    /// The data that the replicas' digests must ignore.
    pub fn unseen(&self) -> Unseen {
        self.unseen
    }

    /// Raises the bound for repairing tombstones to one derived from a replica's watermark. A coordinator that is not a
    /// replica has no other source for it.
    pub(crate) fn repair_only_above(&mut self, below: Option<Timestamp>) {
        self.repair_below = self.repair_below.max(below);
    }

    /// Makes the read fail if answers differ, so that it writes nothing.
    pub(crate) fn forbid_repair(&mut self) {
        self.may_repair = false;
    }

    /// The event that the read is waiting for.
    pub fn waiting(&self) -> Waiting {
        match self.phase {
            Phase::Asking => Waiting::Answers,
            Phase::Widening => Waiting::Pages,
            Phase::Securing(_) | Phase::Repairing { .. } => Waiting::Repairs,
            Phase::Over => Waiting::Nothing,
        }
    }

    /// The replicas whose page or digest is outstanding.
    pub fn outstanding(&self) -> ReplicaMask {
        self.owe_page | self.owe_digest
    }

    /// Handles a replica's page.
    pub fn page(&mut self, replica: usize, page: Page, out: &mut Vec<ReadAction>) {
        let is_due = self.outstanding() & bit(replica) != 0;
        self.owe_page &= !bit(replica);
        self.owe_digest &= !bit(replica);
        if !is_due || !matches!(self.phase, Phase::Asking | Phase::Widening) {
            return;
        }

        self.digests.retain(|(other, _)| *other != replica);
        self.pages.push((replica, page));
        self.advance(out);
    }

    /// Handles a replica's digest.
    pub fn digest(&mut self, replica: usize, digest: Digest, out: &mut Vec<ReadAction>) {
        if self.owe_digest & bit(replica) == 0 {
            return;
        }
        self.owe_digest &= !bit(replica);
        if matches!(self.phase, Phase::Asking) {
            self.digests.push((replica, digest));
            self.advance(out);
        }
    }

    /// Handles a replica's confirmation that all data that was readable when it was asked to sync is durable.
    pub fn secured(&mut self, replica: usize, out: &mut Vec<ReadAction>) {
        self.secured |= bit(replica) & self.owe_sync;
        self.owe_sync &= !bit(replica);
        self.write_back(out);
    }

    /// Handles a replica's acknowledgement of repair data.
    pub fn repaired(&mut self, replica: usize, out: &mut Vec<ReadAction>) {
        if let Phase::Repairing { have, .. } = &mut self.phase {
            *have |= bit(replica) & self.owe_repair;
            self.owe_repair &= !bit(replica);
            self.finish_repair(out);
        }
    }

    /// Handles a request to a replica that has failed, or whose outcome is unknown.
    pub fn fail(&mut self, replica: usize, reason: FailureReason, out: &mut Vec<ReadAction>) {
        if (self.outstanding() | self.owe_sync | self.owe_repair) & bit(replica) == 0 {
            return;
        }

        self.owe_page &= !bit(replica);
        self.owe_digest &= !bit(replica);
        let owed_sync = self.owe_sync & bit(replica) != 0;
        self.owe_sync &= !bit(replica);
        let owed_repair = self.owe_repair & bit(replica) != 0;
        self.owe_repair &= !bit(replica);

        match self.phase {
            Phase::Asking | Phase::Widening => {
                self.failures.push((replica, reason));
                self.advance(out);
            }
            Phase::Securing(_) if owed_sync => {
                // The replica's data may be lost with it. Discard its page and ask all the others, including those that
                // were not waited for.
                self.pages.retain(|(other, _)| *other != replica);
                self.failures.push((replica, reason));
                self.widen(out);
            }
            Phase::Repairing { .. } if owed_repair => {
                self.failures.push((replica, reason));
                self.finish_repair(out);
            }
            Phase::Securing(_) | Phase::Repairing { .. } | Phase::Over => {}
        }
    }

    /// Starts a speculative read, because the answers are slower than usual. Returns the additional replica, or `None`
    /// if none could replace an outstanding one.
    pub fn speculate(&mut self, out: &mut Vec<ReadAction>) -> Option<usize> {
        let next = self.speculation_target()?;
        let want = if self.pages.is_empty() { Want::Page } else { Want::Digest };
        self.ask(next, want, out);
        Some(next)
    }

    /// Whether [`ReadOp::speculate`] would ask a replica.
    pub fn can_speculate(&self) -> bool {
        self.speculation_target().is_some()
    }

    fn speculation_target(&self) -> Option<usize> {
        if !matches!(self.phase, Phase::Asking) {
            return None;
        }
        let answered = self.answered();
        let counted = |replicas| self.requirement.counted(replicas);
        self.unasked().find(|replica| counted(answered | bit(*replica)) > counted(answered))
    }

    /// Ends the wait for outstanding pages after a mismatch. The read continues without them as soon as the level is
    /// met.
    pub fn settle(&mut self, out: &mut Vec<ReadAction>) {
        if matches!(self.phase, Phase::Widening) {
            self.settled = true;
            self.advance(out);
        }
    }

    /// Fails the read with a timeout, because its deadline has passed.
    pub fn expire(&mut self, out: &mut Vec<ReadAction>) {
        let (had, data_present) = match &self.phase {
            Phase::Over => return,
            Phase::Securing(merged) => (self.paged() & !merged.lacking(), true),
            Phase::Repairing { have, .. } => (*have, true),
            Phase::Asking | Phase::Widening => (self.answered(), !self.pages.is_empty()),
        };

        self.phase = Phase::Over;
        let (required, received) = self.requirement.shortfall(had);
        out.push(ReadAction::Answer(Err(ReadError::Timeout { required, received, data_present })));
    }

    fn paged(&self) -> ReplicaMask {
        self.pages.iter().fold(0, |mask, (replica, _)| mask | bit(*replica))
    }

    fn answered(&self) -> ReplicaMask {
        self.digests.iter().fold(self.paged(), |mask, (replica, _)| mask | bit(*replica))
    }

    /// Replicas that were not asked yet, best first.
    fn unasked(&self) -> impl Iterator<Item = usize> {
        self.order.iter().copied().filter(|replica| self.asked & bit(*replica) == 0)
    }

    fn has_failed(&self, replica: usize) -> bool {
        self.failures.iter().any(|(failed, _)| *failed == replica)
    }

    fn ask(&mut self, replica: usize, want: Want, out: &mut Vec<ReadAction>) {
        let want = if self.is_gathering { Want::Page } else { want };
        self.asked |= bit(replica);
        match want {
            Want::Page => self.owe_page |= bit(replica),
            Want::Digest => self.owe_digest |= bit(replica),
        }
        out.push(ReadAction::Ask(replica, want));
    }

    /// Asks as many further replicas as the level needs, beyond those that have answered or are outstanding. Makes sure
    /// that one replica is asked for its page.
    fn ask_enough(&mut self, out: &mut Vec<ReadAction>) {
        let has_page = !self.pages.is_empty() || self.owe_page != 0;
        if has_page && self.requirement.met_by(self.answered() | self.outstanding()) {
            return;
        }

        let unasked: Order = self.unasked().collect();
        let more = self.requirement.choose(&unasked, self.answered() | self.outstanding());

        let mut page_of = None;
        if !has_page {
            // If no other replica is left, ask one whose digest is known or outstanding for its page as well.
            let candidates = if more != 0 { more } else { self.answered() | self.outstanding() };
            let may_have_it = |replica: &usize| candidates & bit(*replica) != 0 && !self.has_failed(*replica);
            page_of = self.order.iter().copied().find(may_have_it);
        }

        if let Some(replica) = page_of {
            self.ask(replica, Want::Page, out);
        }
        for replica in indices(more).filter(|replica| Some(*replica) != page_of) {
            self.ask(replica, Want::Digest, out);
        }
    }

    /// Advances the read after an answer or a failure.
    fn advance(&mut self, out: &mut Vec<ReadAction>) {
        match self.phase {
            Phase::Asking => {
                self.ask_enough(out);
                self.compare(out);
            }
            Phase::Widening if self.may_merge() => self.merge(out),
            Phase::Widening if !self.requirement.met_by(self.paged() | self.owe_page) => self.give_up(out),
            Phase::Widening | Phase::Securing(_) | Phase::Repairing { .. } | Phase::Over => {}
        }
    }

    fn may_merge(&self) -> bool {
        (self.owe_page == 0 || self.settled) && self.requirement.met_by(self.paged())
    }

    /// Compares the answers so far. One mismatch widens the read to all replicas, and enough matching answers complete
    /// it.
    fn compare(&mut self, out: &mut Vec<ReadAction>) {
        let answered = self.answered();
        if !self.requirement.met_by(answered | self.outstanding()) || (self.pages.is_empty() && self.owe_page == 0) {
            return self.give_up(out);
        }
        if self.pages.is_empty() || (answered.count_ones() == 1 && !self.requirement.met_by(answered)) {
            return;
        }

        if self.is_gathering {
            return self.answer_gathered(out);
        }
        match self.all_equal() {
            Err(broken) => self.drop_broken(broken, out),
            Ok(false) if self.may_repair => self.widen(out),
            Ok(false) => self.give_up(out),
            Ok(true) if self.requirement.met_by(answered) => self.answer_equal(out),
            Ok(true) => {}
        }
    }

    /// Whether all answers match. The error is a replica whose page is malformed.
    fn all_equal(&mut self) -> Result<bool, usize> {
        let (first, page) = &self.pages[0];
        if self.digests.is_empty() && self.pages.iter().all(|(_, other)| other == page) {
            return Ok(true);
        }

        let own = match self.decoded {
            Some((_, own)) => own,
            None => {
                // Validate the page first, because malformed bytes have no digest.
                let contents = self.check(page).map_err(|_| *first)?;
                let own = match &contents {
                    Contents::Fragments(_) => digest(page, self.unseen).map_err(|_| *first)?,
                    Contents::Plain(rows) => rows.digest(page, self.unseen).map_err(|_| *first)?,
                };
                self.decoded = Some((contents, own));
                own
            }
        };

        for (replica, page) in &self.pages[1..] {
            read_repair::decode(page, &self.command).map_err(|_| *replica)?;
            if digest(page, self.unseen).map_err(|_| *replica)? != own {
                return Ok(false);
            }
        }
        Ok(self.digests.iter().all(|(_, digest)| *digest == own))
    }

    fn check(&self, page: &Page) -> trefoil_model::Result<Contents> {
        if self.keeps_plain_rows
            && let Some(rows) = PlainRows::check(page, &self.command)
        {
            return Ok(Contents::Plain(Box::new(rows)));
        }
        read_repair::decode(page, &self.command).map(Contents::Fragments)
    }

    /// Discards a malformed page, and counts its replica as failed.
    fn drop_broken(&mut self, broken: usize, out: &mut Vec<ReadAction>) {
        self.pages.retain(|(replica, _)| *replica != broken);
        self.decoded = None;
        self.failures.push((broken, FailureReason::Malformed));
        self.advance(out);
    }

    /// Asks every live replica for its page, because the answers differ.
    fn widen(&mut self, out: &mut Vec<ReadAction>) {
        (self.phase, self.settled) = (Phase::Widening, false);
        let known = self.paged() | self.owe_page;
        for replica in self.order.clone() {
            if known & bit(replica) == 0 && !self.has_failed(replica) {
                self.ask(replica, Want::Page, out);
            }
        }

        self.digests.clear();
        self.advance(out);
    }

    /// Completes the read with the first page, because all answers match.
    fn answer_equal(&mut self, out: &mut Vec<ReadAction>) {
        let (replica, page) = &self.pages[0];
        let decoded = self.decoded.take().map(|(contents, _)| Ok(contents));
        match decoded.unwrap_or_else(|| self.check(page)) {
            Ok(contents) => {
                let fragments = match contents {
                    Contents::Fragments(fragments) => fragments,
                    Contents::Plain(rows) => {
                        self.plain_rows = Some(rows);
                        Vec::new()
                    }
                };
                let end = page.end.clone();
                self.phase = Phase::Over;
                out.push(ReadAction::Answer(Ok(ReadAnswer { fragments, end, repaired: false })));
            }
            Err(_) => self.drop_broken(*replica, out),
        }
    }

    /// Merges differing pages, and starts the read repair once its data is durable on some replica.
    fn merge(&mut self, out: &mut Vec<ReadAction>) {
        if self.is_held_by_ties(out) {
            return;
        }

        let purgeable = self.repair_below.map(|below| Unseen { below: Some(below), ..self.unseen });
        match read_repair::merge(&self.command, &self.pages, purgeable) {
            Ok(merged) => {
                if self.durability == Durability::Periodic && merged.lacking() != 0 {
                    let asked = self.owe_sync | self.secured;
                    for holder in indices(self.holders(&merged) & !asked) {
                        out.push(ReadAction::Secure(holder));
                    }
                    self.owe_sync |= self.holders(&merged) & !self.secured;
                }
                self.phase = Phase::Securing(merged);
                self.write_back(out);
            }
            Err(broken) => self.drop_broken(broken, out),
        }
    }

    /// The replicas that hold the repair data: those that lack nothing, of which any one suffices, or else all of them
    /// together.
    fn holders(&self, merged: &Merged) -> ReplicaMask {
        let whole = self.paged() & !merged.lacking();
        if whole != 0 { whole } else { self.paged() }
    }

    /// Sends each replica the data that it lacks, if that data is durable on its holders.
    fn write_back(&mut self, out: &mut Vec<ReadAction>) {
        let Phase::Securing(merged) = &self.phase else { return };
        let lacking = merged.lacking();
        let paged = self.paged();
        let is_durable = self.secured & !lacking & paged != 0 || paged & !self.secured == 0;
        if self.durability == Durability::Periodic && lacking != 0 && !is_durable {
            return;
        }

        if let Phase::Securing(merged) = std::mem::replace(&mut self.phase, Phase::Over) {
            let answer = ReadAnswer { fragments: merged.fragments, end: merged.end, repaired: lacking != 0 };
            self.owe_repair = lacking;
            self.phase = Phase::Repairing { have: paged & !lacking, answer };
            for Difference { replica, mutations } in merged.differences {
                out.push(ReadAction::Repair(replica, mutations));
            }
            self.finish_repair(out);
        }
    }

    /// Completes the read once enough replicas have everything, or fails it once that is impossible.
    fn finish_repair(&mut self, out: &mut Vec<ReadAction>) {
        let Phase::Repairing { have, answer } = &mut self.phase else { return };
        if self.requirement.met_by(*have) {
            let answer = ReadAnswer {
                fragments: std::mem::take(&mut answer.fragments),
                end: answer.end.clone(),
                repaired: answer.repaired,
            };
            self.phase = Phase::Over;
            out.push(ReadAction::Answer(Ok(answer)));
        } else if !self.requirement.met_by(*have | self.owe_repair) {
            self.give_up(out);
        }
    }

    /// Fails the read, because too many replicas have failed for the level to be met.
    fn give_up(&mut self, out: &mut Vec<ReadAction>) {
        let had = if let Phase::Repairing { have, .. } = self.phase { have } else { self.answered() };
        let (required, received) = self.requirement.shortfall(had);
        self.phase = Phase::Over;
        out.push(ReadAction::Answer(Err(ReadError::Failed { required, received, reasons: self.failures.clone() })));
    }
}
