//! Merges SSTables into one stream and pushes it to a sink.
//!
//! ```text
//! per partition:   the inputs hold only rows       k-way merge by key; rows are passed on without decoding
//!                  an input holds more than rows   model::Merge, from there to the end of the partition
//! ```
//!
//! Both paths produce the same output. Nearly all compacted data is rows, most of them in only one input. These are
//! neither decoded nor copied, and ordering them costs one integer comparison if their keys differ in the first eight
//! bytes.

use std::borrow::Cow;
use std::sync::Arc;

use trefoil_model::codec::EncodedRow;
use trefoil_model::codec::row::{Merged, merged};
use trefoil_model::codec::sink::Sink;
use trefoil_model::cold::ColdSort;
use trefoil_model::{Direction, Fragment, Merge, PartitionHeader, PartitionKey, Result, Stream};

use super::pace::Steps;
use crate::sstable::{Progress, SequentialScan, Sstable};

/// Merges files of one table into `sink`. Only the files that overlap the current position hold buffers.
pub fn merge(mut files: Vec<Arc<Sstable>>, steps: &mut Steps<'_>, sink: &mut impl Sink) -> Result<()> {
    files.cold_sort_by(|a, b| first_partition(b).cmp(&first_partition(a)));
    let mut merging = Merging { waiting: files, ..Merging::default() };
    while let Some(key) = merging.next_partition(steps)? {
        merging.partition(PartitionHeader { key, deletion: None, static_row: None }, steps, sink)?;
    }
    Ok(())
}

fn first_partition(file: &Sstable) -> Option<&PartitionKey> {
    file.stats().keys.as_ref().map(|(first, _)| first)
}

#[derive(Default)]
struct Merging {
    /// The files that begin after the current position, with the next one last.
    waiting: Vec<Arc<Sstable>>,
    sources: Vec<SequentialScan>,
    /// The sources whose next partition has the lowest key.
    having: Vec<usize>,
    /// The sources that are positioned at a row of the current partition, ordered by that row's key.
    cursors: Vec<Cursor>,
    /// The sources that are positioned at something other than a row.
    left: Vec<usize>,
}

/// A source, and the first eight bytes of its row's key as an integer.
#[derive(Debug, Clone, Copy)]
struct Cursor {
    source: usize,
    head: u64,
}

impl Merging {
    /// Returns the lowest next partition key of all files, and collects the sources that have it in `having`.
    fn next_partition(&mut self, steps: &Steps<'_>) -> Result<Option<PartitionKey>> {
        let mut least = self.gather_least();
        while let Some(file) = self.waiting.pop_if(|file| least.is_none() || first_partition(file) <= least.as_ref()) {
            self.sources.retain(|source| source.next_partition().is_some());
            self.sources.push(file.through(steps.read())?);
            least = self.gather_least();
        }
        Ok(least)
    }

    fn gather_least(&mut self) -> Option<PartitionKey> {
        let mut least: Option<&PartitionKey> = None;
        self.having.clear();
        for (source, through) in self.sources.iter().enumerate() {
            let Some(PartitionHeader { key, .. }) = through.next_partition() else { continue };
            if least.is_none_or(|least| key < least) {
                self.having.clear();
                least = Some(key);
            }
            if least == Some(key) {
                self.having.push(source);
            }
        }
        least.cloned()
    }

    /// Merges the partition of `header`.
    fn partition(
        &mut self,
        header: PartitionHeader<EncodedRow>,
        steps: &mut Steps<'_>,
        sink: &mut impl Sink,
    ) -> Result<()> {
        let mut headers = self.having.iter().filter_map(|source| self.sources[*source].next_partition());
        if headers.any(PartitionHeader::says_something) {
            return push_merged(Merge::new(self.partition_streams()?, Direction::Forward), steps, sink);
        }

        for at in 0..self.having.len() {
            let source = self.having[at];
            match self.sources[source].enter()? {
                Some((_, Progress::Row)) => {
                    let (cursor, before) = self.place(source, 0);
                    self.cursors.insert(before, cursor);
                }
                Some((_, Progress::More)) => self.left.push(source),
                Some((_, Progress::End)) | None => {}
            }
        }

        sink.partition(&header)?;
        self.rows(steps, sink)?;
        if self.left.is_empty() {
            return Ok(());
        }

        // Continue with the general merge from the sources' current positions. The sink already has the partition's
        // header.
        self.left.extend(self.cursors.drain(..).map(|cursor| cursor.source));
        let left = self.sources.iter_mut().enumerate().filter(|(source, _)| self.left.contains(source));
        let left = left.map(|(_, source)| Rest { source, header: Some(header.clone()) }).collect();
        self.left.clear();
        let mut merged = Merge::new(left, Direction::Forward);
        if merged.next()?.is_some() { push_merged(merged, steps, sink) } else { Ok(()) }
    }

