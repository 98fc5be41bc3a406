//! Reads the intact blocks of a damaged SSTable, and finds the tokens of the others.
//!
//! Each block repeats its partition's header and the open range tombstone, so a wide partition loses only the entries
//! of the damaged block. A range tombstone is cut at both ends of the gap: it may have ended anywhere in there.

use std::collections::VecDeque;
use std::sync::Arc;

use trefoil_model::codec::EncodedRow;
use trefoil_model::{
    Deletion, Error, Fragment, PartitionHeader, PartitionKey, Result, Slice, Stream, Token, TokenRange,
};

use super::block::{Block, StaticRow};
use super::read::blocks::Blocks;
use super::read::cursor::{Fetch, IndexCursor};
use super::reader::Sstable;
use super::{Access, FragmentStream};

/// Turns an error that reports corruption into `None`.
fn intact<T>(read: Result<T>) -> Result<Option<T>> {
    match read {
        Err(Error::Corrupt(_)) => Ok(None),
        other => other.map(Some),
    }
}

impl Sstable {
    /// The first and last token of each run of unreadable blocks. Reads the whole file.
    pub fn unreadable_tokens(self: &Arc<Self>) -> Result<Vec<(Token, Token)>> {
        let Some((first, last)) = &self.stats.keys else { return Ok(Vec::new()) };
        let mut blocks = Blocks::cached(self, IndexCursor::new(Fetch::Cached(Access::Disk)));
        if intact(blocks.first_token(0))?.is_none() {
            return Ok(vec![(first.token(), last.token())]);
        }

        let mut runs = Vec::new();
        let mut token = first.token();
        let mut damaged_from: Option<Token> = None;
        for number in 0..self.blocks() {
            token = intact(blocks.first_token(number))?.flatten().unwrap_or(token);
            match intact(blocks.get(number))? {
                Some(_) => runs.extend(damaged_from.take().map(|from| (from, token))),
                None => damaged_from = damaged_from.or(Some(token)),
            }
        }
        runs.extend(damaged_from.map(|from| (from, last.token())));
        Ok(runs)
    }

    /// Streams the data in `tokens`, which ascend, from the readable blocks.
    pub fn scan_intact(self: &Arc<Self>, tokens: Vec<TokenRange>) -> Result<FragmentStream> {
        self.read_intact(tokens, None)
    }

    /// Streams one partition from the readable blocks.
    pub fn partition_intact(self: &Arc<Self>, key: &PartitionKey) -> Result<FragmentStream> {
        let tokens = TokenRange { after: key.token().0.checked_sub(1).map(Token), up_to: Some(key.token()) };
        self.read_intact(vec![tokens], Some(key.clone()))
    }

    fn read_intact(self: &Arc<Self>, tokens: Vec<TokenRange>, only: Option<PartitionKey>) -> Result<FragmentStream> {
        let mut blocks = Blocks::cached(self, IndexCursor::new(Fetch::Cached(Access::Disk)));
        let has_index = intact(blocks.first_token(0))?.is_some();
        let next = match tokens.first().and_then(|range| range.after) {
            _ if !has_index => self.blocks(),
            Some(after) => intact(blocks.seek(after, |_| true))?.flatten().unwrap_or(0),
            None => 0,
        };

        let queue = VecDeque::new();
        Ok(Box::new(IntactScan {
            blocks,
            next,
            tokens,
            only,
            queue,
            partition: None,
            in_force: None,
            before_last: None,
        }))
    }
}

struct IntactScan {
    blocks: Blocks,
    /// The number of the next block.
    next: u32,
    tokens: Vec<TokenRange>,
    /// The only wanted partition within `tokens`, or `None` for all.
    only: Option<PartitionKey>,
    /// The fragments that are ready. The last one is held back until the next block is read, because a gap may change
    /// it.
    queue: VecDeque<Fragment<EncodedRow>>,
    /// The current partition, if it is wanted.
    partition: Option<PartitionKey>,
    /// The range tombstone that is open after the last fragment, and the one before the last change.
    in_force: Option<Deletion>,
    before_last: Option<Deletion>,
}

impl IntactScan {
    /// Reads or skips one block. Returns false at the end.
    fn advance(&mut self) -> Result<bool> {
        let up_to = self.tokens.last().and_then(|range| range.up_to);
        if let Some(first) = intact(self.blocks.first_token(self.next))?
            && first.is_none_or(|first| up_to.is_some_and(|up_to| first > up_to))
        {
            return Ok(false);
        }

        match intact(self.blocks.get(self.next))? {
            Some(block) => {
                self.resume(&block)?;
                for entry in 0..block.len() {
                    self.push(block.fragment(entry)?);
                }
            }
            None => self.close_range(),
        }
        self.next += 1;
        Ok(true)
    }

    /// Adds the partition header and the range tombstone that were lost in a gap before `block`.
    fn resume(&mut self, block: &Block) -> Result<()> {
        let Some(continued) = block.continued() else { return Ok(()) };
        if self.partition.as_ref() != Some(&continued.key) {
            let static_row = match &continued.static_row {
                Some(StaticRow::Here(row)) => Some(row.clone()),
                Some(StaticRow::InBlock(_)) | None => None,
            };
            let header = PartitionHeader { key: continued.key.clone(), deletion: continued.deletion, static_row };
            self.push(Fragment::Partition(header));
        }
        if let Fragment::Row(key, _) = block.fragment(0)? {
            self.push(Fragment::Change(Slice::one(&key).start, continued.in_force));
        }
        Ok(())
    }

    /// Ends the open range tombstone at the last fragment.
    fn close_range(&mut self) {
        let end = match self.queue.back() {
            Some(Fragment::Row(key, _)) => Slice::one(key).end,
            Some(Fragment::Change(bound, _)) => bound.clone(),
            Some(Fragment::Partition(_)) | None => return,
        };
        self.push(Fragment::Change(end, None));
    }

    fn push(&mut self, fragment: Fragment<EncodedRow>) {
        if let Fragment::Partition(PartitionHeader { key, .. }) = &fragment {
            let is_wanted = self.tokens.iter().any(|range| range.contains(key.token()))
                && self.only.as_ref().is_none_or(|only| only == key);
            self.partition = is_wanted.then(|| key.clone());
        }
        if self.partition.is_none() {
            return;
        }

        // A stream has one change per position, and none that changes nothing.
        if let Fragment::Change(bound, deletion) = &fragment {
            if *deletion != self.in_force
                && matches!(self.queue.back(), Some(Fragment::Change(last, _)) if last == bound)
            {
                self.queue.pop_back();
                self.in_force = self.before_last;
            }
            if *deletion == self.in_force {
                return;
            }
            self.before_last = std::mem::replace(&mut self.in_force, *deletion);
        }
        self.queue.push_back(fragment);
    }
}

impl Stream<EncodedRow> for IntactScan {
    fn next(&mut self) -> Result<Option<Fragment<EncodedRow>>> {
        while self.queue.len() < 2 && self.advance()? {}
        Ok(self.queue.pop_front())
    }
}
