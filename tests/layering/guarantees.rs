//! Checks that `docs/guarantees.md` gives each promise a test that exists, and each row a name of its own.

use std::collections::BTreeSet;

use crate::report;
use crate::sources::{read, root, walk};

/// The table rows that begin with a name, as that name and their last cell.
fn rows(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.lines().filter_map(|line| {
        let (name, rest) = line.strip_prefix("| `")?.split_once('`')?;
        Some((name, rest.rsplit('|').nth(1)?))
    })
}

/// The functions that directly follow a test attribute.
fn test_names() -> BTreeSet<String> {
    let mut paths = Vec::new();
    for folder in ["src", "tests"] {
        walk(&root().join(folder), &mut paths);
    }

    let mut names = BTreeSet::new();
    for path in paths {
        let text = read(&path);
        for (attribute, function) in text.lines().zip(text.lines().skip(1)) {
            if attribute.contains("#[test]") || attribute.contains("#[tokio::test") {
                let signature = function.split_once("fn ").and_then(|(_, rest)| rest.split_once('('));
                names.extend(signature.map(|(name, _)| name.to_owned()));
            }
        }
    }
    names
}

#[test]
fn every_promise_names_tests_that_exist() {
    let page = read(&root().join("docs/guarantees.md"));
    let (promises, _) = page.split_once("## Exceptions").expect("the heading of the exceptions");
    assert!(rows(promises).count() > 20, "too few promises were found");

    let tests = test_names();
    let mut faults = Vec::new();
    for (promise, cell) in rows(promises) {
        let unknown = cell.split(',').map(|test| test.trim_matches([' ', '`'])).filter(|test| !tests.contains(*test));
        faults.extend(unknown.map(|test| format!("docs/guarantees.md: `{promise}` names `{test}`, which is no test")));
    }
    report(faults);
}

#[test]
fn promises_and_exceptions_have_distinct_names() {
    let page = read(&root().join("docs/guarantees.md"));
    let mut seen = BTreeSet::new();
    let repeated = rows(&page).filter(|(name, _)| !seen.insert(*name));
    report(repeated.map(|(name, _)| format!("docs/guarantees.md: `{name}` is used twice")).collect());
}
