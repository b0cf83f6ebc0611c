//! The subcommand overview in `--help`, and "did you mean" suggestions for unknown subcommands.

use std::ffi::OsString;
use std::fmt::Write;

use cfgserver_ctl::status::Screen;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Command, CommandFactory};

use crate::{CommandLine, UsageError};

/// The sections of the `--help` overview, each with its subcommands.
const GROUPS: [(&str, &[&str]); 5] = [
    (
        "Daily commands",
        &[
            "status",
            "group",
            "replica",
            "switchover",
            "failover",
            "drain",
            "undrain",
            "maintenance",
            "history",
            "lost",
            "node",
            "password",
            "user",
        ],
    ),
    ("Setup commands", &["init", "import", "export", "plan", "apply", "check-config"]),
    (
        "Fleet commands",
        &["balance", "redis-config", "split", "merge", "forget-proxy", "redis-cluster", "region", "joined"],
    ),
    ("Services and tools", &["serve", "run", "agent", "keeper", "call", "fake-fleet", "completions", "man", "help"]),
    ("Backup and recovery commands", &["snapshot", "backup", "restore", "recover", "release", "reset-password"]),
];

/// Commands to suggest, each with the unknown subcommand names that trigger it. Some of these names
/// come from other tools.
const SUGGESTIONS: &[(&str, &[&str])] = &[
    ("cfgserver --version", &["version"]),
    ("cfgserver status", &["check", "get", "health", "info", "show", "state"]),
    ("cfgserver group list", &["groups", "list", "ls", "masters"]),
    ("cfgserver status hosts", &["host", "hosts"]),
    ("cfgserver node list", &["cluster", "leader", "members", "nodes", "peers"]),
    ("cfgserver status pools", &["pool", "pools"]),
    ("cfgserver status proxies", &["proxies", "proxy"]),
    ("cfgserver status regions", &["regions"]),
    ("cfgserver status zones", &["zone", "zones"]),
    ("cfgserver failover GROUP", &["elect", "move", "promote", "reelect", "switch"]),
    ("cfgserver drain HOST --for TIME", &["evacuate", "reboot"]),
    ("cfgserver balance", &["rebalance"]),
    ("cfgserver region takeover REGION", &["takeover"]),
    ("cfgserver maintenance cancel GROUP", &["abort", "cancel"]),
    ("cfgserver group pause GROUP", &["pause"]),
    ("cfgserver group resume GROUP", &["resume", "unpause"]),
    ("cfgserver maintenance resume", &["continue"]),
    ("cfgserver history", &["audit", "events", "log", "logs"]),
    ("cfgserver snapshot GROUP --output FOLDER", &["bgsave", "dump", "rdb", "save"]),
    ("cfgserver plan FILE", &["diff"]),
    ("cfgserver import FILE", &["migrate", "sentinel"]),
    ("cfgserver serve", &["daemon", "server", "start"]),
    ("cfgserver node add HOST", &["join"]),
    ("cfgserver init --peers HOST,HOST,HOST", &["bootstrap", "create", "setup"]),
    ("cfgserver group remove GROUP", &["delete", "remove", "rm"]),
    ("cfgserver group reset GROUP", &["reset"]),
    ("cfgserver group set GROUP KEY=VALUE", &["set"]),
    ("cfgserver user list", &["acl", "users"]),
    ("cfgserver user password NAME", &["passwd"]),
    ("cfgserver password set GROUP --file FILE", &["rotate"]),
    ("cfgserver group add GROUP HOST:PORT", &["add", "monitor"]),
];

/// Returns the clap command, with a help template that lists the subcommands by section.
pub(super) fn program() -> Command {
    let mut program = CommandLine::command();
    let commands = overview(&program);
    let template =
        format!("{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{commands}Options:\n{{options}}{{after-help}}");
    program = program.help_template(template);
    program
}

/// Wraps a help text to the screen. In a pipe, each option stays on one line, for `grep`.
pub(super) fn fitted(help: String, screen: Option<Screen>) -> String {
    match screen {
        Some(screen) => screen.render(|| with_comments_above(&with_whole_sentences(&help), screen.width)),
        None => help,
    }
}

/// Joins the lines of sentences that the source code has broken. Lists and examples are indented, and keep their lines.
fn with_whole_sentences(help: &str) -> String {
    let is_prose = |line: &str| line.starts_with(|first: char| !first.is_whitespace());
    let mut text = String::new();
    let mut lines = help.lines().peekable();
    while let Some(line) = lines.next() {
        let is_broken =
            is_prose(line) && !line.ends_with(['.', ':']) && lines.peek().is_some_and(|next| is_prose(next));
        text.push_str(line);
        text.push(if is_broken { ' ' } else { '\n' });
    }
    text
}

