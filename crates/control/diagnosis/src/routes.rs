//! Finds the routes that used to work and now keep returning server errors.
//!
//! The rule replays the last hour of a route's requests, so a new leader reaches the same result.
//! A failure only ends at a far lower error rate than it begins at, so it doesn't flap.
//! Client errors, such as
//! 404s, count neither for nor against a route.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

/// How much of a route's history the rule needs.
pub const WINDOW_MINUTES: u32 = 60;
/// A failure needs this many errors, in this many bad minutes. Any blip can touch two minutes.
const ERRORS_MIN: u64 = 10;
const BAD_MINUTES_MIN: u32 = 3;
/// The share of errors in a bad minute. A page and its form often share a path, so a form that
/// always fails makes up less than half of the route's requests.
const BAD_PERCENT: u64 = 25;
/// A route has worked if it has had this many successful responses.
const SUCCESSES_MIN: u64 = 3;
/// The highest share of errors in a good minute.
const GOOD_PERCENT: u64 = 5;
/// A failure ends after any of these: so many good minutes in a row, with so many successes.
const RECOVERIES: [(u32, u64); 3] = [(2, 20), (10, 1), (30, 0)];
/// The share of errors at which a whole site is down.
const OUTAGE_PERCENT: u64 = 90;
/// An outage is over if the site has had no request for this long.
const OUTAGE_QUIET_MINUTES: i64 = 5;

/// The responses of a minute, or of several.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Responses {
    pub successes: u64,
    /// Those with a 5xx status.
    pub errors: u64,
}

impl Responses {
    pub fn add(&mut self, other: Self) {
        self.successes = self.successes.saturating_add(other.successes);
        self.errors = self.errors.saturating_add(other.errors);
    }

    /// The share of errors, rounded down. 0 without responses.
    pub fn percent(self) -> u64 {
        let all = self.errors.saturating_add(self.successes);
        self.errors.saturating_mul(100).checked_div(all).unwrap_or(0)
    }
}

/// The recent responses of a route. Minutes are counted from 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RouteHistory {
    /// A pattern, such as `/orders/:id`. Visitors choose this text.
    pub path: String,
    pub first_minute: i64,
    /// Oldest first. The last minute is still in progress.
    pub minutes: Vec<Responses>,
    /// The successes in the week before the first minute.
    pub earlier_successes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailingRoute {
    pub path: String,
    /// The start of the first bad minute, in seconds since 1970.
    pub since: i64,
    /// Whether the minute before is known to have had successes and no errors.
    pub follows_clean_minute: bool,
    /// The responses since then, without the good minutes or those before the window.
    pub responses: Responses,
}

/// The minutes in which a whole site was down. Those errors had their own alert, or came from
/// maintenance mode, and say nothing about any one route.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PastOutages(BTreeSet<i64>);

impl PastOutages {
    /// `site` has the responses of all routes by minute, oldest first. `now` is the current minute.
    /// An outage that goes on is left out, since one broken route may get all of a site's requests.
    pub fn of(site: impl IntoIterator<Item = (i64, Responses)>, now: i64) -> Self {
        let busy = Vec::from_iter(site.into_iter().filter(|(_, it)| *it != Responses::default()));
        let is_down = |(_, responses): &(i64, Responses)| responses.percent() >= OUTAGE_PERCENT;
        let newest = busy.last().map(|(minute, _)| *minute);

        let mut minutes = BTreeSet::new();
        for run in busy.chunk_by(|a, b| is_down(a) == is_down(b)) {
            let (Some(first), Some(last)) = (run.first(), run.last()) else { continue };
            let errors = run.iter().fold(0_u64, |sum, (_, it)| sum.saturating_add(it.errors));
            let is_over = Some(last.0) != newest || now - last.0 > OUTAGE_QUIET_MINUTES;
            if is_down(first) && errors >= ERRORS_MIN && is_over {
                // An outage begins and ends in the middle of a minute.
                minutes.extend(first.0 - 1..=last.0 + 1);
            }
        }
        Self(minutes)
    }

    /// Adds the minutes in which the proxy is known to have had no app to send requests to.
    #[must_use]
    pub fn with_downtime(mut self, minutes: &BTreeSet<i64>) -> Self {
        self.0.extend(minutes.iter().flat_map(|minute| minute - 1..=minute + 1));
        self
    }

    fn contains(&self, minute: i64) -> bool {
        self.0.contains(&minute)
    }
}

/// The time from a bad minute until the route recovers.
#[derive(Default)]
struct Episode {
    first_minute: i64,
    responses: Responses,
    /// Without the good minutes, so that the reported rate doesn't sink while the route recovers.
    reported: Responses,
    bad_minutes: u32,
    is_failure: bool,
    /// The good minutes in a row at its end, and their successes.
    good_minutes: u32,
    good_successes: u64,
}

impl Episode {
    fn add(&mut self, minute: Responses, is_complete: bool) {
        self.responses.add(minute);
        self.bad_minutes += u32::from(minute.percent() >= BAD_PERCENT);
        if minute.percent() > GOOD_PERCENT {
            self.reported.add(minute);
            (self.good_minutes, self.good_successes) = (0, 0);
        } else if is_complete {
            self.good_minutes += 1;
            self.good_successes = self.good_successes.saturating_add(minute.successes);
        }

        self.is_failure |= self.responses.errors >= ERRORS_MIN
            && self.bad_minutes >= BAD_MINUTES_MIN
            && self.responses.percent() >= BAD_PERCENT;
    }

    fn is_over(&self) -> bool {
        let has_recovered = RECOVERIES.iter().any(|(minutes, successes)| {
            self.good_minutes >= *minutes && self.good_successes >= *successes
        });
        has_recovered || (!self.is_failure && self.responses.percent() < BAD_PERCENT)
    }
}

impl RouteHistory {
    /// `known_since` is from the last result, if the route was failing then. It keeps a failure
    /// going after its beginning has left the window.
    pub fn failure(&self, known_since: Option<i64>, outages: &PastOutages) -> Option<FailingRoute> {
        let known = known_since.map(|since| since.div_euclid(60));
        let known = known.filter(|minute| !outages.contains(self.first_minute.max(*minute)));
        let mut episode = known.map(|first_minute| Episode {
            first_minute,
            is_failure: true,
            ..Episode::default()
        });
        let mut successes = self.earlier_successes;

        for (position, (minute, responses)) in (self.first_minute..).zip(&self.minutes).enumerate()
        {
            successes = successes.saturating_add(responses.successes);
            let has_worked = successes >= SUCCESSES_MIN;
            if outages.contains(minute) || Some(minute) < known {
                continue;
            }
            if episode.is_none() && has_worked && responses.percent() >= BAD_PERCENT {
                episode = Some(Episode { first_minute: minute, ..Episode::default() });
            }
            if let Some(episode) = &mut episode {
                episode.add(*responses, position + 1 < self.minutes.len());
            }
            episode = episode.filter(|episode| !episode.is_over());
        }

        episode.filter(|episode| episode.is_failure).map(|episode| FailingRoute {
            path: self.path.clone(),
            since: episode.first_minute * 60,
            follows_clean_minute: self.is_clean(episode.first_minute - 1),
            responses: episode.reported,
        })
    }

    fn is_clean(&self, minute: i64) -> bool {
        let position = usize::try_from(minute - self.first_minute).ok();
        let responses = position.and_then(|position| self.minutes.get(position));
        responses.is_some_and(|responses| responses.errors == 0 && responses.successes > 0)
    }
}
