//! Answers one call of an audit, in steps of bounded work.

use bytes::Bytes;
use trefoil_model::codec::CheckedRecord;
use trefoil_model::codec::wire::Wire;
use trefoil_model::{Instant, KeyspaceId, PartitionKey, Stamp, Token, TokenRange, Vnode};
use trefoil_storage::received::Slice;
use trefoil_storage::store::digest::DigestRange;

use super::changes::Listing;
use super::content::Content;
use super::exchange::{Pushing, Receiving};
use super::items::{Rows, SEEK_BYTES, Span, Sum};
use super::message::{Answers, Envelope, JobTerms, Part, Problems, Reply, Request, Traffic};
use super::plan::{Plan, Unit};
use super::problem::Problem;
use super::round::{Job, Round};
use super::session::{Local, Session, note_problem};
use super::ties::{EVIDENCE_PAUSE_US, Evidence};
use super::tree::{Tree, read_branches};
use super::wire::{Body, Hash, Runs};
use super::{Call, Replies};
use crate::coordinator::REPLICAS_MAX;

/// A replica answers after this many microseconds, with the parts that it has.
pub(super) const WORK_MAX_US: u64 = 20_000_000;

/// How long a replica waits for the driver's metadata, and how often it checks, in microseconds.
const METADATA_WAIT_US: u64 = 10_000_000;
const METADATA_POLL_US: u64 = 50_000;

/// The partitions with one token are searched in pages of this many.
const KEYS_PER_PAGE: usize = 64;

/// The next action for the caller of [`Serving::step`].
#[derive(Debug)]
pub enum Action {
    /// This many bytes were read. Apply the throttles, then pass [`Input::Continue`].
    Throttle(u64),
    /// Wait this many microseconds, then pass [`Input::Continue`].
    Wait(u64),
    /// Keep the purge watermarks of these vnodes from rising until the call ends. Pass [`Input::Continue`].
    Pin(Vec<Slice>),
    /// Make these calls at once, and pass [`Input::Replies`].
    Call(Vec<Call>),
    /// Log these records, and pass [`Input::Logged`] when they are durable and readable.
    Log(Vec<CheckedRecord>),
    /// Answer the call with these bytes.
    Reply(Bytes),
}

/// The result of an [`Action`].
#[derive(Debug)]
pub enum Input {
    /// Also the input of the first step.
    Continue,
    /// The result of [`Action::Call`].
    Replies(Replies),
    /// The result of [`Action::Log`].
    Logged(Result<(), String>),
}

/// One call that is being answered. It may be dropped after any step.
#[derive(Debug)]
pub struct Serving {
    session: Hash,
    started: Option<Instant>,
    work: Work,
}

#[derive(Debug)]
enum Work {
    Relaying(Envelope, Option<Round>),
    /// The parts so far, and their size.
    Reading(Request, Vec<Part>, usize),
    Pushing(Box<Pushing>),
    Receiving(Receiving),
    Listing(Box<Listing>),
}

/// The result of one step on a request.
pub(super) enum Progress {
    Act(Action),
    Done(Vec<Part>, Traffic),
}

impl Serving {
    /// Decodes the body of a [`Call`].
    pub fn new(body: Bytes) -> Result<Serving, String> {
        Serving::decode(body).map_err(|problem| problem.to_string())
    }

    /// Does the next step. An error is the answer to the call.
    pub fn step(&mut self, local: &Local<'_>, input: Input) -> Result<Action, String> {
        self.advance(local, input).map_err(|problem| problem.to_string())
    }

    fn decode(body: Bytes) -> Result<Serving, Problem> {
        let envelope = Envelope::decode(body)?;
        let session = envelope.session;
        let work = match Request::decode(envelope.request.clone())? {
            Request::Push((targets, _)) if targets.len() > REPLICAS_MAX => return Err(Problem::TooManyReplicas),
            _ if envelope.relay.len() > REPLICAS_MAX => return Err(Problem::TooManyReplicas),
            _ if !envelope.relay.is_empty() => Work::Relaying(envelope, None),
            Request::Push((targets, items)) => Work::Pushing(Box::new(Pushing::new(session, targets, items))),
            Request::Offer((now_s, offered)) => Work::Receiving(Receiving::new(now_s, offered)),
            Request::Changes((from, known)) => Work::Listing(Box::new(Listing::new(from, known))),
            request => Work::Reading(request, Vec::new(), 0),
        };
        Ok(Serving { session, started: None, work })
    }

