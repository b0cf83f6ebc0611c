//! Runs the program in the directory of a test, with stable placeholders for addresses that differ between runs.

use std::process::{Command, Output};

use cfgserver_test_support::{Lab, cfgserver};

pub(super) struct Sandbox<'a> {
    pub(super) lab: &'a Lab,
    placeholders: Vec<(String, String)>,
}

impl<'a> Sandbox<'a> {
    /// Defines `{closed}`, a reserved address without a listener.
    pub(super) fn new(lab: &'a Lab) -> Self {
        let mut sandbox = Self { lab, placeholders: Vec::new() };
        sandbox.reserve("closed", "127.0.0.1");
        sandbox
    }

    /// Defines `{NAME}` as an address, and `{NAME-port}` as its port.
    pub(super) fn define(&mut self, name: &str, host: &str, port: u16) {
        self.placeholders.push((format!("{{{name}}}"), format!("{host}:{port}")));
        self.placeholders.push((format!("{{{name}-port}}"), port.to_string()));
    }

    /// Defines the placeholders for a free port.
    pub(super) fn reserve(&mut self, name: &str, host: &str) {
        self.define(name, host, self.lab.port());
    }

    pub(super) fn expand(&self, text: &str) -> String {
        self.placeholders.iter().fold(text.to_owned(), |text, (name, value)| text.replace(name, value))
    }

    /// Writes a file that only its owner can read.
    pub(super) fn write(&self, name: &str, text: &str) {
        self.lab.secret(name, &self.expand(text));
    }

    /// Builds the command for a line of arguments. Words such as `CFGSERVER_NAME=value` go into the environment.
    pub(super) fn command(&self, line: &str) -> Command {
        let mut command = cfgserver();
        command.current_dir(self.lab.folder());
        for word in self.expand(line).split_whitespace() {
            match word.split_once('=').filter(|_| word.starts_with("CFGSERVER_")) {
                Some((name, value)) => command.env(name, value),
                None => command.arg(word),
            };
        }
        command
    }

    /// Runs a command without a terminal.
    pub(super) fn run(&self, line: &str) -> Output {
        self.command(line).output().unwrap()
    }

    /// Whether the parser accepts the arguments. The command is not executed.
    pub(super) fn parses(&self, line: &str) -> bool {
        self.run(&format!("{line} --help")).status.success()
    }
}
