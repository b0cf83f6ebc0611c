//! Options and help of `cfgserver import` and `cfgserver export`.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;

use cfgserver_client::login::ClientCredentials;
use cfgserver_ctl::fleet_file;
use cfgserver_ctl::import::{
    self, ImportJob, ImportOptions, ImportOrigin, ImportValue, RemoteServer, SecretPolicy, UserImportPolicy,
};
use cfgserver_io::secret::Secret;
use cfgserver_io::tls::TlsClient;
use cfgserver_model::settings::mode_name;
use cfgserver_model::{GroupMode, HostPort, RedisClusterName};
use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};

use crate::nodes::CONNECTION;
use crate::nodes::{NODES, NodesArgs, OperatorArgs, TlsArgs, nodes, operator};
use crate::{EnvVars, Invocation, UsageError};

pub(super) const HELP: &str = r#"Without --apply, the command only prints the plan.
Importing is idempotent, so an interrupted import can safely be repeated.

  cfgserver import sentinel.conf                       # print the plan
  cfgserver import sentinel.conf --apply               # monitor the groups in observe mode
  cfgserver import --from 10.0.0.1:26379 --apply       # the same, from a running Sentinel
  cfgserver import --from 10.0.0.1:26379 --from-tls --tls-ca-cert-file ca.crt   # from a Sentinel that uses TLS
  cfgserver import --mode manage --apply               # after stopping all Sentinels: let the nodes manage the groups
  cfgserver import --mode observe --apply              # return to observe mode
  cfgserver export > groups.conf                       # export the groups in sentinel.conf format
  cfgserver import --format toml */nutcracker.yml sentinel.conf > fleet.toml   # convert proxy pools to a fleet file
  cfgserver import --redis-cluster 10.1.0.1:7001 --name carts >> fleet.toml    # add a section for a Redis Cluster

The plan marks each group as new (+), changed (~), unchanged (=) or refused (!). If any group is refused, nothing is imported: fix the
group, or skip it with --skip-refused or --without.

In observe mode, the nodes do not reconfigure instances, and adopt Sentinel's failovers. Without --mode, new groups start in observe mode
and existing groups keep their mode.

The plan also lists the lines that clients or operators depend on, such as scripts and TLS, with the node options that they need. The
cluster remembers these lines, and refuses mode manage until each is settled, or waived with --waive.

Includes are handled as in Redis: paths may be glob patterns, and are relative to the current directory, or to dir if FILE sets it before
the include. A running Sentinel does not report auth-user, auth-pass, rename-command or master-reboot-down-after-period.

Passwords are never printed. They are read from files, which must not be world-readable, or from the environment:

  CFGSERVER_NODES                        --node
  CFGSERVER_NODES_USER                   --node-user
  CFGSERVER_NODES_PASSWORD_FILE          --node-password-file
  CFGSERVER_NODES_PASSWORD               the password for the nodes
  CFGSERVER_IMPORT_TO, ..._TO_USER,      the same, for import only
  ..._TO_PASSWORD_FILE, ..._TO_PASSWORD
  CFGSERVER_IMPORT_FROM_USER             --from-user
  CFGSERVER_IMPORT_FROM_PASSWORD_FILE    --from-password-file
  CFGSERVER_IMPORT_FROM_PASSWORD         the password for the Sentinel
  CFGSERVER_IMPORT_AUTH_USER             --auth-user
  CFGSERVER_IMPORT_AUTH_PASS_FILE        --auth-pass-file
  CFGSERVER_IMPORT_AUTH_PASS             the password for the instances

The command line overrides the environment, and a password file overrides a password in the environment.

Exit codes: 0 done, nothing to do, or plan printed; 1 refused or failed; 64 invalid command line."#;

pub(super) const EXPORT_HELP: &str = r#"The password is read from a file, which must not be world-readable, or from the environment:

  CFGSERVER_NODES                        --node
  CFGSERVER_NODES_USER                   --node-user
  CFGSERVER_NODES_PASSWORD_FILE          --node-password-file
  CFGSERVER_NODES_PASSWORD               the password for the nodes

The command line overrides the environment, and a password file overrides a password in the environment."#;

