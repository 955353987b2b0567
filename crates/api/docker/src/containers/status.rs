//! The state of a container in words, such as `Up 5 minutes (healthy)`.

use jiff::Timestamp;
use pontoon_agent::HealthStatus;
use pontoon_engine::containers::RunPhase;

use super::view::ContainerView;

const MINUTE: i64 = 60;
const HOUR: i64 = 60 * MINUTE;
const DAY: i64 = 24 * HOUR;

/// Docker's name for the state.
pub(super) fn state(view: &ContainerView) -> &'static str {
    match view.run.phase {
        RunPhase::Created | RunPhase::Starting => "created",
        RunPhase::Running if view.is_paused => "paused",
        RunPhase::Running => "running",
        RunPhase::Restarting => "restarting",
        RunPhase::Exited => "exited",
    }
}

/// The state with its time.
pub(super) fn status(view: &ContainerView, now: Timestamp) -> String {
    let run = &view.run;
    let since = |time: Option<Timestamp>| {
        let seconds = time.map_or(0, |time| now.duration_since(time).as_secs());
        ago(seconds.max(0))
    };
    match run.phase {
        RunPhase::Created | RunPhase::Starting => "Created".to_owned(),
        RunPhase::Exited => format!("Exited ({}) {} ago", run.exit_code, since(run.finished_at)),
        RunPhase::Restarting => {
            format!("Restarting ({}) {} ago", run.exit_code, since(run.finished_at))
        }
        RunPhase::Running => {
            let up = format!("Up {}", since(run.started_at));
            match (view.is_paused, view.health.as_ref().map(|health| health.status)) {
                (true, _) => format!("{up} (Paused)"),
                (_, Some(HealthStatus::Starting)) => format!("{up} (health: starting)"),
                (_, Some(HealthStatus::Healthy)) => format!("{up} (healthy)"),
                (_, Some(HealthStatus::Unhealthy)) => format!("{up} (unhealthy)"),
                _ => up,
            }
        }
    }
}

/// A duration as Docker's clients show it.
fn ago(seconds: i64) -> String {
    let rounded_hours = (seconds + HOUR / 2) / HOUR;
    match seconds {
        0 => "Less than a second".to_owned(),
        1 => "1 second".to_owned(),
        2..MINUTE => format!("{seconds} seconds"),
        _ if seconds / MINUTE == 1 => "About a minute".to_owned(),
        _ if seconds < HOUR => format!("{} minutes", seconds / MINUTE),
        _ if rounded_hours == 1 => "About an hour".to_owned(),
        _ if rounded_hours < 48 => format!("{rounded_hours} hours"),
        _ if rounded_hours < 24 * 7 * 2 => format!("{} days", seconds / DAY),
        _ if rounded_hours < 24 * 30 * 2 => format!("{} weeks", seconds / DAY / 7),
        _ if rounded_hours < 24 * 365 * 2 => format!("{} months", seconds / DAY / 30),
        _ => format!("{} years", seconds / DAY / 365),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_those_of_docker() {
        for (seconds, text) in [
            (0, "Less than a second"),
            (59, "59 seconds"),
            (119, "About a minute"),
            (120, "2 minutes"),
            (3600, "About an hour"),
            (7200, "2 hours"),
            (3 * DAY, "3 days"),
            (21 * DAY, "3 weeks"),
            (90 * DAY, "3 months"),
            (800 * DAY, "2 years"),
        ] {
            assert_eq!(ago(seconds), text);
        }
    }
}
