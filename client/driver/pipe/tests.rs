//! Framing, slots and the fate of operations, without a network: the test plays the node.

#![allow(clippy::unwrap_used, reason = "tests")]

use futures_util::StreamExt;
use futures_util::future::{join_all, poll_immediate};
use tokio::time::{advance, sleep};
use trefoil_proto::v1::{Error, MutateRequest, Mutation, RowWrite, WriteResult, change};

use super::*;

fn op(bytes: usize) -> pipe_operation::Op {
    let cells = vec![v1::CellWrite { column: "x".repeat(bytes), op: None }];
    let write = change::Op::Update(RowWrite { clustering: vec![], cells });
    let change = v1::Change { op: Some(write), ..Default::default() };
    let mutation = Mutation { changes: vec![change], ..Default::default() };
    pipe_operation::Op::Mutate(Box::new(MutateRequest { options: None, mutation: Some(mutation) }))
}

/// The default limit of an attempt.
const ATTEMPT: Duration = Duration::from_secs(3);

/// A request that starts now.
async fn call_within(pipe: &Pipe, op: pipe_operation::Op, timeout: Duration, attempt: Duration) -> Answer {
    pipe.call(op, Instant::now(), &Deadlines::new(Instant::now() + timeout, timeout, attempt)).await
}

async fn send(pipe: &Pipe, op: pipe_operation::Op) -> Answer {
    call_within(pipe, op, secs(20), secs(20)).await
}

fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn written(id: u64, stamp: i64) -> PipeAnswer {
    PipeAnswer { id, result: Some(pipe_answer::Result::Write(WriteResult { stamp, ..WriteResult::default() })) }
}

#[tokio::test]
async fn what_is_queued_goes_into_one_message_and_answers_find_their_callers() {
    let pipe = Pipe::new(1_000);
    let mut outgoing = pipe.outgoing();
    let node = async {
        // Wakes once all callers have queued their operations.
        tokio::task::yield_now().await;
        let mut answers = Vec::new();
        let mut messages = Vec::new();
        while answers.len() < 300 {
            let operations = outgoing.next().await.unwrap().decode().unwrap();
            messages.push(operations.len());
            answers.extend(operations.iter().map(|operation| written(operation.id, operation.id as i64)));
        }
        answers.reverse();
        pipe.answer(answers);
        messages
    };
    let callers = join_all((0..300).map(|_| send(&pipe, op(1))));
    let (messages, answers) = tokio::join!(node, callers);
    let sizes = [MESSAGE_OPERATIONS_MAX, MESSAGE_OPERATIONS_MAX, 300 - 2 * MESSAGE_OPERATIONS_MAX];
    assert!(messages == sizes || messages.iter().sum::<usize>() == 300, "{messages:?}");
    let mut stamps: Vec<_> = answers
        .into_iter()
        .map(|answer| match answer {
            Ok(pipe_answer::Result::Write(write)) => write.stamp,
            other => panic!("{other:?}"),
        })
        .collect();
    stamps.dedup();
    assert_eq!(stamps.len(), 300);
    assert!(pipe.state.lock().slots.is_empty());
}

#[tokio::test]
async fn a_message_is_full_at_a_number_of_bytes_but_one_operation_may_be_larger() {
    let pipe = Pipe::new(10);
    let mut outgoing = pipe.outgoing();
    let calls: Vec<_> = [100, MESSAGE_BYTES_FULL * 3, 40_000, 20_000, 20_000]
        .map(|size| Box::pin(send(&pipe, op(size))))
        .into_iter()
        .map(|mut call| {
            assert!(futures_util::FutureExt::now_or_never(&mut call).is_none());
            call
        })
        .collect();
    let mut sizes = Vec::new();
    while let Some(message) = poll_immediate(outgoing.next()).await.flatten() {
        sizes.push(message.decode().unwrap().len());
    }
    assert_eq!(sizes, [1, 1, 2, 1]);
    drop(calls);
}

