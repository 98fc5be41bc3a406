//! Splits an imported row into the writes that give its marker, cells and elements their own timestamps and expiries.

use std::collections::BTreeMap;

use clap::ValueEnum;
use trefoil_driver::{Client, Write};
use trefoil_model::list::{ListEnd, ListPaths};
use trefoil_model::{Column, ColumnKind, Table, Timestamp, Type, Value};
use uuid::Uuid;

use super::given::{Numbers, Times};
use crate::terminal::fault::Fault;
use crate::terminal::output::count;
use crate::values::row::RowInput;

/// Ends the error for data that has no times in a file that has them for other data.
const MISSING_TIMES: &str = "has no write time or TTL in the file, so it could outlive its original or undo a \
                             deletion; pass --missing-times row or --missing-times now";

/// The writes of one row. Sending them again changes nothing.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Plan {
    /// The reading of the import's clock, which is the timestamp of data without a write time.
    clock_us: i64,
    /// The timestamp and expiry of the row marker, if the row has one.
    pub(super) marker: Option<Validity>,
    /// Whole columns by their index in the table, one write for each validity; `None` deletes the column.
    pub(super) columns: BTreeMap<Validity, Vec<(usize, Option<Value>)>>,
    /// Elements of non-frozen columns. A write changes a column only once, so each entry needs its own write.
    pub(super) elements: Vec<(Validity, usize, Elements)>,
}

