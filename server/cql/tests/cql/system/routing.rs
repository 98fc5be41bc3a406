//! A driver that reads the system tables computes the real replicas, also in every phase of a move.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::{ProptestConfig, any, prop};
use proptest::proptest;
use trefoil_cluster::topology::{self, Goal, Limits, Observations};
use trefoil_cql::system::{self, ChangeKind, RingEvent, RingWatcher, schema_changes};
use trefoil_meta::metadata::{Entry, Fingerprint, JoinChange, Plan, TokenRecord, TopologyChange};
use trefoil_meta::ring::Phase;
use trefoil_model::{NodeId, Stamp, Token, Value, Vnode};
use uuid::Uuid;

use super::{World, address, member, show};

/// The token ring as a driver reads it: each token's datacenter, rack and node.
type DriverRing = BTreeMap<i64, (String, String, NodeId)>;

fn driver_ring(world: &World) -> DriverRing {
    let mut ring = DriverRing::new();
    for row in world.rows("system.local").into_iter().chain(world.rows("system.peers_v2")) {
        let (Value::Uuid(id), Some(Value::Set(tokens))) = (&row["host_id"], row.get("tokens")) else { continue };
        for token in tokens {
            let host = (show(&row["data_center"]), show(&row["rack"]), NodeId(id.as_u128() as u32));
            assert!(ring.insert(show(token).parse().unwrap(), host).is_none(), "two nodes have the token {token:?}");
        }
    }
    ring
}

/// NetworkTopologyStrategy, for factors that do not exceed the number of racks.
fn walk(ring: &DriverRing, replication: &[(Value, Value)], token: i64) -> BTreeSet<NodeId> {
    let mut replicas = BTreeSet::new();
    for (datacenter, factor) in replication.iter().filter(|(key, _)| show(key) != "class") {
        let (datacenter, mut racks) = (show(datacenter), BTreeSet::new());
        let hosts = ring.range(token..).chain(ring.range(..token)).map(|(_, host)| host);
        let distinct = hosts.filter(|(own, rack, _)| *own == datacenter && racks.insert(rack));
        replicas.extend(distinct.take(show(factor).parse().unwrap()).map(|(_, _, node)| *node));
    }
    replicas
}

/// Compares the driver's replicas with the ring's, at both ends of every vnode. While the number of replicas changes,
/// the driver knows the lower number.
fn check(world: &World) {
    let (ring, tokens) = (world.state.ring(), driver_ring(world));
    for row in world.rows("system_schema.keyspaces") {
        let Some(keyspace) = world.state.schema().keyspace_named(&show(&row["keyspace_name"])) else { continue };
        let Value::Map(replication) = &row["replication"] else { panic!("{row:?}") };
        for vnode in ring.vnodes() {
            let real: BTreeSet<NodeId> = ring.replicas_of(keyspace, vnode).nodes.iter().map(|it| it.node).collect();
            let count = ring.old_replicas_of(keyspace, vnode).len().min(ring.new_replicas_of(keyspace, vnode).len());
            let range = ring.vnode_bits().range(vnode);
            let (first, last) =
                (range.after.unwrap_or(Token(i64::MIN)).0 + 1, range.up_to.unwrap_or(Token(i64::MAX)).0);
            for token in [first, last - 20] {
                let found = walk(&tokens, replication, token);
                assert!(found.is_subset(&real) && found.len() == count, "{keyspace:?} {vnode:?}: {found:?}, {real:?}");
            }
        }
    }
}

/// Nodes in these zones, and keyspaces with every factor up to `most` in `eu`.
fn world(zones: &[&str], most: u32) -> World {
    let mut world = World::new(zones);
    world.run("CREATE KEYSPACE everywhere");
    for factor in 1..=most {
        world.run(&format!("CREATE KEYSPACE k{factor} WITH replication = {{'eu': {factor}}}"));
    }
    world
}

fn join(world: &mut World, zone: &str) -> NodeId {
    let number = world.state.ring().nodes().count() + 1;
    let token = Fingerprint::of(&[number as u8]);
    let record = TokenRecord { created: Stamp(0), created_by: String::new(), expires: Stamp(9), uses: 1, used: 0 };
    world.apply(&Entry::Join(JoinChange::CreateToken { token, record })).unwrap();
    let admit = JoinChange::Admit { token, key: token, now: Stamp(1), member: member(zone, number) };
    world.apply(&Entry::Join(admit)).unwrap();
    NodeId(number as u32)
}

fn start(world: &mut World, goal: &Goal) {
    let proposal = topology::plan(&world.state, goal, &Observations::new(), &Limits::default()).unwrap();
    let id = Uuid::from_u128(world.state.epoch().index.into());
    world.apply(&proposal.start(Plan { id, purpose: "a test".into(), ..Plan::default() })).unwrap();
}

