//! What a seed decides before anything happens: how many nodes, where, how fast, how unlucky.

use std::sync::Arc;

use trefoil_meta::metadata::{BootstrapRecord, ClusterState, Level, Member, initial_state};
use trefoil_meta::ring::Zone;
use trefoil_model::{NodeId, Timestamps, Vnode, VnodeBits};
use trefoil_storage::received::id_allocator::CLOSED_BEHIND_US;
use uuid::Uuid;

use super::cluster::SETTLING_US;
use super::copies::{Copies, holders};
use super::random::Random;
use super::schema::{Schema, VNODE_BITS};
use super::serial;

pub const REGIONS: [&str; 2] = ["ada", "bea"];

/// In the seeds above this number, the ring changes.
pub const MOVING_FROM: u64 = 1_000_000_000;

/// In the seeds above this number, clients send conditional writes and logged batches. The ring changes in a quarter.
pub const SERIAL_FROM: u64 = 2_000_000_000;

/// In the seeds above this number, nodes take backups, which are restored. The ring changes in half.
pub const ARCHIVING_FROM: u64 = 3_000_000_000;

/// In those from here to [`SHARING_FROM`], chunks claim the drained watermark.
pub const DRAINING_FROM: u64 = 3_250_000_000;

/// In those above this number, one zone uploads the SSTables.
pub const SHARING_FROM: u64 = 3_500_000_000;

/// How long clients send requests and faults occur, in microseconds.
const TURMOIL_US: u64 = 9 * 60 * 1_000_000;

/// The same in nine of ten runs with a changing ring. These have twice the nodes, and need minutes to come to rest.
const SHORT_TURMOIL_US: u64 = 2 * 60 * 1_000_000;

/// The same in the runs with conditional writes.
const SERIAL_TURMOIL_US: u64 = 60 * 1_000_000;

/// How soon what is past is settled, in microseconds. Whatever comes late comes beyond these bounds where they are short.
#[derive(Debug, Clone, Copy)]
pub struct Settling {
    /// How far behind its clock a node promises to take nothing that nobody knows.
    pub closed_behind_us: i64,
    /// From one look at what is reconciled to the next.
    pub save_us: u64,
    /// How long that stands in the manifest before deletions up to it may go.
    pub purge_after_us: u64,
    /// The longest between two compactions.
    pub compact_us: u64,
}

/// A sixth of what nodes do when nobody says otherwise, as ten minutes are all there is.
const USUAL: Settling = Settling {
    closed_behind_us: CLOSED_BEHIND_US,
    save_us: 10_000_000,
    purge_after_us: 20_000_000,
    compact_us: 30_000_000,
};

/// Messages, syncs, hints and restarts that take some seconds are late.
pub const HASTY: Settling =
    Settling { closed_behind_us: 3_000_000, save_us: 1_000_000, purge_after_us: 2_000_000, compact_us: 8_000_000 };

pub struct Shape {
    pub schema: Schema,
    /// The metadata that every node starts with.
    pub state: Arc<ClusterState>,
    /// Region and zone of each node.
    pub regions: Vec<u16>,
    pub zones: Vec<u16>,
    pub latency_us: u64,
    /// The longest that a sync of a file takes.
    pub sync_us: u64,
    /// The longest between two flushes.
    pub flush_us: u64,
    /// The longest between two reports.
    pub report_us: u64,
    /// How soon what is past is settled.
    pub settling: Settling,
    /// Of ten thousand messages so many come again when nobody expects them any more.
    pub strays: u64,
    /// A report is split into parts of this many bytes.
    pub report_bytes_max: usize,
    /// A replica ends its page after this many bytes.
    pub page_bytes_max: u32,
    /// Flushed commit log that is kept for other replicas.
    pub log_kept_bytes: u64,
    pub clients: usize,
    /// How long a client rests between two requests, on average.
    pub rest_us: u64,
    /// How long nothing new goes wrong, on average; none: nothing ever does.
    pub calm_us: Option<u64>,
    /// How far clocks are apart.
    pub skew_us: i64,
    /// Whether disks lose what was on them, one at a time.
    pub is_losing: bool,
    /// Whether tables have `timestamps = 'any'` and take backdated writes.
    pub is_backdating: bool,
    /// Whether an operator changes the ring.
    pub is_moving: bool,
    /// Whether clients send conditional writes, serial reads and logged batches.
    pub is_serial: bool,
    /// Whether nodes archive their logs and take backups.
    pub is_archiving: bool,
    /// Whether the run goes on until all proposals and batch entries can be purged.
    pub awaits_purge: bool,
    /// How many vnodes a node learns at a time.
    pub learning_max: usize,
    /// How long clients send requests and faults occur.
    pub turmoil_us: u64,
}

