//! Drives one audit from its plan to its outcome.

use std::collections::{BTreeMap, VecDeque};

use trefoil_meta::metadata::{ClusterState, Entry};
use trefoil_model::codec::wire::Wire;
use trefoil_model::cold::{ColdSort, CollectMap};
use trefoil_model::{NodeId, PartitionKey, Stamp};
use trefoil_storage::store::digest::PartitionDigest;

use super::cases::{Case, Offers};
use super::content::Version;
use super::descent::{Descent, Next, fits};
use super::items::{Item, Span, Sum};
use super::message::{Answers, JobTerms, Part, Problems, Pushed, Request};
use super::pages::Pages;
use super::plan::{Plan, Unit, plan};
use super::problem::Problem;
use super::round::{Job, Round};
use super::ties::{Conclusion, Evidence, Found};
use super::tree::Branches;
use super::wire::{Body, Hash, Runs};
use super::{Call, Replies};
use crate::repair::extent::Extent;
use crate::repair::outcome::{AuditOutcome, AuditTask, Finding, NamedPartition, Unproven};

mod job;

/// The maximum number of partitions that are described in one request.
const DESCRIBED_AT_ONCE: usize = 256;

/// One audit. Call [`Audit::step`] until it returns no calls, then [`Audit::finish`]. It may be dropped at any point.
#[derive(Debug)]
pub struct Audit {
    plan: Plan,
    /// The replicas that still take part, the nearest first.
    present: Vec<NodeId>,
    /// The replicas in all regions that can attest old data. New holders cannot, since they have copied it.
    witnesses: Vec<NodeId>,
    /// The outcome so far. Its first findings correspond to the plan's units, in order.
    outcome: AuditOutcome,
    /// The metadata with which the audit was planned.
    state: ClusterState,
    round: Round,
    stage: Stage,
    /// The question that `round` is asking.
    asked: Option<Asked>,
    descent: Descent,
    cases: Vec<Case>,
    conflicts: Found,
    last_differing: Option<(Unit, PartitionKey)>,
    /// Differing partitions to describe, and how many more may be added.
    to_name: VecDeque<(Unit, PartitionKey)>,
    names_left: usize,
    /// Set if the audit belongs to a repair job.
    job: Option<JobTerms>,
    /// Set if that job is incremental.
    pages: Option<Pages>,
    extent: Extent,
}

#[derive(Debug, PartialEq, Eq)]
enum Stage {
    Watermarks,
    Begin,
    /// Sends the request that scans a page of changed rows.
    Select(Request),
    Scan,
    Counts,
    /// Follows the differences. After the last, lists the next page or ends.
    Compare,
    Close,
    Done,
}

#[derive(Debug)]
enum Asked {
    Watermarks,
    Scan,
    Counts,
    Sums(usize),
    Split(Vec<(Span, u8)>),
    /// Holds the indices of the cases that are inspected.
    Inspect(Vec<usize>),
    /// Holds the targets and the cases of each job.
    Push(Vec<(Vec<NodeId>, Vec<usize>)>),
    /// Holds the indices of the cases that are tied.
    Evidence(Vec<usize>),
    Describe(usize),
    Changes,
    End,
    Close,
}

/// The source of an offer and its targets.
type Route = (NodeId, Vec<NodeId>);

/// Each replica's answer to one question.
type ByReplica<T> = Vec<(NodeId, Result<T, Problem>)>;

