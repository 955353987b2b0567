//! The on-disk cache of services, endpoints, nodes, Ingresses and the DNS records of a dialect.
//! With it, a daemon that starts while no manager responds still serves DNS, services and sites. It
//! has no pods or ConfigMaps, and of the Secrets only those of Ingresses; only root can read it.
//!
//! The first line of the file is a [`snapshot`], and each further line a batch of the [`journal`].

// This file keeps DNS and sites working if the daemon restarts while no manager responds. It never
// starts or stops pods. After a power-off, no pod runs until a manager answers, because the cluster
// may have moved it, and because every node would otherwise have to keep its pods' Secrets, tokens
// and policies on disk. Routes that the kernel or the proxy still has may be newer than the file,
// so they stay until they lead to a failed node.

mod journal;
mod snapshot;

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use pontoon_agent_state::Assignments;
use pontoon_discovery::dns::{CachedDnsRecords, DnsDomain, LatestDnsRecords};
use pontoon_files::write_private;
use serde_json::value::RawValue;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::AssignmentEvent;

/// The minimum interval between writes. It is longer after a large one, so that the average stays
/// below [`BYTES_PER_SECOND`].
const WRITE_INTERVAL: Duration = Duration::from_secs(1);
const BYTES_PER_SECOND: usize = 512 << 10;
/// The largest file that is written or read; no supported cluster needs more.
const BYTES_MAX: usize = 256 << 20;
/// The journal may grow to the size of the snapshot, and at least to this size.
const JOURNAL_BYTES_MIN: usize = 64 << 10;

/// The cached assignments and DNS records, and later changes for [`DnsDomain::apply`].
pub type LoadedCache = (Assignments, CachedDnsRecords, Vec<Arc<RawValue>>);