impl Shape {
    pub fn draw(random: &mut Random, level: Level, is_backdating: bool, is_moving: bool) -> Shape {
        let regions = draw_regions(random);
        let nodes_in_zone = if regions == 1 && random.one_in(3) { 2 } else { 1 };
        let mut places = Vec::new();
        for region in 0..regions {
            for zone in 0..3 {
                places.extend(std::iter::repeat_n((region, region * 3 + zone), nodes_in_zone));
            }
        }
        let timestamps = if is_backdating { Timestamps::Any } else { Timestamps::Bounded };
        let mut state = bootstrap(&places, level);
        if is_moving {
            for place in draw_spares(random, places.len()) {
                let Member { zone, peer_address, client_address } = member(places.len(), *place);
                state.add_node(zone, peer_address, client_address);
                places.push(*place);
            }
        }
        let schema = Schema::create(&mut state, REGIONS[0], timestamps);
        let is_short = is_moving && !random.one_in(10);
        // Otherwise few suspensions or moves would end within a run.
        let usual = if is_backdating || is_short || (is_moving && random.one_in(2)) { HASTY } else { USUAL };
        Shape {
            state: Arc::new(state),
            schema,
            regions: places.iter().map(|(region, _)| *region).collect(),
            zones: places.iter().map(|(_, zone)| *zone).collect(),
            latency_us: *random.pick(&[100, 500, 2_000]),
            sync_us: *random.pick(&[200, 2_000, 20_000]),
            flush_us: *random.pick(&[20_000_000, 20_000_000, 20_000_000, 300_000_000]),
            report_us: *random.pick(&[1_000_000, 1_000_000, 20_000_000]),
            settling: *random.pick(&[usual, HASTY]),
            strays: *random.pick(&[0, 10, 50]),
            report_bytes_max: *random.pick(&[usize::MAX, usize::MAX, usize::MAX, 400]),
            page_bytes_max: *random.pick(&[200, 100_000, 100_000]),
            log_kept_bytes: *random.pick(&[0, 1 << 20, 1 << 20]),
            clients: 4,
            rest_us: *random.pick(&[150_000, 400_000, 800_000]),
            calm_us: (!random.one_in(if is_moving { 8 } else { 20 }))
                .then(|| *random.pick(&[4_000_000, 10_000_000, 30_000_000])),
            skew_us: *random.pick(&[1_000, 50_000, 200_000]),
            is_losing: random.one_in(if is_moving { 2 } else { 3 }),
            is_backdating,
            is_moving,
            is_serial: false,
            is_archiving: false,
            awaits_purge: false,
            turmoil_us: if is_short { SHORT_TURMOIL_US } else { TURMOIL_US },
            learning_max: if is_moving { *random.pick(&[1, 64, 64]) } else { 64 },
        }
    }

    /// A short run with conditional writes and logged batches, dense faults and one ordinary client.
    pub fn draw_serial(random: &mut Random, level: Level, is_moving: bool) -> Shape {
        let has_regions = !is_moving && random.one_in(4);
        let is_fit = |shape: &Shape| is_moving || shape.regions.contains(&1) == has_regions;
        let shape = std::iter::repeat_with(|| Shape::draw(random, level, false, is_moving)).find(is_fit).unwrap();
        let mut state = ClusterState::clone(&shape.state);
        serial::tables::create(&mut state);
        Shape {
            state: Arc::new(state),
            is_serial: true,
            awaits_purge: random.one_in(5),
            clients: 1,
            rest_us: 800_000,
            report_us: 1_000_000,
            settling: if random.one_in(8) { USUAL } else { HASTY },
            calm_us: shape.calm_us.map(|calm_us| calm_us / 2),
            is_losing: random.one_in(2),
            turmoil_us: SERIAL_TURMOIL_US,
            ..shape
        }
    }

