//! Keeps the account within the CA's limit of new orders. Each purpose has its own share of it, and
//! a namespace gets only a part of each share, so that neither new hosts nor one tenant can block
//! the renewals of others. Previews also have a share of the new certificates of a week.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::state::{is_awaited, later};

/// The time in which the CA counts orders.
const WINDOW: Duration = Duration::from_hours(3);
/// The limit is divided into so many parts.
pub const PARTS: u32 = 15;
/// The new certificates that previews may have in a week. Let's Encrypt allows 50 for a domain.
pub const PREVIEWS_MAX: usize = 30;
const WEEK: Duration = Duration::from_hours(7 * 24);

/// Why a certificate is ordered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Purpose {
    /// A host has no certificate from this CA.
    New,
    Renewal,
    /// A renewal that the CA has refused before, as when the host has moved away.
    RefusedRenewal,
}

impl Purpose {
    /// Its parts of the limit: for the cluster, and for one namespace.
    fn parts(self) -> (u32, u32) {
        match self {
            Self::New => (8, 5),
            Self::Renewal => (5, 3),
            Self::RefusedRenewal => (2, 1),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct BegunOrder {
    at: Timestamp,
    namespace: String,
    purpose: Purpose,
}

/// The recent orders at one CA.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Budget {
    /// From the oldest on.
    orders: Vec<BegunOrder>,
    /// When each new certificate of a preview was last ordered, by its hosts.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    previews: BTreeMap<String, Timestamp>,
}

impl Budget {
    /// How many orders count against the limit.
    #[must_use]
    pub fn used(&self, now: Timestamp) -> usize {
        self.recent(now).count()
    }

    /// Orders in the far future are from a leader whose clock was ahead.
    fn recent(&self, now: Timestamp) -> impl DoubleEndedIterator<Item = &BegunOrder> {
        let orders = self.orders.iter();
        orders.filter(move |order| now < later(order.at, WINDOW) && order.at <= later(now, WINDOW))
    }

    /// Until when such an order has to wait; `None` if it can begin.
    pub fn exhausted_until(
        &self,
        limit: u32,
        namespace: &str,
        purpose: Purpose,
        now: Timestamp,
    ) -> Option<Timestamp> {
        let last_of_share = |parts: u32, namespace: Option<&str>| {
            let share = usize::try_from(limit.saturating_mul(parts) / PARTS).ok()?;
            let mut newest_first = self.recent(now).rev().filter(|order| {
                order.purpose == purpose && namespace.is_none_or(|name| name == order.namespace)
            });
            newest_first.nth(share.saturating_sub(1)).map(|order| later(order.at, WINDOW))
        };
        let (of_cluster, of_namespace) = purpose.parts();
        last_of_share(of_cluster, None).max(last_of_share(of_namespace, Some(namespace)))
    }

    /// The budget with one more order, and without those that no longer count.
    pub fn with(&self, namespace: &str, purpose: Purpose, now: Timestamp) -> Self {
        let mut orders = Vec::from_iter(self.recent(now).cloned());
        orders.push(BegunOrder { at: now, namespace: namespace.to_owned(), purpose });
        orders.sort_by_key(|order| order.at);
        let previews = self.recent_previews(now).map(|(hosts, at)| (hosts.clone(), *at));
        Self { orders, previews: previews.collect() }
    }

    /// How many certificates count against [`PREVIEWS_MAX`].
    #[must_use]
    pub fn used_by_previews(&self, now: Timestamp) -> usize {
        self.recent_previews(now).count()
    }

    fn recent_previews(&self, now: Timestamp) -> impl Iterator<Item = (&String, &Timestamp)> {
        self.previews.iter().filter(move |(_, at)| is_awaited(later(**at, WEEK), now))
    }

    /// Until when a preview with these hosts has to wait. A repeated order counts once.
    pub fn closed_to_preview_until(&self, hosts: &[String], now: Timestamp) -> Option<Timestamp> {
        let own = hosts.join(",");
        let others = self.recent_previews(now).filter(|(hosts, _)| **hosts != own);
        let ends = Vec::from_iter(others.map(|(_, at)| later(*at, WEEK)));
        ends.iter().copied().min().filter(|_| ends.len() >= PREVIEWS_MAX)
    }

    pub fn add_preview(&mut self, hosts: &[String], now: Timestamp) {
        self.previews.insert(hosts.join(","), now);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const PURPOSES: [Purpose; 3] = [Purpose::New, Purpose::Renewal, Purpose::RefusedRenewal];

    #[test]
    fn each_purpose_and_namespace_has_its_share() {
        let (mut budget, now) = (Budget::default(), Timestamp::UNIX_EPOCH);
        let mut use_up = |namespace: &str, purpose: Purpose| {
            let before = budget.used(now);
            while budget.exhausted_until(300, namespace, purpose, now).is_none() {
                budget = budget.with(namespace, purpose, now);
            }
            budget.used(now) - before
        };
        let shares = ["a", "b", "c"].map(|name| PURPOSES.map(|purpose| use_up(name, purpose)));
        assert_eq!(shares, [[100, 60, 20], [60, 40, 20], [0, 0, 0]]);
    }

    #[test]
    fn orders_of_a_clock_that_was_ahead_do_not_count() {
        let now = Timestamp::UNIX_EPOCH;
        assert_eq!(Budget::default().with("a", Purpose::New, later(now, WINDOW * 9)).used(now), 0);
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            failure_persistence: None,
            cases: 32,
            ..ProptestConfig::default()
        })]

        #[test]
        fn no_three_hours_have_more_orders_than_the_limit(
            limit in 15..40u32,
            wishes in prop::collection::vec((0..3usize, 0..3usize, 0..4u64), 300),
        ) {
            let (mut budget, mut now) = (Budget::default(), Timestamp::UNIX_EPOCH);
            let mut times = Vec::new();
            for (namespace, purpose, minutes) in wishes {
                let (namespace, purpose) = (["a", "b", "c"][namespace], PURPOSES[purpose]);
                now = later(now, Duration::from_mins(minutes));
                if let Some(until) = budget.exhausted_until(limit, namespace, purpose, now) {
                    prop_assert!(now < until);
                    prop_assert_eq!(budget.exhausted_until(limit, namespace, purpose, until), None);
                } else {
                    budget = budget.with(namespace, purpose, now);
                    times.push(now);
                }
            }
            let limit = usize::try_from(limit).unwrap();
            prop_assert!(times.len() > limit && budget.orders.len() <= limit);
            prop_assert!(times.windows(limit + 1).all(|run| later(run[0], WINDOW) <= run[limit]));
        }
    }
}
