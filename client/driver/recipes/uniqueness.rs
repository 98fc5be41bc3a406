//! Uniqueness constraints: a key has at most one owner, and several keys can be claimed together.
//!
//! One key takes one conditional insert. Several keys are in different partitions, so they need a transaction:
//!
//! 1. Write a decision row in the state `open`, with a TTL.
//! 2. Claim the keys in sorted order, which rules out deadlocks. Each claim points to the decision row (`pending`).
//! 3. Change `open` to `committed`. This one write grants all keys.
//! 4. Clear the pointers, then delete the decision row.
//!
//! A client that meets a pending claim settles it by its decision row: it finishes a committed claim, waits for an open
//! one, and deletes any other. It first overwrites the expired state with a tombstone, so that a node with a slower
//! clock cannot commit the transaction afterwards.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use uuid::Uuid;

use super::context::{Recipes, Waiting, found, ttl_s};
use super::error::{RecipeError, Result};
use crate::request::conditional::ConditionalWrite;
use crate::request::write::Write;

const CLAIMS: &str = "recipe_claims";
const DECISIONS: &str = "recipe_decisions";
const OPEN: &str = "open";
const COMMITTED: &str = "committed";
const LEASE_DEFAULT: Duration = Duration::from_secs(10);

/// The maximum number of keys in one [`Uniqueness::claim_all`].
const KEYS_MAX: usize = 100;

/// A value that must be unique within a constraint. Values are compared byte by byte.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UniqueKey {
    /// The name of the constraint, such as `email`.
    pub constraint: String,
    /// The value, such as `ada@example.com`.
    pub value: String,
}

impl UniqueKey {
    /// A value within a constraint.
    pub fn new(constraint: impl Into<String>, value: impl Into<String>) -> UniqueKey {
        UniqueKey { constraint: constraint.into(), value: value.into() }
    }
}

impl fmt::Display for UniqueKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?}", self.constraint, self.value)
    }
}

/// The result of a claim.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use = "the key may belong to another owner"]
pub enum Claim {
    /// The owner has all the keys, by this call or an earlier one.
    Granted,
    /// A key belongs to another owner. The call has claimed none of the keys.
    Taken {
        /// That key.
        key: UniqueKey,
        /// The key's owner.
        owner: String,
    },
}

/// Unique keys and their owners, in the tables `recipe_claims` and `recipe_decisions`.
///
/// An owner is any text that identifies one claimant, such as the ID of a user. All calls are idempotent: after an
/// error, repeat the call with the same owner.
#[derive(Debug, Clone)]
pub struct Uniqueness {
    recipes: Recipes,
    lease: Duration,
}

impl Uniqueness {
    /// Uses the constraints of a keyspace.
    pub fn new(recipes: &Recipes) -> Uniqueness {
        Uniqueness { recipes: recipes.clone(), lease: LEASE_DEFAULT }
    }

    /// Sets the time in which [`Uniqueness::claim_all`] must claim its keys, and so for how long a client that dies
    /// meanwhile blocks them. The default is 10 s.
    #[must_use]
    pub fn lease(mut self, lease: Duration) -> Uniqueness {
        self.lease = lease;
        self
    }

    /// Creates the tables unless they exist.
    pub async fn create_tables(&self) -> Result<()> {
        let claims = "name text, value text, owner text, pending uuid, PRIMARY KEY ((name, value))";
        self.recipes.create_table(CLAIMS, claims).await?;
        self.recipes.create_table(DECISIONS, "id uuid PRIMARY KEY, state text").await
    }

    /// Gives a key to `owner` unless it has another owner.
    pub async fn claim(&self, key: &UniqueKey, owner: &str) -> Result<Claim> {
        self.take(key, owner, None, &mut self.recipes.waiting()).await
    }

    /// Gives up to 100 keys to `owner`, all or none, even if this client dies midway.
    pub async fn claim_all(&self, keys: &[UniqueKey], owner: &str) -> Result<Claim> {
        if keys.len() > KEYS_MAX {
            return Err(RecipeError::Invalid(format!("a claim may have {KEYS_MAX} keys, not {}", keys.len())));
        }

        let keys: Vec<UniqueKey> = BTreeSet::from_iter(keys.iter().cloned()).into_iter().collect();
        match keys.as_slice() {
            [] => return Ok(Claim::Granted),
            [key] => return self.claim(key, owner).await,
            _ => {}
        }

        let mut waiting = self.recipes.waiting();
        loop {
            if let Some(claim) = self.transact(&keys, owner, &mut waiting).await? {
                return Ok(claim);
            }
            if waiting.pause_for(String::new()).await.is_err() {
                return Err(RecipeError::Expired { what: format!("the claim of {} keys by {owner:?}", keys.len()) });
            }
        }
    }

    /// The owner of a key, by a linearizable read.
    pub async fn owner(&self, key: &UniqueKey) -> Result<Option<String>> {
        let select = self.recipes.client.select(self.recipes.table(CLAIMS));
        let select = select.key("name", key.constraint.as_str()).key("value", key.value.as_str());
        let mut waiting = self.recipes.waiting();

        loop {
            let Some(row) = self.recipes.read(select.clone()).await? else { return Ok(None) };
            let Some(id) = row.get("pending")? else { return Ok(row.get("owner")?) };
            if !self.settle(key, id).await? {
                return Ok(None);
            }
            waiting.pause_for(key.to_string()).await?;
        }
    }

