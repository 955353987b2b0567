//! Docker's health checks: a command that runs periodically in the container, and the health status
//! that results from its exit codes.

use std::pin::pin;
use std::time::Duration;

use jiff::Timestamp;
use pontoon_container::ExecSpec;
use pontoon_model::docker::Healthcheck;
use serde::Serialize;
use tokio::time::{sleep, timeout};

use super::action::ProbeTarget;
use crate::pod::state::after;
use crate::runtime::ExecResult;

const INTERVAL: Duration = Duration::from_secs(30);
const TIMEOUT: Duration = Duration::from_secs(30);
const START_INTERVAL: Duration = Duration::from_secs(5);
const RETRIES: u32 = 3;
/// The shortest pause between two checks. An image can have any interval, and most of the work of a
/// check is the node's.
const SHORTEST_PAUSE: Duration = Duration::from_millis(100);
/// The results that are kept, and how much of their output.
const MAX_RESULTS: usize = 5;
const MAX_OUTPUT_BYTES: usize = 4096;
/// The exit code of a check that did not complete.
const NOT_FINISHED: i32 = -1;

/// The health status of a container.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum HealthStatus {
    /// No check has succeeded yet.
    #[default]
    Starting,
    Healthy,
    Unhealthy,
}

impl HealthStatus {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Healthy => "healthy",
            Self::Unhealthy => "unhealthy",
        }
    }
}

/// The health of a container, as in Docker's API.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct ContainerHealth {
    pub status: HealthStatus,
    /// How many checks have failed since the last success.
    pub failing_streak: u32,
    /// The last results, oldest first.
    pub log: Vec<HealthResult>,
}

/// The result of one health check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct HealthResult {
    pub start: Timestamp,
    pub end: Timestamp,
    /// 0 is healthy. It is -1 if the command took too long or could not be run.
    pub exit_code: i32,
    pub output: String,
}

/// The health check of a container.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct HealthCommand {
    pub argv: Vec<String>,
    interval: Duration,
    timeout: Duration,
    /// How long after the start failures do not count.
    start_period: Duration,
    /// The interval until the first success in this period.
    start_interval: Duration,
    /// After how many successive failures the container is unhealthy.
    retries: u32,
}

impl HealthCommand {
    /// Merges the health check in a container's settings with the image's, which has the defaults.
    /// `shell` is the image's `SHELL`. `None` if the container is not checked.
    pub(crate) fn new(
        own: Option<&Healthcheck>,
        of_image: Option<&Healthcheck>,
        shell: &[String],
    ) -> Option<Self> {
        let (own, of_image) =
            (own.cloned().unwrap_or_default(), of_image.cloned().unwrap_or_default());
        let test = if own.test.is_empty() { of_image.test } else { own.test };
        let (kind, command) = test.split_first()?;
        let default_shell = ["/bin/sh", "-c"].map(str::to_owned);
        let argv = match kind.as_str() {
            "CMD" => command.to_vec(),
            "CMD-SHELL" if shell.is_empty() => [&default_shell, command].concat(),
            "CMD-SHELL" => [shell, command].concat(),
            _ => return None,
        };
        if argv.is_empty() {
            return None;
        }
        let time = |own: i64, of_image: i64, default| {
            let nanoseconds = if own == 0 { of_image } else { own };
            let set = u64::try_from(nanoseconds).ok().filter(|nanoseconds| *nanoseconds > 0);
            set.map_or(default, Duration::from_nanos)
        };
        let retries = if own.retries == 0 { of_image.retries } else { own.retries };
        let retries = u32::try_from(retries).ok().filter(|retries| *retries > 0);
        Some(Self {
            argv,
            interval: time(own.interval, of_image.interval, INTERVAL),
            timeout: time(own.timeout, of_image.timeout, TIMEOUT),
            start_period: time(own.start_period, of_image.start_period, Duration::ZERO),
            start_interval: time(own.start_interval, of_image.start_interval, START_INTERVAL),
            retries: retries.unwrap_or(RETRIES),
        })
    }

    /// Runs the command in the container. Returns its exit code and its output.
    async fn run(&self, target: &ProbeTarget) -> (i32, String) {
        let ProbeTarget { sandbox, container_id, .. } = target;
        let command = ExecSpec { argv: self.argv.clone(), ..ExecSpec::default() };
        match timeout(self.timeout, sandbox.run(container_id, command)).await {
            Ok(Ok(ExecResult { code, output })) => (code, shortened(output)),
            Ok(Err(error)) => (NOT_FINISHED, error.to_string()),
            Err(_) => (NOT_FINISHED, format!("Health check exceeded timeout ({:?})", self.timeout)),
        }
    }
}

/// Truncates the output to the length that is stored.
fn shortened(mut output: String) -> String {
    if output.len() > MAX_OUTPUT_BYTES {
        output.truncate(output.floor_char_boundary(MAX_OUTPUT_BYTES));
        output.push_str("...");
    }
    output
}

/// Checks a running container.
pub(crate) struct HealthWatch {
    pub command: HealthCommand,
    /// When the container was started.
    pub started_at: Timestamp,
    /// What is known so far.
    pub health: ContainerHealth,
}

