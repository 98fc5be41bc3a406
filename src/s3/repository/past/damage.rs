//! Describes the damaged objects of one backup: those that a load would stall on, and the data that skipping loses.

use std::collections::BTreeSet;

use trefoil_backup::objects::layout;
use trefoil_backup::restore::TableCopies;
use trefoil_backup::restore::hazards::{Hazard, HazardKind, Subject};
use trefoil_model::Vnode;

use super::search::Names;
use crate::Result;
use crate::repository::{BackupFile, Moment, Repository};

/// The maximum number of ranges that are listed for one SSTable. The last one covers all further ranges.
const RANGES_PER_FILE_MAX: usize = 8;

/// The maximum number of backups that a refusal names.
const BACKUPS_NAMED_MAX: usize = 10;

impl Repository {
    /// The first SSTable of these tables that is read, is known to be damaged, and is not skipped.
    pub(super) async fn damaged_file(&self, moment: &Moment, names: &Names) -> Result<Option<Hazard>> {
        let known = self.damage().known().await?;
        if known.is_empty() {
            return Ok(None);
        }

        for file in self.files_of_tables(&moment.manifest, &names.keys().copied().collect()).await? {
            if !self.skipped().contains(&file.key)
                && known.contains(&file.key)
                && moment.reads_file(&file)
                && let Some(reason) = self.damage().check(&file.key).await?
            {
                let damage = format!("cannot read object {} of table {}: {reason}", file.key, names[&file.table]);
                return Ok(Some(self.damage_hazard(&file.key, &damage).await));
            }
        }
        Ok(None)
    }

    /// The hazard of the `damage` to an SSTable. It names the affected backups and the operator's options.
    pub async fn damage_hazard(&self, key: &str, damage: &str) -> Hazard {
        let affected = self.damage().affected_in_index(&BTreeSet::from([key.to_owned()])).await.unwrap_or_default();
        let named: Vec<String> = affected.keys().take(BACKUPS_NAMED_MAX).map(|id| format!("backup {id}")).collect();
        let backups = match affected.len() - named.len() {
            _ if named.is_empty() => "this backup".to_owned(),
            0 => named.join(", "),
            more => format!("{} and {more} later ones", named.join(", ")),
        };

        let text = format!(
            "{damage}; this affects {backups}; retry in a minute, in case a node can upload it again, or restore from \
             another backup or a mirror, or let a restore, undo or rewind lose its unreadable blocks with --skip-damaged"
        );
        Hazard::new(HazardKind::DamagedObject, text).about(Subject::Object(key.to_owned()))
    }

    /// The hazards that describe the data that these tables lose with the skipped objects.
    pub(super) async fn skipped_damage(&self, moment: &Moment, names: &Names) -> Result<Vec<Hazard>> {
        let mut hazards = Vec::new();
        if self.skipped().is_empty() {
            return Ok(hazards);
        }

        for file in self.files_of_tables(&moment.manifest, &names.keys().copied().collect()).await? {
            if self.skipped().contains(&file.key) {
                hazards.extend(self.lost_ranges(&file, &names[&file.table]).await?);
            }
        }

        for (node, number) in self.skipped().iter().filter_map(|key| layout::parse_chunk(key)) {
            let head = self.head(node, number).await?;
            let Some((from, to)) = head.stamps else { continue };
            let text = format!(
                "the damaged log chunk {} is skipped: {} writes from {from} to {to} are lost, unless another replica \
                 has archived them",
                head.key(),
                head.records
            );
            hazards.push(Hazard::new(HazardKind::SkippedDamage, text));
        }
        Ok(hazards)
    }

    async fn lost_ranges(&self, file: &BackupFile, table: &str) -> Result<Vec<Hazard>> {
        let mut ranges = self.unreadable_tokens(file).await?;
        if ranges.len() > RANGES_PER_FILE_MAX {
            ranges[RANGES_PER_FILE_MAX - 1].1 = ranges[ranges.len() - 1].1;
            ranges.truncate(RANGES_PER_FILE_MAX);
        }

        let mut hazards = Vec::new();
        for (first, last) in ranges {
            let text = format!(
                "table {table} loses the data of the damaged object {} in tokens {} to {}: rows there may be missing or \
                 outdated, and deleted ones may reappear",
                file.key, first.0, last.0
            );
            let subject = Subject::Tokens { table: table.to_owned(), object: file.key.clone(), range: (first, last) };
            hazards.push(Hazard::new(HazardKind::SkippedDamage, text).about(subject));
        }
        Ok(hazards)
    }
}

impl Moment {
    /// Whether the file is in a copy that a load reads.
    pub fn reads_file(&self, file: &BackupFile) -> bool {
        let Some(table) = self.consistent_state().schema().table(file.table) else { return false };
        let copies = TableCopies::new(self.point(), (table.keyspace, table.id));
        let bits = self.vnode_bits();
        (bits.vnode(file.tokens.0).0..=bits.vnode(file.tokens.1).0)
            .any(|vnode| copies.of(Vnode(vnode)).contains(&file.node))
    }
}
