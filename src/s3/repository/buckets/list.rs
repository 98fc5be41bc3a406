//! The list of a cluster's buckets, which each of them stores. It is a text record:
//!
//! ```text
//!   buckets 1 <ID of the bucket that stores this copy>
//!   bucket <ID> <version> used|forgotten s3://<bucket>/<prefix> <region> <endpoint>|- path|host <encryption> [<KMS key>]
//!   stay <node> <number> <ID> <first chunk> <since> <the node's region>
//! ```
//!
//! **Invariant:** lists only grow, and [`BucketList::merge`] gives the same result in any order. So any node may write
//! any copy, and a copy that was unreachable for a while is only behind.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write};
use std::str::FromStr;

use trefoil_backup::objects::formats::maintenance::{seal, unseal};
use trefoil_model::codec::sha256::Sha256;
use trefoil_model::{NodeId, Stamp};

use crate::{Encryption, Location};

/// The key of the list.
pub(in crate::repository) const BUCKET_LIST: &str = "maintenance/buckets";

/// The first words of the list.
const HEADER: &str = "buckets 1 ";

/// The maximum number of buckets in a list, including forgotten ones. A reader opens them all at once.
pub(super) const BUCKETS_MAX: usize = 64;

/// The version of an entry that names a mirror. No other entry changes that often.
const MIRROR_VERSION: u32 = 1 << 31;

/// Identifies a bucket, whatever endpoint leads to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct BucketId(u32);

impl BucketId {
    /// The ID that a bucket gets with its first list. One that has lost its list thus gets the same ID again.
    fn of(location: &Location) -> BucketId {
        let hash = Sha256::of(format!("{} {location}", location.endpoint.as_deref().unwrap_or_default()));
        BucketId(u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]]))
    }
}

impl fmt::Display for BucketId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0)
    }
}

impl FromStr for BucketId {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<BucketId, Self::Err> {
        u32::from_str_radix(text, 16).map(BucketId)
    }
}

/// How to reach a bucket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedBucket {
    /// The location.
    pub location: Location,
    /// The encryption that writes must request. A KMS key is valid only in its own region.
    pub encryption: Encryption,
    /// Whether an operator has declared that nothing is to be read from it any more.
    pub is_forgotten: bool,
    /// Grows with each change.
    version: u32,
}

/// The time that a node archives to one bucket. It ends with the node's next stay.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Stay {
    /// The bucket.
    pub bucket: BucketId,
    /// The first chunk of the log in this bucket. After a move, it is a copy of the last one in the previous bucket.
    pub first: u64,
    /// When the stay began; 0 if that was before the bucket had a list.
    pub since: Stamp,
    /// The node's region.
    pub region: String,
}

/// Why a list cannot be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListFault {
    /// Its checksum or one of its lines is wrong.
    Damaged,
    /// A newer release has written it.
    TooNew,
}

/// The buckets of a cluster, and which node archives to which.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BucketList {
    own: BucketId,
    buckets: BTreeMap<BucketId, ListedBucket>,
    /// By node, and by their order.
    stays: BTreeMap<(NodeId, u32), Stay>,
}

impl BucketList {
    /// The first list of a bucket.
    pub fn new(location: Location, encryption: Encryption) -> BucketList {
        let own = BucketId::of(&location);
        let listed = ListedBucket { location, encryption, is_forgotten: false, version: 0 };
        BucketList { own, buckets: BTreeMap::from([(own, listed)]), stays: BTreeMap::new() }
    }

    /// The bucket that stores this copy.
    pub fn own(&self) -> BucketId {
        self.own
    }

    /// The copy for another of its buckets.
    #[must_use]
    pub fn copy_for(&self, own: BucketId) -> BucketList {
        BucketList { own, ..self.clone() }
    }

    /// The buckets that are not forgotten. The own one always counts.
    pub fn buckets(&self) -> impl Iterator<Item = (BucketId, &ListedBucket)> {
        self.buckets.iter().filter(|(id, it)| !it.is_forgotten || **id == self.own).map(|(id, it)| (*id, it))
    }

    /// The buckets that are no longer read.
    pub fn forgotten(&self) -> impl Iterator<Item = BucketId> {
        self.buckets.iter().filter(|(id, it)| it.is_forgotten && **id != self.own).map(|(id, _)| *id)
    }

