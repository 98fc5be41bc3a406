//! Carries out a command that changes tables, and keeps the ledger informed of every attempt.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::Value as Json;
use tokio::time::{Instant, timeout};
use trefoil_proto::v1::Hazard;

use super::inquiry::{self, Evidence, Finding};
use super::refusals::{self, Failure, Refusal};
use super::terminal::{self, Reply, items};
use super::{Operator, backups, omissions};
use crate::clients;
use crate::cluster::Extent;
use crate::excuses::Excuse;
use crate::ledger::{CommandId, Effect, Ledger, Loss, now_us};
use crate::swarm::Switch;
use crate::trace::trace;
use crate::wait::PATIENCE;

/// After this time the operator interrupts a command, and looks at what it has done.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// How long the clients concentrate on a table before and after its change.
pub const BURST: Duration = Duration::from_millis(400);

pub struct Change {
    pub command: String,
    pub effects: Vec<Effect>,
    pub evidence: Evidence,
    /// Texts of final refusals that the manual states and the history makes plausible.
    pub excuses: Vec<&'static str>,
    /// Options that accept a loss, with what that puts in doubt. One is added only after a refusal has named it.
    pub consents: Vec<(&'static str, Option<Loss>)>,
    /// With [`Switch::Interruptions`], a load is interrupted once in so many times.
    pub interruption_odds: Option<u32>,
    /// Corrects the effects by the command's result.
    pub refine: fn(&mut [Effect], &Json),
}

pub struct Done {
    pub command: CommandId,
    pub began_us: i64,
    /// Of the event or load, if it is known.
    pub id: Option<String>,
    /// Null if the command was interrupted.
    pub result: Json,
}

/// A command in the ledger. If the cluster is lost before it has an outcome, that stays unknown.
pub struct Pending<'a> {
    ledger: &'a Ledger,
    pub command: CommandId,
    outcome: fn(&Ledger, CommandId),
}

impl<'a> Pending<'a> {
    pub async fn begin(operator: &Operator<'a>, effects: &[Effect]) -> Pending<'a> {
        burst(operator, effects);
        operator.cluster.before_command.notify_waiters();
        operator.pause_ms(100..300).await;
        if let Some(Effect::Truncate { table } | Effect::Drop { table } | Effect::Rewind { table, .. }) =
            effects.first()
        {
            operator.clients.race(table);
        }

        Pending { ledger: operator.ledger, command: operator.ledger.begin(effects.to_vec()), outcome: Ledger::unknown }
    }

    pub fn done(mut self, effects: Vec<Effect>) {
        self.ledger.amend(self.command, effects);
        self.outcome = Ledger::done;
    }

    pub fn refused(mut self) {
        self.outcome = Ledger::refused;
    }
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        (self.outcome)(self.ledger, self.command);
    }
}

/// Bursts take most of the CPU time, so additions to the schema get none.
fn burst(operator: &Operator, effects: &[Effect]) {
    let is_addition = |effect: &Effect| matches!(effect, Effect::Create(_) | Effect::AddPart { .. });
    if let Some(effect) = operator.choose(effects).filter(|effect| !is_addition(effect)) {
        operator.clients.burst(effect.table(), BURST);
    }
}

impl Change {
    pub fn new(command: String, effects: Vec<Effect>, evidence: Evidence) -> Change {
        Change {
            command,
            effects,
            evidence,
            excuses: Vec::new(),
            consents: Vec::new(),
            interruption_odds: Some(5),
            refine: |_, _| (),
        }
    }

    /// Repeats the command until it has taken effect. Returns `None` if it was refused with an excuse, or if it may
    /// have taken effect in part.
    pub async fn carry_out(mut self, operator: &Operator<'_>) -> Option<Done> {
        let deadline = Instant::now() + PATIENCE;
        let mut last_error = None;
        let mut calm = None;

        while Instant::now() < deadline {
            // Faults aim at commands, and could interrupt every attempt.
            if calm.is_none() && Instant::now() + PATIENCE / 2 > deadline {
                calm = timeout(PATIENCE / 4, operator.faults.calm()).await.ok();
            }

            let pending = Pending::begin(operator, &self.effects).await;
            let mut done = Done { command: pending.command, began_us: now_us(), id: None, result: Json::Null };

            // A load explains some refusals of other commands, but not its own.
            let incidents = &operator.cluster.incidents;
            let mut load = self.evidence.is_load().then(|| incidents.begin(Switch::Restore, Extent::Nothing));
            let reply = self.run(operator).await;
            if reply.as_ref().is_some_and(|reply| Refusal::all_in(reply).next().is_some()) {
                load.take().into_iter().for_each(|load| load.withdraw());
            }

            match reply {
                Some(reply) if reply.error.is_none() => {
                    done.result = reply.result().clone();
                    done.id = inquiry::attribute_load(operator, &done.result);
                    return Some(self.finish(operator, pending, done).await);
                }
                Some(reply) if self.consent(operator, &reply) => {
                    pending.refused();
                    continue;
                }
                Some(reply) if self.is_excused(operator, &reply) => {
                    pending.refused();
                    return None;
                }
                Some(reply) => {
                    let failure = refusals::judge(operator, &reply);
                    last_error = reply.error;
                    if failure != Failure::Unclear {
                        pending.refused();
                        prepare_retry(operator, failure).await;
                        continue;
                    }
                }
                None => trace!("operator: interrupts `{}`", self.command),
            }

            match inquiry::find_out(operator, &self.command, &self.evidence).await {
                Finding::Nothing => pending.refused(),
                Finding::Partial => return None,
                Finding::Complete(id) => return Some(self.finish(operator, pending, Done { id, ..done }).await),
            }
        }
        panic!("`{}` still fails after {PATIENCE:?}: {last_error:?}", self.command);
    }

