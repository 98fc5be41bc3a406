//! Declared secondary indexes. A declaration is part of the schema; each node derives the index from its own data.

use std::collections::BTreeMap;

use super::{ColumnId, ColumnKind, Table, Type};

/// A SASI index is a storage-attached index whose option of this name is [`SASI_CLASS`].
pub const CLASS_OPTION: &str = "class_name";
/// The class name of a SASI index.
pub const SASI_CLASS: &str = "org.apache.cassandra.index.sasi.SASIIndex";

/// An index of a table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Index {
    /// Its name, unique in the keyspace.
    pub name: String,
    /// The indexed column, which cannot be dropped while the index exists.
    pub column: ColumnId,
    /// The indexed part of the column.
    pub target: IndexTarget,
    /// How the index was declared.
    pub kind: IndexKind,
    /// `WITH OPTIONS`, of a storage-attached index. Those of a SASI index include its `class_name`.
    pub options: BTreeMap<String, String>,
}

impl Index {
    /// The option that keeps the class after `USING` as it was written, because tools compare it.
    pub const SPELLING: &str = "using";
    /// The option that says how vectors are searched. An index without it scans.
    pub const SEARCH: &str = "search";
    /// Its value for a search over codes, which new indexes get by default.
    pub const EXACT: &str = "exact";

    /// Whether it is an SAI index on a regular column with vectors of floats.
    pub fn can_have_codes(&self, table: &Table) -> bool {
        let column = table.column_by_id(self.column).filter(|column| column.kind == ColumnKind::Regular);
        self.kind == IndexKind::StorageAttached
            && !self.is_sasi()
            && column.is_some_and(|it| matches!(&it.ty, Type::Vector { element, .. } if **element == Type::Float))
    }

    /// Whether it stores the codes of vectors.
    pub fn has_codes(&self, table: &Table) -> bool {
        self.has_option(Index::SEARCH, Index::EXACT) && self.can_have_codes(table)
    }

    /// Whether it was declared with the class of SASI.
    pub fn is_sasi(&self) -> bool {
        self.options.contains_key(CLASS_OPTION)
    }

    /// Whether an option is set to `value`, in any case.
    pub fn has_option(&self, name: &str, value: &str) -> bool {
        self.options.get(name).is_some_and(|set| set.eq_ignore_ascii_case(value))
    }

    /// The class of a SASI index's analyzer, without its package and in lower case, unless `analyzed` turns it off.
    pub fn analyzer_class(&self) -> Option<String> {
        let is_analyzed = !self.options.contains_key("analyzed") || self.has_option("analyzed", "true");
        let class = self.options.get("analyzer_class").filter(|_| is_analyzed)?;
        class.rsplit('.').next().map(str::to_ascii_lowercase)
    }
}

/// The indexed part of a column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IndexTarget {
    /// The value of a column that is not a collection. In a statement it also stands for [`IndexTarget::Values`].
    Column,
    /// `KEYS(map)`
    Keys,
    /// `VALUES(collection)`
    Values,
    /// `ENTRIES(map)`
    Entries,
    /// `FULL(frozen collection)`
    Full,
}

impl IndexTarget {
    /// The word before the column's name in CQL; `None` for a plain column.
    pub fn word(self) -> Option<&'static str> {
        match self {
            IndexTarget::Column => None,
            IndexTarget::Keys => Some("keys"),
            IndexTarget::Values => Some("values"),
            IndexTarget::Entries => Some("entries"),
            IndexTarget::Full => Some("full"),
        }
    }
}

/// How an index was declared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IndexKind {
    /// Without `USING`.
    Plain,
    /// ScyllaDB's local index: `ON table ((partition key), column)`.
    Local,
    /// `USING 'sai'`, or the class of SASI.
    StorageAttached,
}

/// Declares an index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateIndex {
    /// The keyspace's name.
    pub keyspace: String,
    /// The table's name.
    pub table: String,
    /// The index's name; by default `TABLE_COLUMN_idx`.
    pub name: Option<String>,
    /// The column's name.
    pub column: String,
    /// See [`Index::target`].
    pub target: IndexTarget,
    /// See [`Index::kind`].
    pub kind: IndexKind,
    /// See [`Index::options`].
    pub options: BTreeMap<String, String>,
    /// Do nothing if an index with this name or this definition exists.
    pub if_not_exists: bool,
}

impl CreateIndex {
    /// See [`Index::is_sasi`].
    pub fn is_sasi(&self) -> bool {
        self.options.contains_key(CLASS_OPTION)
    }
}

/// Drops an index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DropIndex {
    /// The keyspace's name.
    pub keyspace: String,
    /// The index's name.
    pub name: String,
    /// Do nothing if it does not exist.
    pub if_exists: bool,
}