#[derive(Debug, Args)]
pub(super) struct ImportArgs {
    /// Path to a sentinel.conf; with --format toml, also proxy configuration files
    #[arg(value_name = "FILE", conflicts_with = "from")]
    files: Vec<PathBuf>,
    /// Print a fleet file with the proxies' pools instead of importing
    #[arg(long, value_name = "toml", value_parser = ["toml"], conflicts_with_all = ["from", "apply", "mode"])]
    format: Option<String>,
    /// Print the fleet file section for this node's Redis Cluster instead of importing
    #[arg(long, value_name = "HOST:PORT", conflicts_with_all = ["files", "from", "apply", "mode"])]
    redis_cluster: Option<HostPort>,
    /// With --redis-cluster: name of the Redis Cluster in the fleet file
    #[arg(long, value_name = "NAME", requires = "redis_cluster", default_value = "main", value_parser = |name: &str| RedisClusterName::new(name))]
    name: RedisClusterName,
    /// With --redis-cluster: use TLS, with the same CAs and certificate as for the cfgserver nodes
    #[arg(long, requires = "redis_cluster")]
    redis_cluster_tls: bool,
    /// Import from the running Sentinel at this address instead of a file
    #[arg(long, value_name = "HOST[:PORT]", value_parser = HostPort::parse_node)]
    from: Option<HostPort>,
    /// Cluster nodes; the first one to respond is used [env: CFGSERVER_NODES] [default: 127.0.0.1:26379]
    #[arg(long, value_name = "HOST[:PORT][,...]", value_delimiter = ',', value_parser = HostPort::parse_node, aliases = ["host", "to"], help_heading = CONNECTION)]
    node: Vec<HostPort>,
    /// Port of the nodes, replacing any in their addresses
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..), help_heading = CONNECTION)]
    port: Option<u16>,
    /// User name for the nodes [env: CFGSERVER_NODES_USER]
    #[arg(long, value_name = "NAME", alias = "to-user", help_heading = CONNECTION)]
    node_user: Option<String>,
    /// File containing the password for the nodes [env: CFGSERVER_NODES_PASSWORD_FILE, or the password in
    /// CFGSERVER_NODES_PASSWORD]
    #[arg(long, value_name = "FILE", alias = "to-password-file", help_heading = CONNECTION)]
    node_password_file: Option<PathBuf>,
    #[command(flatten)]
    tls: TlsArgs,
    /// Mode to set for the groups; without FILE or --from, only changes the mode of existing groups
    #[arg(long, value_name = "observe|manage", value_parser = mode())]
    mode: Option<GroupMode>,
    /// Import only groups whose names match, as in SENTINEL RESET; may be repeated [default: all]
    #[arg(long, value_name = "PATTERN")]
    group: Vec<String>,
    /// Skip groups whose names match; may be repeated
    #[arg(long, value_name = "PATTERN")]
    without: Vec<String>,
    /// Apply the plan [default: only print it]
    #[arg(long)]
    apply: bool,
    /// Dry run: only print the plan, even with --apply
    #[arg(long = "dry-run", alias = "check")]
    check: bool,
    /// Manage groups even if Sentinels still monitor them; both then perform failovers, and may promote different replicas
    #[arg(long)]
    beside_sentinels: bool,
    #[command(flatten)]
    operator: OperatorArgs,
    /// Skip refused groups and lines instead of aborting the import
    #[arg(long)]
    skip_refused: bool,
    /// Skip notification-script and client-reconfig-script
    #[arg(long)]
    without_scripts: bool,
    /// Let the groups be managed although this line of Sentinel's configuration is not settled; may be repeated
    #[arg(long, value_name = "DIRECTIVE", value_parser = PossibleValuesParser::new(import::waivable_lines()))]
    waive: Vec<String>,
    /// Import requirepass, user and aclfile even if the cluster already has groups and serves unauthenticated clients
    #[arg(long, conflicts_with = "without_users")]
    users: bool,
    /// Skip requirepass, user and aclfile
    #[arg(long)]
    without_users: bool,
    /// Remove and re-add a group that the cluster has at a different address, instead of refusing it
    #[arg(long)]
    replace: bool,
    /// Overwrite existing passwords (which cannot be compared) and users that differ
    #[arg(long)]
    secrets: bool,
    /// User name for the Sentinel
    #[arg(long, value_name = "NAME", requires = "from", conflicts_with = "files")]
    from_user: Option<String>,
    /// File containing the password for the Sentinel
    #[arg(long, value_name = "FILE", requires = "from", conflicts_with = "files")]
    from_password_file: Option<PathBuf>,
    /// Use TLS to connect to the Sentinel, with the same CAs and certificate as for the nodes
    #[arg(long, requires = "from", conflicts_with = "files")]
    from_tls: bool,
    /// User name for the instances of groups that have no password in the source
    #[arg(long, value_name = "NAME")]
    auth_user: Option<String>,
    /// File containing the password for the instances of groups that have none in the source
    #[arg(long, value_name = "FILE")]
    auth_pass_file: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(super) struct ExportArgs {
    /// Address of any cluster node [default: 127.0.0.1:26379]
    #[arg(long, value_name = "HOST[:PORT]", value_parser = HostPort::parse_node)]
    from: Option<HostPort>,
    /// Print a fleet file for use with cfgserver apply
    #[arg(long, value_name = "toml", value_parser = ["toml"])]
    format: Option<String>,
    /// Update fleet files in place to match the cluster, preserving comments and order
    #[arg(long, value_name = "FILE", num_args = 1.., conflicts_with = "users")]
    update: Vec<PathBuf>,
    /// Include users and their password hashes
    #[arg(long, conflicts_with = "format")]
    users: bool,
    #[command(flatten)]
    nodes: NodesArgs,
}

