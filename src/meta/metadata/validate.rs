//! Validates schema definitions and bootstrap requests, independently of the current state.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_model::usertype::FIELDS_MAX;
use trefoil_model::{ColumnDefinition, ColumnKind, CreateTable, Durability, TTL_MAX_S, TableOptions, Type, UserType};

use super::entry::BootstrapRecord;
use super::refusal::{Reason, Refusal};
use super::schema::inert;
use crate::ring::{Owners, Ring};

/// The maximum number of keyspaces per cluster.
pub const KEYSPACES_MAX: usize = 1_000;
/// The maximum number of tables per cluster.
pub const TABLES_MAX: usize = 5_000;
/// The maximum number of user-defined types per cluster.
pub(super) const TYPES_MAX: usize = 1_000;
/// The maximum number of columns per table.
pub const COLUMNS_MAX: usize = 1_000;
/// Longest name of a table or a column, in characters.
pub const NAME_MAX_CHARS: usize = 192;
/// Longest name of a keyspace, in characters.
const KEYSPACE_NAME_MAX_CHARS: usize = 48;
/// Longest name of a cluster, a region or a zone, in characters.
const PLACE_NAME_MAX_CHARS: usize = 64;
/// Longest name of a role, in characters: the limit of a common name in a certificate.
const ROLE_NAME_MAX_CHARS: usize = 64;
/// Longest `host:port`, in bytes.
pub(super) const ADDRESS_MAX_BYTES: usize = 300;
/// The maximum number of members per cluster.
pub(super) const MEMBERS_MAX: usize = 1_000;
/// Longest comment of a table, in bytes.
const COMMENT_MAX_BYTES: usize = 4_096;

/// The characters that a name may contain, and their description for error messages.
struct Alphabet {
    allows: fn(char) -> bool,
    words: &'static str,
}

const IDENTIFIER: Alphabet =
    Alphabet { allows: |c| c.is_ascii_alphanumeric() || c == '_', words: "letters, digits and underscores" };
const PLACE: Alphabet = Alphabet {
    allows: |c| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.'),
    words: "letters, digits, underscores, hyphens and dots",
};
const ROLE: Alphabet = Alphabet {
    allows: |c| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.' | '@'),
    words: "letters, digits, underscores, hyphens, dots and at signs",
};
const ANYTHING: Alphabet = Alphabet { allows: |c| !c.is_control(), words: "characters other than control characters" };

fn name(kind: &str, name: &str, max: usize, alphabet: &Alphabet) -> Result<(), Refusal> {
    let chars = name.chars().count();
    if (1..=max).contains(&chars) && name.chars().all(alphabet.allows) {
        return Ok(());
    }

    let shown: String = name.chars().take(max).flat_map(char::escape_debug).collect();
    let fault = match name.chars().find(|c| !(alphabet.allows)(*c)) {
        Some(c) => format!("contains {c:?}"),
        None => format!("has length {chars}"),
    };
    let explanation = format!("a {kind} name must consist of 1 to {max} {}; this one {fault}", alphabet.words);
    Err(Refusal::new(Reason::BadName, format!("{kind} \"{shown}\""), explanation))
}

pub(super) fn is_identifier(text: &str) -> bool {
    text.chars().all(IDENTIFIER.allows)
}

pub(super) fn role_name(text: &str) -> Result<(), Refusal> {
    name("role", text, ROLE_NAME_MAX_CHARS, &ROLE)
}

pub(super) fn keyspace_name(text: &str) -> Result<(), Refusal> {
    name("keyspace", text, KEYSPACE_NAME_MAX_CHARS, &IDENTIFIER)
}

/// The replication of a new keyspace must be possible both before and after a running plan.
pub(super) fn replication(keyspace: &str, copies: &BTreeMap<String, u32>, ring: &Ring) -> Result<(), Refusal> {
    let checked = ring.layout().sides().try_for_each(|owners| replication_on(keyspace, copies, owners));
    checked.map_err(|mut refusal| {
        if ring.moving().is_some() {
            refusal.explanation += " (a plan is running, and the keyspace must fit the ring both before and after it)";
        }
        refusal
    })
}

/// Each region that is named must exist and have a zone for every copy.
pub(super) fn replication_on(keyspace: &str, copies: &BTreeMap<String, u32>, owners: &Owners) -> Result<(), Refusal> {
    let subject = format!("keyspace {keyspace}");
    for (region, &copies) in copies {
        let zones = owners.keys().filter(|zone| zone.region == *region).count() as u32;
        if zones == 0 {
            let mut known: Vec<&str> = owners.keys().map(|zone| zone.region.as_str()).collect();
            known.dedup();
            let explanation = format!("region \"{region}\" does not exist; this cluster has {}", known.join(", "));
            return Err(Refusal::new(Reason::UnknownRegion, subject, explanation));
        }
        if copies == 0 || copies > zones {
            let advice = if copies == 0 { "; omit a region that should hold no replicas" } else { "" };
            let explanation = format!(
                "replication factor {copies} in region {region} must be between 1 and the number of zones, {zones}, \
                 because each replica needs its own zone{advice}"
            );
            return Err(Refusal::new(Reason::BadCopies, subject, explanation));
        }
    }
    Ok(())
}

