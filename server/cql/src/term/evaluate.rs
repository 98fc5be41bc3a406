//! A typed expression, and its value in one execution.

use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;
use trefoil_model::Type;
use trefoil_model::value::{compare_numerically, parts};

use super::receiver::Receiver;
use crate::execution::BoundValue;
use crate::functions::Function;
use crate::meter::Meter;
use crate::values::{assemble, canonical};
use crate::{Error, Result};

/// The maximum total size of the arguments of a call, or of the elements of a literal. Each `to_json` in a chain of
/// calls can double the size.
pub const OPERANDS_MAX_BYTES: usize = 32 << 20;

/// The inputs to the evaluation of a term.
#[derive(Debug, Clone, Copy)]
pub struct Context<'a> {
    /// The value of each bind marker, as the client sent it.
    pub values: &'a [BoundValue],
    /// The wall clock in microseconds since 1970.
    pub now_us: i64,
    /// Limits the time that evaluation takes.
    pub meter: &'a Meter,
}

/// An expression with all its types and functions resolved.
#[derive(Debug, Clone)]
pub struct Term(pub(super) Node);

#[derive(Debug, Clone)]
pub(super) enum Node {
    Constant(BoundValue),
    Marker(usize, Arc<Receiver>),
    Input(usize),
    /// A collection, vector, tuple or user-defined type, from its parts.
    Composite(Type, Vec<Node>),
    Call(Arc<Function>, Vec<Node>),
    /// The function that selects an element, a set or map, and the key.
    Element(Arc<Function>, Box<[Node; 2]>),
    /// A set or map of this type, and the first and last key to keep. An unset bound is open.
    Slice(Type, Box<[Node; 3]>),
}

impl From<BoundValue> for Term {
    fn from(value: BoundValue) -> Term {
        Term(Node::Constant(value))
    }
}

impl Term {
    /// Evaluates the term. A collection without elements is not null.
    pub fn evaluate(&self, context: &Context) -> Result<BoundValue> {
        self.0.evaluate(context, &[])
    }

    /// Evaluates the term, and fails if the value is unset.
    pub fn value(&self, context: &Context) -> Result<Option<Bytes>> {
        self.0.value(context, &[])
    }

    /// Evaluates a selector. Its inputs must be valid for their types.
    pub fn select(&self, context: &Context, inputs: &[Option<Bytes>]) -> Result<Option<Bytes>> {
        let Node::Input(slot) = self.0 else { return self.0.value(context, inputs) };
        Ok(inputs.get(slot).cloned().flatten())
    }

    /// The value, if it is written out in the statement.
    pub fn constant(&self) -> Option<&BoundValue> {
        if let Node::Constant(value) = &self.0 { Some(value) } else { None }
    }

    /// The position of the marker, if the term is a single bind marker.
    pub fn marker(&self) -> Option<usize> {
        if let Node::Marker(index, _) = self.0 { Some(index) } else { None }
    }

    /// The slot of the input, if the term is a single input.
    pub fn input(&self) -> Option<usize> {
        if let Node::Input(slot) = self.0 { Some(slot) } else { None }
    }

    /// The first and last key, if the term only selects elements of this input, and the same ones in every row.
    pub(crate) fn keys_of(&self, slot: usize) -> Option<[Term; 2]> {
        self.0
            .keys_of(slot)
            .filter(|keys| keys.iter().all(|key| key.is_fixed()))
            .map(|keys| keys.map(|key| Term(key.clone())))
    }
}

impl Node {
    fn keys_of(&self, slot: usize) -> Option<[&Node; 2]> {
        let is_input = |node: &Node| matches!(node, Node::Input(other) if *other == slot);
        let children = match self {
            Node::Element(_, nodes) if is_input(&nodes[0]) => return Some([&nodes[1], &nodes[1]]),
            Node::Slice(_, nodes) if is_input(&nodes[0]) => return Some([&nodes[1], &nodes[2]]),
            Node::Element(_, nodes) => &nodes[..],
            Node::Slice(_, nodes) => &nodes[..],
            Node::Composite(_, nodes) | Node::Call(_, nodes) => nodes,
            Node::Constant(_) | Node::Marker(..) | Node::Input(_) => &[],
        };
        children.iter().find_map(|child| child.keys_of(slot))
    }

    /// Whether the node has the same value throughout an execution.
    fn is_fixed(&self) -> bool {
        match self {
            Node::Constant(_) | Node::Marker(..) => true,
            Node::Composite(_, parts) => parts.iter().all(Node::is_fixed),
            Node::Input(_) | Node::Call(..) | Node::Element(..) | Node::Slice(..) => false,
        }
    }

