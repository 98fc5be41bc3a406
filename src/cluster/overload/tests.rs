//! Each limiter both admits and refuses. `tests/simulation/overload` tests them together under load.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::num::NonZeroU32;

use trefoil_meta::metadata::{AdaptiveLimit, Quota, TrafficLimits};
use trefoil_model::Instant;

use super::shares::RECENT_US;
use super::window::{READS_MIN, WINDOW_MIN};
use super::*;

const NEVER: Instant = Instant(u64::MAX);
const TABLE: &[(&str, &str)] = &[("shop", "carts")];

fn caller(role: &str) -> Caller {
    Caller { role: Some(role.into()), address: Some([10, 0, 0, 1].into()) }
}

fn table() -> Subject {
    Subject::Table("shop".to_owned(), "carts".to_owned())
}

fn limits<const N: usize>(quotas: [(Subject, u32, u32); N]) -> TrafficLimits {
    let quota = |rate, most| Quota { rate: NonZeroU32::new(rate), concurrency: NonZeroU32::new(most) };
    TrafficLimits { adaptive: None, quotas: quotas.map(|(subject, rate, most)| (subject, quota(rate, most))).into() }
}

/// How many of 1,000 requests are admitted at one instant, and the refusal of the next.
fn flood(quotas: &mut Quotas, claim: &Claim, now: u64) -> (usize, Refusal) {
    let admitted = (0..1_000).filter(|_| quotas.admit(claim, Instant(now)).is_ok()).count();
    (admitted, quotas.admit(claim, Instant(now)).unwrap_err())
}

fn flow(role: &str) -> FlowKey {
    FlowKey { tenant: caller(role).tenant(), is_scan: false, is_slow: false }
}

fn next(queue: &mut FairQueue<u64>, now: u64, cost_us: u64) -> Batch<u64> {
    let Next::Batch(batch) = queue.next(Instant(now)) else { panic!("no batch") };
    queue.charge(batch.flow.clone(), Instant(now), Instant(now + cost_us));
    batch
}

#[test]
fn a_rate_allows_its_burst_and_gives_the_exact_wait() {
    for (rate, burst) in [(1, 1), (10, 10), (100, 32), (5_000, 500)] {
        let claim = Claim::of(&limits([(table(), rate, 0)]), &caller("a"), TABLE).unwrap();
        let mut quotas = Quotas::default();
        let (admitted, refusal) = flood(&mut quotas, &claim, 0);
        assert_eq!((admitted, refusal.retry_after_us), (burst, 1_000_000 / u64::from(rate)));
        assert_eq!(refusal.limit.to_string(), "rate of table shop.carts");
        assert_eq!(flood(&mut quotas, &claim, refusal.retry_after_us - 1).0, 0);
        assert_eq!(flood(&mut quotas, &claim, refusal.retry_after_us).0, 1);
    }
}

#[test]
fn a_batch_counts_once_per_mutation_and_a_new_rate_cancels_its_debt() {
    let (slow, mut quotas) = (limits([(Subject::EachRole, 10, 0)]), Quotas::default());
    quotas.admit(&Claim::of(&slow, &caller("a"), &TABLE.repeat(200)).unwrap(), Instant(0)).unwrap();
    // The debt outlasts the time for which an idle tenant is remembered.
    let (admitted, refusal) = flood(&mut quotas, &Claim::of(&slow, &caller("a"), TABLE).unwrap(), 15_000_000);
    assert_eq!((admitted, refusal.limit.to_string().as_str()), (0, "rate of role a"));
    let faster = Claim::of(&limits([(Subject::EachRole, 20, 0)]), &caller("a"), TABLE).unwrap();
    assert_eq!(flood(&mut quotas, &faster, 15_000_000).0, 20);
}

