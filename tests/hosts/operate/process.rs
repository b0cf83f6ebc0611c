//! The process of a server: Redis itself, or `cfgserver run` with Redis as its child.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use cfgserver_test_support::Service;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};

use super::supervision::Supervision;
use crate::moment::wait_for;

const EXITED: Duration = Duration::from_secs(60);

pub(crate) struct ServerProcess {
    service: Service,
    is_supervised: bool,
}

impl ServerProcess {
    pub(crate) fn new(supervision: Option<&Supervision>) -> Self {
        Self { service: Service::default(), is_supervised: supervision.is_some() }
    }

    pub(crate) fn start(&mut self, command: &mut Command, log: &Path) {
        self.service.start(command, log);
    }

    pub(crate) fn is_running(&mut self) -> bool {
        self.service.is_running()
    }

    /// Kills Redis together with `run`, as a power cut does: nothing tells the nodes.
    pub(crate) fn kill(&mut self) {
        let child = self.redis().filter(|_| self.is_supervised);
        self.service.kill();
        // The orphan gets SIGKILL too, and the runner inherits it as process 1. A restart must find its port free.
        if child.is_some() {
            _ = waitpid(child, WaitOptions::empty());
        }
    }

    /// Kills only Redis, and waits until `run` has exited too.
    pub(crate) fn crash(&mut self) {
        if self.redis().is_some() {
            self.signal_redis(Signal::KILL);
            wait_for("run exits after Redis", EXITED, || (!self.is_running()).then_some(()));
        }
    }

    /// Sends SIGTERM and waits for the exit. Like systemd, it also continues a frozen process.
    pub(crate) fn stop(&mut self) {
        self.thaw();
        self.service.stop();
    }

    /// Freezes only Redis.
    pub(crate) fn freeze(&mut self) {
        self.signal_redis(Signal::STOP);
    }

    pub(crate) fn thaw(&mut self) {
        self.signal_redis(Signal::CONT);
    }

    fn signal_redis(&mut self, signal: Signal) {
        if let Some(redis) = self.redis() {
            // Redis may have exited just now.
            _ = kill_process(redis, signal);
        }
    }

    /// `None` if Redis has exited, or `run` has not started it yet.
    fn redis(&mut self) -> Option<Pid> {
        let own = self.service.id().filter(|_| self.service.is_running())?;
        let id = if self.is_supervised { child_of(own)? } else { own };
        Pid::from_raw(id.try_into().ok()?)
    }
}

fn child_of(parent: u32) -> Option<u32> {
    let line = format!("\nPPid:\t{parent}\n");
    let entries = fs::read_dir("/proc").unwrap().flatten();
    let mut ids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    ids.find(|id| fs::read_to_string(format!("/proc/{id}/status")).is_ok_and(|status| status.contains(&line)))
}
