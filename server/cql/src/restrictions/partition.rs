//! Evaluates the restrictions of the partition key to keys or to a token range.

use smallvec::SmallVec;
use trefoil_model::{PartitionKey, Token, TokenRange};

use super::Restrictions;
use super::restriction::{Condition, Limit, Operand, Restriction, combinations};
use crate::term::Context;
use crate::{Error, Result};

/// Partition keys; usually one.
pub type PartitionKeys = SmallVec<PartitionKey, 1>;

/// A token and whether it is included; `None` for an open end.
type TokenBound = Option<(i64, bool)>;

impl Restrictions {
    /// The partitions that `=` and IN name, each once, ascending by the values of their columns. Do not call it for a
    /// scan.
    pub fn partition_keys(&self, context: &Context<'_>) -> Result<PartitionKeys> {
        let types = self.table.columns[..self.partition_len].iter().map(|column| &column.ty);
        let mut keys = PartitionKeys::new();
        for values in combinations(&self.partition, &self.table, context)? {
            keys.push(match self.is_of_view {
                true => PartitionKey::of_view(&values),
                false => PartitionKey::encode(&values, types.clone())?,
            });
        }

        if let Some(restriction) = &self.token {
            let (first, last) = self.token_bounds(restriction, context)?;
            // Unlike that of a scan, this range wraps around the end of the ring if it is inverted.
            let wraps = first.zip(last).is_some_and(|((first, _), (last, _))| first > last);
            keys.retain(|key| {
                let Token(token) = key.token();
                let is_after = first.is_none_or(|(first, inclusive)| token > first || (inclusive && token == first));
                let is_before = last.is_none_or(|(last, inclusive)| token < last || (inclusive && token == last));
                if wraps { is_after || is_before } else { is_after && is_before }
            });
        }

        Ok(keys)
    }

    /// The tokens that the statement allows; `None` if there are none.
    pub(crate) fn token_range(&self, context: &Context<'_>) -> Result<Option<TokenRange>> {
        let Some(restriction) = &self.token else { return Ok(Some(TokenRange::ALL)) };
        let (first, last) = self.token_bounds(restriction, context)?;
        let [(first, has_first), (last, has_last)] = [first, last].map(|bound| bound.unwrap_or((i64::MIN, true)));

        // No key has the smallest token. It stands for both ends of the ring, and tools end their last range with it.
        let after = (first != i64::MIN).then(|| Token(first - i64::from(has_first)));
        let up_to = (last != i64::MIN).then(|| Token(last - i64::from(!has_last)));
        let is_empty = after.is_some_and(|after| after >= up_to.unwrap_or(Token(i64::MAX)));
        Ok((!is_empty).then_some(TokenRange { after, up_to }))
    }

    fn token_bounds(&self, restriction: &Restriction, context: &Context<'_>) -> Result<(TokenBound, TokenBound)> {
        let end = |limit: &Option<Limit>| match limit {
            Some(Limit { operand, inclusive }) => {
                Ok(Some((self.token_value(restriction, operand, context)?, *inclusive)))
            }
            None => Ok::<_, Error>(None),
        };

        match &restriction.condition {
            Condition::Range { lower, upper } => Ok((end(lower)?, end(upper)?)),
            Condition::Equal(operand) => {
                let token = Some((self.token_value(restriction, operand, context)?, true));
                Ok((token, token))
            }
            _ => Err(Error::server("a token is restricted by neither = nor a range")),
        }
    }

    fn token_value(&self, restriction: &Restriction, operand: &Operand, context: &Context<'_>) -> Result<i64> {
        let values = restriction.values(operand, &self.table, context)?;
        let bytes = values.first().and_then(|value| value.as_ref().try_into().ok());
        bytes.map(i64::from_be_bytes).ok_or_else(|| Error::invalid("a token cannot be empty"))
    }
}