impl Audit {
    /// Plans an audit on node `own`, which need not be a replica. `session` must be unique in the cluster.
    pub fn new(own: NodeId, state: &ClusterState, task: &AuditTask, session: u64, wall: Stamp) -> Audit {
        let (plan, mut present, findings) = plan(state, task, wall);
        let round = Round::new(own, state.ring().clone(), Hash(session));
        present.cold_sort_by_key(|node| (round.region(*node) != round.region(own), *node != own));

        let first = state.schema().keyspace(task.keyspace).zip(plan.vnodes.0.first()).filter(|_| plan.units() > 0);
        let witnesses = first.map(|(keyspace, vnode)| {
            let holders = state.ring().holders_of(keyspace, *vnode);
            holders.among(holders.old).map(|replica| replica.node).collect()
        });

        Audit {
            witnesses: witnesses.unwrap_or_default(),
            stage: if plan.units() == 0 { Stage::Done } else { Stage::Watermarks },
            plan,
            present,
            outcome: AuditOutcome { findings, ..AuditOutcome::default() },
            state: state.clone(),
            round,
            asked: None,
            descent: Descent::default(),
            cases: Vec::new(),
            conflicts: Found::default(),
            last_differing: None,
            to_name: VecDeque::new(),
            names_left: 0,
            job: None,
            pages: None,
            extent: Extent::default(),
        }
    }

    /// Asks for the first `limit` differing partitions in [`AuditOutcome::named`].
    pub fn naming(self, limit: usize) -> Audit {
        Audit { names_left: limit, ..self }
    }

    /// Takes the replies to the previous calls, none at first, and returns the calls to make next, all at once.
    pub fn step(&mut self, mut replies: Replies) -> Vec<Call> {
        loop {
            let calls = self.round.step(std::mem::take(&mut replies));
            if !calls.is_empty() {
                return calls;
            }

            let answers = self.round.take_answers();
            if let Some(asked) = self.asked.take() {
                self.on_answers(asked, answers);
            }

            if self.stage == Stage::Done || self.present.is_empty() {
                return Vec::new();
            }
            self.asked = Some(self.ask());
        }
    }

    /// The outcome, judged by the latest metadata, and the entry to propose if conflicts between the replicas have
    /// appeared or ended.
    pub fn finish(mut self, state: &ClusterState) -> (AuditOutcome, Option<Entry>) {
        self.close_cases();

        let absent = self.outcome.absent.first_key_value();
        let absent = absent.map(|(node, reason)| Unproven::Replica { node: *node, reason: reason.clone() });
        let unfinished = (self.stage != Stage::Done).then(|| Unproven::Invalid("the audit was stopped".to_owned()));
        for (unit, finding) in (0..self.plan.units() as Unit).zip(&mut self.outcome.findings) {
            let changed = self.plan.scope(state, unit).err();
            finding.unproven = changed.or(absent.clone()).or(finding.unproven.take()).or(unfinished.clone());
        }

        let name = |region: u32| self.state.ring().region_names().nth(region as usize).map(str::to_owned);
        let links = self.round.traffic.links.iter();
        self.outcome.links =
            links.filter_map(|((from, to), bytes)| Some(((name(*from)?, name(*to)?), *bytes))).collect_map();

        let has_all = self.has_all_witnesses();
        let is_compared = |(unit, finding): &(Unit, &Finding)| {
            let is_whole = self.pages.as_ref().is_none_or(|pages| pages.whole.contains(unit));
            has_all && is_whole && matches!(finding.unproven, None | Some(Unproven::Conflict))
        };
        let compared = (0..).zip(&self.outcome.findings).filter(is_compared).map(|(_, finding)| finding);
        let entry = self.conflicts.entry(self.state.repairs().conflicts(), compared);
        (AuditOutcome { streamed_bytes: self.round.traffic.streamed, ..self.outcome }, entry)
    }

    fn has_all_witnesses(&self) -> bool {
        self.witnesses.iter().all(|node| self.present.contains(node))
    }

