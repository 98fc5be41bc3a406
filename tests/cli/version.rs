//! How a build finds its commit, and where the commit is shown.

#[path = "../../src/commit/head.rs"]
mod head;

use std::fs;
use std::path::Path;
use std::process::Command;

use trefoil_meta::metadata::Level;

use super::{Cli, always, json};
use head::Head;

/// Runs a script without the user's git configuration.
fn run(directory: &Path, script: &str) -> String {
    let mut shell = Command::new("sh");
    shell.env_clear().env("PATH", std::env::var_os("PATH").unwrap()).env("GIT_CONFIG_NOSYSTEM", "1");
    shell.envs([("GIT_AUTHOR_NAME", "a"), ("GIT_COMMITTER_NAME", "a"), ("EMAIL", "a@example.com")]);

    let output = shell.args(["-ec", script]).current_dir(directory).output().unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn the_commit_is_found_and_tracked_in_every_kind_of_checkout() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    run(root, "git init; mkdir -p src/commit; echo '$Format:%H$' >src/commit/archived");
    fs::write(root.join("src/commit/.gitattributes"), include_str!("../../src/commit/.gitattributes")).unwrap();
    assert_eq!(Head::of(root).commit, "unknown");

    for (script, tree) in [
        ("git add .; git commit -m first", "."),
        ("git pack-refs --all", "."),
        ("git clone . clone", "clone"),
        ("git worktree add linked", "linked"),
        ("git pack-refs --all", "linked"),
        ("git pack-refs --all; git config core.logAllRefUpdates false; rm -rf .git/logs", "."),
        ("git checkout --detach", "."),
    ] {
        run(root, script);
        let tree = root.join(tree);
        let head = Head::of(&tree);
        assert_eq!(head.commit, run(&tree, "git rev-parse HEAD")[..8], "{script}");

        let tracked = || head.files.iter().map(|file| fs::read(file).unwrap()).collect::<Vec<_>>();
        let before = tracked();
        run(&tree, "echo >>file; git add file; git commit -m next");
        assert_ne!(tracked(), before, "{script}");
    }

    run(root, "git archive --prefix=archive/ HEAD | tar -xf -; mkdir copy; cp -R src copy");
    assert_eq!(Head::of(&root.join("archive")).commit, Head::of(root).commit);
    assert_eq!(Head::of(&root.join("copy")).commit, "unknown");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn version_and_status_show_commit_and_level() {
    let cli = Cli::empty(always).await;
    let version = cli.ok(&["--version"]).await;
    assert!(version.starts_with(concat!("trefoil ", env!("CARGO_PKG_VERSION"), " (commit ")), "{version}");
    assert!(version.ends_with(&format!(", level {})\n", Level::NEWEST)), "{version}");

    let status = cli.ok(&["status"]).await;
    assert!(status.contains("0123abcd") && status.contains(", level "), "{status}");
    assert_eq!(json(&cli.ok(&["status", "--json"]).await)["nodes"][0]["report"]["commit"], "0123abcd");
}
