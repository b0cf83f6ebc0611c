//! Options shared by subcommands: the nodes to connect to, TLS, credentials, and the operator
//! recorded in the audit log.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;

use cfgserver_client::login::ClusterClient;
use cfgserver_client::operator::Operator;
use cfgserver_client::tls::{TlsOptions, certificate_pair};
use cfgserver_io::tls::{AuthClients, Tls, TlsClient, TlsFiles};
use cfgserver_model::HostPort;
use cfgserver_model::text::shell;
use clap::{Arg, Args, Command, CommandFactory};

use crate::client_file::{self, ClientFile, LocalNode};
use crate::import::PrefixedEnv;
use crate::{CommandLine, EnvVars, Invocation, UsageError};

pub(super) const NODES: &str = "CFGSERVER_NODES";
/// Name of the command-line option that corresponds to `CFGSERVER_NODES`.
const NODE: &str = "node";
pub(super) const CONNECTION: &str = "Connection options";

#[derive(Debug, Args)]
pub(super) struct NodesArgs {
    /// Cluster nodes; the first one to respond is used. Without it, those of ~/.config/cfgserver/client.toml, or this host's node
    /// [env: CFGSERVER_NODES] [default: 127.0.0.1:26379]
    #[arg(help_heading = CONNECTION, long, value_name = "HOST[:PORT][,...]", value_delimiter = ',', value_parser = HostPort::parse_node, alias = "host")]
    pub(super) node: Vec<HostPort>,
    /// Port of the nodes, replacing any in their addresses
    #[arg(help_heading = CONNECTION, long, value_parser = clap::value_parser!(u16).range(1..))]
    pub(super) port: Option<u16>,
    /// User name for the nodes [env: CFGSERVER_NODES_USER]
    #[arg(help_heading = CONNECTION, long, value_name = "NAME")]
    pub(super) node_user: Option<String>,
    /// File containing the password for the nodes [env: CFGSERVER_NODES_PASSWORD_FILE, or the password in
    /// CFGSERVER_NODES_PASSWORD]
    #[arg(help_heading = CONNECTION, long, value_name = "FILE")]
    pub(super) node_password_file: Option<PathBuf>,
    #[command(flatten)]
    pub(super) tls: TlsArgs,
}

/// Corrects the help of `--node` for the commands that use [`nodes_of_service`].
pub(super) fn node_option_of_service(option: clap::Arg) -> clap::Arg {
    option.help("Cluster nodes; the first one to respond is used [env: CFGSERVER_NODES] [default: 127.0.0.1:26379]")
}

impl NodesArgs {
    /// Takes the nodes, the credentials and the TLS options from the file, each unless the operator has given any of them.
    fn complete_from(&mut self, file: ClientFile, has_nodes: bool, has_login: bool) {
        if !has_nodes {
            self.node = file.nodes;
        }
        if !has_login && self.node_user.is_none() {
            self.node_user = file.user;
            self.node_password_file = self.node_password_file.take().or(file.password_file);
        }
        if self.tls == TlsArgs::default() {
            self.tls = TlsArgs {
                tls: file.tls,
                tls_ca_cert_file: file.tls_ca_cert_file,
                tls_cert_file: file.tls_cert_file,
                tls_key_file: file.tls_key_file,
                tls_name: file.tls_name,
            };
        }
    }

    /// Returns the options given on the command line, each with its value if it takes one.
    fn given(&self) -> Vec<(&'static str, Option<OsString>)> {
        let nodes: Vec<String> = self.node.iter().map(ToString::to_string).collect();
        let nodes = (!nodes.is_empty()).then(|| nodes.join(",").into());
        let path = |path: &Option<PathBuf>| path.clone().map(OsString::from);
        let tls = &self.tls;
        let valued = [
            (NODE, nodes),
            ("port", self.port.map(|port| port.to_string().into())),
            ("node-user", self.node_user.clone().map(OsString::from)),
            ("node-password-file", path(&self.node_password_file)),
            ("tls-ca-cert-file", path(&tls.tls_ca_cert_file)),
            ("tls-cert-file", path(&tls.tls_cert_file)),
            ("tls-key-file", path(&tls.tls_key_file)),
            ("tls-name", tls.tls_name.clone().map(OsString::from)),
        ];
        let valued = valued.into_iter().filter(|(_, value)| value.is_some());
        let tls = tls.tls.then_some(("tls", None));
        valued.chain(tls).collect()
    }
}

/// The options of a command that asks the nodes.
#[derive(Debug, Args)]
pub(super) struct QueryArgs<T: Args> {
    #[command(flatten)]
    pub(super) nodes: NodesArgs,
    #[command(flatten)]
    pub(super) own: T,
}

