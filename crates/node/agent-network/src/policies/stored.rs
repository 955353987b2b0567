//! A copy of the policies' table in the run directory. With it, a daemon that has not heard from a
//! manager yet restores a table that another program has removed.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ipnet::Ipv4Net;
use pontoon_discovery::policy::Members;
use pontoon_files::write_private;
use pontoon_ip_family::Ipv6Prefix;
use pontoon_network::{PolicyDirection, PolicyRule, PolicyTable};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::warn;

/// The shortest interval between writes.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);
/// The largest file that is read.
const BYTES_MAX: u64 = 256 << 20;

/// Filtered pods, each for one direction.
type Pods = Vec<(PolicyDirection, Ipv4Addr)>;

#[derive(Serialize, Deserialize)]
struct StoredTable {
    subnet: Ipv4Net,
    /// Each list of rules once, with the pods that have it.
    rules: Vec<(Arc<[PolicyRule]>, Pods)>,
    sets: Vec<(Arc<str>, Vec<SocketAddrV4>)>,
    #[serde(default)]
    ipv6: Option<Ipv6Prefix>,
}

impl StoredTable {
    fn of(table: &PolicyTable) -> Self {
        let mut rules = BTreeMap::<_, Pods>::new();
        for (pod, own) in &table.pods {
            rules.entry(own.clone()).or_default().push(*pod);
        }
        let sets =
            table.sets.iter().map(|(name, all)| (name.clone(), all.iter().copied().collect()));
        Self {
            subnet: table.subnet,
            ipv6: table.ipv6,
            rules: rules.into_iter().collect(),
            sets: sets.collect(),
        }
    }

    fn into_table(self) -> PolicyTable {
        let mut pods = BTreeMap::new();
        for (rules, with_them) in self.rules {
            pods.extend(with_them.into_iter().map(|pod| (pod, rules.clone())));
        }
        let sets = self.sets.into_iter().map(|(name, all)| (name, Members::from_iter(all)));
        PolicyTable { subnet: self.subnet, pods, sets: sets.collect(), ipv6: self.ipv6 }
    }
}

pub(crate) fn path(run_dir: &Path) -> PathBuf {
    run_dir.join("policies.json")
}

/// Reads the table. An unusable file counts as missing.
pub(super) async fn read(path: PathBuf) -> Option<PolicyTable> {
    let read = move || -> io::Result<StoredTable> {
        if fs::metadata(&path)?.len() > BYTES_MAX {
            return Err(ErrorKind::FileTooLarge.into());
        }
        Ok(serde_json::from_slice(&fs::read(&path)?)?)
    };
    let stored = pontoon_blocking::spawn(read).await.ok()?;
    let stored = stored.inspect_err(|error| warn!(%error, "cannot read the stored policies"));
    stored.ok().map(StoredTable::into_table)
}

/// Removes the file, if there is one.
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Writes new tables at a bounded rate until `stop`, and then the last one.
pub(super) async fn write_changes(
    path: &Path,
    mut tables: watch::Receiver<Option<Arc<PolicyTable>>>,
    stop: &CancellationToken,
) {
    // A pod may have been connected already.
    tables.mark_changed();
    loop {
        tokio::select! {
            biased;
            Ok(()) = tables.changed() => {}
            () = stop.cancelled() => return,
        }
        let is_last = stop.is_cancelled();
        let Some(table) = tables.borrow_and_update().clone() else { continue };
        let path = path.to_owned();
        if let Ok(Err(error)) = pontoon_blocking::spawn(move || write(&path, &table)).await {
            warn!(%error, "cannot store the policies for the next daemon");
        }
        if is_last {
            return;
        }
        stop.run_until_cancelled(tokio::time::sleep(WRITE_INTERVAL)).await;
    }
}

fn write(path: &Path, table: &PolicyTable) -> io::Result<()> {
    if table.pods.is_empty() {
        return remove(path);
    }
    write_private(path, &serde_json::to_vec(&StoredTable::of(table))?)
}
