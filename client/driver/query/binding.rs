//! Fits a statement's values to the types of its markers, and learns those types again after a schema change.

use std::borrow::Cow;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;

use tokio::time::Instant;
use tonic::Code;
use trefoil_proto::v1::{InvalidDetail, Outcome};

use super::Query;
use super::prepared::Description;
use crate::error::{Error, Result};
use crate::request::write::at_index;

impl Query {
    /// The query with its deferred values resolved. The original keeps them, in case the types prove to be out of date.
    pub(super) fn resolved(&self) -> Result<Cow<'_, Query>> {
        for (at, query) in self.statements().iter().enumerate() {
            query.check_unnamed_fields().map_err(|error| self.place(error, at))?;
        }
        if !self.statements().iter().any(|query| query.values.are_deferred()) {
            return Ok(Cow::Borrowed(self));
        }

        let mut resolved = self.clone();
        for (at, query) in resolved.statements_mut().iter_mut().enumerate() {
            if let Some(variables) = query.prepared.as_ref().and_then(|prepared| prepared.variables.as_deref()) {
                query.values.resolve(variables).map_err(|error| self.place(error, at))?;
            }
        }
        Ok(Cow::Owned(resolved))
    }

    /// Whether the query must be prepared before its values can be resolved.
    pub(super) fn lacks_types(&self) -> bool {
        self.prepared.is_none() && self.values.are_deferred()
    }

    /// Prepares the statements again if outdated types can explain `error`. Returns whether the types have changed, in
    /// which case nothing was applied and the query may be sent again.
    pub(super) async fn refresh_types_after(&mut self, error: &Error, deadline: Instant) -> bool {
        let is_refusal = matches!(error, Error::Invalid(_) | Error::Refused { outcome: Outcome::NotApplied, .. });

        // The text is always sent, so this code means that a statement is no longer safe to retry.
        if is_refusal && error.code() == Code::NotFound {
            return self.prepare_where(|query| query.prepared.is_some(), deadline).await.is_ok();
        }
        if !is_refusal || error.code() != Code::InvalidArgument {
            return false;
        }

        let has_markers = |query: &Query| query.prepared.as_ref().is_some_and(|prepared| prepared.variables.is_some());
        self.prepare_where(has_markers, deadline).await.unwrap_or(false)
    }

    /// Prepares the chosen statements, with one request per text. Returns whether any has new types.
    pub(super) async fn prepare_where(&mut self, is_chosen: fn(&Query) -> bool, deadline: Instant) -> Result<bool> {
        let keyspace = self.keyspace.clone();
        let mut described: HashMap<Arc<str>, Arc<Description>> = HashMap::new();
        let mut has_changed = false;

        for query in self.statements_mut() {
            if !is_chosen(query) {
                continue;
            }
            let new = match described.entry(query.text.clone()) {
                Entry::Occupied(known) => Arc::clone(known.get()),
                Entry::Vacant(unknown) => {
                    let result = query.client.describe_statement(&keyspace, &query.text, deadline).await;
                    Arc::clone(unknown.insert(result.map_err(Error::not_applied)?))
                }
            };

            has_changed |= query.prepared.as_ref().is_none_or(|old| old.id != new.id || old.variables != new.variables);
            if let Some(descriptions) = &query.descriptions {
                descriptions.latest.store(new.clone());
            }
            query.prepared = Some(new);
        }

        Ok(has_changed)
    }

    /// Refuses tuples for user-defined types after an incompatible change, which gives the statement another ID. The
    /// application ordered its tuples for the types that it prepared with, so their values could end up in the wrong
    /// fields.
    fn check_unnamed_fields(&self) -> Result<()> {
        if let (Some(descriptions), Some(prepared)) = (&self.descriptions, &self.prepared)
            && descriptions.first.id != prepared.id
            && prepared.variables.as_deref().is_some_and(|variables| self.values.have_unnamed_fields(variables))
        {
            let reason = "a column has another type than when the statement was prepared, and a tuple may no longer \
                          match the fields of its user-defined type; check their order and prepare it again";
            return Err(InvalidDetail::new(reason).into());
        }
        Ok(())
    }

    /// In a batch, adds the index of the statement to its error.
    fn place(&self, error: Error, at: usize) -> Error {
        if self.batch.is_some() { at_index(error, at) } else { error }
    }

    fn statements_mut(&mut self) -> &mut [Query] {
        match self.batch {
            Some(ref mut batch) => batch.statements.as_mut_slice(),
            None => std::slice::from_mut(self),
        }
    }
}