/// The options of a command that changes something.
#[derive(Debug, Args)]
pub(super) struct MutationArgs<T: Args> {
    #[command(flatten)]
    own: T,
    #[command(flatten)]
    operator: OperatorArgs,
    #[command(flatten)]
    nodes: NodesArgs,
}

impl<T: Args + 'static> QueryArgs<T> {
    /// Builds an invocation that runs the read-only subcommand `tool` against the nodes.
    pub(super) fn read(
        self,
        variables: EnvVars,
        tool: fn(&T, &ClusterClient) -> anyhow::Result<u8>,
    ) -> Result<Invocation, UsageError> {
        let (nodes, _) = nodes(self.nodes, variables)?;
        Ok(invocation_with_nodes(nodes, move |nodes| tool(&self.own, nodes)))
    }
}

impl<T: Args + 'static> MutationArgs<T> {
    /// Builds an invocation that runs the mutating subcommand `tool` against the nodes, on behalf
    /// of the operator.
    pub(super) fn read(
        self,
        variables: EnvVars,
        tool: fn(&T, &Operator, &ClusterClient) -> anyhow::Result<u8>,
    ) -> Result<Invocation, UsageError> {
        let operator = operator(self.operator, &variables);
        let (nodes, _) = nodes(self.nodes, variables)?;
        Ok(invocation_with_nodes(nodes, move |nodes| tool(&self.own, &operator, nodes)))
    }
}

/// Returns the nodes that an operator's command connects to, with their credentials, and whether they were named rather than defaulted.
pub(super) fn nodes(mut line: NodesArgs, variables: EnvVars) -> Result<(ClusterClient, bool), UsageError> {
    let (typed, file) = (typed_for(&line), ClientFile::find(&variables)?);
    let mut environment = PrefixedEnv::read(NODES, variables.clone())?;
    let (mut places, is_named) = places(line.node.clone(), environment.take(""))?;
    places.iter_mut().for_each(|place| place.port = line.port.unwrap_or(place.port));
    let is_named = is_named || line.port.is_some();
    // The file's password must never go to another cluster.
    let file = file.filter(|file| !is_named || places.iter().all(|place| file.nodes.contains(place)));
    let local = client_file::local_node().filter(|_| !is_named);
    // On a node of another cluster, that node is meant.
    let is_foreign = |file: &ClientFile, local: &LocalNode| {
        !local.peers.is_empty() && !local.peers.iter().chain([&local.address]).any(|peer| file.nodes.contains(peer))
    };
    let file = file.filter(|file| !local.as_ref().is_some_and(|local| is_foreign(file, local)));
    let (local, local_file) = local.filter(|_| file.is_none()).map(|local| (local.address, local.tls)).unzip();
    if let Some(file) = file.or(local_file.flatten()) {
        let is_set = |name| environment.take(name).is_some();
        let has_login = ["_USER", "_PASSWORD", "_PASSWORD_FILE"].into_iter().any(is_set);
        line.complete_from(file, is_named, has_login);
    }
    let (mut nodes, is_named) = nodes_of_service(line, variables)?;
    nodes.node_options = typed;
    nodes.addresses = local.map_or(nodes.addresses, |local| vec![local]);
    Ok((nodes, is_named))
}

/// Like [`nodes`], from the options and the environment alone: a service must not depend on who starts it.
pub(super) fn nodes_of_service(line: NodesArgs, variables: EnvVars) -> Result<(ClusterClient, bool), UsageError> {
    let mut environment = PrefixedEnv::read(NODES, variables)?;
    let typed_for = typed_for(&line);
    let (tls, names) = (line.tls.client()?, ("", "node-password-file"));
    let login = environment.node_login(line.node_user, line.node_password_file, tls, names)?;
    let (mut places, named) = places(line.node, environment.take(""))?;
    if let Some(port) = line.port {
        places.iter_mut().for_each(|place| place.port = port);
    }
    let nodes = ClusterClient { addresses: places, node_options: typed_for, login };
    Ok((nodes, named || line.port.is_some()))
}

/// Builds an invocation that runs `tool` against the nodes. Commands suggested in its error message
/// get the same connection options.
pub(super) fn invocation_with_nodes(
    nodes: ClusterClient,
    tool: impl FnOnce(&ClusterClient) -> anyhow::Result<u8> + 'static,
) -> Invocation {
    Invocation::tool(move || {
        tool(&nodes).map_err(|fault| anyhow::Error::msg(nodes.with_node_options(&format!("{fault:#}"))))
    })
}

