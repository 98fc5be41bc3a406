//! Records a run interval by interval: in total, per tenant and per zone.
//!
//! An operation counts in the interval in which it ends, so a stall shows as a dip in throughput followed by a peak in
//! latency. Its zone is that of the node that answered it, or that was tried last.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use trefoil_model::cold::ColdSort;
use trefoil_proto::v1::Topology;

use super::tally::{Outcome, Tally, Totals, round};

/// A long run is divided into about this many intervals.
const INTERVALS_MAX: u64 = 600;

/// A run over time.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Timeline {
    /// The end of each interval, in seconds from the start.
    pub ends_s: Vec<f64>,
    /// The operations that were due in each interval; empty in a closed loop.
    pub due: Vec<u64>,
    pub total: Series,
    pub tenants: Vec<Series>,
    pub zones: Vec<Series>,
}

/// One point per interval.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Series {
    pub name: String,
    pub points: Vec<Point>,
}

/// The operations that ended in one interval. The latencies are zero if none succeeded.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Point {
    pub ops: u64,
    pub errors: u64,
    pub shed: u64,
    pub p50_us: u64,
    pub p99_us: u64,
    pub max_us: u64,
}

/// A series that is being recorded.
struct Track {
    series: Series,
    current: Tally,
    whole: Tally,
}

impl Track {
    fn new(name: &str, past_intervals: usize) -> Track {
        let series = Series { name: name.to_owned(), points: vec![Point::default(); past_intervals] };
        Track { series, current: Tally::default(), whole: Tally::default() }
    }

    fn end_interval(&mut self) {
        let tally = std::mem::take(&mut self.current);
        let Totals { ops, errors, shed, p50_us, p99_us, max_us, .. } = tally.totals("", Duration::ZERO);
        self.series.points.push(Point { ops, errors, shed, p50_us, p99_us, max_us });
        self.whole.add(&tally);
    }

    /// Adds the last point to the one before it.
    fn merge_last(&mut self) {
        let [.., into, last] = &mut self.series.points[..] else { return };
        if last.ops > into.ops {
            (into.p50_us, into.p99_us) = (last.p50_us, last.p99_us);
        }
        (into.ops, into.errors, into.shed) = (into.ops + last.ops, into.errors + last.errors, into.shed + last.shed);
        into.max_us = into.max_us.max(last.max_us);
        self.series.points.pop();
    }
}

/// Builds a [`Timeline`].
pub struct Recorder {
    interval: Duration,
    /// The number of intervals that have ended.
    ended: u32,
    total: Track,
    /// One track per tenant; empty unless there are several tenants.
    tenants: Vec<Track>,
    zones: Vec<Track>,
    /// The index in `zones` of each known node.
    zone_of: BTreeMap<u32, usize>,
    /// Whether a node that is not in `zone_of` has served an operation.
    pub has_unknown_node: bool,
}

impl Recorder {
    /// Creates a recorder for a run of about this duration.
    pub fn new(duration: Duration, tenants: &[&str]) -> Recorder {
        let interval = match duration.as_secs() {
            0..5 => Duration::from_millis(100),
            5..20 => Duration::from_millis(250),
            seconds => Duration::from_secs(seconds.div_ceil(INTERVALS_MAX)),
        };
        let tenants = tenants.iter().filter(|_| tenants.len() > 1).map(|name| Track::new(name, 0)).collect();
        let total = Track::new("all", 0);
        let zones = Vec::new();
        let zone_of = BTreeMap::new();
        Recorder { interval, ended: 0, total, tenants, zones, zone_of, has_unknown_node: false }
    }

    /// Learns the zones of the nodes.
    pub fn learn(&mut self, topology: &Topology) {
        self.has_unknown_node = false;
        for node in &topology.nodes {
            let name = format!("{}/{}", node.region, node.zone);
            let index = self.zones.iter().position(|zone| zone.series.name == name).unwrap_or_else(|| {
                self.zones.push(Track::new(&name, self.ended as usize));
                self.zones.len() - 1
            });
            self.zone_of.insert(node.id, index);
        }
    }

    /// Counts an operation that has just ended, `elapsed` after the start.
    pub fn record(&mut self, elapsed: Duration, tenant: usize, node: Option<u32>, outcome: Outcome) {
        self.advance(elapsed);
        let zone = node.and_then(|node| self.zone_of.get(&node));
        self.has_unknown_node |= node.is_some() && zone.is_none();
        let zone = zone.map(|zone| &mut self.zones[*zone]);
        for track in [Some(&mut self.total), self.tenants.get_mut(tenant), zone].into_iter().flatten() {
            track.current.record(outcome);
        }
    }

