//! Conversions between Rust values and column values.

#[cfg(any(feature = "bigdecimal", feature = "rust_decimal"))]
mod decimals;
pub(crate) mod deferred;
mod times;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::hash::Hash;
use std::net::IpAddr;

use bytes::Bytes;
use num_bigint::BigInt;
use trefoil_model::{Type, Value};
use uuid::Uuid;

/// A type that can be written to a column; `None` is null. The value is checked against the column's type when the
/// request is built: a number that is out of range, or text for an `int` column, is an error.
#[diagnostic::on_unimplemented(note = "derive IntoValue, or enable the feature of trefoil-client for the type's crate")]
pub trait IntoValue: Sized {
    /// Returns the column value, or `None` for null. For times, dates and derived structs it is an opaque placeholder,
    /// which the client replaces once it knows the column's type.
    fn into_value(self) -> Option<Value>;

    /// Converts a `Vec<Self>` to a list, or to a blob for `u8`. Only tuples can hold nulls, so a list with a null
    /// becomes a tuple.
    fn several_into_value(several: Vec<Self>) -> Option<Value> {
        let values: Vec<Option<Value>> = several.into_iter().map(IntoValue::into_value).collect();
        Some(match values.iter().all(Option::is_some) {
            true => Value::List(values.into_iter().flatten().collect()),
            false => Value::Tuple(values),
        })
    }
}

/// A type that can be read from a column.
#[diagnostic::on_unimplemented(note = "derive FromValue, or enable the feature of trefoil-client for the type's crate")]
pub trait FromValue: Sized {
    /// Converts a value. The error describes the mismatch.
    fn from_value(value: Value) -> Result<Self, String>;

    /// Converts a value whose CQL type may be known. A [`Value`] alone has no field names, and does not distinguish
    /// dates from timestamps.
    fn from_typed_value(value: Value, _ty: Option<&Type>) -> Result<Self, String> {
        Self::from_value(value)
    }

    /// Converts null. This is an error unless the type can represent null.
    fn from_null() -> Result<Self, String> {
        Err("the value is null; read it as an Option".to_owned())
    }

    /// Converts a list, set, vector or tuple to a `Vec<Self>`, or a blob for `u8`.
    fn several_from_value(value: Value) -> Result<Vec<Self>, String> {
        read_parts(value, None)
    }

    /// Converts null to a `Vec<Self>`: an empty non-frozen collection is stored as null.
    fn several_from_null() -> Result<Vec<Self>, String> {
        Ok(Vec::new())
    }
}

/// Converts a value or null, whose type may be known.
pub(crate) fn read<T: FromValue>(ty: Option<&Type>, value: Option<Value>) -> Result<T, String> {
    value.map_or_else(T::from_null, |value| T::from_typed_value(value, ty))
}

/// Converts the part at this index of a value of type `whole`; see [`Type::part`].
fn read_part<T: FromValue>(whole: Option<&Type>, at: usize, part: Option<Value>) -> Result<T, String> {
    read(whole.and_then(|ty| ty.part(at)), part)
}

impl IntoValue for Value {
    fn into_value(self) -> Option<Value> {
        Some(self)
    }
}

impl FromValue for Value {
    fn from_value(value: Value) -> Result<Self, String> {
        Ok(value)
    }
}

impl<T: IntoValue> IntoValue for Option<T> {
    fn into_value(self) -> Option<Value> {
        self.and_then(IntoValue::into_value)
    }
}

impl<T: FromValue> FromValue for Option<T> {
    fn from_value(value: Value) -> Result<Self, String> {
        Self::from_typed_value(value, None)
    }

    fn from_typed_value(value: Value, ty: Option<&Type>) -> Result<Self, String> {
        T::from_typed_value(value, ty).map(Some)
    }

    fn from_null() -> Result<Self, String> {
        Ok(None)
    }
}

impl IntoValue for &str {
    fn into_value(self) -> Option<Value> {
        Some(Value::Text(self.to_owned()))
    }
}

impl IntoValue for &String {
    fn into_value(self) -> Option<Value> {
        self.as_str().into_value()
    }
}

impl IntoValue for &[u8] {
    fn into_value(self) -> Option<Value> {
        Some(Value::Blob(Bytes::copy_from_slice(self)))
    }
}

impl<T: IntoValue> IntoValue for Vec<T> {
    fn into_value(self) -> Option<Value> {
        T::several_into_value(self)
    }
}

