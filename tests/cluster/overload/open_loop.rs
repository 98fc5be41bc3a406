//! Evenly spaced requests that never wait for earlier ones.

use std::pin::pin;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::connection::{Answer, Connection, Request};

/// Sends `rate` requests per second until `meanwhile` has finished, and returns their answers in order. `request` gets
/// the number of each.
pub(super) async fn offer(
    connection: &Connection,
    rate: f64,
    request: impl Fn(i64) -> Request,
    meanwhile: impl Future<Output = ()>,
) -> Vec<Answer> {
    let (start, mut meanwhile, mut sent) = (Instant::now(), pin!(meanwhile), Vec::new());
    let due = |number: usize| start + Duration::from_secs_f64(number as f64 / rate);
    loop {
        tokio::select! {
            biased;
            () = &mut meanwhile => break,
            () = sleep_until(due(sent.len())) => {}
        }
        let now = Instant::now();
        while due(sent.len()) <= now {
            let number = sent.len() as i64;
            sent.push(connection.send(request(number)));
        }
    }
    let mut answers = Vec::with_capacity(sent.len());
    for pending in sent {
        answers.push(pending.answer().await);
    }
    answers
}
