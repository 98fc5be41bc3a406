//! `trefoil role`: creates, changes, lists and drops roles. A password is never an argument.

use std::fs::File;
use std::io::{self, BufRead, BufReader, IsTerminal, Read};
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand, ValueEnum};
use serde_json::{Value as Json, json};
use trefoil_driver::{BucketPath, Grant, Right, Scope};
use trefoil_meta::metadata::{Permission, Permit};
use trefoil_proto::convert::role::{grant_to_model, permit, permit_to_model};
use trefoil_proto::v1::change_role_request::Change;
use trefoil_proto::v1::{ListRolesResponse, NewRole, Password, Permits, Role, RoleChanged};

use crate::args::table_name::TableName;
use crate::connection::global::Global;
use crate::terminal::error::{Error, Result};
use crate::terminal::output::{self, Align};

/// The maximum number of bytes read for a password. It is more than the cluster accepts.
const PASSWORD_LINE_BYTES_MAX: u64 = 4_096;

/// Subcommands of `trefoil role`.
#[derive(Debug, Subcommand)]
#[command(after_help = "\
A role is identified by its password or by a client certificate with its name. Rights are enforced
only where auth.required is true; see docs/roles.md.

Examples:
  echo 'correct horse battery' | trefoil role create reports --with-password
  trefoil role grant reports read,write --on demo.flights
  trefoil role grant reports monitor
  trefoil role revoke reports write --on demo.flights
  trefoil role create builders --no-login
  trefoil role grant builders create,alter --on demo
  trefoil role add-member builders reports
  trefoil role list
  trefoil role remove-member builders reports
  trefoil role drop builders
  trefoil role login reports off
  echo 'another long phrase' | trefoil role password reports
  trefoil role drop reports")]
pub enum RoleCommand {
    /// Create a role without rights
    Create {
        /// Its name: up to 64 letters, digits and _-.@
        role: String,
        /// Give it a password, from a prompt or the first line of stdin; otherwise only a certificate identifies it
        #[arg(long)]
        with_password: bool,
        /// Give it the password in the first line of this file
        #[arg(long, value_name = "FILE")]
        new_password_file: Option<PathBuf>,
        /// Leave an existing role unchanged instead of failing
        #[arg(long)]
        if_not_exists: bool,
        /// Let nobody log in as it, not even with a certificate; its members have its rights
        #[arg(long)]
        no_login: bool,
    },
    /// Give a role rights
    Grant(Rights),
    /// Take back rights exactly as they were granted
    Revoke(Rights),
    /// Give a member all rights of a role, including those that the role inherits
    AddMember(Membership),
    /// End a membership
    RemoveMember(Membership),
    /// Allow or forbid logging in as a role; forbidding it ends the role's connections
    Login {
        /// The role
        role: String,
        /// Whether its password and its certificates are accepted
        #[arg(value_enum)]
        login: Switch,
    },
    /// Change a role's password, from a prompt or the first line of stdin
    Password {
        /// The role
        role: String,
        /// Read the password from the first line of this file
        #[arg(long, value_name = "FILE")]
        new_password_file: Option<PathBuf>,
        /// Remove the password, so that only a certificate identifies the role
        #[arg(long, conflicts_with = "new_password_file")]
        remove: bool,
    },
    /// List the roles and their rights; without the admin right, only your own and those that you inherit
    List,
    /// Drop a role, end its open streams and revoke its certificates
    Drop {
        /// The role
        role: String,
        /// Succeed if there is no such role
        #[arg(long)]
        if_exists: bool,
    },
}

/// The argument of `trefoil role login`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Switch {
    On,
    Off,
}

/// Arguments of `trefoil role add-member` and `trefoil role remove-member`.
#[derive(Debug, Args)]
pub struct Membership {
    /// The role that has the rights
    role: String,
    /// The role that inherits them
    member: String,
}

/// Arguments of `trefoil role grant` and `trefoil role revoke`.
#[derive(Debug, Args)]
pub struct Rights {
    /// The role
    role: String,
    /// Separated by commas: read, write, schema, create, alter, drop, monitor, backup, restore, repair, admin
    #[arg(required = true, value_delimiter = ',', value_parser = parse_right)]
    rights: Vec<Permission>,
    /// For read, write and schema: KEYSPACE, KEYSPACE.TABLE, or '*' for all. For restore: s3://BUCKET[/PREFIX]
    #[arg(long, value_name = "OBJECT", value_parser = parse_scope)]
    on: Option<Scope>,
    /// The object store of that bucket, as restores name it [default: that of the nodes' AWS environment]
    #[arg(long, value_name = "URL")]
    s3_endpoint: Option<String>,
}

