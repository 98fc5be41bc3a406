//! The sending side of streaming: answers a receiver's calls, and keeps the files that it pulls pinned.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use trefoil_model::codec::entry::{Entries, Trust};
use trefoil_model::codec::wire::Wire;
use trefoil_model::codec::{CheckedRecord, RecordKind};
use trefoil_model::{Fragment, Instant, KeyspaceId, NodeId, Page, PageEnd, PagePosition, Stream, Vnode};
use trefoil_storage::received::Slice;
use trefoil_storage::received::reported_state::ReportedState;
use trefoil_storage::store::{Access, PinnedFile};

use super::error::Refusal;
use super::message::{Held, Offer, PageReply, Question, Request, Scope, SessionId, Status};
use super::{Local, Standing};
use crate::coordinator::{Digest, digest};
use crate::repair::page_command;
use crate::repair::pages::NOTHING;

/// A session that is not used for this long is closed, in microseconds. It exceeds any wait for a throttle.
pub const SESSION_IDLE_US: u64 = 300_000_000;

/// The largest piece and the largest page that a receiver may ask for, in bytes. A larger block or row is sent whole.
const PIECE_BYTES_MAX: u64 = 8 << 20;
const PAGE_BYTES_MAX: u32 = 256 << 20;

/// The files that a node keeps pinned for others. A receiver has one session at a time, so its next one replaces any
/// that it has abandoned.
#[derive(Default)]
pub struct Sessions {
    open: Mutex<BTreeMap<NodeId, Session>>,
    opened: AtomicU64,
}

struct Session {
    id: SessionId,
    files: Arc<[PinnedFile]>,
    used: Instant,
}

impl Sessions {
    /// Closes the sessions that have been idle for [`SESSION_IDLE_US`]. It blocks, because files may be removed.
    pub fn expire(&self, now: Instant) {
        let is_idle = |_: &NodeId, session: &mut Session| now.since_us(session.used) >= SESSION_IDLE_US;
        let idle: Vec<_> = self.open.lock().extract_if(.., is_idle).collect();
        drop(idle);
    }

    /// The number of open sessions.
    pub fn count(&self) -> usize {
        self.open.lock().len()
    }

    fn files(&self, receiver: NodeId, id: SessionId, now: Instant) -> Option<Arc<[PinnedFile]>> {
        let mut open = self.open.lock();
        let session = open.get_mut(&receiver).filter(|session| session.id == id)?;
        session.used = now;
        Some(session.files.clone())
    }

    fn close(&self, receiver: NodeId, id: SessionId) {
        let closed: Vec<_> = self.open.lock().extract_if(receiver..=receiver, |_, session| session.id == id).collect();
        drop(closed);
    }
}

/// The result of a call.
#[derive(Debug, Default)]
pub struct Reply {
    /// Records that must be durable and visible here before the answer is sent.
    pub records: Vec<CheckedRecord>,
    /// The answer.
    pub body: Bytes,
    /// The number of bytes that were read for the answer, for the caller's throttle.
    pub read_bytes: u64,
}

impl Reply {
    fn of(answer: &impl Wire) -> Reply {
        Reply { body: answer.to_wire().into(), ..Reply::default() }
    }
}

/// Answers a call of a [`super::Receiver`], or returns the reason for refusing it. It blocks on the disk.
pub fn answer(local: &Local<'_>, sessions: &Sessions, request: Request) -> Result<Reply, String> {
    serve(local, sessions, request).map_err(|refusal| refusal.to_string())
}