impl<T: FromValue> FromValue for Vec<T> {
    fn from_value(value: Value) -> Result<Self, String> {
        Self::from_typed_value(value, None)
    }

    fn from_typed_value(value: Value, ty: Option<&Type>) -> Result<Self, String> {
        match value {
            Value::List(_) | Value::Set(_) | Value::Tuple(_) => read_parts(value, ty),
            other => T::several_from_value(other),
        }
    }

    fn from_null() -> Result<Self, String> {
        T::several_from_null()
    }
}

fn read_parts<T: FromValue>(value: Value, ty: Option<&Type>) -> Result<Vec<T>, String> {
    let part = |(at, value): (usize, Option<Value>)| read_part::<T>(ty, at, value);
    match value {
        Value::List(values) | Value::Set(values) => values.into_iter().map(Some).enumerate().map(part).collect(),
        Value::Tuple(values) => values.into_iter().enumerate().map(part).collect(),
        other => Err(format!("{other:?} is not a list")),
    }
}

impl IntoValue for u8 {
    fn into_value(self) -> Option<Value> {
        Some(Value::Integer(self.into()))
    }

    fn several_into_value(several: Vec<Self>) -> Option<Value> {
        Some(Value::Blob(several.into()))
    }
}

impl FromValue for u8 {
    fn from_value(value: Value) -> Result<Self, String> {
        i64::from_value(value).and_then(|value| value.try_into().map_err(|_| format!("{value} is out of range for u8")))
    }

    fn several_from_value(value: Value) -> Result<Vec<Self>, String> {
        Bytes::from_value(value).map(Into::into)
    }

    fn several_from_null() -> Result<Vec<Self>, String> {
        Bytes::from_null().map(Into::into)
    }
}

macro_rules! sets {
    ($($set:ident: $($bound:ident)|+;)*) => {$(
        impl<T: IntoValue> IntoValue for $set<T> {
            fn into_value(self) -> Option<Value> {
                match Vec::from_iter(self).into_iter().map(IntoValue::into_value).collect::<Option<Vec<_>>>() {
                    Some(values) => Some(Value::Set(values)),
                    // A set cannot hold null, so return a tuple, which is refused when it is encoded.
                    None => Some(Value::Tuple(vec![None])),
                }
            }
        }

        impl<T: FromValue $(+ $bound)+> FromValue for $set<T> {
            fn from_value(value: Value) -> Result<Self, String> {
                Self::from_typed_value(value, None)
            }

            fn from_typed_value(value: Value, ty: Option<&Type>) -> Result<Self, String> {
                let element = |value: Value| read_part::<T>(ty, 0, Some(value));
                match value {
                    Value::Set(values) | Value::List(values) => values.into_iter().map(element).collect(),
                    other => Err(format!("{other:?} is not a set")),
                }
            }

            fn from_null() -> Result<Self, String> {
                Ok($set::new())
            }
        }
    )*};
}

sets!(BTreeSet: Ord; HashSet: Eq | Hash;);

macro_rules! maps {
    ($($map:ident: $($bound:ident)|+;)*) => {$(
        impl<K: IntoValue, V: IntoValue> IntoValue for $map<K, V> {
            fn into_value(self) -> Option<Value> {
                let pair = |(key, value): (K, V)| key.into_value().zip(value.into_value());
                match self.into_iter().map(pair).collect::<Option<Vec<_>>>() {
                    Some(pairs) => Some(Value::Map(pairs)),
                    // A map cannot hold null, so return a tuple, which is refused when it is encoded.
                    None => Some(Value::Tuple(vec![None])),
                }
            }
        }

        impl<K: FromValue $(+ $bound)+, V: FromValue> FromValue for $map<K, V> {
            fn from_value(value: Value) -> Result<Self, String> {
                Self::from_typed_value(value, None)
            }

            fn from_typed_value(value: Value, ty: Option<&Type>) -> Result<Self, String> {
                let entry = |(key, value): (Value, Value)| -> Result<(K, V), String> {
                    Ok((read_part(ty, 0, Some(key))?, read_part(ty, 1, Some(value))?))
                };
                match value {
                    Value::Map(pairs) => pairs.into_iter().map(entry).collect(),
                    other => Err(format!("{other:?} is not a map")),
                }
            }

            fn from_null() -> Result<Self, String> {
                Ok($map::new())
            }
        }
    )*};
}

maps!(BTreeMap: Ord; HashMap: Eq | Hash;);

