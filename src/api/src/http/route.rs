//! Routes HTTP paths to commands, node pages and static files.

use bytes::Bytes;
use cfgserver_maintenance::planned_work::DrainPlan;
use cfgserver_model::resp::{Reply, Request};
use cfgserver_state::sentinel::errors;
use percent_encoding::percent_decode_str;

use super::HttpResponse;

/// The content type of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Plain text, for people and probes.
    Text,
    /// The Prometheus text format.
    Metrics,
    /// JSON, also for errors.
    Json,
    /// HTML, for browsers.
    Html,
    Style,
    Script,
}

/// Pages that need no authentication, because Kubernetes and load balancer probes have no
/// credentials.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodePage {
    /// The list of paths.
    Index,
    /// Liveness probe: the process is running.
    Live,
    /// Readiness probe: the node answers lookups.
    Ready,
    Leader,
    /// The troubleshooting page that alerts link to.
    Trouble,
}

/// The target of an HTTP path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Route {
    Node(NodePage),
    /// Dispatch this RESP command and return its reply.
    Command(Request, Format),
    /// Dispatch this RESP command, a drain's dry run, and pass its reply through [`Route::describe_drain`].
    Drain(Request),
    /// A static file of the web UI.
    File(HttpResponse),
}

impl NodePage {
    /// Whether this page is served without TLS or a client certificate even where those are
    /// otherwise required.
    pub fn is_for_probes(self) -> bool {
        matches!(self, Self::Live | Self::Ready | Self::Leader)
    }

    /// The human-readable list of paths.
    pub(super) const INDEX: &'static str = "\
/live                 200 while the process is alive
/ready                200 while the node answers lookups
/leader               200 on the leader
/metrics              Prometheus metrics
/v1/status            problems, pools, zones, hosts, proxies and nodes; ?rows=N limits each list
/v1/status/GROUP      details of one group or Redis Cluster
/v1/find/TEXT         groups whose name, server name or instance address contains TEXT
/v1/hosts/HOST        the groups and instances of a host
/v1/pools/POOL        the groups of a pool
/v1/map               the location of every instance, and moves in progress; ?since=PICTURE
/v1/load              requests, clients and memory over the last hour; ?group=, ?pool=, ?host=, ?zone=, ?region=
/v1/history           changes and failovers; ?count=N, ?before=REVISION, ?after=REVISION, ?since=MS, ?until=MS
/v1/history/OBJECT    the history of one group, pool, user, node, host or instance
/v1/changes           pending maintenance operations
/v1/changes/GROUP     pending maintenance operations of one group
/v1/drain/HOST        whether a host can be rebooted: what would move, and any blockers; ?until-undrain=yes
/v1/groups/STATE      the groups in a state: no-primary, one-copy, unknown, or no-pool
/manual/trouble       the troubleshooting guide
/                     in a browser: the web UI";
}

impl Route {
    /// Resolves a path and query to a route.
    ///
    /// # Errors
    /// The response to an unknown path or an invalid query.
    pub fn resolve(target: &str) -> Result<Self, HttpResponse> {
        Self::find(target).map_err(|response| response.formatted_for(target))
    }

    /// Adds the lines that `cfgserver drain` would print now to the leader's plan: its refusal, or its summary.
    pub fn describe_drain(reply: Reply) -> Reply {
        // The cause is the same, but this error maps to HTTP 403, so a browser shows no login prompt.
        if reply == Reply::error(errors::PROTECTED) {
            return Reply::error(errors::PLANNED_WORK_NEEDS_USER);
        }
        let Reply::Bulk(text) = &reply else { return reply };
        let Ok(mut plan) = serde_json::from_slice::<DrainPlan>(text) else { return reply };
        let mut started = plan.clone();
        started.refuse_if_on_hold();
        plan.lines = if started.refused.is_empty() { started.summary() } else { started.refusal() };
        serde_json::to_vec(&plan).map_or(reply, Reply::bulk)
    }

