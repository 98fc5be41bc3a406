//! The background jobs that admin operations control or read.

use std::sync::Arc;

use crate::cluster::Cluster;
use crate::features::backup::job::BackupContext;
use crate::features::diagnosis::history::History;
use crate::features::drill::job::Drills;
use crate::features::events::job::EventLog;
use crate::features::repair::audit::Auditor;
use crate::features::repair::job::Repairs;
use crate::features::repair::verify::Verifier;
use crate::features::restore::job::RestoreContext;
use crate::features::restore::job::task::RestoreTasks;
use crate::features::ring::job::Driver;

/// The handles of a node's jobs. The node starts their tasks, and each service gets those that it needs.
pub(crate) struct JobHandles {
    /// Drives plans and replacements.
    pub(crate) driver: Arc<Driver>,
    /// `None` if the node makes no backups.
    pub(crate) backups: Option<Arc<BackupContext>>,
    pub(crate) events: Arc<EventLog>,
    pub(crate) drills: Arc<Drills>,
    pub(crate) history: Arc<History>,
    pub(crate) repairs: Arc<Repairs>,
    pub(crate) restores: Arc<RestoreContext>,
    pub(crate) verifier: Arc<Verifier>,
    pub(crate) auditor: Arc<Auditor>,
}

impl JobHandles {
    pub(super) fn new(
        cluster: &Arc<Cluster>,
        tasks: Arc<RestoreTasks>,
        backups: Option<Arc<BackupContext>>,
        auditor: Auditor,
    ) -> JobHandles {
        let drills = Arc::new(Drills::new(cluster.clone(), tasks.clone()));
        let restores = Arc::new(RestoreContext { cluster: cluster.clone(), tasks, backups: backups.clone() });
        let auditor = Arc::new(auditor);

        JobHandles {
            driver: Arc::new(Driver::new(cluster.clone())),
            events: Arc::new(EventLog::new(cluster.clone())),
            history: Arc::new(History::new(cluster.clone())),
            repairs: Arc::new(Repairs::new(cluster.clone(), auditor.clone())),
            verifier: Arc::new(Verifier::new(cluster.clone(), auditor.clone())),
            auditor,
            drills,
            backups,
            restores,
        }
    }
}
