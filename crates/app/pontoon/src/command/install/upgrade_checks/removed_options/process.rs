//! The options of the running daemon. They come from its process, because a systemd drop-in or
//! `/etc/conf.d/pontoon` can add to the saved options.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::Context;
use tokio::net::UnixStream;

use crate::cli::environment::{OPTIONS, option_value, split_words};
use crate::command::install::settings::removed_flags::variable;

pub(super) struct DaemonProcess {
    pid: i32,
    arguments: Vec<String>,
    /// As `NAME=VALUE`.
    environment: Vec<String>,
}

impl DaemonProcess {
    /// Reads the process that listens on the daemon's socket.
    pub(super) async fn find(run_dir: &Path) -> anyhow::Result<Self> {
        let socket = UnixStream::connect(pontoon_config::socket_in(run_dir)).await;
        let peer = socket.and_then(|socket| socket.peer_cred()).context("reach the daemon")?;
        let pid = peer.pid().context("find the daemon's process")?;
        let read = |file: &str| -> anyhow::Result<Vec<String>> {
            let path = format!("/proc/{pid}/{file}");
            let bytes = fs::read(&path).with_context(|| format!("read {path}"))?;
            Ok(String::from_utf8_lossy(&bytes).split('\0').map(str::to_owned).collect())
        };
        Ok(Self { pid, arguments: read("cmdline")?, environment: read("environ")? })
    }

    fn variable(&self, name: &str) -> Option<&str> {
        let mut lines = self.environment.iter();
        let value = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
        value.filter(|value| !value.is_empty())
    }

    /// Whether a flag is set, as an argument or with its variable.
    pub(super) fn has_flag(&self, flag: &str) -> bool {
        self.arguments.iter().any(|argument| argument == flag)
            || self.variable(&variable(flag)).is_some_and(|value| value != "false")
    }

    /// Whether a flag is an argument that didn't come from `PONTOON_OPTIONS`.
    pub(super) fn has_unsaved_argument(&self, flag: &str) -> bool {
        let has = |words: &[String]| words.iter().any(|word| word == flag);
        has(&self.arguments) && !has(&split_words(self.variable(OPTIONS).unwrap_or_default()))
    }

    /// The value of an option, from an argument or its variable.
    pub(super) fn option(&self, option: &str) -> Option<&str> {
        option_value(&self.arguments, option).or_else(|| self.variable(&variable(option)))
    }

    pub(super) fn has_proxy(&self) -> bool {
        ["HTTPS_PROXY", "HTTP_PROXY", "ALL_PROXY", "https_proxy", "http_proxy", "all_proxy"]
            .iter()
            .any(|name| self.variable(name).is_some())
    }

    /// The users other than root who are connected to a TCP port.
    pub(super) fn non_root_clients(&self, port: u16) -> Vec<String> {
        // A kernel without IPv6 has no `tcp6`.
        let read = |name| fs::read_to_string(format!("/proc/{}/net/{name}", self.pid));
        let tables = ["tcp", "tcp6"].map(|name| read(name).unwrap_or_default()).concat();
        let users = connected_users(&tables, port).into_iter().filter(|uid| *uid != "0");
        users.map(|uid| format!("the etcd clients of user {uid}")).collect()
    }
}

/// The owners of the established connections to a port, in the format of `/proc/net/tcp`.
fn connected_users(table: &str, port: u16) -> BTreeSet<&str> {
    const ESTABLISHED: &str = "01";
    let suffix = format!(":{port:04X}");
    let mut users = BTreeSet::new();
    for line in table.lines() {
        let fields = Vec::from_iter(line.split_ascii_whitespace());
        if let [_, _, remote, ESTABLISHED, _, _, _, uid, ..] = fields[..]
            && remote.ends_with(&suffix)
        {
            users.insert(uid);
        }
    }
    users
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flag_can_come_from_three_places() {
        let words = |words: &[&str]| words.iter().copied().map(str::to_owned).collect();
        let process = DaemonProcess {
            pid: 1,
            arguments: words(&["pontoon", "daemon", "--saved", "--typed"]),
            environment: words(&[
                "PONTOON_OPTIONS=--saved",
                "PONTOON_IS_ON=true",
                "PONTOON_OFF=false",
            ]),
        };
        let flags = ["--saved", "--typed", "--is-on", "--off", "--is"];
        assert_eq!(flags.map(|flag| process.has_flag(flag)), [true, true, true, false, false]);
        assert_eq!(
            Vec::from_iter(flags.into_iter().filter(|flag| process.has_unsaved_argument(flag))),
            ["--typed"]
        );
    }

    #[test]
    fn only_open_connections_to_the_port_count() {
        let table = "0: 0100007F:8262 0100007F:094B 01 0:0 00:0 0 1000 0 77\n\
                     1: 0100007F:094B 0100007F:8262 01 0:0 00:0 0 0 0 78\n\
                     2: 0100007F:8263 0100007F:094B 06 0:0 00:0 0 1001 0 0\n";
        assert_eq!(connected_users(table, 2379), BTreeSet::from(["1000"]));
    }
}
