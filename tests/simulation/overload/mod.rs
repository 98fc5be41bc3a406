//! Admission control under open-loop overload. `--nocapture` prints the figures.

mod world;

use std::num::NonZeroU32;

use trefoil_meta::metadata::{AdaptiveLimit, Quota, Subject, TrafficLimits};

use world::{CAPACITY, Source, run};

const SEEDS: std::ops::Range<u64> = 1..4;

/// The load at which latency counts as usual, as a multiple of the capacity.
const USUAL: f64 = 0.7;

fn adaptive() -> TrafficLimits {
    TrafficLimits { adaptive: Some(AdaptiveLimit::default()), ..TrafficLimits::default() }
}

fn with_rate(subject: Subject, load: f64) -> TrafficLimits {
    let quota = Quota { rate: NonZeroU32::new((load * CAPACITY) as u32), concurrency: None };
    TrafficLimits { quotas: [(subject, quota)].into(), ..adaptive() }
}

fn source(role: &'static str, phases: &[(f64, f64)]) -> Source {
    Source { role, phases: phases.to_vec(), ..Source::default() }
}

fn reads(role: &'static str, phases: &[(f64, f64)]) -> Source {
    Source { is_read: true, ..source(role, phases) }
}

/// A node that starts requests after their deadline does useless work, and stays overloaded when the load has ended.
#[test]
fn overload_keeps_goodput_and_latency_and_ends_quickly() {
    for (seed, load) in SEEDS.flat_map(|seed| [(seed, 2.0), (seed, 10.0)]) {
        let run = run(seed, &adaptive(), 0, &[source("app", &[(5.0, USUAL), (20.0, load), (6.0, USUAL)])]);
        let [usual, over, after] = [(0.0, 5.0), (5.0, 25.0), (26.0, 31.0)].map(|(from, to)| run.figures(0, from, to));
        println!("seed {seed}, load {load}: {usual:?}\n  {over:?}\n  {after:?}, {} in flight", run.in_flight_max);
        assert!(over.goodput >= 0.9 && over.p99_us <= 2 * usual.p99_us && over.refusal_p99_us < 50_000);
        assert!(after.p99_us <= usual.p99_us * 3 / 2);
        assert_eq!((usual.refused, after.refused, run.started_late), (0, 0, 0));
        assert!(run.in_flight_max <= AdaptiveLimit::default().ceiling as usize + 64);
    }
}

#[test]
fn without_the_adaptive_limit_requests_wait_until_their_deadline() {
    let run = run(1, &TrafficLimits::default(), 0, &[source("app", &[(5.0, 2.0)])]);
    let over = run.figures(0, 2.0, 4.0);
    println!("{over:?}");
    assert!(over.goodput < 0.5);
    assert_eq!(run.started_late, 0);
}

#[test]
fn nothing_is_refused_below_capacity_when_the_load_doubles() {
    for (seed, seconds) in SEEDS.flat_map(|seed| [(seed, 0.1), (seed, 3.0)]) {
        let phases = [(seconds, 0.45), (seconds, 0.9)].repeat((3.0 / seconds) as usize);
        let all = run(seed, &adaptive(), 0, &[source("app", &phases)]).figures(0, 0.0, 6.0);
        assert!(all.refused == 0 && all.goodput > 0.65, "{all:?}");
    }
}

#[test]
fn clients_that_send_in_bursts_keep_the_thread_busy() {
    for seed in SEEDS {
        let bursts = Source { burst: 64, ..source("app", &[(10.0, 2.0)]) };
        let over = run(seed, &adaptive(), 0, &[bursts]).figures(0, 0.0, 10.0);
        println!("seed {seed}: {over:?}");
        assert!(over.goodput >= 0.95);
    }
}

/// The share of each of two tenants is half of the capacity.
#[test]
fn a_tenant_at_100_times_its_share_hardly_delays_another() {
    let sources = [source("quiet", &[(10.0, 0.1)]), source("noisy", &[(5.0, 0.5), (5.0, 50.0)])];
    for (name, limits) in [("no quota", adaptive()), ("quota", with_rate(Subject::EachRole, 0.55))] {
        for seed in SEEDS {
            let run = run(seed, &limits, 0, &sources);
            let (usual, beside) = (run.figures(0, 0.0, 5.0), run.figures(0, 5.0, 10.0));
            println!("seed {seed}, {name}: {usual:?}\n  {beside:?}");
            assert!(beside.refused == 0 && beside.p99_us <= usual.p99_us * 3 / 2);
        }
    }
}

/// A thread can start 25 times as many of these reads as it can finish.
#[test]
fn a_flood_of_reads_leaves_little_started_work_ahead_of_another_tenant() {
    let sources = [source("quiet", &[(10.0, 0.1)]), source("noisy", &[(10.0, 10.0)])];
    let sources = sources.map(|source| Source { is_read: true, ..source });
    for seed in SEEDS {
        let run = run(seed, &adaptive(), 0, &sources);
        let [quiet, noisy] = [0, 1].map(|source| run.figures(source, 0.0, 10.0));
        println!("seed {seed}: {quiet:?}\n  {noisy:?}");
        assert!(quiet.refused == 0 && quiet.p99_us < 7_000 && quiet.goodput + noisy.goodput >= 0.9);
    }
}

