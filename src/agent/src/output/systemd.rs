//! Recognises restart commands that go through systemd, queries the same units, and keeps proxy
//! restarts below systemd's start rate limit.
//!
//! systemd refuses to start a service that was started 5 times within 10 seconds
//! (`StartLimitBurst=` and `StartLimitIntervalSec=`; manual starts count too). By then a restart
//! has already stopped the old process, so clients would have no proxy. The agent resets the
//! counter before each restart, which also recovers a service that has hit the limit. If it lacks
//! permission for that, it spaces restarts further apart.

use std::path::Path;
use std::time::Duration;

use tracing::{info, warn};

use super::command::{CommandInvocation, CommandRunner};

/// Timeout for a `systemctl` call. The restart proceeds even without a reply.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The `systemctl` verbs that start a service which may already be running.
const RESTARTS: [&str; 7] =
    ["restart", "try-restart", "condrestart", "reload-or-restart", "try-reload-or-restart", "force-reload", "start"];
/// Shell metacharacters. A command line that contains one is not parsed.
const SHELL: &str = "'\"`$\\(){}<>*?[]#~=";

/// A restart command that invokes systemd, split into the args before and after the verb.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SystemdCommand {
    before: Vec<String>,
    after: Vec<String>,
}

impl SystemdCommand {
    /// Runs the command with a different verb, and returns its output.
    pub(super) async fn run_verb(&self, verb: &[&str], commands: &CommandRunner) -> Result<String, String> {
        let job =
            CommandInvocation { args: &self.with(verb), timeout: REQUEST_TIMEOUT, ..CommandInvocation::default() };
        commands.run(job).await
    }

    pub(super) fn units(&self) -> String {
        let units = self.after.iter().filter(|word| !word.starts_with('-'));
        units.map(String::as_str).collect::<Vec<_>>().join(" ")
    }

    /// Finds `systemctl [OPTION ...] restart UNIT ...` or `service NAME restart` in a command, also
    /// after a wrapper such as `sudo` or inside a simple shell line.
    pub(super) fn find(words: &[String]) -> Option<Self> {
        let program = |word: &String| Path::new(word).file_name().map(|name| name.to_string_lossy().into_owned());
        let is = |name: &str| words.iter().position(|word| program(word).as_deref() == Some(name));
        let restarts = |word: &String| RESTARTS.contains(&word.as_str());
        if let Some(systemctl) = is("systemctl") {
            let verb = systemctl + 1 + words[systemctl + 1..].iter().position(restarts)?;
            return Some(Self::new(&words[..systemctl], &words[systemctl..verb], &words[verb + 1..]));
        }
        if let Some(service) = is("service") {
            let [name, verb] = words[service + 1..].first_chunk()?;
            let systemctl = ["systemctl".to_owned()];
            return restarts(verb).then(|| Self::new(&words[..service], &systemctl, std::slice::from_ref(name)));
        }
        let lines = words.iter().filter(|word| word.contains("systemctl ") || word.contains("service "));
        let commands = lines.flat_map(|line| line.split([';', '&', '|', '\n']));
        let mut simple = commands.filter(|command| !command.contains(|letter| SHELL.contains(letter)));
        simple.find_map(|command| {
            let words: Vec<String> = command.split_whitespace().map(str::to_owned).collect();
            (words.len() > 1).then(|| Self::find(&words)).flatten()
        })
    }

    /// Builds the command with flags that stop `sudo` and systemd from prompting for a password.
    fn new(wrapper: &[String], systemctl: &[String], units: &[String]) -> Self {
        let mut before = Vec::new();
        for word in wrapper {
            before.push(word.clone());
            if Path::new(word).file_name().is_some_and(|name| name == "sudo") {
                before.push("-n".to_owned());
            }
        }
        before.extend_from_slice(systemctl);
        before.push("--no-ask-password".to_owned());
        Self { before, after: units.to_vec() }
    }

    /// Returns the command's args with a different verb.
    fn with(&self, verb: &[&str]) -> Vec<String> {
        let verb = verb.iter().map(|word| (*word).to_owned());
        self.before.iter().cloned().chain(verb).chain(self.after.iter().cloned()).collect()
    }
}

/// Tracks systemd's start rate limit for the units that the restart command restarts.
#[derive(Debug, Default)]
pub(super) struct StartLimit {
    /// Whether the agent lacks permission to reset the start counter.
    is_denied: bool,
    /// Minimum interval between restarts that stays below the limit.
    pub(super) min_interval: Duration,
}