/// Reads the cache, if there is one. An unusable file counts as missing.
pub fn load(path: &Path, this_node: &str) -> Option<LoadedCache> {
    let read = || -> io::Result<LoadedCache> {
        if fs::metadata(path)?.len() > BYTES_MAX as u64 {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        Ok(decode(&fs::read(path)?, this_node)?)
    };
    match read() {
        Ok(cache) => Some(cache),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => {
            tracing::warn!(%error, path = %path.display(), "cannot read the cached assignments");
            None
        }
    }
}

fn decode(bytes: &[u8], this_node: &str) -> serde_json::Result<LoadedCache> {
    let mut lines = bytes.split(|byte| *byte == b'\n');
    let (assignments, records) = snapshot::decode(lines.next().unwrap_or_default(), this_node)?;
    let (assignments, dns_changes) = journal::replay(assignments, this_node, lines);
    Ok((assignments, records, dns_changes))
}

/// Writes changes to the file at a bounded rate until `stop` is cancelled, then one last time. Each
/// write is atomic and durable.
pub async fn write_changes(
    path: PathBuf,
    mut assignments: watch::Receiver<Arc<Assignments>>,
    domain: Option<Arc<dyn DnsDomain>>,
    stop: CancellationToken,
) {
    let domain_key = domain.as_ref().map(|domain| domain.key());
    let mut writer = CacheWriter { path, domain_key, ..CacheWriter::default() };
    let mut records = domain.as_ref().map(|domain| domain.records());
    loop {
        let (is_last, mut bytes) = (stop.is_cancelled(), 0);
        let all = assignments.borrow_and_update().clone();
        let newest = records.as_mut().and_then(|records| records.borrow_and_update().clone());
        // Until a manager has sent the full list there is nothing new, but a daemon that was killed
        // may have left a journal.
        if all.complete || (is_last && all.remembered) {
            let content = CacheContent { assignments: all, records: newest };
            let write = move || (writer.write(content, is_last), writer);
            let Ok(written) = pontoon_blocking::spawn(write).await else { return };
            (bytes, writer) = written;
        }
        if is_last {
            return;
        }

        // The additional pause after a write of this size.
        let seconds = (bytes / BYTES_PER_SECOND) as u64;
        let next_change = async {
            tokio::time::sleep(WRITE_INTERVAL + Duration::from_secs(seconds)).await;
            // The senders live as long as the member, so an error means that it stops, and `stop`
            // ends this.
            tokio::select! {
                _ = assignments.changed() => {}
                () = changed(&mut records) => {}
            }
        };
        tokio::select! {
            () = next_change => {}
            () = stop.cancelled() => {}
        }
    }
}

/// Returns when the records change; never without a domain.
async fn changed(records: &mut Option<watch::Receiver<LatestDnsRecords>>) {
    match records {
        Some(records) => drop(records.changed().await),
        None => std::future::pending().await,
    }
}

/// What is to be cached.
struct CacheContent {
    assignments: Arc<Assignments>,
    records: LatestDnsRecords,
}

impl CacheContent {
    /// `None` if the change needs a new snapshot.
    fn changes_since(&self, old: &Self) -> Option<Vec<AssignmentEvent>> {
        let has_first_records = old.records.is_none() && self.records.is_some();
        if has_first_records || journal::needs_snapshot(&old.assignments, &self.assignments) {
            return None;
        }

        let mut events = journal::changes(&old.assignments, &self.assignments);
        let records = self.records.iter().flat_map(|new| new.since(old.records.as_deref()));
        events.extend(records.map(AssignmentEvent::DnsChange));
        Some(events)
    }
}

#[derive(Default)]
struct CacheWriter {
    path: PathBuf,
    /// [`DnsDomain::key`].
    domain_key: Option<&'static str>,
    /// What the file holds. `None` at first and after an error, when its last line may be torn.
    written: Option<CacheContent>,
    snapshot_bytes: usize,
    journal_bytes: usize,
}

impl CacheWriter {
    /// Brings the file up to date. Returns how many bytes it has tried to write.
    fn write(&mut self, content: CacheContent, is_last: bool) -> usize {
        let line = self.written.take().and_then(|old| content.changes_since(&old));
        let line = line.map(|events| journal_line(&events));
        let room = match is_last {
            true => 0,
            false => self.journal_bytes_max(),
        };

        let (bytes, result) = match line.filter(|line| self.journal_bytes + line.len() <= room) {
            Some(line) => (line.len(), self.append(&line)),
            None => {
                let records = self.domain_key.zip(content.records.as_ref());
                let records = records.map(|(key, records)| (key.to_owned(), records.to_json()));
                let line = snapshot::encode(&content.assignments, &records.into_iter().collect());
                (line.len(), self.replace(&line))
            }
        };

        match result {
            Ok(()) => self.written = Some(content),
            Err(error) => {
                let path = self.path.display();
                tracing::warn!(%error, %path, bytes, "cannot cache the assignments on disk");
            }
        }
        bytes
    }

    fn journal_bytes_max(&self) -> usize {
        self.snapshot_bytes.max(JOURNAL_BYTES_MIN).min(BYTES_MAX - self.snapshot_bytes)
    }

    fn append(&mut self, line: &[u8]) -> io::Result<()> {
        if line.is_empty() {
            return Ok(());
        }

        self.journal_bytes += line.len();
        let mut file = File::options().append(true).open(&self.path)?;
        file.write_all(line)?;
        file.sync_data()
    }

    fn replace(&mut self, snapshot: &[u8]) -> io::Result<()> {
        if snapshot.len() > BYTES_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }

        (self.snapshot_bytes, self.journal_bytes) = (snapshot.len(), 0);
        write_private(&self.path, snapshot)
    }
}

/// The bytes to append; none without events.
fn journal_line(events: &[AssignmentEvent]) -> Vec<u8> {
    if events.is_empty() {
        return Vec::new();
    }

    let mut line = serde_json::to_vec(events).expect("plain data becomes JSON");
    line.push(b'\n');
    line
}

#[cfg(test)]
mod tests;