    /// Counts operations that were skipped because they were too late.
    pub fn record_skipped(&mut self, elapsed: Duration, tenant: usize, operations: u64) {
        self.advance(elapsed);
        for track in [Some(&mut self.total), self.tenants.get_mut(tenant)].into_iter().flatten() {
            track.current.shed += operations;
        }
    }

    fn advance(&mut self, elapsed: Duration) {
        while elapsed >= self.interval * (self.ended + 1) {
            for track in self.tracks() {
                track.end_interval();
            }
            self.ended += 1;
        }
    }

    fn tracks(&mut self) -> impl Iterator<Item = &mut Track> {
        [&mut self.total].into_iter().chain(&mut self.tenants).chain(&mut self.zones)
    }

    /// Ends the run. `tenants` are the final counts: their unfinished operations, and the shed ones that were not
    /// recorded, count as shed in the last interval. Also returns the totals of the zones that served any operation.
    pub fn finish(mut self, elapsed: Duration, tenants: &[Tally]) -> (Timeline, Vec<Totals>) {
        self.advance(elapsed);

        let settle = |track: &mut Track, shed: u64| track.current.shed = shed.saturating_sub(track.whole.shed);
        let abandoned = || tenants.iter().map(|tally| tally.shed + tally.unfinished);
        settle(&mut self.total, abandoned().sum());
        for (track, shed) in self.tenants.iter_mut().zip(abandoned()) {
            settle(track, shed);
        }
        for track in self.tracks() {
            track.end_interval();
        }

        // A rate over a very short interval would be noise.
        if self.ended > 0 && elapsed - self.interval * self.ended < self.interval / 2 {
            for track in self.tracks() {
                track.merge_last();
            }
            self.ended -= 1;
        }

        let ends = (1..=self.ended).map(|number| round((self.interval * number).as_secs_f64()));
        let ends_s = ends.chain([round(elapsed.as_secs_f64()).max(0.01)]).collect();

        self.zones.retain(|zone| zone.whole.ops + zone.whole.errors > 0);
        self.zones.cold_sort_by(|one, other| one.series.name.cmp(&other.series.name));
        let totals = self.zones.iter().map(|zone| zone.whole.totals(&zone.series.name, elapsed)).collect();

        let series = |tracks: Vec<Track>| tracks.into_iter().map(|track| track.series).collect();
        let tenants = series(self.tenants);
        let zones = series(self.zones);
        (Timeline { ends_s, due: Vec::new(), total: self.total.series, tenants, zones }, totals)
    }
}

#[cfg(test)]
mod tests {
    use trefoil_proto::v1::Node;

    use super::*;

    fn topology(zones: &[&str]) -> Topology {
        let node = |(id, zone): (u32, &&str)| Node { id, region: "r".into(), zone: (*zone).into(), ..Node::default() };
        Topology { nodes: (1..).zip(zones).map(node).collect(), ..Topology::default() }
    }

    #[test]
    fn a_stall_leaves_empty_intervals_and_a_new_zone_is_aligned_with_the_others() {
        let (mut recorder, ms) = (Recorder::new(Duration::from_secs(60), &["only"]), Duration::from_millis);
        recorder.learn(&topology(&["b"]));
        recorder.record(ms(10), 0, Some(1), Outcome::Done(500));
        recorder.record(ms(2_500), 0, Some(2), Outcome::Done(700));
        assert!(recorder.has_unknown_node);
        recorder.learn(&topology(&["b", "a", "idle"]));
        recorder.record_skipped(ms(2_600), 0, 5);
        recorder.record(ms(4_100), 0, Some(2), Outcome::Failed);
        let (timeline, zones) = recorder.finish(ms(4_200), &[Tally { shed: 7, unfinished: 1, ..Tally::default() }]);

        assert_eq!(timeline.ends_s, [1.0, 2.0, 3.0, 4.2]);
        let counts = |series: &Series| series.points.iter().map(|at| (at.ops, at.errors, at.shed)).collect::<Vec<_>>();
        assert_eq!(counts(&timeline.total), [(1, 0, 0), (0, 0, 0), (1, 0, 5), (0, 1, 3)]);
        assert_eq!(counts(&timeline.zones[0]), [(0, 0, 0), (0, 0, 0), (0, 0, 0), (0, 1, 0)]);
        assert_eq!(timeline.total.points[2].p99_us, 700);
        let zones: Vec<_> = zones.iter().map(|zone| (zone.name.as_str(), zone.ops, zone.errors)).collect();
        assert_eq!(zones, [("r/a", 0, 1), ("r/b", 1, 0)]);
    }
}
