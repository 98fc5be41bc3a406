//! Keeps the directory of a table to the parts of one export, since readers take all of its files.

use std::fs;
use std::path::Path;

use trefoil_model::Stamp;

use super::ExportBackup;
use crate::terminal::error::{Error, Result};

/// The file that has the point in time of the parts beside it. Readers skip hidden files.
const TIME_FILE: &str = ".as-of";

const ADVICE: &str = "empty that directory, or choose another --directory";

impl ExportBackup {
    /// Fails if the directory has a file that is no part of this export, or other parts of a time other than `at`.
    pub(super) fn check_no_other_run(&self, directory: &Path, at: Stamp) -> Result<()> {
        // A directory that cannot be listed is either missing, or fails later with a better message.
        let entries = fs::read_dir(directory).into_iter().flatten().flatten();
        let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
        let own = self.part_name();
        let others: Vec<String> = names.filter(|name| !name.starts_with(['.', '_']) && !name.contains(&own)).collect();

        let suffix = self.part_suffix();
        if let Some(name) = others.iter().find(|name| !name.contains(&suffix)) {
            return Err(Error::Arguments(format!(
                "{} is not a part of this export, so its rows would be read twice; {ADVICE}",
                directory.join(name).display()
            )));
        }

        match recorded_time(directory) {
            Some(recorded) if recorded != at && !others.is_empty() => Err(Error::Arguments(format!(
                "{} has parts as of {}, and this one would be as of {}; give all parts the same time, or {ADVICE}",
                directory.display(),
                recorded.pasteable(),
                at.pasteable()
            ))),
            _ => Ok(()),
        }
    }

    /// Creates the directory, and records the time for the exports of the other parts.
    pub(super) fn prepare_directory(&self, directory: &Path, at: Stamp) -> Result<()> {
        fs::create_dir_all(directory).map_err(|source| Error::file("create", directory, source))?;
        if self.options.part.of == 1 || recorded_time(directory) == Some(at) {
            return Ok(());
        }

        let file = directory.join(TIME_FILE);
        fs::write(&file, at.0.to_string()).map_err(|source| Error::file("write", &file, source))
    }
}

fn recorded_time(directory: &Path) -> Option<Stamp> {
    fs::read_to_string(directory.join(TIME_FILE)).ok()?.parse().ok().map(Stamp)
}
