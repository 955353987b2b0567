//! Counts frequent writes of users' own keys. An application that uses etcd or Consul as its
//! database would otherwise rotate the whole audit log away within minutes.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;

use super::AuditedClient;

/// How often the counts are logged.
pub(super) const INTERVAL: Duration = Duration::from_secs(60);
/// So many writes of a source keep their lines in an interval.
const LINES_MAX: u64 = 20;
/// The writes of further sources keep their lines.
const SOURCES_MAX: usize = 4096;
const PREFIX_MAX: usize = 256;

/// What the writes of a count have in common.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WriteSource {
    pub client: AuditedClient,
    pub worker: Option<String>,
    pub method: String,
    pub route: String,
}

/// The writes of a source in this interval.
#[derive(Default)]
pub(super) struct Tally {
    lines: u64,
    /// The number of writes without a line.
    pub count: u64,
    /// The time of the first of them.
    pub since: Timestamp,
    /// How all their keys begin.
    pub prefix: Vec<u8>,
}

#[derive(Default)]
pub(super) struct WriteCounts(BTreeMap<WriteSource, Tally>);

impl WriteCounts {
    /// Counts a write, or returns false if it needs a line.
    pub(super) fn count(&mut self, source: WriteSource, key: &[u8]) -> bool {
        if self.0.len() >= SOURCES_MAX && !self.0.contains_key(&source) {
            return false;
        }
        let tally = self.0.entry(source).or_default();
        if tally.lines < LINES_MAX {
            tally.lines += 1;
            return false;
        }

        if tally.count == 0 {
            tally.since = Timestamp::now();
            tally.prefix = key[..key.len().min(PREFIX_MAX)].to_vec();
        }
        let common = tally.prefix.iter().zip(key).take_while(|(old, new)| old == new).count();
        tally.prefix.truncate(common);
        tally.count += 1;
        true
    }

    /// Returns the counts. Sources that are still busy get no lines in the next interval.
    pub(super) fn end_interval(&mut self) -> BTreeMap<WriteSource, Tally> {
        let mut counts = std::mem::take(&mut self.0);
        counts.retain(|_, tally| tally.count > 0);
        for (source, _) in counts.iter().filter(|(_, tally)| tally.count > LINES_MAX) {
            self.0.insert(source.clone(), Tally { lines: LINES_MAX, ..Tally::default() });
        }
        counts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(user: &str, host: u8) -> WriteSource {
        let address = Some([192, 0, 2, host].into());
        let client = AuditedClient { user: user.to_owned(), address, ..AuditedClient::root() };
        WriteSource { client, worker: None, method: "Put".to_owned(), route: "/".to_owned() }
    }

    /// The number of lines for so many writes.
    fn lines(counts: &mut WriteCounts, source: &WriteSource, writes: u64) -> u64 {
        let keys = (0..writes).map(|number| format!("app/{number}"));
        keys.map(|key| u64::from(!counts.count(source.clone(), key.as_bytes()))).sum()
    }

    #[test]
    fn each_write_has_a_line_or_is_counted() {
        let (mut counts, app) = (WriteCounts::default(), source("app", 1));
        let end_interval = |counts: &mut WriteCounts| -> Vec<_> {
            counts.end_interval().into_values().map(|tally| (tally.count, tally.prefix)).collect()
        };
        assert_eq!(lines(&mut counts, &app, 100), LINES_MAX);
        assert_eq!(end_interval(&mut counts), [(100 - LINES_MAX, b"app/".to_vec())]);

        assert_eq!(lines(&mut counts, &app, 1), 0);
        assert_eq!(end_interval(&mut counts), [(1, b"app/0".to_vec())]);

        assert_eq!(lines(&mut counts, &app, 3), 3);
        assert!(end_interval(&mut counts).is_empty());
    }

    #[test]
    fn a_flood_hides_no_other_user_address_or_worker() {
        let (mut counts, app) = (WriteCounts::default(), source("app", 1));
        lines(&mut counts, &app, 100);
        let forwarded = WriteSource { worker: Some("w".to_owned()), ..app };
        for other in [source("eve", 1), source("app", 2), forwarded] {
            assert_eq!(lines(&mut counts, &other, 2), 2);
        }
    }

    #[test]
    fn too_many_sources_keep_their_lines() {
        let (mut counts, late) = (WriteCounts::default(), source("late", 1));
        for user in 0..SOURCES_MAX {
            lines(&mut counts, &source(&user.to_string(), 1), 1);
        }
        assert_eq!(lines(&mut counts, &late, 100), 100);

        counts.end_interval();
        assert_eq!(lines(&mut counts, &late, 100), LINES_MAX);
    }
}
