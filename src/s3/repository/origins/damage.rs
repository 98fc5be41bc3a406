//! Finds and explains the damaged log chunks of origins.
//!
//! The plan of a load has fixed its chunks, and other logs may not give the same rows. So such a chunk cannot be
//! avoided, only skipped with the operator's consent.

use std::collections::BTreeSet;

use trefoil_backup::restore::TableCopies;
use trefoil_backup::restore::salvage::ChunkRun;
use trefoil_model::{NodeId, Stamp, TableId};

use crate::repository::damage::is_damage;
use crate::repository::{Moment, Origin, Repository, damaged, layout};
use crate::{Error, Result};

/// Why an origin cannot be read.
pub(in crate::repository) struct OriginError {
    pub(in crate::repository) error: Error,
    /// The key under which the damaged log chunk can be [skipped](Repository::skipping), if that would help.
    pub(in crate::repository) skippable: Option<String>,
}

impl From<Error> for OriginError {
    fn from(error: Error) -> OriginError {
        OriginError { error, skippable: None }
    }
}

impl Origin {
    /// The chunks that the load salvaged after its point in time.
    pub fn salvaged_runs(&self) -> &[ChunkRun] {
        &self.plan.salvage
    }

    /// Fails if loading the origin would stop at a log chunk that is known to be damaged.
    pub async fn check_logs(&self) -> Result<()> {
        let Err(error) = self.read_suspect_chunks().await else { return Ok(()) };
        Err(self.explain(self.repository.advise_on_origin_chunk(error).await.error))
    }

    async fn read_suspect_chunks(&self) -> Result<()> {
        let repository = &self.repository;
        let known = repository.damage().known().await?;
        let mut may_hold_batches = false;
        for key in &known | repository.skipped() {
            let Some((node, number)) = layout::parse_chunk(&key) else { continue };
            let first = self.moment.sources.get(&node).map(|source| source.part.first_chunk);
            if !self.plan.reads(node, number, first) {
                continue;
            }

            let is_salvaged = self.plan.reads(node, number, None);
            if repository.skipped().contains(&key) {
                repository.head(node, number).await?;
            } else if !is_salvaged && !self.replays(node) {
                may_hold_batches = true;
            } else if let Some(reason) = repository.damage().check(&key).await? {
                return Err(damaged(&key, reason));
            }
        }

        if may_hold_batches {
            let before_removal = self.record().before_removal_us.map(Stamp);
            repository.batch_parts(&self.moment, &self.moment.logs(), before_removal).await?;
        }
        Ok(())
    }

    /// Whether the node has one of the copies that are loaded.
    fn replays(&self, node: NodeId) -> bool {
        self.tables.iter().any(|wanted| {
            let Some(table) = self.moment.state.schema().table(wanted.source) else { return false };
            TableCopies::new(self.moment.point(), (table.keyspace, table.id)).nodes(&wanted.tokens).contains(&node)
        })
    }
}

impl Repository {
    /// Adds the operator's options to an error about a damaged log chunk of an origin in this repository.
    pub(super) async fn advise_on_origin_chunk(&self, error: Error) -> OriginError {
        let Some((node, number)) = layout::parse_chunk(&error.place).filter(|_| is_damage(&error)) else {
            return error.into();
        };
        let skippable = match self.head(node, number).await {
            Ok(_) => Some(format!("{}/{}", self.cluster, error.place)),
            Err(other) if is_damage(&other) => None,
            Err(other) => return other.into(),
        };

        let last_resort = match &skippable {
            Some(key) => {
                format!("or restore, undo or rewind with --skip-damaged, and lose the writes that are only in {key}")
            }
            None => "or restore the other tables by themselves".to_owned(),
        };
        let advice = "use a mirror, or a backup from after the load";
        let reason = format!("{}; the origin of a table is damaged; {advice}, {last_resort}", error.reason);
        OriginError { error: Error { reason, ..error }, skippable }
    }

    /// The key to [skip](Repository::skipping) next, if a log chunk keeps an origin of `tables` from being resolved.
    pub async fn blocking_origin_chunk(&self, moment: &Moment, tables: &BTreeSet<TableId>) -> Option<String> {
        let failure = self.try_origins(&moment.findings, tables).await.err();
        failure.and_then(|failure| failure.skippable).or_else(|| moment.blocking_chunk.clone())
    }
}
