//! INFO: information about this node, by section.

use std::sync::Arc;

use bytes::Bytes;
use cfgserver_model::resp::Reply;
use cfgserver_model::{DAY_MS, Group};
use cfgserver_protocol::RaftRole;
use cfgserver_state::sentinel::{GroupLines, InfoLayout, InfoText, REDIS_VERSION, SentinelSection, errors};

use crate::commands::{Effect, Session};
use crate::view::{ListenerMode, View, without_address};

/// The name of an INFO section and the function that writes it.
type Section = (&'static str, fn(&mut InfoText, &Session, &View<'_>));

/// All INFO sections, in reply order.
const SECTIONS: [Section; 7] = [
    ("server", server),
    ("clients", clients),
    ("stats", stats),
    ("cpu", cpu),
    (SENTINEL, sentinel),
    ("raft", raft),
    ("security", security),
];

/// Name of the section that lists the groups.
const SENTINEL: &str = "sentinel";

/// Frequency of Redis's timer.
const HZ: u64 = 10;
/// Maximum of Redis's LRU clock, which counts seconds in 24 bits.
const LRU_CLOCK_MAX: u64 = (1 << 24) - 1;
/// The operating system name as Redis reports it.
const OS: &str = if cfg!(target_os = "linux") {
    "Linux"
} else if cfg!(target_os = "macos") {
    "Darwin"
} else {
    "Unix"
};

pub(super) fn info(session: &mut Session, view: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    let wanted = wanted_sections(&args[1..]);
    if lists_groups(args) && !view.node.answers() {
        return Err(Reply::error(errors::LOADING));
    }
    // Sentinel clients never ask for `INFO raft`, so the client is an agent or another cfgserver tool.
    session.is_agent |= matches!(wanted.as_slice(), [("raft", _)]);
    let mut text = InfoText::default();
    for (_, write) in wanted {
        write(&mut text, session, view);
    }
    Ok(Effect::Reply(Reply::Bulk(Bytes::from(text.into_string()))))
}

/// Whether the reply to this INFO request lists the groups.
pub(super) fn lists_groups(args: &[Bytes]) -> bool {
    let wanted = wanted_sections(args.get(1..).unwrap_or_default());
    wanted.iter().any(|(name, _)| *name == SENTINEL)
}

/// Returns the requested sections: all of them for no argument, `default`, `all` or `everything`.
/// Unknown names are ignored.
fn wanted_sections(names: &[Bytes]) -> Vec<Section> {
    let is_all = |name: &Bytes| {
        let words: [&[u8]; 3] = [b"default", b"all", b"everything"];
        words.iter().any(|word| name.eq_ignore_ascii_case(word))
    };
    let all = names.is_empty() || names.iter().any(is_all);
    let named = |wanted: &str| names.iter().any(|name| name.eq_ignore_ascii_case(wanted.as_bytes()));
    let mut sections = SECTIONS.to_vec();
    sections.retain(|(name, _)| all || named(name));
    sections
}

fn server(text: &mut InfoText, _: &Session, view: &View<'_>) {
    let node = view.node;
    let uptime_s = view.now.since(node.started) / 1000;
    let (ip, port) = node.listen.rsplit_once(':').unwrap_or(("", "0"));
    text.section("Server");
    text.line("redis_version", REDIS_VERSION);
    text.line("redis_git_sha1", "00000000");
    text.line("redis_git_dirty", 0);
    text.line("redis_build_id", 0);
    text.line("redis_mode", "sentinel");
    text.line("os", OS);
    text.line("arch_bits", usize::BITS);
    text.line("monotonic_clock", "POSIX clock_gettime");
    text.line("multiplexing_api", "epoll");
    text.line("atomicvar_api", "rust");
    text.line("gcc_version", "0.0.0");
    text.line("process_id", node.process_id);
    text.line("process_supervised", "no");
    text.line("run_id", &node.run_id);
    text.line("tcp_port", port);
    text.line("server_time_usec", view.times.wall.0.saturating_mul(1000));
    text.line("uptime_in_seconds", uptime_s);
    text.line("uptime_in_days", uptime_s / 86_400);
    text.line("hz", HZ);
    text.line("configured_hz", HZ);
    text.line("lru_clock", (view.times.wall.0 / 1000) & LRU_CLOCK_MAX);
    text.line("executable", &node.executable);
    text.line("config_file", &node.config_file);
    text.line("io_threads_active", 0);
    let ip = ip.trim_start_matches('[').trim_end_matches(']');
    text.line("listener0", format_args!("name=tcp,bind={ip},port={port}"));
    text.line("cfgserver_version", env!("CARGO_PKG_VERSION"));
    if let Some(port) = node.sentinel_port {
        text.line("cfgserver_sentinel_port", port);
        text.line("cfgserver_sentinel_port_taken", u8::from(node.has_sentinel_port));
    }
}