/// Each read takes three times as long as a point request.
#[test]
fn a_flood_of_costly_reads_yields_its_window_to_another_tenant() {
    let sources = [reads("quiet", &[(10.0, 0.03)]), reads("noisy", &[(5.0, 0.001), (5.0, 3.3)])];
    let sources = sources.map(|source| Source { extra_us: 500, ..source });
    for seed in SEEDS {
        let run = run(seed, &adaptive(), 0, &sources);
        let alone = run.figures(0, 0.0, 5.0);
        let [quiet, noisy] = [0, 1].map(|source| run.figures(source, 5.5, 10.0));
        println!("seed {seed}: {alone:?}\n  {quiet:?}\n  {noisy:?}");
        assert!(quiet.refused == 0 && quiet.p99_us <= 5 * alone.p99_us);
        assert!(3.0 * (quiet.goodput + noisy.goodput) >= 0.9);
    }
}

#[test]
fn a_flood_that_waits_for_slow_replicas_takes_its_window_back() {
    let sources = [reads("quiet", &[(5.0, 0.01)]), reads("noisy", &[(5.0, 2.0)])];
    let sources = sources.map(|source| Source { delay_us: 7_000, ..source });
    for seed in SEEDS {
        let alone = run(seed, &adaptive(), 0, &sources[1..]).figures(0, 1.0, 5.0);
        let beside = run(seed, &adaptive(), 0, &sources).figures(1, 1.0, 5.0);
        println!("seed {seed}: {alone:?}\n  {beside:?}");
        assert!(beside.goodput >= 0.7 * alone.goodput);
    }
}

#[test]
fn below_capacity_only_a_long_stall_causes_refusals() {
    for (seed, stall_ms) in SEEDS.flat_map(|seed| [80, 300, 500].map(|stall_ms| (seed, stall_ms))) {
        let stalled = Source { stall_us: 500_000..(500 + stall_ms) * 1_000, ..reads("app", &[(3.0, 0.8)]) };
        let all = run(seed, &adaptive(), 0, &[stalled]).figures(0, 0.0, 3.0);
        assert_eq!(all.refused > 0, stall_ms > 400, "{stall_ms} ms: {all:?}");
    }
}

/// A message of a Pipe holds up to 128 requests.
#[test]
fn full_messages_of_reads_keep_the_thread_busy() {
    for seed in SEEDS {
        let messages = Source { burst: 128, ..reads("app", &[(10.0, 2.0)]) };
        let over = run(seed, &adaptive(), 0, &[messages]).figures(0, 0.0, 10.0);
        println!("seed {seed}: {over:?}");
        assert!(over.goodput >= 0.9);
    }
}

#[test]
fn greedy_tenants_get_equal_shares_of_the_thread_and_of_a_quota() {
    let table = with_rate(Subject::Table("shop".to_owned(), "carts".to_owned()), 0.5);
    for (limits, total) in [(adaptive(), 1.0), (table, 0.5)] {
        let run = run(1, &limits, 0, &[source("a", &[(5.0, 1.0)]), source("b", &[(5.0, 9.0)])]);
        let shares = [0, 1].map(|source| run.figures(source, 1.0, 5.0).goodput / total);
        assert!(shares.iter().all(|share| (0.46..0.52).contains(share)), "{shares:?}");
    }
}

#[test]
fn a_share_of_a_quota_that_one_tenant_leaves_is_used_by_another() {
    let table = with_rate(Subject::Table("shop".to_owned(), "carts".to_owned()), 0.5);
    let run = run(1, &table, 0, &[source("quiet", &[(5.0, 0.05)]), source("greedy", &[(5.0, 5.0)])]);
    let [quiet, greedy] = [0, 1].map(|source| run.figures(source, 1.0, 5.0));
    assert!(quiet.refused == 0 && (0.49..0.51).contains(&(quiet.goodput + greedy.goodput)), "{quiet:?} {greedy:?}");
}

#[test]
fn a_flood_of_scans_leaves_room_for_point_requests() {
    let scans = Source { is_scan: true, ..source("app", &[(5.0, 1.0)]) };
    let run = run(1, &adaptive(), 0, &[source("app", &[(5.0, USUAL)]), scans]);
    let [points, scans] = [0, 1].map(|source| run.figures(source, 0.0, 5.0));
    println!("{points:?}\n{scans:?}");
    assert!(points.refused == 0 && points.p99_us < 20_000 && scans.goodput > 0.02);
}

#[test]
fn a_slow_disk_is_kept_busy_without_a_long_queue() {
    let disk_capacity = 1_000.0 / CAPACITY;
    let run = run(1, &adaptive(), 1_000, &[source("app", &[(10.0, 3.0 * disk_capacity)])]);
    let over = run.figures(0, 1.0, 10.0);
    println!("{over:?}");
    assert!(over.goodput >= 0.9 * disk_capacity && over.p99_us < 200_000);
}
