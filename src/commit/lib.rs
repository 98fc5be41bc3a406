//! Macros that name the commit from which a program is built, for the server and the command line.
//!
//! A build script cannot do this: each commit would recompile its package's library, and all that depends on it.

mod head;

use std::path::PathBuf;

use proc_macro::TokenStream;

use head::Head;

/// Expands to `$TREFOIL_COMMIT`, the checkout's abbreviated commit, or `"unknown"`. A new commit recompiles the caller.
#[proc_macro]
pub fn current(_: TokenStream) -> TokenStream {
    let Head { commit, files } = read_head();
    expand(&commit, &files)
}

/// As `current`, for a large crate: it keeps its commit until a change of its code recompiles it.
#[proc_macro]
pub fn when_compiled(_: TokenStream) -> TokenStream {
    expand(&read_head().commit, &[])
}

fn read_head() -> Head {
    let package = PathBuf::from(std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_default());
    // The callers are `server` and `client/cli`. A package from a registry has no tree around it.
    let root = package.ancestors().take(3).find(|folder| folder.join("src/commit").is_dir());
    Head::of(root.unwrap_or(&package))
}

/// Cargo tracks the files that a crate includes and the variables that it reads.
fn expand(commit: &str, tracked: &[PathBuf]) -> TokenStream {
    let paths = tracked.iter().filter_map(|path| path.to_str());
    let includes: String = paths.map(|path| format!("const _: &[u8] = include_bytes!({path:?});")).collect();
    let value = format!(r#"option_env!("TREFOIL_COMMIT").filter(|it| !it.is_empty()).unwrap_or({commit:?})"#);
    format!("{{ {includes} {value} }}").parse().expect("the strings are escaped")
}
