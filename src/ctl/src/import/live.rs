//! Parses the replies of a running Sentinel into groups to import.

use cfgserver_client::login::ClientCredentials;
use cfgserver_client::replies::{Fields, Info, ReplyError, list};
use cfgserver_model::resp::Reply;
use cfgserver_model::settings::{SentinelRepresentation, SettingSpec, TABLE};
use cfgserver_model::{NoticedLine, NoticedLines, user_or_default};

use super::directive::numeric_settings;
use super::group::convert_number;
use super::lines::LineValues;
use super::source::{ImportValue, SentinelEndpoint, SentinelGroup};
use super::users::read_users;

/// Parses the reply to `SENTINEL MASTERS` into groups sorted by name. Their replicas and Sentinels
/// are not filled in yet.
pub fn read_masters(masters: &Reply) -> Result<Vec<SentinelGroup>, ReplyError> {
    let entries = list(masters, "SENTINEL MASTERS did not return a list")?;
    let groups: Result<Vec<_>, _> = entries.iter().map(SentinelGroup::read).collect();
    let mut groups = groups?;
    groups.sort_by(|one, other| one.name.cmp(&other.name));
    if groups.windows(2).any(|pair| pair[0].name == pair[1].name) {
        return Err(ReplyError::Malformed("SENTINEL MASTERS lists a group twice"));
    }
    Ok(groups)
}

/// Returns the noticed lines in a Sentinel's replies to `SENTINEL CONFIG GET *`, `INFO server` and `ACL LIST`, and in the `login`
/// that it has accepted. Before Redis 6.2, a Sentinel refuses the first and the last, and has no host names or users.
pub(super) fn read_noticed_lines(
    config: &Reply,
    info: &Reply,
    users: &Reply,
    login: &ClientCredentials,
) -> NoticedLines {
    let mut values = LineValues::default();
    if let Ok(config) = Fields::parse(config) {
        for name in ["resolve-hostnames", "announce-hostnames", "announce-ip", "announce-port"] {
            values.put(&format!("sentinel {name}"), config.get(name).unwrap_or_default());
        }
    }
    if let Some(port) = Info::parse(info).ok().and_then(|info| info.get("tcp_port")) {
        values.put("port", port);
    }
    let mut lines = values.noticed();
    if login.tls.is_some() {
        lines.insert(NoticedLine::TlsPort);
    }
    if login.password.is_some() {
        lines.insert(NoticedLine::MissingUser(user_or_default(&login.user).to_owned()));
    }
    let users = read_users(users).unwrap_or_default();
    let with_password = users.records().filter(|(_, user)| user.enabled && !user.passwords.is_empty());
    lines.extend(with_password.map(|(name, _)| NoticedLine::MissingUser(name.to_string())));
    lines
}

impl SentinelGroup {
    fn read(entry: &Reply) -> Result<Self, ReplyError> {
        let fields = Fields::parse(entry)?;
        let place = place(&fields).ok_or(ReplyError::Malformed("a primary has no address"))?;
        let quorum = fields.number("quorum").and_then(|quorum| u32::try_from(quorum).ok());
        let quorum = quorum.filter(|quorum| *quorum > 0);
        let mut settings = Vec::new();
        let mut notes = Vec::new();
        let mut fault = None;
        let mut untold = Vec::new();
        for row in numeric_settings() {
            match fields.number(row.name).map(|number| convert_number(row, number, &mut notes)) {
                Some(Ok(number)) => settings.push((row.name, ImportValue::Plain(number.to_string()))),
                Some(Err(why)) => fault = Some(why),
                None => untold.push(row.name),
            }
        }
        let of_kind =
            |kind: SentinelRepresentation| TABLE.iter().filter(move |row: &&&SettingSpec| row.in_sentinel == kind);
        let hidden = of_kind(SentinelRepresentation::HiddenText).chain(of_kind(SentinelRepresentation::Renamed));
        untold.extend(hidden.map(|row| row.name));
        notes.push(format!(
            "{} cannot be read from a live Sentinel: if the group uses them, import the Sentinel's file, or set them \
             afterwards (cfgserver group set; --auth-pass-file for the password)",
            listed(&untold)
        ));
        for row in of_kind(SentinelRepresentation::Text) {
            if let Some(text) = fields.get(row.name).filter(|text| !text.is_empty()) {
                settings.push((row.name, ImportValue::Plain(text.to_owned())));
            }
        }
        let flags = fields.get("flags").unwrap_or_default();
        for (flag, what) in [
            (
                "failover_in_progress",
                "the Sentinel reports a failover in progress: the primary's address is about to change",
            ),
            ("s_down", "the Sentinel reports the primary as down"),
        ] {
            if flags.split(',').any(|known| known == flag) {
                notes.push(what.to_owned());
            }
        }
        Ok(Self {
            name: fields.name()?,
            primary: place,
            quorum: quorum.ok_or(ReplyError::Malformed("a primary has no quorum"))?,
            settings,
            replicas: Vec::new(),
            sentinels: 0,
            notes,
            error: fault,
        })
    }

    /// Fills in the replicas and the Sentinel count from the replies to `SENTINEL REPLICAS` (or
    /// `SLAVES`) and `SENTINEL SENTINELS`.
    pub fn complete(&mut self, replicas: &Reply, sentinels: &Reply) -> Result<(), ReplyError> {
        for entry in list(replicas, "SENTINEL REPLICAS did not return a list")? {
            let place = place(&Fields::parse(entry)?);
            self.replicas.push(place.ok_or(ReplyError::Malformed("a replica has no address"))?);
        }
        self.replicas.sort();
        self.sentinels = list(sentinels, "SENTINEL SENTINELS did not return a list")?.len();
        Ok(())
    }
}

/// Joins names as `a, b and c`.
fn listed(names: &[&str]) -> String {
    match names {
        [others @ .., last] if !others.is_empty() => format!("{} and {last}", others.join(", ")),
        _ => names.concat(),
    }
}

fn place(fields: &Fields<'_>) -> Option<SentinelEndpoint> {
    SentinelEndpoint::parse(fields.get("ip")?, fields.get("port")?)
}