    fn advance(&mut self, local: &Local<'_>, input: Input) -> Result<Action, Problem> {
        let id = self.session;
        let elapsed_us = local.now.since_us(*self.started.get_or_insert(local.now));
        let session = || local.sessions.get(id, local.now);

        let progress = match &mut self.work {
            Work::Relaying(envelope, round) => return Ok(relay(local, envelope, round, input)),
            Work::Pushing(pushing) => pushing.step(local, &*session()?, input, elapsed_us)?,
            Work::Receiving(receiving) => receiving.step(local, &*session()?, input)?,
            Work::Reading(Request::Watermarks((keyspace, vnodes)), ..) => one(&watermarks(local, *keyspace, &vnodes.0)),
            Work::Listing(listing) => list(local, &*session()?, listing, elapsed_us)?,
            Work::Reading(Request::Begin(plan), ..) => match begin(local, id, (plan, None), elapsed_us)? {
                Some(wait) => Progress::Act(wait),
                None => return self.continue_as_scan(local),
            },
            Work::Reading(Request::BeginJob((plan, terms)), ..) => {
                match begin(local, id, (plan, Some(*terms)), elapsed_us)? {
                    Some(wait) => Progress::Act(wait),
                    None => return self.continue_as_scan(local),
                }
            }
            Work::Reading(Request::BeginAbove(_), ..) => return Err(Problem::OutdatedIncremental),
            Work::Reading(Request::Select(additions), ..) => {
                let session = session()?;
                session.job()?.select(std::mem::take(additions));
                *session.tree.lock() = Tree::new(local.sessions.limits.tree_bytes);
                session.problems.lock().clear();
                return self.continue_as_scan(local);
            }
            Work::Reading(Request::Scan, ..) => scan(local, &*session()?, elapsed_us),
            Work::Reading(Request::End, ..) => {
                let session = session()?;
                if session.job.is_none() {
                    local.sessions.close(id);
                }
                one(&end(local, &session)?)
            }
            Work::Reading(Request::Close(proven), ..) => {
                let session = session()?;
                local.sessions.close(id);
                one(&session.job()?.close(local, &session, proven))
            }
            Work::Reading(Request::Evidence(_), ..) if elapsed_us < EVIDENCE_PAUSE_US => {
                // A table with periodic durability shows a write before its ID enters the received set.
                local.store.sync()?;
                Progress::Act(Action::Wait(EVIDENCE_PAUSE_US - elapsed_us))
            }
            Work::Reading(request, parts, size) => read(local, &*session()?, request, (parts, size), elapsed_us),
        };

        if let Progress::Act(Action::Throttle(bytes)) = &progress
            && let Some(job) = &session()?.job
        {
            job.lock().read_bytes += bytes;
        }
        Ok(match progress {
            Progress::Act(action) => action,
            Progress::Done(parts, traffic) => {
                Action::Reply(Reply::new(Answers::from([(local.node, Ok(parts))]), traffic).encode())
            }
        })
    }

    fn continue_as_scan(&mut self, local: &Local<'_>) -> Result<Action, Problem> {
        self.work = Work::Reading(Request::Scan, Vec::new(), 0);
        self.advance(local, Input::Continue)
    }
}

fn one(part: &impl Wire) -> Progress {
    Progress::Done(vec![Ok(part.encode())], Traffic::default())
}

fn relay(local: &Local<'_>, envelope: &Envelope, round: &mut Option<Round>, input: Input) -> Action {
    let round = round.get_or_insert_with(|| {
        let mut round = Round::new(local.node, local.state.ring().clone(), envelope.session);
        round.add(Job::relayed(envelope.request.clone(), envelope.relay.clone()));
        round
    });

    let calls = round.step(if let Input::Replies(replies) = input { replies } else { Vec::new() });
    if !calls.is_empty() {
        return Action::Call(calls);
    }

    let answers = round.take_answers().pop().unwrap_or_default();
    Action::Reply(Reply::new(answers, std::mem::take(&mut round.traffic)).encode())
}