#[test]
fn batches_of_one_tenant_leave_another_its_share_of_a_rate() {
    const SECONDS: u64 = 100;
    // In the second case, tenant b is idle for longer than a tenant without debt is remembered.
    for (rate, mutations, period_ms) in [(5_000, 1_000, 1), (100, 2_000, 11_000)] {
        let (limits, mut quotas) = (limits([(table(), rate, 0)]), Quotas::default());
        let single = Claim::of(&limits, &caller("a"), TABLE).unwrap();
        let batch = Claim::of(&limits, &caller("b"), &TABLE.repeat(mutations)).unwrap();
        let mut served = 0;
        for ms in 0..SECONDS * 1_000 {
            let now = Instant(ms * 1_000);
            if ms % 40 == 0 {
                assert_eq!(quotas.admit(&single, now), Ok(()), "at {ms} ms");
                quotas.release(&single);
                served += 1;
            }
            if ms % period_ms == 0 && quotas.admit(&batch, now).is_ok() {
                quotas.release(&batch);
                served += mutations;
            }
        }
        let allowed = (u64::from(rate) * SECONDS) as usize;
        assert!((allowed * 3 / 4..=allowed + 2 * mutations).contains(&served), "{served} of {allowed}");
    }
}

#[test]
fn an_own_quota_replaces_the_default_and_a_refusal_uses_no_other_quota() {
    let own = (Subject::Role("b".to_owned()), 0, 5);
    let limits = limits([(Subject::EachRole, 0, 2), own, (Subject::EachAddress, 8, 0)]);
    let mut quotas = Quotas::default();
    let mut result = |role| {
        let (admitted, refusal) = flood(&mut quotas, &Claim::of(&limits, &caller(role), TABLE).unwrap(), 0);
        (admitted, refusal.limit.to_string())
    };
    assert_eq!(result("a"), (2, "concurrency of role a".to_owned()));
    assert_eq!(result("b"), (4, "rate of address 10.0.0.1".to_owned()));
    assert!(Claim::of(&limits, &Caller::default(), TABLE).is_none());
}

#[test]
fn a_tenant_alone_gets_all_slots_and_yields_them_to_a_second() {
    let limits = limits([(table(), 0, 8)]);
    let [first, second] = ["a", "b"].map(|role| Claim::of(&limits, &caller(role), TABLE).unwrap());
    let mut quotas = Quotas::default();
    assert_eq!((flood(&mut quotas, &first, 0).0, flood(&mut quotas, &second, 0).0), (8, 0));
    for released in 1..=8 {
        quotas.release(&first);
        let admitted = (flood(&mut quotas, &first, 0).0, flood(&mut quotas, &second, 0).0);
        assert_eq!(admitted, if released <= 4 { (0, 1) } else { (1, 0) });
    }
}

#[test]
fn tenants_that_left_are_forgotten() {
    let (limits, mut quotas, mut queue) =
        (limits([(Subject::EachRole, 10, 1)]), Quotas::default(), FairQueue::default());
    for (role, now) in [("a", 0), ("b", 0), ("c", 2 * RECENT_US)] {
        let claim = Claim::of(&limits, &caller(role), TABLE).unwrap();
        quotas.admit(&claim, Instant(now)).unwrap();
        quotas.release(&claim);
        queue.push(flow(role), 0, NEVER, Instant(now));
        next(&mut queue, now, 1);
    }
    assert_eq!((quotas.subject_count(), queue.flow_count()), (1, 1));
}

#[test]
fn flows_share_time_and_a_scan_gets_a_quarter_as_much() {
    let (mut queue, mut used) = (FairQueue::default(), [0; 3]);
    let flows = [(flow("a"), 500), (flow("b"), 2_000), (FlowKey { is_scan: true, ..flow("a") }, 1_000)];
    for (number, (key, _)) in flows.iter().enumerate() {
        (0..1_000).for_each(|_| queue.push(key.clone(), number as u64, NEVER, Instant(0)));
    }
    while used.iter().sum::<u64>() < 180_000 {
        let Next::Batch(batch) = queue.next(Instant(0)) else { panic!("no batch") };
        let number = batch.start[0].0 as usize;
        used[number] += flows[number].1;
        queue.charge(batch.flow, Instant(0), Instant(flows[number].1));
    }
    assert_eq!(used, [80_000, 80_000, 20_000]);
}

