//! A real redis-server.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;
use std::{fs, io};

use super::{Client, Lab, Process, SOON, Value, skip, wait_until};

/// The permissions that the Redis documentation names for the user of a Sentinel.
pub const SENTINEL_PERMISSIONS: &str = "allchannels +multi +slaveof +ping +exec +subscribe +config|rewrite +role +publish +info \
                                     +client|setname +client|kill +script|kill";

/// Keys of 4 KiB that one request writes.
const KEYS_AT_ONCE: usize = 2_048;

/// The server of another release than Debian's, downloaded once; the script knows them by these words.
pub fn release(word: &str) -> Option<PathBuf> {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/lib/redis-server");
    let output = Command::new(script).arg(word).output().unwrap();
    if !output.status.success() {
        skip(&format!("{script} {word}: {}", String::from_utf8_lossy(&output.stderr)));
        return None;
    }
    Some(String::from_utf8_lossy(&output.stdout).trim().into())
}

/// One redis-server on loopback with its own folder. Its port is its name.
pub struct Redis {
    pub port: u16,
    program: PathBuf,
    folder: PathBuf,
    process: Option<Process>,
    /// Empty for none.
    password: Mutex<String>,
}

impl Redis {
    /// Starts an empty one and waits until it answers.
    pub fn start(world: &Lab, options: &[&str]) -> Self {
        Self::start_program(world, Path::new("redis-server"), options)
    }

    /// The same with the server of another release: see [`release`].
    pub fn start_program(world: &Lab, program: &Path, options: &[&str]) -> Self {
        let port = world.port();
        let folder = world.folder().join(format!("redis-{port}"));
        fs::create_dir_all(&folder).unwrap();
        let file = folder.join("redis.conf");
        // Written down, because CONFIG REWRITE and a restart go by the file.
        let text = format!(
            "port {port}\nbind 127.0.0.1\ndir {}\nsave \"\"\nappendonly yes\nappendfsync always\n\
             repl-diskless-sync-delay 0\nrepl-ping-replica-period 1\n{}\n",
            folder.display(),
            options.join("\n")
        );
        fs::write(&file, text).unwrap();
        let mut redis = Self {
            port,
            program: program.to_owned(),
            folder,
            process: None,
            password: Mutex::default(),
        };
        redis.restart();
        redis
    }

    /// Starts it again on the same port, with the data and the configuration that it had.
    #[track_caller]
    pub fn restart(&mut self) {
        assert!(self.process.is_none(), "redis {} still runs", self.port);
        let mut command = Command::new(&self.program);
        command.arg(self.folder.join("redis.conf")).current_dir(&self.folder);
        self.process = Some(Process::start(&mut command, &self.folder.join("log")));
        wait_until(&format!("redis {} answers", self.port), SOON, || {
            assert!(self.is_running(), "redis {} ended at once", self.port);
            let answer = self.client().and_then(|mut client| client.try_call(&["PING"]));
            answer.is_ok_and(|answer| answer == Value::Simple("PONG".to_owned()))
        });
    }

    /// Gives it data that a copy takes time for.
    pub fn fill(&self, mib: usize) {
        let script = "for i = 1, ARGV[2] do redis.call('SET', ARGV[1] .. i, string.rep('x', 4096)) end";
        // A copy is as large as the data.
        assert!(self.call(&["CONFIG", "SET", "rdbcompression", "no"]).is_ok());
        for part in 0..mib * 256 / KEYS_AT_ONCE {
            let (prefix, count) = (format!("fill:{part}:"), KEYS_AT_ONCE.to_string());
            let answer = self.call(&["EVAL", script, "0", &prefix, &count]);
            assert!(!answer.is_error(), "{answer}");
        }
    }

    /// Starts it again, its data gone.
    pub fn restart_empty(&mut self) {
        for entry in fs::read_dir(&self.folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                fs::remove_dir_all(&path).unwrap();
            } else if path.extension().is_some_and(|extension| extension == "rdb") {
                fs::remove_file(&path).unwrap();
            }
        }
        self.restart();
    }

    /// Ends it, and starts another release without its data.
    pub fn upgrade(&mut self, program: &Path) {
        self.kill();
        self.program = program.to_owned();
        self.restart_empty();
    }

    /// `kill -9`.
    #[track_caller]
    pub fn kill(&mut self) {
        self.process.take().expect("it runs").kill();
    }

    /// SIGSTOP: it hangs with its connections open.
    pub fn freeze(&mut self) {
        self.process.as_mut().expect("it runs").freeze();
    }

    /// SIGCONT.
    pub fn thaw(&mut self) {
        self.process.as_mut().expect("it runs").thaw();
    }

    pub fn is_running(&mut self) -> bool {
        self.process.as_mut().is_some_and(|process| process.ended().is_none())
    }

    /// Where its data and its configuration are.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// A connection that is logged in.
    pub fn client(&self) -> io::Result<Client> {
        let mut client = Client::connect(self.port)?;
        let password = self.password.lock().unwrap().clone();
        if !password.is_empty() {
            client.try_call(&["AUTH", &password])?;
        }
        Ok(client)
    }

    /// Gives it another password, which it also uses towards its primary, now and after a restart.
    #[track_caller]
    pub fn set_password(&self, password: &str) {
        let mut client = self.client().unwrap();
        for request in [
            &["CONFIG", "SET", "masterauth", password][..],
            &["CONFIG", "SET", "requirepass", password],
            &["CONFIG", "REWRITE"],
        ] {
            let answer = client.call(request);
            assert!(answer.is_ok(), "{answer}");
        }
        password.clone_into(&mut self.password.lock().unwrap());
    }

    #[track_caller]
    pub fn call(&self, words: &[&str]) -> Value {
        self.client().unwrap().call(words)
    }

    /// A line of its INFO; empty when it does not answer or has no such line.
    pub fn info(&self, name: &str) -> String {
        let answer = self.client().and_then(|mut client| client.try_call(&["INFO"]));
        let Ok(answer) = answer else {
            return String::new();
        };
        let prefix = format!("{name}:");
        let line = answer.text().lines().find_map(|line| line.strip_prefix(&prefix));
        line.unwrap_or_default().to_owned()
    }

    /// Whether it is a replica of that port with its link up.
    pub fn follows(&self, primary: u16) -> bool {
        self.info("role") == "slave"
            && self.info("master_port") == primary.to_string()
            && self.info("master_link_status") == "up"
    }
}
