//! Copies the new chunks of each log, in order, and watches the source for the changes that need a full run.
//!
//! A round lists nothing: it reads the index, and asks for each log's next chunk by its number. An occasional *survey*
//! finds new logs, and the logs whose next chunk will never appear.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use futures_util::StreamExt;
use tokio::time::{Instant, sleep_until};
use trefoil_backup::objects::formats::origin::LoadMarker;
use trefoil_backup::objects::{IndexEntry, Manifest, RequiredRegions};
use trefoil_meta::metadata::ClusterState;
use trefoil_model::NodeId;

use super::cursor::{Cursor, Round, copy_log, locate};
use super::{Failure, Follower, ROUND, SourceView};
use crate::Result;
use crate::concurrent::concurrently;
use crate::repository::damage::is_damage;
use crate::repository::origins::markers::Markers;
use crate::repository::prune::pruned::prune_record;
use crate::repository::{AT_ONCE, Repository, decoded};

/// The interval between two surveys. A new log matters only after the next backup, which causes a survey too.
const SURVEY_INTERVAL: Duration = Duration::from_secs(600);

/// The same before the first backup, when a restore starts from the logs alone.
const EARLY_SURVEY_INTERVAL: Duration = Duration::from_secs(30);

pub(super) struct Tail<'a> {
    follower: &'a Follower<'a>,
    cursors: BTreeMap<NodeId, Cursor>,
    /// The source's index at the last survey.
    listed: Vec<IndexEntry>,
    survey_at: Instant,
    needs_markers: bool,
    view: Option<SourceView>,
}

impl<'a> Tail<'a> {
    pub(super) fn new(follower: &'a Follower<'a>) -> Tail<'a> {
        let survey_at = Instant::now();
        Tail { follower, cursors: BTreeMap::new(), listed: Vec::new(), survey_at, needs_markers: true, view: None }
    }

    pub(super) async fn run(mut self) -> Result<Infallible> {
        let follower = self.follower;
        loop {
            let next_round = Instant::now() + ROUND;
            follower.survive("compare the source with the mirror", self.refresh().await)?;

            let mut round = Round::default();
            follower.survive("copy the logs", self.copy_logs(&mut round).await)?;
            self.needs_markers |= round.has_states;
            follower.view.send_replace(self.view.clone());

            if !round.has_more {
                sleep_until(next_round).await;
            }
        }
    }

    /// Updates the view of the source, and surveys the logs if that is due.
    async fn refresh(&mut self) -> Result<(), Failure> {
        let source = self.follower.source;
        let listed = source.index().await?.entries;
        if listed != self.listed || Instant::now() >= self.survey_at {
            let newest = newest_full_backup(source, &listed).await?;
            self.survey(newest.as_ref()).await?;

            let view = self.view.get_or_insert_default();
            view.regions = newest.as_ref().map(regions_with_parts).transpose()?.unwrap_or_default();
            view.backups = listed.iter().filter(|it| !it.is_checkpoint()).map(|it| it.backup).collect();
            view.checkpoints = listed.iter().filter(|it| it.is_checkpoint()).map(|it| it.backup).collect();

            self.survey_at = Instant::now() + if newest.is_some() { SURVEY_INTERVAL } else { EARLY_SURVEY_INTERVAL };
            self.listed = listed;
        }

        if let Some(view) = self.view.as_mut().filter(|_| self.needs_markers) {
            view.markers = Markers::of(source).all().await?.iter().map(LoadMarker::id).collect();
            self.needs_markers = false;
        }
        Ok(())
    }

    /// Places a cursor on every log of the source. None changes unless all logs have the target's history.
    async fn survey(&mut self, newest: Option<&Manifest>) -> Result<(), Failure> {
        let follower = self.follower;
        let pruned = prune_record(follower.target).await?;
        let mut surveys = Vec::new();
        for node in follower.source.nodes_with_logs().await? {
            let kept_from = pruned.log_starts.get(&node).copied().unwrap_or(1);
            let first_listed = newest.and_then(|manifest| manifest.chunks.iter().find(|chunk| chunk.node == node));
            let start = first_listed.map_or(1, |chunk| chunk.number);
            let known = self.cursors.get(&node).copied();

            // A prune gives up the whole log of a retired node in this way.
            if kept_from < u64::MAX {
                surveys.push(async move { (node, locate(follower, node, known, start, kept_from).await) });
            }
        }

        let mut cursors = BTreeMap::new();
        let mut surveys = concurrently(AT_ONCE, surveys.into_iter());
        while let Some((node, cursor)) = surveys.next().await {
            cursors.insert(node, cursor?);
        }
        self.cursors = cursors;
        Ok(())
    }

    /// Advances all cursors. The failure of one log does not stop the others.
    async fn copy_logs(&mut self, round: &mut Round) -> Result<(), Failure> {
        let follower = self.follower;
        let mut copies = Vec::new();
        for (node, cursor) in &mut self.cursors {
            copies.push(async move {
                let mut own = Round::default();
                let outcome = copy_log(follower, *node, cursor, &mut own).await;
                (own, outcome)
            });
        }

        let mut failure = Ok(());
        let mut copies = concurrently(AT_ONCE, copies.into_iter());
        while let Some((own, outcome)) = copies.next().await {
            round.has_more |= own.has_more;
            round.has_states |= own.has_states;
            match outcome {
                Err(Failure::Fatal(_)) => return outcome,
                _ => failure = failure.and(outcome),
            }
        }
        failure
    }
}

/// The newest full backup whose manifest is intact.
async fn newest_full_backup(source: &Repository, listed: &[IndexEntry]) -> Result<Option<Manifest>> {
    for entry in listed.iter().rev().filter(|entry| entry.is_full()) {
        match source.manifest(entry.backup).await {
            Err(error) if is_damage(&error) => {}
            manifest => return manifest.map(Some),
        }
    }
    Ok(None)
}

fn regions_with_parts(manifest: &Manifest) -> Result<RequiredRegions> {
    let state = decoded(&manifest.key(), ClusterState::decode(manifest.state.clone()))?;
    let nodes = manifest.parts.iter().filter_map(|part| state.ring().node(part.node));
    let regions: BTreeSet<String> = nodes.map(|node| node.zone.region.clone()).collect();
    Ok(RequiredRegions::only(regions))
}
