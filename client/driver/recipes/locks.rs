//! Locks with a lease and a fencing token.
//!
//! A lock is one cell, `owner`, with a TTL. Each acquisition writes a new random owner, by which it recognizes its own
//! write after an unknown outcome. The fencing token is the timestamp of a conditional write that found the lock free
//! or its own; those timestamps rise within a partition.

use std::future::Future;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, select};
use tokio::time::{Instant, sleep_until, timeout_at};
use uuid::Uuid;

use super::context::{Recipes, found, ttl_s};
use super::error::{RecipeError, Result};
use crate::request::write::Write;

const TABLE: &str = "recipe_locks";

/// Named locks, in the table `recipe_locks`.
#[derive(Debug, Clone)]
pub struct Locks {
    recipes: Recipes,
}

/// A held lock. If it is dropped without [`Lease::release`], the lock stays taken until the lease ends.
#[derive(Debug)]
#[must_use = "the lock stays taken until it is released or its lease ends"]
pub struct Lease {
    recipes: Recipes,
    name: String,
    owner: Uuid,
    duration: Duration,
    ttl_s: u32,
    token: i64,
    /// When the lease ends, counted from before the last successful write was sent.
    expires: Instant,
}

impl Locks {
    /// Uses the locks of a keyspace.
    pub fn new(recipes: &Recipes) -> Locks {
        Locks { recipes: recipes.clone() }
    }

    /// Creates the table unless it exists.
    pub async fn create_tables(&self) -> Result<()> {
        self.recipes.create_table(TABLE, "name text PRIMARY KEY, owner uuid").await
    }

    /// Takes a lock for `duration`, at least 1 s. Returns `None` if it is held, even by this client.
    pub async fn try_acquire(&self, name: &str, duration: Duration) -> Result<Option<Lease>> {
        let mut lease = Lease {
            recipes: self.recipes.clone(),
            name: name.to_owned(),
            owner: Uuid::new_v4(),
            duration,
            ttl_s: ttl_s("a lease", duration)?,
            token: 0,
            expires: Instant::now() + duration,
        };

        let mut result = self.recipes.decide(lease.write().if_equal("owner", None::<Uuid>)).await?;
        if !result.applied && found(&result, "owner")? == Some(lease.owner) {
            // An earlier attempt took the lock, but its timestamp was lost with the response.
            lease.expires = Instant::now() + duration;
            result = self.recipes.decide(lease.write().if_equal("owner", lease.owner)).await?;
        }

        Ok(result.timestamp_us.map(|token| Lease { token, ..lease }))
    }

    /// Like [`Locks::try_acquire`], but polls until the lock is free. Fails with [`RecipeError::Busy`] after
    /// [`Recipes::timeout`]. Waiters are not served in order.
    pub async fn acquire(&self, name: &str, duration: Duration) -> Result<Lease> {
        let mut waiting = self.recipes.waiting();
        loop {
            if let Some(lease) = self.try_acquire(name, duration).await? {
                return Ok(lease);
            }
            waiting.pause_for(format!("lock {name:?}")).await?;
        }
    }
}

impl Lease {
    /// The fencing token: greater than that of every earlier holder of this lock, and unchanged by renewals.
    ///
    /// A process can be paused beyond its lease without noticing. Send the token with every write to the protected
    /// resource, and let the resource reject a token below the highest that it has seen.
    pub fn token(&self) -> i64 {
        self.token
    }

    /// The rest of the lease by this process's monotonic clock.
    pub fn remaining(&self) -> Duration {
        self.expires.saturating_duration_since(Instant::now())
    }

    /// Restarts the lease. Fails with [`RecipeError::Expired`] if the lock has been lost.
    pub async fn renew(&mut self) -> Result<()> {
        let started = Instant::now();
        if self.recipes.decide(self.write().if_equal("owner", self.owner)).await?.applied {
            self.expires = started + self.duration;
            return Ok(());
        }
        self.expires = started;
        Err(self.expired())
    }

    /// Runs `work`, and renews the lease whenever a third of it has passed. If a renewal fails or the lease ends
    /// first, `work` is dropped and the error returned. `work` must not block the thread.
    pub async fn hold<T>(&mut self, work: impl Future<Output = T>) -> Result<T> {
        if self.remaining().is_zero() {
            self.renew().await?;
        }

        // The renewal is polled first, so that `work` does not continue after a pause that outlasted the lease.
        match select(pin!(self.renew_until_lost()), pin!(work)).await {
            Either::Left((error, _)) => Err(error),
            Either::Right((value, _)) => Ok(value),
        }
    }

    async fn renew_until_lost(&mut self) -> RecipeError {
        loop {
            sleep_until(Instant::now() + self.remaining().saturating_sub(self.duration * 2 / 3)).await;
            if self.remaining().is_zero() {
                return self.expired();
            }
            match timeout_at(self.expires, self.renew()).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => return error,
                Err(_) => return self.expired(),
            }
        }
    }

    /// Frees the lock. Has no effect if it has been lost.
    pub async fn release(self) -> Result<()> {
        let delete = self.recipes.client.delete(self.recipes.table(TABLE)).key("name", self.name.as_str());
        self.recipes.decide(delete.if_equal("owner", self.owner)).await.map(drop)
    }

    fn write(&self) -> Write {
        let update = self.recipes.client.update(self.recipes.table(TABLE)).key("name", self.name.as_str());
        update.value("owner", self.owner).ttl_s(self.ttl_s)
    }

    fn expired(&self) -> RecipeError {
        RecipeError::Expired { what: format!("lock {:?}", self.name) }
    }
}
