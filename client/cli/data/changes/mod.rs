//! `trefoil changes`: prints a table's change stream, or delivers it to a command.

pub(crate) mod cursor_file;
mod envelope;
mod exec;
mod first_snapshot;
mod lines;
mod relay;

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use tonic::Code;
use trefoil_driver::Client;
use trefoil_driver::changes::ChangeView;

use self::cursor_file::CursorFile;
use self::exec::Exec;
use self::lines::{Form, Lines};
use self::relay::{Relay, Until};
use crate::args::part::PartOf;
use crate::args::table_name::TableName;
use crate::connection::global::Global;
use crate::terminal::error::{Error, Result};
use crate::terminal::interrupt::Interrupt;

/// How long a reopened stream keeps retrying. This equals the client's default for a stream that has had a batch.
const RETRY_AFTER_REOPENING: std::time::Duration = std::time::Duration::from_secs(300);

/// Arguments of `trefoil changes`.
#[derive(Debug, Args)]
#[command(after_help = "\
The table needs the option changes_kept_s. Without a saved cursor, the stream starts with a snapshot.
Events may repeat after a failure. If the command of --exec fails, this one exits with 1, and its next
run delivers those events again. docs/cli.md describes the events. For Kafka, use `trefoil-kafka`;
see docs/kafka.md.

The cursor is saved about once a second, and FILE.lock keeps a second exporter out. An empty or
damaged cursor is an error. Printed events count as delivered even if a pipe's reader loses them.
The exporter exits after five minutes without a node, or 30 seconds at the start, so run it under a
supervisor. While a delivery takes over ten seconds, it closes its call, so that the metrics show it.

--exec loses no events: the cursor is saved once the command has read all input and exited with 0.
Each run gets the events that arrived during the last one, up to about 16 MiB. The input is the file
FILE.events, so put `cat |` before a program that opens /dev/stdin. The command has no time limit,
and cannot prompt. With --key row, the key is JSON, a static row has its partition key, and a
deletion has no value.

Ctrl-C and SIGTERM kill the command. The exit code is then 0, or 1 with --until-caught-up. After
SIGKILL the command finishes, and the next exporter waits for it.

Examples:
  trefoil cql 'CREATE TABLE demo.gates (gate int PRIMARY KEY) WITH changes_kept_s = 86400'
  trefoil changes demo.gates --part 2/64 --until-caught-up --cursor gates.cursor --exec 'cat >> gates.tsv'")]
pub struct Changes {
    /// The table
    #[arg(value_name = "KS.TABLE")]
    table: TableName,
    /// What the events contain
    #[arg(long, default_value = "rows")]
    view: View,
    /// Follow only one of N shares of the table, like 2/8
    #[arg(long, value_name = "I/N", default_value = "1/1")]
    part: PartOf,
    /// Without a saved cursor, omit the rows that exist already
    #[arg(long)]
    skip_snapshot: bool,
    /// Report a gap in place of each reset and its snapshot, for an audit trail or an outbox; needs --view mutations
    #[arg(long)]
    history_only: bool,
    /// This consumer's name in the status and the metrics [default: the role]
    #[arg(long, value_name = "NAME")]
    consumer: Option<String>,
    /// Exit once every write that was acknowledged before the start has been delivered
    #[arg(long)]
    until_caught_up: bool,
    /// Continue from this file if it exists, and save the position in it after each delivery
    #[arg(long, value_name = "FILE")]
    cursor: Option<PathBuf>,
    /// Start from these files unless that of --cursor exists; to change the number of parts, name all earlier ones
    #[arg(long, value_name = "FILE", num_args = 1..)]
    from_cursor: Vec<PathBuf>,
    /// Run this shell command for each group of events, with a key, a tab and JSON in each line of its stdin
    #[arg(long, value_name = "COMMAND", requires = "cursor")]
    exec: Option<String>,
    /// The key of those lines [default: vnode]
    #[arg(long, requires = "exec")]
    key: Option<Key>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum View {
    /// The current row after each write
    Rows,
    /// The cells and deletions of each write, with their timestamps
    Mutations,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Key {
    /// Keeps resets and deletions in order with their rows; the topic must not be compacted
    Vnode,
    /// The primary key, for compacted topics; stops at a reset or the deletion of a range or partition
    Row,
}

impl Changes {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        if self.key == Some(Key::Row) && self.view == View::Mutations {
            return Err(Error::Usage("--key row needs --view rows: compaction would keep only a row's last mutation"));
        }

        let file = self.cursor.as_deref().map(CursorFile::open).transpose()?;
        let position = cursor_file::start(file.as_ref(), &self.from_cursor)?;
        let exec = match (&self.exec, &file) {
            (Some(command), Some(file)) => Some(Exec::open(command, file.events_path()).await?),
            _ => None,
        };
        let client = global.connect().await?;

        let form = match (self.key, &exec) {
            (Some(Key::Row), _) => Form::RowKeys,
            (_, Some(_)) => Form::VnodeKeys,
            _ if global.json => Form::Json,
            _ => Form::Readable,
        };
        let lines = Lines::new(&self.table, form, self.view == View::Mutations);
        let following = self.follow(&client, Relay { lines, exec, file, position, json: global.json });

        // Only a running command needs cleaning up, and a write to a full pipe could not be interrupted.
        let ended = match self.exec {
            Some(_) => Interrupt::catch()?.unless_raised(following).await,
            None => Some(following.await),
        };
        match ended {
            Some(Err(Error::Client(error))) if error.code() == Code::OutOfRange => Err(Error::Changes(format!(
                "{error}; for a new snapshot, name a new cursor file and, with --key row, an empty topic"
            ))),
            Some(result) => result,
            None if self.until_caught_up => Err(Error::Changes("interrupted before catching up".to_owned())),
            None => Ok(()),
        }
    }

    async fn follow(&self, client: &Client, mut relay: Relay) -> Result<()> {
        let view = match self.view {
            View::Rows => ChangeView::Rows,
            View::Mutations => ChangeView::Mutations,
        };
        let request = client.changes(self.table.to_string()).view(view).part(self.part.number - 1, self.part.of);
        let mut request = request.consumer(self.consumer.clone().unwrap_or_default());
        if self.history_only {
            request = request.history_only();
        }
        let without_cursor = request.clone().retry_for(RETRY_AFTER_REOPENING);
        let resume = Box::new(move |cursor| without_cursor.clone().cursor(cursor).batches());

        for cursor in &relay.position.cursors {
            request = request.cursor(cursor.clone());
        }
        if self.skip_snapshot && relay.position.cursors.is_empty() && relay.position.keys.is_empty() {
            request = request.skip_snapshot();
        }

        let until = if self.until_caught_up { Until::CaughtUp } else { Until::Failure };
        relay.run(request.batches(), resume, until).await
    }
}

#[cfg(test)]
mod tests;