#[test]
fn a_running_scan_pauses_only_for_waiting_point_requests() {
    let mut queue = FairQueue::default();
    queue.push(FlowKey { is_scan: true, ..flow("a") }, 0, NEVER, Instant(0));
    assert_eq!(queue.scan_pause_us(500), 0);
    queue.push(flow("b"), 1, NEVER, Instant(0));
    assert_eq!(queue.scan_pause_us(500), 2_000);
}

#[test]
fn expired_requests_do_not_start() {
    let mut queue = FairQueue::default();
    [5, 10, 11].into_iter().for_each(|deadline| queue.push(flow("a"), deadline, Instant(deadline), Instant(0)));
    let batch = next(&mut queue, 10, 1);
    assert_eq!((batch.expired, batch.start[0].0), (vec![5, 10], 11));
    assert!(matches!(queue.next(Instant(11)), Next::Empty));
}

#[test]
fn the_limit_stays_between_floor_and_ceiling() {
    let mut queue = FairQueue::default();
    queue.set_limit(Some(AdaptiveLimit { target_us: 1_000, floor: 3, ceiling: 10 }));
    let fill = |queue: &mut FairQueue<u64>, now| {
        let mut admitted = 0;
        while queue.has_room(&flow("a"), Instant(now)) {
            queue.push(flow("a"), admitted, NEVER, Instant(now));
            admitted += 1;
        }
        admitted
    };
    assert_eq!(fill(&mut queue, 0), 10);
    assert!(queue.has_room(&flow("b"), Instant(0)));
    let batch = next(&mut queue, 50_001, 1_000);
    assert_eq!((batch.shed, batch.start[0].0), ((0..7).collect(), 7));
    (0..2).for_each(|_| drop(next(&mut queue, 51_001, 1_000)));
    assert_eq!(fill(&mut queue, 53_000), 3);
    (0..3).for_each(|_| drop(next(&mut queue, 53_000, 1_000)));
    assert_eq!(fill(&mut queue, 1_000_000), 10);
}

#[test]
fn a_full_window_holds_only_its_flow() {
    let mut queue = FairQueue::default();
    queue.set_limit(Some(AdaptiveLimit::default()));
    let slow = FlowKey { is_slow: true, ..flow("a") };
    for key in [flow("a"), slow] {
        (0..100).for_each(|_| queue.push(key.clone(), u64::from(key.is_slow), NEVER, Instant(0)));
    }
    let mut running = Vec::new();
    (0..WINDOW_MIN + 100).for_each(|_| running.extend(next(&mut queue, 0, TURN_US).start));
    assert!(matches!(queue.next(Instant(0)), Next::Held));
    assert_eq!(running.iter().map(|(is_slow, _)| is_slow).sum::<u64>(), 100);
    drop(running);
    assert_eq!(next(&mut queue, 0, 1).start.len(), 1);
}

#[test]
fn reads_have_a_smaller_window_of_their_own() {
    let mut queue = FairQueue::default();
    queue.set_limit(Some(AdaptiveLimit::default()));
    let start_all = |queue: &mut FairQueue<u64>| {
        let mut running = Vec::new();
        while let Next::Batch(batch) = queue.next(Instant(0)) {
            running.extend(batch.start);
            queue.charge(batch.flow, Instant(0), Instant(1));
        }
        running
    };
    (0..WINDOW_MIN).for_each(|_| queue.push(flow("a"), 0, NEVER, Instant(0)));
    (0..1_000).for_each(|_| queue.push_read(flow("a"), 1, NEVER, Instant(0)));
    assert_eq!(start_all(&mut queue).len() as u64, WINDOW_MIN + READS_MIN);
    // Within one period, the window of other requests would double in each round.
    let rounds = [(); 5].map(|()| start_all(&mut queue).len() as u64);
    assert!(rounds.is_sorted() && (READS_MIN + 1..2 * READS_MIN).contains(&rounds[4]), "{rounds:?}");
}
