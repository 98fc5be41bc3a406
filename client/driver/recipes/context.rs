//! The settings that all recipes share, and the requests that they make with them.

use std::future::Future;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};
use tonic::Code;
use trefoil_proto::v1::{Consistency, InvalidDetail, Outcome, SerialConsistency};

use super::error::{RecipeError, Result};
use crate::client::Client;
use crate::error::Error;
use crate::request::conditional::{ConditionalResult, ConditionalWrite};
use crate::request::select::Select;
use crate::retry::backoff;
use crate::row::Row;
use crate::value::FromValue;

const TIMEOUT_DEFAULT: Duration = Duration::from_secs(60);

/// The longest lease, grace period or timeout.
const DURATION_MAX: Duration = Duration::from_secs(365 * 86_400);

/// The replicas that must agree on an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Reach {
    /// A majority of the replicas of all regions: SERIAL and QUORUM.
    #[default]
    AllRegions,
    /// A majority in the client's region: LOCAL_SERIAL and LOCAL_QUORUM. The guarantees hold only if all users of a
    /// name are in this region and choose this reach.
    LocalRegion,
}

/// The keyspace in which recipes keep their tables, and how they reach it.
#[derive(Debug, Clone)]
pub struct Recipes {
    pub(super) client: Client,
    keyspace: String,
    reach: Reach,
    timeout: Duration,
}

impl Recipes {
    /// Uses an existing keyspace.
    pub fn new(client: &Client, keyspace: impl Into<String>) -> Recipes {
        Recipes { client: client.clone(), keyspace: keyspace.into(), reach: Reach::default(), timeout: TIMEOUT_DEFAULT }
    }

    /// Sets the replicas that must agree. The default is [`Reach::AllRegions`].
    #[must_use]
    pub fn reach(mut self, reach: Reach) -> Recipes {
        self.reach = reach;
        self
    }

    /// Sets how long a failed request is retried, and how long an operation waits for other clients. The default is
    /// 60 s, and the limit one year. A request in flight is not interrupted.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Recipes {
        self.timeout = timeout.min(DURATION_MAX);
        self
    }

    pub(super) fn table(&self, name: &str) -> String {
        format!("{}.{name}", self.keyspace)
    }

    /// Creates a table unless it exists, in which case no right to change the schema is needed.
    pub(super) async fn create_table(&self, name: &str, columns: &str) -> Result<()> {
        if self.client.refresh_table(&self.table(name)).await.is_ok() {
            return Ok(());
        }

        let text = format!("CREATE TABLE IF NOT EXISTS \"{}\".{name} ({columns})", self.keyspace.replace('"', "\"\""));
        let invalid = |error| Error::from(InvalidDetail::new(format!("keyspace {:?}: {error}", self.keyspace)));
        for statement in trefoil_meta::cql::parse(&text).map_err(invalid)? {
            self.persist(|| self.client.apply(&statement)).await?;
        }
        Ok(())
    }

    fn levels(&self) -> (SerialConsistency, Consistency) {
        match self.reach {
            Reach::AllRegions => (SerialConsistency::Serial, Consistency::Quorum),
            Reach::LocalRegion => (SerialConsistency::LocalSerial, Consistency::LocalQuorum),
        }
    }

    /// The level of plain reads and writes.
    pub(super) fn quorum(&self) -> Consistency {
        self.levels().1
    }

    /// Sends a conditional write. It is retried even after an unknown outcome, so the result "not applied"
    /// may be the effect of an earlier attempt: the caller must be able to recognize its own write.
    pub(super) async fn decide(&self, write: ConditionalWrite) -> Result<ConditionalResult> {
        self.persist(|| self.decide_once(write.clone())).await
    }

    /// Like [`Recipes::decide`], without a retry after an unknown outcome.
    pub(super) async fn decide_once(&self, write: ConditionalWrite) -> Result<ConditionalResult, Error> {
        let (serial, quorum) = self.levels();
        write.serial_consistency(serial).consistency(quorum).send().await
    }

    /// Reads one row, linearizably.
    pub(super) async fn read(&self, select: Select) -> Result<Option<Row>> {
        self.persist(|| select.clone().serial(self.levels().0).one()).await
    }

    /// Retries a request after transient failures, until the timeout.
    pub(super) async fn persist<T, F: Future<Output = Result<T, Error>>>(&self, send: impl Fn() -> F) -> Result<T> {
        let mut waiting = self.waiting();
        let mut is_doubtful = false;
        loop {
            let error = match send().await {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };

            is_doubtful |= error.outcome() != Outcome::NotApplied;
            let is_transient = matches!(
                error.code(),
                Code::Unavailable | Code::DeadlineExceeded | Code::Aborted | Code::ResourceExhausted
            );
            if !is_transient || !waiting.pause().await {
                return Err(if is_doubtful { error.with_unknown_outcome() } else { error }.into());
            }
        }
    }

    pub(super) fn waiting(&self) -> Waiting {
        Waiting { started: Instant::now(), timeout: self.timeout, attempts: 0 }
    }
}

/// Jittered exponential backoff until a timeout.
pub(super) struct Waiting {
    started: Instant,
    timeout: Duration,
    attempts: u32,
}

impl Waiting {
    /// Pauses before the next attempt; false if the time is up.
    async fn pause(&mut self) -> bool {
        let now = Instant::now();
        let deadline = self.started + self.timeout;
        if now >= deadline {
            return false;
        }

        self.attempts = self.attempts.saturating_add(1);
        sleep_until(deadline.min(now + backoff(self.attempts, rand::random_range(0.0..=1.0)))).await;
        true
    }

    /// Pauses while another client uses `what`.
    pub(super) async fn pause_for(&mut self, what: String) -> Result<()> {
        if self.pause().await { Ok(()) } else { Err(RecipeError::Busy { what, waited: self.started.elapsed() }) }
    }
}

/// A TTL that lasts at least `duration`. Expiry times are whole seconds, so a cell may expire up to one second early.
pub(super) fn ttl_s(what: &str, duration: Duration) -> Result<u32> {
    if !(Duration::from_secs(1)..=DURATION_MAX).contains(&duration) {
        return Err(RecipeError::Invalid(format!("{what} must be between 1 s and 365 days, not {duration:?}")));
    }
    Ok(duration.as_secs_f64().ceil() as u32 + 1)
}

/// A column of the row that failed a condition; `None` if it is null or the row does not exist.
pub(super) fn found<T: FromValue>(result: &ConditionalResult, column: &str) -> Result<Option<T>> {
    result.current.first().map_or(Ok(None), |row| Ok(row.get(column)?))
}
