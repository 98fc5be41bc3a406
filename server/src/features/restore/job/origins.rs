//! Plans the origins of a restore's tables: the loads whose data their backup lacks.

use std::collections::{BTreeMap, BTreeSet};

use tonic::Code;
use trefoil_backup::restore::Selection;
use trefoil_model::TableId;
use trefoil_model::cold::CollectMap;
use trefoil_proto::v1;
use trefoil_s3::repository::{BadFile, FileCounts, Moment, Origin, Repository};

use super::plan::{failed, other_places, place};
use crate::archive::errors::blaming;

/// The maximum number of tables that one warning names.
const NAMED_MAX: usize = 5;

/// The origins of a plan.
pub(super) struct PlannedOrigins {
    /// The records to store in the metadata log.
    pub(super) records: Vec<v1::RestoreRecord>,
    /// Warnings for the operator.
    pub(super) warnings: Vec<String>,
}

/// Finds the origins of `wanted`, checks a sample of their SSTables, and adds their file counts to `files`. `own` is
/// the location of `repository`.
pub(super) async fn plan(
    repository: &Repository,
    own: &v1::BackupPlace,
    moment: &Moment,
    wanted: &Selection,
    files: &mut FileCounts,
) -> Result<PlannedOrigins, v1::Error> {
    let names: BTreeMap<TableId, String> = wanted
        .sources
        .iter()
        .map(|(table, keyspace, name)| (*table, format!("{}.{name}", keyspace.name)))
        .collect_map();
    let tables: BTreeSet<TableId> = names.keys().copied().collect();

    let mut planned = PlannedOrigins { records: Vec::new(), warnings: Vec::new() };
    for origin in repository.origins(moment.point().findings, &tables).await.map_err(failed)? {
        let counts = check_files(&origin).await?;
        for table in &origin.tables {
            let (count, bytes) = counts.get(&table.source).copied().unwrap_or_default();
            let total = files.entry(table.table).or_default();
            *total = (total.0 + count, total.1.saturating_add(bytes));
        }

        let mut record = v1::RestoreRecord { origins: Vec::new(), ..origin.record().clone() };
        record.adaptations.clear();
        if let Some(order) = &mut record.order {
            order.place = Some(origin.location.as_ref().map_or_else(|| own.clone(), place));
            order.other_places = other_places(&origin.repository);
            order.tables.clear();
        }
        for load in record.salvage.iter_mut().flat_map(|salvage| &mut salvage.loads) {
            // That load is itself listed among the origins, so its plan is not repeated here.
            load.plan.clear();
        }

        planned.records.push(record);
        planned.warnings.push(warning(&origin, &names));
    }

    Ok(planned)
}

async fn check_files(origin: &Origin) -> Result<FileCounts, v1::Error> {
    let sources: BTreeSet<TableId> = origin.tables.iter().map(|table| table.source).collect();
    let manifest = &origin.moment.manifest;
    let checked = origin.repository.sample_files(manifest, &sources).await;
    checked.map_err(|error| failed(origin.explain(error)))?.map_err(|BadFile { key, .. }| {
        let text = format!(
            "object {key} of cluster {} is missing or damaged; a table was loaded from its backup {}; \
             `trefoil restore run --skip-damaged` restores the rest",
            manifest.cluster, manifest.backup
        );
        blaming(v1::Error::new(Code::DataLoss, text, v1::Outcome::NotApplied), Some(key))
    })
}

fn warning(origin: &Origin, names: &BTreeMap<TableId, String>) -> String {
    let all: Vec<&str> = origin.tables.iter().filter_map(|it| names.get(&it.table)).map(String::as_str).collect();
    let more = if all.len() > NAMED_MAX { " and others" } else { "" };
    let elsewhere = origin.location.as_ref().map(|location| format!(" in {location}")).unwrap_or_default();
    let manifest = &origin.moment.manifest;
    format!(
        "the origin of {}{more} is read too: backup {} of cluster {}{elsewhere}, as of {}",
        all[..all.len().min(NAMED_MAX)].join(", "),
        manifest.backup,
        manifest.cluster,
        origin.moment.at
    )
}
