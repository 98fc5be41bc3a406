//! At cluster level 2, the commands of level 3 answer for one node or are refused, and log nothing.

use std::path::Path;

use crate::releases::{entries, trefoil};
use crate::wait::until;

const REFUSAL: &str = "needs cluster level 3, but the cluster is at level 2";

/// A role that exists only in commands that are refused.
const NEVER_LOGGED: &str = "never_logged";

/// Whether a file below `path` contains `text`. A file may vanish meanwhile.
fn holds(path: &Path, text: &str) -> bool {
    if path.is_dir() {
        return entries(path).iter().any(|entry| holds(entry, text));
    }
    std::fs::read(path).unwrap_or_default().windows(text.len()).any(|window| window == text.as_bytes())
}

/// Runs the command line with these words.
async fn run(endpoint: &str, words: &str) -> Result<String, String> {
    trefoil(endpoint, &words.split(' ').collect::<Vec<_>>()).await
}

async fn check_reports(endpoint: &str, bundle: &Path) {
    for words in ["top --statements", "clients", "tables app.hits", "history", "settings log.level"] {
        let printed = run(endpoint, &format!("{words} --json")).await.unwrap();
        assert_eq!(printed.matches(REFUSAL).count(), 2, "{words} must name the two other nodes: {printed}");
    }
    assert!(run(endpoint, r#"replicas app.hits {"page":"home"}"#).await.unwrap().contains("local/c"));
    assert!(run(endpoint, "certs list").await.unwrap().contains("no revocations"));
    // The exit code depends on the findings, such as the age of the backup.
    let said = trefoil(endpoint, &["doctor", "--cluster-only", "--bundle", bundle.to_str().unwrap()]).await;
    assert!(holds(bundle, r#""part":"metrics","data""#) && holds(bundle, REFUSAL), "{said:?}");
    for statement in
        [&["cql", "--trace", "SELECT * FROM app.hits"][..], &["cql", "CREATE ROLE never_logged WITH LOGIN = false"]]
    {
        let refusal = trefoil(endpoint, statement).await.unwrap_err();
        assert!(refusal.contains("needs cluster level 3"), "{statement:?}: {refusal}");
    }
}

/// Checks the cluster of three nodes in `directory`, which has the role `reader` and the table `app.hits`.
pub async fn check(endpoint: &str, directory: &Path) {
    check_reports(endpoint, &directory.with_file_name("bundle.jsonl")).await;
    for words in [
        "traces",
        "settings set log.slow_ms=100",
        "settings reset log.slow_ms",
        "certs revoke --role never_logged --force",
        "role create never_logged --no-login",
        "role add-member reader never_logged",
        "role login never_logged off",
        "role grant never_logged create --on app",
    ] {
        let refusal = run(endpoint, words).await.unwrap_err();
        assert!(refusal.contains(REFUSAL) && refusal.contains("`trefoil upgrade finish`"), "{words}: {refusal}");
    }
    // The log is ordered, so a node that has this entry has all earlier ones.
    let create = ["cql", "CREATE ROLE IF NOT EXISTS logged_last"];
    until("a role is created", async || trefoil(endpoint, &create).await).await;
    let log = directory.join("node-1/data/metadata");
    until("node 1 has logged it", async || if holds(&log, "logged_last") { Ok(()) } else { Err("not yet") }).await;
    assert!(!holds(&log, NEVER_LOGGED) && !holds(&log, "log.slow_ms"));
}
