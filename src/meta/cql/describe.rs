//! Prints a schema as statements that parse back to the same schema.

use std::collections::BTreeMap;

use trefoil_model::inert::{COMPACTION, asked_factors};
use trefoil_model::{
    CLASS_OPTION, Column, ColumnKind, CompactionOptions, Durability, Index, IndexKind, InertOptions, InertValue,
    Keyspace, Order, PurgeBy, Table, Timestamps, Type, UserType,
};

use super::classes::without_classes;
use super::constants::number_length;
use super::lexer::is_plain_name;
use super::types::is_type_word;
use super::view::describe_view;

/// The statements that create `keyspace` with its `inert` options, and the `types` and `tables` in it.
pub fn describe<'a>(
    keyspace: &Keyspace,
    inert: &InertOptions,
    types: impl IntoIterator<Item = &'a UserType>,
    tables: impl IntoIterator<Item = &'a Table>,
) -> String {
    let mut options = Vec::new();
    if !keyspace.replication.is_empty() {
        // Only with a class may a factor exceed the number of zones.
        let asked = asked_factors(inert);
        let class = if asked.is_empty() { "" } else { "'class': 'NetworkTopologyStrategy', " };

        let factors = keyspace.replication.iter().map(|(region, copies)| (region, asked.get(region).unwrap_or(copies)));
        let regions = factors.map(|(region, copies)| format!("{}: {copies}", quoted(region)));
        options.push(format!("replication = {{{class}{}}}", regions.collect::<Vec<_>>().join(", ")));
    }
    options.extend(without_classes(inert).iter().map(inert_option));

    let with = if options.is_empty() { "" } else { " WITH " };
    let mut text = format!("CREATE KEYSPACE {}{with}{};\n", name(&keyspace.name), options.join(" AND "));

    for definition in made_before_used(types.into_iter().collect()) {
        text += "\n";
        text += &describe_type(definition);
    }
    for table in tables {
        text += "\n";
        text += &describe_table(&keyspace.name, table);
    }
    text
}

/// The statements that create `table` in the named keyspace, preceded by the user-defined types that it uses.
pub fn describe_with_types(keyspace: &str, table: &Table) -> String {
    let mut types: Vec<UserType> = Vec::new();
    for column in &table.columns {
        column.ty.any(&mut |ty| {
            if let Type::User { definition, .. } = ty
                && !types.iter().any(|known| known.name == definition.name)
            {
                types.push(UserType::clone(definition));
            }
            false
        });
    }

    let types = made_before_used(types.iter().collect());
    let types = types.into_iter().map(|definition| describe_type(definition) + "\n");
    types.collect::<String>() + &describe_table(keyspace, table)
}

/// Orders types so that each follows the types that it uses.
pub fn made_before_used(mut types: Vec<&UserType>) -> Vec<&UserType> {
    let mut ordered: Vec<&UserType> = Vec::with_capacity(types.len());
    while !types.is_empty() {
        let waiting: Vec<&str> = types.iter().map(|definition| definition.name.as_str()).collect();
        let is_waiting =
            |ty: &Type| matches!(ty, Type::User { definition, .. } if waiting.contains(&definition.name.as_str()));
        let waits =
            |definition: &&UserType| definition.fields.iter().any(|field| field.ty.any(&mut |ty| is_waiting(ty)));
        let (later, now): (Vec<&UserType>, Vec<&UserType>) = types.iter().copied().partition(waits);

        // Types cannot be cyclic. If they are anyway, all remaining ones are still printed.
        types = if now.is_empty() { Vec::new() } else { later.clone() };
        ordered.extend(if now.is_empty() { later } else { now });
    }
    ordered
}

fn describe_type(definition: &UserType) -> String {
    let mut text = format!("CREATE TYPE {}.{} (\n", name(&definition.keyspace), type_name(&definition.name));
    let fields = definition.fields.iter().map(|field| format!("    {} {}", name(&field.name), type_words(&field.ty)));
    text += &fields.collect::<Vec<_>>().join(",\n");
    text += "\n);\n";
    text
}

/// The statements that create `table` in the named keyspace, with its indexes and views.
fn describe_table(keyspace: &str, table: &Table) -> String {
    let mut text = format!("CREATE TABLE {}.{} (\n", name(keyspace), name(&table.name));
    for column in &table.columns {
        let suffix = if column.kind == ColumnKind::Static { " STATIC" } else { "" };
        text += &format!("    {} {}{suffix},\n", name(&column.name), type_words(&column.ty));
    }

    let partition = table.partition_key().map(|column| name(&column.name)).collect::<Vec<_>>().join(", ");
    let clustering: Vec<(&Column, Order)> = table.clustering().collect();
    text += &format!("    PRIMARY KEY (({partition})");
    for (column, _) in &clustering {
        text += &format!(", {}", name(&column.name));
    }
    text += ")\n)";

    let options = options_of(table, &clustering);
    for (at, option) in options.iter().enumerate() {
        text += &format!("{}{option}", if at == 0 { " WITH " } else { "\n    AND " });
    }
    text += ";\n";

    for index in &table.options.indexes {
        text += &format!("\n{};\n", describe_index(keyspace, table, &partition, index));
    }
    for view in &table.options.views {
        text += &format!("\n{}\n", describe_view(keyspace, &table.name, view));
    }
    text
}

