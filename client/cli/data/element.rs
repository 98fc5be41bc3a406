//! `trefoil element`: individual elements of non-frozen collections and user-defined types.

use clap::{Args, Subcommand};
use serde_json::{Value as Json, json};
use trefoil_driver::{Client, ElementMetadata, Write, path_type};
use trefoil_model::value::compare_numerically;
use trefoil_model::{Column, ColumnKind, Type, Value};

use crate::args::table_name::TableName;
use crate::connection::global::Global;
use crate::terminal::error::{Error, Result};
use crate::terminal::fault::Fault;
use crate::terminal::output;
use crate::terminal::report::Report;
use crate::values::json as rows;
use crate::values::row::place_of;

/// Subcommands of `trefoil element`.
#[derive(Debug, Subcommand)]
#[command(after_help = "\
These commands work on non-frozen lists, sets, maps and user-defined types, without
replacing the other elements. ELEMENT is a map key, a field name, a set element, or the ID of a list
element, as `element get` prints it but without quotes.

Examples:
  echo 'CREATE TABLE IF NOT EXISTS demo.users (id int PRIMARY KEY, phones map<text, text>, tags set<int>);' \\
    | trefoil schema apply -
  trefoil element put demo.users '{\"id\": 1}' phones home '\"555-1234\"' --ttl 3600
  trefoil element append demo.users '{\"id\": 1}' tags '[3, 4]'
  trefoil element remove demo.users '{\"id\": 1}' tags '[3]'
  trefoil element get demo.users '{\"id\": 1}' phones")]
pub enum ElementCommand {
    /// Print each element of a column as JSON, with its timestamp and time to live
    Get(Get),
    /// Set a map entry, a field of a user-defined type, or a list element
    Put(Put),
    /// Delete one element
    Delete(Delete),
    /// Append to a list, or add to a set or map
    Append(Several),
    /// Prepend to a list
    Prepend(Several),
    /// Remove set elements or map keys, given as a JSON array
    Remove(Several),
}

/// Which column of which row.
#[derive(Debug, Args)]
pub struct Target {
    /// The table
    #[arg(value_name = "KS.TABLE")]
    table: TableName,
    /// The full primary key, or only the partition key for a static column
    #[arg(value_name = "JSON-KEY", value_parser = rows::object)]
    key: String,
    /// The column
    #[arg(value_name = "COLUMN")]
    column: String,
}

/// Reads elements.
#[derive(Debug, Args)]
pub struct Get {
    #[command(flatten)]
    target: Target,
    /// Only this map key, field name, set element or list element ID
    #[arg(value_name = "ELEMENT", allow_negative_numbers = true)]
    element: Option<String>,
}

/// Sets an element.
#[derive(Debug, Args)]
pub struct Put {
    #[command(flatten)]
    target: Target,
    /// The map key, field name, set element or list element ID, without quotes
    #[arg(value_name = "ELEMENT", allow_negative_numbers = true)]
    element: String,
    /// The new value; null deletes the element
    #[arg(value_name = "JSON", value_parser = parsed, allow_negative_numbers = true)]
    value: Json,
    /// Time to live of the element; 0 means no expiry
    #[arg(long, value_name = "SECONDS")]
    ttl: Option<u32>,
}

/// Deletes an element.
#[derive(Debug, Args)]
pub struct Delete {
    #[command(flatten)]
    target: Target,
    /// The map key, field name, set element or list element ID, without quotes
    #[arg(value_name = "ELEMENT", allow_negative_numbers = true)]
    element: String,
}

/// Adds or removes several elements.
#[derive(Debug, Args)]
pub struct Several {
    #[command(flatten)]
    target: Target,
    /// The elements, in the JSON form of the column; for `remove`, always an array
    #[arg(value_name = "JSON", value_parser = parsed, allow_negative_numbers = true)]
    elements: Json,
    /// Time to live of the added elements; 0 means no expiry
    #[arg(long, value_name = "SECONDS")]
    ttl: Option<u32>,
}

fn parsed(text: &str) -> std::result::Result<Json, String> {
    rows::parse(text)
}

impl ElementCommand {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        let client = global.connect().await?;
        let (write, ttl) = match self {
            ElementCommand::Get(get) => return get.run(&client).await,
            ElementCommand::Put(put) => {
                let (write, column) = put.target.update(&client).await?;
                let value = read(&put.value, &element_type(&column, &put.element)?, &column)?;
                (write.set_element(&column.name, path(&put.element, &column)?, value), put.ttl)
            }
            ElementCommand::Delete(delete) => {
                let (write, column) = delete.target.update(&client).await?;
                (write.delete_element(&column.name, path(&delete.element, &column)?), None)
            }
            ElementCommand::Append(several) => {
                let (write, column, elements) = several.read(&client, Type::clone).await?;
                (write.append(&column.name, elements), several.ttl)
            }
            ElementCommand::Prepend(several) => {
                let (write, column, elements) = several.read(&client, Type::clone).await?;
                (write.prepend(&column.name, elements), several.ttl)
            }
            ElementCommand::Remove(several) => {
                let (write, column, elements) = several.read(&client, keys_type).await?;
                (write.remove(&column.name, elements), None)
            }
        };

