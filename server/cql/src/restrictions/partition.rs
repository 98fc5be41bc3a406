//! Evaluates the restrictions of the partition key to keys or to a token range.

use smallvec::SmallVec;
use trefoil::model::{PartitionKey, Token, TokenRange};

use super::Restrictions;
use super::restriction::{Condition, Limit, Operand, Restriction, combinations};
use crate::term::Context;
use crate::{Error, Result};

/// Partition keys; usually one.
pub type PartitionKeys = SmallVec<[PartitionKey; 1]>;

impl Restrictions {
    /// The partitions that `=` and IN name, each once, ascending by the values of their columns. Not for a scan.
    pub fn partition_keys(&self, context: &Context<'_>) -> Result<PartitionKeys> {
        let types = self.table.columns[..self.partition_len].iter().map(|column| &column.ty);
        let mut keys = PartitionKeys::new();
        for values in combinations(&self.partition, &self.table, context)? {
            keys.push(PartitionKey::encode(&values, types.clone())?);
        }
        if self.token.is_some() {
            let range = self.token_range(context)?;
            keys.retain(|key| range.is_some_and(|range| range.contains(key.token())));
        }
        Ok(keys)
    }

    /// The tokens that the statement allows; `None` if there are none.
    pub(crate) fn token_range(&self, context: &Context<'_>) -> Result<Option<TokenRange>> {
        let Some(restriction) = &self.token else { return Ok(Some(TokenRange::ALL)) };
        let end = |limit: &Option<Limit>| match limit {
            Some(Limit { operand, inclusive }) => Ok((self.token_value(restriction, operand, context)?, *inclusive)),
            None => Ok::<_, Error>((i64::MIN, true)),
        };
        let ((first, has_first), (last, has_last)) = match &restriction.condition {
            Condition::Range { lower, upper } => (end(lower)?, end(upper)?),
            Condition::Equal(operand) => {
                let token = (self.token_value(restriction, operand, context)?, true);
                (token, token)
            }
            _ => return Err(Error::server("a token is restricted by neither = nor a range")),
        };
        // No key has the smallest token. It stands for both ends of the ring, and tools end their last range with it.
        let after = (first != i64::MIN).then(|| Token(first - i64::from(has_first)));
        let up_to = (last != i64::MIN).then(|| Token(last - i64::from(!has_last)));
        let is_empty = after.is_some_and(|after| after >= up_to.unwrap_or(Token(i64::MAX)));
        Ok((!is_empty).then_some(TokenRange { after, up_to }))
    }

    fn token_value(&self, restriction: &Restriction, operand: &Operand, context: &Context<'_>) -> Result<i64> {
        let values = restriction.values(operand, &self.table, context)?;
        let bytes = values.first().and_then(|value| value.as_ref().try_into().ok());
        bytes.map(i64::from_be_bytes).ok_or_else(|| Error::invalid("a token cannot be empty"))
    }
}
