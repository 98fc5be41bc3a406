//! Finds and explains the damaged log chunks of origins.
//!
//! The plan of a load has fixed its chunks, and other logs may not give the same rows. So such a chunk cannot be
//! avoided, only skipped with the operator's consent.

use std::collections::BTreeSet;

use trefoil::model::{NodeId, Stamp, TableId};
use trefoil::unstable::extras::ChunkRun;
use trefoil::unstable::restore::TableCopies;

use super::damage::is_damage;
use super::{Moment, Origin, Repository, damaged, layout};
use crate::{Error, Result};

/// In an error, this precedes the key under which the chunk can be skipped.
const SKIP_ADVICE: &str = "or restore, undo or rewind with --skip-damaged, and lose the writes that are only in ";

impl Origin {
    /// The chunks that the load salvaged after its point in time.
    pub fn salvaged_runs(&self) -> &[ChunkRun] {
        &self.plan.salvage
    }

    /// Fails if loading it would stop at a log chunk that is known to be damaged.
    pub async fn check_logs(&self) -> Result<()> {
        let Err(error) = self.read_suspect_chunks().await else { return Ok(()) };
        Err(self.explain(self.repository.advise_on_origin_chunk(error).await))
    }

    async fn read_suspect_chunks(&self) -> Result<()> {
        let repository = &self.repository;
        let known = repository.damage().known().await?;
        let mut may_hold_batches = false;
        for key in &known | repository.skipped() {
            let Some((node, number)) = layout::parse_piece(&key) else { continue };
            let first = self.moment.sources.get(&node).map(|source| source.part.first_piece);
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
            repository.batch_parts_with(&self.moment, &self.moment.logs(), before_removal).await?;
        }
        Ok(())
    }

    /// Whether the node has one of the copies that are loaded.
    fn replays(&self, node: NodeId) -> bool {
        self.tables.iter().any(|wanted| {
            let Some(table) = self.moment.state.table(wanted.source) else { return false };
            TableCopies::new(self.moment.point(), (table.keyspace, table.id)).nodes(&wanted.tokens).contains(&node)
        })
    }
}

impl Repository {
    /// Adds the ways out to an error about a damaged log chunk of an origin in this repository.
    pub(super) async fn advise_on_origin_chunk(&self, error: Error) -> Error {
        let Some((node, number)) = layout::parse_piece(&error.place).filter(|_| is_damage(&error)) else {
            return error;
        };
        let last_resort = match self.head(node, number).await {
            Ok(_) => format!("{SKIP_ADVICE}{}/{}", self.cluster, error.place),
            Err(other) if is_damage(&other) => "or restore the other tables by themselves".to_owned(),
            Err(other) => return other,
        };

        let advice = "use a mirror, or a backup from after the load";
        let reason = format!("{}; the origin of a table is damaged; {advice}, {last_resort}", error.reason);
        Error { reason, ..error }
    }

    /// The key to [skip](Repository::skipping) next, if a log chunk keeps an origin of `tables` from being resolved.
    #[doc(hidden)]
    pub async fn blocking_origin_chunk(&self, moment: &Moment, tables: &BTreeSet<TableId>) -> Option<String> {
        let failure = self.origins(&moment.findings, tables).await.err().map(|error| error.reason);
        let not_followed = moment.salvage().into_iter().flat_map(|salvage| salvage.loads.unreadable.values());
        let (_, rest) = failure.iter().chain(not_followed).find_map(|reason| reason.split_once(SKIP_ADVICE))?;
        rest.split(' ').next().map(str::to_owned)
    }
}