impl RoleCommand {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        let (role, changed, verb) = match &self {
            RoleCommand::List => {
                return list(global, &global.connect_for_status().await?.roles_and_superusers().await?);
            }
            RoleCommand::Create { role, with_password, new_password_file: file, if_not_exists, no_login } => {
                let password = (*with_password || file.is_some()).then(|| new_password(file.as_deref())).transpose()?;
                let client = global.connect().await?;
                let if_not_exists = *if_not_exists;
                let created = if *no_login {
                    let password = password.map(|text| Password { text });
                    client.change_role(role, Change::Create(NewRole { password, if_not_exists, login: false })).await?
                } else {
                    client.create_role(role, password.as_deref(), if_not_exists).await?
                };
                (role, created, "created")
            }
            RoleCommand::AddMember(Membership { role, member }) => {
                (member, global.connect().await?.change_role(member, Change::GrantRole(role.clone())).await?, "changed")
            }
            RoleCommand::RemoveMember(Membership { role, member }) => (
                member,
                global.connect().await?.change_role(member, Change::RevokeRole(role.clone())).await?,
                "changed",
            ),
            RoleCommand::Login { role, login } => {
                let verb = if *login == Switch::On { "enabled the login of" } else { "disabled the login of" };
                (role, global.connect().await?.change_role(role, Change::Login(*login == Switch::On)).await?, verb)
            }
            RoleCommand::Password { role, new_password_file, remove } => {
                let password = (!remove).then(|| new_password(new_password_file.as_deref())).transpose()?;
                let verb = if *remove { "removed the password of" } else { "changed the password of" };
                (role, global.connect().await?.set_password(role, password.as_deref()).await?, verb)
            }
            RoleCommand::Grant(rights) => (&rights.role, rights.change(global, true).await?, "changed"),
            RoleCommand::Revoke(rights) => (&rights.role, rights.change(global, false).await?, "changed"),
            RoleCommand::Drop { role, if_exists } => {
                (role, global.connect().await?.drop_role(role, *if_exists).await?, "dropped")
            }
        };

        report(global, role, &changed, verb)
    }
}

impl Rights {
    /// Grants or revokes the rights. Whole rights use the calls that every release supports; only parts of the schema
    /// right need `change_role`.
    async fn change(&self, global: &Global, is_grant: bool) -> Result<RoleChanged> {
        let permits = self.permits()?;
        let role = &self.role;
        let grants: Vec<Grant> = permits.iter().map(Permit::whole).collect();
        let list = Permits { permits: permits.iter().map(permit).collect() };
        let client = global.connect().await?;
        Ok(match (permits.iter().any(Permit::is_part), is_grant) {
            (false, true) => client.grant(role, &grants).await?,
            (false, false) => client.revoke(role, &grants).await?,
            (true, true) => client.change_role(role, Change::Grant(list)).await?,
            (true, false) => client.change_role(role, Change::Revoke(list)).await?,
        })
    }

    fn permits(&self) -> Result<Vec<Permit>> {
        let is_on_data = |it: &Permission| matches!(it.right(), Right::Read | Right::Write | Right::Schema);
        let scope = match (self.on.clone(), self.s3_endpoint.clone()) {
            (Some(Scope::Bucket(path)), Some(endpoint)) => Scope::Bucket(BucketPath { endpoint, ..path }),
            (_, Some(_)) => return Err(Error::Usage("--s3-endpoint needs --on s3://BUCKET")),
            (Some(scope), None) => scope,
            (None, None) if self.rights.iter().any(is_on_data) => {
                return Err(Error::Usage("read, write and schema need --on KEYSPACE, --on KEYSPACE.TABLE or --on '*'"));
            }
            (None, None) => Scope::Everything,
        };
        Ok(self.rights.iter().map(|it| Permit { permission: *it, scope: scope.clone() }).collect())
    }
}

fn parse_right(text: &str) -> Result<Permission, String> {
    let all = || Right::ALL.map(Permission::Right).into_iter().chain(Permission::PARTS);
    let found = all().find(|right| right.name().eq_ignore_ascii_case(text.trim()));
    found.ok_or_else(|| format!("expected one of {}", all().map(Permission::name).collect::<Vec<_>>().join(", ")))
}

fn parse_scope(text: &str) -> Result<Scope, String> {
    if let Some(path) = text.strip_prefix("s3://") {
        let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
        return Ok(Scope::Bucket(BucketPath::new("", bucket, prefix)));
    }
    match text {
        "*" => Ok(Scope::Everything),
        _ if text.contains('.') => text.parse().map(|name: TableName| Scope::Table(name.keyspace, name.table)),
        _ => Ok(Scope::Keyspace(text.to_owned())),
    }
}

/// Reads a new password from the first line of `file` or of stdin, or prompts twice at the terminal.
fn new_password(file: Option<&Path>) -> Result<String> {
    if let Some(file) = file {
        return File::open(file).and_then(first_line).map_err(|source| Error::file("read", file, source));
    }
    if !io::stdin().is_terminal() {
        return first_line(io::stdin()).map_err(|source| Error::io("read from", "the standard input", source));
    }

    let ask =
        |prompt| rpassword::prompt_password(prompt).map_err(|source| Error::io("read from", "the terminal", source));
    let password = ask("New password: ")?;
    if ask("Repeat it: ")? != password {
        return Err(Error::Usage("the two passwords differ; nothing was changed"));
    }
    Ok(password)
}

