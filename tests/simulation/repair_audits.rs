//! Runs healing audits ([`trefoil_cluster::repair::audit`]) amid all faults of the whole cluster. Nothing is planted here, so
//! they must do no harm: the invariants of `main.rs` still hold. `divergence` has the audits of damaged replicas.

use std::collections::BTreeMap;

use bytes::Bytes;
use trefoil_cluster::repair::audit::{Action, Audit, Call, Input, Local, Serving, Sessions, Standing};
use trefoil_cluster::repair::outcome::{AuditOutcome, AuditTask, Finding, Unproven};
use trefoil_meta::metadata::Entry;
use trefoil_model::{Durability, Instant, KeyspaceId, Stamp, Vnode};
use trefoil_storage::received::Slice;

use super::event::{Message, Timer};
use super::log::{Job, Ticket};
use super::node::Node;
use super::scheduler::Sim;
use super::shape::place_of;

/// The longest pause between two audits of one node.
const PAUSE_MAX_US: u64 = 150_000_000;

/// Timeouts are shortened by this factor, as a run lasts ten minutes.
const TIMEOUT_DIVISOR: u64 = 8;

/// This long after the last fault the replicas are equal, and a last audit starts.
const SETTLED_US: u64 = 55_000_000;

#[derive(Default)]
pub struct Auditor {
    sessions: Sessions,
    tasks: BTreeMap<u64, Task>,
    /// The task and the index of each unanswered call.
    calls: BTreeMap<u64, (u64, usize)>,
    last_id: u64,
}

struct Task {
    work: Work,
    /// One for each call or record that it waits for.
    results: Vec<Option<Result<Bytes, String>>>,
    is_logging: bool,
    pins: Vec<Slice>,
}

enum Work {
    /// With its start time, and the keyspace vnode that counts as compared if it is proven.
    Driving(Box<Audit>, u64, Option<Slice>),
    /// With the calling node and the ID of the call.
    Serving(Box<Serving>, usize, u64),
}

impl Node {
    pub fn schedule_audit(&mut self, sim: &mut Sim) {
        if sim.now_us < sim.shape.turmoil_us + SETTLED_US {
            let at_us = sim.now_us + sim.delay(0, PAUSE_MAX_US);
            self.timer(
                sim,
                if at_us < sim.shape.turmoil_us { at_us } else { sim.shape.turmoil_us + SETTLED_US } - sim.now_us,
                Timer::StartAudit,
            );
        }
    }

    pub fn start_audit(&mut self, sim: &mut Sim) {
        self.schedule_audit(sim);
        let keyspace = sim.random.pick(&sim.shape.schema.tables).keyspace;
        let vnodes = (sim.random.below(2) as u32..sim.shape.schema.bits.count()).map(Vnode).collect();
        self.drive_audit(sim, keyspace, vnodes, None);
    }

    /// Audits one keyspace vnode, unless this node is busy with another audit.
    pub fn heal(&mut self, sim: &mut Sim, (keyspace, vnode): Slice) {
        if self.running().auditor.tasks.is_empty() {
            sim.count("audits after lost IDs");
            self.drive_audit(sim, keyspace, vec![vnode], Some((keyspace, vnode)));
        }
    }

    fn drive_audit(&mut self, sim: &mut Sim, keyspace: KeyspaceId, vnodes: Vec<Vnode>, compared: Option<Slice>) {
        // As in the server, the hidden tables are left out: healing would turn proposals into expired cells.
        let tables =
            self.state.schema().tables().filter(|table| table.keyspace == keyspace).map(|table| table.id).collect();
        let task = AuditTask { keyspace, vnodes, tables, regions: Vec::new(), heal: true };
        let audit = Audit::new(self.id(), &self.state, &task, sim.random.next(), Stamp(self.wall_us(sim)));
        self.spawn_audit_task(sim, Work::Driving(Box::new(audit), sim.now_us, compared));
    }

    pub fn on_audit_call(&mut self, sim: &mut Sim, from: usize, id: u64, body: Bytes) {
        self.spawn_audit_task(sim, Work::Serving(Box::new(Serving::new(body).unwrap()), from, id));
    }

    fn next_audit_id(&mut self) -> u64 {
        let run = self.run;
        let auditor = &mut self.running().auditor;
        auditor.last_id += 1;
        run << 32 | auditor.last_id
    }

    fn spawn_audit_task(&mut self, sim: &mut Sim, work: Work) {
        let id = self.next_audit_id();
        self.running()
            .auditor
            .tasks
            .insert(id, Task { work, results: Vec::new(), is_logging: false, pins: Vec::new() });
        self.timer(sim, 100, Timer::AuditStep(id));
    }

    /// The result of a call or of a record.
    pub fn on_audit_result(&mut self, sim: &mut Sim, id: u64, result: Result<Bytes, String>) {
        let auditor = &mut self.running().auditor;
        let Some((task, at)) = auditor.calls.remove(&id) else { return };
        let results = &mut auditor.tasks.get_mut(&task).unwrap().results;
        results[at] = Some(result);
        if results.iter().all(Option::is_some) {
            self.timer(sim, 100, Timer::AuditStep(task));
        }
    }

