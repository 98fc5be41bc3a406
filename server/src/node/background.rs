//! Starts the background jobs of a node.

use std::sync::Arc;

use trefoil_storage::vfs::Vfs;

use super::live_settings::LiveSettings;
use super::tasks::{Follower, watch_peers};
use super::{Node, NodeSettings, readiness};
use crate::admin::Admin;
use crate::cluster::Cluster;
use crate::features::clock::timekeeping::{ClockBoundFile, Timekeeper, keep_raised};
use crate::replication::stream_resets::DeferredReset;
use crate::runtime::erased::{spawn, spawn_on};

impl Node {
    /// Starts the tasks that follow the metadata, the peers and the clock.
    pub(super) fn start_followers(
        &mut self,
        clock_bound: Arc<ClockBoundFile>,
        timekeeper: Timekeeper,
        cluster: Arc<Cluster>,
        live: LiveSettings,
    ) {
        self.tasks.push(spawn(live.admin.settings.clone().watch_agreement()));
        let runtimes = self.runtimes.iter().map(|runtime| runtime.handle().clone()).collect();
        let follower = Follower::new(self.shared.clone(), self.log.clone(), self.lanes.clone(), runtimes, live);
        self.tasks.push(spawn(follower.run()));
        self.tasks.push(spawn(watch_peers(self.shared.clone(), self.log.clone())));
        self.tasks.push(spawn(readiness::watch(self.lanes.clone(), self.log.clone())));
        self.tasks.push(spawn(timekeeper.run(self.shared.clone())));
        self.tasks.push(spawn(keep_raised(clock_bound, self.shared.clone())));

        self.tasks
            .push(spawn_on(self.runtimes[0].handle(), crate::features::batches::job::replay(self.lanes[0].clone())));
        self.tasks.push(spawn(crate::features::repair::catch_up::suspend_purging(cluster.clone())));
        self.tasks.push(spawn_on(
            self.replicating.handle(),
            crate::features::repair::catch_up::watch_purging(cluster.clone()),
        ));
        self.tasks.push(spawn_on(
            self.replicating.handle(),
            crate::features::repair::catch_up::resume_purging(cluster.clone()),
        ));
        self.tasks.push(spawn_on(
            self.replicating.handle(),
            crate::features::repair::catch_up::confirm_change_streams(cluster.clone()),
        ));
        self.tasks.push(spawn_on(self.replicating.handle(), crate::features::repair::catch_up::run(cluster)));
    }

    /// Starts the jobs that administrative operations control.
    pub(super) fn start_jobs(&mut self, admin: &Arc<Admin>, settings: &NodeSettings, vfs: Arc<dyn Vfs>) {
        let certificates = admin.joins.allow_joins(&settings.shared_settings, &settings.data_directory);
        self.tasks.extend(certificates.map(|job| spawn(job.run())));
        self.tasks.push(spawn(crate::features::restore::job::run(admin.jobs.restores.clone())));
        let verifier = admin.jobs.verifier.clone();
        self.tasks
            .push(spawn(crate::features::repair::verify::compare_lost(verifier, settings.replication.closed_behind)));
        self.tasks.push(spawn(admin.jobs.auditor.clone().expire_sessions()));
        self.tasks.push(spawn(admin.jobs.auditor.healer.clone().reset_streams()));
        self.tasks.push(spawn(DeferredReset::new(vfs.clone(), &settings.data_directory).run(self.log.clone())));

        let sampled = admin.reports.clone();
        self.tasks.push(spawn(admin.jobs.history.clone().run(move || sampled.current_activity())));
        self.tasks.push(spawn(admin.jobs.driver.clone().run()));

        let directory = settings.data_directory.clone();
        let background = self.replicating.handle().clone();
        let queues = admin.jobs.backups.iter().map(|backups| backups.events.clone());
        let queues = queues.chain([settings.auth.events.clone(), admin.jobs.driver.events.clone()]);
        let events = crate::features::events::job::run(
            admin.jobs.events.clone(),
            queues.collect(),
            vfs.clone(),
            directory.clone(),
        );
        self.tasks.push(spawn_on(&background, events));
        self.tasks.push(spawn(crate::features::drill::job::run(
            admin.jobs.drills.clone(),
            vfs.clone(),
            directory.clone(),
        )));
        self.tasks.push(spawn(crate::features::repair::job::run(
            admin.jobs.repairs.clone(),
            vfs,
            directory,
            background,
        )));
    }
}
