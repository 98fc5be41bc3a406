//! The steps that an audit takes only as a batch of a repair job: selecting changed rows, and recording proofs.

use trefoil_model::Stamp;

use super::{Audit, Stage};
use crate::repair::audit::message::{Answers, JobTerms};
use crate::repair::audit::pages::Pages;
use crate::repair::audit::plan::Unit;
use crate::repair::audit::selection::Selection;
use crate::repair::audit::wire::Body;
use crate::repair::extent::Extent;

impl Audit {
    /// Makes this a batch of a repair job, whose proofs the replicas record. An incremental one compares only the rows
    /// that have changed since those proofs.
    #[must_use]
    pub fn for_job(mut self, job: u64, started_at: Stamp, is_incremental: bool) -> Audit {
        self.job = Some(JobTerms { job, started_at, is_incremental });
        self.pages = is_incremental.then(Pages::new);
        self
    }

    /// How much the batch of a job has read, once [`Audit::step`] has returned no calls.
    pub fn extent(&self) -> Extent {
        self.extent.clone()
    }

    /// The units that are proven on all replicas, also those outside the task's regions.
    pub(super) fn proven_ranges(&self) -> Vec<(Unit, Unit)> {
        let mut ranges: Vec<(Unit, Unit)> = Vec::new();
        if !self.has_all_witnesses() || !self.outcome.absent.is_empty() {
            return ranges;
        }

        for (unit, _) in (0..self.plan.units() as Unit).zip(&self.outcome.findings).filter(|(_, it)| it.is_proven()) {
            match ranges.last_mut() {
                Some((_, end)) if *end == unit => *end += 1,
                _ => ranges.push((unit, unit + 1)),
            }
        }
        ranges
    }

    pub(super) fn on_changes(&mut self, answers: Answers) {
        let Some(mut pages) = self.pages.take() else { return };
        let lists = self.single(answers, |list: &Selection| pages.makes_progress(list));
        if let Some(request) = pages.on_answers(lists.into_iter().map(|(_, list)| list).collect()) {
            self.stage = Stage::Select(request);
        }
        self.pages = Some(pages);
    }

    /// Processes the answers to `Close`. The comparison stands even if a replica fails at this point: that replica will
    /// only list the same changes again.
    pub(super) fn on_closed(&mut self, answers: Answers) {
        for part in answers.into_values().filter_map(|parts| parts.ok()?.pop()?.ok()) {
            if let Ok((read_bytes, since)) = Body::decode(part) {
                self.extent.add(&Extent { read_bytes, since, ..Extent::default() });
            }
        }

        let whole = self.pages.iter().flat_map(|pages| &pages.whole).filter(|_| self.outcome.absent.is_empty());
        for finding in whole.filter_map(|unit| self.outcome.findings.get(*unit as usize)) {
            if finding.unproven.is_none() {
                *self.extent.in_full.entry(finding.table).or_default() += 1;
            }
        }
        self.stage = Stage::Done;
    }
}
