//! Pruning with a wrong clock on the pruning machine or on a node, and the grace period.

use super::*;

const HOUR_US: i64 = DAY_US / 24;

impl World {
    fn set_bucket_time(&self, now: Stamp) {
        self.bucket.set_now_s(now.0 / 1_000_000);
    }

    /// Prunes on a machine whose clock shows `now`.
    fn prune_at(&self, id: u128, retention: &Retention, now: Stamp) -> Result<Pruned> {
        let repository = self.repository.clone().with_clock_check();
        self.runtime.block_on(repository.prune(&prune(id, retention.clone()), &move || now))
    }

    /// Prunes at `now`, with a correct clock.
    fn prune_on_time(&self, id: u128, retention: &Retention, now: Stamp) -> Pruned {
        self.set_bucket_time(now);
        self.prune_at(id, retention, now).unwrap()
    }

    /// Adds a complete backup whose manifest is uploaded at `uploaded`.
    fn upload(&self, id: u128, cut: Stamp, uploaded: Stamp) -> Uuid {
        self.set_bucket_time(uploaded);
        again(self, id, cut, Scope::All).backup
    }

    fn listed(&self) -> Vec<Uuid> {
        self.runtime.block_on(self.repository.index()).unwrap().entries.iter().map(|entry| entry.backup).collect()
    }
}

fn day(number: i64) -> Stamp {
    Stamp(BASE + number * DAY_US)
}

fn keep(days: Option<u32>, count: Option<u32>) -> Retention {
    Retention { days, count, ..Retention::default() }
}

#[test]
fn backups_within_the_grace_period_stay_listed_and_intact() {
    let world = world(31, 60);
    let second = add_second(&world, 0);
    let rules = keep(Some(0), Some(1));
    let newest = world.upload(0xb3, Stamp(BASE + HOUR_US), Stamp(BASE + HOUR_US));
    let pruned = world.prune_on_time(1, &rules, Stamp(day(1).0 - 1));
    assert_eq!((pruned.backups, pruned.waiting), (vec![], (0, 0)));
    assert_eq!(world.listed(), [second.backup, world.manifest.backup, newest]);
    let pruned = world.prune_on_time(2, &rules, day(1));
    assert_eq!((pruned.backups.len(), world.listed()), (2, vec![newest]));
    assert!(pruned.waiting.0 >= 2, "a backup that leaves the list is condemned by the same run");
}

#[test]
fn a_prune_with_a_wrong_clock_is_refused_and_blocks_no_later_one() {
    let world = world(32, 60);
    let second = world.upload(0xb2, day(3), day(3));
    let rules = keep(Some(7), None);
    world.prune_on_time(1, &rules, day(4));
    let before = world.keys();
    for (id, wrong, direction) in [(2, 365, "ahead of"), (3, 367, "ahead of"), (4, 3, "behind")] {
        let error = world.prune_at(id, &rules, day(wrong)).unwrap_err();
        assert!(error.reason.contains(&format!("s {direction} the bucket's")), "{error}");
    }
    assert_eq!((world.keys(), world.listed()), (before, vec![world.manifest.backup, second]));
    world.prune_at(5, &rules, Stamp(day(4).0 + HOUR_US / 6)).unwrap();
}

#[test]
fn a_clock_that_jumps_ahead_during_a_prune_stops_it_and_blocks_no_later_one() {
    for correct_readings in 0..8 {
        let world = world(33, 40);
        let second = world.upload(0xb2, day(3), day(3));
        let rules = keep(Some(7), None);
        world.prune_on_time(1, &rules, day(4));
        let readings = AtomicU64::new(0);
        let clock = || day(if readings.fetch_add(1, Ordering::Relaxed) < correct_readings { 4 } else { 365 });
        let repository = world.repository.clone().with_clock_check();
        let outcome = world.runtime.block_on(repository.prune(&prune(2, rules.clone()), &clock));
        assert!(outcome.is_err() || readings.into_inner() <= correct_readings + 1, "{correct_readings}");
        assert_eq!(world.listed(), [world.manifest.backup, second], "{correct_readings}");
        world.prune_on_time(3, &rules, day(5));
    }
}

#[test]
fn a_list_condemned_by_a_slow_clock_still_waits_its_full_time() {
    let world = world(34, 60);
    add_second(&world, 1);
    let rules = keep(None, Some(1));
    world.set_bucket_time(day(10));
    world.runtime.block_on(world.repository.prune(&prune(1, rules.clone()), &|| day(5))).unwrap();
    assert_eq!(world.prune_on_time(2, &rules, day(11)).removed.0, 0);
    assert!(world.prune_on_time(3, &rules, day(12)).removed.0 > 0);
}

#[test]
fn a_backup_dated_in_the_past_is_kept_by_its_upload_time() {
    let world = world(35, 40);
    let misdated = world.upload(0xb2, day(-400), day(20));
    let newest = world.upload(0xb3, day(21), day(21));
    world.prune_on_time(1, &keep(Some(7), None), day(25));
    assert_eq!(world.listed(), [misdated, newest]);
}

#[test]
fn a_backup_dated_in_the_future_does_not_displace_the_newest_one() {
    let world = world(36, 40);
    let misdated = world.upload(0xb2, day(400), day(1));
    let newest = world.upload(0xb3, day(2), day(2));
    world.prune_on_time(1, &keep(None, Some(1)), day(10));
    assert_eq!(world.listed(), [newest, misdated]);
}

#[test]
fn a_hold_written_by_a_slow_clock_protects_its_backup() {
    let world = world(37, 40);
    let newest = world.upload(0xb2, day(2), day(2));
    world.set_bucket_time(day(10));
    world.runtime.block_on(world.repository.hold(Uuid::from_u128(0xe5), world.manifest.backup, day(-400))).unwrap();
    world.prune_on_time(1, &keep(None, Some(1)), Stamp(day(10).0 + HOUR_US));
    assert_eq!(world.listed(), [world.manifest.backup, newest]);
}