    pub(super) fn evaluate(&self, context: &Context, inputs: &[Option<Bytes>]) -> Result<BoundValue> {
        let value = self.compute(context, inputs)?;
        context.meter.count(if let BoundValue::Bytes(bytes) = &value { Some(bytes) } else { None })?;
        Ok(value)
    }

    fn compute(&self, context: &Context, inputs: &[Option<Bytes>]) -> Result<BoundValue> {
        let values = |nodes: &[Node]| operands(nodes, context, inputs);
        let value = match self {
            Node::Constant(value) => return Ok(value.clone()),
            Node::Marker(index, receiver) => return bound(context, *index, receiver),
            Node::Input(slot) => inputs.get(*slot).cloned().flatten(),
            // The fields of a type that is not frozen are all overwritten, so unset is null.
            Node::Composite(ty @ Type::User { frozen: false, .. }, fields) => {
                let fields = fields.iter().map(|field| field.evaluate(context, inputs).map(BoundValue::into_option));
                Some(assemble(ty, fields.collect::<Result<_>>()?)?)
            }
            Node::Composite(ty, parts) => Some(assemble(ty, values(parts)?.into_vec())?),
            Node::Call(function, arguments) => function.call(&values(arguments)?, context.now_us)?,
            Node::Element(function, nodes) => function.call(&values(&**nodes)?, context.now_us)?,
            Node::Slice(ty, nodes) => {
                let [collection, from, to] = &**nodes;
                let bounds = [from.evaluate(context, inputs)?, to.evaluate(context, inputs)?];
                slice(ty, collection.value(context, inputs)?, &bounds)?
            }
        };
        Ok(value.into())
    }

    fn value(&self, context: &Context, inputs: &[Option<Bytes>]) -> Result<Option<Bytes>> {
        match (self.evaluate(context, inputs)?, self) {
            (BoundValue::Unset, Node::Marker(_, receiver)) => {
                Err(Error::invalid(format!("{} cannot be unset; bind a value", receiver.name)))
            }
            (BoundValue::Unset, _) => Err(Error::invalid("the value cannot be unset")),
            (value, _) => Ok(value.into_option()),
        }
    }
}

fn operands(nodes: &[Node], context: &Context, inputs: &[Option<Bytes>]) -> Result<SmallVec<Option<Bytes>, 2>> {
    let mut total = 0;
    let operand = |node: &Node| {
        let value = node.value(context, inputs)?;
        total += value.as_ref().map_or(0, Bytes::len);
        if total > OPERANDS_MAX_BYTES {
            return Err(Error::invalid(format!(
                "the parts of an expression have more than {OPERANDS_MAX_BYTES} bytes"
            )));
        }
        Ok(value)
    };
    nodes.iter().map(operand).collect()
}

fn bound(context: &Context, index: usize, receiver: &Receiver) -> Result<BoundValue> {
    let Receiver { name, ty, .. } = receiver;
    match context.values.get(index) {
        Some(BoundValue::Bytes(bytes)) => match canonical(ty, bytes.clone()) {
            Ok(bytes) => Ok(BoundValue::Bytes(bytes)),
            Err(error) => Err(Error::invalid(format!("the value bound to {name} is not of type {ty}: {error}"))),
        },
        Some(other) => Ok(other.clone()),
        None => Err(Error::invalid(format!("no value is bound to {name}"))),
    }
}

fn slice(ty: &Type, collection: Option<Bytes>, [from, to]: &[BoundValue; 2]) -> Result<Option<Bytes>> {
    if *from == BoundValue::Null || *to == BoundValue::Null {
        return Err(Error::invalid("the bound of a slice cannot be null"));
    }

    let (Some(collection), Some(key_type)) = (collection, ty.part(0)) else { return Ok(None) };
    let is_inside = |entry: &&[Option<Bytes>]| {
        let key = entry[0].as_deref().unwrap_or_default();
        !matches!(from, BoundValue::Bytes(from) if compare_numerically(key_type, key, from).is_lt())
            && !matches!(to, BoundValue::Bytes(to) if compare_numerically(key_type, key, to).is_gt())
    };

    let width = if matches!(ty, Type::Map { .. }) { 2 } else { 1 };
    let kept: Vec<_> = parts(ty, &collection)?.chunks_exact(width).filter(is_inside).flatten().cloned().collect();
    if kept.is_empty() && ty.is_complex() { Ok(None) } else { assemble(ty, kept).map(Some) }
}