    pub fn step_audit(&mut self, sim: &mut Sim, id: u64) {
        let mut task = self.running().auditor.tasks.remove(&id).unwrap();
        let results: Vec<_> = task.results.drain(..).flatten().collect();
        let action = match &mut task.work {
            Work::Driving(audit, ..) => Ok(Action::Call(audit.step(results))),
            Work::Serving(serving, ..) if results.is_empty() => self.serve_audit(sim, serving, Input::Continue),
            Work::Serving(serving, ..) if task.is_logging => {
                self.serve_audit(sim, serving, Input::Logged(results.into_iter().try_for_each(|it| it.map(drop))))
            }
            Work::Serving(serving, ..) => self.serve_audit(sim, serving, Input::Replies(results)),
        };
        let answer = match action {
            Ok(Action::Call(calls)) if calls.is_empty() => Ok(Bytes::new()),
            Ok(Action::Reply(answer)) => Ok(answer),
            Err(reason) => Err(reason),
            Ok(action) => return self.act_on_audit(sim, id, task, action),
        };
        task.pins.iter().for_each(|slice| self.running().exchange.unpin(*slice));
        match task.work {
            Work::Driving(audit, started_us, compared) => {
                let (outcome, _) = audit.finish(&self.state);
                check(sim, &outcome, started_us);
                compared.into_iter().for_each(|slice| record_proof(sim, slice, &outcome));
            }
            Work::Serving(_, from, id) if from == self.at => self.on_audit_result(sim, id, answer),
            Work::Serving(_, from, id) => drop(self.send(sim, from, Message::AuditAnswer { id, answer }).is_ok()),
        }
    }

    fn serve_audit(&self, sim: &mut Sim, serving: &mut Serving, input: Input) -> Result<Action, String> {
        let process = self.process.as_ref().unwrap();
        let local = Local {
            node: self.id(),
            state: &self.state,
            store: &process.store,
            sessions: &process.auditor.sessions,
            standing: &|slice| Standing::of(&process.exchange, slice),
            now: Instant(sim.now_us),
            wall: Stamp(self.wall_us(sim)),
        };
        let action = serving.step(&local, input);
        // These steps may have synced, which the oracle must know.
        if matches!(action, Ok(Action::Call(_) | Action::Reply(_))) && process.store.sync().is_ok() {
            sim.synced(self.at);
        }
        action
    }

    fn act_on_audit(&mut self, sim: &mut Sim, task_id: u64, mut task: Task, action: Action) {
        let (mut calls, mut records) = (Vec::new(), Vec::new());
        match action {
            Action::Call(made) => calls = made,
            Action::Log(made) => records = made,
            Action::Wait(micros) => self.timer(sim, micros, Timer::AuditStep(task_id)),
            Action::Pin(slices) => {
                slices.iter().for_each(|slice| self.running().exchange.pin(*slice));
                task.pins.extend(slices);
                self.timer(sim, 100, Timer::AuditStep(task_id));
            }
            Action::Throttle(_) | Action::Reply(_) => {
                let most_us = *sim.random.pick(&[1_000, 1_000, 2_000_000]);
                let delay = sim.delay(0, if sim.now_us < sim.shape.turmoil_us { most_us } else { 1_000 });
                self.timer(sim, delay, Timer::AuditStep(task_id));
            }
        }
        (task.results, task.is_logging) = (vec![None; calls.len() + records.len()], !records.is_empty());
        let ids: Vec<u64> = task.results.iter().map(|_| self.next_audit_id()).collect();
        let auditor = &mut self.running().auditor;
        auditor.calls.extend(ids.iter().enumerate().map(|(at, id)| (*id, (task_id, at))));
        auditor.tasks.insert(task_id, task);
        for (record, id) in records.into_iter().zip(&ids) {
            let (deadline_us, ticket) = (sim.now_us + 30_000_000, Ticket::Healed(*id));
            self.submit(sim, Job { record, durability: Durability::Commit, deadline_us, ticket });
        }
        for (Call { to, body, timeout_us }, id) in calls.into_iter().zip(ids) {
            self.timer(sim, timeout_us / TIMEOUT_DIVISOR, Timer::AuditTimeout(id));
            if to == self.id() {
                self.on_audit_call(sim, self.at, id, body);
            } else if self.send(sim, place_of(to), Message::AuditCall { id, body }).is_err() {
                self.on_audit_result(sim, id, Err("it is not linked".to_owned()));
            }
        }
    }
}

/// An audit also proves replicas that differ in old tombstones which cover nothing. Only purging makes these equal, and
/// it waits for this entry.
fn record_proof(sim: &mut Sim, (keyspace, vnode): Slice, outcome: &AuditOutcome) {
    if let Some(first) = outcome.findings.first().filter(|_| outcome.findings.iter().all(Finding::is_proven)) {
        sim.propose(&Entry::Compared { keyspace, vnodes: [(vnode, first.placement)].into() });
    }
}

fn check(sim: &mut Sim, outcome: &AuditOutcome, started_us: u64) {
    if sim.has_planted_differences {
        return;
    }
    for finding in &outcome.findings {
        sim.count(if finding.is_proven() { "units proven by audits" } else { "units not proven by audits" });
        (0..finding.healed).for_each(|_| sim.count("rows healed by audits"));
        if finding.unproven == Some(Unproven::MaybeDeleted) && !sim.shape.is_losing {
            sim.fail(format!("an audit finds old data on a minority, although no disk has lost any: {finding:?}"));
        }
        if finding.unproven == Some(Unproven::Conflict) {
            sim.fail(format!("an audit takes a real tie for a conflict: {finding:?}"));
        }
        if finding.differing > 0 && started_us >= sim.shape.turmoil_us + SETTLED_US {
            sim.fail(format!("an audit finds a difference after the replicas have settled: {finding:?}"));
        }
    }
}
