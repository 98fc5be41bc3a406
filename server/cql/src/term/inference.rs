//! Infers types and chooses overloads, by Cassandra's rules.
//!
//! In a term, a call is resolved against its receiver, so `1 + 2` can be a bigint. In a selector it is resolved from its
//! arguments alone. Results are remembered for each call and receiver: trying every overload at every level of a nested
//! expression would take exponential time.

use std::borrow::Cow;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;

use trefoil_model::{Type, UserType, UserTypes};

use super::fit::Fit;
use super::literal;
use crate::functions::{self, Aggregate, Function, Site};
use crate::syntax::Expr;
use crate::values::check_size;
use crate::{Error, Result};

/// The maximum number of overloads that are tried for one statement. An operator has about 90.
pub const OVERLOADS_TRIED_MAX: usize = 2_000_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Mode {
    Term,
    Selector,
}

/// Which expressions count as having a type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Certainty {
    /// Only expressions whose type does not depend on the receiver.
    Exact,
    /// Also constants, with the type that suits them best.
    Suggested,
}

pub(super) struct Inference<'a> {
    types: &'a UserTypes,
    pub(super) keyspace: String,
    pub(super) partition_key: Vec<Type>,
    /// The resolved calls, keyed by the address of the call and the receiver's type. The addresses are valid only while
    /// one expression is being bound.
    resolved: HashMap<(usize, Option<Type>), Result<Arc<Function>>>,
    overloads_tried: usize,
}

impl<'a> Inference<'a> {
    pub(super) fn new(types: &'a UserTypes) -> Inference<'a> {
        Inference {
            types,
            keyspace: String::new(),
            partition_key: Vec::new(),
            resolved: HashMap::new(),
            overloads_tried: 0,
        }
    }

    /// Clears the resolved calls. Must be called before each new expression.
    pub(super) fn clear_resolved(&mut self) {
        self.resolved = HashMap::new();
    }

    /// The type of a hint, with its user-defined types looked up.
    pub(super) fn hinted(&self, ty: &Type) -> Result<Type> {
        let resolved =
            self.qualified(ty).resolved(self.types).map_err(|error| Error::invalid(error.to_string()))?.freeze();
        check_size(&resolved)?;
        resolved.refused().map_or(Ok(resolved), |reason| Err(Error::invalid(format!("invalid type {ty}: {reason}"))))
    }

    fn qualified(&self, ty: &Type) -> Type {
        let inner = |ty: &Type| Arc::new(self.qualified(ty));
        match ty {
            Type::User { definition, .. } if definition.keyspace.is_empty() => {
                Type::User { definition: Arc::new(UserType::named(&self.keyspace, &definition.name)), frozen: true }
            }
            Type::List { element, .. } => Type::List { element: inner(element), frozen: true },
            Type::Set { element, .. } => Type::Set { element: inner(element), frozen: true },
            Type::Map { key, value, .. } => Type::Map { key: inner(key), value: inner(value), frozen: true },
            Type::Vector { element, dimension } => Type::Vector { element: inner(element), dimension: *dimension },
            Type::Tuple(elements) => Type::Tuple(elements.iter().map(|element| self.qualified(element)).collect()),
            other => other.clone(),
        }
    }

    /// The type of an expression that has no receiver.
    pub(super) fn type_of(&mut self, expr: &Expr, mode: Mode, certainty: Certainty) -> Result<Option<Type>> {
        let ty = match expr {
            Expr::Literal(literal) => (certainty == Certainty::Suggested).then(|| literal::preferred_type(literal)),
            Expr::Input { ty, .. } => Some(ty.clone()),
            Expr::Hint(ty, _) => Some(self.hinted(ty)?),
            Expr::Cast(_, ty) => Some(ty.clone()),
            Expr::Call(..) | Expr::Arithmetic(..) | Expr::Negate(_) => {
                Some(self.resolve(expr, mode, None)?.result.clone())
            }
            Expr::Field(inner, name) => {
                Some(functions::field(&self.required_type(parenthesized(inner))?, name)?.result)
            }
            Expr::Element(inner, _) => Some(functions::element(&self.required_type(inner)?)?.result),
            Expr::Slice(inner, ..) => Some(self.required_type(inner)?),
            Expr::List(items) => {
                self.common_type(items, mode, certainty)?.map(|element| Type::List { element, frozen: true })
            }
            Expr::Set(items) => {
                self.common_type(items, mode, certainty)?.map(|element| Type::Set { element, frozen: true })
            }
            Expr::Map(pairs) if mode == Mode::Term => {
                let key = self.common_type(pairs.iter().map(|pair| &pair.0), mode, certainty)?;
                let value = self.common_type(pairs.iter().map(|pair| &pair.1), mode, certainty)?;
                key.zip(value).map(|(key, value)| Type::Map { key, value, frozen: true })
            }
            Expr::Tuple(items) if items.len() > 1 => {
                let types = items.iter().map(|item| Ok(self.type_of(item, mode, certainty)?.map(|ty| ty.freeze())));
                types.collect::<Result<Option<_>>>()?.map(Type::Tuple)
            }
            _ => None,
        };

        let is_built = matches!(expr, Expr::List(_) | Expr::Set(_) | Expr::Map(_) | Expr::Tuple(_));
        match ty.as_ref().filter(|_| is_built).and_then(Type::refused) {
            Some(reason) => Err(Error::invalid(format!("{expr} has no valid type: {reason}"))),
            None => Ok(ty),
        }
    }

    /// The type of a selector that has no receiver.
    pub(super) fn required_type(&mut self, expr: &Expr) -> Result<Type> {
        self.type_of(expr, Mode::Selector, Certainty::Exact)?.ok_or_else(|| {
            Error::invalid(format!("cannot infer the type of the selector {expr}; add a hint such as (int) before it"))
        })
    }

    /// The type of the first element that has one. For constants, a type that all the other elements fit.
    fn common_type<'e>(
        &mut self,
        items: impl IntoIterator<Item = &'e Expr>,
        mode: Mode,
        certainty: Certainty,
    ) -> Result<Option<Arc<Type>>> {
        let mut common: Option<Type> = None;
        for item in items {
            let Some(ty) = self.type_of(item, mode, certainty)? else { continue };
            if common
                .as_ref()
                .is_none_or(|common| certainty == Certainty::Suggested && Fit::of_type(&ty, common) == Fit::No)
            {
                common = Some(ty);
            }
        }

        // Collections hold no counters.
        Ok(common.map(|ty| Arc::new(if ty == Type::Counter { Type::BigInt } else { ty.freeze() })))
    }

