//! `trefoil token`: creates, lists and revokes the tokens with which nodes join.

use std::fs::{File, Permissions};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;

use clap::{Subcommand, value_parser};
use serde_json::{Value as Json, json};
use trefoil_driver::certs::format_time;
use trefoil_proto::v1::{CreateJoinTokenResponse, JoinTokenInfo};

use crate::args::time_span;
use crate::connection::global::Global;
use crate::terminal::error::{Error, Result};
use crate::terminal::output::{self, Align};

/// The cluster regards no token as standing that is valid for at most so many seconds.
const ORDINARY_VALID_S_MAX: u32 = 7 * 86_400;

/// The subcommands of `trefoil token`.
#[derive(Debug, Subcommand)]
#[command(after_help = "\
A node that joins can read and change all data, so keep tokens secret. docs/topology.md describes
how to add a node.

Examples:
  trefoil token create --uses 3 --valid-for 30m
  trefoil token create --standing
  trefoil token list")]
pub enum TokenCommand {
    /// Create a token and print it; the cluster keeps only its hash
    Create {
        /// For nodes that join unattended: --uses defaults to 1000000, and --valid-for to 3650d
        #[arg(long)]
        standing: bool,
        /// How many nodes it admits
        #[arg(long, default_value_t = 1, value_name = "N", value_parser = value_parser!(u32).range(1..))]
        #[arg(default_value_if("standing", "true", "1000000"))]
        uses: u32,
        /// How long it is valid, such as 30m or 7d
        #[arg(long, default_value = "1h", value_name = "DURATION", value_parser = time_span::seconds)]
        #[arg(default_value_if("standing", "true", "3650d"))]
        valid_for: u32,
    },
    /// List the tokens, without their secrets
    List,
    /// Revoke a token; the nodes that it has admitted stay
    Revoke {
        /// Its ID, as `trefoil token list` shows it
        id: String,
    },
}

impl TokenCommand {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        let client = global.connect().await?;
        let text = match self {
            TokenCommand::Create { standing: true, uses, valid_for }
                if uses == 1 || valid_for <= ORDINARY_VALID_S_MAX =>
            {
                return Err(Error::Usage("a standing token needs more than one use, and more than 7 days"));
            }
            TokenCommand::Create { uses, valid_for, .. } => {
                restrict_output_file().map_err(|source| Error::Io {
                    operation: "make private",
                    what: "the file that gets the token, which must be your own".to_owned(),
                    source,
                })?;
                created(client.create_join_token(valid_for, uses).await?, global)
            }
            TokenCommand::List => match client.join_tokens().await? {
                tokens if global.json => {
                    json!({ "tokens": tokens.iter().map(as_json).collect::<Vec<_>>() }).to_string()
                }
                tokens if tokens.is_empty() => "no join tokens".to_owned(),
                tokens => table(&tokens),
            },
            TokenCommand::Revoke { id } => match client.revoke_join_token(&id).await? {
                token if global.json => as_json(&token).to_string(),
                token => format!("revoked token {}, which admitted {}", token.id, output::count(token.used, "node")),
            },
        };
        output::line(&text)
    }
}

/// If the standard output is a file, closes it to other users. The shell creates it by the umask.
fn restrict_output_file() -> io::Result<()> {
    let file = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let metadata = file.metadata()?;
    let mode = metadata.permissions().mode();
    if !metadata.is_file() || mode & 0o077 == 0 {
        return Ok(());
    }
    file.set_permissions(Permissions::from_mode(mode & 0o700))
}

/// Returns the text for the standard output, and prints instructions to stderr. The text is only the token, so that it
/// can be redirected to a file.
fn created(CreateJoinTokenResponse { token, info, address }: CreateJoinTokenResponse, global: &Global) -> String {
    let info = info.unwrap_or_default();
    if global.json {
        let mut fields = as_json(&info);
        fields["token"] = token.into();
        fields["address"] = address.into();
        return fields.to_string();
    }

    output::note(&format!(
        "Token {} admits {} until {}. Save it in a file, and run on a new host:\n  \
         trefoild serve --join {address} --token-file FILE --zone ZONE --data-dir DIR\n\
         With the Debian package, put these lines into /etc/trefoil/environment instead, and start the unit:\n  \
         TREFOIL_JOIN={address}\n  TREFOIL_JOIN_TOKEN=TOKEN\n  TREFOIL_NODE_ZONE=ZONE",
        info.id,
        output::count(info.uses, "node"),
        time(info.expires_us)
    ));
    if info.standing {
        output::note("It is now the newest standing token: the alarm join_token_expiry warns before it ends.");
    }
    token
}

fn time(us: i64) -> String {
    format_time(us.div_euclid(1_000_000))
}

fn state(token: &JoinTokenInfo) -> &'static str {
    match token.valid {
        true => "valid",
        false if token.used >= token.uses => "used up",
        false if token.orphaned => "orphaned",
        false => "expired",
    }
}

fn table(tokens: &[JoinTokenInfo]) -> String {
    let columns = ["id", "state", "used", "expires", "created by"].map(|name| (name, Align::Left));
    let row = |token: &JoinTokenInfo| {
        let used = format!("{} of {}", token.used, token.uses);
        vec![token.id.clone(), state(token).to_owned(), used, time(token.expires_us), token.created_by.clone()]
    };
    output::table(&columns, tokens.iter().map(row).collect())
}

fn as_json(token: &JoinTokenInfo) -> Json {
    json!({
        "id": token.id,
        "state": state(token),
        "standing": token.standing,
        "uses": token.uses,
        "used": token.used,
        "created": time(token.created_us),
        "created_by": token.created_by,
        "expires": time(token.expires_us),
    })
}