/// A reconciled watermark for each vnode. All but the stalled vnodes get the same value, so that the plan stays small.
/// That value is not below any purge watermark of this replica, so purging causes no differences.
fn watermarks(local: &Local<'_>, keyspace: KeyspaceId, vnodes: &[Vnode]) -> Runs<Stamp> {
    let standings: Vec<_> = vnodes.iter().map(|vnode| (local.standing)((keyspace, *vnode))).collect();
    let purged = standings.iter().map(|standing| standing.purged).max().unwrap_or_default();
    let reconciled = || standings.iter().map(|standing| standing.reconciled);
    let common = reconciled().filter(|stamp| *stamp >= purged).min().unwrap_or_default();
    Runs(reconciled().map(|stamp| stamp.min(common)).collect())
}

/// Opens the session, or returns a wait for the driver's metadata.
fn begin(
    local: &Local<'_>,
    id: Hash,
    (plan, terms): (&Plan, Option<JobTerms>),
    elapsed_us: u64,
) -> Result<Option<Action>, Problem> {
    if !plan.is_valid(local.state) {
        return Err(Problem::InvalidPlan);
    }

    if local.state.epoch() >= plan.epoch {
        local.sessions.open(id, plan.clone(), terms, local.now);
        return Ok(None);
    }
    match elapsed_us < METADATA_WAIT_US {
        true => Ok(Some(Action::Wait(METADATA_POLL_US))),
        false => Err(Problem::MetadataBehind(plan.epoch)),
    }
}

fn list(local: &Local<'_>, session: &Session, listing: &mut Listing, elapsed_us: u64) -> Result<Progress, Problem> {
    let mut job = session.job()?;
    let mut read_bytes = 0;
    Ok(match listing.step(local, (session, &mut job), elapsed_us, &mut read_bytes) {
        Some(additions) => {
            job.read_bytes += read_bytes;
            one(&additions)
        }
        None => Progress::Act(Action::Throttle(read_bytes)),
    })
}

fn scan(local: &Local<'_>, session: &Session, elapsed_us: u64) -> Progress {
    // A proof covers only the rows that precede a table's mark, so all tables are marked before any is read.
    if let Ok(mut job) = session.job()
        && !job.has_all_marks(session)
    {
        if elapsed_us >= WORK_MAX_US {
            return one(&None::<(Sum, Problems)>);
        }
        job.mark_next(local, session);
        return Progress::Act(Action::Throttle(0));
    }

    let selection = session.selection();
    let mut tree = session.tree.lock();
    let mut read_bytes = 0;

    if tree.next_unit() == session.plan.units() {
        let mut root = Sum::default();
        for unit in &tree.units {
            root += unit.sum;
        }
        return one(&Some((root, session.problems.lock().clone())));
    }
    if elapsed_us >= WORK_MAX_US {
        return one(&None::<(Sum, Problems)>);
    }

    let limits = local.sessions.limits;
    while read_bytes < limits.step_bytes && tree.next_unit() < session.plan.units() {
        let unit = tree.next_unit() as Unit;
        if selection.as_ref().is_some_and(|selection| !selection.touches(unit)) {
            tree.skip();
            continue;
        }

        let grown = match session.scope(local, unit) {
            Ok(scope) => {
                let rows = Rows { store: local.store, scope: &scope, selection: selection.as_deref() };
                tree.grow(rows, (&mut read_bytes, limits.step_bytes)).map_err(Problem::Data)
            }
            Err(problem) => {
                tree.skip();
                Err(problem)
            }
        };
        if let Err(problem) = grown {
            note_problem(&mut session.problems.lock(), unit, problem);
        }
    }
    Progress::Act(Action::Throttle(read_bytes))
}

/// Makes the compared data durable, and checks that every unit is as it was planned.
fn end(local: &Local<'_>, session: &Session) -> Result<Problems, Problem> {
    local.store.sync()?;
    let mut problems = Problems::new();
    for unit in 0..session.plan.units() as Unit {
        if let Err(problem) = session.scope(local, unit) {
            note_problem(&mut problems, unit, problem);
        }
    }
    Ok(problems)
}

