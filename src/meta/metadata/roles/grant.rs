//! Rights, the scopes on which they are granted, and the objects that a scope covers.

use std::fmt;

/// Longest endpoint, bucket name and key prefix of a grant, each in bytes.
const PATH_BYTES_MAX: usize = 512;

/// The maximum number of characters of a name that a message shows.
const SHOWN_CHARS_MAX: usize = 200;

/// A kind of operation that a role may be allowed. The numbers are stored and never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Right {
    /// Read rows.
    Read = 1,
    /// Write and delete rows, and change counters.
    Write = 2,
    /// Create, alter, truncate and drop.
    Schema = 3,
    /// See the status and metrics of the cluster.
    Monitor = 4,
    /// Make backups and snapshots. Includes [`Right::Monitor`].
    Backup = 5,
    /// Restore from backups. Includes [`Right::Monitor`].
    Restore = 6,
    /// Verify and repair replicas, flush, compact and control hints. Includes [`Right::Monitor`].
    Repair = 7,
    /// Manage roles and the cluster. Includes all other rights on all objects.
    Admin = 8,
}

/// The objects to which a grant applies.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    /// The cluster with all its keyspaces, but no bucket.
    Everything,
    /// A keyspace with its present and future tables and types.
    Keyspace(String),
    /// A table, by keyspace and name.
    Table(String, String),
    /// The objects at or below a path in an object store.
    Bucket(BucketPath),
}

/// A path in an object store.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct BucketPath {
    /// The store's URL; empty for the default endpoint of the nodes.
    pub endpoint: String,
    /// The bucket.
    pub bucket: String,
    /// The key prefix, without a slash at either end; empty for the whole bucket.
    pub prefix: String,
}

/// The object of an operation. It need not exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Object<'a> {
    /// The cluster as a whole.
    Cluster,
    /// A keyspace as a whole.
    Keyspace(&'a str),
    /// A table, by keyspace and name.
    Table(&'a str, &'a str),
    /// A path in an object store.
    Bucket(&'a BucketPath),
}

/// A right on a scope.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Grant {
    /// The right.
    pub right: Right,
    /// The objects to which it applies.
    pub scope: Scope,
}

impl Right {
    /// Every right, by ascending number.
    pub const ALL: [Right; 8] = [
        Right::Read,
        Right::Write,
        Right::Schema,
        Right::Monitor,
        Right::Backup,
        Right::Restore,
        Right::Repair,
        Right::Admin,
    ];

    /// The name that users know it by.
    pub fn name(self) -> &'static str {
        match self {
            Right::Read => "read",
            Right::Write => "write",
            Right::Schema => "schema",
            Right::Monitor => "monitor",
            Right::Backup => "backup",
            Right::Restore => "restore",
            Right::Repair => "repair",
            Right::Admin => "admin",
        }
    }

    /// The right with this number.
    pub fn from_code(code: u8) -> Option<Right> {
        Right::ALL.into_iter().find(|right| *right as u8 == code)
    }

    /// Whether a holder of this right also has `other`.
    pub fn includes(self, other: Right) -> bool {
        match self {
            Right::Admin => true,
            Right::Backup | Right::Restore | Right::Repair => other == self || other == Right::Monitor,
            Right::Read | Right::Write | Right::Schema | Right::Monitor => other == self,
        }
    }
}

impl Scope {
    /// The widest object in this scope.
    pub fn object(&self) -> Object<'_> {
        match self {
            Scope::Everything => Object::Cluster,
            Scope::Keyspace(name) => Object::Keyspace(name),
            Scope::Table(keyspace, table) => Object::Table(keyspace, table),
            Scope::Bucket(path) => Object::Bucket(path),
        }
    }

    fn covers(&self, object: Object<'_>) -> bool {
        match (self, object) {
            (Scope::Bucket(granted), Object::Bucket(asked)) => granted.contains(asked),
            (_, Object::Bucket(_)) => false,
            (Scope::Everything, _) => true,
            (Scope::Keyspace(granted), Object::Keyspace(name) | Object::Table(name, _)) => granted == name,
            (Scope::Table(..), _) => self.object() == object,
            (Scope::Keyspace(_) | Scope::Bucket(_), _) => false,
        }
    }
}

