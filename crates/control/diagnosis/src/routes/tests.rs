//! Runs the rule each minute on simulated traffic, as a leader does.

use std::ops::Range;

use super::*;

/// A linear congruential generator, so that a seed always gives the same traffic.
struct Random(u64);

impl Random {
    fn chance(&mut self, per_mille: u64) -> bool {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.0 >> 33) % 1_000 < per_mille
    }
}

/// The minutes of a route. Each phase is its length in minutes, the average number of requests per
/// ten minutes, and the percentage of errors.
fn traffic(seed: u64, phases: &[(usize, u64, u64)]) -> Vec<Responses> {
    let mut random = Random(seed);
    let mut minutes = Vec::new();
    for &(length, rate, percent) in phases {
        for _ in 0..length {
            let requests = (0..100).filter(|_| random.chance(rate)).count() as u64;
            let errors = (0..requests).filter(|_| random.chance(10 * percent)).count() as u64;
            minutes.push(Responses { successes: requests - errors, errors });
        }
    }
    minutes
}

/// The ranges of minutes in which the route counts as failing. `others` are the site's other
/// routes. A new leader takes over at each multiple of `term`.
fn alerts(route: &[Responses], others: &[Responses], term: usize) -> Vec<Range<usize>> {
    let mut alerts = Vec::<Range<usize>>::new();
    let mut known = None;
    for now in 0..route.len() {
        let first = (now + 1).saturating_sub(WINDOW_MINUTES as usize);
        let history = RouteHistory {
            path: "/checkout".to_owned(),
            first_minute: first as i64,
            minutes: route[first..=now].to_vec(),
            earlier_successes: route[..first].iter().map(|minute| minute.successes).sum(),
        };
        let site = (first..=now).map(|minute| {
            let mut all = route[minute];
            all.add(others.get(minute).copied().unwrap_or_default());
            (minute as i64, all)
        });

        let outages = PastOutages::of(site, now as i64);
        known = history.failure(known.filter(|_| now % term != 0), &outages).map(|it| it.since);
        match alerts.last_mut() {
            _ if known.is_none() => {}
            Some(last) if last.end == now => last.end += 1,
            _ => alerts.push(now..now + 1),
        }
    }
    alerts
}

/// The alerts of a route on a site whose other routes work, for each of 20 seeds.
fn on_working_site(phases: &[(usize, u64, u64)], term: usize) -> Vec<Vec<Range<usize>>> {
    let run = |seed| alerts(&traffic(seed, phases), &traffic(!seed, &[(400, 900, 0)]), term);
    (0..20).map(run).collect()
}

#[test]
fn a_broken_route_raises_one_alert_until_it_is_fixed() {
    // A busy route, a form on a page that works, and a route with one request per minute.
    for (rate, percent, delay, recovery) in [(200, 100, 2, 3), (300, 45, 5, 3), (10, 100, 25, 12)] {
        let phases = [(30, rate, 0), (200, rate, percent), (60, rate, 0)];
        for alerts in on_working_site(&phases, 47) {
            let [alert] = &alerts[..] else { panic!("{phases:?}: {alerts:?}") };
            assert!((32..=30 + delay).contains(&alert.start), "{phases:?}: {alert:?}");
            assert!((230..=230 + recovery).contains(&alert.end), "{phases:?}: {alert:?}");
        }
    }
}

#[test]
fn a_partial_recovery_does_not_flap() {
    let phases = [(10, 600, 0), (5, 600, 100), (200, 600, 22)];
    for alerts in on_working_site(&phases, usize::MAX) {
        assert_eq!((alerts.len(), alerts[0].end), (1, 215), "{alerts:?}");
    }
}

#[test]
fn an_alert_ends_after_half_an_hour_without_requests() {
    for alerts in on_working_site(&[(10, 200, 0), (10, 200, 100), (90, 0, 0)], 7) {
        assert_eq!((alerts.len(), alerts[0].end), (1, 50), "{alerts:?}");
    }
}

#[test]
fn harmless_traffic_raises_no_alert() {
    let blips = [(2, 900, 100), (5, 900, 0)].repeat(20);
    for (name, phases) in [
        ("a path that never worked", vec![(300, 900, 100)]),
        ("a few errors on a busy route", vec![(300, 900, 4)]),
        ("a few errors on a quiet route", vec![(300, 10, 3)]),
        ("a handful of requests", vec![(30, 50, 0), (8, 3, 100), (100, 0, 0)]),
        ("blips", [vec![(5, 900, 0)], blips].concat()),
    ] {
        assert!(on_working_site(&phases, 47).iter().all(Vec::is_empty), "{name}");
    }
}

#[test]
fn an_outage_of_the_whole_site_leaves_nothing_behind() {
    for (seed, length) in (0..20).zip([5, 20, 100].into_iter().cycle()) {
        let [route, others] = [50, 900]
            .map(|rate| traffic(seed, &[(9, rate, 0), (length, rate, 100), (40, rate, 0)]));
        let alerts = alerts(&route, &others, usize::MAX);
        assert!(alerts.iter().all(|alert| alert.end <= 9 + length), "{alerts:?}");
    }
}

#[test]
fn an_earlier_failure_outlasts_an_outage() {
    let route = traffic(1, &[(10, 200, 0), (100, 200, 100)]);
    let others = traffic(2, &[(20, 900, 0), (40, 900, 100), (50, 900, 0)]);
    let alerts = alerts(&route, &others, usize::MAX);
    assert_eq!((alerts.len(), alerts[0].end), (1, 110), "{alerts:?}");
}

#[test]
fn errors_during_maintenance_do_not_count() {
    let minutes = traffic(1, &[(10, 200, 0), (10, 200, 100)]);
    let history = RouteHistory { minutes, ..RouteHistory::default() };
    assert!(history.failure(None, &PastOutages::default()).is_some());

    let maintenance = PastOutages::default().with_downtime(&BTreeSet::from_iter(11..19));
    assert_eq!(history.failure(None, &maintenance), None);
}

#[test]
fn the_reported_rate_ignores_a_recovery_in_progress() {
    let minutes = traffic(1, &[(10, 200, 0), (5, 200, 100), (2, 200, 0)]);
    let history = RouteHistory { minutes, ..RouteHistory::default() };
    let failure = history.failure(None, &PastOutages::default()).unwrap();
    assert_eq!(failure.responses.percent(), 100);
}
