//! Carries the kind of a failed read through the core's error type and back, and identifies damaged objects.
//!
//! **Invariant:** only a missing or damaged object becomes [`Corrupt`]. Every other error, also that of an archived
//! object, travels whole inside an I/O error.

use std::io;
use std::path::Path;

use trefoil_backup::objects::damage::is_backup_object;
use trefoil_model::Corrupt;

use crate::{Class, Error};

/// A missing or damaged object in a bucket. An archived one is neither.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Damage {
    /// Its key below the cluster's prefix, if it is known to be an SSTable, a log chunk, a part or a manifest.
    pub object: Option<String>,
}

impl Damage {
    /// The damage that a failed request indicates, if any.
    pub fn of(error: &Error) -> Option<Damage> {
        is_damage(error).then(|| Damage { object: object_at(&error.place) })
    }

    /// The damage that a failed read of objects indicates, if any. A corrupt local file does not count.
    pub fn of_read(error: &trefoil_model::Error) -> Option<Damage> {
        let file = match error {
            trefoil_model::Error::Corrupt(Corrupt { file: None, .. }) => return Some(Damage { object: None }),
            trefoil_model::Error::Corrupt(Corrupt { file: Some(file), .. })
            | trefoil_model::Error::Version { file, .. } => file,
            _ => return None,
        };
        object_at(file.to_str()?).map(|key| Damage { object: Some(key) })
    }
}

/// Whether an error says that an object is damaged or missing.
pub(crate) fn is_damage(error: &Error) -> bool {
    matches!(error.class, Class::Damaged | Class::NotFound) && !error.is_archived()
}

/// Extracts a backup object's key from the end of its address, which may begin with a bucket and prefixes.
fn object_at(place: &str) -> Option<String> {
    let suffixes = place.match_indices('/').map(|(at, _)| &place[at + 1..]);
    std::iter::once(place).chain(suffixes).find(|key| is_backup_object(key)).map(str::to_owned)
}

impl Error {
    /// The object store error that caused a read to fail, unless the cause was damage.
    pub fn behind(error: &trefoil_model::Error) -> Option<&Error> {
        let trefoil_model::Error::Io { source, .. } = error else { return None };
        source.get_ref()?.downcast_ref()
    }

    /// Converts this error to the core's error for a failed read of `file`.
    pub(crate) fn reading(self, file: &Path) -> trefoil_model::Error {
        if is_damage(&self) {
            return Corrupt { file: Some(file.to_owned()), ..Corrupt::new("object", self.to_string()) }.into();
        }
        trefoil_model::Error::io("read", file, io::Error::other(self))
    }

    /// The inverse of `reading`, for a reader of the object at `key` or of the objects that it lists.
    pub(crate) fn of_read(key: &str, error: &trefoil_model::Error) -> Error {
        match (Error::behind(error), Damage::of_read(error)) {
            (Some(cause), _) => cause.clone(),
            (None, Some(Damage { object })) => {
                Error::new(Class::Damaged, "read", object.as_deref().unwrap_or(key), error.to_string())
            }
            (None, None) => Error::new(Class::Retry, "read", key, error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use trefoil_backup::objects::layout;
    use trefoil_model::NodeId;

    use super::*;

    #[test]
    fn the_damaged_object_is_that_of_the_place_and_never_one_in_the_reason() {
        let other = layout::file(&[8; 32], None);
        for key in [layout::file(&[7; 32], None), layout::file(&[7; 32], Some(9)), layout::chunk(NodeId(2), 3)] {
            for place in [key.clone(), format!("s3://log/obj/é/{key}")] {
                let error = Error::new(Class::NotFound, "GET", &place, &other);
                let expected = Some(Damage { object: Some(key.clone()) });
                assert_eq!(Damage::of(&error), expected);

                let read = error.reading(Path::new(&place));
                assert_eq!(Damage::of_read(&read), expected);
                assert_eq!(Error::of_read(&other, &read).place, key);
                assert_eq!(Damage::of(&Error::new(Class::Retry, "GET", place, "503")), None);
            }
        }

        let log = Error::new(Class::Damaged, "read", "log/00000002/", &other);
        assert_eq!(Damage::of(&log), Some(Damage { object: None }));
        assert_eq!(Damage::of_read(&Corrupt::new("block", other).at(Path::new("/data/1.sst"), 0).into()), None);
    }
}