/// Moves the vnodes one by one, calling `between` after each phase, and ends the plan.
fn carry_out(world: &mut World, mut between: impl FnMut(&World)) {
    for (vnode, phase) in (0..16).flat_map(|at| [Phase::Learn, Phase::Joint, Phase::Done].map(|to| (Vnode(at), to))) {
        let vnodes = [(vnode, world.state.ring().placement(vnode))].into();
        world.apply(&Entry::Topology(TopologyChange::Advance { phase, vnodes })).unwrap();
        between(world);
    }
    world.apply(&Entry::Topology(TopologyChange::Finish { plan: world.state.topology().plan().unwrap().id })).unwrap();
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    #[test]
    fn drivers_find_the_replicas_in_uneven_clusters(
        sizes in prop::collection::vec(1..4usize, 1..5),
        has_second_region in any::<bool>(),
    ) {
        let zones = sizes.iter().enumerate().flat_map(|(at, nodes)| vec![format!("eu/z{at}"); *nodes]);
        let remote = ["us/z0", "us/z1", "us/z1"].map(String::from).into_iter().filter(|_| has_second_region);
        let zones: Vec<String> = zones.chain(remote).collect();
        check(&world(&zones.iter().map(String::as_str).collect::<Vec<_>>(), sizes.len() as u32));
    }
}

#[test]
fn drivers_find_the_replicas_in_every_phase_of_a_move() {
    let mut world = world(&["eu/a", "eu/b", "eu/c"], 3);
    for zones in [&["eu/a", "eu/b"][..], &["eu/d"], &["us/a", "us/b"]] {
        let add = zones.iter().map(|zone| join(&mut world, zone)).collect();
        start(&mut world, &Goal { add, ..Goal::default() });
        carry_out(&mut world, check);
        check(&world);
    }
    start(&mut world, &Goal { remove: [NodeId(4)].into(), ..Goal::default() });
    carry_out(&mut world, check);
    for change in ["k1 WITH replication = {'eu': 3, 'us': 1}", "k3 WITH replication = {'eu': 2}"] {
        world.run(&format!("ALTER KEYSPACE {change}"));
        carry_out(&mut world, check);
        check(&world);
    }
}

#[test]
fn a_single_node_has_one_token() {
    assert_eq!(system::tokens(World::new(&["eu/a"]).state.ring()), [(NodeId(1), vec![i64::MAX])].into());
}

#[test]
fn a_new_node_is_announced_once_its_tokens_are_final() {
    let (mut world, mut watcher) = (world(&["eu/a", "eu/b", "eu/c"], 1), RingWatcher::default());
    assert_eq!(watcher.update(&world.state, &world.members()), []);
    let spare = join(&mut world, "eu/a");
    start(&mut world, &Goal { add: [spare].into(), ..Goal::default() });
    let mut members = world.members();
    members[1].is_up = false;
    assert_eq!(watcher.update(&world.state, &members), [RingEvent::Down(address(2))]);
    assert_eq!(watcher.update(&world.state, &world.members()), [RingEvent::Up(address(2))]);
    carry_out(&mut world, |world| assert_eq!(watcher.update(&world.state, &world.members()), []));
    let events = watcher.update(&world.state, &world.members());
    assert_eq!(events, [RingEvent::Moved(address(1)), RingEvent::New(address(4))]);

    let mut members = world.members();
    members[3].cql = address(9);
    assert_eq!(watcher.update(&world.state, &members), [RingEvent::Removed(address(4)), RingEvent::New(address(9))]);
    start(&mut world, &Goal { remove: [spare].into(), ..Goal::default() });
    carry_out(&mut world, |_| {});
    assert_eq!(watcher.update(&world.state, &members), [RingEvent::Removed(address(9)), RingEvent::Moved(address(1))]);
}

#[test]
fn a_new_zone_changes_the_keyspaces_that_have_a_replica_in_every_zone() {
    let mut world = world(&["eu/a", "eu/b"], 1);
    let before = world.state.clone();
    let spare = join(&mut world, "eu/c");
    start(&mut world, &Goal { add: [spare].into(), ..Goal::default() });
    carry_out(&mut world, |world| assert_eq!(system::schema_version(&world.state), system::schema_version(&before)));
    let changes = schema_changes(&before, &world.state);
    assert_eq!(
        changes.iter().map(|it| (it.kind, &*it.keyspace)).collect::<Vec<_>>(),
        [(ChangeKind::Updated, "everywhere")]
    );
    assert_ne!(system::schema_version(&world.state), system::schema_version(&before));
}