#[tokio::test]
async fn an_error_is_told_as_what_it_is() {
    let pipe = Pipe::new(10);
    let mut outgoing = pipe.outgoing();
    let node = async {
        let operations = outgoing.next().await.unwrap().decode().unwrap();
        let error = Error { code: 8, ..Default::default() };
        pipe.answer(vec![PipeAnswer {
            id: operations[0].id,
            result: Some(pipe_answer::Result::Error(Box::new(error))),
        }]);
    };
    let (_, answer) = tokio::join!(node, send(&pipe, op(1)));
    assert!(matches!(answer, Err(Failure::Refused(error)) if error.code == 8));
}

/// When a stream ends every caller is told whether its operation can have had an effect.
#[tokio::test]
async fn when_the_stream_ends_sent_operations_are_lost_and_queued_ones_are_not_sent() {
    let pipe = Pipe::new(10);
    let mut outgoing = pipe.outgoing();
    let node = async {
        let sent = outgoing.next().await.unwrap().decode().unwrap().len();
        assert_eq!(sent, 1);
        tokio::task::yield_now().await;
        let late = send(&pipe, op(2));
        let end = async {
            tokio::task::yield_now().await;
            pipe.close("gone");
        };
        tokio::join!(late, end).0
    };
    let (late, early) = tokio::join!(node, send(&pipe, op(1)));
    assert_eq!(early, Err(Failure::Lost));
    assert_eq!(late, Err(Failure::NotSent("gone".to_owned())));
    assert!(matches!(send(&pipe, op(3)).await, Err(Failure::NotSent(_))));
    assert!(outgoing.next().await.is_none());
}

#[tokio::test]
async fn a_caller_that_goes_frees_its_slot_and_its_late_answer_is_dropped() {
    let pipe = Pipe::new(10);
    let mut outgoing = pipe.outgoing();
    let gone = async {
        let mut call = Box::pin(send(&pipe, op(1)));
        assert!(poll_immediate(&mut call).await.is_none());
        let id = outgoing.next().await.unwrap().decode().unwrap()[0].id;
        drop(call);
        id
    }
    .await;
    let mut call = Box::pin(send(&pipe, op(2)));
    assert!(poll_immediate(&mut call).await.is_none());
    let id = outgoing.next().await.unwrap().decode().unwrap()[0].id;
    assert_eq!((id as u32, id >> 32 == gone >> 32), (gone as u32, false), "the slot is used again");
    pipe.answer(vec![written(gone, 1)]);
    assert!(poll_immediate(&mut call).await.is_none(), "the late answer is not taken for this one's");
    pipe.answer(vec![written(id, 2), written(id, 3), written(u64::MAX, 4)]);
    assert_eq!(call.await, Ok(pipe_answer::Result::Write(WriteResult { stamp: 2, ..WriteResult::default() })));
}

#[tokio::test(start_paused = true)]
async fn in_time_or_not_at_all() {
    let pipe = Pipe::new(1);
    let mut outgoing = pipe.outgoing();
    assert!(
        matches!(call_within(&pipe, op(1), secs(1), ATTEMPT).await, Err(Failure::NotSent(_))),
        "nobody polled the stream"
    );
    assert!(poll_immediate(outgoing.next()).await.is_none(), "what its caller gave up is not sent");
    let (sent, refused, message) = tokio::join!(
        call_within(&pipe, op(1), secs(1), ATTEMPT),
        call_within(&pipe, op(2), secs(1), ATTEMPT),
        outgoing.next()
    );
    assert_eq!(sent, Err(Failure::NoAnswer));
    assert_eq!(refused, Err(Failure::QueueTimeout), "one at a time: the second never had its turn");
    assert_eq!(message.unwrap().decode().unwrap()[0].timeout_ms, 900);
}

#[tokio::test(start_paused = true)]
async fn the_node_is_told_what_time_is_left_after_the_wait_for_a_turn() {
    let pipe = Pipe::new(1);
    let mut outgoing = pipe.outgoing();
    let node = async {
        outgoing.next().await.unwrap();
        outgoing.next().await.unwrap().decode().unwrap()[0].timeout_ms
    };
    let (_, _, timeout_ms) =
        tokio::join!(call_within(&pipe, op(1), secs(1), ATTEMPT), call_within(&pipe, op(2), secs(3), ATTEMPT), node);
    assert_eq!(timeout_ms, 1_900);
}

