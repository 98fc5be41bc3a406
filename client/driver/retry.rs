//! The retry policy: a pure decision, a retry budget, and exponential backoff.
//!
//! A request that may have been applied is retried only if it is idempotent. Attempts that were never sent cost the
//! cluster nothing and are free. All other retries draw on a budget that grows with the number of requests, so that
//! retries add at most a tenth to the load of a struggling cluster.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use tonic::Code;
use trefoil_model::{Table, pacing};
use trefoil_proto::v1;
use trefoil_proto::v1::Outcome;
use trefoil_proto::v1::error_detail::Kind;

/// The maximum number of attempts of one request.
pub(crate) const ATTEMPTS_MAX: u32 = 16;

/// The first delay before an attempt, before jitter.
const BACKOFF_MIN: Duration = Duration::from_millis(10);

/// The longest delay before an attempt, before jitter.
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// How one attempt failed.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Failure {
    /// The request was never handed to the connection.
    NotSent(String),
    /// The request was never handed to the connection, because no slot became free in time.
    QueueTimeout,
    /// The connection ended between the request and its answer.
    Lost,
    /// There was no answer in time.
    NoAnswer,
    /// The node answered with an error.
    Refused(v1::Error),
}

impl Failure {
    /// Whether a write may have been applied.
    pub(crate) fn outcome(&self) -> Outcome {
        match self {
            Failure::NotSent(_) | Failure::QueueTimeout => Outcome::NotApplied,
            Failure::Lost | Failure::NoAnswer => Outcome::Unknown,
            Failure::Refused(error) => error.outcome(),
        }
    }

    /// The failure as text for an error message.
    pub(crate) fn reason(&self) -> String {
        match self {
            Failure::NotSent(reason) => reason.clone(),
            Failure::QueueTimeout => {
                "timed out in the client's queue for an overloaded node; send fewer requests at once".to_owned()
            }
            Failure::Lost => "the connection was lost".to_owned(),
            Failure::NoAnswer => "the node did not respond in time".to_owned(),
            Failure::Refused(error) => error.message.clone(),
        }
    }
}

/// Whether the client may retry a request after an unknown outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Repetition {
    /// The request is idempotent and may be retried. This holds for all reads, and for all writes whose timestamp the
    /// client sets.
    #[default]
    Safe,
    /// The request is retried only if it certainly was not applied.
    Unsafe,
}

impl Repetition {
    /// The policy for a write to `table`. Counter tables ignore the client's timestamp, so a delayed first attempt of a
    /// deletion could remove increments that follow the second.
    pub(crate) fn in_table(self, table: &Table) -> Repetition {
        if table.has_counters() { Repetition::Unsafe } else { self }
    }
}

/// The action after a failed attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Decision {
    /// Try the next node at once, at no cost to the budget.
    NextNode,
    /// If the budget allows, try the next node after a growing delay, but not before `at_least`.
    Later {
        /// The delay that the node requested.
        at_least: Duration,
    },
    /// Return the error to the caller.
    GiveUp,
}

/// Decides whether to retry after `failure`.
pub(crate) fn decide(failure: &Failure, repetition: Repetition) -> Decision {
    let later = Decision::Later { at_least: Duration::ZERO };
    let safe = repetition == Repetition::Safe || failure.outcome() == Outcome::NotApplied;
    match failure {
        Failure::NotSent(_) | Failure::QueueTimeout => Decision::NextNode,
        _ if !safe => Decision::GiveUp,
        Failure::Lost | Failure::NoAnswer => later,
        Failure::Refused(error) => match (error.status_code(), error.kind()) {
            (Code::ResourceExhausted, Some(Kind::Overloaded(detail))) => {
                Decision::Later { at_least: Duration::from_millis(detail.retry_after_ms.into()) }
            }
            (Code::Unavailable | Code::DeadlineExceeded | Code::Aborted | Code::ResourceExhausted, _) => later,
            _ => Decision::GiveUp,
        },
    }
}

/// The delay before attempt number `attempt`, where the second attempt is 1. Its upper bound doubles with each attempt,
/// and is scaled by `jitter`, which lies in 0..=1.
pub(crate) fn backoff(attempt: u32, jitter: f64) -> Duration {
    pacing::backoff(BACKOFF_MIN, attempt.saturating_sub(1), BACKOFF_MAX).mul_f64(jitter.clamp(0.0, 1.0))
}

