//! Days on which the operator changes nothing but the target.
//!
//! ```text
//!   grow to two nodes a zone ─► (a peak of eight hours) ─► shrink to one ─► check ─► the night ─► check
//! ```
//!
//! The resizes and replacements run second by second, under the clients' requests. In the hours between them all clocks
//! jump, as if every machine had been suspended, and the jobs that are due run afterwards. Every interval of the
//! cluster except `--keep-parked` and the daily jobs is a few seconds long. Machines die, but there is no other fault.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value as Json;
use tokio::time::sleep;

use super::Operator;
use super::deaths::Victim;
use super::platform::KEEP_PARKED;
use super::target::{Resize, Size};
use super::terminal::{self, items, text};
use crate::clients;
use crate::cluster::Extent;
use crate::simulator;
use crate::swarm::Switch;
use crate::trace::{elapsed, trace};
use crate::wait::until;

const DAY: Duration = Duration::from_secs(24 * 3_600);
const PEAK: Duration = Duration::from_secs(8 * 3_600);

/// After a jump of the clocks, the nodes have this long to notice it, and to reach each other again.
const AWAKENING: Duration = Duration::from_secs(5);

/// In so many days, every kind of victim must have died, and a plan must have been aborted.
const DAYS_FOR_EVERYTHING: u32 = 20;

/// These checks of `doctor` are about the real host.
const HOST_CHECKS: [&str; 2] = ["descriptors", "disk"];

/// After a jump of the clocks, it lasts longer than the seconds that a day runs. It must clear after the last day.
const ALARM_AFTER_JUMP: &str = "ALARM purge_stalled";

pub async fn work_unattended(operator: &Operator<'_>, days: u32) {
    let cluster = operator.cluster;
    let region = cluster.shape.regions[0];
    let all_victims = Victim::of_growth().into_iter().chain(Victim::of_shrink());
    let mut deaths: BTreeMap<Victim, u32> = all_victims.map(|victim| (victim, 0)).collect();
    let mut turns = 0;
    let mut size = Size { nodes: 1, spares: 0 };

    for day in 1..=days {
        trace!("month: day {day}");
        let midnight = elapsed() + DAY;
        let is_morning_fatal = operator.one_in(2);
        let steps = [(2, &Victim::of_growth()[..], is_morning_fatal), (1, &Victim::of_shrink(), !is_morning_fatal)];

        for (nodes, victims, is_fatal) in steps {
            // Of the victims that are possible, one of those that have died least often.
            let fewest = victims.iter().map(|victim| deaths[victim]).min().unwrap();
            let victim = operator.choose(victims.iter().copied().filter(|it| is_fatal && deaths[it] == fewest));
            let to = Size { nodes, spares: usize::from(operator.one_in(6)) };
            let changes_mind = (turns == 0 && !is_fatal) || operator.one_in(5);

            let resize = Resize { region, from: size, to, changes_mind, victim };
            let outcome = resize.carry_out(operator).await;
            turns += u32::from(outcome.has_turned);
            if outcome.has_died {
                *deaths.get_mut(&victim.unwrap()).unwrap() += 1;
            }
            size = to;

            if nodes > 1 && operator.one_in(5) {
                pass(operator, PEAK).await;
            }
        }

        for table in operator.ledger.tables() {
            clients::scan(cluster, operator.ledger, &table).await;
        }
        await_quiet(operator).await;
        operator.proofs.around(pass(operator, midnight - elapsed())).await;
    }

    trace!("month: {days} days have passed, with {turns} aborted plans and the deaths {deaths:?}");
    if days >= DAYS_FOR_EVERYTHING {
        assert!(deaths.values().all(|count| *count > 0), "some kind of node has never died: {deaths:?}");
        assert!(turns > 0, "no change of mind has aborted a plan");
    }
}

/// Lets idle hours pass.
async fn pass(operator: &Operator<'_>, hours: Duration) {
    let cluster = operator.cluster;
    trace!("month: {} hours pass", hours.as_secs().div_ceil(3_600));
    let running = cluster.nodes().len();

    let suspension = cluster.incidents.begin(Switch::Days, Extent::Everything);
    simulator::skip(hours);
    sleep(AWAKENING).await;
    until("every node has caught up", async || cluster.check_caught_up().await).await;
    drop(suspension);

    await_quiet(operator).await;
    assert_eq!(cluster.nodes().len(), running, "a running node has retired while nothing happened");
}

/// At rest nothing asks for attention, and the only members that do not run were parked recently.
async fn await_quiet(operator: &Operator<'_>) {
    until("the cluster is quiet", async || {
        check_members(operator).await?;

        let status = terminal::attempt(operator, "ring status").await?;
        let ring = status.result();
        let is_waiting = !ring["waiting"].is_null() || !items(&ring["target"]["waiting"]).is_empty();
        if ring["target"]["is_met"] != true || is_waiting {
            return Err(format!("`ring status` reports {ring}"));
        }

        let doctor = terminal::run(operator, "doctor --cluster-only").await;
        let findings = items(&doctor.result()["findings"]);
        assert!(!findings.is_empty(), "`doctor` has checked nothing: {:?}", doctor.error);
        findings.iter().find(|it| is_complaint(it)).map_or(Ok(()), |finding| Err(format!("`doctor` reports {finding}")))
    })
    .await;
}

fn is_complaint(finding: &Json) -> bool {
    let is_fine = finding["result"] == "ok" || finding["result"] == "skipped";
    let is_about_host = HOST_CHECKS.iter().any(|check| finding["check"] == *check);
    !is_fine && !is_about_host && !text(&finding["message"]).contains(ALARM_AFTER_JUMP)
}

async fn check_members(operator: &Operator<'_>) -> Result<(), String> {
    let members = terminal::attempt(operator, "node list").await?.lines;
    for member in &members {
        let id = member["node"].as_u64().unwrap() as u32;
        let is_parked = member["parked"] == true;
        let is_expected = match operator.platform.removed_for(id) {
            Some(time) => is_parked && time < KEEP_PARKED,
            None => !is_parked && operator.cluster.node(id).is_member(),
        };
        if !is_expected {
            return Err(format!("{member} should have retired, or has the wrong mark"));
        }
    }

    trace!("month: {} members, of which {} run", members.len(), operator.cluster.nodes().len());
    Ok(())
}
