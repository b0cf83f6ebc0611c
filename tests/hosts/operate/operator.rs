//! The operator of a run: types commands of cfgserver, and keeps what they print.

use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use cfgserver_test_support::client::{Client, Value};
use cfgserver_test_support::without_settings;

use crate::enclosure::{BINARY, FOLDER};
use crate::moment::ms;
use crate::node::Node;

/// The user who may do everything, from any machine.
pub(crate) const USER: &str = "operator";
pub(crate) const PASSWORD: &str = "a-password-of-this-run";

/// Longer than a node takes for a write that it forwards, or to add another node.
const PATIENCE: Duration = Duration::from_secs(30);

/// Longer than any command takes. The exit code is 124 then.
const ENDED_AFTER_S: &str = "240";
/// Bytes of an error that the story of a run has.
const LAST_WORDS: usize = 400;

/// How a command ended.
#[derive(Debug)]
pub(crate) struct Done {
    pub(crate) code: i32,
    pub(crate) output: String,
    pub(crate) errors: String,
}

impl Done {
    /// What it printed, in one line.
    pub(crate) fn said(&self) -> String {
        let lines = self.output.lines().chain(self.errors.lines()).map(str::trim);
        let lines: Vec<&str> = lines.filter(|line| !line.is_empty()).collect();
        lines.join(" | ")
    }

    /// The end of that, which has the reason of a failure.
    pub(crate) fn last_words(&self) -> String {
        let said = self.said();
        let first = said.len().saturating_sub(LAST_WORDS);
        said.get(first..).unwrap_or(&said).to_owned()
    }
}

pub(crate) fn folder() -> PathBuf {
    PathBuf::from(format!("{FOLDER}/operator"))
}

/// A command that runs.
pub(crate) struct Typed {
    line: String,
    began: u64,
    child: Child,
}

impl Typed {
    /// Begins `cfgserver WORDS` with the addresses of these nodes and the login.
    pub(crate) fn begin(nodes: &[&Node], words: &[&str]) -> Self {
        let addresses: Vec<String> = nodes.iter().map(|node| node.address().to_string()).collect();
        let password = folder().join("password").display().to_string();
        let mut line: Vec<&str> = words.to_vec();
        let addresses = addresses.join(",");
        line.extend(["--node", &addresses, "--node-user", USER, "--node-password-file", &password]);
        Self::begin_alone(&line)
    }

    fn begin_alone(line: &[&str]) -> Self {
        let mut command = without_settings("timeout");
        command.args([ENDED_AFTER_S, BINARY]).args(line).current_dir(folder()).stdin(Stdio::null());
        let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        Self { line: line.join(" "), began: ms(), child: child.unwrap_or_else(|error| panic!("{line:?}: {error}")) }
    }

    /// Waits for its end, and notes everything in the log.
    pub(crate) fn end(self) -> Done {
        let output = self.child.wait_with_output().unwrap();
        let done = Done {
            code: output.status.code().unwrap_or(-1),
            output: String::from_utf8_lossy(&output.stdout).into_owned(),
            errors: String::from_utf8_lossy(&output.stderr).into_owned(),
        };
        let mut log = OpenOptions::new().create(true).append(true).open(folder().join("log")).unwrap();
        let text = format!(
            "{} ms: cfgserver {}\n{}{}exit code {} at {} ms\n\n",
            self.began,
            self.line,
            done.output,
            done.errors,
            done.code,
            ms()
        );
        log.write_all(text.as_bytes()).unwrap();
        done
    }
}

/// Runs `cfgserver WORDS` with the addresses of these nodes and the login.
pub(crate) fn command(nodes: &[&Node], words: &[&str]) -> Done {
    Typed::begin(nodes, words).end()
}

/// Runs `cfgserver LINE`.
pub(crate) fn run(line: &[&str]) -> Done {
    Typed::begin_alone(line).end()
}

/// One request to a node on a connection of its own, with the login; `None` when there is no reply.
pub(crate) fn ask(node: &Node, words: &[&str]) -> Option<Value> {
    log_in(node)?.try_call(words).ok()
}

pub(crate) fn log_in(node: &Node) -> Option<Client> {
    let mut client = Client::reach(node.address(), PATIENCE).ok()?;
    client.try_call(&["AUTH", USER, PASSWORD]).ok()?;
    Some(client)
}

/// `cfgserver backup > FILE`
pub(crate) fn backup(nodes: &[Node], file: &Path) -> Result<(), String> {
    let mut command = Command::new(BINARY);
    let node = nodes[0].address().to_string();
    command.args(["backup", "--node", &node, "--node-user", USER, "--node-password-file"]);
    command.arg(folder().join("password")).stdout(File::create(file).unwrap());
    let output = command.output().map_err(|error| error.to_string())?;
    let errors = String::from_utf8_lossy(&output.stderr).into_owned();
    if output.status.success() { Ok(()) } else { Err(errors) }
}

/// Writes a file that only its owner may read. The file is replaced atomically, because running processes read it.
pub(crate) fn write_secret(name: &str, text: &str) {
    use std::os::unix::fs::PermissionsExt;
    let draft = folder().join("draft");
    fs::write(&draft, text).unwrap();
    fs::set_permissions(&draft, fs::Permissions::from_mode(0o600)).unwrap();
    fs::rename(draft, folder().join(name)).unwrap();
}