/// Returns the value parser for `--mode`.
fn mode() -> impl TypedValueParser<Value = GroupMode> {
    let words = [GroupMode::Observe, GroupMode::Manage].map(mode_name);
    PossibleValuesParser::new(words).map(|word| match word == mode_name(GroupMode::Manage) {
        true => GroupMode::Manage,
        false => GroupMode::Observe,
    })
}

/// Builds the `export` invocation from the options and the environment. Reads the password file.
pub(super) fn read_export(line: ExportArgs, variables: EnvVars) -> Result<Invocation, UsageError> {
    let mut named = line.nodes;
    named.node.extend(line.from);
    let (nodes, _) = nodes(named, variables)?;
    if !line.update.is_empty() {
        return Ok(Invocation::tool(move || fleet_file::update_files(&line.update, &nodes)));
    }
    if line.format.is_some() {
        return Ok(Invocation::tool(move || fleet_file::print_fleet(&nodes)));
    }
    let from =
        RemoteServer { address: nodes.addresses.into_iter().next().unwrap_or_else(default_node), login: nodes.login };
    Ok(Invocation::tool(move || import::print_groups(&from, line.users)))
}

pub(super) fn default_node() -> HostPort {
    HostPort { host: "127.0.0.1".to_owned(), port: HostPort::DEFAULT_NODE_PORT }
}

/// Builds and validates the `import` invocation from the options and the environment. Reads the
/// password files.
pub(super) fn read_import(line: ImportArgs, variables: EnvVars) -> Result<Invocation, UsageError> {
    if let Some(node) = line.redis_cluster.clone() {
        let mut login = server_login(&line, &variables)?;
        (_, login.tls) = line.tls.clients(line.redis_cluster_tls)?;
        return Ok(Invocation::tool(move || fleet_file::import_redis_cluster(&node, &line.name, &login)));
    }
    if line.format.is_some() {
        return read_proxy_files(line, variables);
    }
    if line.files.len() > 1 {
        let fault = "import takes a single sentinel.conf; use --format toml for proxy configuration files";
        return Err(UsageError::misused(fault));
    }
    let file = line.files.into_iter().next();
    let operator = operator(line.operator, &variables);
    let mode = line.mode;
    let (to_tls, from_tls) = line.tls.clients(line.from_tls)?;
    let named = NodesArgs {
        node: line.node,
        port: line.port,
        node_user: line.node_user,
        node_password_file: line.node_password_file,
        tls: TlsArgs::default(),
    };
    let (mut to, _) = nodes(named, node_variables(&variables))?;
    to.login.tls = to_tls.or(to.login.tls);
    let mut environment = PrefixedEnv::read("CFGSERVER_IMPORT_", variables)?;
    let origin = match (file, line.from, mode) {
        (Some(file), _, _) => ImportOrigin::File(file),
        (None, Some(place), _) => ImportOrigin::Live(RemoteServer {
            address: place,
            login: environment.login(
                line.from_user,
                line.from_password_file,
                from_tls,
                ("FROM", "from-password-file"),
            )?,
        }),
        (None, None, Some(mode)) => ImportOrigin::Cluster(mode),
        (None, None, None) => {
            let fault = "import needs a file, --from HOST:PORT, or --mode alone; see cfgserver import --help";
            return Err(UsageError::misused(fault));
        }
    };
    if matches!(origin, ImportOrigin::Live(_)) && mode == Some(GroupMode::Manage) {
        let fault = "--mode manage cannot be used with --from, because the running Sentinel also performs failovers: import \
            in observe mode, stop all Sentinels, then run import --mode manage";
        return Err(UsageError::misused(fault));
    }
    if matches!(origin, ImportOrigin::Cluster(_)) && (line.replace || line.secrets) {
        let fault = "--replace and --secrets need a file or --from HOST:PORT";
        return Err(UsageError::misused(fault));
    }
    let mut auth = Vec::new();
    if let Some(user) = line.auth_user.or_else(|| environment.take("AUTH_USER")) {
        auth.push(("auth-user", ImportValue::Plain(text("auth-user", user.as_bytes())?)));
    }
    if let Some(password) = environment.password(line.auth_pass_file, "auth-pass-file", "AUTH_PASS")? {
        auth.push(("auth-pass", ImportValue::Secret(text("auth-pass-file", password.bytes())?)));
    }
    let options = ImportOptions {
        mode,
        only: line.group,
        without: line.without,
        without_scripts: line.without_scripts,
        users: match (line.users, line.without_users) {
            (true, _) => UserImportPolicy::Import,
            (_, true) => UserImportPolicy::Skip,
            _ => UserImportPolicy::ImportUnlessOpen,
        },
        waived: line.waive,
        replace: line.replace,
        secrets: if line.secrets { SecretPolicy::Overwrite } else { SecretPolicy::Keep },
        auth,
    };
    let import = ImportJob {
        origin,
        to,
        options,
        skip_refused: line.skip_refused,
        apply: line.apply && !line.check,
        beside_sentinels: line.beside_sentinels,
        operator,
    };
    Ok(Invocation::tool(move || import::run(&import)))
}