    fn ask(&mut self) -> Asked {
        let (request, asked) = match &self.stage {
            Stage::Watermarks => {
                (Request::Watermarks((self.plan.keyspace, self.plan.vnodes.clone())), Asked::Watermarks)
            }
            Stage::Begin => match self.job {
                Some(terms) => (Request::BeginJob((self.plan.clone(), terms)), Asked::Scan),
                None => (Request::Begin(self.plan.clone()), Asked::Scan),
            },
            Stage::Select(request) => (request.clone(), Asked::Scan),
            Stage::Scan => (Request::Scan, Asked::Scan),
            Stage::Counts => (Request::Counts, Asked::Counts),
            Stage::Close => (Request::Close(self.proven_ranges()), Asked::Close),
            Stage::Compare | Stage::Done => match self.push() {
                Some(asked) => return asked,
                None => self.next_question(),
            },
        };

        let asks_all = match asked {
            Asked::Watermarks | Asked::Counts => false,
            Asked::Changes => self.pages.as_ref().is_some_and(Pages::asks_all),
            _ => true,
        };
        let targets = if asks_all { self.present.clone() } else { self.present[..1].to_vec() };
        self.round.add(Job::new(&request, targets));
        asked
    }

    fn next_question(&mut self) -> (Request, Asked) {
        // Covering tombstones are settled first. The rows below them are then equal and need not be sent.
        for is_covering in [true, false] {
            let is_due = |case: &Case| case.versions.is_none() && case.item.position.place.is_covering() == is_covering;
            let due: Vec<usize> = (0..self.cases.len()).filter(|at| is_due(&self.cases[*at])).collect();
            if !due.is_empty() {
                let items = due.iter().map(|at| self.cases[*at].item.clone()).collect();
                return (Request::Inspect(items), Asked::Inspect(due));
            }
        }

        let tied: Vec<usize> = (0..self.cases.len()).filter(|at| self.cases[*at].inquiry.is_some()).collect();
        if !tied.is_empty() {
            let items = tied.iter().map(|at| self.cases[*at].item.clone()).collect();
            return (Request::Evidence(items), Asked::Evidence(tied));
        }

        self.close_cases();
        match self.descent.next() {
            Some(Next::Sums(ranges)) => {
                let asked = Asked::Sums(ranges.len());
                (Request::Sums(ranges), asked)
            }
            Some(Next::Split(spans)) => (Request::Split(spans.clone()), Asked::Split(spans)),
            Some(Next::Examine(items)) => {
                self.cases = items.into_iter().map(Case::new).collect();
                self.next_question()
            }
            None if self.to_name.is_empty() => match self.pages.as_ref().and_then(Pages::question) {
                Some(request) => (request, Asked::Changes),
                None => (Request::End, Asked::End),
            },
            None => {
                let keys: Vec<_> = self.to_name.iter().take(DESCRIBED_AT_ONCE).cloned().collect();
                let asked = Asked::Describe(keys.len());
                (Request::Describe(keys), asked)
            }
        }
    }

    /// Starts the offers of the next version of every case. Returns `None` if no version is left.
    fn push(&mut self) -> Option<Asked> {
        let mut jobs: BTreeMap<Route, Vec<(usize, bool)>> = BTreeMap::new();
        for (at, case) in self.cases.iter_mut().enumerate() {
            if let Some((is_attested, offers)) = case.next_offers(&self.present, |node| self.round.region(node)) {
                for route in offers {
                    jobs.entry(route).or_default().push((at, is_attested));
                }
            }
        }

        let mut asked = Vec::new();
        for ((source, targets), cases) in jobs {
            let items = cases.iter().map(|(at, is_attested)| (self.cases[*at].item.clone(), *is_attested)).collect();
            self.round.add(Job::new(&Request::Push((targets.clone(), items)), vec![source]));
            asked.push((targets, cases.into_iter().map(|(at, _)| at).collect()));
        }
        (!asked.is_empty()).then_some(Asked::Push(asked))
    }