/// The values of `--missing-times`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum MissingTimes {
    /// Those of the row's newest value that has them; without one, like `now`
    Row,
    /// The current time and the table's default TTL, so that the value overrides earlier writes and deletions
    Now,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Validity {
    pub timestamp_us: i64,
    /// The expiry, in seconds since 1970, or 0 for never. `None` leaves it to the table's default TTL.
    pub expiry_s: Option<i64>,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Elements {
    /// Some elements of a set or map.
    Add(Value),
    /// The path and value of one element of a list or user-defined type.
    Set(Value, Value),
}

impl Plan {
    /// Moves the cells of `row` into a plan. A row without write times gets `clock_us`. In one with them, nulls are
    /// left out: the file does not say when they were written, so deleting could destroy newer data.
    pub fn new(row: &mut RowInput, times: &Times, clock_us: i64, missing: Option<MissingTimes>) -> Result<Plan, Fault> {
        let table = &*times.table;
        let mut plan = Plan { clock_us, ..Plan::default() };
        let row_written = single(find(&times.written, None), "writetime(*)")?;
        let row_expiry = single(find(&times.expiring, None), "expiry(*)")?.map(|expiry| expiry.unwrap_or(0));
        let of_row = Validity { timestamp_us: row_written.flatten().unwrap_or(clock_us), expiry_s: row_expiry };

        // A null TTL says that the value is permanent, whereas a null write time says nothing.
        let lacks_write_time = |owner: Option<usize>| {
            let is_given = find(&times.written, owner).is_some_and(|numbers| !numbers.is_empty());
            !times.written.is_empty() && !is_given && row_written.flatten().is_none()
        };
        let lacks_expiry = |owner: Option<usize>| {
            !times.expiring.is_empty() && find(&times.expiring, owner).is_none() && row_expiry.is_none()
        };

        let mut newest: Option<Validity> = None;
        let mut untimed = Vec::new();
        for (place, value) in std::mem::take(&mut row.cells) {
            let column = &table.columns[place];
            // DSBulk writes a null collection as an empty one.
            let may_be_null = column.ty.is_complex() || lacks_write_time(Some(place));
            match value.filter(|value| !(may_be_null && is_empty(value))) {
                None if times.written.is_empty() => {
                    let now = Validity { timestamp_us: clock_us, expiry_s: Some(0) };
                    plan.columns.entry(now).or_default().push((place, None));
                }
                None => {}
                Some(value) if lacks_write_time(Some(place)) || lacks_expiry(Some(place)) => {
                    untimed.push((place, value));
                }
                Some(value) => newest = newest.max(plan.add_value(times, place, value, of_row)?),
            }
        }

        let mut newest_untimed: Option<Validity> = None;
        for (place, value) in untimed {
            let fallback = match missing {
                None => return Err(Fault::of(&table.columns[place].name, format!("the value {MISSING_TIMES}"))),
                Some(MissingTimes::Row) => newest.unwrap_or(of_row),
                Some(MissingTimes::Now) => of_row,
            };
            newest_untimed = newest_untimed.max(plan.add_value(times, place, value, fallback)?);
        }

        plan.marker = match (row_written, newest.or(newest_untimed)) {
            _ if row.clustering.len() < table.clustering().count() => None,
            (Some(written), _) => written.map(|_| of_row),
            // As if each column had been inserted, which is how DSBulk loads such a file.
            (None, Some(newest)) => Some(Validity { expiry_s: row_expiry.or(newest.expiry_s), ..newest }),
            (None, None) if missing.is_none() && (lacks_write_time(None) || lacks_expiry(None)) => {
                return Err(Fault::new(format!("the row has only a key, and {MISSING_TIMES}")));
            }
            (None, None) => Some(of_row),
        };
        if let Some(marker) = plan.marker {
            plan.columns.entry(marker).or_default();
        }

        Ok(plan)
    }

    /// Adds a value, with `fallback` for the times that it lacks. Returns its newest validity, unless it is static.
    fn add_value(
        &mut self,
        times: &Times,
        place: usize,
        value: Value,
        fallback: Validity,
    ) -> Result<Option<Validity>, Fault> {
        let column = &times.table.columns[place];
        let validities = validities(column, times, place, fallback)?;
        self.add(column, place, value, &validities)?;
        Ok(validities.into_iter().max().filter(|_| column.kind == ColumnKind::Regular))
    }

    fn add(&mut self, column: &Column, place: usize, value: Value, validities: &[Validity]) -> Result<(), Fault> {
        let fault = |reason: String| Fault::of(&column.name, reason);
        let has_ids = column.ty.is_complex() && matches!(column.ty, Type::List { .. });
        if let ([validity], false) = (validities, has_ids) {
            self.columns.entry(*validity).or_default().push((place, Some(value)));
            return Ok(());
        }

        // The times are listed in the order of the type, whatever the order of the value in the file.
        let sorted = value.encode(&column.ty).and_then(|bytes| Value::decode(&column.ty, &bytes));
        let elements = sorted.map_err(|error| fault(error.to_string()))?.map(|value| split(value, &column.ty));
        let elements = elements.unwrap_or_default();
        if validities.len() != 1 && validities.len() != elements.len() {
            let elements = count(elements.len(), "element");
            let times = count(validities.len(), "time");
            return Err(fault(format!("the value has {elements}, but the file lists {times} for it")));
        }

        // Like any write of a whole collection, this replaces the elements that are older than all of its own.
        let oldest = validities.iter().map(|validity| validity.timestamp_us).min().unwrap_or_default();
        let before = Validity { timestamp_us: oldest.saturating_sub(1), expiry_s: Some(0) };
        self.columns.entry(before).or_default().push((place, None));

        let mut ids = ListIds::default();
        let mut added: BTreeMap<Validity, Vec<(Value, Value)>> = BTreeMap::new();
        for ((path, value), validity) in elements.into_iter().zip(validities.iter().copied().cycle()) {
            match column.ty {
                Type::List { .. } => {
                    let id =
                        ids.next(validity.timestamp_us).ok_or_else(|| fault("write time after 2358".to_owned()))?;
                    self.elements.push((validity, place, Elements::Set(id, value)));
                }
                Type::User { .. } => self.elements.push((validity, place, Elements::Set(path, value))),
                _ => added.entry(validity).or_default().push((path, value)),
            }
        }

        for (validity, pairs) in added {
            let value = match column.ty {
                Type::Map { .. } => Value::Map(pairs),
                _ => Value::Set(pairs.into_iter().map(|(_, element)| element).collect()),
            };
            self.elements.push((validity, place, Elements::Add(value)));
        }

        Ok(())
    }

    /// Whether the marker and all values have expired by `now_s`.
    pub fn has_expired(&self, now_s: i64) -> bool {
        let has_value = |cells: &[(usize, Option<Value>)]| cells.iter().any(|(_, value)| value.is_some());
        let columns = self.columns.iter().filter(|(_, cells)| has_value(cells)).map(|(validity, _)| validity);
        let mut all = columns.chain(self.elements.iter().map(|(validity, ..)| validity)).chain(&self.marker);
        all.all(|validity| validity.expiry_s.is_some_and(|expiry_s| (1..=now_s).contains(&expiry_s)))
    }

    /// The writes to the row with the key of `row`. Each gets the TTL that remains when it is taken from the iterator,
    /// and data that has expired by then is left out.
    pub fn writes(
        &self,
        client: &Client,
        name: &str,
        table: &Table,
        row: &RowInput,
        now_s: impl Fn() -> i64 + Copy,
    ) -> impl Iterator<Item = Write> {
        let begin = move |validity: Validity, is_insert: bool| {
            let now_s = now_s();
            let mut write = if is_insert { client.insert(name) } else { client.update(name) };
            let clustering = table.clustering().map(|(column, _)| column).zip(&row.clustering);
            for (column, value) in table.partition_key().zip(&row.partition).chain(clustering) {
                write = write.key(&column.name, value.clone());
            }

            write = match validity.expiry_s {
                None => write,
                Some(0) => write.ttl_s(0),
                Some(expiry_s) if expiry_s <= now_s => return None,
                Some(expiry_s) => write.ttl_s(u32::try_from(expiry_s - now_s).unwrap_or(u32::MAX)),
            };
            Some(match validity.timestamp_us == self.clock_us {
                true => write.clock_timestamp_us(validity.timestamp_us),
                false => write.timestamp_us(validity.timestamp_us),
            })
        };

        let column = move |place: &usize| &table.columns[*place].name;
        let columns = self.columns.iter().filter_map(move |(validity, cells)| {
            let write = begin(*validity, self.marker == Some(*validity))?;
            Some(cells.iter().fold(write, |write, (place, value)| write.value(column(place), value.clone())))
        });
        let elements = self.elements.iter().filter_map(move |(validity, place, elements)| {
            let write = begin(*validity, false)?;
            Some(match elements {
                Elements::Add(value) => write.append(column(place), value.clone()),
                Elements::Set(path, value) => write.set_element(column(place), path.clone(), value.clone()),
            })
        });

        columns.chain(elements)
    }
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::List(elements) | Value::Set(elements) => elements.is_empty(),
        Value::Map(pairs) => pairs.is_empty(),
        Value::Tuple(parts) => parts.iter().all(Option::is_none),
        _ => false,
    }
}