    /// How well an expression suits a type.
    pub(super) fn fit(&mut self, expr: &Expr, mode: Mode, ty: &Type) -> Result<Fit> {
        Ok(match expr {
            Expr::Literal(literal) => literal::fit(literal, ty),
            Expr::Null => Fit::weak_if(*ty != Type::Counter),
            Expr::Marker(_) => Fit::Weak,
            Expr::Tuple(items) if items.len() == 1 && !matches!(ty, Type::Tuple(_)) => self.fit(&items[0], mode, ty)?,
            Expr::List(_) | Expr::Set(_) | Expr::Map(_) | Expr::Tuple(_) | Expr::Fields(_) => {
                let Ok(parts) = parts_of(expr, ty) else { return Ok(Fit::No) };
                let can_be_exact = !parts.is_empty() && !matches!(ty, Type::Tuple(_) | Type::User { .. });
                let mut fit = if can_be_exact { Fit::Exact } else { Fit::Weak };
                for (at, part) in parts.into_iter().enumerate() {
                    fit = fit.min(ty.part(at).map_or(Ok(Fit::No), |ty| self.fit(part, mode, ty))?);
                }
                fit
            }
            Expr::Call(..) | Expr::Arithmetic(..) | Expr::Negate(_) | Expr::Cast(..) if mode == Mode::Term => {
                // A call that cannot be resolved is reported when it is bound, with its own error.
                self.resolve(expr, mode, Some(ty)).map_or(Fit::Weak, |function| Fit::of_type(&function.result, ty))
            }
            _ => self.type_of(expr, mode, Certainty::Exact)?.map_or(Fit::No, |own| Fit::of_type(&own, ty)),
        })
    }

    /// The function of a call, an operator or a cast.
    pub(super) fn resolve(&mut self, expr: &Expr, mode: Mode, receiver: Option<&Type>) -> Result<Arc<Function>> {
        let key = (std::ptr::from_ref(expr).addr(), receiver.cloned());
        if let Some(known) = self.resolved.get(&key) {
            return known.clone();
        }

        let function = self.find_function(expr, mode, receiver).map(Arc::new);
        self.resolved.insert(key, function.clone());
        function
    }