/// Renders the given connection options in each subcommand's syntax, for use in suggested commands.
/// Settings from the environment are left out, because every command reads them itself.
fn typed_for(line: &NodesArgs) -> BTreeMap<String, String> {
    fn add(found: &mut BTreeMap<String, String>, of: &Command, path: &str, given: &[(&str, Option<OsString>)]) {
        for command in of.get_subcommands() {
            let name = format!("{path}{}", command.get_name());
            add(found, command, &format!("{name} "), given);
            // Messages mention `cfgserver run` by name, and never as a command to paste.
            if argument(command, NODE).is_some() && name != "run" {
                found.insert(name, given.iter().filter_map(|given| typed(command, given)).collect());
            }
        }
    }
    let mut found = BTreeMap::new();
    let given = line.given();
    if !given.is_empty() {
        add(&mut found, &CommandLine::command(), "", &given);
    }
    found
}

/// Renders an option in the syntax of `command`. Returns `None` if the command has no such option.
fn typed(command: &Command, (option, value): &(&str, Option<OsString>)) -> Option<String> {
    let (name, argument) = argument(command, option)?;
    let flag = format!("--{name}");
    let Some(value) = value else {
        return Some(format!(" {flag}"));
    };
    let Some(value) = value.to_str() else {
        return Some(format!(" {flag} {}", shell::path(value)));
    };
    let value = match argument.get_value_delimiter() {
        // This command takes a single node, so pass only the first of the list.
        None if *option == NODE => value.split(',').next().unwrap_or(value),
        _ => value,
    };
    Some(format!(" {}", shell::option(&flag, value)))
}

/// Finds the equivalent of `option` in `command`, and its name there: `import` also spells
/// `--node*` as `--to*`.
fn argument<'a>(command: &'a Command, option: &str) -> Option<(String, &'a Arg)> {
    let names = [option.to_owned(), option.replacen(NODE, "to", 1)];
    names.into_iter().find_map(|name| {
        let is_it = |argument: &&Arg| {
            let aliases = argument.get_all_aliases().unwrap_or_default();
            argument.get_long() == Some(name.as_str()) || aliases.contains(&name.as_str())
        };
        let argument = command.get_arguments().find(is_it)?;
        Some((name, argument))
    })
}

fn places(given: Vec<HostPort>, set: Option<String>) -> Result<(Vec<HostPort>, bool), UsageError> {
    if !given.is_empty() {
        return Ok((given, true));
    }
    let text = set.unwrap_or_default();
    let words = text.split(',').map(str::trim).filter(|word| !word.is_empty());
    let nodes: Result<Vec<HostPort>, _> = words.map(HostPort::parse_node).collect();
    let nodes = nodes.map_err(|error| UsageError::cannot_start(format!("{NODES}: {error}")))?;
    if nodes.is_empty() {
        return Ok((vec![super::import::default_node()], false));
    }
    Ok((nodes, true))
}

#[derive(Debug, Default, PartialEq, Eq, Args)]
pub(super) struct TlsArgs {
    /// Use TLS to connect to the nodes
    #[arg(help_heading = CONNECTION, long)]
    tls: bool,
    /// Trusted CA certificates
    #[arg(help_heading = CONNECTION, long, value_name = "FILE")]
    tls_ca_cert_file: Option<PathBuf>,
    /// Client certificate, for nodes that require one
    #[arg(help_heading = CONNECTION, long, value_name = "FILE")]
    tls_cert_file: Option<PathBuf>,
    /// Private key for --tls-cert-file
    #[arg(help_heading = CONNECTION, long, value_name = "FILE")]
    tls_key_file: Option<PathBuf>,
    /// Name required in the nodes' certificates [default: any]
    #[arg(help_heading = CONNECTION, long, value_name = "NAME")]
    tls_name: Option<String>,
}

impl TlsArgs {
    pub(super) fn has_ca(&self) -> bool {
        self.tls_ca_cert_file.is_some()
    }

    /// Loads the TLS files for a process that accepts connections itself. They apply even if it
    /// connects to the nodes without TLS.
    pub(super) fn load_server_tls(&mut self) -> Result<Tls, UsageError> {
        let pair = certificate_pair(self.tls_cert_file.clone(), self.tls_key_file.clone());
        let pair = pair.map_err(UsageError::misused)?;
        let files = TlsFiles {
            server: pair,
            client: None,
            auth_clients: AuthClients::default_for(self.tls_ca_cert_file.as_deref()),
            ca: self.tls_ca_cert_file.clone(),
        };
        if !self.tls {
            (self.tls_cert_file, self.tls_key_file, self.tls_ca_cert_file) = (None, None, None);
        }
        Tls::load(files).map_err(UsageError::cannot_start)
    }

    pub(super) fn client(self) -> Result<Option<TlsClient>, UsageError> {
        let with_nodes = self.tls;
        self.client_if(with_nodes)
    }

