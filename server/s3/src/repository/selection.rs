//! Selects the base backup for a restore: the newest one that contains the requested data.
//!
//! A backup's scope (everything, a keyspace or a table) is given by ID, but users ask by name. Only the logs after some
//! backup show which ID a name had at a given time. The newest backup is therefore examined first, and an older one if
//! its scope does not match.

use trefoil::backup::{IndexEntry, Scope};
use trefoil::metadata::ClusterState;
use trefoil::model::Stamp;
use uuid::Uuid;

use super::point_in_time::{Reached, refused};
use super::{Moment, Repository, layout};
use crate::{Class, Error, Result};

/// What is asked for, as it was called at the time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Wanted {
    /// Everything.
    All,
    /// The keyspace of this name.
    Keyspace(String),
    /// A table, by the name of its keyspace and its own.
    Table(String, String),
}

/// As of when it is asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum When {
    /// Everything stamped so or before.
    At(Stamp),
    /// The cut of the backup that it begins with.
    Cut,
    /// The last moment that enough of the logs reach.
    Latest,
}

impl Wanted {
    /// What it was in that state, if there was such a thing.
    fn scope(&self, state: &ClusterState) -> Option<Scope> {
        match self {
            Wanted::All => Some(Scope::All),
            Wanted::Keyspace(name) => state.keyspace_named(name).map(|keyspace| Scope::Keyspace(keyspace.id)),
            Wanted::Table(keyspace, name) => state.table_named(keyspace, name).map(|table| Scope::Table(table.id)),
        }
    }

    /// Whether a backup of that may hold it, whatever its id is.
    fn may_be_in(&self, scope: Scope) -> bool {
        match self {
            Wanted::All => scope == Scope::All,
            Wanted::Keyspace(_) => !matches!(scope, Scope::Table(_)),
            Wanted::Table(..) => true,
        }
    }
}

impl Repository {
    /// What `wanted` is brought back from as of then: `backup` if one is named, else the newest that holds it. If there was no such
    /// thing then, the moment says so by its state.
    pub async fn moment_of(&self, wanted: &Wanted, when: When, backup: Option<Uuid>) -> Result<Moment> {
        let base = self.base(wanted, when, backup).await?;
        if when != When::Latest {
            return self.complete_moment(base).await;
        }
        // Names may have meant something else then.
        self.complete_moment(self.base(wanted, When::At(base.latest()), backup).await?).await
    }

    /// The backup to begin with, and the logs behind it.
    async fn base(&self, wanted: &Wanted, when: When, backup: Option<Uuid>) -> Result<Reached> {
        let at = match when {
            When::At(at) => Some(at),
            When::Cut => None,
            When::Latest => Some(Stamp(i64::MAX)),
        };
        if let Some(backup) = backup {
            let reached = self.reach(backup, at).await?;
            return match wanted.scope(&reached.state) {
                Some(scope) if !reached.manifest.scope.covers(scope, &reached.state) => Err(refused(
                    backup,
                    "this backup does not contain the requested data; see `trefoil backup list`".to_owned(),
                )),
                _ => Ok(reached),
            };
        }
        let index = self.index().await?;
        let mut older = index.entries.iter().rev().filter(|entry| at.is_none_or(|at| entry.cut <= at));
        let mut next = older.find(|entry| wanted.may_be_in(entry.scope));
        while let Some(entry) = next {
            let reached = self.reach(entry.backup, at).await?;
            match wanted.scope(&reached.state) {
                Some(scope) if !entry.scope.covers(scope, &reached.state) => {
                    next = older.find(|entry| entry.scope.covers(scope, &reached.state));
                }
                _ => return Ok(reached),
            }
        }
        Err(none_holds(wanted, at, &index.entries))
    }
}

fn none_holds(wanted: &Wanted, at: Option<Stamp>, entries: &[IndexEntry]) -> Error {
    let oldest = entries.iter().find(|entry| wanted.may_be_in(entry.scope)).map(|entry| entry.cut);
    let reason = match (oldest, at) {
        (Some(cut), Some(at)) if cut > at => {
            format!("no backup was taken at or before {at}; the oldest is from {cut}")
        }
        _ => "no complete backup contains the requested data; see `trefoil backup list`".to_owned(),
    };
    Error::new(Class::Invalid, "read", layout::INDEX, reason)
}
