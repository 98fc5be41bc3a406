//! USING TIMESTAMP and USING TTL.

use trefoil_model::{TTL_MAX_S, Timestamp, Type};

use crate::execution::BoundValue;
use crate::term::{Binder, Context, Receiver, Term};
use crate::{Error, Result, syntax};

/// A prepared USING clause.
#[derive(Debug)]
pub(super) struct Using {
    timestamp: Option<Term>,
    ttl: Option<Term>,
}

impl Using {
    pub(super) fn prepare(using: &syntax::Using, binder: &mut Binder<'_>) -> Result<Using> {
        let mut term = |expr: &Option<syntax::Expr>, name: &str, ty: Type| {
            expr.as_ref().map(|expr| binder.term(expr, &Receiver::new(name, ty))).transpose()
        };
        let timestamp = term(&using.timestamp, "[timestamp]", Type::BigInt)?;
        Ok(Using { timestamp, ttl: term(&using.ttl, "[ttl]", Type::Int)? })
    }

    pub(super) fn has_timestamp(&self) -> bool {
        self.timestamp.is_some()
    }

    pub(super) fn has_ttl(&self) -> bool {
        self.ttl.is_some()
    }

    /// Evaluates USING TIMESTAMP. Returns `None` if the default timestamp applies.
    pub(super) fn timestamp(&self, context: &Context<'_>) -> Result<Option<Timestamp>> {
        let bytes = match evaluate(&self.timestamp, context)? {
            BoundValue::Unset => return Ok(None),
            BoundValue::Null => return Err(Error::invalid("USING TIMESTAMP cannot be null")),
            BoundValue::Bytes(bytes) => bytes,
        };
        let bytes = bytes[..].try_into().map_err(|_| Error::invalid("USING TIMESTAMP cannot be empty"))?;
        Ok(Some(Timestamp(i64::from_be_bytes(bytes))))
    }

    /// Evaluates USING TTL, in seconds. Returns `None` if the table's default applies. Null and the empty value mean 0,
    /// no expiry.
    pub(super) fn ttl_s(&self, context: &Context<'_>) -> Result<Option<u32>> {
        let ttl_s = match evaluate(&self.ttl, context)? {
            BoundValue::Unset => return Ok(None),
            BoundValue::Null => 0,
            BoundValue::Bytes(bytes) => bytes[..].try_into().map_or(0, i32::from_be_bytes),
        };

        match u32::try_from(ttl_s) {
            Ok(ttl_s) if ttl_s <= TTL_MAX_S => Ok(Some(ttl_s)),
            _ => {
                let mistake = if ttl_s < 0 { "A TTL must be greater or equal to 0" } else { "ttl is too large" };
                Err(Error::invalid(format!("{mistake}: found {ttl_s}, expected between 0 and {TTL_MAX_S} seconds")))
            }
        }
    }
}

fn evaluate(term: &Option<Term>, context: &Context<'_>) -> Result<BoundValue> {
    term.as_ref().map_or(Ok(BoundValue::Unset), |term| term.evaluate(context))
}
