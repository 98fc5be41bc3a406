//! Converts the values of an Execute or a Query to the bytes that its statement expects.
//!
//! Unlike the service `Data`, Execute also accepts the nearest form that a client can write without knowing the exact
//! type: text for any type, any number for a numeric type, and a list for a set or a tuple.

use std::cell::Cell;
use std::collections::{BTreeMap, HashSet};

use serde_json::Value as Json;
use trefoil_cql::execution::{BoundValue, ColumnSpec};
use trefoil_cql::statement::Statement;
use trefoil_cql::{Error, Result, json, syntax};
use trefoil_model::Type;
use trefoil_proto::convert::value::{null, to_bytes};
use trefoil_proto::v1::value::{Entries, Items, Kind};
use trefoil_proto::v1::{BatchedStatement, Value};

/// The most types that the markers of one name may have. Its value is converted once for each.
const TYPES_PER_NAME_MAX: usize = 8;

/// From these on, a float and a double stand for several integers.
const FLOAT_EXACT_MAX: f32 = (1u32 << f32::MANTISSA_DIGITS) as f32;
const DOUBLE_EXACT_MAX: f64 = (1u64 << f64::MANTISSA_DIGITS) as f64;

/// The most bytes that the text and JSON of one request may become. Omitted fields make a value longer than its text.
const PARSED_BYTES_MAX: usize = 64 << 20;

/// The size of the values that have been parsed for one request.
#[derive(Default)]
pub(in crate::api::grpc) struct Parsed(Cell<usize>);

impl Parsed {
    fn count(&self, bytes: usize) -> Result<()> {
        self.0.set(self.0.get() + bytes);
        if self.0.get() <= PARSED_BYTES_MAX {
            return Ok(());
        }
        Err(Error::invalid(format!("the values expand to more than {} MiB; split the request", PARSED_BYTES_MAX >> 20)))
    }
}

/// One value for each variable of `statement`, from positional or from named values.
pub(in crate::api::grpc) fn convert(
    statement: &Statement,
    given: BatchedStatement,
    parsed: &Parsed,
) -> Result<Vec<BoundValue>> {
    let BatchedStatement { values, named_values, unset, .. } = given;
    if named_values.is_empty() {
        return by_position(statement, values, unset, parsed);
    }
    if !values.is_empty() || !unset.is_empty() {
        return Err(Error::invalid("the request has both positional and named values; use one kind"));
    }
    by_name(&statement.variables, match_names(&statement.variables, named_values)?, |variable, value| {
        bind(variable, value.clone(), parsed)
    })
}

/// One value for each variable of the statement `text`, from a JSON array or object, or from an empty document.
pub(super) fn from_json(statement: &Statement, text: &str, document: &str) -> Result<Vec<BoundValue>> {
    let variables = &statement.variables;
    let parsed = Parsed::default();
    let bind_json = |variable: &ColumnSpec, json: &Json| -> Result<BoundValue> {
        let value = json::plain::value(&variable.ty, json).map_err(|error| invalid(variable, &error.message))?;
        parsed.count(value.as_ref().map_or(0, |bytes| bytes.len()))?;
        Ok(value.into())
    };

    let tree = if document.is_empty() { Ok(Json::Array(Vec::new())) } else { json::plain::parse(document) };
    match tree.map_err(|error| Error::invalid(format!("invalid values: {}", error.message)))? {
        Json::Array(values) => {
            statement.check_value_count(values.len())?;
            variables.iter().zip(&values).map(|(variable, value)| bind_json(variable, value)).collect()
        }
        Json::Object(named) => {
            check_distinct(variables, text)?;
            by_name(variables, match_names(variables, named)?, bind_json)
        }
        _ => Err(Error::invalid("values must be a JSON array or object, even for one bind marker")),
    }
}

/// Refuses a `?` that shares its name with another marker, as in `SET v = ? WHERE ... IF v = ?`.
fn check_distinct(variables: &[ColumnSpec], text: &str) -> Result<()> {
    let mut seen = HashSet::new();
    let names = variables.iter().map(|variable| variable.name.as_str());
    let shared: HashSet<&str> = names.clone().filter(|name| !seen.insert(*name)).collect();
    if shared.is_empty() {
        return Ok(());
    }

    let markers = syntax::parse(text)?.markers;
    match names.zip(markers).find(|(name, marker)| marker.is_none() && shared.contains(name)) {
        None => Ok(()),
        Some((name, _)) => Err(Error::invalid(format!(
            "several markers are for {name}; name each, as in :new and :old, or send the values as an array"
        ))),
    }
}

