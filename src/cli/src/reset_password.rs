//! Options and help of `cfgserver reset-password`.

use std::ffi::OsString;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use cfgserver_io::secret::Secret;
use cfgserver_io::{complain, random};
use cfgserver_model::access::{PasswordHash, UserName};
use cfgserver_node::password_reset;
use clap::Args;

use super::nodes::{OperatorArgs, operator};
use super::run::print;
use super::{Invocation, UsageError};

pub(super) const HELP: &str = r#"This command needs access to the data directory of a running node: run it as the node's user or as root.
The new password applies to all nodes immediately. If you can still log in, use cfgserver user password instead.

  cfgserver reset-password --data-dir /var/lib/cfgserver --user admin          # generate a password and print it once
  cfgserver reset-password --data-dir /var/lib/cfgserver --user operator --password-file new.secret
  cfgserver reset-password --data-dir /var/lib/cfgserver --user rescue         # a new user gets all permissions

Exit codes: 0 password reset; 1 not reset, or outcome unknown; 64 invalid command line."#;

const STANDARD_INPUT: &str = "-";

#[derive(Debug, Args)]
pub(super) struct ResetPasswordArgs {
    /// Data directory of the node on this machine
    #[arg(long, value_name = "FOLDER")]
    data_dir: PathBuf,
    /// User whose password to reset; created with all permissions if it does not exist
    #[arg(long, value_name = "NAME", default_value = UserName::DEFAULT)]
    user: String,
    /// File containing the new password, or - for standard input [default: generate one and print it]
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    #[command(flatten)]
    operator: OperatorArgs,
}

/// Builds the `reset-password` invocation. Only a generated password is printed to stdout, never a
/// supplied one.
pub(super) fn read(line: ResetPasswordArgs, environment: &[(OsString, OsString)]) -> Result<Invocation, UsageError> {
    let user = UserName::new(&line.user).map_err(|fault| UsageError::misused(format!("--user: {fault}")))?;
    let by = operator(line.operator, environment).author();
    let given = line.password_file.as_deref().map(read_password).transpose()?;
    let (password, made) = match given {
        Some(password) => (password, String::new()),
        None => {
            let made = random::hex::<16>().map_err(UsageError::cannot_start)?;
            (Secret::new(made.as_bytes()), format!("{made}\n"))
        }
    };
    let password = PasswordHash::of(password.bytes());
    Ok(Invocation::tool(move || {
        password_reset::reset_password(&line.data_dir, user.clone(), password, by)?;
        complain!("The password of user {user} was reset on all nodes.");
        Ok(print(&made))
    }))
}

fn read_password(file: &Path) -> Result<Secret, UsageError> {
    const OPTION: &str = "password-file";
    if file != Path::new(STANDARD_INPUT) {
        return Ok(Secret::read(file, OPTION)?);
    }
    let mut content = Vec::new();
    let read = io::stdin().take(Secret::BYTES_MAX + 1).read_to_end(&mut content);
    read.map_err(|error| UsageError::cannot_start(format!("cannot read standard input: {error}")))?;
    Secret::parse(&content).map_err(|fault| UsageError::cannot_start(format!("standard input: the password {fault}")))
}