pub(super) fn table_name(text: &str) -> Result<(), Refusal> {
    name("table", text, NAME_MAX_CHARS, &IDENTIFIER)
}

pub(super) fn index_name(text: &str) -> Result<(), Refusal> {
    name("secondary index", text, NAME_MAX_CHARS, &ANYTHING)
}

pub(super) fn table(table: &CreateTable) -> Result<(), Refusal> {
    table_name(&table.name)?;
    let subject = format!("table {}.{}", table.keyspace, table.name);

    if !table.options.indexes.is_empty() {
        return Err(Refusal::new(Reason::BadOption, subject, "a new table cannot have indexes; use CREATE INDEX"));
    }
    if !table.options.views.is_empty() {
        return Err(Refusal::new(Reason::BadOption, subject, "a new table cannot have views; create them afterwards"));
    }

    columns(&subject, &table.columns)?;
    options_of(&subject, &table.columns, &table.options)
}

/// Checks that a table with these columns can have these options.
pub(super) fn options_of(subject: &str, columns: &[ColumnDefinition], own: &TableOptions) -> Result<(), Refusal> {
    options(subject.to_owned(), own)?;
    inert::check_size(subject, &own.inert)?;
    match columns.iter().find(|column| column.ty == Type::Counter && own.default_ttl_s > 0) {
        Some(counter) => {
            let explanation = format!("column {} is a counter, and counters cannot have a TTL", counter.name);
            Err(Refusal::new(Reason::BadOption, subject, explanation))
        }
        None => Ok(()),
    }
}

/// Refuses user-defined types of another keyspace. Types are dropped with their keyspace, so nothing outside it may use
/// them.
pub(super) fn own_types(subject: &str, keyspace: &str, ty: &Type) -> Result<(), Refusal> {
    let mut foreign = None;
    ty.any(&mut |part| match part {
        Type::User { definition, .. } if definition.keyspace != keyspace => {
            foreign = Some(definition.name.clone());
            true
        }
        _ => false,
    });

    foreign.map_or(Ok(()), |name| {
        let explanation =
            format!("type {name} belongs to another keyspace; only types of the same keyspace can be used");
        Err(Refusal::new(Reason::UnknownType, subject, explanation))
    })
}

/// Checks the name of a type, and the number, names and keyspaces of its fields. The field types are validated
/// elsewhere.
pub(super) fn user_type(subject: &str, definition: &UserType) -> Result<(), Refusal> {
    name("type", &definition.name, NAME_MAX_CHARS, &ANYTHING)?;
    let fields = definition.fields.len();
    if !(1..=FIELDS_MAX).contains(&fields) {
        let explanation = format!("has {fields} fields; a type must have 1 to {FIELDS_MAX}");
        return Err(Refusal::new(Reason::TooMany, subject, explanation));
    }

    let mut names = BTreeSet::new();
    for field in &definition.fields {
        name("field", &field.name, NAME_MAX_CHARS, &ANYTHING)?;
        if !names.insert(&field.name) {
            let explanation = format!("field {} is defined twice", field.name);
            return Err(Refusal::new(Reason::DuplicateColumn, subject, explanation));
        }
        own_types(subject, &definition.keyspace, &field.ty)?;
    }
    Ok(())
}

/// Checks that these columns form a valid table.
pub(super) fn columns(subject: &str, columns: &[ColumnDefinition]) -> Result<(), Refusal> {
    if columns.len() > COLUMNS_MAX {
        let explanation = format!("has {} columns; the limit is {COLUMNS_MAX}", columns.len());
        return Err(Refusal::new(Reason::TooMany, subject, explanation));
    }

    let mut names = BTreeSet::new();
    for column in columns {
        name("column", &column.name, NAME_MAX_CHARS, &ANYTHING)?;
        if !names.insert(&column.name) {
            let explanation = format!("column {} is defined twice", column.name);
            return Err(Refusal::new(Reason::DuplicateColumn, subject, explanation));
        }
        column_type(subject, column)?;
    }

    counters(subject, columns)?;
    key(subject, columns)
}

/// Checks that the non-key columns are all counters or include none: counters are written by adding to them, all other
/// columns by setting them.
fn counters(subject: &str, columns: &[ColumnDefinition]) -> Result<(), Refusal> {
    let others = || columns.iter().filter(|column| matches!(column.kind, ColumnKind::Static | ColumnKind::Regular));
    let counter = others().find(|column| column.ty == Type::Counter);
    let other = others().find(|column| column.ty != Type::Counter);
    match (counter, other) {
        (Some(counter), Some(other)) => {
            let explanation = format!(
                "column {} is a counter but column {} is not; in a counter table, all non-key columns must be counters",
                counter.name, other.name
            );
            Err(Refusal::new(Reason::BadType, subject, explanation))
        }
        _ => Ok(()),
    }
}

