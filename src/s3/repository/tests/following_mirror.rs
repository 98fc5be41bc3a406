//! A mirror that follows, on a paused clock: it stays recent through faults, and never reports more than it can restore.

use std::collections::VecDeque;
use std::pin::Pin;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};
use trefoil_backup::objects::formats::maintenance::{LastRun, PRUNED, PruneRecord, seal};

use super::*;

const JOB: &str = "mirror-0000002a";
const FOLLOWER: &str = "mirror-0000002a-follow";
const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3_600);

/// Calls of this kind, on keys that contain the text, have the fault.
type Rule = (Option<Call>, &'static str, Fault);

/// A bucket as the follower sees it.
struct Side {
    store: Arc<Faulty>,
    rule: Arc<Mutex<Option<Rule>>>,
}

impl Side {
    fn of(bucket: &Arc<Memory>) -> Side {
        let rule: Arc<Mutex<Option<Rule>>> = Arc::default();
        let current = rule.clone();
        let plan = move |call, key: &str| {
            let (kind, text, fault) = (*current.lock())?;
            (kind.is_none_or(|kind| kind == call) && key.contains(text)).then_some(fault)
        };
        Side { store: Arc::new(Faulty::new(bucket.clone(), plan)), rule }
    }

    fn fail(&self, rule: Option<Rule>) {
        *self.rule.lock() = rule;
    }
}

/// A follower, which runs only while the test waits for it.
pub(super) struct Rig {
    source: Side,
    target: Side,
    /// The target, without faults.
    pub(super) copy: Repository,
    pub(super) connect: Option<Connect>,
    events: Arc<Mutex<Vec<FollowEvent>>>,
    stop: Arc<Notify>,
    follower: Option<Pin<Box<dyn Future<Output = Result<()>> + Send>>>,
    runtime: Runtime,
}

impl Rig {
    pub(super) fn new(source: &Arc<Memory>, cluster: Uuid) -> Rig {
        let target = Arc::new(Memory::default());
        Rig {
            source: Side::of(source),
            target: Side::of(&target),
            copy: Repository::new(target, cluster),
            connect: None,
            events: Arc::default(),
            stop: Arc::default(),
            follower: None,
            runtime: RuntimeBuilder::new_current_thread().enable_time().start_paused(true).build().unwrap(),
        }
    }

    /// Starts a follower. An earlier one ends as if it was killed.
    pub(super) fn start(&mut self) {
        let cluster = self.copy.cluster();
        let source = Repository::new(self.source.store.clone(), cluster).with_connect(self.connect.clone());
        let target = Repository::new(self.target.store.clone(), cluster);
        let events = self.events.clone();
        let stop = self.stop.clone();

        events.lock().clear();
        self.follower = Some(Box::pin(async move {
            let report = |event| events.lock().push(event);
            let follow = Follow::new(JOB.to_owned(), "s3://copy".to_owned(), 1, &|| Stamp(BASE), &report);
            source.follow_mirror(&target, &follow, stop.notified()).await
        }));
    }

    /// Runs the follower until `is_done`, for at most `limit`. Returns its outcome if it ends first.
    fn run(&mut self, limit: Duration, is_done: impl Fn(&[FollowEvent]) -> bool) -> Option<Result<()>> {
        let events = &self.events;
        let follower = self.follower.as_mut().unwrap();
        self.runtime.block_on(async {
            let began = Instant::now();
            let wait = async {
                while !is_done(&events.lock()) && began.elapsed() < limit {
                    sleep(Duration::from_secs(1)).await;
                }
            };
            tokio::select! {
                outcome = follower => Some(outcome),
                () = wait => None,
            }
        })
    }

    /// Lets this much of the paused clock's time pass.
    pub(super) fn pass(&mut self, time: Duration) {
        let ended = self.run(time, |_| false);
        assert!(ended.is_none(), "{ended:?}");
    }

    /// Waits until the follower reports this time.
    #[track_caller]
    pub(super) fn reaches(&mut self, expected: Option<Stamp>, within: Duration) {
        let ended = self.run(within, |events| reported(events) == Some(expected));
        let events = self.events.lock();
        assert!(ended.is_none() && reported(&events) == Some(expected), "not {expected:?}: {ended:?}, {events:#?}");
    }

    /// The time that the follower has reported last.
    pub(super) fn reported(&self) -> Option<Stamp> {
        reported(&self.events.lock()).unwrap()
    }

    fn runs(&self) -> usize {
        self.events.lock().iter().filter(|event| matches!(event, FollowEvent::Copied(_))).count()
    }

    fn ended(&mut self) -> Result<()> {
        self.run(HOUR, |_| false).expect("the follower keeps running")
    }
}

fn reported(events: &[FollowEvent]) -> Option<Option<Stamp>> {
    events.iter().rev().find_map(|event| if let FollowEvent::Restorable(time) = event { Some(*time) } else { None })
}

/// A world whose nodes have yet to archive the chunks after the backup.
struct Running {
    world: World,
    pending: BTreeMap<NodeId, VecDeque<LogChunk>>,
}

impl Running {
    fn new(seed: u64) -> Running {
        let world = world(seed, 600);
        let listed = listed_keys(&world);
        let mut pending: BTreeMap<NodeId, VecDeque<LogChunk>> = BTreeMap::new();
        for key in world.keys().into_iter().filter(|key| key.starts_with(layout::LOGS) && !listed.contains(key)) {
            world.spoil(&key, |bytes| {
                let chunk = LogChunk::decode(&key, &bytes.into()).unwrap();
                pending.entry(chunk.head.node).or_default().push_back(chunk);
                None
            });
        }
        Running { world, pending }
    }

    /// A follower that has copied the backup.
    fn followed(&self) -> Rig {
        let mut rig = Rig::new(&self.world.bucket, CLUSTER);
        rig.start();
        rig.reaches(Some(self.latest(&self.world.repository)), MINUTE);
        rig
    }

    /// Archives this many more chunks of each log.
    fn release(&mut self, chunks: usize) {
        for chunk in self.pending.values_mut().flat_map(|log| log.drain(..chunks)) {
            self.world.bucket.put(&format!("{CLUSTER}/{}", chunk.head.key()), chunk.encode());
        }
    }

    /// As `release`, and returns the time that the source then reaches.
    fn archive(&mut self, chunks: usize) -> Stamp {
        self.release(chunks);
        self.latest(&self.world.repository)
    }

    fn next_head(&mut self, node: u32) -> &mut LogChunkHead {
        &mut self.pending.get_mut(&NodeId(node)).unwrap()[0].head
    }

    /// Makes every node record a change of the metadata in its next chunk. Returns the time of the change.
    fn change_metadata(&mut self, state: &ClusterState) -> Stamp {
        let applied_at = Stamp(self.latest(&self.world.repository).0 + 1);
        for node in 1..=3 {
            self.next_head(node).states = vec![StateAt { applied_at, state: state.encode().into() }];
        }
        applied_at
    }

    /// Adds a backup whose parts are as old as those of the first.
    fn back_up(&self, id: u128) -> Uuid {
        let manifest = again(&self.world, id, Stamp(self.world.manifest.cut.0 + 1), Scope::All);
        self.wait(self.world.repository.change_index(|index| index.add(IndexEntry::of(&manifest))));
        manifest.backup
    }

    /// The time of `restore --latest`.
    fn latest(&self, repository: &Repository) -> Stamp {
        self.wait(repository.latest_moment(&Wanted::All, None)).at
    }

    fn review(&self, now: Stamp) -> JobReview {
        self.wait(self.world.repository.maintenance().review(30, 7, now))
    }

    fn try_prune(&self, repository: &Repository) -> Result<Pruned> {
        self.world.runtime.block_on(repository.prune(&prune(7, Retention::default()), &|| Stamp(BASE + 1)))
    }

    fn wait<T>(&self, work: impl Future<Output = Result<T>>) -> T {
        self.world.runtime.block_on(work).unwrap()
    }

    fn keys_of(&self, repository: &Repository, prefix: &str) -> Vec<String> {
        self.wait(repository.store().list_all(prefix)).into_iter().map(|listed| listed.key).collect()
    }
}

#[test]
fn a_follower_copies_chunks_within_a_round_and_new_backups_by_a_run() {
    let mut running = Running::new(41);
    let mut rig = running.followed();
    for chunks in [1, 3, 20] {
        let latest = running.archive(chunks);
        assert!(Some(latest) > rig.reported());
        rig.reaches(Some(latest), Duration::from_secs(12));
    }
    assert_eq!(rig.runs(), 1);

    let backup = running.back_up(0xb2);
    rig.pass(MINUTE);
    assert_eq!((rig.runs(), running.wait(rig.copy.index()).entries.last().unwrap().backup), (2, backup));

    let at = rig.reported().unwrap();
    running.world.repository = rig.copy.clone();
    assert_eq!(running.world.found(at, TokenRange::ALL), running.world.expected(at, TokenRange::ALL));
}

#[test]
fn an_idle_follower_writes_nothing_seldom_lists_and_leaves_the_mirror_to_its_prune() {
    let running = Running::new(42);
    let mut rig = running.followed();
    rig.pass(MINUTE);
    let take_calls = |rig: &Rig| [rig.source.store.take_calls(), rig.target.store.take_calls()].concat();
    take_calls(&rig);

    rig.pass(HOUR);
    let calls = take_calls(&rig);
    let count = |kinds: &[Call]| calls.iter().filter(|(call, _)| kinds.contains(call)).count();
    assert_eq!(count(&[Call::Create, Call::Replace, Call::Delete]), 0);
    assert!(count(&[Call::List]) <= 6 * (1 + 3), "{} listings", count(&[Call::List]));
    // In each bucket and round: the index, and the next chunk of each log. The rest is for the surveys.
    assert!(calls.len() <= 2 * 360 * (1 + 3) + 120, "{} requests", calls.len());
    running.try_prune(&rig.copy).unwrap();
}

#[test]
fn the_record_of_a_dead_follower_keeps_its_time_and_raises_the_alarm_until_it_is_retired() {
    let mut running = Running::new(43);
    let timer = LastRun::new(Stamp(0), 72, "s3://copy".to_owned());
    running.wait(running.world.repository.maintenance().record_run(JOB, &timer));
    let mut rig = running.followed();
    let latest = running.archive(2);
    rig.pass(MINUTE);
    drop(rig);
    running.archive(2);

    let review = running.review(latest);
    assert_eq!(review.followers, BTreeMap::from([(FOLLOWER.to_owned(), latest)]));
    assert_eq!(review.overdue.mirror, None, "the follower has replaced the timer");
    let later = Stamp(latest.0 + DAY_US);
    let alarm = running.review(later).overdue.mirror.unwrap();
    assert!(alarm.contains(&format!("nothing after {latest}")) && alarm.contains(FOLLOWER), "{alarm}");

    let maintenance = running.world.repository.maintenance();
    assert_eq!(running.wait(maintenance.follower_time(FOLLOWER)), Some(latest));
    running.wait(maintenance.retire(FOLLOWER));
    assert_eq!(running.wait(maintenance.follower_time(FOLLOWER)), None);
    assert_eq!(running.review(later), JobReview::default());
}

#[test]
fn a_slow_run_does_not_hold_up_the_logs_and_a_stop_releases_its_lease() {
    let mut running = Running::new(44);
    let mut rig = running.followed();
    rig.target.fail(Some((Some(Call::Create), "/part/", Fault::Stalls)));
    running.back_up(0xb2);
    rig.pass(MINUTE);
    assert!(running.try_prune(&rig.copy).unwrap_err().is_conflict());
    rig.reaches(Some(running.archive(3)), Duration::from_secs(12));

    // The lease of a follower that was killed holds up only the runs of the next.
    rig.start();
    rig.reaches(Some(running.archive(3)), Duration::from_secs(12));
    assert_eq!(rig.runs(), 0);

    running.wait(rig.copy.store().delete(layout::LEASE));
    rig.pass(MINUTE);
    assert!(running.try_prune(&rig.copy).unwrap_err().is_conflict());
    rig.stop.notify_one();
    rig.ended().unwrap();
    running.try_prune(&rig.copy).unwrap();
}

#[test]
fn a_follower_outlasts_outages_of_both_buckets() {
    let mut running = Running::new(45);
    let mut rig = running.followed();
    let outages = [
        (true, (None, "", Fault::Unreachable)),
        (false, (None, "", Fault::Unreachable)),
        (false, (Some(Call::Create), "", Fault::Denied)),
        (false, (Some(Call::Create), "", Fault::AnswerLost)),
        (false, (Some(Call::Replace), "", Fault::AnswerLost)),
    ];
    for (round, (is_source, rule)) in outages.into_iter().enumerate() {
        let before = rig.reported();
        (if is_source { &rig.source } else { &rig.target }).fail(Some(rule));
        let latest = running.archive(3);
        let backup = running.back_up(0xb2 + round as u128);
        rig.pass(HOUR);
        assert!(rig.reported() == before || rule.2 == Fault::AnswerLost, "{rule:?}");
        assert!(rig.reported() <= Some(running.latest(&rig.copy)), "{rule:?}");

        rig.source.fail(None);
        rig.target.fail(None);
        rig.reaches(Some(latest), Duration::from_secs(22));
        rig.pass(HOUR / 3);
        assert_eq!(running.wait(rig.copy.index()).entries.last().unwrap().backup, backup, "{rule:?}");
    }

    rig.target.fail(Some((None, "", Fault::Unreachable)));
    rig.start();
    rig.pass(HOUR);
    rig.target.fail(None);
    rig.reaches(Some(running.archive(1)), Duration::from_secs(22));
}

#[test]
fn a_mirror_without_a_backup_has_no_restorable_time_however_recent_its_logs() {
    let mut running = Running::new(46);
    let mut rig = Rig::new(&running.world.bucket, CLUSTER);
    rig.target.fail(Some((Some(Call::Create), "/obj/", Fault::Unreachable)));
    rig.start();
    let latest = running.archive(3);
    rig.pass(HOUR);
    assert_eq!(running.keys_of(&rig.copy, layout::LOGS), running.keys_of(&running.world.repository, layout::LOGS));
    assert_eq!((rig.reported(), running.review(latest).followers[FOLLOWER]), (None, Stamp(0)));

    rig.target.fail(None);
    rig.reaches(Some(latest), 6 * MINUTE);

    // The same holds if the mirror is emptied under the follower, which then fills it again.
    for key in running.keys_of(&rig.copy, "") {
        running.wait(rig.copy.store().delete(&key));
    }
    rig.reaches(None, Duration::from_secs(12));
    rig.reaches(Some(running.archive(1)), MINUTE);
}

#[test]
fn gaps_and_damage_hold_the_time_back_once_they_cost_a_quorum() {
    let mut running = Running::new(47);
    let mut rig = running.followed();
    running.next_head(1).from.offset -= 1;
    rig.reaches(Some(running.archive(3)), MINUTE);

    let frozen = running.latest(&running.world.repository);
    let key = running.next_head(2).key();
    let source_reach = running.archive(4);
    running.world.spoil(&key, |mut bytes| {
        *bytes.last_mut().unwrap() ^= 1;
        Some(bytes)
    });
    rig.pass(HOUR);

    let logs = running.keys_of(&rig.copy, layout::LOGS);
    assert_eq!(logs.len() + 1, running.keys_of(&running.world.repository, layout::LOGS).len());
    assert!(!logs.contains(&key) && running.wait(running.world.repository.damage().known()).contains(&key));
    assert_eq!(rig.reported(), Some(running.latest(&rig.copy)));
    assert!(Some(frozen) <= rig.reported() && rig.reported() < Some(source_reach));
}

#[test]
fn the_time_does_not_pass_a_load_whose_rows_the_mirror_lacks() {
    let mut running = Running::new(48);
    let mut rig = running.followed();
    let table =
        Table { id: TableId(Uuid::from_u128(9)), name: "loaded".to_owned(), ..Table::clone(&running.world.table) };
    let tables = vec![RestoredTable { keyspace: "ks".to_owned(), table, next_column: 3 }];
    let restore = Uuid::from_u128(0xe7);
    let begun = RestoreBegun { restore, plan: Bytes::new(), keyspaces: Vec::new(), types: Vec::new(), tables };
    let (loading, verdict) = apply(&state(), Epoch { generation: 0, index: 4 }, &Entry::from(begun));
    verdict.unwrap();
    let began_at = running.change_metadata(&loading);

    let latest = running.archive(5);
    rig.pass(HOUR);
    assert_eq!(running.latest(&rig.copy), latest, "the logs are all there");
    assert!(rig.reported().is_some_and(|time| time < began_at));

    // A restart finds the same.
    rig.start();
    rig.pass(MINUTE);
    assert!(rig.reported().is_some_and(|time| time < began_at));
}

/// Later metadata of the cluster with three more nodes, 4 to 6, in `region`. Its keyspace is in all regions.
fn with_more_nodes(region: &str) -> ClusterState {
    let member = |number: usize| Member {
        zone: Zone { region: ["eu", region][number / 3].to_owned(), name: ["a", "b", "c"][number % 3].to_owned() },
        peer_address: format!("n{number}:9441"),
        client_address: format!("n{number}:9440"),
    };
    let members = (0..6).map(member).collect();
    let vnode_bits = VnodeBits::new(3).unwrap();
    let born =
        initial_state(&BootstrapRecord { cluster: CLUSTER, name: "demo".to_owned(), vnode_bits, members }, Level::ONE)
            .unwrap();

    let replication = BTreeMap::from([("eu".to_owned(), 3), (region.to_owned(), 3)]);
    let keyspace = CreateKeyspace { name: "ks".to_owned(), replication, if_not_exists: false };
    let (state, verdict) = apply(&born, Epoch { generation: 0, index: 9 }, &Entry::from(keyspace));
    verdict.unwrap();
    state
}

#[test]
fn the_time_stops_when_vnodes_move_to_nodes_without_parts() {
    let mut running = Running::new(54);
    let mut rig = running.followed();
    let before = running.archive(2);
    rig.reaches(Some(before), MINUTE);

    running.change_metadata(&with_more_nodes("eu"));
    running.release(5);
    rig.pass(HOUR);
    assert_eq!(running.keys_of(&rig.copy, layout::LOGS), running.keys_of(&running.world.repository, layout::LOGS));
    assert_eq!(rig.reported(), Some(before));

    let restore = |at| running.world.runtime.block_on(rig.copy.moment_of(&Wanted::All, When::At(at), None)).is_ok();
    assert!(restore(before) && !restore(Stamp(before.0 + STEP)));
}

#[test]
fn only_the_regions_with_parts_in_the_newest_full_backup_count() {
    let mut running = Running::new(49);
    let latest = running.archive(3);
    let state = with_more_nodes("us");
    running.world.manifest.state = state.encode().into();
    running.world.spoil(&running.world.manifest.key(), |_| Some(running.world.manifest.encode().to_vec()));
    let mut rig = Rig::new(&running.world.bucket, CLUSTER);
    rig.start();
    rig.reaches(Some(latest), MINUTE);

    // One part makes `us` count, and is no quorum there.
    let world = &running.world;
    let mut manifest = again(world, 0xb2, Stamp(world.manifest.cut.0 + 1), Scope::All);
    let third = running.wait(world.repository.parts(&manifest)).remove(2);
    let part = Part { node: NodeId(4), state: state.encode().into(), ..third };
    running.wait(world.repository.store().create(&part.key(), part.encode()));
    manifest.parts.push(ListedPart { node: part.node, object: Listed::of(&part.encode()), ..manifest.parts[2] });
    world.spoil(&manifest.key(), |_| Some(manifest.encode().to_vec()));
    running.wait(world.repository.change_index(|index| index.add(IndexEntry::of(&manifest))));
    rig.pass(MINUTE);

    running.release(3);
    rig.pass(HOUR);
    assert_eq!(rig.reported(), Some(latest));
}

/// Replaces the source's objects by those of a cluster that has begun a new bucket. Its logs end at chunk `last`.
fn restart_history(running: &Running, last: u64) {
    let new = world(60, 600);
    for key in running.world.keys() {
        running.world.spoil(&key, |_| None);
    }
    for key in new.keys() {
        let mut bytes = running.wait(new.repository.get(&key));
        if let Some((_, number)) = layout::parse_chunk(&key) {
            if number > last {
                continue;
            }
            let mut chunk = LogChunk::decode(&key, &bytes).unwrap();
            chunk.head.made_at.0 += DAY_US;
            bytes = chunk.encode();
        }
        // The backup comes later, so only the logs show the change.
        if !key.starts_with(layout::BACKUPS) && key != layout::INDEX {
            running.world.bucket.put(&format!("{CLUSTER}/{key}"), bytes);
        }
    }
}

#[test]
fn a_follower_ends_rather_than_mix_two_histories() {
    for (last, is_pruned, restarts) in [(u64::MAX, false, false), (5, false, true), (5, true, false), (5, true, true)] {
        let mut running = Running::new(50);
        let mut rig = running.followed();
        rig.reaches(Some(running.archive(2)), MINUTE);
        for key in running.keys_of(&rig.copy, layout::LOGS) {
            if is_pruned && layout::parse_chunk(&key).unwrap().1 <= last {
                running.wait(rig.copy.store().delete(&key));
            }
        }

        let before = running.keys_of(&rig.copy, "");
        restart_history(&running, last);
        if restarts {
            rig.start();
        }
        let error = rig.ended().unwrap_err();
        assert!(error.is_conflict() && error.reason.contains("mirror to a new prefix"), "{error}");
        assert_eq!(running.keys_of(&rig.copy, ""), before);
    }
}

#[test]
fn a_chunk_of_another_history_is_not_copied_between_two_surveys() {
    let running = Running::new(51);
    let mut rig = running.followed();
    let before = running.keys_of(&rig.copy, layout::LOGS);
    let index = running.wait(running.world.repository.get(layout::INDEX));
    restart_history(&running, u64::MAX);
    running.world.bucket.put(&format!("{CLUSTER}/{}", layout::INDEX), index);

    assert!(rig.ended().unwrap_err().is_conflict());
    assert_eq!(running.keys_of(&rig.copy, layout::LOGS), before);
}

#[test]
fn a_follower_does_not_bring_back_the_pruned_log_of_a_retired_node() {
    let running = Running::new(52);
    for chunk in chunks_of(NodeId(4), &state(), &running.world.records[..20], Position::default()) {
        running.wait(running.world.repository.store().create(&chunk.head.key(), chunk.encode()));
    }
    let mut rig = Rig::new(&running.world.bucket, CLUSTER);
    let mut pruned = PruneRecord::default();
    pruned.log_starts.insert(NodeId(4), u64::MAX);
    running.wait(rig.copy.store().create(PRUNED, seal(&pruned.encode()).into()));

    rig.start();
    rig.pass(HOUR);
    assert!(rig.reported().is_some() && running.keys_of(&rig.copy, &layout::log_of(NodeId(4))).is_empty());
}

#[test]
fn a_follower_onto_its_own_source_is_refused_and_records_nothing() {
    let running = Running::new(53);
    let mut rig = Rig { target: Side::of(&running.world.bucket), ..Rig::new(&running.world.bucket, CLUSTER) };
    rig.start();
    assert!(rig.ended().unwrap_err().reason.contains("the target is the source itself"));
    assert!(running.review(Stamp(BASE)).followers.is_empty());
}