macro_rules! tuples {
    ($($($name:ident)+;)*) => {$(
        #[expect(non_snake_case, reason = "a variable for each type, of its name")]
        impl<$($name: IntoValue),+> IntoValue for ($($name,)+) {
            fn into_value(self) -> Option<Value> {
                let ($($name,)+) = self;
                Some(Value::Tuple(vec![$($name.into_value()),+]))
            }
        }

        impl<$($name: FromValue),+> FromValue for ($($name,)+) {
            fn from_value(value: Value) -> Result<Self, String> {
                Self::from_typed_value(value, None)
            }

            fn from_typed_value(value: Value, ty: Option<&Type>) -> Result<Self, String> {
                let Value::Tuple(values) = value else { return Err(format!("{value:?} is not a tuple")) };
                let mut values = values.into_iter().enumerate();
                // Missing trailing fields are null.
                Ok(($(values.next().map_or_else($name::from_null, |(at, value)| read_part(ty, at, value))?,)+))
            }
        }
    )*};
}

tuples!(A; A B; A B C; A B C D; A B C D E; A B C D E F; A B C D E F G; A B C D E F G H;);

macro_rules! integers {
    ($($int:ty),*) => {$(
        impl IntoValue for $int {
            fn into_value(self) -> Option<Value> {
                Some(Value::Integer(self.into()))
            }
        }

        impl FromValue for $int {
            fn from_value(value: Value) -> Result<Self, String> {
                match value {
                    Value::Integer(value) => {
                        value.try_into().map_err(|_| format!("{value} is out of range for {}", stringify!($int)))
                    }
                    other => Err(format!("{other:?} is not an integer")),
                }
            }
        }
    )*};
}

integers!(i8, i16, i32, i64, u16, u32);

macro_rules! variants {
    ($($ty:ty => $variant:ident),*) => {$(
        impl IntoValue for $ty {
            fn into_value(self) -> Option<Value> {
                Some(Value::$variant(self))
            }
        }

        impl FromValue for $ty {
            fn from_value(value: Value) -> Result<Self, String> {
                match value {
                    Value::$variant(value) => Ok(value),
                    other => Err(format!("{other:?} is not of type {}", stringify!($ty))),
                }
            }
        }
    )*};
}

variants!(
    bool => Boolean, f32 => Float, f64 => Double, String => Text, Bytes => Blob, Uuid => Uuid, IpAddr => Inet,
    BigInt => VarInt
);

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::fmt::Debug;

    use super::*;

    fn turns_back<T: IntoValue + FromValue + PartialEq + Debug + Clone>(rust: T, expected: &Value) {
        let value = rust.clone().into_value().unwrap();
        assert_eq!(value, *expected);
        assert_eq!(T::from_value(value), Ok(rust));
    }

    #[test]
    fn collections_and_tuples_of_rust_are_those_of_cql() {
        let [one, two] = [1, 2].map(Value::Integer);
        turns_back(vec![2i32, 1], &Value::List(vec![two.clone(), one.clone()]));
        turns_back(vec![2u8, 1], &Value::Blob(Bytes::from_static(&[2, 1])));
        turns_back(vec![vec![1u8]], &Value::List(vec![Value::Blob(Bytes::from_static(&[1]))]));
        turns_back(BTreeSet::from([1i64, 2]), &Value::Set(vec![one.clone(), two.clone()]));
        turns_back(HashSet::from([1i64]), &Value::Set(vec![one.clone()]));
        let pairs = Value::Map(vec![(one.clone(), Value::List(vec![two.clone()]))]);
        turns_back(BTreeMap::from([(1i16, vec![2i64])]), &pairs);
        turns_back(HashMap::from([(1i16, vec![2i64])]), &pairs);
        turns_back((1i32, None::<String>, true), &Value::Tuple(vec![Some(one), None, Some(Value::Boolean(true))]));
    }

    #[test]
    fn null_is_an_empty_collection_and_no_blob() {
        assert_eq!(Vec::<i32>::from_null(), Ok(Vec::new()));
        assert_eq!(BTreeMap::<i32, i32>::from_null(), Ok(BTreeMap::new()));
        assert!(Vec::<u8>::from_null().is_err());
        assert_eq!(<(i32, Option<i32>)>::from_value(Value::Tuple(vec![Some(Value::Integer(1))])), Ok((1, None)));
    }

    #[test]
    fn a_null_in_a_collection_is_not_lost() {
        let list = Type::List { element: std::sync::Arc::new(Type::Int), frozen: true };
        assert!(vec![Some(1i32), None].into_value().unwrap().encode(&list).is_err());
    }
}