fn serve(local: &Local<'_>, sessions: &Sessions, request: Request) -> Result<Reply, Refusal> {
    let Request { from, epoch, keyspace, question } = request;
    let state = (local.state)();
    if state.epoch() < epoch {
        return Err(Refusal::MetadataBehind(epoch));
    }
    if !state.ring().is_member(from) {
        return Err(Refusal::NotMember(from));
    }

    let source = Source { local, keyspace };
    match question {
        Question::Status { vnodes } => Ok(Reply::of(&source.status(from, &vnodes))),
        Question::Page { scope, after, limit_bytes, known } => source.page(&scope, after, limit_bytes, known),
        Question::Give { scope, records } => source.accept(&scope, records),
        Question::Open { incarnation, placements, piece_bytes } => {
            let id = (incarnation, sessions.opened.fetch_add(1, Ordering::Relaxed));
            let (offer, files) = source.open(id, &placements, piece_bytes.min(PIECE_BYTES_MAX))?;
            let replaced = sessions.open.lock().insert(from, Session { id, files: files.into(), used: local.now });
            drop(replaced);
            Ok(Reply::of(&offer))
        }
        Question::Piece { session, file, piece } => {
            let files = sessions.files(from, session, local.now).ok_or(Refusal::NoSession)?;
            let file = files.get(file as usize).ok_or(Refusal::NoFile)?;
            let body = local.store.stream_sender().read_piece(file, piece)?;
            Ok(Reply { read_bytes: body.len() as u64, body, ..Reply::default() })
        }
        Question::Close { session } => {
            sessions.close(from, session);
            Ok(Reply::default())
        }
        Question::Survey { vnode, placement, watermark } => Ok(Reply::of(&source.survey(vnode, placement, watermark)?)),
        Question::Measure { chunk, watermark } => Ok(Reply::of(&source.measure(chunk, watermark)?)),
        Question::Compare { chunk, summary } => Ok(Reply::of(&source.compare(chunk, &summary)?)),
        Question::Sum { tables, from, to, limit_bytes } => {
            let sums = source.sum(&tables, (from, to), limit_bytes)?;
            Ok(Reply { read_bytes: sums.bytes, ..Reply::of(&sums) })
        }
    }
}

pub(super) struct Source<'a> {
    pub(super) local: &'a Local<'a>,
    pub(super) keyspace: KeyspaceId,
}