    /// Frees a key if it belongs to `owner`.
    pub async fn release(&self, key: &UniqueKey, owner: &str) -> Result<()> {
        let delete = self.delete_claim(key).if_equal("owner", owner).if_equal("pending", None::<Uuid>);
        let mut waiting = self.recipes.waiting();
        loop {
            let result = self.recipes.decide(delete.clone()).await?;
            match found(&result, "pending")? {
                Some(id) if self.settle(key, id).await? => waiting.pause_for(key.to_string()).await?,
                _ => return Ok(()),
            }
        }
    }

    /// Claims one key, permanently or on behalf of the transaction `id`.
    async fn take(&self, key: &UniqueKey, owner: &str, id: Option<Uuid>, waiting: &mut Waiting) -> Result<Claim> {
        let insert = keyed(self.recipes.client.insert(self.recipes.table(CLAIMS)), key);
        let insert = insert.value("owner", owner).value("pending", id).if_not_exists();
        loop {
            let result = self.recipes.decide(insert.clone()).await?;
            if result.applied {
                return Ok(Claim::Granted);
            }
            match found::<Uuid>(&result, "pending")? {
                Some(other) if Some(other) != id => {
                    self.settle(key, other).await?;
                    waiting.pause_for(key.to_string()).await?;
                }
                _ => {
                    let found: String = found(&result, "owner")?.unwrap_or_default();
                    let is_ours = found == owner;
                    return Ok(if is_ours { Claim::Granted } else { Claim::Taken { key: key.clone(), owner: found } });
                }
            }
        }
    }

    /// Runs one transaction; `None` if its lease ended before the commit.
    async fn transact(&self, keys: &[UniqueKey], owner: &str, waiting: &mut Waiting) -> Result<Option<Claim>> {
        let id = self.open().await?;

        for (index, key) in keys.iter().enumerate() {
            match self.take(key, owner, Some(id), waiting).await {
                Ok(Claim::Granted) => {}
                refused => {
                    // If the rollback fails, other clients clean up.
                    let _ = self.roll_back(&keys[..=index], id).await;
                    return refused.map(Some);
                }
            }
        }

        let commit = self.update_decision(id).value("state", COMMITTED).if_equal("state", OPEN);
        let result = self.recipes.decide(commit).await?;
        if !result.applied && found::<String>(&result, "state")?.as_deref() != Some(COMMITTED) {
            self.roll_back(keys, id).await?;
            return Ok(None);
        }

        // The keys are granted. If this step fails, other clients finish the claims.
        let _ = self.finish(keys, id).await;
        Ok(Some(Claim::Granted))
    }

    /// Writes an open decision row. Each attempt has a new ID, so that a delayed one cannot reopen a transaction.
    async fn open(&self) -> Result<Uuid> {
        let ttl_s = ttl_s("a lease", self.lease)?;
        let attempt = || async move {
            let id = Uuid::new_v4();
            let open = self.update_decision(id).value("state", OPEN).ttl_s(ttl_s).if_equal("state", None::<String>);
            self.recipes.decide_once(open).await.map(|_| id)
        };
        self.recipes.persist(attempt).await
    }

    /// Undoes a transaction that has not committed.
    async fn roll_back(&self, keys: &[UniqueKey], id: Uuid) -> Result<()> {
        let _ = self.recipes.decide(self.delete_decision(id).if_equal("state", OPEN)).await?;
        for key in keys {
            let _ = self.recipes.decide(self.delete_claim(key).if_equal("pending", id)).await?;
        }
        Ok(())
    }

    async fn finish(&self, keys: &[UniqueKey], id: Uuid) -> Result<()> {
        for key in keys {
            let _ = self.recipes.decide(self.confirm_claim(key, id)).await?;
        }
        self.recipes.decide(self.delete_decision(id).if_equal("state", COMMITTED)).await.map(drop)
    }

    /// Confirms or deletes a pending claim; false if its transaction is still open.
    async fn settle(&self, key: &UniqueKey, id: Uuid) -> Result<bool> {
        let abort = self.recipes.decide(self.delete_decision(id).if_equal("state", None::<String>)).await?;
        let write = match found::<String>(&abort, "state")?.as_deref() {
            // The transaction was aborted, or has finished meanwhile. In the latter case the claim is not pending, and
            // the condition fails.
            None => self.delete_claim(key).if_equal("pending", id),
            Some(COMMITTED) => self.confirm_claim(key, id),
            Some(_) => return Ok(false),
        };
        self.recipes.decide(write).await.map(|_| true)
    }

    fn confirm_claim(&self, key: &UniqueKey, id: Uuid) -> ConditionalWrite {
        let update = keyed(self.recipes.client.update(self.recipes.table(CLAIMS)), key);
        update.value("pending", None::<Uuid>).if_equal("pending", id)
    }

    fn delete_claim(&self, key: &UniqueKey) -> Write {
        keyed(self.recipes.client.delete(self.recipes.table(CLAIMS)), key)
    }

    fn update_decision(&self, id: Uuid) -> Write {
        self.recipes.client.update(self.recipes.table(DECISIONS)).key("id", id)
    }

    fn delete_decision(&self, id: Uuid) -> Write {
        self.recipes.client.delete(self.recipes.table(DECISIONS)).key("id", id)
    }
}

fn keyed(write: Write, key: &UniqueKey) -> Write {
    write.key("name", key.constraint.as_str()).key("value", key.value.as_str())
}