    fn find_function(&mut self, expr: &Expr, mode: Mode, receiver: Option<&Type>) -> Result<Function> {
        let name = function_name(expr)?;
        let arguments = arguments_of(expr);
        let mut overloads = functions::overloads(&name);

        self.overloads_tried += overloads.len().max(1);
        if self.overloads_tried > OVERLOADS_TRIED_MAX {
            return Err(Error::invalid(
                "the statement has too many calls and operators; split it, or bind their results",
            ));
        }

        if overloads.len() > 1 {
            return self.choose(expr, overloads, mode, receiver);
        }
        let function = match (overloads.pop(), expr) {
            (Some(function), _) => function,
            (None, Expr::Cast(_, ty)) => return Err(Error::invalid(format!("no value can be cast to {ty}"))),
            (None, _) => {
                let types = arguments
                    .iter()
                    .map(|argument| self.suggested(&name, argument, mode))
                    .collect::<Result<Vec<_>>>()?;
                functions::generic(&name, &Site { arguments: &types, receiver, partition_key: &self.partition_key })?
            }
        };

        if function.parameters.len() != arguments.len() {
            return Err(Error::invalid(format!("{function} is called with {} argument(s)", arguments.len())));
        }
        Ok(function)
    }

    /// The overload that fits exactly, or else the only one that fits.
    fn choose(
        &mut self,
        expr: &Expr,
        overloads: Vec<Function>,
        mode: Mode,
        receiver: Option<&Type>,
    ) -> Result<Function> {
        let arguments = arguments_of(expr);
        let mut fits: HashMap<(usize, Type), Fit> = HashMap::new();
        let mut exact = Vec::new();
        let mut weak = Vec::new();

        for function in overloads {
            let suits_receiver = receiver.is_none_or(|receiver| Fit::of_type(&function.result, receiver) != Fit::No);
            if !suits_receiver || function.parameters.len() != arguments.len() {
                continue;
            }

            let mut worst = Fit::Exact;
            for (at, (argument, ty)) in arguments.iter().zip(&function.parameters).enumerate() {
                worst = worst.min(match fits.entry((at, ty.clone())) {
                    Entry::Occupied(known) => *known.get(),
                    Entry::Vacant(entry) => *entry.insert(self.fit(argument, mode, ty)?),
                });
            }

            match worst {
                Fit::Exact => exact.push(function),
                Fit::Weak => weak.push(function),
                Fit::No => {}
            }
        }

        if let Some(function) = self.most_natural(exact, &arguments, mode, receiver) {
            return Ok(function);
        }

        let has_marker = arguments.iter().any(|argument| matches!(argument, Expr::Marker(_)));
        let is_all_receiver = |function: &Function| function.parameters.iter().all(|ty| Some(ty) == receiver);
        let chosen = match weak.len() {
            0 => {
                let result = receiver.map(|ty| format!(" and yields type {ty}")).unwrap_or_default();
                let call = self.describe_call(expr, mode);
                return Err(Error::invalid(format!("there is no function that computes {call}{result}")));
            }
            1 => weak.pop(),
            _ if matches!(expr, Expr::Arithmetic(..)) && !has_marker => weak.into_iter().find(is_all_receiver),
            _ => None,
        };
        chosen.ok_or_else(|| {
            let call = self.describe_call(expr, mode);
            Error::invalid(format!("{call} is ambiguous; give its arguments type hints, as in (int) ?"))
        })
    }

    /// Chooses among several overloads that fit exactly, as happens because a nested call can have several types:
    /// `100 + 100` is also a tinyint. Cassandra leaves the choice open. This prefers the receiver's type, then the one
    /// that the argument has on its own.
    fn most_natural(
        &mut self,
        mut exact: Vec<Function>,
        arguments: &[&Expr],
        mode: Mode,
        receiver: Option<&Type>,
    ) -> Option<Function> {
        if exact.len() < 2 {
            return exact.pop();
        }

        let own = |argument: &&Expr| self.type_of(parenthesized(argument), mode, Certainty::Suggested).ok().flatten();
        let own: Vec<_> = arguments.iter().map(own).collect();
        let rank = |(ty, own): (&Type, &Option<Type>)| {
            [receiver, own.as_ref()].iter().position(|preferred| *preferred == Some(ty)).unwrap_or(2)
        };
        exact.into_iter().min_by_key(|function| function.parameters.iter().zip(&own).map(rank).sum::<usize>())
    }

