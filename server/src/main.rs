//! The binary `trefoild`: a node, or a cluster of nodes for developers.

use std::io::{ErrorKind, Write};
use std::process::ExitCode;

use clap::parser::ValueSource;
use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand};
use clap_complete::Shell;
use trefoil_meta::metadata::Level;
use trefoil_server::allocator;
use trefoil_server::dev::{self, DevOptions, WanCommand};
use trefoil_server::recover::RecoverCommand;
use trefoil_server::serve::{self, ServeOptions, StopWhen};
use trefoil_server::version::COMMIT;

#[global_allocator]
static ALLOCATOR: allocator::Allocator = allocator::Allocator;

/// The server of Trefoil, a replicated wide-column store.
#[derive(Parser)]
#[command(name = "trefoild", version = version())]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run one node.
    ///
    /// On SIGTERM or Ctrl-C the node finishes its requests, flushes its memtables and exits with code 0.
    Serve {
        #[command(flatten)]
        options: ServeOptions,
        /// Also stop when standard input closes. For programs that start nodes as child processes.
        #[arg(long, hide = true)]
        until_input_ends: bool,
    },
    /// Run a local cluster for development or tests.
    ///
    /// Each node is a child process. Ctrl-C stops the cluster; the next start reuses its data.
    #[command(
        after_help = "EXAMPLES:\n  trefoild dev --demo\n  trefoild dev --dir /tmp/six --nodes-per-zone 2 --port 9500\n  \
                      trefoild dev --dir /tmp/grow --spares 3 --port 9600\n  \
                      trefoild dev --dir /tmp/wan --regions us,eu --wan-rtt 100ms\n\n\
                      An application's tests start a cluster, and read its addresses from standard output, with\n\
                      `trefoild dev --port 0 --temporary --json --exit-with-stdin --schema schema.cql`.\n\
                      Add `--zones 1` for a single node, which starts fastest."
    )]
    Dev {
        #[command(flatten)]
        options: DevOptions,
        #[command(subcommand)]
        command: Option<DevCommand>,
    },
    /// Restart the metadata log after a majority of its voters was lost for good.
    ///
    /// Works on the data directories of stopped nodes. Follow "Most voters are lost" in docs/recovery.md.
    Recover {
        /// Let `plan` discard the last copies of vnodes whose move cannot be completed.
        #[arg(long, global = true)]
        accept_loss: bool,
        #[command(subcommand)]
        command: RecoverCommand,
    },
    /// Print a shell completion script.
    #[command(after_help = "EXAMPLES:\n  source <(trefoild completions bash)")]
    Completions {
        /// The shell that will load the script.
        shell: Shell,
    },
}

#[derive(Subcommand)]
enum DevCommand {
    /// Show, cut or mend the links of the running cluster in --dir, which was started with --regions.
    Wan(WanCommand),
}

fn main() -> ExitCode {
    allocator::configure();
    COMMIT.get_or_init(commit);

    let matches = Arguments::command().get_matches();
    if let Some(option) = ignored_options(&matches).first() {
        say(&format!("--{option} has no effect on this command; remove it"));
        return ExitCode::from(2);
    }

    let done = match Arguments::from_arg_matches(&matches).unwrap_or_else(|error| error.exit()).command {
        Command::Serve { options, until_input_ends } => {
            let stop_when = if until_input_ends { StopWhen::InputEnds } else { StopWhen::Signalled };
            serve::serve(&options, stop_when).map_err(|error| error.to_string())
        }
        Command::Dev { options, command: Some(DevCommand::Wan(wan)) } => {
            wan.run(&options.dir).map_err(|error| error.to_string())
        }
        Command::Dev { options, command: None } => dev::run(&options).map_err(|error| error.to_string()),
        Command::Recover { accept_loss, command } => command.run(accept_loss).map_err(|error| error.to_string()),
        Command::Completions { shell } => print_completions(shell),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            say(&error);
            ExitCode::FAILURE
        }
    }
}

/// The options that were given to `dev` or `recover`, and that its subcommand does not use.
fn ignored_options(matches: &ArgMatches) -> Vec<String> {
    let Some((name, matches)) = matches.subcommand() else { return Vec::new() };
    let is_used = |option: &str| match (name, matches.subcommand()) {
        // `wan` has a global `--json` of its own, which clap also reports for `dev`.
        ("dev", Some((_, wan))) => option == "dir" || (option == "json" && wan.get_flag("json")),
        ("recover", Some((subcommand, _))) => subcommand == "plan",
        _ => true,
    };

    let definition = Arguments::command();
    let options = definition.find_subcommand(name).into_iter().flat_map(clap::Command::get_arguments);
    let given = options.filter(|it| matches.value_source(it.get_id().as_str()) == Some(ValueSource::CommandLine));
    given.filter_map(clap::Arg::get_long).filter(|option| !is_used(option)).map(str::to_owned).collect()
}

fn commit() -> &'static str {
    trefoil_commit::current!()
}

fn version() -> &'static str {
    let commit = commit();
    format!("{} (commit {commit}, level {})", env!("CARGO_PKG_VERSION"), Level::NEWEST).leak()
}

fn print_completions(shell: Shell) -> Result<(), String> {
    // Buffered, because the generator panics if a write fails.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Arguments::command(), "trefoild", &mut script);
    match std::io::stdout().write_all(&script) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(format!("cannot write to standard output: {error}")),
        _ => Ok(()),
    }
}

#[expect(clippy::print_stderr, reason = "the one line that says why there is no node")]
fn say(error: &str) {
    eprintln!("trefoild: {error}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_that_a_subcommand_does_not_use_are_found() {
        let ignored = |words: &str| ignored_options(&Arguments::command().get_matches_from(words.split(' '))).join(" ");
        assert_eq!(ignored("trefoild dev --dir d --spares 3"), "");
        assert_eq!(ignored("trefoild dev --dir d --spares 3 wan status"), "spares");
        assert_eq!(ignored("trefoild dev wan status --json"), "");
    }
}