    fn on_answers(&mut self, asked: Asked, mut all: Vec<Answers>) {
        if let Asked::Push(jobs) = asked {
            return self.on_pushed(jobs, all);
        }

        let answers = all.pop().unwrap_or_default();
        match asked {
            Asked::Watermarks => {
                let vnodes = self.plan.vnodes.0.len();
                if let Some((_, reconciled)) = self.single(answers, |runs: &Runs<Stamp>| runs.0.len() == vnodes).pop() {
                    (self.plan.reconciled, self.stage) = (reconciled, Stage::Begin);
                }
            }
            Asked::Scan => self.on_scanned(answers),
            Asked::Counts => {
                let units = self.plan.units();
                if let Some((_, counts)) = self.single(answers, |counts: &Vec<(u64, u64)>| counts.len() == units).pop()
                {
                    for (finding, (partitions, items)) in self.outcome.findings.iter_mut().zip(counts) {
                        finding.partitions = finding.partitions.saturating_add(partitions);
                        finding.compared = finding.compared.saturating_add(items);
                    }
                    self.stage = Stage::Compare;
                }
            }
            Asked::Sums(count) => {
                let sums = self.by_question(answers, count, |_, part: Result<&Sum, _>| part.is_ok());
                self.descent.on_sums(
                    sums.into_iter().map(|sums| sums.into_iter().flat_map(|(_, sum)| sum).collect()).collect(),
                );
            }
            Asked::Split(spans) => self.on_branches(&spans, answers),
            Asked::Inspect(cases) => self.on_inspected(&cases, answers),
            Asked::Evidence(cases) => self.on_evidence(&cases, answers),
            Asked::Describe(count) => self.on_described(count, answers),
            Asked::Changes => self.on_changes(answers),
            Asked::Close => self.on_closed(answers),
            Asked::End | Asked::Push(_) => {
                for (node, problems) in self.single(answers, |_: &Problems| true) {
                    self.on_problems(node, problems);
                }
                self.stage = if self.job.is_some() { Stage::Close } else { Stage::Done };
            }
        }
    }

    fn on_scanned(&mut self, answers: Answers) {
        let scans = self.single(answers, |_: &Option<(Sum, Problems)>| true);
        let Some(scans) = scans.into_iter().map(|(node, scan)| Some((node, scan?))).collect::<Option<Vec<_>>>() else {
            self.stage = Stage::Scan;
            return;
        };

        let roots: Vec<Sum> = scans.iter().map(|(_, (root, _))| *root).collect();
        for (node, (_, problems)) in scans {
            self.on_problems(node, problems);
        }
        self.descent.compare_sums((0, self.plan.units() as Unit), &roots);
        self.stage = Stage::Counts;
    }

    fn on_problems(&mut self, node: NodeId, problems: Problems) {
        for ((start, end), problem) in problems {
            for unit in start..end.min(self.plan.units() as Unit) {
                self.mark_unproven(unit, problem.on(node));
                self.descent.skip(unit);
            }
        }
    }

    fn on_branches(&mut self, spans: &[(Span, u8)], answers: Answers) {
        let is_valid = |at: usize, part: Result<&Branches, &Problem>| part.map_or(true, |it| fits(&spans[at].0, it));
        let mut lists = Vec::new();
        for ((span, _), answers) in spans.iter().zip(self.by_question(answers, spans.len(), is_valid)) {
            let usable = self.usable(span.unit, answers).unwrap_or_default();
            lists.push(usable.into_iter().map(|(_, branches)| branches).collect());
        }
        self.descent.on_branches(lists);
    }

    fn on_inspected(&mut self, cases: &[usize], answers: Answers) {
        for (at, answers) in cases.iter().zip(self.by_question::<Option<Version>>(answers, cases.len(), |_, _| true)) {
            match self.usable(self.cases[*at].item.unit, answers) {
                Some(found) => self.cases[*at].on_inspected(&found, &self.witnesses),
                None => self.cases[*at].fail(),
            }
        }
    }