    /// Returns `None` if the operator has interrupted the command, and perhaps cancelled its load.
    async fn run(&self, operator: &Operator<'_>) -> Option<Reply> {
        let odds = self.interruption_odds.filter(|_| self.evidence.is_load());
        if !odds.is_some_and(|odds| operator.picks(Switch::Interruptions, odds)) {
            return timeout(WAIT_MAX, terminal::run(operator, &self.command)).await.ok();
        }

        // A load of a few rows ends too soon to be cancelled at a random time.
        let cancels = operator.one_in(2);
        let reply = if cancels {
            let reply = timeout(WAIT_MAX, terminal::run(operator, &format!("{} --no-wait", self.command))).await;
            reply.ok().filter(|reply| reply.error.is_some())
        } else {
            let patience = Duration::from_millis(1 << operator.draw(5..14));
            timeout(patience, terminal::run(operator, &self.command)).await.ok()
        };

        if reply.is_none() {
            let _during = operator.during(Switch::Interruptions);
            if cancels || operator.one_in(3) {
                inquiry::cancel(operator, &self.evidence).await;
            }
        }
        reply
    }

    /// Adds the option that a refusal names, if the history explains the need for it.
    fn consent(&mut self, operator: &Operator, reply: &Reply) -> bool {
        let is_conflict = operator.ever_had(&[Switch::OddReplica]) && reply.hazard == Some(Hazard::Conflict);
        let is_damaged = operator.ever_had(&[Switch::DamagedObject]);
        let skip = (is_conflict || is_damaged).then_some(("--skip-damaged", Some(Loss::Partitions(None))));
        let mut options = self.consents.iter().cloned().chain(skip);
        let Some((option, loss)) = options.find(|(it, _)| reply.fails_with(it) && !self.command.contains(it)) else {
            return false;
        };

        if option == "--skip-damaged" {
            self.command = self.command.replace(" --instant", "");
            operator.unlisted_skips.update(|count| count + 1);
        }
        if let Some(loss) = loss {
            let tables: BTreeSet<String> = self.effects.iter().map(|effect| effect.table().to_owned()).collect();
            self.effects.extend(tables.into_iter().map(|table| Effect::AcceptLoss { table, loss: loss.clone() }));
        }
        self.command += &format!(" {option}");
        true
    }

    fn is_excused(&self, operator: &Operator, reply: &Reply) -> bool {
        refusals::is_excused(operator, reply, &self.excuses)
    }

    async fn finish(mut self, operator: &Operator<'_>, pending: Pending<'_>, done: Done) -> Done {
        // A load that follows an origin repeats the losses that were accepted there, and may have no others.
        let skips = self.command.contains("--skip-damaged");
        for range in items(&done.result["lost_ranges"]) {
            let is_known = !operator.skipped.borrow_mut().insert(range["object"].to_string());
            let may_be_known =
                || Excuse::apply_first(&[Excuse::UnlistedOmissions.holds_if(operator.unlisted_skips.get() > 0)]);
            assert!(skips || is_known || may_be_known(), "checked: data was skipped: {}", done.result);
        }
        if skips && !done.result.is_null() {
            operator.unlisted_skips.update(|count| count - 1);
        }

        (self.refine)(&mut self.effects, &done.result);
        omissions::refine(&mut self.effects, &done.result);
        burst(operator, &self.effects);
        pending.done(self.effects.clone());

        for effect in self.effects.iter().filter(|_| self.evidence.is_load()) {
            clients::check_once(operator.cluster, operator.ledger, effect.table()).await;
        }
        done
    }
}

pub async fn prepare_retry(operator: &Operator<'_>, failure: Failure) {
    if failure == Failure::NeedsBackup {
        backups::create(operator).await;
    } else {
        operator.pause_ms(3_000..10_000).await;
    }
}
