//! Reads the commit of a source tree from git's files.

use std::path::{Path, PathBuf};
use std::process::Command;

const DIGITS: usize = 8;

pub(crate) struct Head {
    /// The abbreviated commit hash, or `unknown`.
    pub(crate) commit: String,
    /// One of these changes or disappears when the commit changes. All exist: cargo treats a missing file as changed.
    pub(crate) files: Vec<PathBuf>,
}

impl Head {
    /// Reads the commit of the tree at `root`. It never looks above `root`, where a repository would belong to another
    /// project.
    pub(crate) fn of(root: &Path) -> Head {
        let mut files = Vec::new();
        let mut read = |path: PathBuf| {
            let bytes = std::fs::read(&path).ok()?;
            files.push(path);
            Some(String::from_utf8_lossy(&bytes).trim().to_owned())
        };

        // `git archive` writes the hash into this file.
        let archived = read(root.join("src/commit/archived")).and_then(abbreviate);
        let commit = archived.or_else(|| abbreviate(checked_out(root, &mut read)?));
        Head { commit: commit.unwrap_or_else(|| "unknown".to_owned()), files }
    }
}

fn checked_out(root: &Path, read: &mut impl FnMut(PathBuf) -> Option<String>) -> Option<String> {
    // In a worktree or a submodule, `.git` is a file that names the directory.
    let git = match read(root.join(".git")) {
        Some(link) => root.join(link.strip_prefix("gitdir: ")?),
        None => root.join(".git"),
    };
    let common = git.join(read(git.join("commondir")).unwrap_or_default());

    let head = read(git.join("HEAD"))?;
    let Some(branch) = head.strip_prefix("ref: ") else { return Some(head) };
    if let Some(hash) = read(common.join(branch)) {
        return Some(hash);
    }

    // Reftables are binary, and left to git.
    if read(common.join("reftable/tables.list")).is_some() {
        read(git.join("reftable/tables.list"));
        let output = Command::new("git").arg("--git-dir").arg(&git).args(["rev-parse", "HEAD"]).output().ok()?;
        return String::from_utf8(output.stdout).ok();
    }

    // The next commit creates the branch's file, which cannot be tracked yet. It also changes these.
    if read(git.join("logs/HEAD")).is_none() {
        read(git.join("index"));
    }
    let packed = read(common.join("packed-refs"))?;
    packed.lines().find_map(|line| line.strip_suffix(branch)?.strip_suffix(' ')).map(str::to_owned)
}

fn abbreviate(hash: String) -> Option<String> {
    hash.get(..DIGITS).filter(|digits| digits.bytes().all(|digit| digit.is_ascii_hexdigit())).map(str::to_owned)
}