fn clients(text: &mut InfoText, _: &Session, view: &View<'_>) {
    text.section("Clients");
    text.line("connected_clients", view.clients.count());
    text.line("cluster_connections", 0);
    text.line("maxclients", view.clients.max());
    zeros(text, &["client_recent_max_input_buffer", "client_recent_max_output_buffer"]);
    // A node has no blocking commands, and no keys to track or watch.
    zeros(text, &["blocked_clients", "tracking_clients"]);
    text.line("pubsub_clients", view.clients.subscribers());
    zeros(
        text,
        &[
            "watching_clients",
            "clients_in_timeout_table",
            "total_watched_keys",
            "total_blocking_keys",
            "total_blocking_keys_on_nokey",
        ],
    );
}

fn stats(text: &mut InfoText, _: &Session, view: &View<'_>) {
    let stats = view.stats;
    let per_second = |bytes: u64| {
        let hundredths = bytes * 100 / 1024;
        format!("{}.{:02}", hundredths / 100, hundredths % 100)
    };
    text.section("Stats");
    text.line("total_connections_received", stats.connections_received);
    text.line("total_commands_processed", stats.commands_processed);
    text.line("instantaneous_ops_per_sec", stats.ops_per_second);
    text.line("total_net_input_bytes", stats.input_bytes);
    text.line("total_net_output_bytes", stats.output_bytes);
    zeros(text, &["total_net_repl_input_bytes", "total_net_repl_output_bytes"]);
    text.line("instantaneous_input_kbps", per_second(stats.input_bytes_per_second));
    text.line("instantaneous_output_kbps", per_second(stats.output_bytes_per_second));
    text.line("instantaneous_input_repl_kbps", per_second(0));
    text.line("instantaneous_output_repl_kbps", per_second(0));
    text.line("rejected_connections", stats.rejected_connections);
    zeros(text, &DATA_STATS);
    text.line("pubsub_channels", stats.channels);
    text.line("pubsub_patterns", stats.patterns);
    text.line("pubsubshard_channels", 0);
    zeros(text, &["unexpected_error_replies"]);
    text.line("total_error_replies", stats.error_replies);
    text.line("acl_access_denied_auth", stats.denied_logins);
    text.line("acl_access_denied_cmd", stats.denied_commands);
    text.line("acl_access_denied_key", 0);
    text.line("acl_access_denied_channel", stats.denied_channels);
    text.line("slow_subscribers", stats.slow_subscribers);
}

/// Counters of a Redis data server that Sentinel also reports. Always zero here.
const DATA_STATS: [&str; 9] = [
    "sync_full",
    "sync_partial_ok",
    "sync_partial_err",
    "expired_keys",
    "evicted_keys",
    "evicted_clients",
    "keyspace_hits",
    "keyspace_misses",
    "total_forks",
];

fn zeros(text: &mut InfoText, keys: &[&str]) {
    for key in keys {
        text.line(key, 0);
    }
}

fn cpu(text: &mut InfoText, _: &Session, view: &View<'_>) {
    let seconds = |us: u64| format!("{}.{:06}", us / 1_000_000, us % 1_000_000);
    let (system_us, user_us) = view.stats.cpu_us;
    text.section("CPU");
    text.line("used_cpu_sys", seconds(system_us));
    text.line("used_cpu_user", seconds(user_us));
    text.line("used_cpu_sys_children", seconds(0));
    text.line("used_cpu_user_children", seconds(0));
    // Redis has one main thread. The sum over all threads is the nearest equivalent.
    text.line("used_cpu_sys_main_thread", seconds(system_us));
    text.line("used_cpu_user_main_thread", seconds(user_us));
}

