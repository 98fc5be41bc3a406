//! The values of a statement's bind markers.

use std::collections::BTreeMap;

use trefoil_model::{Type, Value};
use trefoil_proto::v1::{self, BatchedStatement, InvalidDetail};

use crate::error::Result;
use crate::row::Heading;
use crate::value::{IntoValue, deferred};

/// The values of several bind markers, in order; see [`Query::bind_all`](crate::Query::bind_all). It is implemented for
/// tuples of up to 16 values.
#[diagnostic::on_unimplemented(
    note = "pass a tuple such as `(id,)`, or pass a struct that derives ToRow to `bind_row`"
)]
pub trait IntoValues {
    /// Returns the values; `None` is null.
    fn into_values(self) -> Vec<Option<Value>>;
}

macro_rules! tuples {
    () => {};
    ($first:ident $($name:ident)*) => {
        #[expect(non_snake_case, reason = "each variable has the name of its type")]
        impl<$first: IntoValue, $($name: IntoValue),*> IntoValues for ($first, $($name,)*) {
            fn into_values(self) -> Vec<Option<Value>> {
                let ($first, $($name,)*) = self;
                vec![$first.into_value(), $($name.into_value()),*]
            }
        }

        tuples!($($name)*);
    };
}

tuples!(A B C D E F G H I J K L M N O P);

/// The values in their typed wire form, so that the node checks them against the present schema.
#[derive(Debug, Clone, Default)]
pub(super) struct Values {
    /// The positional values; `None` is unset.
    pub(super) positional: Vec<Option<v1::Value>>,
    pub(super) named: BTreeMap<String, v1::Value>,
}

impl Values {
    /// The value of the marker with this index and name.
    pub(super) fn get(&self, index: usize, marker: &str, variables: &Heading) -> Option<&v1::Value> {
        match self.positional.get(index) {
            Some(value) => value.as_ref(),
            None => self.named.iter().find(|(name, _)| refers_to(name, marker, variables)).map(|(_, value)| value),
        }
    }

    /// Whether any value needs the type of its marker.
    pub(super) fn are_deferred(&self) -> bool {
        self.positional.iter().flatten().chain(self.named.values()).any(deferred::is_deferred)
    }

    /// Whether a tuple may give the fields of a user-defined type by position.
    pub(super) fn have_unnamed_fields(&self, variables: &Heading) -> bool {
        let mut is_user_type = |ty: &Type| matches!(ty, Type::User { .. });
        variables.columns().enumerate().any(|(index, (name, ty))| {
            ty.any(&mut is_user_type) && self.get(index, name, variables).is_some_and(deferred::has_tuple)
        })
    }

    /// Resolves the deferred values. The node reports values that have no marker.
    pub(super) fn resolve(&mut self, variables: &Heading) -> Result<()> {
        for (value, (name, ty)) in self.positional.iter_mut().zip(variables.columns()) {
            if let Some(value) = value {
                resolve(value, name, ty)?;
            }
        }

        for (name, value) in self.named.iter_mut().filter(|(_, value)| deferred::is_deferred(value)) {
            let mut markers = variables.columns().filter(|(marker, _)| refers_to(name, marker, variables));
            let Some((_, ty)) = markers.next() else { continue };
            if markers.any(|(_, other)| other.freeze() != ty.freeze()) {
                let reason = "the markers of this name have different types; rename one";
                return Err(InvalidDetail::new(reason).column(name).into());
            }
            resolve(value, name, ty)?;
        }
        Ok(())
    }

    /// A statement with these values, and without a text or an ID.
    pub(super) fn to_wire(&self) -> BatchedStatement {
        let unset = self.positional.iter().zip(0_u32..).filter(|(value, _)| value.is_none());
        BatchedStatement {
            values: self.positional.iter().flatten().cloned().collect(),
            named_values: self.named.clone(),
            unset: unset.map(|(_, index)| index).collect(),
            ..BatchedStatement::default()
        }
    }
}

fn resolve(value: &mut v1::Value, marker: &str, ty: &Type) -> Result<(), InvalidDetail> {
    deferred::resolve(value, ty).map_err(|reason| InvalidDetail::new(reason).column(marker))
}

/// Whether a value's name refers to a marker. As on the node, a name that no marker has is tried in lower case.
fn refers_to(name: &str, marker: &str, variables: &Heading) -> bool {
    let is_folded = || name.bytes().map(|byte| byte.to_ascii_lowercase()).eq(marker.bytes());
    name == marker || (is_folded() && variables.columns().all(|(other, _)| other != name))
}