fn describe_index(keyspace: &str, table: &Table, partition: &str, index: &Index) -> String {
    let column = table.column_by_id(index.column).map(|column| name(&column.name)).unwrap_or_default();
    let target = index.target.word().map_or(column.clone(), |word| format!("{word}({column})"));
    let head = format!("INDEX {} ON {}.{}", name(&index.name), name(keyspace), name(&table.name));
    match index.kind {
        IndexKind::Plain => format!("CREATE {head} ({target})"),
        IndexKind::Local => format!("CREATE {head} (({partition}), {target})"),
        IndexKind::StorageAttached => format!("CREATE CUSTOM {head} ({target}) {}", index_class(index)),
    }
}

/// The clauses `USING` and `WITH OPTIONS` of a storage-attached or SASI index.
pub fn index_class(index: &Index) -> String {
    let mut options = index.options.clone();
    // Exact search is the default, and Cassandra would refuse the option.
    options.retain(|key, value| key != Index::SEARCH || value.as_str() != Index::EXACT);
    let class = options.remove(Index::SPELLING).or(options.remove(CLASS_OPTION));
    let using = format!("USING {}", quoted(class.as_deref().unwrap_or("sai")));
    if options.is_empty() { using } else { format!("{using} WITH OPTIONS = {}", map(&options)) }
}

/// The options to print. Lateness and durability are always included, because they matter and their defaults may
/// change.
fn options_of(table: &Table, clustering: &[(&Column, Order)]) -> Vec<String> {
    let mut options = Vec::new();
    if clustering.iter().any(|(_, order)| *order == Order::Descending) {
        let orders = clustering.iter().map(|(column, order)| match order {
            Order::Ascending => format!("{} ASC", name(&column.name)),
            Order::Descending => format!("{} DESC", name(&column.name)),
        });
        options.push(format!("CLUSTERING ORDER BY ({})", orders.collect::<Vec<_>>().join(", ")));
    }

    if !table.options.comment.is_empty() {
        options.push(format!("comment = {}", quoted(&table.options.comment)));
    }
    if table.options.default_ttl_s > 0 {
        options.push(format!("default_time_to_live = {}", table.options.default_ttl_s));
    }
    options.push(format!("lateness = {}", table.options.lateness_s));
    if table.options.timestamps == Timestamps::Any {
        options.push("timestamps = 'any'".to_owned());
    }
    if table.options.purge_by != PurgeBy::default() {
        options.push(format!("purge_by = {}", quoted(table.options.purge_by.word())));
    }

    let durability = match table.options.durability {
        Durability::Commit => "commit",
        Durability::Periodic => "periodic",
    };
    options.push(format!("durability = '{durability}'"));

    let mut compaction = match without_classes(&table.options.inert).remove(COMPACTION) {
        Some(InertValue::Map(inert)) => inert,
        _ => BTreeMap::new(),
    };
    if table.options.compaction != CompactionOptions::default() || !compaction.is_empty() {
        compaction.extend(table.options.compaction.to_map());
        options.push(format!("{COMPACTION} = {}", map(&compaction)));
    }

    options.extend(table.options.inert.iter().filter(|(option, _)| *option != COMPACTION).map(inert_option));
    options
}

/// `name = value`
pub fn inert_option((option, value): (&String, &InertValue)) -> String {
    let is_bare = |text: &str| text == "true" || text == "false" || number_length(text) == Some(text.len());
    let value = match value {
        InertValue::Scalar(text) if is_bare(text) => text.clone(),
        InertValue::Scalar(text) => quoted(text),
        InertValue::Map(entries) => map(entries),
    };
    format!("{} = {value}", name(option))
}

/// A map literal of strings.
pub fn map(entries: &BTreeMap<String, String>) -> String {
    let entries = entries.iter().map(|(key, value)| format!("{}: {}", quoted(key), quoted(value)));
    format!("{{{}}}", entries.collect::<Vec<_>>().join(", "))
}

/// The spelling of a type that parses back to it. Types of other keyspaces cannot be used, so names are not qualified.
pub(super) fn type_words(ty: &Type) -> String {
    let words = match ty {
        Type::User { definition, .. } => type_name(&definition.name),
        Type::Vector { element, dimension } => format!("vector<{}, {dimension}>", type_words(element)),
        scalar if scalar.parts().is_empty() => scalar.word().to_owned(),
        composite => {
            let parts = composite.parts().into_iter().map(type_words).collect::<Vec<_>>().join(", ");
            format!("{}<{parts}>", composite.word())
        }
    };

    match ty {
        Type::List { frozen: true, .. }
        | Type::Set { frozen: true, .. }
        | Type::Map { frozen: true, .. }
        | Type::User { frozen: true, .. } => format!("frozen<{words}>"),
        _ => words,
    }
}

/// The name of a user-defined type, which is also quoted if it would be mistaken for a built-in type.
pub fn type_name(text: &str) -> String {
    // Cassandra reads these as the names of columns, but not of types.
    const FUTURE_TYPES: [&str; 6] = ["bitstring", "byte", "complex", "enum", "interval", "macaddr"];
    const SELECTOR_WORDS: [&str; 7] = ["cast", "count", "distinct", "json", "maxwritetime", "ttl", "writetime"];
    let is_taken = is_type_word(text) || FUTURE_TYPES.contains(&text) || SELECTOR_WORDS.contains(&text);
    if is_taken { format!("\"{text}\"") } else { name(text) }
}

/// The spelling of a name that parses back to it: in quotes if necessary.
pub fn name(name: &str) -> String {
    if is_plain_name(name) { name.to_owned() } else { format!("\"{}\"", name.replace('"', "\"\"")) }
}

/// `text` as a string literal.
pub fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}