    /// A short run with backups. The closed timestamp lags little, so that many backups complete.
    pub fn draw_archiving(random: &mut Random, level: Level, is_moving: bool) -> Shape {
        let shape = Shape::draw(random, level, false, is_moving);
        Shape {
            is_archiving: true,
            report_us: 1_000_000,
            settling: HASTY,
            log_kept_bytes: if random.one_in(6) { 0 } else { 1 << 20 },
            turmoil_us: SHORT_TURMOIL_US,
            ..shape
        }
    }

    pub fn nodes(&self) -> usize {
        self.regions.len()
    }

    /// From the last fault or move to the inspection. Merging starts only when everything else has settled.
    pub fn settling_us(&self) -> u64 {
        SETTLING_US
            * if self.awaits_purge && self.settling.closed_behind_us == USUAL.closed_behind_us {
                // With proposals, each rise of the purge watermark waits for a later stable watermark. It then lags by
                // over seven minutes, and must pass the proposals by their lateness of two.
                10
            } else if self.awaits_purge {
                4
            } else if self.is_backdating {
                2
            } else {
                1
            }
    }

    /// The copies of each table's data at the start.
    pub fn first_copies(&self) -> Vec<Copies> {
        self.schema.tables.iter().map(|table| self.copies(&holders(&self.state, (table.keyspace, Vnode(0))))).collect()
    }

    /// Whether nothing goes wrong while the ring changes, so that no request at QUORUM may fail.
    pub fn is_faultless(&self) -> bool {
        self.is_moving && self.calm_us.is_none() && !self.is_backdating
    }
}

/// Whether the ring of a seed changes.
pub fn is_moving(seed: u64) -> bool {
    match seed {
        _ if is_archiving(seed) => seed.is_multiple_of(2),
        _ if is_serial(seed) => seed.is_multiple_of(4),
        _ => seed > MOVING_FROM,
    }
}

pub fn is_serial(seed: u64) -> bool {
    seed > SERIAL_FROM && !is_archiving(seed)
}

pub fn is_archiving(seed: u64) -> bool {
    seed > ARCHIVING_FROM
}

/// The region and zone of each spare.
fn draw_spares(random: &mut Random, founders: usize) -> &'static [(u16, u16)] {
    const DOUBLE: &[(u16, u16)] = &[(0, 0), (0, 1), (0, 2)];
    const ZONE: &[(u16, u16)] = &[(0, 6), (0, 0)];
    const REGION: &[(u16, u16)] = &[(1, 3), (1, 4), (1, 5)];
    if founders > 3 { &[(0, 0)] } else { [DOUBLE, DOUBLE, DOUBLE, ZONE, REGION][random.below(5) as usize] }
}

/// The first draw of a seed.
fn draw_regions(random: &mut Random) -> u16 {
    if random.one_in(8) { 2 } else { 1 }
}

pub fn has_two_regions(seed: u64) -> bool {
    draw_regions(&mut Random::new(seed)) == 2
}

/// The number of a node by its place.
pub fn node_id(at: usize) -> NodeId {
    NodeId(at as u32 + 1)
}

/// The place of a node by its number.
pub fn place_of(node: NodeId) -> usize {
    node.0 as usize - 1
}

pub fn member(at: usize, (region, zone): (u16, u16)) -> Member {
    Member {
        zone: Zone { region: REGIONS[usize::from(region)].to_owned(), name: zone.to_string() },
        peer_address: format!("n{at}:1"),
        client_address: format!("n{at}:2"),
    }
}

pub fn bootstrap(places: &[(u16, u16)], level: Level) -> ClusterState {
    let members = places.iter().enumerate().map(|(at, place)| member(at, *place)).collect();
    let vnode_bits = VnodeBits::new(VNODE_BITS).unwrap();
    let bootstrap = BootstrapRecord { cluster: Uuid::from_u128(1), name: "simulation".to_owned(), vnode_bits, members };
    initial_state(&bootstrap, level).unwrap()
}
