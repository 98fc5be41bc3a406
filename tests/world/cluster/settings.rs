//! The nodes' settings files. Intervals are short, so that a few minutes contain every periodic job.

use std::time::Duration;

use rand::seq::IndexedRandom;
use trefoil_meta::metadata::Level;

use super::network::{CLIENT_PORT, CQL_PORT, HTTP_PORT, PEER_PORT};
use super::{Bucket, Cluster, NAME, Node, Place, bucket};
use crate::swarm::{Swarm, Switch};

/// The value of `topology.replace_after_s`, where it is not 0.
pub const REPLACE_AFTER_S: u64 = 10;

/// The choices that hold for all generations. Those with a unit in their name are node settings.
#[derive(Debug, Clone)]
pub struct Settings {
    pub closed_behind_s: u64,
    pub purge_after_s: u64,
    pub hint_window_s: u64,
    pub log_every_s: u64,
    pub absent_after_s: u64,
    pub give_up_s: u64,
    pub replace_after_s: u64,
    pub checkpoint_every_s: u64,
    pub upload: &'static str,
    pub tiny_store_kib: Option<u64>,
    /// That of the first generation.
    pub founding_level: Level,
    /// One way between the regions.
    pub wan_delay: Duration,
    /// How far [`Switch::ClockSkew`] moves a node's clock from the true time, in either direction.
    pub clock_skew_max: Duration,
}

impl Settings {
    pub(super) fn draw(swarm: &Swarm) -> Settings {
        let choose = |name: &str, values: &[u64]| *values.choose(&mut swarm.random(name)).unwrap();
        // After a jump of the clocks, `purge_stalled` is raised for as long as `purge_after_s`.
        let purges_soon = swarm.is_on(Switch::Purging) || swarm.passes_days();

        Settings {
            closed_behind_s: choose("closed_behind_s", &[3, 5, 10]),
            purge_after_s: if purges_soon { choose("purge_after_s", &[6, 15]) } else { 600 },
            // `doctor` reports a refused hint until the node restarts.
            hint_window_s: if swarm.days > 0 { 10_800 } else { choose("hint_window_s", &[1, 10_800]) },
            log_every_s: 5,
            absent_after_s: choose("absent_after_s", &[5, 20, 60]),
            give_up_s: 120,
            replace_after_s: if swarm.days > 0 { REPLACE_AFTER_S } else { 0 },
            checkpoint_every_s: if swarm.is_on(Switch::Checkpoints) {
                choose("checkpoint_every_s", &[5, 15])
            } else {
                0
            },
            upload: ["one-zone", "one-zone", "all"].choose(&mut swarm.random("upload")).unwrap(),
            tiny_store_kib: swarm.is_on(Switch::TinyStore).then(|| choose("tiny_store_kib", &[128, 256])),
            founding_level: if swarm.is_on(Switch::LevelRise) { Level::RELEASED } else { Level::NEWEST },
            wan_delay: Duration::from_millis(choose("wan_delay", &[2, 15, 40])),
            clock_skew_max: Duration::from_millis(if swarm.is_on(Switch::ClockSkew) { 50 } else { 0 }),
        }
    }

    /// How far the archive may lag, even with a node down.
    pub fn recovery_point(&self) -> Duration {
        Duration::from_secs(self.closed_behind_s + 2 * self.log_every_s + 2)
    }
}

/// A spare copies the other sections from a member, which may be in another region.
pub fn of_spare(cluster: &Cluster, node: &Node) -> String {
    let mut text = local_sections(cluster, node);
    let region = &node.place.region;

    // A change-over leaves the first region without `per_region`, and the nodes of a region must agree in it.
    if region == cluster.shape.regions[0] && cluster.incidents.any_since(&[Switch::BucketChange], cluster.founded()) {
        text += &backup_section(cluster, &cluster.buckets.of(region));
    } else if cluster.buckets.is_per_region() {
        text += &own_backup_section(cluster, node);
    }
    text
}

/// The same settings with the bucket of the node's region, instead of the shared one.
pub fn with_own_bucket(cluster: &Cluster, node: &Node, settings: &str) -> String {
    settings.replace(&backup_section(cluster, &cluster.buckets.first()), "") + &own_backup_section(cluster, node)
}

fn local_sections(cluster: &Cluster, node: &Node) -> String {
    let Place { region, zone, host } = &node.place;
    // Without a retained log, replicas catch up by comparing data. An archive would have gaps.
    let swarm = &cluster.setup.swarm;
    let sizes: &[u32] = if swarm.is_on(Switch::Backups) { &[1024] } else { &[0, 1024] };
    let log_kept_mib = sizes.choose(&mut swarm.random("log_kept_mib")).unwrap();

    format!(
        r#"
        [node]
        data_dir = "data"
        region = "{region}"
        zone = "{zone}"
        runtimes = 1
        client_address = "{host}:{CLIENT_PORT}"
        peer_address = "{host}:{PEER_PORT}"
        http_address = "{host}:{HTTP_PORT}"
        cql_address = "{host}:{CQL_PORT}"
        [storage]
        memory_mib = 1024
        segment_mib = 48
        memtable_mib = 32
        cache_mib = 8
        log_kept_mib = {log_kept_mib}
        [compaction]
        threads = 1
        mib_per_s = 64
        "#
    )
}

pub fn of_founder(cluster: &Cluster, node: &Node, vnodes: u32) -> String {
    let Settings { closed_behind_s, purge_after_s, hint_window_s, replace_after_s, .. } = cluster.settings;
    let member = |Place { region, zone, host }: &Place| {
        format!(r#"{{ address = "{host}:{PEER_PORT}", region = "{region}", zone = "{zone}" }}"#)
    };
    let members = cluster.nodes().iter().map(|node| member(&node.place)).collect::<Vec<_>>().join(", ");

    let mut text = local_sections(cluster, node);
    text += &format!(
        r#"
        [cluster]
        name = "{NAME}"
        vnodes = {vnodes}
        initial_members = [{members}]
        [replication]
        closed_behind_s = {closed_behind_s}
        purge_after_s = {purge_after_s}
        [hints]
        window_s = {hint_window_s}
        [topology]
        disk_percent_max = 100
        replace_after_s = {replace_after_s}
        abort_after_s = 20
        "#
    );
    if cluster.setup.swarm.is_on(Switch::Backups) {
        text += &own_backup_section(cluster, node);
    }
    if let Some(security) = &cluster.security {
        text += &security.install(node);
    }
    text
}

fn own_backup_section(cluster: &Cluster, node: &Node) -> String {
    let section = backup_section(cluster, &cluster.buckets.of(&node.place.region));
    if cluster.buckets.is_per_region() { section + "per_region = true\n" } else { section }
}

fn backup_section(cluster: &Cluster, bucket: &Bucket) -> String {
    let Settings { log_every_s, absent_after_s, give_up_s, upload, .. } = cluster.settings;
    format!(
        r#"
        [backup]
        endpoint = "{endpoint}"
        region = "{region}"
        bucket = "{name}"
        prefix = "{prefix}"
        path_style = true
        log_every_s = {log_every_s}
        absent_after_s = {absent_after_s}
        give_up_s = {give_up_s}
        upload = "{upload}"
        attempt_s = 10
        "#,
        endpoint = bucket.endpoint(),
        region = bucket::REGION,
        name = bucket::NAME,
        prefix = bucket.prefix,
    )
}