/// Moves a comment above its example if the line is too wide. Wrapped in place, the comment's end would read as a command.
fn with_comments_above(help: &str, width: usize) -> String {
    let mut text = String::new();
    for line in help.lines() {
        let example = line.trim_start();
        if line.chars().count() > width
            && let Some((command, comment)) = example.split_once("  # ")
        {
            let indent = &line[..line.len() - example.len()];
            text.push_str(&format!("{indent}# {comment}\n{indent}{}", command.trim_end()));
        } else {
            text.push_str(line);
        }
        text.push('\n');
    }
    text
}

fn overview(program: &Command) -> String {
    let mut built = program.clone();
    built.build();
    let names = built.get_subcommands().map(|command| command.get_name().len());
    let width = names.max().unwrap_or_default();
    let mut text = String::new();
    for (title, names) in GROUPS {
        _ = writeln!(text, "{title}:");
        for command in names.iter().filter_map(|name| built.find_subcommand(name)) {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            _ = writeln!(text, "  {:<width$}  {about}", command.get_name());
        }
        text.push('\n');
    }
    text
}

/// Converts a clap parse error into a usage error, with a suggestion for an unknown subcommand if
/// there is one.
pub(super) fn usage_error(error: &clap::Error, argv: &[OsString]) -> UsageError {
    let word = match error.get(ContextKind::InvalidSubcommand) {
        Some(ContextValue::String(word)) if error.kind() == ErrorKind::InvalidSubcommand => word,
        _ => return UsageError::usage(error),
    };
    let is_command = argv.get(1).is_some_and(|first| first == word.as_str());
    let known = |(_, words): &&(&str, &[&str])| words.contains(&word.to_ascii_lowercase().as_str());
    match SUGGESTIONS.iter().find(known).filter(|_| is_command) {
        Some((command, _)) => UsageError::misused(format!(
            "unknown command '{word}'. Did you mean this?\n\n    {command}\n\nAll commands: cfgserver --help"
        )),
        None => UsageError::usage(error),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::{EXIT_USAGE, read};

    #[test]
    fn each_command_is_in_one_group_of_the_overview() {
        let mut program = CommandLine::command();
        program.build();
        let all: BTreeSet<&str> = program.get_subcommands().map(Command::get_name).collect();
        let grouped: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        assert_eq!(grouped.len(), all.len());
        assert_eq!(grouped.into_iter().collect::<BTreeSet<_>>(), all);
        let help = super::program().render_help().to_string();
        for line in [
            "Daily commands:\n  status ",
            "\n\nBackup and recovery commands:\n  snapshot ",
            "\n\nOptions:\n",
            "--config",
        ] {
            assert!(help.contains(line), "{line}:\n{help}");
        }
    }

    #[test]
    fn help_fits_a_terminal_and_loses_no_word() {
        let mut program = super::program();
        let mut helps = vec![program.render_help().to_string()];
        helps.extend(program.get_subcommands_mut().map(|command| command.render_help().to_string()));
        for help in helps {
            let shown = fitted(help.clone(), Some(Screen { width: 100, height: 24, has_colour: false }));
            // A command for pasting is never broken.
            let too_wide = shown.lines().find(|line| line.chars().count() > 100 && !line.contains("cfgserver "));
            assert_eq!(too_wide, None);
            let [shown_words, words] = [&shown, &help].map(|text| {
                let mut words: Vec<&str> = text.split_whitespace().collect();
                words.sort_unstable();
                words
            });
            assert_eq!(shown_words, words, "{shown}");
        }
    }

    #[test]
    fn a_comment_that_does_not_fit_stands_above_its_example() {
        let help = "  cfgserver status     # all\n  cfgserver status orders     # only one group\n";
        let shown = fitted(help.to_owned(), Some(Screen { width: 40, height: 24, has_colour: false }));
        assert_eq!(shown, "  cfgserver status     # all\n  # only one group\n  cfgserver status orders\n");
    }

    #[test]
    fn words_that_people_try_lead_to_a_command() {
        let program = CommandLine::command();
        let mut seen = BTreeSet::new();
        for (command, words) in SUGGESTIONS {
            let mut typed = command.split(' ');
            if typed.next() == Some("cfgserver") {
                let first = typed.next().unwrap();
                assert!(first.starts_with("--") || program.find_subcommand(first).is_some(), "{command}");
            }
            for word in *words {
                assert!(seen.insert(word) && program.find_subcommand(word).is_none(), "{word}");
                let refusal = read(["cfgserver", word].map(OsString::from), []).unwrap_err();
                assert_eq!(refusal.code, EXIT_USAGE);
                assert!(refusal.to_string().contains(command), "{refusal}");
            }
        }
        let misspelt = read(["cfgserver", "statsu"].map(OsString::from), []).unwrap_err();
        assert!(misspelt.to_string().contains("'status'"), "{misspelt}");
    }
}
