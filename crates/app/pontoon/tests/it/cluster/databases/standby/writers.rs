//! The app of a database with a standby: a writer on each node, whose logs say which commits were
//! acknowledged, and when. The logs are on the host, so they survive any fault of a machine.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};

use uuid::Uuid;

use crate::harness::tests;
use crate::world::World;

pub(super) const TABLES: &str = "\
    create table if not exists writes (id uuid default gen_random_uuid()); \
    create table if not exists ballast ()";

/// An acknowledged commit.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Write {
    /// When the writer learned of it, on the clock of [`now`].
    pub time: f64,
    pub id: String,
}

/// The seconds since 1970.
pub(super) fn now() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs_f64()
}

/// The writers of one stack.
pub(super) struct Writers {
    dir: PathBuf,
}

impl Writers {
    pub(super) fn of(world: &World, stack: &str) -> Self {
        Self { dir: world.machine_dir("a").join(format!("{stack}-writers")) }
    }

    /// Returns their service, for the `services` of a Compose file. `variables` are further entries
    /// of its environment.
    pub(super) fn service(&self, variables: &str) -> String {
        if !self.dir.exists() {
            fs::create_dir(&self.dir).unwrap();
            fs::set_permissions(&self.dir, Permissions::from_mode(0o777)).unwrap();
            fs::write(self.dir.join("writer.sh"), include_str!("writer.sh")).unwrap();
        }
        let dir = self.dir.display();
        format!(
            "  writer:
    image: client:1
    entrypoint: [bash, /shared/writer.sh]
    environment: {{NODE: '{{{{.Node.Hostname}}}}', {variables}}}
    volumes: ['{dir}:/shared']
    tmpfs: [/var/lib/postgresql/data]
    deploy: {{mode: global, update_config: {{monitor: 1ms, parallelism: 0}}}}
"
        )
    }

    /// Makes the writer on this node write a lot of WAL, until the closure returns. That needs
    /// `LARGE_TRANSACTIONS`.
    pub(super) fn flood<T>(&self, node: &str, during: impl FnOnce() -> T) -> T {
        let request = self.dir.join(format!("flood-{node}"));
        fs::write(&request, "").unwrap();
        let result = during();
        fs::remove_file(request).unwrap();
        result
    }

    /// The commits of all writers, or of the one on a node, in the order of their times.
    pub(super) fn acknowledged(&self, node: Option<&str>) -> Vec<Write> {
        let prefix = node.map(|node| format!("{node}-")).unwrap_or_default();
        let mut writes = Vec::new();
        for entry in fs::read_dir(&self.dir).unwrap().flatten() {
            let name = entry.file_name().into_string().unwrap();
            if name.starts_with(&prefix) && name.ends_with(".log") {
                let log = fs::read(entry.path()).unwrap();
                writes.extend(acknowledged_in(&String::from_utf8_lossy(&log)));
            }
        }
        writes.sort_by(|one, other| one.time.total_cmp(&other.time));
        writes
    }

    /// The most seconds without a commit of any writer, from this time to the last commit.
    pub(super) fn longest_pause(&self, since: f64) -> f64 {
        let writes = self.acknowledged(None);
        let pauses = writes.windows(2).filter(|two| two[1].time > since);
        pauses.map(|two| two[1].time - two[0].time).fold(0.0, f64::max)
    }
}

/// A commit that returns with a warning hasn't waited for the standby, so its fate is unknown.
fn acknowledged_in(log: &str) -> Vec<Write> {
    let mut writes = Vec::new();
    let mut is_warned = false;
    for (time, text) in log.lines().filter_map(|line| line.split_once(' ')) {
        if text.contains("WARNING:") {
            is_warned = true;
        } else if text.contains('-') && Uuid::try_parse(text).is_ok() {
            if !is_warned {
                writes.push(Write { time: time.parse().unwrap(), id: text.to_owned() });
            }
            is_warned = false;
        }
    }
    writes
}

tests![a_commit_with_a_warning_is_not_acknowledged];

fn a_commit_with_a_warning_is_not_acknowledged() {
    let log = "\
1.5 00000000-0000-0000-0000-000000000001
2.5 WARNING:  canceling wait for synchronous replication due to user request
2.5 DETAIL:  The transaction has already committed locally.
2.5 00000000-0000-0000-0000-000000000002
3.5 connection to server was lost
4.5 00000000-0000-0000-0000-000000000003
5.5 00000000-0000";

    let times: Vec<f64> = acknowledged_in(log).iter().map(|write| write.time).collect();

    assert_eq!(times, [1.5, 4.5]);
}
