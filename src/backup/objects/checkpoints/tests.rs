//! When checkpoints are due, and how long they are kept.

use std::collections::BTreeSet;

use bytes::Bytes;
use trefoil_model::{KeyspaceId, NodeId, Stamp};
use uuid::Uuid;

use super::{CHECKPOINT_TAG, CheckpointSchedule, LogGrowth, checkpoint_id};
use crate::objects::mark::Retention;
use crate::objects::{IndexEntry, Intent, Manifest, Phase, Scope, satisfying_schedule};

const CLUSTER: Uuid = Uuid::from_u128(0xc1);
const MINUTE_US: u64 = 60_000_000;
const SCHEDULE: CheckpointSchedule =
    CheckpointSchedule { every_us: 60 * MINUTE_US, log_bytes: 1_000, pause_us: 2 * MINUTE_US };

fn at(minute: u64) -> Stamp {
    Stamp((minute * MINUTE_US) as i64)
}

fn full(minute: u64) -> Manifest {
    Manifest {
        cluster: CLUSTER,
        backup: Uuid::from_u128(minute.into()),
        name: String::new(),
        tag: String::new(),
        scope: Scope::All,
        began_at: at(minute),
        cut: at(minute),
        state: Bytes::new(),
        parts: Vec::new(),
        chunks: Vec::new(),
        absent: Vec::new(),
    }
}

fn checkpoint(minute: u64) -> Manifest {
    Manifest { backup: checkpoint_id(CLUSTER, minute * 60_000), tag: CHECKPOINT_TAG.to_owned(), ..full(minute) }
}

fn intent(of: &Manifest, phase: Phase, last_minute: u64) -> Intent {
    Intent {
        cluster: CLUSTER,
        backup: of.backup,
        name: String::new(),
        tag: of.tag.clone(),
        scope: of.scope,
        began_at: of.began_at,
        driver: NodeId(1),
        driven_at: at(last_minute),
        cut: None,
        phase,
        reason: String::new(),
    }
}

fn grown(since: &Manifest, bytes: u64) -> LogGrowth {
    let mut growth = LogGrowth::default();
    growth.on_archived(5_000);
    growth.on_part(since.backup, since.scope);
    growth.on_archived(bytes);
    growth.on_part(Uuid::nil(), Scope::Keyspace(KeyspaceId(1)));
    growth
}

#[test]
fn a_checkpoint_is_due_by_time_or_size_and_never_on_an_idle_node() {
    let (daily, last) = (full(0), checkpoint(100));
    let entries = [IndexEntry::of(&daily), IndexEntry::of(&last)];
    let first_due = |intents: &[Intent], growth: LogGrowth| {
        (100..1_000).find(|minute| SCHEDULE.is_due(&entries, intents, &growth, at(*minute)))
    };
    let quick = [intent(&last, Phase::Complete, 100)];
    assert_eq!(first_due(&quick, grown(&last, 0)), None);
    assert_eq!(first_due(&quick, grown(&last, 999)), Some(160));
    assert_eq!(first_due(&quick, grown(&last, 1_000)), Some(102));
    assert_eq!(first_due(&quick, LogGrowth::default()), Some(160), "after a restart");
    assert_eq!(first_due(&quick, grown(&full(101), 0)), Some(160), "its last part is in no backup");
    assert_eq!(first_due(&[intent(&last, Phase::Complete, 110)], grown(&last, 1_000)), Some(130));
    assert_eq!(first_due(&[intent(&last, Phase::Failed, 101)], grown(&last, 1_000)), Some(161));
    assert_eq!(first_due(&[intent(&full(99), Phase::Running, 99)], grown(&last, 1_000)), None);
    assert!(!SCHEDULE.is_due(&[], &[], &grown(&last, 1_000), at(500)), "before the first backup");
    assert_eq!(satisfying_schedule(&entries, false), [daily.began_at]);
}

#[test]
fn checkpoints_are_kept_for_48_hours_and_displace_no_backup() {
    let hour = |hour: u64| hour * 60;
    // An operator's backup with the same tag is no checkpoint.
    let mut all = vec![full(0), Manifest { tag: CHECKPOINT_TAG.to_owned(), ..full(hour(24)) }, full(hour(48))];
    all.extend((1..100_u64).filter(|number| !number.is_multiple_of(24)).map(|number| checkpoint(hour(number))));
    let kept_hours = |retention: Retention, now: u64| -> BTreeSet<i64> {
        let kept = retention.kept(&all, at(hour(now)));
        all.iter().filter(|it| kept.contains_key(&it.backup)).map(|it| it.cut.0 / at(60).0).collect()
    };
    let recent = || (52..100_i64).filter(|number| number % 24 != 0);
    let (by_count, by_days) =
        (Retention { count: Some(2), ..Retention::default() }, Retention { days: Some(30), ..Retention::default() });
    assert_eq!(kept_hours(by_count.clone(), 100), recent().chain([24, 48]).collect());
    assert_eq!(kept_hours(by_days, 100), recent().chain([0, 24, 48]).collect());
    assert_eq!(kept_hours(by_count, 1_000), BTreeSet::from([24, 48, 99]), "the last one of a lost cluster stays");
    assert_eq!(kept_hours(Retention::default(), 1_000).len(), all.len());
}
