//! Whether the values of a backup keep their meaning under the user-defined types that the cluster has now.
//!
//! Values store fields by position, and a restore uses the cluster's type where one has the same name. A type that was
//! dropped and created again can have the same field names at other positions.
//!
//! This is checked before a restore is proposed, not when its entry is applied: entries that are already in a log must
//! keep their effect.

use trefoil_model::UserType;

use crate::metadata::refusal::{Reason, Refusal};
use crate::metadata::schema::Schema;

impl Schema {
    /// Compares the types of a backup, nested ones included, with the cluster's types of the same names. Returns a
    /// warning for each field that has another name now.
    ///
    /// # Errors
    /// A field has moved, is missing or has another type.
    pub fn check_restored_types(&self, types: &[UserType]) -> Result<Vec<String>, Refusal> {
        let mut warnings = Vec::new();
        for old in types {
            let Some(current) = self.types.get(&(old.keyspace.clone(), old.name.clone())) else { continue };
            let subject = format!("type {}.{}", old.keyspace, old.name);
            if let Some(difference) = (0..old.fields.len()).find_map(|at| self.difference(old, current, at)) {
                let explanation = format!(
                    "{difference}, so restored values would be misread; drop the type and whatever uses it, restore into \
                     another cluster, or copy the rows by field name with `trefoil backup export` and `trefoil import`"
                );
                return Err(Refusal::new(Reason::Exists, subject, explanation));
            }

            let renamed = old.fields.iter().zip(&current.fields).filter(|(old, new)| old.name != new.name);
            warnings.extend(renamed.map(|(old, new)| {
                format!(
                    "{subject}: field {} of the backup is restored as {}, the field at the same position",
                    old.name, new.name
                )
            }));
        }
        Ok(warnings)
    }

    /// Why the field of `old` at position `at` cannot be read as the field of `current` there.
    fn difference(&self, old: &UserType, current: &UserType, at: usize) -> Option<String> {
        let field = old.fields.get(at)?;
        let name = &field.name;
        if let Some(moved) = current.position(name).filter(|position| *position != at) {
            return Some(format!("field {name} is at position {} in the backup and at {} here", at + 1, moved + 1));
        }
        let Some(here) = current.fields.get(at) else {
            return Some(format!("field {name} of the backup is missing here"));
        };

        // Nested types are compared by name here; their fields are compared separately.
        let is_same = field.ty.resolved(&self.types).is_ok_and(|ty| ty == here.ty);
        (!is_same).then(|| format!("field {name} is {} in the backup and {} here", field.ty, here.ty))
    }
}
