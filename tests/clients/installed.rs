//! Finds the installed client libraries, and builds the command of each program.

use std::path::{Path, PathBuf};
use std::process::Command;

use cfgserver_test_support::{Folders, has_program};

/// The clients that `scripts/lib/clients` has installed.
pub(crate) struct Installed(Folders);

/// A file of `tests/clients/programs`.
pub(crate) fn program(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/clients/programs").join(name)
}

/// A program for PHP. Its phpredis is a package of the system.
pub(crate) fn php(name: &str) -> Option<Command> {
    let mut command = has_program("php").then(|| Command::new("php"))?;
    command.arg(program(name));
    Some(command)
}

impl Installed {
    /// Finds the installed clients. Installs nothing.
    pub(crate) fn find() -> Self {
        Self(Folders::find())
    }

    /// The command of a client program, without arguments. Prints what is missing and returns `None` if it is not installed.
    pub(crate) fn command(&self, client: &str) -> Option<Command> {
        match client {
            "redis-py" | "redis-py-asyncio" => self.python(&format!("{client}.py")),
            "ioredis" | "node-redis" => self.node(&format!("{client}.cjs")),
            "redis-rs" => self.redis_rs("redis-rs-client"),
            "redis-cli" => has_program("redis-cli").then(|| Command::new(program("redis-cli.sh"))),
            other => panic!("no client is named {other}"),
        }
    }

    /// A program for Python, with redis-py.
    pub(crate) fn python(&self, name: &str) -> Option<Command> {
        let folder = has_program("python3").then(|| self.0.get("python"))??;
        let mut command = Command::new("python3");
        command.arg(program(name)).env("PYTHONPATH", folder);
        // Python would write its cache into the source folder otherwise.
        command.env("PYTHONDONTWRITEBYTECODE", "1");
        Some(command)
    }

    /// An example of `tests/clients/redis-rs`.
    pub(crate) fn redis_rs(&self, name: &str) -> Option<Command> {
        Some(Command::new(self.0.get("redis-rs")?.join(name)))
    }

    /// `ansible-playbook`.
    pub(crate) fn ansible(&self) -> Option<Command> {
        let folder = has_program("python3").then(|| self.0.get("python"))??;
        let mut command = Command::new("python3");
        command.arg(folder.join("bin/ansible-playbook")).env("PYTHONPATH", folder);
        command.env("PYTHONDONTWRITEBYTECODE", "1");
        Some(command)
    }

    /// A program for Node.js, with ioredis and node-redis.
    pub(crate) fn node(&self, name: &str) -> Option<Command> {
        let folder = has_program("node").then(|| self.0.get("node"))??;
        let mut command = Command::new("node");
        command.arg(program(name)).env("NODE_PATH", folder.join("node_modules"));
        Some(command)
    }
}