/// The number of retries that are still allowed. Every request adds a tenth of a retry.
#[derive(Debug)]
pub(crate) struct Budget {
    /// The balance, in tenths of an attempt.
    tenths: AtomicI64,
    ceiling: i64,
}

impl Budget {
    /// Creates a full budget of `attempts` retries. It should cover the requests that were in flight on one lost node.
    pub(crate) fn new(attempts: u32) -> Budget {
        let ceiling = i64::from(attempts) * 10;
        Budget { tenths: AtomicI64::new(ceiling), ceiling }
    }

    /// Credits the budget for one request.
    pub(crate) fn deposit(&self) {
        if self.tenths.load(Ordering::Relaxed) < self.ceiling {
            self.tenths.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Takes one retry from the budget. Returns false if none is left.
    pub(crate) fn withdraw(&self) -> bool {
        let take = |tenths: i64| (tenths >= 10).then_some(tenths - 10);
        self.tenths.try_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use trefoil_proto::v1::{InvalidDetail, SchemaMismatchDetail, TimeoutDetail, UnavailableDetail};

    use super::*;

    fn later(ms: u64) -> Decision {
        Decision::Later { at_least: Duration::from_millis(ms) }
    }

    /// B011: failures of writes were taken for "surely not executed" and sent again, with double effect. Only what is
    /// known not to have been done is sent again when doing it twice matters.
    #[test]
    fn b011_only_what_was_surely_not_done_is_sent_again() {
        let timeout = || Failure::Refused(v1::Error::timeout(TimeoutDetail::default(), Outcome::Unknown));
        let unavailable = || Failure::Refused(v1::Error::unavailable(UnavailableDetail::default()));
        let overloaded = || Failure::Refused(v1::Error::overloaded("bytes", Duration::from_millis(70)));
        let unsaid = || Failure::Refused(v1::Error { code: Code::Unavailable as u32, ..Default::default() });
        let aborted = || Failure::Refused(v1::Error::new(Code::Aborted, "", Outcome::Unknown));
        let cases = [
            (Failure::NotSent(String::new()), Decision::NextNode, Decision::NextNode),
            (Failure::QueueTimeout, Decision::NextNode, Decision::NextNode),
            (Failure::Lost, later(0), Decision::GiveUp),
            (Failure::NoAnswer, later(0), Decision::GiveUp),
            (timeout(), later(0), Decision::GiveUp),
            (aborted(), later(0), Decision::GiveUp),
            (unsaid(), later(0), Decision::GiveUp),
            (unavailable(), later(0), later(0)),
            (overloaded(), later(70), later(70)),
        ];
        for (failure, safe, not_safe) in cases {
            assert_eq!(decide(&failure, Repetition::Safe), safe, "{failure:?}");
            assert_eq!(decide(&failure, Repetition::Unsafe), not_safe, "{failure:?}");
        }
    }

    #[test]
    fn what_can_never_succeed_is_not_tried_again() {
        let errors = [
            v1::Error::invalid(InvalidDetail::new("x")),
            v1::Error::not_found(InvalidDetail::new("x")),
            v1::Error::schema_mismatch(SchemaMismatchDetail::default()),
            v1::Error::new(Code::Internal, "x", Outcome::NotApplied),
            v1::Error::new(Code::DataLoss, "x", Outcome::Unknown),
        ];
        for error in errors {
            assert_eq!(decide(&Failure::Refused(error), Repetition::Safe), Decision::GiveUp);
        }
    }

    #[test]
    fn delays_double_up_to_a_ceiling() {
        let ceilings: Vec<_> = (1..10).map(|attempt| backoff(attempt, 1.0).as_millis()).collect();
        assert_eq!(ceilings, [10, 20, 40, 80, 160, 320, 640, 1_000, 1_000]);
        assert_eq!(backoff(3, 0.0), Duration::ZERO);
        assert_eq!(backoff(u32::MAX, 0.5), BACKOFF_MAX / 2);
    }

    #[test]
    fn ten_requests_earn_one_attempt() {
        let budget = Budget::new(2);
        assert!(budget.withdraw() && budget.withdraw() && !budget.withdraw());
        (0..9).for_each(|_| budget.deposit());
        assert!(!budget.withdraw());
        budget.deposit();
        assert!(budget.withdraw() && !budget.withdraw());
        (0..1_000).for_each(|_| budget.deposit());
        assert!(budget.withdraw() && budget.withdraw() && !budget.withdraw(), "it never holds more than at first");
    }
}