        let write = match ttl {
            Some(ttl_s) => write.ttl_s(ttl_s),
            None => write,
        };
        let result = write.send().await?;
        Report::default().warn(&result.warnings);
        if global.json {
            output::line(&json!({ "timestamp_us": result.timestamp_us }).to_string())?;
        }
        Ok(())
    }
}

impl Target {
    /// Starts an update of the row, and returns it with the column.
    async fn update(&self, client: &Client) -> Result<(Write, Column)> {
        let name = self.table.to_string();
        let view = client.table(&name).await?;
        let column = view.table.columns[place_of(&view.table, &self.column)?].clone();
        check(&column)?;

        let key = rows::read_key(&self.key, &view.table)?;
        let mut write = client.update(&name);
        for (column, value) in view.table.partition_key().zip(key.partition) {
            write = write.key(&column.name, value);
        }
        for ((column, _), value) in view.table.clustering().zip(key.clustering) {
            write = write.key(&column.name, value);
        }
        Ok((write, column))
    }
}

impl Several {
    /// Starts the write, and returns it with the column and the parsed elements. `ty` maps the column's type to that of
    /// the elements.
    async fn read(&self, client: &Client, ty: fn(&Type) -> Type) -> Result<(Write, Column, Value)> {
        let (write, column) = self.target.update(client).await?;
        let elements = read(&self.elements, &ty(&column.ty), &column)?;
        let elements = elements.ok_or_else(|| Fault::of(&column.name, "expected elements, found null"))?;
        Ok((write, column, elements))
    }
}

impl Get {
    async fn run(self, client: &Client) -> Result<()> {
        let name = self.target.table.to_string();
        let view = client.table(&name).await?;
        let column = &view.table.columns[place_of(&view.table, &self.target.column)?];
        check(column)?;
        let wanted = self.element.map(|element| path(&element, column)).transpose()?;

        let key = rows::read_key(&self.target.key, &view.table)?;
        if column.kind == ColumnKind::Regular && key.clustering.len() < view.table.clustering().count() {
            return Err(Fault::of(&column.name, "not a static column, so the full primary key is required").into());
        }

        let mut select = client.select(&name).columns([&column.name]).with_elements().limit(1);
        for (column, value) in view.table.partition_key().zip(key.partition) {
            select = select.key(&column.name, value);
        }
        for ((column, _), value) in view.table.clustering().zip(key.clustering) {
            select = select.key(&column.name, value);
        }

        let Some(row) = select.one().await? else { return Ok(()) };
        let value = row.get::<Option<Value>>(&column.name)?;
        for line in lines(&row.elements(&column.name)?, value.as_ref(), &column.ty, wanted.as_ref()) {
            output::line(&line)?;
        }
        Ok(())
    }
}

/// A JSON line for each element, with its name, its value (except in a set), its timestamp and its TTL.
fn lines(elements: &[ElementMetadata], value: Option<&Value>, ty: &Type, wanted: Option<&Value>) -> Vec<String> {
    let shown = |(at, element): (usize, &ElementMetadata)| {
        if wanted.is_some_and(|wanted| !is_same_element(ty, wanted, &element.path)) {
            return None;
        }

        let mut line = String::from("{\"element\":");
        rows::print_value(&element.path, &path_type(ty), &mut line);
        if let Some((value, ty)) = value.and_then(|value| part(value, ty, at, &element.path)) {
            line.push_str(",\"value\":");
            rows::print_value(value, ty, &mut line);
        }

        let cell = &element.cell;
        let number = |number: Option<i64>| number.map_or_else(|| "null".to_owned(), |number| number.to_string());
        line.push_str(&format!(
            ",\"timestamp_us\":{},\"ttl_s\":{},\"expires_at_s\":{}}}",
            cell.timestamp_us,
            number(cell.ttl_s.map(i64::from)),
            number(cell.expires_at_s)
        ));
        Some(line)
    };
    elements.iter().enumerate().filter_map(shown).collect()
}

