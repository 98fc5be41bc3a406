//! Turns the expressions of one statement into terms, and collects its bind variables.

use std::sync::Arc;

use trefoil_model::{Table, Type, UserTypes};

use super::evaluate::{Context, Node, Term};
use super::fit::Fit;
use super::inference::{Inference, Mode, arguments_of, parenthesized, parts_of};
use super::literal;
use super::receiver::{Receiver, Variable};
use crate::execution::BoundValue;
use crate::meter::Meter;
use crate::syntax::{Expr, LiteralKind};
use crate::{Error, Result, functions};

/// The name of a `?` in a selector.
const SELECTION: &str = "[selection]";

/// The most fields that the literals of a statement may omit. Each takes memory as a null, although it has no text.
const OMITTED_FIELDS_MAX: usize = 1 << 20;

/// Binds the expressions of one statement, or of one batch.
pub struct Binder<'a> {
    inference: Inference<'a>,
    table: String,
    names: &'a [Option<String>],
    variables: Vec<Option<Variable>>,
    is_volatile: bool,
    omitted_fields: usize,
}

impl<'a> Binder<'a> {
    /// Creates a binder for a parsed statement with these bind `markers`. Type hints may refer to `types`.
    pub fn new(types: &'a UserTypes, markers: &'a [Option<String>]) -> Binder<'a> {
        let variables = vec![None; markers.len()];
        let inference = Inference::new(types);
        Binder { inference, table: String::new(), names: markers, variables, is_volatile: false, omitted_fields: 0 }
    }

    /// Sets the table to which the following expressions refer.
    pub fn set_table(&mut self, keyspace: &str, table: &Table) {
        keyspace.clone_into(&mut self.inference.keyspace);
        self.inference.partition_key = table.partition_types().cloned().collect();
        self.table.clone_from(&table.name);
    }

    /// Binds an expression as a value for `receiver`.
    pub fn term(&mut self, expr: &Expr, receiver: &Receiver) -> Result<Term> {
        self.inference.clear_resolved();
        self.bind(expr, Mode::Term, receiver).map(Term)
    }

    /// Binds a selector, and returns it with its type. Its columns, attributes and aggregates must have been replaced
    /// by inputs.
    pub fn selector(&mut self, expr: &Expr) -> Result<(Term, Type)> {
        self.inference.clear_resolved();
        let (node, ty) = self.bind_alone(expr)?;
        Ok((Term(node), ty))
    }

    /// Whether any term bound so far depends on the clock or on random numbers.
    pub(crate) fn is_volatile(&self) -> bool {
        self.is_volatile
    }

    /// The bind variables, in the order of their markers.
    pub fn finish(self) -> Result<Vec<Variable>> {
        let unused = |at: usize| Error::invalid(format!("bind marker {} has no effect; remove it", at + 1));
        self.variables.into_iter().enumerate().map(|(at, variable)| variable.ok_or_else(|| unused(at))).collect()
    }

    fn bind_alone(&mut self, expr: &Expr) -> Result<(Node, Type)> {
        let receiver = Receiver::new(SELECTION, self.inference.required_type(expr)?);
        Ok((self.bind(expr, Mode::Selector, &receiver)?, receiver.ty))
    }

    fn bind(&mut self, expr: &Expr, mode: Mode, receiver: &Receiver) -> Result<Node> {
        match expr {
            Expr::Literal(literal) if is_now(literal.kind, &literal.text, &receiver.ty) => {
                self.is_volatile = true;
                Ok(Node::Call(Arc::new(functions::current_timestamp()), Vec::new()))
            }
            Expr::Literal(literal) => Ok(Node::Constant(BoundValue::Bytes(literal::value(literal, receiver)?))),
            Expr::Null if receiver.ty == Type::Counter => {
                Err(Error::invalid(format!("the counter {} cannot be changed by null", receiver.name)))
            }
            Expr::Null => Ok(Node::Constant(BoundValue::Null)),
            Expr::Marker(index) => self.bind_marker(*index, receiver),
            Expr::Tuple(items) if items.len() == 1 && !matches!(receiver.ty, Type::Tuple(_)) => {
                self.bind(&items[0], mode, receiver)
            }
            Expr::List(_) | Expr::Set(_) | Expr::Map(_) | Expr::Tuple(_) | Expr::Fields(_) => {
                self.bind_composite(expr, mode, receiver)
            }
            Expr::Hint(ty, inner) if mode == Mode::Term => {
                let ty = self.inference.hinted(ty)?;
                if self.inference.fit(inner, mode, &ty)? == Fit::No {
                    return Err(Error::invalid(format!("{inner} is not of type {ty}")));
                }
                check_assignable(expr, &ty, receiver)?;
                self.bind(inner, mode, receiver)
            }
            _ => {
                let (node, ty) = self.bind_typed(expr, mode, receiver)?;
                Ok(match check_assignable(expr, &ty, receiver)? {
                    Fit::Exact => node,
                    _ => Node::Call(Arc::new(functions::conversion(&ty, &receiver.ty)), vec![node]),
                })
            }
        }
    }

    /// Binds an expression that has a type of its own.
    fn bind_typed(&mut self, expr: &Expr, mode: Mode, receiver: &Receiver) -> Result<(Node, Type)> {
        let (function, arguments) = match expr {
            Expr::Input { slot, ty, .. } => return Ok((Node::Input(*slot), ty.clone())),
            Expr::Hint(ty, inner) => {
                let hinted = Receiver::new(SELECTION, self.inference.hinted(ty)?);
                return Ok((self.bind(inner, mode, &hinted)?, hinted.ty));
            }
            Expr::Cast(inner, ty) if mode == Mode::Selector && self.inference.required_type(inner)? == *ty => {
                return self.bind_alone(inner);
            }
            Expr::Call(..) | Expr::Arithmetic(..) | Expr::Negate(_) | Expr::Cast(..) => {
                let function = self.inference.resolve(expr, mode, (mode == Mode::Term).then_some(&receiver.ty))?;
                let mut arguments = Vec::new();
                for (at, (argument, ty)) in arguments_of(expr).into_iter().zip(&function.parameters).enumerate() {
                    let name = if mode == Mode::Term {
                        format!("arg{at}(system.{})", function.name)
                    } else {
                        SELECTION.into()
                    };
                    arguments.push(self.bind(argument, mode, &Receiver::new(name, ty.clone()))?);
                }
                (function, arguments)
            }
            Expr::Field(inner, name) => {
                let (value, ty) = self.bind_alone(parenthesized(inner))?;
                (Arc::new(functions::field(&ty, name)?), vec![value])
            }
            Expr::Element(inner, key) => {
                let (collection, ty) = self.bind_alone(inner)?;
                let key = self.bind_key(inner, &ty, Some(key))?;
                let function = functions::element(&ty)?;
                let result = function.result.clone();
                return Ok((Node::Element(Arc::new(function), Box::new([collection, key])), result));
            }
            Expr::Slice(inner, from, to) => {
                let (collection, ty) = self.bind_alone(inner)?;
                let from = self.bind_key(inner, &ty, from.as_deref())?;
                let to = self.bind_key(inner, &ty, to.as_deref())?;
                return Ok((Node::Slice(ty.clone(), Box::new([collection, from, to])), ty));
            }
            _ => return Err(Error::invalid(format!("{expr} cannot be used here"))),
        };

        self.is_volatile |= function.parameters.is_empty();
        let ty = function.result.clone();
        Ok((Node::Call(function, arguments), ty))
    }

    /// Binds the key of an element, or a bound of a slice.
    fn bind_key(&mut self, collection: &Expr, ty: &Type, key: Option<&Expr>) -> Result<Node> {
        let receiver = Receiver::new(collection.to_string(), ty.clone()).part(0);
        let Some(receiver) = receiver.filter(|_| matches!(ty, Type::Set { .. } | Type::Map { .. })) else {
            return Err(Error::invalid(format!(
                "only sets and maps have elements to select, and {collection} is a {ty}"
            )));
        };
        key.map_or(Ok(Node::Constant(BoundValue::Unset)), |key| self.bind(key, Mode::Term, &receiver))
    }

    fn bind_marker(&mut self, index: usize, receiver: &Receiver) -> Result<Node> {
        let (Some(name), Some(variable)) = (self.names.get(index), self.variables.get_mut(index)) else {
            return Err(Error::server("a bind marker belongs to another statement"));
        };

        let receiver = Receiver { name: name.as_ref().unwrap_or(&receiver.name).clone(), ..receiver.clone() };
        let Receiver { name, ty, column } = receiver.clone();
        *variable =
            Some(Variable { keyspace: self.inference.keyspace.clone(), table: self.table.clone(), name, ty, column });
        Ok(Node::Marker(index, Arc::new(receiver)))
    }

    fn bind_composite(&mut self, expr: &Expr, mode: Mode, receiver: &Receiver) -> Result<Node> {
        let Receiver { name, ty, .. } = receiver;
        let invalid =
            |reason: &str| Error::invalid(format!("the value is not valid for {name} of type {ty}: {reason}"));
        let is_collection = matches!(ty, Type::List { .. } | Type::Set { .. } | Type::Map { .. });

        let given = parts_of(expr, ty).map_err(|reason| invalid(&reason))?;
        if let Expr::Fields(fields) = expr {
            self.omitted_fields += given.len().saturating_sub(fields.len());
            if self.omitted_fields > OMITTED_FIELDS_MAX {
                return Err(Error::invalid(format!(
                    "the statement's literals omit more than {OMITTED_FIELDS_MAX} fields; split it, or bind its values"
                )));
            }
        }

        let mut parts = Vec::new();
        for (at, part) in given.into_iter().enumerate() {
            let mut receiver = receiver.part(at).ok_or_else(|| invalid("it has too many elements"))?;
            if mode == Mode::Selector {
                receiver.name = SELECTION.to_owned();
            }
            parts.push(self.bind(part, mode, &receiver)?);
        }

        if mode == Mode::Term && is_collection && parts.iter().any(has_marker) {
            return Err(invalid("a collection literal cannot contain bind markers; bind the whole collection"));
        }

        let is_constant = parts.iter().all(|part| matches!(part, Node::Constant(_)));
        let node = Node::Composite(ty.clone(), parts);
        if !is_constant {
            return Ok(node);
        }
        node.evaluate(&Context { values: &[], now_us: 0, meter: &Meter::default() }, &[])
            .map(Node::Constant)
            .map_err(|error| invalid(&error.message))
    }
}

/// Whether a literal is the timestamp `'now'`.
fn is_now(kind: LiteralKind, text: &str, ty: &Type) -> bool {
    *ty == Type::Timestamp && kind == LiteralKind::String && text.eq_ignore_ascii_case("now")
}

fn check_assignable(expr: &Expr, own: &Type, Receiver { name, ty, .. }: &Receiver) -> Result<Fit> {
    match Fit::of_type(own, ty) {
        Fit::No => Err(Error::invalid(format!("{expr} has type {own}, but {name} has type {ty}"))),
        fit => Ok(fit),
    }
}

fn has_marker(node: &Node) -> bool {
    match node {
        Node::Marker(..) => true,
        Node::Composite(_, nodes) | Node::Call(_, nodes) => nodes.iter().any(has_marker),
        _ => false,
    }
}
