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

pub(super) const HELP: &str = r#"The command needs access to the data directory of a running node: run it as the user of the node, or as root.
The new password holds on all nodes at once.

  cfgserver reset-password --data-dir /var/lib/cfgserver                       # makes a password, and prints it once
  cfgserver reset-password --data-dir /var/lib/cfgserver --user operator --password-file new.secret
  cfgserver reset-password --data-dir /var/lib/cfgserver --user rescue         # a new user may do everything

Exit codes: 0 replaced; 1 not replaced, or not known; 64 invalid command line."#;

const STANDARD_INPUT: &str = "-";

#[derive(Debug, Args)]
pub(super) struct ResetPasswordArgs {
    /// Data directory of the node on this machine
    #[arg(long, value_name = "FOLDER")]
    data_dir: PathBuf,
    /// Whose password to replace; a user that does not exist is created with all permissions
    #[arg(long, value_name = "NAME", default_value = UserName::DEFAULT)]
    user: String,
    /// File with the new password, or - for standard input [default: make one, and print it]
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
        complain!("The password of user {user} was replaced on all nodes.");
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