impl HealthWatch {
    /// Runs until it is dropped, and reports the health after each check. `now` is the clock.
    pub(crate) async fn run(
        mut self,
        target: ProbeTarget,
        now: impl Fn() -> Timestamp,
        report: impl Fn(ContainerHealth),
    ) {
        loop {
            sleep(self.pause(now())).await;
            // In a paused container, as after `docker pause`, the command could not run.
            if target.sandbox.is_frozen(&target.container_id) {
                continue;
            }
            let start = now();
            let result = target.unless_paused(pin!(self.command.run(&target))).await;
            let Some((exit_code, output)) = result else { continue };
            self.add(HealthResult { start, end: now(), exit_code, output });
            report(self.health.clone());
        }
    }

    /// Whether the container may still be starting at this time, so that failures do not count.
    fn is_starting(&self, at: Timestamp) -> bool {
        self.health.status == HealthStatus::Starting
            && at < after(self.started_at, self.command.start_period)
    }

    /// The pause before the next check.
    fn pause(&self, now: Timestamp) -> Duration {
        let command = &self.command;
        let pause = if self.is_starting(now) { command.start_interval } else { command.interval };
        pause.max(SHORTEST_PAUSE)
    }

    fn add(&mut self, result: HealthResult) {
        if result.exit_code == 0 {
            self.health.failing_streak = 0;
            self.health.status = HealthStatus::Healthy;
        } else if !self.is_starting(result.start) {
            self.health.failing_streak = self.health.failing_streak.saturating_add(1);
            if self.health.failing_streak >= self.command.retries {
                self.health.status = HealthStatus::Unhealthy;
            }
        }
        self.health.log.push(result);
        let excess = self.health.log.len().saturating_sub(MAX_RESULTS);
        self.health.log.drain(..excess);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn command(own: Value, of_image: Value, shell: &[&str]) -> Option<HealthCommand> {
        let [own, of_image] =
            [own, of_image].map(|check| serde_json::from_value::<Healthcheck>(check).unwrap());
        let shell: Vec<String> = shell.iter().map(|word| (*word).to_owned()).collect();
        HealthCommand::new(Some(&own), Some(&of_image), &shell)
    }

    #[test]
    fn a_container_has_the_check_of_its_image_unless_it_has_its_own() {
        let image = json!({"Test": ["CMD-SHELL", "check it"], "Interval": 7_000_000_000_i64,
                           "Retries": 2});
        let inherited = command(json!({"Timeout": 1_000_000}), image.clone(), &[]).unwrap();
        assert_eq!(inherited.argv, ["/bin/sh", "-c", "check it"]);
        let times = (inherited.interval, inherited.timeout, inherited.start_period);
        assert_eq!(times, (Duration::from_secs(7), Duration::from_millis(1), Duration::ZERO));
        assert_eq!(inherited.retries, 2);
        let own = command(json!({"Test": ["CMD", "a", "b"]}), image.clone(), &[]).unwrap();
        assert_eq!((own.argv, own.timeout), (vec!["a".to_owned(), "b".to_owned()], TIMEOUT));
        let other_shell = command(json!({}), image.clone(), &["bash", "-lc"]).unwrap();
        assert_eq!(other_shell.argv, ["bash", "-lc", "check it"]);
        for none in [json!(["NONE"]), json!(["CMD"]), json!(["nonsense", "x"])] {
            assert_eq!(command(json!({"Test": none}), image.clone(), &[]), None);
        }
        assert_eq!(HealthCommand::new(None, None, &[]), None);
    }

    #[test]
    fn failures_count_after_the_start_period_or_the_first_success() {
        let check = json!({"Test": ["CMD", "x"], "StartPeriod": 60_000_000_000_i64, "Retries": 2});
        let at = |second: i64| Timestamp::from_second(second).unwrap();
        // The state after checks at these seconds with these exit codes.
        let states = |results: &[(i64, i32)]| {
            let mut watch = HealthWatch {
                command: command(check.clone(), json!({}), &[]).unwrap(),
                started_at: at(0),
                health: ContainerHealth::default(),
            };
            let add = |(second, exit_code): &(i64, i32)| {
                let (time, output) = (at(*second), String::new());
                watch.add(HealthResult { start: time, end: time, exit_code: *exit_code, output });
                watch.health.status.name()
            };
            results.iter().map(add).collect::<Vec<_>>()
        };
        assert_eq!(
            states(&[(5, 1), (10, 1), (15, 1), (60, 1), (90, 1)]),
            ["starting", "starting", "starting", "starting", "unhealthy"]
        );
        assert_eq!(
            states(&[(5, 0), (10, 1), (15, 1), (20, 0)]),
            ["healthy", "healthy", "unhealthy", "healthy"]
        );
        let restless = command(json!({"Test": ["CMD", "x"], "Interval": 1}), json!({}), &[]);
        let watch = HealthWatch {
            command: restless.unwrap(),
            started_at: at(0),
            health: ContainerHealth::default(),
        };
        assert_eq!(watch.pause(at(0)), SHORTEST_PAUSE);
    }

    #[test]
    fn long_output_is_cut_at_a_character() {
        let long = "ä".repeat(MAX_OUTPUT_BYTES);
        let short = shortened(format!("x{long}"));
        assert_eq!(short.len(), MAX_OUTPUT_BYTES - 1 + 3);
        assert_eq!(shortened("ok".to_owned()), "ok");
    }
}
