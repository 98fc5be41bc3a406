//! The system calls of a link, and its bounds.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::FutureExt;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf, duplex};
use trefoil_meta::metadata::{BootstrapRecord, Level, Member, initial_state};
use trefoil_meta::ring::Zone;
use trefoil_model::{NodeId, VnodeBits};
use trefoil_proto::v1::{PeerOperation, peer_operation};

use super::*;
use crate::peers::LinkCompression;
use crate::peers::queue::{Outbox, Refused};

/// Counts the reads and writes that have moved bytes.
struct Counted(DuplexStream, Arc<AtomicUsize>);

impl Counted {
    fn count<T>(&self, poll: Poll<T>) -> Poll<T> {
        self.1.fetch_add(usize::from(poll.is_ready()), Ordering::Relaxed);
        poll
    }
}

impl AsyncRead for Counted {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let poll = Pin::new(&mut self.0).poll_read(cx, buffer);
        self.count(poll)
    }
}

impl AsyncWrite for Counted {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let poll = Pin::new(&mut self.0).poll_write(cx, bytes);
        self.count(poll)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// One direction of a link, after its first message.
struct Pair {
    outbox: Arc<Outbox>,
    receiver: FrameReader,
    /// The writes and the reads.
    calls: [Arc<AtomicUsize>; 2],
    _sender: FrameReader,
}

impl Pair {
    /// The connection holds `bytes` that have not been read.
    async fn holding(bytes: usize) -> Pair {
        let ((near, far), calls) = (duplex(bytes), <[Arc<AtomicUsize>; 2]>::default());
        let (mut sender, writer) = split(Box::new(Counted(near, calls[0].clone())));
        let mut receiver = split(Box::new(Counted(far, calls[1].clone()))).0;
        let outbox = Arc::new(Outbox::default());
        let mut outgoing = Outgoing::new(PeerMessage::default(), outbox.clone());
        sender.spawn_writer(async move { writer.send(&mut outgoing).await });
        assert_eq!(receiver.first().await, Ok(PeerMessage::default()));
        Pair { outbox, receiver, calls, _sender: sender }
    }

    async fn receive(&mut self, count: usize) -> Vec<PeerOperation> {
        let mut operations = Vec::new();
        while operations.len() < count {
            operations.extend(self.receiver.message().await.unwrap().unwrap().operations);
        }
        operations
    }