    fn on_pushed(&mut self, jobs: Vec<(Vec<NodeId>, Vec<usize>)>, answers: Vec<Answers>) {
        // An entry is `None` if one of the case's sources has not reached it; the offers are then repeated.
        let mut offers: BTreeMap<usize, Option<Offers>> = BTreeMap::new();
        for ((targets, cases), answers) in jobs.into_iter().zip(answers) {
            let expected = |pushed: &Pushed| pushed.version.map_or(0, |_| targets.len());
            let is_valid =
                |_, part: Result<&Pushed, &Problem>| part.map_or(true, |it| it.verdicts.len() == expected(it));
            let mut parts = self.by_question(answers, cases.len(), is_valid).into_iter();

            for at in cases {
                let unit = self.cases[at].item.unit;
                let entry = offers.entry(at).or_insert(Some(Offers::default()));
                let Some(part) = parts.next() else {
                    *entry = None;
                    continue;
                };

                let pushed = self.usable(unit, part).and_then(|mut pushed| pushed.pop());
                let mut answered = targets.iter().zip(pushed.iter().flat_map(|(_, pushed)| &pushed.verdicts));
                if let Some((node, _)) = answered.find(|(_, verdict)| matches!(verdict, Err(Problem::Tied))) {
                    self.cases[at].on_tied(*node);
                    continue;
                }

                let verdicts = pushed.and_then(|(_, Pushed { version, verdicts })| {
                    Some((version, self.usable(unit, targets.iter().copied().zip(verdicts).collect())?))
                });
                let Some((version, verdicts)) = verdicts else {
                    self.cases[at].fail();
                    continue;
                };

                self.cases[at].differs |= verdicts.iter().any(|(_, verdict)| verdict.lacked);
                if let Some(offers) = entry {
                    offers.versions.push(version);
                    offers.verdicts.extend(verdicts);
                }
            }
        }

        for (at, offers) in offers {
            if let Some(offers) = &offers {
                self.cases[at].on_offered(offers);
            }
        }
    }

    fn on_evidence(&mut self, cases: &[usize], answers: Answers) {
        for (at, answers) in cases.iter().zip(self.by_question::<Evidence>(answers, cases.len(), |_, _| true)) {
            let answers = self.usable(self.cases[*at].item.unit, answers);
            let case = &mut self.cases[*at];
            let Some((mut inquiry, answers)) = case.inquiry.take().zip(answers) else {
                case.fail();
                continue;
            };

            match inquiry.on_evidence(&case.item, &answers) {
                None => case.inquiry = Some(inquiry),
                Some(Conclusion::Conflicts(ties)) => {
                    let unit = &self.outcome.findings[case.item.unit as usize];
                    self.conflicts.add(&self.state, unit, &case.item.position, ties);
                    self.leave_tied(*at, Unproven::Conflict);
                }
                Some(Conclusion::Settled) if case.retry() => {}
                Some(_) => self.leave_tied(*at, Problem::Tied.on(inquiry.refuser)),
            }
        }
    }

    /// Gives up a case whose replicas keep their different values.
    fn leave_tied(&mut self, at: usize, why: Unproven) {
        self.cases[at].differs = true;
        self.cases[at].fail();
        self.mark_unproven(self.cases[at].item.unit, why);
    }

    /// Counts the cases in their findings.
    fn close_cases(&mut self) {
        for case in std::mem::take(&mut self.cases).into_iter().filter(|case| case.differs) {
            let Item { unit, position } = case.item;
            let is_gated = self.plan.scope(&self.state, unit).is_ok_and(|scope| scope.is_gated);
            if is_gated && self.outcome.findings[unit as usize].unproven != Some(Unproven::Conflict) {
                self.mark_unproven(unit, Unproven::Suspended);
                continue;
            }

            if case.is_withheld {
                self.mark_unproven(unit, Unproven::MaybeDeleted);
            }

            let is_settled = case.versions.is_some_and(|left| left.is_empty()) && !case.has_failed && !case.is_withheld;
            let finding = &mut self.outcome.findings[unit as usize];
            finding.differing += 1;
            finding.healed += u64::from(self.plan.heal && is_settled);

            let partition = (unit, position.partition);
            if self.last_differing.replace(partition.clone()).as_ref() != Some(&partition) {
                finding.differing_partitions += 1;
                self.to_name.extend((self.names_left > 0).then_some(partition));
                self.names_left = self.names_left.saturating_sub(1);
            }
        }
    }

