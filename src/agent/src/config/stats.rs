//! Determines the proxy's stats address: from the configuration, from the proxy's command line, or
//! twemproxy's default.

use std::net::IpAddr;

use cfgserver_model::HostPort;
use serde::Deserialize;

use crate::config::RestartMethod;

const DEFAULT_PORT: &str = "22222";
/// Options of twemproxy and its forks that take no value.
const FLAGS: [char; 5] = ['h', 'V', 't', 'd', 'D'];

/// The value of the `stats` key in `[proxy]`.
#[derive(Debug, Deserialize)]
#[serde(untagged, expecting = "the address of the proxy's statistics, or false")]
pub(super) enum StatsKey {
    Switch(bool),
    Address(String),
}

impl StatsKey {
    /// Resolves the setting to the stats address; `None` if stats are not read.
    pub(super) fn checked(given: Option<Self>, process: &RestartMethod) -> Result<Option<HostPort>, String> {
        match given {
            Some(Self::Switch(false)) => Ok(None),
            Some(Self::Address(text)) => {
                let address = text.trim().parse();
                address.map(Some).map_err(|error| format!("[proxy] stats: {error}"))
            }
            Some(Self::Switch(true)) | None => Ok(match process {
                RestartMethod::Run(words) => of_words(words),
                RestartMethod::Restart(_) => of_words(&[]),
            }),
        }
    }
}

/// Returns the stats address implied by the proxy's command-line args; `None` if the proxy could
/// not start with them.
fn of_words(words: &[String]) -> Option<HostPort> {
    let (mut ip, mut port) = ("", DEFAULT_PORT);
    let mut words = words.iter().map(String::as_str);
    while let Some(word) = words.next() {
        match option(word, &mut words) {
            Some(("a" | "stats-addr", value)) => ip = value,
            Some(("s" | "stats-port", value)) => port = value,
            _ => {}
        }
    }
    let host = match ip.parse::<IpAddr>() {
        Ok(IpAddr::V4(ip)) if !ip.is_unspecified() => ip.to_string(),
        Ok(IpAddr::V6(ip)) if ip.is_unspecified() => "[::1]".to_owned(),
        Ok(IpAddr::V6(ip)) => format!("[{ip}]"),
        Err(_) if !ip.is_empty() => ip.to_owned(),
        _ => "127.0.0.1".to_owned(),
    };
    format!("{host}:{port}").parse().ok()
}

/// Parses one option into its name and value, taking the value from the next arg if needed.
fn option<'a>(word: &'a str, rest: &mut impl Iterator<Item = &'a str>) -> Option<(&'a str, &'a str)> {
    if let Some(long) = word.strip_prefix("--") {
        return match long.split_once('=') {
            Some(option) => Some(option),
            None if long.starts_with("stats-") => Some((long, rest.next()?)),
            None => None,
        };
    }
    let options = word.strip_prefix('-')?.trim_start_matches(FLAGS);
    let (name, value) = options.split_at_checked(1)?;
    match value {
        "" => Some((name, rest.next()?)),
        value => Some((name, value)),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn of(command: &str) -> String {
        let words: Vec<String> = command.split(' ').map(str::to_owned).collect();
        of_words(&words).map_or_else(String::new, |address| address.to_string())
    }

    #[test]
    fn the_command_of_a_proxy_says_where_its_statistics_are() {
        for (command, address) in [
            ("nutcracker -c {file}", "127.0.0.1:22222"),
            ("nutcracker -c {file} -s 22223", "127.0.0.1:22223"),
            ("nutcracker -s22223 -a 10.0.0.7 -o -s", "10.0.0.7:22223"),
            ("nutcracker -ds 22223 --stats-addr=0.0.0.0", "127.0.0.1:22223"),
            ("nice -n 5 nutcracker --stats-port 22223 --stats-addr ::", "[::1]:22223"),
            ("nutcracker --stats-port=22223 --conf-file -a", "127.0.0.1:22223"),
            ("nutcracker -a fd00::7 -v 6", "[fd00::7]:22222"),
            ("nutcracker -a localhost - --", "localhost:22222"),
            ("nutcracker -s many", ""),
            ("nutcracker -s", "127.0.0.1:22222"),
        ] {
            assert_eq!(of(command), address, "{command}");
        }
    }
}