/// Whether two names stand for one element of a column of type `ty`. Decimals compare by number.
fn is_same_element(ty: &Type, left: &Value, right: &Value) -> bool {
    let ty = path_type(ty);
    match (left.encode(&ty), right.encode(&ty)) {
        (Ok(left), Ok(right)) => compare_numerically(&ty, &left, &right).is_eq(),
        _ => left == right,
    }
}

/// The value and type of the element at index `at`, whose name is `path`. `None` for a set, whose elements have no
/// value.
fn part<'a>(value: &'a Value, ty: &'a Type, at: usize, path: &Value) -> Option<(&'a Value, &'a Type)> {
    match (value, ty) {
        (Value::List(values), Type::List { element, .. }) => Some((values.get(at)?, &**element)),
        (Value::Map(pairs), Type::Map { value, .. }) => Some((&pairs.get(at)?.1, &**value)),
        (Value::Tuple(values), Type::User { definition, .. }) => {
            let Value::Text(name) = path else { return None };
            let position = definition.position(name)?;
            Some((values.get(position)?.as_ref()?, &definition.fields.get(position)?.ty))
        }
        _ => None,
    }
}

/// Fails unless the column has elements that can be written individually.
fn check(column: &Column) -> Result<()> {
    match column.ty.is_complex() {
        true => Ok(()),
        false => {
            Err(Fault::of(&column.name, format!("type {} has no individually writable elements", column.ty)).into())
        }
    }
}

/// Parses the name of an element into its path.
fn path(name: &str, column: &Column) -> Result<Value> {
    let ty = path_type(&column.ty);
    let parsed =
        rows::parse_text(name, &ty).map_err(|reason| Fault::of(&column.name, format!("invalid element: {reason}")))?;
    Ok(parsed)
}

/// The type of the value of an element.
fn element_type(column: &Column, name: &str) -> Result<Type> {
    let fault = |reason: &str| Error::from(Fault::of(&column.name, reason));
    match &column.ty {
        Type::List { element, .. } => Ok(Type::clone(element)),
        Type::Map { value, .. } => Ok(Type::clone(value)),
        Type::User { definition, .. } => {
            let position = definition.position(name).ok_or_else(|| fault(&format!("no such field: {name}")))?;
            Ok(definition.fields[position].ty.clone())
        }
        _ => Err(fault("set elements have no value; use `trefoil element append`")),
    }
}

/// The type of the operand of `remove`: a set of keys for a map, and otherwise the column's type.
fn keys_type(ty: &Type) -> Type {
    match ty {
        Type::Map { key, .. } => Type::Set { element: key.clone(), frozen: true },
        other => other.clone(),
    }
}

fn read(json: &Json, ty: &Type, column: &Column) -> Result<Option<Value>> {
    Ok(rows::read_value(json, ty).map_err(|reason| Fault::of(&column.name, reason))?)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::sync::Arc;

    use trefoil_driver::CellMetadata;

    use super::*;

    #[test]
    fn a_decimal_key_is_found_whatever_its_scale() {
        let set = Type::Set { element: Arc::new(Type::Decimal), frozen: false };
        let decimal = |text| rows::parse_text(text, &Type::Decimal).unwrap();

        assert!(is_same_element(&set, &decimal("2.5"), &decimal("2.50")));
        assert!(!is_same_element(&set, &decimal("2.5"), &decimal("2.51")));
    }

    #[test]
    fn elements_are_printed_with_name_value_and_time() {
        let map = Type::Map { key: Arc::new(Type::Int), value: Arc::new(Type::Text), frozen: false };
        let value = Value::Map(vec![
            (Value::Integer(-1), Value::Text("a".into())),
            (Value::Integer(2), Value::Text("b".into())),
        ]);
        let element = |path: i64, ttl_s: Option<u32>| ElementMetadata {
            path: Value::Integer(path),
            cell: CellMetadata { timestamp_us: 7, ttl_s, expires_at_s: ttl_s.map(|_| 99) },
        };
        let elements = [element(-1, None), element(2, Some(60))];
        let first = r#"{"element":-1,"value":"a","timestamp_us":7,"ttl_s":null,"expires_at_s":null}"#;
        let second = r#"{"element":2,"value":"b","timestamp_us":7,"ttl_s":60,"expires_at_s":99}"#;
        assert_eq!(lines(&elements, Some(&value), &map, None), [first, second]);
        assert_eq!(lines(&elements, Some(&value), &map, Some(&Value::Integer(2))), [second]);
        let set = Type::Set { element: Arc::new(Type::Int), frozen: false };
        let lines = lines(&elements[..1], Some(&Value::Set(vec![Value::Integer(-1)])), &set, None);
        assert_eq!(lines, [r#"{"element":-1,"timestamp_us":7,"ttl_s":null,"expires_at_s":null}"#]);
    }
}
