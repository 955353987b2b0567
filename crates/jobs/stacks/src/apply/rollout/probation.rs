//! How long new tasks must keep running: some programs exit soon after their start. Each task has
//! its own time, which passes while the rollout waits for other things. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use pontoon_docker_types::app::AppService;
use pontoon_services::tasks::TaskState;
use tokio::time::Instant;

const FULL_TIME: Duration = Duration::from_secs(3);
/// Also the time in which the controllers and nodes follow a change that starts no task.
const LEAST_TIME: Duration = Duration::from_millis(800);

/// Docker's defaults for a health check.
const HEALTH_INTERVAL: Duration = Duration::from_secs(30);
const HEALTH_RETRIES: u32 = 3;
/// Many health checks with short intervals fail for a while, and have no `start_period`.
const HEALTH_LIMIT_MIN: Duration = Duration::from_secs(30);

/// How long after its start a task that hasn't passed its health check is clearly unhealthy. `None`
/// if the service doesn't state a health check.
pub(super) fn health_limit(service: &AppService) -> Option<Duration> {
    let check = service.container.config.healthcheck.as_ref()?;
    let duration = |nanos: i64| Duration::from_nanos(nanos.try_into().unwrap_or(0));
    let interval = if check.interval > 0 { duration(check.interval) } else { HEALTH_INTERVAL };
    let retries = u32::try_from(check.retries).unwrap_or(u32::MAX);
    let retries = if retries > 0 { retries } else { HEALTH_RETRIES };

    let checks = interval.saturating_mul(retries.saturating_add(1));
    let limit = duration(check.start_period).saturating_add(checks).max(HEALTH_LIMIT_MIN);
    service.has_health_check().then_some(limit)
}

/// A time that passes once for each task.
struct Period {
    length: Duration,
    /// By the IDs of the tasks.
    ends: BTreeMap<String, Instant>,
}

impl Period {
    fn end(&mut self, task: &str, now: Instant) -> Instant {
        *self.ends.entry(task.to_owned()).or_insert(now + self.length)
    }
}

/// The probation of one service's tasks.
pub(super) struct Probation {
    from_start: Period,
    from_readiness: Period,
    earliest_end: Instant,
}

impl Probation {
    pub(super) fn of_new_service(now: Instant) -> Self {
        let period = || Period { length: FULL_TIME, ends: BTreeMap::new() };
        Self { from_start: period(), from_readiness: period(), earliest_end: now }
    }

    /// The cluster itself watches the ready tasks of an update for the time of its `monitor`. The
    /// `earlier` tasks have passed their probation.
    pub(super) fn of_update(
        monitor: Option<Duration>,
        earlier: impl Iterator<Item = String>,
        now: Instant,
    ) -> Self {
        let ends = BTreeMap::from_iter(earlier.map(|id| (id, now)));
        let length = monitor.unwrap_or(FULL_TIME).min(FULL_TIME);
        Self {
            from_start: Period { length, ends: ends.clone() },
            from_readiness: Period { length: LEAST_TIME, ends },
            earliest_end: now,
        }
    }

    pub(super) fn note_change(&mut self, now: Instant) {
        self.earliest_end = now + LEAST_TIME;
    }

    /// When it is over, if these tasks stay as they are.
    pub(super) fn end<'t>(
        &mut self,
        tasks: impl IntoIterator<Item = (&'t str, TaskState)>,
        now: Instant,
    ) -> Instant {
        let ends = tasks.into_iter().map(|(id, state)| match state {
            TaskState::Starting => self.from_start.end(id, now),
            TaskState::Running => {
                self.from_start.end(id, now).max(self.from_readiness.end(id, now))
            }
            _ => now,
        });
        ends.fold(self.earliest_end, Instant::max)
    }
}

#[cfg(test)]
mod tests {
    use super::TaskState::{Running, Starting};
    use super::*;

    #[test]
    fn each_new_task_has_its_own_time_once() {
        let start = Instant::now();
        let later = start + Duration::from_secs(2);
        let mut probation = Probation::of_update(None, std::iter::once("old".to_owned()), start);

        assert_eq!(probation.end([("old", Running)], start), start);
        probation.note_change(start);
        assert_eq!(probation.end([("old", Running)], start), start + LEAST_TIME);

        assert_eq!(probation.end([("new", Starting)], start), start + FULL_TIME);
        assert_eq!(probation.end([("new", Running)], later), start + FULL_TIME);
        assert_eq!(probation.end([("restarted", Running)], later), later + FULL_TIME);
    }

    #[test]
    fn a_task_is_unhealthy_after_its_start_period_and_retries() {
        let mut service = AppService::default();
        assert_eq!(health_limit(&service), None);

        for (test, start_period, interval, retries, expected) in [
            ("CMD", 0, 0, 0, Some(120)),
            ("CMD", 0, 1, 2, Some(30)),
            ("CMD", 600, 10, 5, Some(660)),
            ("NONE", 0, 1, 2, None),
        ] {
            let check = service.container.config.healthcheck.get_or_insert_default();
            check.test = vec![test.to_owned()];
            check.start_period = start_period * 1_000_000_000;
            check.interval = interval * 1_000_000_000;
            check.retries = retries;
            assert_eq!(health_limit(&service), expected.map(Duration::from_secs));
        }
    }

    #[test]
    fn a_slow_start_does_not_use_up_the_time() {
        let start = Instant::now();
        let ready = start + 2 * FULL_TIME;
        for (mut probation, left) in [
            (Probation::of_new_service(start), FULL_TIME),
            (Probation::of_update(None, std::iter::empty(), start), LEAST_TIME),
        ] {
            probation.end([("slow", Starting)], start);
            assert_eq!(probation.end([("slow", Running)], ready), ready + left);
        }
    }
}
