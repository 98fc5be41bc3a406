//! Collects one page from several replicas, so that equal pages cross the WAN at most once.
//!
//! This node and its region are read first, then one remote replica, then the others. A remote replica gets the digests
//! of the pages that are already here. If its own page is among them, it answers with the digest alone.

use trefoil_meta::ring::Replicas;
use trefoil_model::{NodeId, Page};

use super::Obstacle;
use crate::coordinator::{Digest, Unseen, digest};

/// The digest filter that hides nothing, so that these digests cover every tombstone and every expired value.
pub(super) const NOTHING: Unseen = Unseen { now_s: 0, below: None };

/// A replica's answer to a request for a page.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PageAnswer {
    /// The replica's page.
    Page(Page),
    /// Its page has this digest, which the request listed.
    Known(Digest),
}

impl PageAnswer {
    /// The answer of a replica that has read `page`, to a request that lists the digests `known`.
    pub fn of(page: Page, known: &[Digest]) -> PageAnswer {
        let own = if known.is_empty() { None } else { digest(&page, NOTHING).ok() };
        own.filter(|own| known.contains(own)).map_or(PageAnswer::Page(page), PageAnswer::Known)
    }
}

/// The pages of one [`Step::Read`](super::Step::Read).
#[derive(Debug)]
pub struct PageRound {
    /// The replicas, in the order of the step.
    sources: Vec<Source>,
}

#[derive(Debug)]
struct Source {
    node: NodeId,
    is_remote: bool,
    page: Option<Page>,
    digest: Option<Digest>,
}

impl PageRound {
    pub(super) fn new(own: NodeId, replicas: &Replicas, nodes: &[NodeId]) -> PageRound {
        let region =
            |node: NodeId| replicas.nodes.iter().find(|replica| replica.node == node).map(|found| found.region);
        let source = |&node: &NodeId| Source { node, is_remote: region(node) != region(own), page: None, digest: None };
        PageRound { sources: nodes.iter().map(source).collect() }
    }

    /// The replicas to ask next, concurrently, and the digests to send them. `None` once all have answered.
    pub fn next_requests(&mut self) -> Option<(Vec<NodeId>, Vec<Digest>)> {
        let open = |is_remote: bool| -> Vec<NodeId> {
            let open = self.sources.iter().filter(|source| source.page.is_none() && source.is_remote == is_remote);
            open.map(|source| source.node).collect()
        };
        let near = open(false);
        let mut remote = open(true);

        if !near.is_empty() {
            return Some((near, Vec::new()));
        }
        if remote.is_empty() {
            return None;
        }

        if !self.sources.iter().any(|source| source.is_remote && source.page.is_some()) {
            remote.truncate(1);
        }

        let mut known = Vec::new();
        for source in &mut self.sources {
            source.digest = source.digest.or_else(|| digest(source.page.as_ref()?, NOTHING).ok());
            known.extend(source.digest.filter(|digest| !known.contains(digest)));
        }
        Some((remote, known))
    }

    /// Takes the answer of a replica.
    ///
    /// # Errors
    /// If it is a digest that the request did not list.
    pub fn take(&mut self, node: NodeId, answer: PageAnswer) -> Result<(), Obstacle> {
        let (page, digest) = match answer {
            PageAnswer::Page(page) => (page, None),
            PageAnswer::Known(digest) => {
                let equal = self.sources.iter().find(|source| source.digest == Some(digest));
                (equal.and_then(|source| source.page.clone()).ok_or(Obstacle::Page(node))?, Some(digest))
            }
        };

        let source = self.sources.iter_mut().find(|source| source.node == node).ok_or(Obstacle::Page(node))?;
        (source.page, source.digest) = (Some(page), digest);
        Ok(())
    }

    /// The pages for [`Copying::read`](super::Copying::read), once [`PageRound::next_requests`] has returned `None`.
    pub fn into_pages(self) -> Vec<Page> {
        self.sources.into_iter().filter_map(|source| source.page).collect()
    }
}