/// Checks that the column's type is valid, and allowed in a key if the column is part of one.
fn column_type(subject: &str, column: &ColumnDefinition) -> Result<(), Refusal> {
    let ColumnDefinition { name, ty, kind } = column;
    if let Some(why) = ty.refused() {
        let explanation = format!("column {name} cannot be of type {ty}: {why}");
        return Err(Refusal::new(Reason::BadType, subject, explanation));
    }

    let in_key = matches!(kind, ColumnKind::PartitionKey | ColumnKind::Clustering(_));
    if let Some(why) = ty.refused_in_key().filter(|_| in_key) {
        let explanation = format!("column {name} of type {ty} cannot be in a key: {why}");
        return Err(Refusal::new(Reason::KeyType, subject, explanation));
    }
    Ok(())
}

/// Checks the order of the columns: partition key, clustering columns, then the rest. A static column needs clustering
/// columns.
fn key(subject: &str, columns: &[ColumnDefinition]) -> Result<(), Refusal> {
    let rank = |column: &ColumnDefinition| match column.kind {
        ColumnKind::PartitionKey => 0,
        ColumnKind::Clustering(_) => 1,
        ColumnKind::Static | ColumnKind::Regular => 2,
    };
    let refuse = |explanation: String| Err(Refusal::new(Reason::BadKey, subject, explanation));

    if !columns.iter().any(|column| column.kind == ColumnKind::PartitionKey) {
        return refuse("no partition key; list its columns in PRIMARY KEY ((...), ...)".into());
    }
    if !columns.is_sorted_by_key(rank) {
        return refuse("columns must be in this order: partition key, clustering columns, other columns".into());
    }

    let static_column = columns.iter().find(|column| column.kind == ColumnKind::Static);
    let clustered = columns.iter().any(|column| matches!(column.kind, ColumnKind::Clustering(_)));
    match static_column {
        Some(column) if !clustered => {
            refuse(format!("column {} is static, but static columns require clustering columns", column.name))
        }
        _ => Ok(()),
    }
}

fn options(subject: String, options: &TableOptions) -> Result<(), Refusal> {
    if options.default_ttl_s > TTL_MAX_S {
        let explanation = format!("default_time_to_live is {} s; the limit is {TTL_MAX_S} s", options.default_ttl_s);
        return Err(Refusal::new(Reason::BadOption, subject, explanation));
    }
    if options.changes_kept_s() > 0 && options.durability == Durability::Periodic {
        let explanation = "a change stream needs durability = 'commit', because a power loss could undo a 'periodic' \
                           write that a consumer has seen; set that, or changes_kept_s = 0";
        return Err(Refusal::new(Reason::BadOption, subject, explanation));
    }
    if options.comment.len() > COMMENT_MAX_BYTES {
        let explanation = format!("the comment has {} bytes; the limit is {COMMENT_MAX_BYTES}", options.comment.len());
        return Err(Refusal::new(Reason::BadOption, subject, explanation));
    }
    Ok(())
}

pub(super) fn bootstrap(bootstrap: &BootstrapRecord) -> Result<(), Refusal> {
    name("cluster", &bootstrap.name, PLACE_NAME_MAX_CHARS, &PLACE)?;
    let bad = |subject: &str, explanation: &str| Err(Refusal::new(Reason::BadMembers, subject, explanation));
    if bootstrap.members.is_empty() || bootstrap.members.len() > MEMBERS_MAX {
        let explanation =
            format!("a new cluster must have 1 to {MEMBERS_MAX} members, not {}", bootstrap.members.len());
        return bad(&format!("cluster {}", bootstrap.name), &explanation);
    }

    let mut addresses = BTreeSet::new();
    for member in &bootstrap.members {
        self::member(member)?;
        for address in [&member.peer_address, &member.client_address] {
            if !addresses.insert(address) {
                return bad(&format!("member {}", member.peer_address), &format!("address {address} is listed twice"));
            }
        }
    }
    Ok(())
}

/// Checks the names and addresses of one node.
pub(super) fn member(member: &super::Member) -> Result<(), Refusal> {
    name("region", &member.zone.region, PLACE_NAME_MAX_CHARS, &PLACE)?;
    name("zone", &member.zone.name, PLACE_NAME_MAX_CHARS, &PLACE)?;
    if [&member.peer_address, &member.client_address].iter().all(|text| (1..=ADDRESS_MAX_BYTES).contains(&text.len())) {
        return Ok(());
    }
    let explanation = format!("an address must be 1 to {ADDRESS_MAX_BYTES} bytes long");
    Err(Refusal::new(Reason::BadMembers, format!("member {}", member.peer_address), explanation))
}