    /// Returns the TLS clients for the nodes and, if `with_other`, for another server. The name in
    /// that server's certificate is not checked.
    pub(super) fn clients(self, with_other: bool) -> Result<(Option<TlsClient>, Option<TlsClient>), UsageError> {
        let with_nodes = self.tls;
        let client = self.client_if(with_nodes || with_other)?;
        let other = client.as_ref().filter(|_| with_other).map(TlsClient::with_any_name);
        Ok((client.filter(|_| with_nodes), other))
    }

    fn client_if(self, needed: bool) -> Result<Option<TlsClient>, UsageError> {
        let options =
            TlsOptions::checked(needed, self.tls_ca_cert_file, self.tls_cert_file, self.tls_key_file, self.tls_name);
        let options = options.map_err(UsageError::misused)?;
        let client = options.map(|options| options.client()).transpose();
        client.map_err(UsageError::cannot_start)
    }
}

/// Maximum lengths of the reason and the operator name that nodes accept, in bytes.
const REASON_BYTES_MAX: usize = 512;
const NAME_BYTES_MAX: usize = 128;

/// Options of every command that changes something.
#[derive(Debug, Args)]
pub(super) struct OperatorArgs {
    /// Reason for the change, recorded in the history
    #[arg(long, value_name = "TEXT", value_parser = reason)]
    reason: Option<String>,
}

impl OperatorArgs {
    pub(super) fn has_reason(&self) -> bool {
        self.reason.is_some()
    }
}

fn reason(text: &str) -> Result<String, String> {
    if text.len() > REASON_BYTES_MAX || text.contains(char::is_control) {
        return Err(format!("must be a single line of at most {REASON_BYTES_MAX} bytes"));
    }
    Ok(text.to_owned())
}

/// Identifies the operator as `user@host`, with the given reason. Under `sudo`, the user is the one
/// who invoked it.
pub(super) fn operator(line: OperatorArgs, environment: &[(OsString, OsString)]) -> Operator {
    let variable = |name: &str| {
        let found = environment.iter().find(|(known, _)| known == name)?;
        found.1.to_str().filter(|value| !value.is_empty())
    };
    let user = ["SUDO_USER", "USER", "LOGNAME"].into_iter().find_map(variable);
    let user = user.map_or_else(|| format!("uid-{}", rustix::process::getuid().as_raw()), str::to_owned);
    let machine = rustix::system::uname();
    let name = format!("{user}@{}", machine.nodename().to_string_lossy());
    let fits = name.len() <= NAME_BYTES_MAX && !name.contains(char::is_control);
    Operator { name: if fits { name } else { "unknown".to_owned() }, reason: line.reason.unwrap_or_default() }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use clap::FromArgMatches;

    use super::*;

    #[test]
    fn the_operator_is_who_called_sudo() {
        let named = |variables: &[(&str, &str)]| {
            let environment: Vec<_> =
                variables.iter().map(|(name, value)| (OsString::from(name), OsString::from(value))).collect();
            let operator = operator(OperatorArgs { reason: None }, &environment);
            operator.name.split('@').next().map(str::to_owned)
        };
        assert_eq!(named(&[("USER", "root"), ("SUDO_USER", "admin1")]), Some("admin1".to_owned()));
        assert_eq!(named(&[("USER", "admin2"), ("SUDO_USER", "")]), Some("admin2".to_owned()));
        assert!(named(&[]).is_some_and(|name| name.starts_with("uid-")));
    }

    #[test]
    fn a_command_to_type_has_the_options_that_were_typed() {
        let options = |words: &[&str], command: &str| {
            let line = NodesArgs::augment_args(Command::new("test").no_binary_name(true));
            let line = NodesArgs::from_arg_matches(&line.try_get_matches_from(words).unwrap()).unwrap();
            typed_for(&line).remove(command)
        };
        assert_eq!(options(&[], "status"), None, "the shell has them");
        let of_two = ["--node", "n1,n2:7", "--node-password-file", "my file", "--tls"];
        assert_eq!(
            options(&of_two, "region switch").unwrap(),
            " --node n1:26379,n2:7 --node-password-file 'my file' --tls"
        );
        let import = options(&of_two, "import").unwrap();
        assert!(import.contains("n1:26379") && import.contains("password-file 'my file'"), "{import}");
        assert_eq!(options(&of_two, "serve"), None);
        assert_eq!(options(&["--node", "::1"], "status").unwrap(), " --node '[::1]:26379'");
    }

    #[test]
    fn a_reason_is_one_line() {
        assert!(reason("INC-4711").is_ok());
        assert!(reason("two\nlines").is_err() && reason(&"x".repeat(REASON_BYTES_MAX + 1)).is_err());
    }
}
