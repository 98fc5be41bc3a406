//! Looks up ascending keys in a listing, of which it holds one page.

use std::collections::VecDeque;

use super::Repository;
use crate::{Listed, Result};

/// A position among the objects below a prefix. It only moves forward.
pub(super) struct Listing<'a> {
    repository: &'a Repository,
    prefix: String,
    page: VecDeque<Listed>,
    /// The last key that was listed.
    last: Option<String>,
    has_more: bool,
}

impl<'a> Listing<'a> {
    pub(super) fn new(repository: &'a Repository, prefix: String) -> Listing<'a> {
        Listing { repository, prefix, page: VecDeque::new(), last: None, has_more: true }
    }

    /// The first object at or after `key`.
    pub(super) async fn seek(&mut self, key: &str) -> Result<Option<&Listed>> {
        loop {
            while self.page.front().is_some_and(|listed| listed.key.as_str() < key) {
                self.page.pop_front();
            }
            if !self.page.is_empty() || !self.has_more {
                return Ok(self.page.front());
            }

            // A prefix of the key sorts shortly before it, so the pages in between are skipped.
            let after = self.last.as_deref().max(key.get(..key.len().saturating_sub(1)));
            self.page = VecDeque::new();
            let page = self.repository.store.list(&self.prefix, after).await?;
            self.last = page.objects.last().map(|listed| listed.key.clone());
            self.has_more = page.more;
            self.page = page.objects.into();
        }
    }

    /// The length of an object, if it exists.
    pub(super) async fn length(&mut self, key: &str) -> Result<Option<u64>> {
        Ok(self.seek(key).await?.filter(|listed| listed.key == key).map(|listed| listed.bytes))
    }
}