fn invalid(ColumnSpec { name, ty, .. }: &ColumnSpec, reason: &str) -> Error {
    Error::invalid(format!("invalid value for {name} of type {ty}: {reason}"))
}

fn by_position(statement: &Statement, values: Vec<Value>, unset: Vec<u32>, parsed: &Parsed) -> Result<Vec<BoundValue>> {
    statement.check_value_count(values.len() + unset.len())?;
    let count = statement.variables.len();
    if !unset.is_sorted_by(|one, next| one < next) || unset.last().is_some_and(|last| *last as usize >= count) {
        return Err(Error::invalid(format!("unset must hold indexes below {count} in ascending order, each once")));
    }

    let mut unset = unset.into_iter().peekable();
    let mut values = values.into_iter();
    let bind_next = |(index, variable)| match unset.next_if_eq(&index) {
        Some(_) => Ok(BoundValue::Unset),
        None => bind(variable, values.next().unwrap_or_default(), parsed),
    };
    (0_u32..).zip(&statement.variables).map(bind_next).collect()
}

/// Matches each named value to the name of its markers. CQL converts an unquoted name to lower case.
fn match_names<V>(variables: &[ColumnSpec], named: impl IntoIterator<Item = (String, V)>) -> Result<BTreeMap<&str, V>> {
    let markers: HashSet<&str> = variables.iter().map(|variable| variable.name.as_str()).collect();

    let mut matched = BTreeMap::new();
    for (name, value) in named {
        let Some(marker) = markers.get(name.as_str()).or_else(|| markers.get(name.to_ascii_lowercase().as_str()))
        else {
            let mut listed = HashSet::new();
            let known = variables.iter().map(|variable| variable.name.as_str()).filter(|name| listed.insert(*name));
            let known = if variables.is_empty() { "none".to_owned() } else { Vec::from_iter(known).join(", ") };
            return Err(Error::invalid(format!("the statement has no bind marker named {name}; it has {known}")));
        };
        if matched.insert(*marker, value).is_some() {
            return Err(Error::invalid(format!(
                "two values are for the marker {marker}; their names differ only in case"
            )));
        }
    }
    Ok(matched)
}

fn by_name<V>(
    variables: &[ColumnSpec],
    named: BTreeMap<&str, V>,
    bind: impl Fn(&ColumnSpec, &V) -> Result<BoundValue>,
) -> Result<Vec<BoundValue>> {
    // A name may stand for thousands of markers, which must share the memory of its value.
    let mut converted: BTreeMap<&str, Vec<(&Type, BoundValue)>> = BTreeMap::new();
    let mut bound = Vec::with_capacity(variables.len());
    for variable in variables {
        let Some(value) = named.get(variable.name.as_str()) else {
            bound.push(BoundValue::Unset);
            continue;
        };

        let known = converted.entry(&variable.name).or_default();
        let found = known.iter().find(|(ty, _)| **ty == variable.ty).map(|(_, value)| value.clone());
        bound.push(match found {
            Some(value) => value,
            None if known.len() == TYPES_PER_NAME_MAX => {
                let name = &variable.name;
                return Err(Error::invalid(format!(
                    "the markers named {name} have more than {TYPES_PER_NAME_MAX} types; rename some"
                )));
            }
            None => {
                let value = bind(variable, value)?;
                known.push((&variable.ty, value.clone()));
                value
            }
        });
    }
    Ok(bound)
}

/// Whether the values keep their meaning even if they were meant for variables of other types. Raw bytes do not, nor do
/// the fields of a user-defined value, which are given by position.
pub(super) fn are_self_describing(statement: &Statement, given: &BatchedStatement) -> bool {
    let mut is_user_type = |ty: &Type| matches!(ty, Type::User { .. });
    !statement.variables.iter().any(|variable| variable.ty.any(&mut is_user_type))
        && !given.values.iter().chain(given.named_values.values()).any(has_raw_bytes)
}

fn has_raw_bytes(value: &Value) -> bool {
    match &value.kind {
        Some(Kind::List(parts) | Kind::Set(parts) | Kind::Tuple(parts)) => parts.items.iter().any(has_raw_bytes),
        Some(Kind::Map(Entries { keys, values })) => keys.iter().chain(values).any(has_raw_bytes),
        kind => matches!(kind, Some(Kind::Raw(_))),
    }
}