    /// One bucket, even if it is forgotten.
    pub fn bucket(&self, id: BucketId) -> Option<&ListedBucket> {
        self.buckets.get(&id)
    }

    /// Records that a bucket is in use, and how it is reached.
    pub fn set_bucket(&mut self, id: BucketId, location: Location, encryption: Encryption) {
        let version = self.buckets.get(&id).map_or(0, |known| known.version);
        let listed = ListedBucket { location, encryption, is_forgotten: false, version };
        if self.buckets.get(&id).is_none_or(|known| known.line(id) != listed.line(id)) {
            self.buckets.insert(id, ListedBucket { version: version.saturating_add(1), ..listed });
        }
    }

    /// In a mirror's copy: replaces a bucket by its own mirror. No later change in the source overrides that.
    pub fn set_mirror(&mut self, id: BucketId, location: Location, encryption: Encryption) {
        self.buckets.insert(id, ListedBucket { location, encryption, is_forgotten: false, version: MIRROR_VERSION });
    }

    /// Stops all readers from opening a bucket.
    pub fn forget(&mut self, id: BucketId) {
        if let Some(listed) = self.buckets.get_mut(&id).filter(|listed| !listed.is_forgotten) {
            listed.is_forgotten = true;
            listed.version = listed.version.saturating_add(1);
        }
    }

    /// A node's stays, the oldest first.
    pub fn stays_of(&self, node: NodeId) -> impl DoubleEndedIterator<Item = &Stay> {
        self.stays.range((node, 0)..=(node, u32::MAX)).map(|(_, stay)| stay)
    }

    /// A node's present stay.
    pub fn home_of(&self, node: NodeId) -> Option<&Stay> {
        self.stays_of(node).next_back()
    }

    /// The present stay of every node that has ever archived.
    pub fn homes(&self) -> BTreeMap<NodeId, &Stay> {
        self.stays.iter().map(|((node, _), stay)| (*node, stay)).collect()
    }

    /// Begins a node's next stay.
    pub fn add_stay(&mut self, node: NodeId, bucket: BucketId, first: u64, since: Stamp, region: &str) {
        let last = self.stays.range((node, 0)..=(node, u32::MAX)).next_back();
        let number = last.map_or(0, |((_, number), _)| number.saturating_add(1));
        self.stays.insert((node, number), Stay { bucket, first, since, region: region.replace(char::is_control, "") });
    }

    /// The regions of the nodes that archive to a bucket, or did so last.
    pub fn regions_of(&self, id: BucketId) -> BTreeSet<&str> {
        self.homes().into_values().filter(|stay| stay.bucket == id).map(|stay| stay.region.as_str()).collect()
    }

    /// The bucket that the cluster had before it had several.
    pub fn original(&self) -> Option<BucketId> {
        self.stays.values().filter(|stay| stay.since == Stamp::default()).map(|stay| stay.bucket).min()
    }

    /// Names a bucket for an operator.
    pub fn describe(&self, id: BucketId) -> String {
        let location = self.buckets.get(&id).map(|listed| listed.location.to_string()).unwrap_or_default();
        match Vec::from_iter(self.regions_of(id)).join(", ") {
            regions if regions.is_empty() => format!("bucket {id} ({location})"),
            regions => format!("bucket {id} of region {regions} ({location})"),
        }
    }

    /// The buckets that may have a chunk of a node's log, the latest first; none if the node is unknown.
    pub(super) fn buckets_of_chunk(&self, node: NodeId, number: u64) -> Vec<BucketId> {
        let mut buckets = Vec::new();
        let mut last = u64::MAX;
        for stay in self.stays_of(node).rev() {
            buckets.extend((stay.first..=last).contains(&number).then_some(stay.bucket));
            last = stay.first;
        }
        buckets
    }

    /// Whether a chunk belongs in the bucket that stores this copy.
    pub(in crate::repository) fn has_chunk(&self, node: NodeId, number: u64) -> bool {
        self.buckets_of_chunk(node, number).contains(&self.own)
    }

    /// A node that has begun separate logs in two buckets, so that the same chunk numbers mean different chunks.
    pub fn fork_with(&self, other: &BucketList) -> Option<NodeId> {
        let differs = |key, stay: &Stay| self.stays.get(key).is_some_and(|own: &Stay| own.bucket != stay.bucket);
        other.stays.iter().find(|(key, stay)| differs(*key, stay)).map(|((node, _), _)| *node)
    }

