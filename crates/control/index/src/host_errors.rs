//! The hosts whose requests fail. Only the nodes count requests, so the hosts are checked one at a
//! time, once for all tabs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pontoon_cache::Key;
use pontoon_controllers::ingress;
use pontoon_metrics::usage::{History, Subject};
use pontoon_model::resource::{INGRESSES, NODES};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::fields::Fields;
use crate::row::List;
use crate::source::Source;
use crate::tables::Tables;

/// The pause after each host, and that before each round over all of them.
const HOST_PAUSE: Duration = Duration::from_millis(500);
const ROUND_PAUSE: Duration = Duration::from_secs(10);
/// In larger clusters the pause after a host is this for each node: 20 requests a second.
const NODE_PAUSE: Duration = Duration::from_millis(50);
/// The least time until the counters are complete. The node with a host's traffic may just have
/// died, and the others have yet to count errors.
const WARM_UP: Duration = Duration::from_secs(120);
/// Fewer errors are no problem, and neither are those that ended this long ago.
const ERRORS_MIN: f32 = 3.0;
const RECENT_SECONDS: i64 = 300;

/// By Ingress and host.
pub type HostErrors = BTreeMap<(Key, String), Errors>;

/// What the nodes' counters have shown so far.
#[derive(Clone, Debug, Default)]
pub struct Counters {
    pub errors: HostErrors,
    /// Whether each host has been read or given up on. Until then, `errors` may lack some.
    pub is_complete: bool,
}

/// The latest requests of a host, while at least half of those of each step have failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Errors {
    pub percent: u8,
    pub since: i64,
    /// The time of the last such step.
    pub last: i64,
}

impl Errors {
    pub fn of(history: &History) -> Option<Self> {
        let (requests, errors) = (history.series.get("requests")?, history.series.get("errors")?);
        let time = |position: usize| history.start + position as i64 * i64::from(history.step);
        let steps = requests.iter().zip(errors).enumerate().rev();
        let busy = steps.filter_map(|(position, (all, failed))| {
            Some((time(position), all.filter(|rate| *rate > 0.0)?, (*failed)?))
        });
        let failing = Vec::from_iter(busy.take_while(|(_, all, failed)| 2.0 * failed >= *all));
        let (newest, since) = (failing.first()?.0, failing.last()?.0);
        let all: f32 = failing.iter().map(|(_, all, _)| all).sum();
        let failed: f32 = failing.iter().map(|(.., failed)| failed).sum();
        let is_recent = time(requests.len()) - newest <= RECENT_SECONDS;
        (is_recent && (failed * history.step as f32).round() >= ERRORS_MIN).then(|| Self {
            percent: (100.0 * failed / all).round() as u8,
            since,
            last: newest,
        })
    }
}

/// Keeps `counters` current. Never returns.
pub async fn follow(
    source: &dyn Source,
    tables: &watch::Sender<Tables>,
    counters: &watch::Sender<Counters>,
) {
    let began = Instant::now();
    let (mut checked, mut unread_since) = (BTreeSet::<String>::new(), BTreeMap::new());
    loop {
        sleep(ROUND_PAUSE).await;
        let copy = tables.borrow().clone();
        let (hosts, mut is_complete) = (ingresses_by_host(&copy), copy.generation > 0);
        drop(copy);
        counters.send_modify(|all| all.errors.retain(|(_, host), _| hosts.contains_key(host)));
        checked.retain(|host| hosts.contains_key(host));
        unread_since.retain(|host, _| hosts.contains_key(host));

        let pause = host_pause(source.view().read().entries(NODES, None).count());
        for (host, mut ingresses) in hosts {
            // To name a host that another namespace has must not show its traffic.
            ingresses
                .retain(|key| ingress::is_admitted(&source.view().read(), key.namespace(), &host));
            let mut found = None;
            if !ingresses.is_empty() {
                let history = source.usage().history(Subject::Host(host.clone())).await;
                sleep(pause).await;
                found = history.as_ref().ok().and_then(Errors::of);
                if found.is_some() || history.is_ok_and(|history| !history.is_partial) {
                    unread_since.remove(&host);
                } else {
                    // A node that is slow must not make a problem vanish.
                    let since = unread_since.entry(host.clone()).or_insert_with(Instant::now);
                    if since.elapsed().as_secs() <= RECENT_SECONDS as u64 {
                        is_complete &= checked.contains(&host);
                        continue;
                    }
                }
            }

            counters.send_modify(|all| {
                all.errors.retain(|(_, other), _| *other != host);
                let ids = ingresses.into_iter().map(|key| (key, host.clone()));
                all.errors.extend(ids.filter_map(|id| Some((id, found?))));
            });
            checked.insert(host);
        }

        counters.send_modify(|all| all.is_complete |= is_complete && began.elapsed() >= WARM_UP);
    }
}

/// The pause after a host, for which each node may have been asked.
fn host_pause(nodes: usize) -> Duration {
    NODE_PAUSE.saturating_mul(u32::try_from(nodes).unwrap_or(u32::MAX)).max(HOST_PAUSE)
}

/// Without `*`: all namespaces share the requests for other hosts.
fn ingresses_by_host(tables: &Tables) -> BTreeMap<String, Vec<Key>> {
    let mut hosts = BTreeMap::<String, Vec<Key>>::new();
    for row in tables.rows(List::Hosts, "") {
        if let Fields::Host(fields) = &row.fields
            && fields.host != "*"
        {
            let key = Key::new(INGRESSES, Some(&row.namespace), &row.name);
            hosts.entry(fields.host.clone()).or_default().push(key);
        }
    }
    hosts
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The share and the start of the errors in steps of 10 s, given as requests and errors.
    fn errors(steps: &[(u8, u8)]) -> Option<(u8, i64)> {
        let rate = |count: u8| Some(f32::from(count) / 10.0);
        let series = BTreeMap::from([
            ("requests".to_owned(), steps.iter().map(|step| rate(step.0)).collect()),
            ("errors".to_owned(), steps.iter().map(|step| rate(step.1)).collect()),
        ]);
        Errors::of(&History { step: 10, series, ..History::default() })
            .map(|one| (one.percent, one.since))
    }

    #[test]
    fn larger_clusters_are_asked_no_more_often() {
        assert_eq!([3, 100].map(|nodes| host_pause(nodes).as_millis()), [500, 5_000]);
    }

    #[test]
    fn a_host_fails_while_most_of_its_latest_requests_do() {
        assert_eq!(errors(&[(9, 0), (2, 2), (0, 0), (2, 1), (0, 0)]), Some((75, 10)));
        assert_eq!(errors(&[(9, 9), (1, 0)]), None, "it has recovered");
        assert_eq!(errors(&[(90, 9)]), None, "most succeed");
        assert_eq!(errors(&[(2, 2)]), None, "too few");
        let after_silence = |steps| errors(&[vec![(9, 9)], vec![(0, 0); steps]].concat());
        assert_eq!([after_silence(29), after_silence(30)], [Some((100, 0)), None]);
    }
}
