//! The exchange of differing rows between replicas: one reads and offers them, and the others write what they lack.
//!
//! Replicas are never read at the same instant, so a row that is being written differs without being damaged. A
//! receiver therefore asks only whether it has everything in the offer, and asks again for a few seconds. Newer writes
//! cannot make that false, so even a row that changes all the time can be proven.

use std::collections::{BTreeSet, VecDeque};

use trefoil_model::codec::{CheckedRecord, RecordKind};
use trefoil_model::{NodeId, Stamp, Timestamps};

use super::content::{Content, has_live_data_below};
use super::items::Item;
use super::message::{Offered, Part, Pushed, Request, Traffic, Verdict};
use super::problem::Problem;
use super::round::{Job, Round};
use super::serving::{Action, Input, Progress, WORK_MAX_US};
use super::session::{Local, Session};
use super::ties::refuses_ties;
use super::wire::{Body, Hash};
use crate::coordinator::Unseen;
use crate::coordinator::read_repair::pieces;

/// The pauses after which a receiver looks again for a write that may be in flight, in microseconds.
const GRACE_US: [u64; 4] = [100_000, 400_000, 1_000_000, 1_500_000];

/// A write with a timestamp that is older than this many microseconds gets only the first pause.
const SETTLED_US: i64 = 10_000_000;

/// The maximum number of repeats of the last pause, while the replica knows that mutations are in transit to it.
const EXTRA_PAUSES_MAX: usize = 4;

/// Records are logged in batches of about this size at most, so that clients' writes find room in the queue.
const LOG_RECORDS_MAX: usize = 1_024;
const LOG_BYTES_MAX: usize = 4 << 20;

/// The sending side.
#[derive(Debug)]
pub(super) struct Pushing {
    session: Hash,
    targets: Vec<NodeId>,
    items: VecDeque<(Item, bool)>,
    /// For each item that was read: the version that is offered, if any.
    versions: Vec<Result<Option<Hash>, Problem>>,
    offered: Vec<Offered>,
    offered_bytes: usize,
    round: Option<Round>,
}

impl Pushing {
    pub(super) fn new(session: Hash, targets: Vec<NodeId>, items: Vec<(Item, bool)>) -> Pushing {
        let versions = Vec::new();
        let offered = Vec::new();
        Pushing { session, targets, items: items.into(), versions, offered, offered_bytes: 0, round: None }
    }

    pub(super) fn step(
        &mut self,
        local: &Local<'_>,
        session: &Session,
        input: Input,
        elapsed_us: u64,
    ) -> Result<Progress, Problem> {
        let mut read_bytes = 0;
        while read_bytes < local.sessions.limits.step_bytes
            && let Some((item, is_attested)) = self.items.pop_front()
        {
            let version = self.read(local, session, item, is_attested, &mut read_bytes);
            self.versions.push(version);
            if self.offered_bytes >= local.sessions.limits.message_bytes || elapsed_us >= WORK_MAX_US {
                self.items.clear();
            }
        }

        if read_bytes > 0 {
            return Ok(Progress::Act(Action::Throttle(read_bytes)));
        }

        let mut round = match self.round.take() {
            Some(round) => round,
            None => self.offer(local, session)?,
        };

        let calls = round.step(if let Input::Replies(replies) = input { replies } else { Vec::new() });
        if calls.is_empty() {
            return Ok(self.finish(round));
        }
        self.round = Some(round);
        Ok(Progress::Act(Action::Call(calls)))
    }

    fn read(
        &mut self,
        local: &Local<'_>,
        session: &Session,
        item: Item,
        is_attested: bool,
        read_bytes: &mut u64,
    ) -> Result<Option<Hash>, Problem> {
        let scope = session.scope_at(local, item.unit, Some(&item.position))?;
        // The watermark is taken before the read, so that the content includes every tombstone up to it.
        let ahead_us = (local.standing)(scope.slice).reconciled.0.saturating_sub(scope.reconciled.0).max(0);
        let content = Content::read(local.store, &scope, &item.position, read_bytes)?;
        let version = content.version(scope.unseen.now_s)?;

        if version.is_some() {
            let offered = Offered { item, content, ahead_us, is_attested };
            self.offered_bytes += offered.encode().len();
            self.offered.push(offered);
        }
        Ok(version.map(|version| version.hash))
    }

