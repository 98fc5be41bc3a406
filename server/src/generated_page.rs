//! Test support: checks the generated blocks of a reference page in `docs/`.
//!
//! A block lies between the lines `<!-- generated: NAME -->` and `<!-- end -->`. The rest of the page is edited directly.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::fs;
use std::path::Path;

const BEGIN: &str = "<!-- generated: ";
const END: &str = "<!-- end -->\n";

/// Fails unless `docs/{page}` has exactly these blocks, given as name and text. The failure shows the command that
/// updates the page.
pub(crate) fn check(page: &str, blocks: impl Iterator<Item = (String, String)>) {
    let found = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs").join(page)).unwrap();
    let (mut expected, mut count) = (found.clone(), 0);
    for (name, text) in blocks {
        let begin = format!("{BEGIN}{name} -->\n");
        let at = expected.find(&begin).unwrap_or_else(|| panic!("add these lines to docs/{page}:\n{begin}{END}"));
        let start = at + begin.len();
        let length = expected[start..].find(END).unwrap_or_else(|| panic!("docs/{page} lacks {END} after {begin}"));
        expected.replace_range(start..start + length, &text);
        count += 1;
    }
    assert_eq!(found.matches(BEGIN).count(), count, "docs/{page} has a block that is no longer generated; remove it");
    if expected != found {
        let updated = tempfile::tempdir().unwrap().keep().join(page);
        fs::write(&updated, expected).unwrap();
        panic!("docs/{page} is out of date; to regenerate it, run: cp {} docs/{page}", updated.display());
    }
}
