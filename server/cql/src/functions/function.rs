//! A function with one signature, and one call of it.

use std::fmt;

use bytes::Bytes;
use trefoil_model::Type;
use trefoil_model::value::parts;

use crate::values::{Checked, Number};
use crate::{Error, ErrorKind, Result};

/// The result of a call; `None` is null.
pub(super) type Output = Result<Option<Bytes>>;
pub(super) type Body = fn(&Call) -> Output;

#[derive(Debug, Clone)]
pub(crate) struct Function {
    pub(crate) name: String,
    pub(crate) parameters: Vec<Type>,
    pub(crate) result: Type,
    body: Body,
}

impl Function {
    pub(super) fn new(name: &str, parameters: impl Into<Vec<Type>>, result: Type, body: Body) -> Function {
        Function { name: name.to_owned(), parameters: parameters.into(), result, body }
    }

    /// Calls the function. There must be one argument for each parameter, valid for its type.
    pub(crate) fn call(&self, arguments: &[Option<Bytes>], now_us: i64) -> Output {
        (self.body)(&Call { function: self, arguments, now_us })
    }
}

impl fmt::Display for Function {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parameters: Vec<String> = self.parameters.iter().map(Type::to_string).collect();
        write!(f, "{}({})", self.name, parameters.join(", "))
    }
}

pub(super) struct Call<'a> {
    pub(super) function: &'a Function,
    pub(super) arguments: &'a [Option<Bytes>],
    pub(super) now_us: i64,
}

impl Call<'_> {
    /// An argument. Like null, an empty number, UUID or the like yields `None`.
    pub(super) fn argument(&self, at: usize) -> Option<&Bytes> {
        let bytes = self.arguments.get(at)?.as_ref()?;
        (!bytes.is_empty() || self.function.parameters[at].has_empty_value()).then_some(bytes)
    }

    pub(super) fn number(&self, at: usize) -> Result<Option<Number>> {
        let Some(bytes) = self.argument(at) else { return Ok(None) };
        self.checked(Number::decode(&self.function.parameters[at], bytes))
    }

    /// The elements, or keys and values, of an argument.
    pub(super) fn parts(&self, at: usize) -> Result<Option<Vec<Option<Bytes>>>> {
        Ok(self.argument(at).map(|bytes| parts(&self.function.parameters[at], bytes)).transpose()?)
    }

    /// Converts a number to the type of the result.
    pub(super) fn numeric_result(&self, number: Checked<Number>) -> Output {
        self.checked(number.and_then(|number| number.encode(&self.function.result))).map(Some)
    }

    /// Reports an error as a failure of the function.
    pub(super) fn checked<T>(&self, result: Checked<T>) -> Result<T> {
        result.map_err(|reason| {
            let kind = ErrorKind::FunctionFailure {
                keyspace: "system".to_owned(),
                function: self.function.name.clone(),
                arguments: self.function.parameters.iter().map(Type::to_string).collect(),
            };
            Error::new(kind, format!("{} failed: {reason}", self.function))
        })
    }

    /// Reports an error as an invalid request, as Cassandra does for some functions.
    pub(super) fn invalid(&self, reason: impl fmt::Display) -> Error {
        Error::invalid(format!("invalid call of {}: {reason}", self.function))
    }
}
