//! The type, timing and thresholds of a probe. Pure.

use std::time::Duration;

use k8s_openapi::api::core::v1::Probe;

const PORT_PAUSE_MIN: Duration = Duration::from_millis(10);

/// The type of a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum ProbeKind {
    Startup,
    Liveness,
    Readiness,
}

impl ProbeKind {
    /// The name in events.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Startup => "Startup",
            Self::Liveness => "Liveness",
            Self::Readiness => "Readiness",
        }
    }
}

/// The timing and thresholds of a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Timing {
    /// The delay before the first probe.
    pub delay: Duration,
    pub period: Duration,
    pub timeout: Duration,
    /// After how many successive successes the container counts as healthy.
    pub success_threshold: u32,
    /// After how many successive failures it counts as unhealthy.
    pub failure_threshold: u32,
}

impl Timing {
    /// The timing in a probe's spec, with Kubernetes' defaults.
    pub(crate) fn of(probe: &Probe) -> Self {
        // A value below `min` is invalid: the default applies.
        let number = |value: Option<i32>, min: u32, default: u32| {
            value.and_then(|n| u32::try_from(n).ok()).filter(|&n| n >= min).unwrap_or(default)
        };
        let seconds = |value, min, default| Duration::from_secs(number(value, min, default).into());
        Self {
            delay: seconds(probe.initial_delay_seconds, 0, 0),
            period: seconds(probe.period_seconds, 1, 10),
            timeout: seconds(probe.timeout_seconds, 1, 1),
            success_threshold: number(probe.success_threshold, 1, 1),
            failure_threshold: number(probe.failure_threshold, 1, 3),
        }
    }
}

/// The pause before the next connection to a port that has been closed for this long. It adds at
/// most a tenth to a program's start, whether that takes milliseconds or seconds.
pub(crate) fn port_pause(waited: Duration) -> Duration {
    (waited / 10).max(PORT_PAUSE_MIN)
}

/// When a probe runs. All times count from its first run.
///
/// Hardly any program listens in the moment in which it starts, so it would stay unready for a whole
/// period. Until a port has opened, it's also tried between the periods. Those runs only count if
/// they succeed, so thresholds, events and metrics see one failure per period.
pub(crate) struct Pace {
    period: Duration,
    awaits_port: bool,
    /// When the next regular run is due.
    due: Duration,
}

impl Pace {
    pub(crate) fn new(period: Duration, awaits_port: bool) -> Self {
        Self { period, awaits_port, due: Duration::ZERO }
    }

    /// Notes a run that has ended `now`, and returns whether it counts.
    pub(crate) fn record(&mut self, now: Duration, is_healthy: bool) -> bool {
        self.awaits_port &= !is_healthy;
        let counts = !self.awaits_port || now >= self.due;
        if counts {
            self.due = now + self.period;
        }
        counts
    }

    pub(crate) fn pause(&self, now: Duration) -> Duration {
        match self.awaits_port {
            true => port_pause(now).min(self.due.saturating_sub(now)),
            false => self.period,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PERIOD: Duration = Duration::from_secs(1);

    /// When the probe first succeeds, and how many failures have counted until then.
    fn first_success(pace: &mut Pace, opens_at: Duration) -> (Duration, u64) {
        let mut now = Duration::ZERO;
        let mut failures = 0;
        while now < opens_at {
            failures += u64::from(pace.record(now, false));
            now += pace.pause(now);
        }
        assert!(pace.record(now, true));
        (now, failures)
    }

    #[test]
    fn an_opened_port_is_noticed_soon_without_more_failures() {
        for opens_at in [3, 250, 2_500, 60_500].map(Duration::from_millis) {
            let (noticed, failures) = first_success(&mut Pace::new(PERIOD, true), opens_at);
            assert!(noticed - opens_at <= port_pause(opens_at).min(PERIOD), "{opens_at:?}");
            assert_eq!(failures, opens_at.as_secs() + 1, "{opens_at:?}");
        }
    }

    #[test]
    fn other_probes_and_later_failures_keep_their_period() {
        let opens_at = Duration::from_millis(3);
        assert_eq!(first_success(&mut Pace::new(PERIOD, false), opens_at), (PERIOD, 1));

        let mut pace = Pace::new(PERIOD, true);
        let (now, _) = first_success(&mut pace, opens_at);
        assert_eq!(pace.pause(now), PERIOD);
        assert!(pace.record(now + PERIOD, false));
        assert_eq!(pace.pause(now + PERIOD), PERIOD);
    }

    #[test]
    fn absent_and_invalid_values_have_kubernetes_defaults() {
        let seconds = Duration::from_secs;
        let expected = Timing {
            delay: seconds(0),
            period: seconds(10),
            timeout: seconds(1),
            success_threshold: 1,
            failure_threshold: 3,
        };
        assert_eq!(Timing::of(&Probe::default()), expected);
        let invalid =
            Probe { period_seconds: Some(0), timeout_seconds: Some(-1), ..Probe::default() };
        assert_eq!(Timing::of(&invalid), expected);
    }
}