fn bind(variable: &ColumnSpec, mut value: Value, parsed: &Parsed) -> Result<BoundValue> {
    let ty = &variable.ty;
    let invalid = |reason: String| invalid(variable, &reason);
    coerce(&mut value, ty, parsed).map_err(|error| invalid(error.message))?;
    match (value.kind, ty) {
        // The plan validates it.
        (Some(Kind::Raw(bytes)), _) => Ok(BoundValue::Bytes(bytes)),
        // The plan accepts such a list only in `IF column IN ?`.
        (Some(Kind::List(Items { items })), Type::List { element, .. }) if items.contains(&null()) => {
            let mut list = (items.len() as i32).to_be_bytes().to_vec();
            for item in items {
                let bytes = to_bytes(item, element).map_err(|detail| invalid(detail.reason))?;
                list.extend(bytes.as_ref().map_or(-1, |bytes| bytes.len() as i32).to_be_bytes());
                list.extend_from_slice(&bytes.unwrap_or_default());
            }
            Ok(BoundValue::Bytes(list.into()))
        }
        (kind, _) => to_bytes(Value { kind }, ty).map(BoundValue::from).map_err(|detail| invalid(detail.reason)),
    }
}

/// Replaces the forms that only Execute accepts. The recursion is no deeper than `ty`.
fn coerce(value: &mut Value, ty: &Type, parsed: &Parsed) -> Result<()> {
    let Some(kind) = &mut value.kind else { return Ok(()) };
    let text = match (&mut *kind, ty) {
        (Kind::Text(_), Type::Ascii | Type::Text) | (Kind::Float(_), Type::Float) | (Kind::Double(_), Type::Double) => {
            return Ok(());
        }
        (Kind::Text(text), _) if text.is_empty() => return Err(Error::invalid("the text is empty; send null instead")),
        (Kind::Text(text), _) => std::mem::take(text),
        (Kind::Integer(number), Type::VarInt | Type::Decimal | Type::Float | Type::Double) => number.to_string(),
        (Kind::Float(number), _) if is_exact(ty) && number.abs() >= FLOAT_EXACT_MAX => return Err(may_be_rounded()),
        (Kind::Double(number), _) if is_exact(ty) && number.abs() >= DOUBLE_EXACT_MAX => return Err(may_be_rounded()),
        (Kind::Float(number), _) if is_numeric(ty) => number.to_string().replace("inf", "Infinity"),
        (Kind::Double(number), _) if is_numeric(ty) => number.to_string().replace("inf", "Infinity"),
        (Kind::List(items), Type::Set { .. }) => {
            *kind = Kind::Set(std::mem::take(items));
            return coerce(value, ty, parsed);
        }
        (Kind::List(items), Type::Tuple(_) | Type::User { .. }) => {
            *kind = Kind::Tuple(std::mem::take(items));
            return coerce(value, ty, parsed);
        }
        (Kind::List(Items { items }) | Kind::Set(Items { items }) | Kind::Tuple(Items { items }), _) => {
            return coerce_parts(items.iter_mut(), ty, parsed);
        }
        (Kind::Map(Entries { keys, values }), _) => {
            return coerce_parts(keys.iter_mut().zip(values).flat_map(|(key, value)| [key, value]), ty, parsed);
        }
        _ => return Ok(()),
    };

    let bytes = json::from_text(ty, &text)?;
    parsed.count(bytes.len())?;
    *kind = Kind::Raw(bytes);
    Ok(())
}

/// Parts that `ty` does not have are left for `to_bytes` to refuse.
fn coerce_parts<'a>(parts: impl Iterator<Item = &'a mut Value>, ty: &Type, parsed: &Parsed) -> Result<()> {
    parts.enumerate().try_for_each(|(at, part)| ty.part(at).map_or(Ok(()), |ty| coerce(part, ty, parsed)))
}

fn may_be_rounded() -> Error {
    Error::invalid("a floating-point number of this size may have lost digits; send an integer or text")
}

/// Whether `ty` is a numeric type that never rounds.
fn is_exact(ty: &Type) -> bool {
    is_numeric(ty) && !matches!(ty, Type::Float | Type::Double)
}

fn is_numeric(ty: &Type) -> bool {
    use Type::{BigInt, Counter, Decimal, Double, Float, Int, SmallInt, TinyInt, VarInt};
    matches!(ty, TinyInt | SmallInt | Int | BigInt | Counter | VarInt | Decimal | Float | Double)
}