    /// The type that an argument suggests to a generic function.
    fn suggested(&mut self, function: &str, argument: &Expr, mode: Mode) -> Result<Option<Type>> {
        match (argument, mode) {
            (Expr::List(items), _) if function.starts_with("similarity_") => {
                let dimension = u16::try_from(items.len()).ok().filter(|dimension| *dimension > 0);
                Ok(dimension.map(|dimension| Type::Vector { element: Arc::new(Type::Float), dimension }))
            }
            // It may be a call that needs a receiver, such as `from_json`.
            (_, Mode::Term) => Ok(self.type_of(argument, mode, Certainty::Suggested).unwrap_or(None)),
            (_, Mode::Selector) => self.type_of(argument, mode, Certainty::Suggested),
        }
    }

    /// Describes a call by the types of its arguments, such as `int + text`, because the arguments themselves may be
    /// huge.
    fn describe_call(&mut self, expr: &Expr, mode: Mode) -> String {
        let mut described = |argument: &Expr| match self.type_of(argument, mode, Certainty::Suggested) {
            Ok(Some(ty)) => ty.to_string(),
            _ => "?".to_owned(),
        };
        match expr {
            Expr::Arithmetic(left, operator, right) => format!("{} {operator} {}", described(left), described(right)),
            Expr::Cast(inner, ty) => format!("CAST({} AS {ty})", described(inner)),
            Expr::Negate(inner) => format!("-{}", described(inner)),
            Expr::Call(name, arguments) => {
                format!("{name}({})", arguments.iter().map(described).collect::<Vec<_>>().join(", "))
            }
            other => other.to_string(),
        }
    }
}

fn function_name(expr: &Expr) -> Result<Cow<'_, str>> {
    match expr {
        Expr::Arithmetic(_, operator, _) => Ok(functions::operator_name(*operator).into()),
        Expr::Negate(_) => Ok(functions::NEGATE.into()),
        Expr::Cast(_, ty) => Ok(functions::cast_name(ty).into()),
        Expr::Call(name, _) if Aggregate::is_named(name) => {
            Err(Error::invalid(format!("the aggregate {name} can only be a selector, outside other aggregates")))
        }
        Expr::Call(name, _) => name.native().map(Cow::from).ok_or_else(|| {
            Error::invalid(format!("unknown function {name}; user-defined functions are not supported"))
        }),
        _ => Err(Error::server(format!("{expr} is not a call"))),
    }
}

pub(super) fn arguments_of(expr: &Expr) -> Vec<&Expr> {
    match expr {
        Expr::Arithmetic(left, _, right) => vec![left, right],
        Expr::Negate(inner) | Expr::Cast(inner, _) => vec![inner],
        Expr::Call(_, arguments) => arguments.iter().collect(),
        _ => Vec::new(),
    }
}

/// The expression inside the parentheses of `((type) value).field`.
pub(super) fn parenthesized(expr: &Expr) -> &Expr {
    match expr {
        Expr::Tuple(items) if items.len() == 1 => &items[0],
        other => other,
    }
}

/// The parts of a literal in brackets, in the order in which a value of `ty` holds them. The error says why the literal
/// is not such a value.
pub(super) fn parts_of<'e>(expr: &'e Expr, ty: &Type) -> Result<Vec<&'e Expr>, String> {
    match (expr, ty) {
        (Expr::List(items), Type::Vector { dimension, .. }) if items.len() != usize::from(*dimension) => {
            Err(format!("it has {} elements", items.len()))
        }
        (Expr::Tuple(items), Type::Tuple(types)) if items.len() > types.len() => {
            Err(format!("it has {} elements", items.len()))
        }
        (Expr::List(items), Type::List { .. } | Type::Vector { .. })
        | (Expr::Set(items), Type::Set { .. })
        | (Expr::Tuple(items), Type::Tuple(_)) => Ok(items.iter().collect()),
        (Expr::Set(items), Type::Map { .. }) if items.is_empty() => Ok(Vec::new()),
        (Expr::Map(pairs), Type::Map { .. }) => Ok(pairs.iter().flat_map(|(key, value)| [key, value]).collect()),
        (Expr::Fields(fields), Type::User { definition, .. }) => {
            let mut parts = vec![&Expr::Null; definition.fields.len()];
            for (name, value) in fields {
                parts[definition.position(name).ok_or_else(|| format!("the type has no field {name}"))?] = value;
            }
            Ok(parts)
        }
        _ => Err("it is a literal of another kind of type".to_owned()),
    }
}