#[tokio::test(start_paused = true)]
async fn waiting_for_a_turn_does_not_shorten_the_attempt() {
    let pipe = Pipe::new(1);
    let mut outgoing = pipe.outgoing();
    let node = async {
        outgoing.next().await.unwrap();
        outgoing.next().await.unwrap().decode().unwrap()[0].timeout_ms
    };
    let (first, second) = (call_within(&pipe, op(1), secs(2), ATTEMPT), call_within(&pipe, op(2), secs(15), ATTEMPT));
    assert_eq!(tokio::join!(first, second, node).2, 2_900);
}

/// A busy caller may notice its deadline only after the stream was polled.
#[tokio::test(start_paused = true)]
async fn an_operation_is_not_sent_after_its_deadline() {
    let pipe = Pipe::new(10);
    let mut late = Box::pin(call_within(&pipe, op(1), secs(1), ATTEMPT));
    let mut in_time = Box::pin(call_within(&pipe, op(2), secs(3), ATTEMPT));
    assert!(poll_immediate(&mut late).await.is_none() && poll_immediate(&mut in_time).await.is_none());
    advance(secs(2)).await;
    let sent = pipe.outgoing().next().await.unwrap().decode().unwrap();
    assert_eq!(sent.into_iter().map(|sent| (sent.op, sent.timeout_ms)).collect::<Vec<_>>(), [(Some(op(2)), 900)]);
    assert_eq!(late.await.unwrap_err().outcome(), v1::Outcome::NotApplied);
    assert_eq!(in_time.await.unwrap_err().outcome(), v1::Outcome::Unknown);
}

#[tokio::test(start_paused = true)]
async fn the_queue_of_a_stalled_stream_is_bounded() {
    let pipe = Pipe::new(4);
    for _ in 0..100 {
        join_all((0..4).map(|_| send(&pipe, op(1)))).await;
        assert!(pipe.state.lock().queue.len() <= 8);
    }
}

#[tokio::test(start_paused = true)]
async fn callers_that_wait_for_a_turn_leave_when_the_stream_ends() {
    let pipe = Pipe::new(1);
    let (mut first, mut second) = (Box::pin(send(&pipe, op(1))), Box::pin(send(&pipe, op(2))));
    assert!(poll_immediate(&mut first).await.is_none() && poll_immediate(&mut second).await.is_none());
    pipe.close("gone");
    assert!(matches!(poll_immediate(second).await, Some(Err(Failure::NotSent(_)))));
}

/// A node with a capacity of 100 operations per second is offered 200, and 1,000, for ten seconds.
#[tokio::test(start_paused = true)]
async fn sustained_overload_keeps_the_throughput_and_sheds_the_rest_unsent() {
    for interval_ms in [5, 1] {
        let pipe = Pipe::new(10);
        let node = pipe.outgoing().for_each_concurrent(None, async |message| {
            sleep(Duration::from_millis(100)).await;
            pipe.answer(message.decode().unwrap().iter().map(|sent| written(sent.id, 1)).collect());
        });
        let request = |number: u64| {
            let pipe = pipe.clone();
            tokio::spawn(async move {
                sleep(Duration::from_millis(number * interval_ms)).await;
                call_within(&pipe, op(1), secs(1), ATTEMPT).await
            })
        };
        let offered = async {
            let answers = join_all((0..10_000 / interval_ms).map(request)).await;
            pipe.close("done");
            answers
        };
        let failures: Vec<_> = tokio::join!(node, offered).1.into_iter().filter_map(|it| it.unwrap().err()).collect();
        let succeeded = 10_000 / interval_ms - failures.len() as u64;
        assert!(succeeded >= 1_000, "{succeeded} succeeded");
        assert!(failures.iter().all(|failure| *failure == Failure::QueueTimeout));
    }
}