    /// Starts the round that offers the rows. It runs in a step after the reads, with metadata that would show a
    /// suspension that began during them.
    fn offer(&mut self, local: &Local<'_>, session: &Session) -> Result<Round, Problem> {
        let mut offered = Vec::new();
        let versions = self.versions.iter_mut().filter(|version| matches!(version, Ok(Some(_))));
        for (version, row) in versions.zip(self.offered.drain(..)) {
            match session.scope(local, row.item.unit) {
                Ok(_) => offered.push(row),
                Err(problem) => *version = Err(problem),
            }
        }

        let mut round = Round::new(local.node, local.state.ring().clone(), self.session);
        if !offered.is_empty() {
            // Data of a periodic table leaves a replica only once it is durable there.
            local.store.sync()?;
            round.add(Job::new(&Request::Offer((local.wall.seconds(), offered)), self.targets.clone()));
        }
        Ok(round)
    }

    fn finish(&mut self, mut round: Round) -> Progress {
        let answers = round.take_answers().pop().unwrap_or_default();
        let verdict = |target: &NodeId, at: usize| {
            let parts = answers.get(target).map(|parts| parts.as_ref().map_err(Problem::clone)).transpose()?;
            let part = parts.and_then(|parts| parts.get(at)).ok_or(Problem::IncompleteAnswer)?;
            Ok(Verdict::decode(part.clone()?)?)
        };

        let mut offered = 0..;
        let parts = self.versions.drain(..).map(|version| {
            let version = version?;
            let at = version.and_then(|_| offered.next());
            let verdicts = self.targets.iter().filter_map(|target| Some(verdict(target, at?))).collect();
            Ok(Pushed { version, verdicts }.encode())
        });
        Progress::Done(parts.collect(), round.traffic)
    }
}

/// The receiving side.
#[derive(Debug)]
pub(super) struct Receiving {
    senders_now_s: i64,
    offered: Vec<Offered>,
    verdicts: Vec<Result<Verdict, Problem>>,
    /// The rows to look at before the next pause, and after it.
    due: VecDeque<usize>,
    later: VecDeque<usize>,
    pauses: usize,
    /// The records that heal, each with its row.
    records: VecDeque<(usize, CheckedRecord)>,
    /// The rows of the records that are being logged.
    logging: Vec<usize>,
}

impl Receiving {
    pub(super) fn new(senders_now_s: i64, offered: Vec<Offered>) -> Receiving {
        let due = (0..offered.len()).collect();
        let later = VecDeque::new();
        let records = VecDeque::new();
        Receiving { senders_now_s, offered, verdicts: Vec::new(), due, later, pauses: 0, records, logging: Vec::new() }
    }

    pub(super) fn step(&mut self, local: &Local<'_>, session: &Session, input: Input) -> Result<Progress, Problem> {
        if self.verdicts.len() < self.offered.len() {
            self.verdicts = vec![Ok(Verdict::default()); self.offered.len()];
            let scopes = self.offered.iter().filter_map(|row| session.scope(local, row.item.unit).ok());
            let slices: BTreeSet<_> = scopes.map(|scope| scope.slice).collect();
            return Ok(Progress::Act(Action::Pin(slices.into_iter().collect())));
        }

        if let Input::Logged(Err(reason)) = input {
            for at in &self.logging {
                self.verdicts[*at] = Err(Problem::NotLogged(reason.clone()));
            }
        }

        let mut read_bytes = 0;
        while read_bytes < local.sessions.limits.step_bytes
            && let Some(at) = self.due.pop_front()
        {
            self.verdicts[at] = self.look(local, session, at, &mut read_bytes);
        }
        if read_bytes > 0 {
            return Ok(Progress::Act(Action::Throttle(read_bytes)));
        }

        if !self.later.is_empty() {
            self.due = std::mem::take(&mut self.later);
            self.pauses += 1;
            return Ok(Progress::Act(Action::Wait(GRACE_US[self.pauses.min(GRACE_US.len()) - 1])));
        }

        let records = self.next_records(local, session);
        if !records.is_empty() {
            return Ok(Progress::Act(Action::Log(records)));
        }

        let parts = self.verdicts.drain(..).map(|verdict| -> Part { Ok(verdict?.encode()) });
        Ok(Progress::Done(parts.collect(), Traffic::default()))
    }