    fn take_calls(&self) -> [usize; 2] {
        self.calls.each_ref().map(|calls| calls.swap(0, Ordering::Relaxed))
    }
}

fn write(id: u64, bytes: usize) -> PeerOperation {
    let op = Some(peer_operation::Op::Write(vec![id as u8; bytes].into()));
    PeerOperation { id, op, ..PeerOperation::default() }
}

/// A reader of `bytes`, after which the connection is closed.
async fn reader_of(bytes: &[u8]) -> FrameReader {
    let (mut near, far) = duplex(bytes.len() + 1);
    near.write_all(bytes).await.unwrap();
    split(Box::new(far)).0
}

#[tokio::test]
async fn operations_that_are_ready_together_take_one_write_and_one_read() {
    let mut pair = Pair::holding(1 << 20).await;
    assert_eq!(pair.take_calls(), [1, 1]);
    // 300 operations are three messages. The rounds fill the read buffer several times.
    for count in [1, 300].repeat(10) {
        (0..count).for_each(|id| pair.outbox.operation(write(id, 10)).unwrap());
        pair.receive(count as usize).await;
        assert_eq!(pair.take_calls(), [1, 1], "{count} operations");
    }
}

#[tokio::test]
async fn a_thread_that_gathers_writes_while_the_lane_is_blocked() {
    let mut pair = Pair::holding(1 << 20).await;
    pair.take_calls();
    let outbox = pair.outbox.clone();
    let queue = move || (0..2).for_each(|id| outbox.operation(write(id, 10)).unwrap());
    std::thread::spawn(move || eager::gather(queue)).join().unwrap();
    assert_eq!(pair.take_calls(), [1, 0]);
    assert_eq!(pair.receive(2).await, [write(0, 10), write(1, 10)]);
}

#[tokio::test]
async fn a_thread_that_gathers_leaves_a_long_queue_to_the_task() {
    let mut pair = Pair::holding(4 << 20).await;
    pair.take_calls();
    let outbox = pair.outbox.clone();
    let queue = move || (0..40).for_each(|id| outbox.operation(write(id, WRITE_BYTES)).unwrap());
    std::thread::spawn(move || eager::gather(queue)).join().unwrap();
    assert_eq!(pair.take_calls(), [BORROWED_BYTES / WRITE_BYTES, 0]);
    assert!(pair.receive(40).await.iter().map(|operation| operation.id).eq(0..40));
}

#[tokio::test]
async fn messages_of_any_size_arrive_in_order_before_the_end() {
    for held in [7, 1_000, 1 << 20] {
        let mut pair = Pair::holding(held).await;
        let (sizes, mut kept) = ([0, BUFFER_BYTES - 30, 100, BUFFER_BYTES, 3 * WRITE_BYTES, 5], Vec::new());
        let sent: Vec<_> = (1..).zip(sizes).map(|(id, bytes)| write(id, bytes)).collect();
        for operation in &sent {
            pair.outbox.operation(operation.clone()).unwrap();
            kept.extend(pair.receive(1).await);
            assert!(pair.receiver.buffer.capacity() < 2 * BUFFER_BYTES);
            let Some(peer_operation::Op::Write(record)) = &kept.last().unwrap().op else { panic!("not a write") };
            assert!(record.len() < BUFFER_BYTES || record.is_unique(), "the reader keeps a large message in memory");
        }
        sent.iter().for_each(|operation| pair.outbox.operation(operation.clone()).unwrap());
        pair.outbox.end();
        assert!(pair.receive(sent.len()).await == sent && kept == sent);
        assert_eq!(pair.receiver.message().await, Ok(None));
    }
}

#[tokio::test]
async fn an_open_link_packs_by_its_setting_whichever_thread_writes() {
    let member = |zone: &str| Member {
        zone: Zone { region: "r".to_owned(), name: zone.to_owned() },
        peer_address: format!("{zone}:1"),
        client_address: format!("{zone}:2"),
    };
    let members = vec![member("a"), member("b"), member("c")];
    let bootstrap = BootstrapRecord {
        cluster: uuid::Uuid::new_v4(),
        name: "c".to_owned(),
        vnode_bits: VnodeBits::new(4).unwrap(),
        members,
    };
    let mut pair = Pair::holding(1 << 10).await;
    pair.outbox.allow_packed_frames();

    let state = initial_state(&bootstrap, Level::NEWEST).unwrap();
    for (setting, is_packed) in
        [(LinkCompression::Always, true), (LinkCompression::Off, false), (LinkCompression::Always, true)]
    {
        pair.outbox.locate(&state, NodeId(1), NodeId(2), setting);
        // The task finishes the compression of the larger one. Only a packed one fits the connection in one write.
        for bytes in [2_000, 200_000] {
            pair.take_calls();
            let outbox = pair.outbox.clone();
            std::thread::spawn(move || eager::gather(|| outbox.operation(write(7, bytes)).unwrap())).join().unwrap();
            assert!(pair.receive(1).await == [write(7, bytes)]);
            assert_eq!(pair.take_calls() == [1, 1], is_packed, "{setting:?}, {bytes} bytes");
        }
    }
}

#[tokio::test]
async fn a_peer_that_does_not_read_fills_the_bounded_queue() {
    let pair = Pair::holding(1 << 10).await;
    for id in 0..40 {
        if let Err(refused) = pair.outbox.operation(write(id, 1 << 20)) {
            assert_eq!(refused, Refused::Full);
            return;
        }
        yield_now().await;
    }
    panic!("the writer has buffered what the connection did not take");
}

/// Otherwise the link would send no heartbeat while its peer keeps it busy.
#[tokio::test]
async fn a_reader_that_always_has_input_pauses() {
    let (message, mut bytes) = (PeerMessage { report: vec![1; 1_000].into(), ..PeerMessage::default() }, Vec::new());
    (0..1_000).for_each(|_| put_frame(&mut bytes, &message));
    let mut reader = reader_of(&bytes).await;
    let read = (0..1_000).take_while(|_| reader.message().now_or_never().is_some()).count();
    assert!((200..300).contains(&read), "{read}");
    for _ in read..1_000 {
        assert!(reader.message().await.unwrap().is_some_and(|it| it == message));
    }
}

#[tokio::test]
async fn a_bad_start_is_an_error_and_never_an_end() {
    let after_preamble = |bytes: &[u8]| [PREAMBLE, bytes].concat();
    for (bytes, reason) in [
        (vec![21, 3, 3, 0, 2, 2, 70], "does not speak"),
        (b"TRFLINK2".to_vec(), "does not speak"),
        (b"TRF".to_vec(), "closed the connection"),
        (after_preamble(&[]), "closed the connection"),
        (after_preamble(&[2, 0, 0, 0, 0x38]), "closed the connection"),
        (after_preamble(&[1, 0, 0, 0, 0xff]), "malformed"),
        (after_preamble(&[1, 0, 1, 0]), "the limit is 65536"),
    ] {
        let error = reader_of(&bytes).await.first().await.unwrap_err();
        assert!(error.contains(reason), "{bytes:?}: {error}");
    }
}
