//! Reads the repository's source files and separates their shipped code from their tests.

use std::fs;
use std::path::{Path, PathBuf};

/// A source file: its shipped lines, and the number of its test lines.
pub struct Source {
    /// Relative to the repository.
    pub path: String,
    /// Relative to the folder that was read, which is usually that of a crate's root module.
    pub inside: String,
    pub code: Vec<String>,
    pub test_lines: usize,
}

impl Source {
    pub fn parse(folder: &str, path: String, text: &str) -> Source {
        let (code, test_lines) = without_tests(text);
        let inside = path[folder.len() + 1..].to_owned();
        Source { path, inside, code, test_lines }
    }

    /// The file's module, from the crate root.
    pub fn module_path(&self) -> Vec<&str> {
        self.inside.trim_end_matches(".rs").split('/').filter(|name| *name != "mod").collect()
    }

    /// The file's top-level module.
    pub fn module(&self) -> &str {
        self.inside.split(['/', '.']).next().unwrap_or("")
    }

    pub fn first_line(&self) -> String {
        read(&root().join(&self.path)).lines().next().unwrap_or("").to_owned()
    }

    /// The lines that are not comments, numbered from 1. Numbers are exact only above the first test module.
    pub fn statements(&self) -> impl Iterator<Item = (usize, &str)> {
        let numbered = self.code.iter().enumerate().map(|(at, line)| (at + 1, line.as_str()));
        numbered.filter(|(_, line)| !line.trim_start().starts_with("//"))
    }
}

/// A file's lines without its test modules, and the number of lines removed.
pub fn without_tests(text: &str) -> (Vec<String>, usize) {
    let lines: Vec<&str> = text.lines().collect();
    let mut code = Vec::new();
    let mut tests = 0;
    let mut at = 0;
    while at < lines.len() {
        let opens = |line: &&str| line.starts_with("mod ") && line.ends_with('{');
        let module = (is_test_only(lines[at])).then(|| lines[at..].iter().take(4).position(opens)).flatten();
        match module {
            Some(offset) => {
                let body = at + offset;
                let end = lines[body..].iter().position(|line| *line == "}").map_or(lines.len() - 1, |end| body + end);
                tests += end - at + 1;
                at = end + 1;
            }
            None => {
                code.push(lines[at].to_owned());
                at += 1;
            }
        }
    }
    (code, tests)
}

fn is_test_only(attribute: &str) -> bool {
    attribute == "#[cfg(test)]" || attribute.starts_with("#[cfg(all(test,")
}

/// The files that a `#[cfg(test)] mod name;` of this file stands for, as path prefixes.
fn test_modules(path: &str, text: &str) -> Vec<String> {
    let folder = path.strip_suffix("/mod.rs").or(path.strip_suffix("/lib.rs")).or(path.strip_suffix(".rs"));
    let lines: Vec<&str> = text.lines().collect();
    let declared = (0..lines.len()).filter(|at| is_test_only(lines[*at])).filter_map(|at| {
        let declaration = lines[at..].iter().find(|line| !line.starts_with("#["))?.strip_suffix(';')?;
        declaration.rsplit_once("mod ").map(|(_, name)| name)
    });
    declared.map(|name| format!("{}/{name}", folder.unwrap_or(path))).collect()
}

/// The sources under a folder. A file that holds only tests has no `code`.
pub fn sources(folder: &str) -> Vec<Source> {
    let mut paths = Vec::new();
    walk(&root().join(folder), &mut paths);
    let texts: Vec<(String, String)> = paths.iter().map(|path| (relative(path), read(path))).collect();
    let tests: Vec<String> = texts.iter().flat_map(|(path, text)| test_modules(path, text)).collect();
    let is_test =
        |path: &str| tests.iter().any(|test| path == format!("{test}.rs") || path.starts_with(&format!("{test}/")));
    let split = texts.into_iter().map(|(path, text)| match is_test(&path) {
        true => Source { test_lines: text.lines().count(), ..Source::parse(folder, path, "") },
        false => Source::parse(folder, path, &text),
    });
    split.collect()
}

pub fn walk(folder: &Path, paths: &mut Vec<PathBuf>) {
    let mut entries: Vec<PathBuf> = fs::read_dir(folder)
        .unwrap_or_else(|error| panic!("{}: {error}", folder.display()))
        .map(|entry| entry.expect("a folder that can be listed").path())
        .collect();
    entries.sort();
    // Fuzz targets are built into a folder of their own.
    for path in entries.into_iter().filter(|path| !path.ends_with("tests/fuzz/target")) {
        if path.is_dir() {
            walk(&path, paths);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            paths.push(path);
        }
    }
}

pub fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

pub fn relative(path: &Path) -> String {
    path.strip_prefix(root()).unwrap_or(path).to_string_lossy().into_owned()
}

pub fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}