fn sentinel(text: &mut InfoText, session: &Session, view: &View<'_>) {
    let listener_mode = session.listener_mode();
    let layout = match listener_mode {
        ListenerMode::Default if session.reads_by_position() => InfoLayout::SentinelAwareProxies,
        ListenerMode::Default => InfoLayout::ByPosition,
        ListenerMode::StrictSentinel | ListenerMode::Outside => InfoLayout::Sentinel,
        ListenerMode::LegacyProxy => InfoLayout::SentinelAwareProxies,
    };
    let make = || {
        let seen = |group: &Arc<Group>| view.knowledge.sighting(group.id, group.primary);
        // BDRP applies every address that it reads, even over a newer one from its agent, and keeps its own for an omitted group.
        let may_be_stale = view.node.cut_off && layout == InfoLayout::SentinelAwareProxies;
        let announced = |group: Arc<Group>| {
            let group = view.as_announced(&group);
            if may_be_stale && seen(&group).is_some_and(|primary| primary.verdict.is_down()) {
                return without_address(&group);
            }
            group
        };
        let groups: Vec<_> = view.state.listed_groups().map(announced).collect();
        let groups = groups.iter().map(|group| (group.as_ref(), seen(group)));
        let nodes = view.other_nodes().count() + 1;
        Arc::new(GroupLines::new(groups, nodes, layout, view.naming(listener_mode)))
    };
    let kind = (layout, view.naming(listener_mode));
    let section = SentinelSection {
        groups: &view.knowledge.lists().lines(kind, view, Box::new(make)),
        layout,
        scripts: (view.scripts.iter().filter(|script| script.state.is_running()).count(), view.scripts.len()),
        simulated: view.runtime_settings.simulated.flags(),
        stalled_ms: view.node.stalled_since.map(|since| view.now.since(since)),
    };
    section.render(text);
}

fn raft(text: &mut InfoText, _: &Session, view: &View<'_>) {
    let node = view.node;
    let age = |ms: Option<u64>| ms.map_or(-1, |ms| ms as i64);
    let leader = node.leader.and_then(|id| view.state.nodes().get(&id));
    text.section("Raft");
    text.line("raft_node_id", node.id);
    text.line("raft_role", role_name(node.role));
    text.line("raft_leader", node.leader.unwrap_or(0));
    text.line("raft_leader_address", leader.map_or("", |leader| &leader.address));
    text.line("raft_term", node.term);
    text.line("raft_last_applied", node.last_applied);
    text.line("raft_last_log", node.last_log);
    text.line("raft_contact_ms", age(node.contact_ms));
    text.line("raft_ready", u8::from(node.answers()));
    text.line("raft_nodes", view.other_nodes().count() + 1);
    text.line("raft_electorate", view.electorate_size());
    text.line("scripts_denied", u8::from(node.denies_scripts));
    text.line("cluster_id", view.state.header().cluster.as_ref().map_or("", |cluster| &cluster.0));
    text.line("revision", view.state.revision());
    let own = view.state.nodes().get(&node.id);
    text.line("raft_address", own.map_or("", |own| &own.address));
    if node.has_remote_peer() {
        text.line("raft_several_hosts", 1);
    }
    if node.has_released {
        text.line("raft_released", 1);
    }
    let initial_defaults = &view.state.header().initial_defaults;
    if !initial_defaults.is_empty() {
        text.line("initial_defaults", initial_defaults);
    }
    for (id, peer) in view.other_nodes() {
        let status = view.peer(*id);
        let contact_ms = age(status.and_then(|status| status.contact_ms));
        let matched = age(status.and_then(|status| status.matched));
        let down = u8::from(view.peer_is_down(*id));
        let line = format!("id={id},address={},contact_ms={contact_ms},matched={matched},down={down}", peer.address);
        text.line(format_args!("raft_peer{id}"), line);
    }
}

/// Writes the Security section: users, and days until each certificate expires (rounded down,
/// negative once expired).
fn security(text: &mut InfoText, _: &Session, view: &View<'_>) {
    let users = view.state.users();
    text.section("Security");
    text.line("users", users.all().len());
    text.line("password_required", u8::from(!users.default_user().is_open()));
    text.line("protected", u8::from(view.node.protected));
    let exposure = view.node.exposure(users);
    text.line("exposed", u8::from(exposure.is_some()));
    text.line("security_warning", exposure.unwrap_or_default());
    let certificates = &view.node.certificates;
    let ends = [
        ("tls_cert_expires_in_days", certificates.server),
        ("tls_client_cert_expires_in_days", certificates.client),
        ("tls_ca_cert_expires_in_days", certificates.ca),
    ];
    for (key, end) in ends {
        if let Some(end) = end {
            let left_ms = i128::from(end.0) - i128::from(view.times.wall.0);
            text.line(key, left_ms.div_euclid(DAY_MS.into()));
        }
    }
}

/// Returns the Raft role as INFO and CFG NODES show it.
pub(super) fn role_name(role: RaftRole) -> &'static str {
    match role {
        RaftRole::Leader => "leader",
        RaftRole::Follower => "follower",
        RaftRole::Candidate => "candidate",
        RaftRole::Learner => "learner",
    }
}
