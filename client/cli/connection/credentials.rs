//! The global options for TLS and authentication. A password is never an argument, where other users could see it.

use std::io::IsTerminal;
use std::path::{Path, PathBuf};

use clap::Args;
use trefoil_driver::{ClientBuilder, Tls};

use crate::terminal::error::{Error, Result};

const PASSWORD_VARIABLE: &str = "TREFOIL_PASSWORD";

/// How the command line proves its identity, and checks that of the nodes.
#[derive(Debug, Clone, Args)]
pub struct Credentials {
    /// Connect with TLS, using ca.crt and, if present, tls.crt, tls.key and server-name in this directory
    #[arg(long, global = true, env = "TREFOIL_TLS_DIR", value_name = "DIR")]
    pub tls_dir: Option<PathBuf>,
    /// The name that node certificates must have, usually nodes.CLUSTER [default: server-name, else the host]
    #[arg(long, global = true, env = "TREFOIL_TLS_SERVER_NAME", value_name = "NAME")]
    tls_server_name: Option<String>,
    /// Log in as this role, with the password from --password-file, TREFOIL_PASSWORD or a prompt
    #[arg(long, global = true, env = "TREFOIL_USER", value_name = "ROLE")]
    user: Option<String>,
    /// A file whose first line is the password of --user
    #[arg(long, global = true, env = "TREFOIL_PASSWORD_FILE", value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Send the password to other hosts even without TLS
    #[arg(long, global = true, env = "TREFOIL_ALLOW_PLAINTEXT_PASSWORD")]
    allow_plaintext_password: bool,
}

impl Credentials {
    /// The same settings for another role. The directory `logins` holds the role's TLS directory or password file,
    /// under the role's name.
    pub fn of_role(&self, role: &str, logins: &Path) -> Result<Credentials> {
        let path = logins.join(role);
        let found = path.metadata().map_err(|source| Error::file("read the login", &path, source))?;
        Ok(match found.is_dir() {
            true => Credentials { tls_dir: Some(path), user: None, password_file: None, ..self.clone() },
            false => Credentials { user: Some(role.to_owned()), password_file: Some(path), ..self.clone() },
        })
    }

    /// The TLS settings, if an option asks for TLS.
    pub fn tls(&self) -> Result<Option<Tls>> {
        let tls = self.tls_dir.as_ref().map(Tls::from_directory).transpose()?;
        Ok(match &self.tls_server_name {
            Some(name) => Some(tls.unwrap_or_else(Tls::system_roots).server_name(name)),
            None => tls,
        })
    }

    /// Adds the TLS settings and the password to a client's settings.
    pub fn apply(&self, mut builder: ClientBuilder) -> Result<ClientBuilder> {
        if let Some(tls) = self.tls()? {
            builder = builder.tls(tls);
        }

        if self.allow_plaintext_password {
            builder = builder.allow_plaintext_password();
        }

        match &self.user {
            Some(user) => Ok(builder.password(user, self.password(user)?)),
            None if self.password_file.is_some() => Err(Error::Usage("--password-file needs --user")),
            None => Ok(builder),
        }
    }

    fn password(&self, user: &str) -> Result<String> {
        if let Some(file) = &self.password_file {
            let text = std::fs::read_to_string(file).map_err(|source| Error::file("read", file, source))?;
            return Ok(text.trim_start_matches('\u{feff}').lines().next().unwrap_or_default().to_owned());
        }

        if let Some(password) = std::env::var_os(PASSWORD_VARIABLE) {
            return password.into_string().map_err(|_| Error::Usage("TREFOIL_PASSWORD is not valid UTF-8"));
        }

        if !std::io::stderr().is_terminal() {
            return Err(Error::Usage("--user needs a password; set TREFOIL_PASSWORD or pass --password-file"));
        }
        rpassword::prompt_password(format!("Password of {}: ", user.escape_debug()))
            .map_err(|source| Error::io("read", "the password from the terminal", source))
    }

    /// Adds the option that most likely helps to an error from connecting.
    pub fn explain(&self, error: trefoil_driver::Error) -> Error {
        use trefoil_driver::Error::Unreachable;
        Error::Client(match error {
            Unreachable { tried, reason } if self.tls_dir.is_none() => {
                Unreachable { tried, reason: format!("{reason}; if the cluster uses TLS, pass --tls-dir") }
            }
            other => other,
        })
    }
}