    /// Compares one offered row with the replica's, and schedules another look or a write if a part is missing.
    fn look(&mut self, local: &Local<'_>, session: &Session, at: usize, read: &mut u64) -> Result<Verdict, Problem> {
        let Offered { item, content, ahead_us, is_attested } = &self.offered[at];
        let scope = session.scope_at(local, item.unit, Some(&item.position))?;

        // The vnode is pinned, so nothing above this limit is purged before the write.
        let standing = (local.standing)(scope.slice);
        let purge_limit = scope.purge_limit(local.state, standing.purged).filter(|_| !scope.is_gated);
        // Either node's compaction may have dropped a value that had expired by its clock.
        let now_s = local.wall.seconds().max(self.senders_now_s).max(scope.unseen.now_s);
        let unseen = Unseen { now_s, below: scope.unseen.below.max(purge_limit) };

        let compared = content.compare(local.store, &scope, &item.position, unseen, read)?;
        let mut verdict = Verdict { has_more: compared.has_more, ..Verdict::default() };
        let Some(missing) = compared.missing else { return Ok(verdict) };

        let is_bounded =
            local.state.schema().table(scope.table).is_some_and(|it| it.options.timestamps == Timestamps::Bounded);
        let is_old = content.newest().is_some_and(|newest| newest.0 < local.wall.0.saturating_sub(SETTLED_US));
        let pauses = match standing.is_behind {
            true => GRACE_US.len() + EXTRA_PAUSES_MAX,
            false if is_bounded && is_old => 1,
            false => GRACE_US.len(),
        };
        if self.pauses < pauses && content.newest() >= unseen.below {
            self.later.push_back(at);
            return Ok(verdict);
        }

        if compared.is_tied && refuses_ties(local, &scope) {
            return Err(Problem::Tied);
        }
        let known_through = Stamp(scope.reconciled.0.saturating_add(*ahead_us));
        if known_through < standing.purged {
            return Err(Problem::Purged);
        }

        verdict.lacked = true;
        verdict.withheld = !is_attested && purge_limit.is_some_and(|limit| has_live_data_below(&missing, limit, now_s));
        if session.plan.heal && !scope.is_gated && !verdict.withheld {
            let kind = RecordKind::Nameless { composer: local.node, known_through };
            let record = |piece| (at, CheckedRecord::encode(kind, scope.slice.0, local.wall, &piece));
            self.records.extend(pieces(missing).into_iter().map(record));
        }
        Ok(verdict)
    }

    /// The next batch of records whose units are still as planned.
    fn next_records(&mut self, local: &Local<'_>, session: &Session) -> Vec<CheckedRecord> {
        let mut records = Vec::new();
        let mut bytes = 0;
        self.logging.clear();
        while bytes < LOG_BYTES_MAX
            && records.len() < LOG_RECORDS_MAX
            && let Some((at, record)) = self.records.pop_front()
        {
            if let Err(problem) = session.scope(local, self.offered[at].item.unit) {
                self.verdicts[at] = Err(problem);
                continue;
            }
            bytes += record.bytes().len();
            self.logging.push(at);
            records.push(record);
        }
        records
    }
}
