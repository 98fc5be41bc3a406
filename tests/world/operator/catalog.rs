//! The operator's notes: which tables exist, and what can be undone or restored. The ledger knows their contents.

use std::cell::RefCell;
use std::collections::BTreeSet;

use tokio::sync::{Mutex, MutexGuard};

use crate::ledger::{CommandId, now_us};
use crate::tables::Table;

pub struct Catalog {
    /// A strand locks a table for as long as it changes it.
    pub tables: Vec<Mutex<Entry>>,
    /// Held during an undo, because the event log does not say which table an undo belongs to.
    pub undoing: Mutex<()>,
    pub notes: RefCell<Notes>,
    /// Every table that was restored beside its original.
    pub copies: RefCell<Vec<String>>,
    pub lost_clusters: RefCell<Vec<String>>,
}

/// These concern one generation of the cluster.
#[derive(Default)]
pub struct Notes {
    pub cluster_id: String,
    /// When its tables had been created or restored.
    pub ready_us: i64,
    pub backups: Vec<Backup>,
    /// When the last DROP KEYSPACE began.
    pub keyspace_dropped_us: i64,
    /// The IDs of loads and of removed tables that have been attributed to a command.
    pub known_ids: BTreeSet<String>,
}

pub struct Entry {
    pub table: Table,
    /// `None` while it is dropped.
    pub exists_since_us: Option<i64>,
    /// Those that have not been undone, oldest first.
    pub removals: Vec<Mark>,
    pub rewinds: Vec<Mark>,
}

/// A command that can be undone.
#[derive(Clone)]
pub struct Mark {
    /// Of its event or rewind.
    pub id: String,
    pub command: CommandId,
    pub began_us: i64,
    /// All that it changed.
    pub tables: Vec<String>,
}

#[derive(Clone)]
pub struct Backup {
    pub id: String,
    pub cut_us: i64,
}

pub type Locked<'a> = MutexGuard<'a, Entry>;

impl Catalog {
    pub fn new(tables: Vec<Table>) -> Catalog {
        let entry = |table| Entry { table, exists_since_us: None, removals: Vec::new(), rewinds: Vec::new() };
        Catalog {
            tables: tables.into_iter().map(entry).map(Mutex::new).collect(),
            undoing: Mutex::default(),
            notes: RefCell::default(),
            copies: RefCell::default(),
            lost_clusters: RefCell::default(),
        }
    }

    /// The tables that no strand is changing.
    pub fn lock_idle(&self) -> Vec<Locked<'_>> {
        self.tables.iter().filter_map(|entry| entry.try_lock().ok()).collect()
    }

    pub async fn lock_all(&self) -> Vec<Locked<'_>> {
        let mut all = Vec::new();
        for entry in &self.tables {
            all.push(entry.lock().await);
        }
        all
    }

    /// Whether this ID is seen for the first time.
    pub fn attribute(&self, id: &str) -> bool {
        self.notes.borrow_mut().known_ids.insert(id.to_owned())
    }
}

impl Entry {
    pub fn name(&self) -> String {
        self.table.name.clone()
    }

    pub fn exists(&self) -> bool {
        self.exists_since_us.is_some()
    }

    pub fn appear(&mut self) {
        self.exists_since_us.get_or_insert_with(now_us);
    }
}