    /// Adds all that another copy knows.
    pub fn merge(&mut self, other: &BucketList) {
        for (id, theirs) in &other.buckets {
            let own = self.buckets.entry(*id).or_insert_with(|| theirs.clone());
            if (theirs.version, theirs.line(*id)) > (own.version, own.line(*id)) {
                own.clone_from(theirs);
            }
        }

        for (key, theirs) in &other.stays {
            let own = self.stays.entry(*key).or_insert_with(|| theirs.clone());
            if theirs < own {
                own.clone_from(theirs);
            }
        }
    }

    /// The object.
    pub fn encode(&self) -> String {
        let mut text = format!("{HEADER}{}\n", self.own);
        for (id, listed) in &self.buckets {
            writeln!(text, "{}", listed.line(*id)).unwrap_or(());
        }
        for ((node, number), Stay { bucket, first, since, region }) in &self.stays {
            writeln!(text, "stay {} {number} {bucket} {first} {} {region}", node.0, since.0).unwrap_or(());
        }
        seal(&text)
    }

    /// Reads what [`BucketList::encode`] wrote.
    pub fn decode(object: &[u8]) -> Result<BucketList, ListFault> {
        let text = unseal(object).ok_or(ListFault::Damaged)?;
        let text = text.strip_prefix(HEADER).ok_or(ListFault::TooNew)?;
        parse_list(text).ok_or(ListFault::Damaged)
    }
}

impl ListedBucket {
    fn line(&self, id: BucketId) -> String {
        let ListedBucket { location, encryption, is_forgotten, version } = self;
        let state = if *is_forgotten { "forgotten" } else { "used" };
        let endpoint = location.endpoint.as_deref().unwrap_or("-");
        let style = if location.path_style { "path" } else { "host" };
        let key = encryption.kms_key_id().map(|key| format!(" {key}")).unwrap_or_default();
        format!(
            "bucket {id} {version} {state} {location} {} {endpoint} {style} {}{key}",
            location.region,
            encryption.mode()
        )
    }
}

fn parse_list(text: &str) -> Option<BucketList> {
    let mut lines = text.lines();
    let mut list = BucketList { own: lines.next()?.parse().ok()?, buckets: BTreeMap::new(), stays: BTreeMap::new() };
    for line in lines {
        match line.split_once(' ')? {
            ("bucket", fields) if list.buckets.len() < BUCKETS_MAX => list.buckets.extend([parse_bucket(fields)?]),
            ("stay", fields) => list.stays.extend([parse_stay(fields)?]),
            _ => return None,
        }
    }

    let mut named = list.stays.values().map(|stay| stay.bucket).chain([list.own]);
    named.all(|id| list.buckets.contains_key(&id)).then(|| list.clone())
}

fn parse_bucket(fields: &str) -> Option<(BucketId, ListedBucket)> {
    let mut fields = fields.splitn(9, ' ');
    let id = fields.next()?.parse().ok()?;
    let version = fields.next()?.parse().ok()?;
    let is_forgotten = fields.next()? == "forgotten";

    let path = fields.next()?.strip_prefix("s3://")?;
    let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
    let location = Location {
        bucket: bucket.to_owned(),
        prefix: prefix.to_owned(),
        region: fields.next()?.to_owned(),
        endpoint: Some(fields.next()?).filter(|endpoint| *endpoint != "-").map(str::to_owned),
        path_style: fields.next()? == "path",
    };
    location.check().ok()?;

    let encryption = Encryption::parse(fields.next()?, fields.next()).ok()?;
    Some((id, ListedBucket { location, encryption, is_forgotten, version }))
}

fn parse_stay(fields: &str) -> Option<((NodeId, u32), Stay)> {
    let mut fields = fields.splitn(6, ' ');
    let key = (NodeId(fields.next()?.parse().ok()?), fields.next()?.parse().ok()?);
    let stay = Stay {
        bucket: fields.next()?.parse().ok()?,
        first: fields.next()?.parse().ok()?,
        since: Stamp(fields.next()?.parse().ok()?),
        region: fields.next()?.replace(char::is_control, ""),
    };
    Some((key, stay))
}
