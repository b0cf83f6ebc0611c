//! A host with files and services of its own, and a person who types there.

use std::fs;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::Command;

use super::PATIENCE;
use crate::enclosure::{BINARY, FOLDER};
use crate::moment::{self, within};
use crate::network::Host;

/// How soon a person types a command again.
const AGAIN_MS: u64 = 200;
/// Programs that are found first: the tested one, and a `systemctl` for hosts without systemd.
const PROGRAMS: &str = "/run/hosts/bin";
/// Folders that each host has for itself.
const OWN: [&str; 2] = ["/etc", "/var"];
/// Starts and ends what a unit starts, by process id. The program of the packages' units is the tested one.
const SYSTEMCTL: &str = r#"#!/bin/sh
set -eu
verb=$1
while [ "${2#--}" != "$2" ]; do shift; done
unit=$2
id=/var/run/$unit.pid
if [ -e "$id" ]; then
  kill "$(cat "$id")" 2>/dev/null || true
  while [ -e "/proc/$(cat "$id")/exe" ]; do sleep 0.05; done
  rm "$id"
fi
case $verb in disable | stop) exit 0 ;; esac
for folder in /etc/systemd/system "$UNITS" /lib/systemd/system; do
  [ ! -e "$folder/$unit.service" ] || break
done
DAEMON_OPTS=
[ ! -e "/etc/default/$unit" ] || . "/etc/default/$unit"
line=$(sed -z 's|\\\n||g' "$folder/$unit.service" | sed -n 's|^ExecStart=||p' | sed 's|/usr/bin/cfgserver|cfgserver|')
setsid sh -c "echo \$\$ >$id; exec $line" >>"/var/log/$unit.log" 2>&1 </dev/null &
while [ ! -s "$id" ]; do sleep 0.05; done
"#;

/// Makes the programs ready.
pub(crate) fn furnish() {
    use std::os::unix::fs::{PermissionsExt as _, symlink};
    fs::create_dir_all(PROGRAMS).unwrap();
    symlink(BINARY, format!("{PROGRAMS}/cfgserver")).unwrap();
    let systemctl = format!("{PROGRAMS}/systemctl");
    fs::write(&systemctl, SYSTEMCTL).unwrap();
    fs::set_permissions(systemctl, fs::Permissions::from_mode(0o755)).unwrap();
}

pub(crate) struct Machine {
    pub(crate) host: Host,
    files: PathBuf,
}

impl Machine {
    /// A host with copies of the system's settings, and the folders that packages make.
    pub(crate) fn new(name: &str, ip: Ipv4Addr) -> Self {
        let files = PathBuf::from(format!("{FOLDER}/{name}"));
        for folder in ["var/lib/redis", "var/log/nutcracker", "var/run", "var/tmp", "home"] {
            fs::create_dir_all(files.join(folder)).unwrap();
        }
        // Files that only root can read are not needed.
        _ = Command::new("cp").args(["-a", "/etc"]).arg(&files).output().unwrap();
        for folder in ["etc/cfgserver", "etc/nutcracker", "etc/redis"] {
            fs::create_dir_all(files.join(folder)).unwrap();
        }
        Self { host: Host::new(name, ip), files }
    }

    /// Writes a file, by its path on this host, or in the folder where the person types.
    pub(crate) fn write(&self, path: &str, text: &str) {
        let path = path.strip_prefix('/').map_or_else(|| self.home().join(path), |path| self.files.join(path));
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn home(&self) -> PathBuf {
        self.files.join("home")
    }

    /// The exit code and all that a command prints.
    pub(crate) fn tries(&self, line: &str) -> (Option<i32>, String) {
        let mounts = OWN.map(|folder| format!("mount --bind {}{folder} {folder}; ", self.files.display()));
        let script = format!("{}cd {}; eval \"$1\"", mounts.concat(), self.home().display());
        let units = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/packaging/debian");
        let path = format!("{PROGRAMS}:{}:/usr/sbin", std::env::var("PATH").unwrap_or_default());
        let mut command = self.host.command("sh");
        command
            .args(["-c", &script, "sh", line])
            .env("PATH", path)
            .env("UNITS", units)
            .env("HOME", self.home())
            .env_remove("XDG_CONFIG_HOME");
        let output = command.output().unwrap();
        let text = [output.stdout, output.stderr].map(|part| String::from_utf8_lossy(&part).into_owned());
        (output.status.code(), text.concat())
    }

    /// Types a command that has to succeed; all that it prints.
    #[track_caller]
    pub(crate) fn types(&self, line: &str) -> String {
        let (code, text) = self.tries(line);
        println!("{}$ {line}\n{text}", self.host.name);
        assert_eq!(code, Some(0), "{line}: {text}");
        text
    }

    /// Types a command again until it prints this.
    #[track_caller]
    pub(crate) fn until(&self, line: &str, wanted: &str) -> String {
        let mut last = String::new();
        let found = within(PATIENCE, || {
            last = self.tries(line).1;
            let found = last.contains(wanted).then(|| last.clone());
            if found.is_none() {
                moment::last(AGAIN_MS);
            }
            found
        });
        found.unwrap_or_else(|| {
            let logs = self.tries("tail -n 5 /var/log/*.log").1;
            panic!("`{line}` does not print `{wanted}`, but {last}\n{logs}")
        })
    }

    /// Starts a program that goes on, as a service manager does.
    pub(crate) fn starts(&self, name: &str, line: &str) {
        self.types(&format!("setsid {line} >>/var/log/{name}.log 2>&1 </dev/null &"));
    }

    /// Starts a Redis server on a port of all its addresses.
    pub(crate) fn starts_redis(&self, port: u16) {
        self.starts("redis", &format!("redis-server --port {port} --save '' --protected-mode no --dir /var/lib/redis"));
        self.until(&format!("redis-cli -p {port} PING"), "PONG");
    }
}