impl Source<'_> {
    fn status(&self, receiver: NodeId, vnodes: &BTreeSet<Vnode>) -> Status {
        let bytes = self.local.store.vnode_sizes();
        let held = |vnode: &Vnode| {
            let slice = self.slice(*vnode);
            let Standing { placement, watermarks, is_catching_up, reconciled, purged, .. } =
                (self.local.standing)(slice);
            // A learner has only one source. After an undetected rollback, this one may lack reconciled mutations.
            let watermarks =
                watermarks.filter(|_| !(is_catching_up && (self.local.state)().is_learner(receiver, slice)));
            // The IDs are read after the placement version, so they include every mutation that was reconciled without
            // the receiver.
            let reported = watermarks
                .map(|watermarks| ReportedState::new(self.local.store.received_of(self.slice(*vnode)), watermarks));
            (
                *vnode,
                Held {
                    placement,
                    reported,
                    reconciled,
                    purged,
                    bytes: bytes.get(&self.slice(*vnode)).copied().unwrap_or(0),
                },
            )
        };

        let vnodes = vnodes.iter().map(held).collect();
        let Standing { incarnation, closed, .. } = (self.local.standing)(self.slice(Vnode(0)));
        Status { epoch: (self.local.state)().epoch(), incarnation, closed, vnodes }
    }

    fn open(
        &self,
        session: SessionId,
        placements: &BTreeMap<Vnode, u64>,
        piece_bytes: u64,
    ) -> Result<(Offer, Vec<PinnedFile>), Refusal> {
        let store = self.local.store;
        let mut ids = BTreeMap::new();
        for (vnode, placement) in placements {
            let watermarks = self.intact(*vnode, *placement, session.0)?.watermarks.unwrap_or_default();
            ids.insert(*vnode, ReportedState::new(store.received_of(self.slice(*vnode)), watermarks));
        }

        let files = store.stream_sender().pin(self.keyspace, &placements.keys().copied().collect(), piece_bytes);
        let files = files.map_err(Refusal::Pin)?;

        let mut vnodes = BTreeMap::new();
        for (vnode, reported) in ids {
            vnodes.insert(vnode, (reported, self.intact(vnode, placements[&vnode], session.0)?.purged));
        }

        let state = (self.local.state)();
        let tables = state.schema().tables().filter(|table| table.keyspace == self.keyspace);
        let suspensions = tables.map(|table| (table.id, state.suspensions().suspension_count(table.id))).collect();
        let summaries = files.iter().map(|file| file.summary.clone()).collect();
        Ok((Offer { session, epoch: state.epoch(), vnodes, suspensions, files: summaries }, files))
    }

    fn page(
        &self,
        scope: &Scope,
        after: Option<PagePosition>,
        limit_bytes: u32,
        known: Option<Vec<Digest>>,
    ) -> Result<Reply, Refusal> {
        self.intact(scope.vnode, scope.placement, scope.incarnation)?;

        let range = (self.local.state)().ring().vnode_bits().range(scope.vnode);
        let command = page_command(scope.table, range, after, limit_bytes.min(PAGE_BYTES_MAX));
        let page = self.local.store.read(&command, Access::Disk);
        if (self.local.state)().schema().table(scope.table).is_none() {
            return Ok(Reply::of(&PageReply::Dropped));
        }
        let page = page?;

        // Check after the read, because the vnode may have been lost, or a suspension may have begun, during it.
        self.check(scope)?;

        let digest = digest(&page, NOTHING)?;
        let bytes = page.entries.len() as u64;
        let end = match &page.end {
            PageEnd::At(position) => Some(position.clone()),
            PageEnd::Complete => None,
        };
        let reply = if known.is_none_or(|known| known.contains(&digest)) {
            PageReply::Digest { digest, end, bytes, static_bytes: repeated_static_bytes(&page) }
        } else {
            // Other replicas may get these rows, and must not have a write that this one can still lose.
            self.local.store.sync()?;
            PageReply::Page { entries: page.entries, end }
        };
        Ok(Reply { read_bytes: bytes, ..Reply::of(&reply) })
    }

    fn accept(&self, scope: &Scope, given: Vec<Bytes>) -> Result<Reply, Refusal> {
        self.check(scope)?;
        let bits = (self.local.state)().ring().vnode_bits();
        let check = |record: Bytes| {
            let (record, _) = CheckedRecord::check(record)?;
            let is_in_scope = record.slice(bits) == self.slice(scope.vnode) && record.table() == scope.table;
            match is_in_scope && matches!(record.kind(), RecordKind::Nameless { .. }) {
                true => Ok(record),
                false => Err(Refusal::ForeignRecord),
            }
        };
        Ok(Reply { records: given.into_iter().map(check).collect::<Result<_, _>>()?, ..Reply::default() })
    }

    /// Checks that this node is an intact source under the versions of `scope`, including its suspension count.
    /// Backdated data must reach only nodes that have stopped purging its table.
    pub(super) fn check(&self, scope: &Scope) -> Result<(), Refusal> {
        self.intact(scope.vnode, scope.placement, scope.incarnation)?;
        match (self.local.state)().suspensions().suspension_count(scope.table) == scope.suspensions {
            true => Ok(()),
            false => Err(Refusal::SuspensionUnknown),
        }
    }

    /// This node's standing, if it can be a source of the vnode under these versions.
    pub(super) fn intact(&self, vnode: Vnode, placement: u64, incarnation: u64) -> Result<Standing, Refusal> {
        let standing = (self.local.standing)(self.slice(vnode));
        if standing.incarnation != incarnation {
            Err(Refusal::Restarted)
        } else if standing.placement != placement {
            Err(Refusal::OtherPlacement(vnode))
        } else if standing.watermarks.is_none() {
            Err(Refusal::Rebuilding(vnode))
        } else {
            Ok(standing)
        }
    }

    fn slice(&self, vnode: Vnode) -> Slice {
        (self.keyspace, vnode)
    }
}

/// The size of the static row in bytes, if the page ends in the partition with which it begins.
fn repeated_static_bytes(page: &Page) -> u32 {
    match (Entries::new(page.entries.clone(), Trust::Trusted).next(), &page.end) {
        (Ok(Some(Fragment::Partition(header))), PageEnd::At(end)) if header.key == end.partition => {
            header.static_row.map_or(0, |row| u32::try_from(row.bytes().len()).unwrap_or(u32::MAX))
        }
        _ => 0,
    }
}
