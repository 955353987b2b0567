//! What the server says about itself, and what its processes and files show.

use serde::Deserialize;
use sha2::{Digest, Sha256};

/// A run fits in the numbers of JavaScript.
const RUN_BITS: u32 = 53;

/// One start of the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Instance {
    pub(crate) pid: u32,
    /// In ticks since the machine has booted.
    started: u64,
    /// A hash of the above and the kernel's random boot id. So it needs no file, and no disk image
    /// can bring it back.
    pub(crate) run: u64,
}

impl Instance {
    fn new(process: ProcessState, boot: &str) -> Self {
        let ProcessState { pid, started, .. } = process;
        let hash = Sha256::digest(format!("{boot} {pid} {started}"));
        let number = hash.iter().take(8).fold(0, |number, &byte| (number << 8) | u64::from(byte));
        Self { pid, started, run: number >> (u64::BITS - RUN_BITS) }
    }

    /// The `INSTANCE` of `server.sh`.
    pub(crate) fn argument(self) -> String {
        format!("{} {}", self.pid, self.started)
    }

    /// Whether this text of `/proc/PID/stat` is the postmaster's.
    pub(crate) fn is_process(self, text: &str) -> bool {
        ProcessState::parse(text).is_some_and(|it| (it.pid, it.started) == (self.pid, self.started))
    }
}

/// From `/proc/PID/stat`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ProcessState {
    pid: u32,
    started: u64,
    pub(crate) is_frozen: bool,
}

impl ProcessState {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let pid = text.split(' ').next()?.parse().ok()?;
        let mut fields = text.rsplit_once(") ")?.1.split(' ');
        let is_frozen = fields.next()? == "T";
        Some(Self { pid, is_frozen, started: fields.nth(18)?.parse().ok()? })
    }
}

/// The output of `inspect`, for a server that is running and not shutting down.
#[derive(Debug)]
pub(crate) struct Inspection {
    pub(crate) instance: Instance,
    pub(crate) is_ready: bool,
    pub(crate) term: Option<u64>,
    /// These are only known while the server isn't ready.
    pub(crate) is_replay_idle: bool,
    pub(crate) has_receiver: bool,
    pub(crate) is_streaming: bool,
    pub(crate) settings: String,
}

impl Inspection {
    pub(crate) fn parse(output: &str) -> Option<Self> {
        let all = |key: &'static str| output.lines().filter_map(move |line| line.strip_prefix(key));
        let get = |key| all(key).next().map(str::trim);
        let status = get("status ").filter(|&status| status != "stopping")?;
        Some(Self {
            instance: Instance::new(ProcessState::parse(get("process ")?)?, get("boot ")?),
            is_ready: status == "ready",
            term: get("term ").and_then(|term| term.parse().ok()),
            is_replay_idle: get("startup ") == Some("S"),
            has_receiver: get("receiver ").is_some(),
            is_streaming: get("receiver ").is_some_and(|title| title.contains(" streaming ")),
            settings: Vec::from_iter(all("setting ")).join("\n"),
        })
    }
}

/// The output of `observe.sql`.
#[derive(Debug, Deserialize)]
pub(crate) struct Facts {
    pub(crate) process: String,
    pub(crate) term: Option<String>,
    /// The text of `postgresql.auto.conf`.
    pub(crate) settings: Option<String>,
    pub(crate) role: Role,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Role {
    ReadOnly(ReadOnly),
    Writable(Writable),
}

#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ReadOnly {
    /// Whether a receiver runs or may be started, whatever the file says.
    pub(crate) has_upstream: bool,
    pub(crate) is_streaming: bool,
    pub(crate) waits_for_wal: bool,
    pub(crate) is_paused: bool,
    /// `None` until this run has tried to connect. It can be inside a record.
    pub(crate) received: Option<u64>,
    pub(crate) replayed: u64,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Writable {
    pub(crate) inserted: u64,
    pub(crate) flushed: u64,
    pub(crate) promoted_at: Option<u64>,
    pub(crate) segment_bytes: u64,
    pub(crate) has_fsync: bool,
    /// Whether a process waits for WAL to be written.
    pub(crate) waits_for_disk: bool,
    /// Whether the record's link has a valid slot.
    pub(crate) has_slot: bool,
    pub(crate) sender: Option<SenderFacts>,
    /// Another role with a WAL sender that can acknowledge commits, or has the name for that.
    pub(crate) intruder: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct SenderFacts {
    pub(crate) is_streaming: bool,
    /// By the standby's clock, so only a change means something.
    pub(crate) reply_time: Option<String>,
    pub(crate) flushed: u64,
    pub(crate) replayed: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn inspect(started: u64, boot: &str, status: &str) -> Option<Inspection> {
        let process = format!("1 (post) gres) S {}{started} 9", "0 ".repeat(18));
        Inspection::parse(&format!("process {process}\nboot {boot}\nstatus {status}   \nterm 4"))
    }

    #[test]
    fn each_start_and_each_boot_has_its_own_run() {
        let run = |started, boot| inspect(started, boot, "ready").unwrap().instance.run;
        assert_eq!(run(5, "a"), run(5, "a"));
        assert_ne!(run(5, "a"), run(6, "a"));
        assert_ne!(run(5, "a"), run(5, "b"));
        assert!(run(5, "a") < 1 << RUN_BITS);
    }

    #[test]
    fn a_server_that_is_shutting_down_counts_as_stopped() {
        let starting = inspect(5, "a", "starting").unwrap();
        assert_eq!((starting.is_ready, starting.term), (false, Some(4)));
        assert_eq!(starting.instance.argument(), "1 5");
        assert!(inspect(5, "a", "stopping").is_none());
        assert!(Inspection::parse("").is_none());
    }
}
