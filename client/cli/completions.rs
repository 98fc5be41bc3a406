//! `trefoil completions`: shell completion scripts.

use clap::{Args, Command};
use clap_complete::Shell;

use crate::terminal::error::Result;
use crate::terminal::output;

/// Arguments of `trefoil completions`.
#[derive(Debug, Args)]
#[command(after_help = "\
Source the script from your shell's startup file, or save it in the shell's completion directory:
~/.local/share/bash-completion/completions/trefoil, a directory in zsh's $fpath, or
~/.config/fish/completions.

Examples:
  source <(trefoil completions bash)
  trefoil completions zsh > _trefoil
  trefoil completions fish > trefoil.fish")]
pub struct Completions {
    /// The shell
    shell: Shell,
}

impl Completions {
    /// Prints the script for the command line `definition`.
    pub fn run(self, mut definition: Command) -> Result<()> {
        // The generator panics if a write fails, so it must not write to stdout, which may be a closed pipe.
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut definition, "trefoil", &mut script);
        output::line(String::from_utf8_lossy(&script).trim_end())
    }
}
