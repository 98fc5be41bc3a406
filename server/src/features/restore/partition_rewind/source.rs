//! Resolves the point in time of a rewind, and checks that the table's rows of that time fit the present table.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::runtime::Handle;
use tonic::Code;
use trefoil_backup::restore::adapter::Adaptation;
use trefoil_backup::restore::hazards::{Hazard, Recovery};
use trefoil_meta::metadata::{ClusterState, Epoch};
use trefoil_model::{LiveColumns, PartitionKey, Stamp};
use trefoil_proto::v1;
use trefoil_s3::repository::{PartitionReader, Past, Reading, Wanted};
use uuid::Uuid;

use super::Order;
use crate::archive::errors::hazardous;
use crate::features::restore::job::{failed, id};
use crate::features::restore::session::keys::replicas;

/// The old partitions.
pub(super) struct Source {
    pub(super) reader: PartitionReader,
    /// The columns that the table had then and has now.
    pub(super) columns: LiveColumns,
    pub(super) backup: Uuid,
    pub(super) at: Stamp,
    /// The epoch of the metadata at that time.
    pub(super) epoch: Epoch,
    pub(super) warnings: Vec<String>,
}

impl Source {
    /// Opens the source without reading any rows yet. The reader's requests will run on the current runtime.
    pub(super) async fn open(order: &Order, keys: Vec<PartitionKey>) -> Result<Source, v1::Error> {
        let Order { request, target, table: view, location, .. } = order;
        let name = view.name();
        let named = (view.keyspace.name.clone(), view.table.name.clone());
        let backup = if request.backup.is_empty() { None } else { Some(id("backup", &request.backup)?) };

        let repository = order.connect.repository(location.clone(), view.state.cluster()).await.map_err(failed)?;
        let repository =
            repository.with_required_regions(order.required.clone()).with_connect(Some(order.connect.clone()));
        let repository = repository.avoiding_known_damage().await.map_err(failed)?;

        let wanted = Wanted::Table(named.0.clone(), named.1.clone());
        let plan = Arc::new(target.moment(&repository.summarizing(), &wanted, backup).await?);
        // The second reading must ignore the same metadata as the first.
        let at = plan.at;
        let repository = repository.before(plan.removed());
        let removals = target.warnings(&[named], Some(&plan.state));

        let refused = |reason: &str| {
            let text = format!("cannot rewind partitions of {name} to {at}: {reason}");
            v1::Error::new(Code::FailedPrecondition, text, v1::Outcome::NotApplied)
        };

        let old = plan.state.schema().table_named(&view.keyspace.name, &view.table.name);
        let advice = removals.first().map_or("choose a later time", String::as_str);
        let old = old.ok_or_else(|| refused(&format!("the table did not exist then; {advice}")))?;

        let tables = BTreeMap::from([(old.id, name.clone())]);
        let reading =
            Reading { command: Recovery::PartitionRewind, wanted: &wanted, tables, present: Some(&view.state) };
        let past = Past::open(&repository, plan.clone(), reading).await.map_err(failed)?;
        let past = past.clear(&[]).map_err(hazardous)?;
        let matched = view
            .state
            .match_columns(&view.table, old, &plan.state)
            .map_err(|reason| refused(&format!("{reason}; use `trefoil restore run --as`, and copy the rows")))?;

        let mut warnings = [removals, order.warnings.clone()].concat();
        warnings.extend(past.warnings().map(Hazard::to_string));
        warnings.extend(matched.added.iter().map(|name| format!("column {name} was added since, and becomes null")));
        warnings.extend(matched.dropped.iter().map(|name| format!("column {name} was dropped, and stays dropped")));

        // The plan is only a summary. Files and log chunks are listed only for the replicas of the keys.
        let sources = |state: &ClusterState| replicas(state, old.keyspace, &keys);
        let table = past.table_on(old.id, sources, Handle::current()).await.map_err(failed)?;
        let table = table.adapted(Adaptation::renumbering(&matched).into());
        Ok(Source {
            reader: PartitionReader::new(Arc::new(table), keys),
            columns: matched.shared,
            backup: plan.manifest.backup,
            at,
            epoch: plan.state.epoch(),
            warnings,
        })
    }
}