/// Builds the invocation for `import --format toml`, which reads proxy files and only queries the
/// cluster for its groups.
fn read_proxy_files(line: ImportArgs, variables: EnvVars) -> Result<Invocation, UsageError> {
    if line.files.is_empty() {
        let fault = "import --format toml needs proxy configuration files, such as nutcracker.yml, or a sentinel.conf";
        return Err(UsageError::misused(fault));
    }
    let server_login = server_login(&line, &variables)?;
    let named = NodesArgs {
        node: line.node,
        port: line.port,
        node_user: line.node_user,
        node_password_file: line.node_password_file,
        tls: line.tls,
    };
    let (nodes, are_named) = nodes(named, node_variables(&variables))?;
    Ok(Invocation::tool(move || fleet_file::import_files(&line.files, &nodes, are_named, &server_login)))
}

/// Returns the credentials for the Redis servers being imported, without TLS.
fn server_login(line: &ImportArgs, variables: &EnvVars) -> Result<ClientCredentials, UsageError> {
    let mut of_import = PrefixedEnv::read("CFGSERVER_IMPORT_", variables.iter().cloned())?;
    let user = line.auth_user.clone().or_else(|| of_import.take("AUTH_USER"));
    Ok(ClientCredentials {
        user: user.unwrap_or_default(),
        password: of_import.password(line.auth_pass_file.clone(), "auth-pass-file", "AUTH_PASS")?,
        tls: None,
    })
}

/// Returns the environment with `CFGSERVER_IMPORT_TO*` overriding `CFGSERVER_NODES*`. If any of the
/// former is set, the general credentials are dropped, so that one cluster's password is never sent
/// to another.
fn node_variables(variables: &EnvVars) -> EnvVars {
    const OF_IMPORT: &str = "CFGSERVER_IMPORT_TO";
    let renamed = |(name, value): &(OsString, OsString)| {
        let rest = name.to_str()?.strip_prefix(OF_IMPORT)?;
        let is_set = !value.is_empty() && (rest.is_empty() || rest.starts_with('_'));
        is_set.then(|| (OsString::from(format!("{NODES}{rest}")), value.clone()))
    };
    let own: EnvVars = variables.iter().filter_map(renamed).collect();
    let is_replaced = |name: &OsString| {
        let is_login = name.to_str().is_some_and(|name| name.starts_with(&format!("{NODES}_")));
        !own.is_empty() && is_login || own.iter().any(|(new, _)| new == name)
    };
    let others = variables.iter().filter(|(name, _)| !is_replaced(name)).cloned();
    others.chain(own.clone()).collect()
}

/// The non-empty environment variables that share a prefix, keyed by name without the prefix.
pub(super) struct PrefixedEnv {
    variables: BTreeMap<String, String>,
}

