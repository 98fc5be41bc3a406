//! Reports that merge the answers of all nodes.
//!
//! `questions` asks the nodes. `history`, `tables`, `top`, `traces` and `workload` each merge one kind of answer, and
//! `metrics_text` fetches a single node's metrics.

mod history;
pub(crate) mod metrics_text;
pub(crate) mod questions;
mod tables;
mod top;
pub(crate) mod traces;
mod workload;

use std::sync::Arc;

use crate::cluster::Cluster;

use questions::Questions;

/// Reports on the requests and tables of the whole cluster.
pub(crate) struct DiagnosisAdmin {
    cluster: Arc<Cluster>,
    questions: Arc<Questions>,
}

impl DiagnosisAdmin {
    pub(crate) fn new(cluster: Arc<Cluster>, questions: Arc<Questions>) -> DiagnosisAdmin {
        DiagnosisAdmin { cluster, questions }
    }
}