impl StartLimit {
    /// Resets systemd's start counter. Called right before a restart.
    pub(super) async fn clear(&mut self, systemd: &SystemdCommand, commands: &CommandRunner) {
        if self.is_denied {
            return;
        }
        let Err(fault) = systemd.run_verb(&["reset-failed"], commands).await else {
            self.min_interval = Duration::ZERO;
            return;
        };
        // A service that systemd has not loaded has no start counter to reset.
        if fault.contains("not loaded") {
            return;
        }
        let limit = ["show", "-p", "StartLimitIntervalUSec", "-p", "StartLimitBurst"];
        // If this query fails too, assume that there is no systemd and therefore no start limit.
        let Ok(limit) = systemd.run_verb(&limit, commands).await else {
            return;
        };
        self.is_denied = true;
        self.min_interval = pause(&limit);
        let pause_ms = self.min_interval.as_millis() as u64;
        warn!(
            target: "cfgserver::agent", fault, pause_ms,
            "cannot reset the start counter of the proxy's service, pausing between restarts"
        );
    }

    /// Records a failed restart. The start counter may be the cause, so resetting it is attempted
    /// again.
    pub(super) fn failed(&mut self) {
        if std::mem::take(&mut self.is_denied) {
            info!(target: "cfgserver::agent", "trying again to reset the start counter");
        }
    }
}

/// Computes from `systemctl show` output the restart interval that stays below the limit, with one
/// start to spare. With several units, the longest interval wins.
fn pause(shown: &str) -> Duration {
    let mut intervals = Vec::new();
    let mut bursts = Vec::new();
    for line in shown.split(['\n', '|']).map(str::trim) {
        match line.split_once('=') {
            Some(("StartLimitIntervalUSec", span)) => intervals.push(time_span(span)),
            Some(("StartLimitBurst", number)) => bursts.push(number.parse::<u32>().unwrap_or(0)),
            _ => {}
        }
    }
    // A burst of 0 switches the limit off.
    let limits = intervals.into_iter().zip(bursts).filter(|(_, burst)| *burst > 0);
    let pauses = limits.filter_map(|(interval, burst)| Some(interval? / (burst - 1).max(1)));
    pauses.max().unwrap_or_default()
}

/// Parses a systemd time span such as `10s` or `1min 30s`. Returns `None` for `infinity`, which
/// cannot be waited out.
fn time_span(text: &str) -> Option<Duration> {
    const UNITS: [(&str, f64); 9] = [
        ("us", 1e-6),
        ("ms", 1e-3),
        ("s", 1.0),
        ("min", 60.0),
        ("h", 3_600.0),
        ("d", 86_400.0),
        ("w", 604_800.0),
        ("month", 2_629_800.0),
        ("y", 31_557_600.0),
    ];
    let part = |part: &str| {
        let unit = part.trim_start_matches(|letter: char| letter.is_ascii_digit() || letter == '.');
        let number: f64 = part[..part.len() - unit.len()].parse().ok()?;
        let seconds = UNITS.iter().find(|(name, _)| *name == unit).map_or(1e-6, |(_, seconds)| *seconds);
        Duration::try_from_secs_f64(number * seconds).ok()
    };
    text.split_whitespace().map(part).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reset(command: &[&str]) -> Option<String> {
        let words: Vec<String> = command.iter().map(|word| (*word).to_owned()).collect();
        Some(SystemdCommand::find(&words)?.with(&["reset-failed"]).join(" "))
    }

    #[test]
    fn commands_that_end_at_systemd_are_recognised() {
        for (command, expected) in [
            (&["systemctl", "restart", "a"][..], "systemctl --no-ask-password reset-failed a"),
            (
                &["sudo", "/bin/systemctl", "--user", "try-restart", "a", "b@1"],
                "sudo -n /bin/systemctl --user --no-ask-password reset-failed a b@1",
            ),
            (&["/usr/sbin/service", "a", "restart"], "systemctl --no-ask-password reset-failed a"),
            (
                &["sh", "-c", "date >> log; sudo systemctl restart a && true"],
                "sudo -n systemctl --no-ask-password reset-failed a",
            ),
        ] {
            assert_eq!(reset(command).as_deref(), Some(expected), "{command:?}");
        }
        for other in [
            &["docker", "restart", "a"][..],
            &["systemctl", "kill", "a"],
            &["service", "a"],
            &["sh", "-c", "systemctl restart $UNIT"],
            &["./restart", "{file}"],
        ] {
            assert_eq!(reset(other), None, "{other:?}");
        }
    }
}

#[cfg(test)]
mod start_limit_tests {
    use super::*;

    #[test]
    fn the_pause_stays_below_the_limit_that_systemd_shows() {
        let ms = |interval: &str, burst: u32| {
            let shown = format!("StartLimitIntervalUSec={interval}\nStartLimitBurst={burst}\n");
            pause(&shown).as_millis()
        };
        assert_eq!(ms("10s", 5), 2_500);
        assert_eq!(ms("1min 30s", 4), 30_000);
        assert_eq!(ms("500ms", 1), 500);
        assert_eq!(ms("0", 5), 0, "no limit");
        assert_eq!(ms("infinity", 5), 0, "no pause helps");
        let two = "StartLimitIntervalUSec=10s\nStartLimitBurst=5\n\nStartLimitIntervalUSec=1min\nStartLimitBurst=3\n";
        assert_eq!(pause(two).as_millis(), 30_000, "the stricter of two services");
        assert_eq!(pause(""), Duration::ZERO);
    }
}