fn find(all: &[(Option<usize>, Numbers)], owner: Option<usize>) -> Option<&[i64]> {
    all.iter().find(|(other, _)| *other == owner).map(|(_, numbers)| &numbers[..])
}

/// The single number of an extra column: `None` if the column is absent, and `Some(None)` if it is null.
fn single(numbers: Option<&[i64]>, name: &str) -> Result<Option<Option<i64>>, Fault> {
    match numbers {
        Some([_, _, ..]) => Err(Fault::of(name, "expected one number, not a list")),
        _ => Ok(numbers.map(|numbers| numbers.first().copied())),
    }
}

/// One validity for the whole column, or one for each element. `of_row` fills in for absent columns.
fn validities(column: &Column, times: &Times, place: usize, of_row: Validity) -> Result<Vec<Validity>, Fault> {
    let written = find(&times.written, Some(place)).unwrap_or_default();
    let expiring = find(&times.expiring, Some(place));
    let lengths = [written.len(), expiring.map_or(0, <[i64]>::len)];
    let length = lengths[0].max(lengths[1]).max(1);

    if length > 1 && !column.ty.is_complex() {
        return Err(Fault::of(&column.name, "has one write time and expiry, but the file lists several"));
    }
    if lengths.iter().any(|other| (2..length).contains(other)) {
        return Err(Fault::of(&column.name, "its lists of write times and expiries differ in length"));
    }

    let nth = |numbers: &[i64], at: usize| numbers.get(at).or(numbers.first()).copied();
    let validity = |at| Validity {
        timestamp_us: nth(written, at).unwrap_or(of_row.timestamp_us),
        expiry_s: expiring.map(|numbers| nth(numbers, at).unwrap_or(0)).or(of_row.expiry_s),
    };
    Ok((0..length).map(validity).collect())
}

/// The elements of a non-frozen value, each with its path: the map key or the field name. Other elements are their own
/// path.
fn split(value: Value, ty: &Type) -> Vec<(Value, Value)> {
    match (value, ty) {
        (Value::Map(pairs), _) => pairs,
        (Value::List(values) | Value::Set(values), _) => {
            values.into_iter().map(|value| (value.clone(), value)).collect()
        }
        (Value::Tuple(values), Type::User { definition, .. }) => {
            let fields = definition.fields.iter().zip(values);
            fields.filter_map(|(field, value)| Some((Value::Text(field.name.clone()), value?))).collect()
        }
        _ => Vec::new(),
    }
}

/// Ascending IDs for the elements of a list. They depend only on the write times, so a second import writes the same
/// elements instead of duplicating them.
#[derive(Default)]
struct ListIds(Option<(i64, ListPaths)>);

impl ListIds {
    fn next(&mut self, timestamp_us: i64) -> Option<Value> {
        // An element that is older than its predecessor takes the predecessor's time, and sorts after it by its index.
        self.0.take_if(|(time, _)| *time < timestamp_us);
        let (time, paths) = self.0.get_or_insert_with(|| (timestamp_us.max(0), ListPaths::new(b"import")));
        Uuid::from_slice(&paths.next(ListEnd::Back, Timestamp(*time))?).ok().map(Value::Uuid)
    }
}