    fn on_described(&mut self, count: usize, answers: Answers) {
        for answers in self.by_question::<Option<(u64, [u8; 16])>>(answers, count, |_, _| true) {
            let Some((unit, key)) = self.to_name.pop_front() else { return };
            let Some(mut held) = self.usable(unit, answers) else { continue };

            let finding = &mut self.outcome.findings[unit as usize];
            // The replica that counted the partitions comes first.
            finding.partitions += u64::from(held.first().is_some_and(|(_, copy)| copy.is_none()));

            held.sort_by_key(|(node, _)| *node);
            let digest = |(rows, digest)| PartitionDigest { key: key.clone(), rows, digest };
            let held = held.into_iter().map(|(node, copy)| (node, copy.map(digest))).collect();
            self.outcome.named.push(NamedPartition { table: finding.table, key, held });
        }
    }

    /// The answers by question, as far as every replica has answered, with the nearest replica first. A replica that
    /// failed or sent an invalid answer leaves the audit.
    fn by_question<T: Wire>(
        &mut self,
        mut answers: Answers,
        questions: usize,
        is_valid: impl Fn(usize, Result<&T, &Problem>) -> bool,
    ) -> Vec<ByReplica<T>> {
        let mut columns = Vec::new();
        for node in self.present.clone() {
            let Some(parts) = answers.remove(&node) else { continue };
            let decoded = parts.and_then(|parts| {
                let decode = |(at, part): (usize, Part)| {
                    let part = match part {
                        Ok(bytes) => Ok(T::decode(bytes)?),
                        Err(problem) => Err(problem),
                    };
                    if is_valid(at, part.as_ref()) { Ok(part) } else { Err(Problem::InvalidAnswer) }
                };
                parts.into_iter().take(questions).enumerate().map(decode).collect::<Result<Vec<_>, Problem>>()
            });

            match decoded {
                Ok(parts) => columns.push((node, parts.into_iter())),
                Err(problem) => {
                    self.present.retain(|other| *other != node);
                    self.outcome.absent.insert(node, problem.to_string());
                }
            }
        }

        let reached = columns.iter().map(|(_, parts)| parts.len()).min().unwrap_or(0);
        let mut row = || columns.iter_mut().filter_map(|(node, parts)| Some((*node, parts.next()?))).collect();
        (0..reached).map(|_| row()).collect()
    }

    /// The answers to a request with one question.
    fn single<T: Wire>(&mut self, answers: Answers, is_valid: impl Fn(&T) -> bool) -> Vec<(NodeId, T)> {
        let answers = self.by_question::<T>(answers, 1, |_, part| part.is_ok_and(&is_valid)).pop().unwrap_or_default();
        answers.into_iter().filter_map(|(node, answer)| Some((node, answer.ok()?))).collect()
    }

    /// The answers about a unit, unless a replica has a problem with it.
    fn usable<T>(&mut self, unit: Unit, answers: ByReplica<T>) -> Option<Vec<(NodeId, T)>> {
        let named = |(node, answer): (NodeId, Result<T, Problem>)| match answer {
            Ok(answer) => Ok((node, answer)),
            Err(problem) => Err(problem.on(node)),
        };
        let answers: Result<Vec<_>, Unproven> = answers.into_iter().map(named).collect();
        answers.map_err(|unproven| self.mark_unproven(unit, unproven)).ok()
    }

    /// Marks a unit as not proven.
    fn mark_unproven(&mut self, unit: Unit, unproven: Unproven) {
        // The first reason stays, unless it only says that the comparison has found something.
        let known = &mut self.outcome.findings[unit as usize].unproven;
        let is_replaced = match known {
            None | Some(Unproven::MaybeDeleted) => true,
            Some(Unproven::Conflict) => matches!(unproven, Unproven::Replica { .. }),
            Some(_) => false,
        };
        if is_replaced {
            *known = Some(unproven);
        }
    }
}