    fn find(target: &str) -> Result<Self, HttpResponse> {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let mut parts: Vec<Bytes> = path.split('/').skip(1).map(decoded).collect::<Result<_, _>>()?;
        if let [_, kind] = parts.as_slice() {
            parts.extend(name_in(query, kind)?);
        }
        let parts: Vec<&[u8]> = parts.iter().map(Bytes::as_ref).collect();
        let words: Vec<&[u8]> = match parts.as_slice() {
            [b""] => return Ok(Self::Node(NodePage::Index)),
            [b"live"] => return Ok(Self::Node(NodePage::Live)),
            [b"ready"] => return Ok(Self::Node(NodePage::Ready)),
            [b"leader"] => return Ok(Self::Node(NodePage::Leader)),
            [b"manual", b"trouble"] => return Ok(Self::Node(NodePage::Trouble)),
            [b"metrics"] => return Ok(Self::Command(request(&[b"CFG", b"METRICS"]), Format::Metrics)),
            [b"page", version, name] => return HttpResponse::page_file(version, name).map(Self::File),
            [b"v1", b"status"] => return status(query),
            [b"v1", b"map"] => vec![b"CFG", b"STATUS", b"MAP", b""],
            [b"v1", b"map", picture] => vec![b"CFG", b"STATUS", b"MAP", picture],
            [b"v1", b"load"] => return load(query),
            [b"v1", b"status", group] => vec![b"CFG", b"STATUS", group],
            [b"v1", b"find", text] => vec![b"CFG", b"STATUS", b"FIND", text],
            [b"v1", b"hosts", host] => vec![b"CFG", b"STATUS", b"HOST", host],
            [b"v1", b"pools", pool] => vec![b"CFG", b"STATUS", b"POOL", pool],
            [b"v1", b"groups", state] => vec![b"CFG", b"STATUS", b"ONLY", state],
            // CHECK comes first: a host named like an option, such as `reason`, would consume it as its value.
            [b"v1", b"drain", host] => {
                let mut words: Vec<&[u8]> = vec![b"CFG", b"DRAIN", b"CHECK", b"FOR", b"1h"];
                if value_in(query, "until-undrain")?.is_some_and(|value| value == "yes") {
                    words.push(b"UNTIL-UNDRAIN");
                }
                words.push(host);
                return Ok(Self::Drain(request(&words)));
            }
            [b"v1", b"changes"] => vec![b"CFG", b"CHANGES", b"JSON"],
            [b"v1", b"changes", group] => vec![b"CFG", b"CHANGES", b"JSON", group],
            [b"v1", b"history", object @ ..] if object.len() <= 1 => {
                let mut words: Vec<&[u8]> = vec![b"CFG", b"HISTORY"];
                words.extend(object);
                words.extend(range(query)?);
                words.push(b"JSON");
                words
            }
            _ => return Err(HttpResponse::not_found()),
        };
        Ok(Self::Command(request(&words), Format::Json))
    }
}

/// Extracts the name for this kind of path from a query such as `group=NAME`. The query form exists
/// because browsers and proxies rewrite paths whose names contain dots or a slash.
fn name_in(query: &str, kind: &[u8]) -> Result<Option<Bytes>, HttpResponse> {
    let option = match kind {
        b"status" | b"changes" => "group",
        b"find" => "text",
        b"hosts" | b"drain" => "host",
        b"pools" => "pool",
        b"map" => "since",
        b"history" => "object",
        _ => return Ok(None),
    };
    value_in(query, option)
}

fn value_in(query: &str, option: &str) -> Result<Option<Bytes>, HttpResponse> {
    let mut pairs = query.split('&').filter_map(|pair| pair.split_once('='));
    pairs.find(|(name, _)| *name == option).map(|(_, value)| decoded(value)).transpose()
}

fn status(query: &str) -> Result<Route, HttpResponse> {
    let Some(rows) = value_in(query, "rows")? else {
        return Ok(Route::Command(request(&[b"CFG", b"STATUS"]), Format::Json));
    };
    if !std::str::from_utf8(&rows).is_ok_and(|rows| rows.parse::<usize>().is_ok()) {
        return Err(HttpResponse::bad_request("rows must be a number".to_owned()));
    }
    Ok(Route::Command(request(&[b"CFG", b"STATUS", b"ROWS", &rows]), Format::Json))
}

fn load(query: &str) -> Result<Route, HttpResponse> {
    let ask = |of: &[&[u8]]| {
        Ok(Route::Command(request(&[&[b"CFG".as_slice(), b"STATUS", b"LOAD"], of].concat()), Format::Json))
    };
    for kind in ["group", "pool", "host", "zone", "region"] {
        if let Some(name) = value_in(query, kind)? {
            return ask(&[kind.as_bytes(), &name]);
        }
    }
    match query.is_empty() {
        true => ask(&[b"FLEET"]),
        false => Err(HttpResponse::bad_request(
            "allowed query parameters: group=, pool=, host=, zone= or region=".to_owned(),
        )),
    }
}

fn request(words: &[&[u8]]) -> Request {
    Request(words.iter().map(|word| Bytes::copy_from_slice(word)).collect())
}

/// Converts `count=N`, `before=REVISION`, `after=REVISION`, `since=MS` and `until=MS` to CFG HISTORY options.
fn range(query: &str) -> Result<Vec<&[u8]>, HttpResponse> {
    let mut options: Vec<&[u8]> = Vec::new();
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        match pair.split_once('=') {
            Some((name @ ("count" | "before" | "after" | "since" | "until"), value))
                if value.parse::<u64>().is_ok() =>
            {
                options.extend([name.as_bytes(), value.as_bytes()]);
            }
            Some(("object", _)) => {}
            _ => {
                let text = "allowed query parameters: count=N, before=REVISION, after=REVISION and since=MS".to_owned();
                return Err(HttpResponse::bad_request(text));
            }
        }
    }
    Ok(options)
}

/// Percent-decodes one path segment.
fn decoded(part: &str) -> Result<Bytes, HttpResponse> {
    let bytes: Vec<u8> = percent_decode_str(part).collect();
    // The library keeps a malformed escape as it is. A valid one shrinks by two bytes.
    if bytes.len() + 2 * part.matches('%').count() != part.len() {
        return Err(HttpResponse::bad_request("a % in a path must be followed by two hex digits".to_owned()));
    }
    Ok(bytes.into())
}
