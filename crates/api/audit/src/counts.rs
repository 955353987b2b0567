//! Counts frequent writes of users' own keys. An application that uses etcd or Consul as its
//! database would otherwise rotate the whole audit log away within minutes.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;

use super::AuditedClient;

/// How often the counts are logged.
pub(super) const INTERVAL: Duration = Duration::from_secs(60);
/// So many writes of a user with one method keep their lines in an interval.
const LINES_MAX: u64 = 20;
/// The writes of further users and methods keep their lines.
const TALLIES_MAX: usize = 4096;

/// Writes that have no lines of their own.
pub(super) struct CountedWrites {
    /// Without an address, if they came from several.
    pub client: AuditedClient,
    pub method: String,
    pub route: String,
    pub count: u64,
    /// The time of the first write.
    pub since: Timestamp,
}

/// The writes of a user with one method in this interval.
struct Tally {
    lines_left: u64,
    counted: CountedWrites,
}

#[derive(Default)]
pub(super) struct WriteCounts {
    by_user: BTreeMap<String, Vec<Tally>>,
    tallies: usize,
}

impl WriteCounts {
    /// Counts a write, or returns false if it needs a line.
    pub(super) fn count(&mut self, client: &AuditedClient, method: &str, route: &str) -> bool {
        let mut tallies = self.by_user.get_mut(&client.user).into_iter().flatten();
        let Some(tally) = tallies.find(|tally| tally.counted.is_of(client, method, route)) else {
            self.add_tally(client, method, route, LINES_MAX - 1);
            return false;
        };
        if tally.lines_left > 0 {
            tally.lines_left -= 1;
            return false;
        }

        let counted = &mut tally.counted;
        if counted.count == 0 {
            (counted.since, counted.client.address) = (Timestamp::now(), client.address);
        } else if counted.client.address != client.address {
            counted.client.address = None;
        }
        counted.count += 1;
        true
    }

    /// Returns the counts. Those who are still busy get no lines in the next interval.
    pub(super) fn end_interval(&mut self) -> Vec<CountedWrites> {
        let tallies = std::mem::take(self).by_user.into_values().flatten();
        let counts = tallies.map(|tally| tally.counted).filter(|counted| counted.count > 0);
        let counts: Vec<_> = counts.collect();
        for busy in counts.iter().filter(|counted| counted.count > LINES_MAX) {
            self.add_tally(&busy.client, &busy.method, &busy.route, 0);
        }
        counts
    }

    fn add_tally(&mut self, client: &AuditedClient, method: &str, route: &str, lines_left: u64) {
        if self.tallies == TALLIES_MAX {
            return;
        }
        let counted = CountedWrites {
            client: client.clone(),
            method: method.to_owned(),
            route: route.to_owned(),
            count: 0,
            since: Timestamp::UNIX_EPOCH,
        };
        self.by_user.entry(client.user.clone()).or_default().push(Tally { lines_left, counted });
        self.tallies += 1;
    }
}

impl CountedWrites {
    fn is_of(&self, client: &AuditedClient, method: &str, route: &str) -> bool {
        self.method == method
            && self.route == route
            && self.client.api == client.api
            && self.client.certificate == client.certificate
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(user: &str, host: u8) -> AuditedClient {
        let address = Some([192, 0, 2, host].into());
        AuditedClient { user: user.to_owned(), address, ..AuditedClient::root() }
    }

    /// The number of lines for so many writes.
    fn lines(counts: &mut WriteCounts, client: &AuditedClient, method: &str, writes: u64) -> u64 {
        (0..writes).map(|_| u64::from(!counts.count(client, method, "/"))).sum()
    }

    #[test]
    fn each_write_has_a_line_or_is_counted() {
        let (mut counts, app) = (WriteCounts::default(), client("app", 1));
        let end_interval = |counts: &mut WriteCounts| -> Vec<_> {
            let counts = counts.end_interval().into_iter();
            counts.map(|counted| (counted.count, counted.client.address)).collect()
        };
        assert_eq!(lines(&mut counts, &app, "Put", 100), LINES_MAX);
        assert_eq!(end_interval(&mut counts), [(100 - LINES_MAX, app.address)]);

        assert_eq!(lines(&mut counts, &app, "Put", 2), 0);
        assert_eq!(lines(&mut counts, &client("app", 2), "Put", 1), 0);
        assert_eq!(end_interval(&mut counts), [(3, None)]);

        assert_eq!(lines(&mut counts, &app, "Put", 3), 3);
        assert_eq!(end_interval(&mut counts), []);
    }

    #[test]
    fn a_flood_hides_no_other_user_certificate_or_method() {
        let (mut counts, app) = (WriteCounts::default(), client("app", 1));
        lines(&mut counts, &app, "Put", 100);
        let certified = AuditedClient { certificate: Some("3f".to_owned()), ..app.clone() };
        for (other, method) in [(client("eve", 1), "Put"), (certified, "Put"), (app, "Txn")] {
            assert_eq!(lines(&mut counts, &other, method, 2), 2);
        }
    }

    #[test]
    fn too_many_users_keep_their_lines() {
        let (mut counts, late) = (WriteCounts::default(), client("late", 1));
        for user in 0..TALLIES_MAX {
            counts.count(&client(&user.to_string(), 1), "Put", "/");
        }
        assert_eq!(lines(&mut counts, &late, "Put", 100), 100);

        counts.end_interval();
        assert_eq!(lines(&mut counts, &late, "Put", 100), LINES_MAX);
    }
}
