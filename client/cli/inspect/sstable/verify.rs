//! `trefoil sstable verify`: verifies every byte against its checksum.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::json;
use trefoil_storage::sstable::SstableMeta;
use uuid::Uuid;

use crate::connection::global::Global;
use crate::inspect::offline::{self, Sstables};
use crate::terminal::error::{Error, Result};
use crate::terminal::output;

/// The files that the manifest lists, by ID.
type Listed = BTreeMap<Uuid, SstableMeta>;

/// A file that has passed verification.
struct Verified {
    bytes: u64,
    /// Whether a manifest had a hash to compare the file with.
    is_listed: bool,
}

/// Verifies all files, and continues after a damaged one.
pub fn run(sstables: &Sstables, global: &Global) -> Result<()> {
    let mut faults = 0;
    let listed = match sstables.listed() {
        Ok(listed) => listed,
        Err(error) => {
            faults += 1;
            print_fault(&error, global)?;
            Listed::new()
        }
    };

    for path in &sstables.paths {
        match verify(path, &listed) {
            Ok(verified) => output::line(&shown(path, &verified, global))?,
            Err(error) => {
                faults += 1;
                print_fault(&error, global)?;
            }
        }
    }

    if faults == 0 { Ok(()) } else { Err(Error::Faults(faults)) }
}

fn verify(path: &Path, listed: &Listed) -> trefoil_model::Result<Verified> {
    let sstable = offline::open(path)?;

    let named = path.file_stem().and_then(|stem| stem.to_str()).and_then(|stem| Uuid::try_parse(stem).ok());
    // Look it up by file name first, so that a file under another file's name fails the comparison of hashes.
    let meta = named.and_then(|id| listed.get(&id)).or_else(|| listed.get(&sstable.id()));

    let outcome = match meta {
        Some(meta) => sstable.verify(&meta.hash),
        None => sstable.verify_unlisted(),
    };
    outcome.map_err(|error| error.in_file(path, 0))?;

    Ok(Verified { bytes: sstable.bytes(), is_listed: meta.is_some() })
}

fn shown(path: &Path, verified: &Verified, global: &Global) -> String {
    let Verified { bytes, is_listed } = verified;
    if global.json {
        return json!({ "file": path.display().to_string(), "bytes": bytes, "listed": is_listed, "error": null })
            .to_string();
    }
    let hash = if *is_listed { "hash matches the manifest" } else { "hash not checked (not in a manifest)" };
    format!("{}: intact, {bytes} bytes, {hash}", path.display())
}

fn print_fault(error: &trefoil_model::Error, global: &Global) -> Result<()> {
    output::line(&if global.json { offline::fault(error).to_string() } else { error.to_string() })
}