impl PrefixedEnv {
    pub(super) fn read(
        prefix: &'static str,
        all: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Self, UsageError> {
        let mut variables = BTreeMap::new();
        for (name, value) in all {
            let Some(name) = name.to_str().and_then(|name| name.strip_prefix(prefix)) else {
                continue;
            };
            if value.is_empty() {
                continue;
            }
            let value = value.into_string();
            let value = value.map_err(|_| UsageError::cannot_start(format!("{prefix}{name}: not valid UTF-8")))?;
            variables.insert(name.to_owned(), value);
        }
        Ok(Self { variables })
    }

    pub(super) fn take(&mut self, name: &str) -> Option<String> {
        self.variables.remove(name)
    }

    /// Returns the credentials for a server, from the options or the variables prefixed with `of`.
    /// `option` is the name of the password-file option.
    fn login(
        &mut self,
        user: Option<String>,
        file: Option<PathBuf>,
        tls: Option<TlsClient>,
        (of, option): (&str, &'static str),
    ) -> Result<ClientCredentials, UsageError> {
        let user = user.or_else(|| self.take(&format!("{of}_USER"))).unwrap_or_default();
        let password = self.password(file, option, &format!("{of}_PASSWORD"))?;
        Ok(ClientCredentials { user, password, tls })
    }

    /// Returns the credentials for a node. A user name without a password is an error.
    pub(super) fn node_login(
        &mut self,
        user: Option<String>,
        file: Option<PathBuf>,
        tls: Option<TlsClient>,
        names: (&str, &'static str),
    ) -> Result<ClientCredentials, UsageError> {
        let login = self.login(user, file, tls, names)?;
        if !login.user.is_empty() && login.password.is_none() {
            let (_, password) = names;
            let user = password.replace("password-file", "user");
            return Err(UsageError::misused(format!("--{user} needs a password: --{password}")));
        }
        Ok(login)
    }

    /// Reads a password from the first of: the file given as an option, the file named by
    /// `{variable}_FILE`, the variable itself.
    pub(super) fn password(
        &mut self,
        file: Option<PathBuf>,
        option: &'static str,
        variable: &str,
    ) -> Result<Option<Secret>, UsageError> {
        let named = self.take(&format!("{variable}_FILE")).map(PathBuf::from);
        if let Some(file) = file.or(named) {
            return Ok(Some(Secret::read(&file, option)?));
        }
        Ok(self.take(variable).map(|password| Secret::new(password.as_bytes())))
    }
}

/// Validates that a value sent to the cluster is UTF-8 without control characters. The error omits
/// the value, which may be a password.
fn text(option: &str, bytes: &[u8]) -> Result<String, UsageError> {
    let text = std::str::from_utf8(bytes).ok();
    let good = text.filter(|text| !text.bytes().any(|byte| byte.is_ascii_control()));
    good.map(str::to_owned)
        .ok_or_else(|| UsageError::cannot_start(format!("{option}: must be UTF-8 without control characters")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nodes_of_import_are_those_of_every_command_unless_it_has_its_own() {
        let read = |set: &[(&str, &str)]| -> BTreeMap<String, String> {
            let set = set.iter().map(|(name, value)| (name.into(), value.into()));
            let read = node_variables(&set.collect()).into_iter();
            let text = |text: OsString| text.to_string_lossy().into_owned();
            read.filter(|(name, _)| text(name.clone()).starts_with(NODES))
                .map(|(name, value)| (text(name), text(value)))
                .collect()
        };
        let map = |set: &[(&str, &str)]| -> BTreeMap<String, String> {
            set.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
        };
        let usual = [("CFGSERVER_NODES", "n1:1"), ("CFGSERVER_NODES_PASSWORD", "hush")];
        assert_eq!(read(&usual), map(&usual));
        let with = |more: &[(&'static str, &'static str)]| read(&[&usual, more].concat());
        assert_eq!(with(&[("CFGSERVER_IMPORT_TO", "")]), map(&usual));
        assert_eq!(with(&[("CFGSERVER_IMPORT_TO", "n2:1")]), map(&[("CFGSERVER_NODES", "n2:1")]));
        let login = with(&[("CFGSERVER_IMPORT_TO_PASSWORD_FILE", "p")]);
        assert_eq!(login, map(&[("CFGSERVER_NODES", "n1:1"), ("CFGSERVER_NODES_PASSWORD_FILE", "p")]));
    }
}