impl BucketPath {
    /// Creates a path. A trailing slash of `prefix` is ignored.
    pub fn new(endpoint: &str, bucket: &str, prefix: &str) -> BucketPath {
        let prefix = prefix.strip_suffix('/').unwrap_or(prefix).to_owned();
        BucketPath { endpoint: endpoint.to_owned(), bucket: bucket.to_owned(), prefix }
    }

    /// Whether `other` is this path or lies below it. Whole segments are compared, and a path that a store might
    /// normalize to another one is never contained.
    pub fn contains(&self, other: &BucketPath) -> bool {
        let mut segments = other.segments();
        self.endpoint == other.endpoint
            && self.bucket == other.bucket
            && other.segments().all(is_segment)
            && self.segments().all(|own| segments.next() == Some(own))
    }

    fn segments(&self) -> impl Iterator<Item = &str> {
        self.prefix.split('/').filter(|_| !self.prefix.is_empty())
    }

    fn check(&self) -> Result<(), String> {
        let BucketPath { endpoint, bucket, prefix } = self;
        if [endpoint, bucket, prefix].iter().any(|part| part.len() > PATH_BYTES_MAX) {
            return Err(format!(
                "an endpoint, a bucket name and a prefix may each have {PATH_BYTES_MAX} bytes at most"
            ));
        }

        let is_in_host = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | ':' | '[' | ']');
        let host = endpoint.strip_prefix("http://").or_else(|| endpoint.strip_prefix("https://"));
        if !endpoint.is_empty() && host.is_none_or(|host| host.is_empty() || !host.chars().all(is_in_host)) {
            return Err("the endpoint must be http:// or https://, a host and optionally a port".to_owned());
        }

        if !is_segment(bucket) || !self.segments().all(is_segment) {
            let rule = "must consist of letters, digits and -_.= in segments separated by single slashes";
            return Err(format!("{} {rule}", Object::Bucket(self)));
        }
        Ok(())
    }
}

fn is_segment(text: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.' | '=');
    !matches!(text, "" | "." | "..") && text.chars().all(is_plain)
}

impl Grant {
    /// Whether this grant gives `right` on `object`.
    pub fn allows(&self, right: Right, object: Object<'_>) -> bool {
        match (self.right, &self.scope) {
            (Right::Admin, _) => true,
            (own, Scope::Everything) => own.includes(right) && self.scope.covers(object),
            (own, scope) => own == right && scope.covers(object),
        }
    }

    /// Fails with an explanation if the right cannot be granted on the scope.
    pub(super) fn check(&self) -> Result<(), String> {
        let right = self.right.name();
        match (self.right, &self.scope) {
            (_, Scope::Everything) => Ok(()),
            (Right::Restore, Scope::Bucket(path)) => path.check(),
            (_, Scope::Bucket(_)) => Err(format!("only restore can be granted on a bucket, not {right}")),
            (Right::Read | Right::Write | Right::Schema, _) => Ok(()),
            _ => Err(format!("{right} applies to the whole cluster; it cannot be granted on a keyspace or table")),
        }
    }
}

/// A name from a request as a message shows it: escaped, and of bounded length.
fn shown(name: &str) -> String {
    name.chars().take(SHOWN_CHARS_MAX).flat_map(char::escape_debug).collect()
}

impl fmt::Display for Object<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Object::Cluster => f.write_str("the cluster"),
            Object::Keyspace(name) => write!(f, "keyspace {}", shown(name)),
            Object::Table(keyspace, table) => write!(f, "table {}.{}", shown(keyspace), shown(table)),
            Object::Bucket(BucketPath { endpoint, bucket, prefix }) => {
                write!(f, "s3://{}", shown(bucket))?;
                if !prefix.is_empty() {
                    write!(f, "/{}", shown(prefix))?;
                }
                // User information in a URL is a credential.
                let host = endpoint.rsplit('@').next().unwrap_or_default();
                if host.is_empty() { Ok(()) } else { write!(f, " at {}", shown(host)) }
            }
        }
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on {}", self.right.name(), self.scope.object())
    }
}
