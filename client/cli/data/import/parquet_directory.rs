//! Finds the Parquet files of a directory that Spark, Hive, pandas or `backup export` has written.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};

use percent_encoding::percent_decode;

use crate::formats::parquet::{Datum, recorded_time};
use crate::formats::rows::Format;
use crate::terminal::error::{Error, Result};
use crate::terminal::fault::Fault;

/// Limits on the number of files and directories in one import, and on their nesting depth. Links can form loops.
const ENTRIES_MAX: usize = 1_000_000;
const DEPTH_MAX: usize = 16;

/// The value of a partition column that is null.
const NULL: &str = "__HIVE_DEFAULT_PARTITION__";

/// The files below `root` with their sizes, sorted by path, so that every run numbers their rows alike.
pub fn files(root: &Path) -> Result<Vec<(PathBuf, u64)>> {
    let refused = |path: &Path, why: &str| Error::from(Fault::new(format!("{} {why}", path.display())));
    let mut files = Vec::new();
    let mut pending = vec![(root.to_owned(), 0)];
    let mut entries = 0;

    while let Some((directory, depth)) = pending.pop() {
        let failed = |source| Error::file("read", &directory, source);
        for entry in fs::read_dir(&directory).map_err(failed)? {
            let path = entry.map_err(failed)?.path();
            entries += 1;
            if entries > ENTRIES_MAX || depth > DEPTH_MAX {
                let why = format!("has over {ENTRIES_MAX} entries or {DEPTH_MAX} levels; import it in parts");
                return Err(refused(root, &why));
            }

            if !is_data(&path.file_name().unwrap_or_default().to_string_lossy()).map_err(|why| refused(&path, why))? {
                continue;
            }

            let metadata = fs::metadata(&path).map_err(|source| Error::file("read", &path, source))?;
            // Hive's files have no extension.
            let is_parquet = path.extension().is_none() || Format::of_file(&path) == Some(Format::Parquet);
            if metadata.is_dir() {
                pending.push((path, depth + 1));
            } else if metadata.is_file() && is_parquet {
                files.push((path, metadata.len()));
            } else {
                return Err(refused(&path, "is not a Parquet file; move it away, or import the files one by one"));
            }
        }
    }

    files.sort();
    if !files.windows(2).all(|pair| data_set(&pair[0].0).eq(data_set(&pair[1].0))) {
        return Err(refused(root, "holds several data sets; import its subdirectories one by one"));
    }
    if let Some(reason) = missing_or_surplus_parts(&files) {
        return Err(refused(
            root,
            &format!("{reason}; export into an empty directory, or import the files one by one"),
        ));
    }
    if has_several_times(&files)? {
        return Err(refused(
            root,
            "has parts of different backups or times, which together match none of them; export all parts again into \
             an empty directory, with the same --at or --backup",
        ));
    }
    Ok(files)
}

/// The number of parts of the export of a file that is named like `part-00001-of-00004.parquet`.
fn total_parts(path: &Path) -> Option<usize> {
    let (_, total) = path.file_stem()?.to_str()?.strip_prefix("part-")?.split_once("-of-")?;
    total.parse().ok()
}

/// Whether the parts of one directory differ in the point in time that they record, or only some record one.
fn has_several_times(files: &[(PathBuf, u64)]) -> Result<bool> {
    for siblings in files.chunk_by(|(one, _), (other, _)| one.parent() == other.parent()) {
        let mut times = BTreeSet::new();
        for (path, _) in siblings.iter().filter(|(path, _)| total_parts(path).is_some()) {
            let time = fs::File::open(path).and_then(|file| recorded_time(&file));
            times.insert(time.map_err(|source| Error::file("read", path, source))?);
        }
        if times.len() > 1 {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Why the files that are named like `part-00001-of-00004.parquet` are not those of one complete export.
fn missing_or_surplus_parts(files: &[(PathBuf, u64)]) -> Option<String> {
    // Each directory like `year=2013` has its own parts.
    files.chunk_by(|(one, _), (other, _)| one.parent() == other.parent()).find_map(|files| {
        let totals: Vec<usize> = files.iter().filter_map(|(path, _)| total_parts(path)).collect();
        let first = *totals.first()?;
        if totals.iter().any(|total| *total != first) {
            return Some("has the parts of several exports".to_owned());
        }
        (totals.len() < first).then(|| format!("has only {} of the {first} parts of its export", totals.len()))
    })
}

/// The directories above a file, apart from those like `year=2013`.
fn data_set(file: &Path) -> impl Iterator<Item = &OsStr> {
    file.parent().into_iter().flatten().filter(|name| !name.as_encoded_bytes().contains(&b'='))
}

/// Whether a directory entry holds data. Writers hide their markers and checksums behind `.` or `_`. Fails for hidden
/// names that show that the files are not exactly the table's rows.
fn is_data(name: &str) -> Result<bool, &'static str> {
    match name {
        _ if name == "_temporary" || name.starts_with(".spark-staging") => {
            Err("shows that a job is still writing there, or has failed; wait for the job, or run it again")
        }
        "_delta_log" | ".hoodie" | "_spark_metadata" => {
            Err("is a table's log, so the files may hold deleted or uncommitted rows; write the table as plain Parquet")
        }
        _ => Ok(!name.starts_with('.') && (!name.starts_with('_') || name.contains('='))),
    }
}

/// The columns and values of the directories like `year=2013` between `root` and one of its files.
pub fn partition_values(root: &Path, file: &Path) -> Vec<(String, Datum)> {
    let between = file.strip_prefix(root).ok().and_then(Path::parent).unwrap_or(Path::new(""));
    let pair = |name: &[u8]| {
        let at = name.iter().position(|byte| *byte == b'=')?;
        let column = &name[..at];
        let value = &name[at + 1..];
        let datum = if value == NULL.as_bytes() { Datum::Null } else { Datum::Text(percent_decode(value).collect()) };
        Some((percent_decode(column).decode_utf8_lossy().into_owned(), datum))
    };
    between.iter().filter_map(|name| pair(name.as_encoded_bytes())).collect()
}
