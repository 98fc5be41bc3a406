//! The node's handles that an undo uses.

use std::sync::Arc;

use crate::cluster::Cluster;
use crate::features::backup::admin::BackupAdmin;
use crate::features::diagnosis::admin::questions::Questions;
use crate::features::events::admin::EventAdmin;
use crate::features::restore::admin::load_plan::LoadPlanner;

/// The handles through which undos are planned and started.
pub(crate) struct UndoAdmin {
    pub(super) cluster: Arc<Cluster>,
    pub(super) backups: Arc<BackupAdmin>,
    pub(super) events: Arc<EventAdmin>,
    pub(super) planner: Arc<LoadPlanner>,
    pub(super) questions: Arc<Questions>,
}

impl UndoAdmin {
    pub(crate) fn new(
        cluster: Arc<Cluster>,
        backups: Arc<BackupAdmin>,
        events: Arc<EventAdmin>,
        planner: Arc<LoadPlanner>,
        questions: Arc<Questions>,
    ) -> UndoAdmin {
        UndoAdmin { cluster, backups, events, planner, questions }
    }
}