fn first_line(input: impl Read) -> io::Result<String> {
    let line = BufReader::new(input.take(PASSWORD_LINE_BYTES_MAX)).lines().next().transpose()?;
    Ok(line.unwrap_or_default().trim_start_matches('\u{feff}').to_owned())
}

fn report(global: &Global, name: &str, changed: &RoleChanged, verb: &str) -> Result<()> {
    let RoleChanged { applied, role, nodes_behind, is_superuser, warning } = changed;
    if !warning.is_empty() {
        output::note(&format!("warning: {warning}"));
    }
    if *is_superuser {
        output::note(&format!("warning: the certificate {name} has all rights, because auth.superusers names it"));
    }

    if global.json {
        let role = role.as_ref().map(as_json).transpose()?;
        return output::line(&json!({ "applied": applied, "role": role, "nodes_behind": nodes_behind }).to_string());
    }

    let done = if *applied { format!("{verb} role {name}") } else { format!("nothing to change for role {name}") };
    output::line(&match role {
        Some(role) => format!("{done}; its rights: {}", rights_text(role)?),
        None => done,
    })?;

    if !nodes_behind.is_empty() {
        let nodes = output::nodes(nodes_behind);
        output::note(&format!(
            "warning: not confirmed by {nodes}; a node that runs but is cut off applies the previous roles until it \
             reconnects"
        ));
    }
    Ok(())
}

fn list(global: &Global, ListRolesResponse { roles, superusers }: &ListRolesResponse) -> Result<()> {
    let mut roles = roles.clone();
    for name in superusers {
        if let Err(at) = roles.binary_search_by(|role| role.name.cmp(name)) {
            roles.insert(at, Role { name: name.clone(), ..Role::default() });
        }
    }

    if global.json {
        return roles.iter().try_for_each(|role| {
            let mut fields = as_json(role)?;
            if superusers.contains(&role.name) {
                fields["superuser"] = true.into();
            }
            output::line(&fields.to_string())
        });
    }

    if roles.is_empty() {
        return output::line("no roles");
    }

    let row = |role: &Role| {
        let login = match (role.login_disabled, role.has_password) {
            (true, _) => "disabled",
            (false, true) => "password or certificate",
            (false, false) => "certificate",
        };
        let rights = match (superusers.contains(&role.name), role.has_password) {
            (false, _) => rights_text(role)?,
            (true, false) => "all (auth.superusers)".to_owned(),
            (true, true) => format!("all (auth.superusers); with the password: {}", rights_text(role)?),
        };
        Ok(vec![role.name.clone(), login.to_owned(), rights])
    };

    let rows = roles.iter().map(row).collect::<Result<_>>()?;
    output::line(&output::table(&[("role", Align::Left), ("login", Align::Left), ("rights", Align::Left)], rows))
}

fn grants(role: &Role) -> Result<Vec<Permit>> {
    let whole = role.grants.iter().map(|grant| grant_to_model(grant.clone()).map(Permit::from));
    let all = whole.chain(role.schema_parts.iter().cloned().map(permit_to_model));
    all.map(|found| found.map_err(|error| Error::Client(error.into()))).collect()
}

/// The value of `--on` for a scope, and that of `--s3-endpoint` if it needs one.
fn arguments(scope: &Scope) -> (String, Option<&str>) {
    match scope {
        Scope::Everything => ("*".to_owned(), None),
        Scope::Keyspace(name) => (name.clone(), None),
        Scope::Table(keyspace, table) => (format!("{keyspace}.{table}"), None),
        Scope::Bucket(BucketPath { endpoint, bucket, prefix }) => {
            let url = format!("s3://{bucket}/{prefix}").trim_end_matches('/').to_owned();
            (url, Some(endpoint.as_str()).filter(|endpoint| !endpoint.is_empty()))
        }
    }
}

fn rights_text(role: &Role) -> Result<String> {
    let text = |Permit { permission: right, scope }: &Permit| match (right.right(), arguments(scope)) {
        (_, (on, Some(endpoint))) => format!("{} on {on} at {endpoint}", right.name()),
        (Right::Read | Right::Write | Right::Schema, (on, None)) => format!("{} on {on}", right.name()),
        _ if *scope == Scope::Everything => right.name().to_owned(),
        (_, (on, None)) => format!("{} on {on}", right.name()),
    };

    let mut texts: Vec<String> = grants(role)?.iter().map(text).collect();
    texts.extend(role.member_of.iter().map(|granted| format!("those of role {granted}")));
    Ok(if texts.is_empty() { "none".to_owned() } else { texts.join(", ") })
}

fn as_json(role: &Role) -> Result<Json> {
    let grant = |Permit { permission: right, scope }: &Permit| {
        let (on, endpoint) = arguments(scope);
        json!({ "right": right.name(), "on": on, "s3_endpoint": endpoint })
    };
    let grants: Vec<Json> = grants(role)?.iter().map(grant).collect();
    let mut fields = json!({ "name": role.name, "has_password": role.has_password, "grants": grants });

    if !role.member_of.is_empty() {
        fields["member_of"] = json!(role.member_of);
    }
    if role.login_disabled {
        fields["login"] = false.into();
    }
    Ok(fields)
}