/// Answers further questions of a request that only reads.
fn read(
    local: &Local<'_>,
    session: &Session,
    request: &Request,
    (parts, size): (&mut Vec<Part>, &mut usize),
    elapsed_us: u64,
) -> Progress {
    let mut read_bytes = 0;
    let limits = local.sessions.limits;
    while read_bytes < limits.step_bytes
        && *size < limits.message_bytes
        && (parts.is_empty() || elapsed_us < WORK_MAX_US)
    {
        let Some(part) = answer(local, session, request, parts.len(), &mut read_bytes) else { break };
        *size += part.as_ref().map_or_else(|problem| problem.to_string().len(), Bytes::len);
        parts.push(part);
    }

    match read_bytes {
        0 => Progress::Done(std::mem::take(parts), Traffic::default()),
        _ => Progress::Act(Action::Throttle(read_bytes)),
    }
}

/// The answer to question `at`; `None` if there is no such question.
fn answer(local: &Local<'_>, session: &Session, request: &Request, at: usize, read_bytes: &mut u64) -> Option<Part> {
    Some(match request {
        Request::Counts if at == 0 => {
            let tree = session.tree.lock();
            Ok(Vec::from_iter(tree.units.iter().map(|unit| (unit.partitions, unit.sum.items))).encode())
        }
        Request::Sums(ranges) => {
            let ((start, end), tree, mut sum) = (*ranges.get(at)?, session.tree.lock(), Sum::default());
            let units = tree.units.get(start as usize..end as usize).unwrap_or_default();
            for unit in units {
                sum += unit.sum;
            }
            Ok(sum.encode())
        }
        Request::Split(spans) => spans.get(at).map(|(span, rank)| split(local, session, span, *rank, read_bytes))?,
        Request::Inspect(items) => {
            let item = items.get(at)?;
            session.scope_at(local, item.unit, Some(&item.position)).and_then(|scope| {
                let content = Content::read(local.store, &scope, &item.position, read_bytes);
                let version = content.and_then(|content| content.version(scope.unseen.now_s));
                version.map(|version| version.encode()).map_err(Problem::Data)
            })
        }
        Request::Evidence(items) => {
            let item = items.get(at)?;
            session.scope_at(local, item.unit, Some(&item.position)).and_then(|scope| {
                let evidence = Evidence::gather(local, &scope, &item.position, read_bytes);
                evidence.map(|evidence| evidence.encode()).map_err(Problem::Data)
            })
        }
        Request::Describe(keys) => keys.get(at).map(|(unit, key)| describe(local, session, *unit, key, read_bytes))?,
        _ => return None,
    })
}

fn split(local: &Local<'_>, session: &Session, span: &Span, rank: u8, read_bytes: &mut u64) -> Part {
    let scope = session.scope_at(local, span.unit, span.after.as_ref())?;
    let selection = session.selection();
    let rows = Rows { store: local.store, scope: &scope, selection: selection.as_deref() };
    let kept = session.tree.lock().branches(span, rank);
    let limit = *read_bytes + local.sessions.limits.span_bytes;
    let branches = kept.map_or_else(|| read_branches(rows, span, rank, (read_bytes, limit)), Ok);
    branches.map(|branches| branches.encode()).map_err(Problem::Data)
}

fn describe(local: &Local<'_>, session: &Session, unit: Unit, key: &PartitionKey, read_bytes: &mut u64) -> Part {
    let scope = session.scope(local, unit)?;
    let mut range = DigestRange {
        table: scope.table,
        tokens: TokenRange { after: key.token().0.checked_sub(1).map(Token), up_to: Some(key.token()) },
        after: None,
        now_s: scope.unseen.now_s,
        purged_before: scope.unseen.below,
    };

    loop {
        *read_bytes += SEEK_BYTES;
        let page = local.store.reader().partition_digests(&range, KEYS_PER_PAGE)?;
        match page.partitions.last() {
            Some(last) if page.has_more && last.key < *key => range.after = Some(last.key.clone()),
            _ => {
                let held = page.partitions.iter().find(|held| held.key == *key);
                return Ok(held.map(|held| (held.rows, held.digest)).encode());
            }
        }
    }
}