    /// Enters the current partition in every source that has it, and returns a stream for each.
    fn partition_streams(&mut self) -> Result<Vec<Rest<'_>>> {
        let having = self.sources.iter_mut().enumerate().filter(|(source, _)| self.having.contains(source));
        let entered = having.map(|(_, source)| Ok(Rest { header: source.enter()?.map(|(header, _)| header), source }));
        entered.collect()
    }

    /// Merges rows until the partition ends, or a source reaches something other than a row.
    fn rows(&mut self, steps: &mut Steps<'_>, sink: &mut impl Sink) -> Result<()> {
        while let Some(first) = self.cursors.first()
            && self.left.is_empty()
        {
            steps.step()?;
            let (key, row) = self.sources[first.source].row()?;
            let ties = self.ties(first.head, key);
            match ties {
                1 => sink.row(key, row)?,
                _ => sink.row(key, &self.merged(ties)?)?,
            }

            for _ in 0..ties {
                self.advance()?;
            }
        }
        Ok(())
    }

    /// The number of sources whose current row has this key, which is the lowest.
    #[inline]
    fn ties(&self, head: u64, key: &[u8]) -> usize {
        let has_it = |cursor: &&Cursor| cursor.head == head && self.sources[cursor.source].key_and_head().0 == key;
        1 + self.cursors[1..].iter().take_while(has_it).count()
    }

    /// Merges the current rows of the first `ties` cursors.
    fn merged(&self, ties: usize) -> Result<Cow<'_, [u8]>> {
        let rows = self.cursors[..ties].iter().map(|cursor| self.sources[cursor.source].row());
        let mut made = Cow::Borrowed(&[][..]);
        for (at, row) in rows.enumerate() {
            let (_, row) = row?;
            if at == 0 {
                made = Cow::Borrowed(row);
                continue;
            }

            match merged(&made, row)? {
                Merged::Held => {}
                Merged::Other => made = Cow::Borrowed(row),
                Merged::Both(both) => made = Cow::Owned(both.bytes().to_vec()),
            }
        }
        Ok(made)
    }

    /// Advances the first cursor past its row.
    #[inline]
    fn advance(&mut self) -> Result<()> {
        let source = self.cursors[0].source;
        match self.sources[source].advance()? {
            Progress::Row => {
                let (cursor, before) = self.place(source, 1);
                self.cursors.copy_within(1..1 + before, 0);
                self.cursors[before] = cursor;
            }
            Progress::More => self.left.push(self.cursors.remove(0).source),
            Progress::End => {
                self.cursors.remove(0);
            }
        }
        Ok(())
    }

    /// Returns the cursor of a source that is at a row, and how many of the cursors from index `from` on sort before
    /// it.
    #[inline]
    fn place(&self, source: usize, from: usize) -> (Cursor, usize) {
        let (key, head) = self.sources[source].key_and_head();
        let is_before = |cursor: &&Cursor| {
            cursor.head < head || (cursor.head == head && self.sources[cursor.source].key_and_head().0 < key)
        };
        (Cursor { source, head }, self.cursors[from..].iter().take_while(is_before).count())
    }
}

/// Pushes the output of the general merge to `sink`.
fn push_merged(mut merged: Merge<EncodedRow, Rest<'_>>, steps: &mut Steps<'_>, sink: &mut impl Sink) -> Result<()> {
    while let Some(fragment) = merged.next()? {
        steps.step()?;
        sink.fragment(&fragment)?;
    }
    Ok(())
}

/// A stream of a partition header, followed by the rest of that partition from `source`.
struct Rest<'a> {
    source: &'a mut SequentialScan,
    header: Option<PartitionHeader<EncodedRow>>,
}

impl Stream<EncodedRow> for Rest<'_> {
    fn next(&mut self) -> Result<Option<Fragment<EncodedRow>>> {
        match self.header.take() {
            Some(header) => Ok(Some(Fragment::Partition(header))),
            None => self.source.fragment(),
        }
    }
}

#[cfg(test)]
mod tests;
