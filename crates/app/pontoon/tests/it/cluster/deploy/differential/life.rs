//! Takes a project through crashes, failing health checks, stops and reboots, and compares what
//! happens to its containers with what happened under Docker Compose on dockerd.
//!
//! `tests/probe/compose/README.md` describes the files. Each step ends when the expected outcome is
//! there. An event that comes later fails the next step, so nothing depends on timing.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::fs::{CWD, FileType, Mode, OFlags, mknodat};
use rustix::process::{Pid, Signal, kill_process};

use super::{Cluster, docker, fixture, read_recording, write_recording};
use crate::cluster::dockerd;
use crate::world::{WAIT_TIMEOUT, is_ready, wait_until};

/// How long nothing must change before dockerd's outcome is recorded.
const QUIET: Duration = Duration::from_secs(8);

pub(super) fn restart_policies_are_the_same(cluster: &Cluster) {
    Project::new(cluster, "policies").run();
}

pub(super) fn restarts_keep_the_same_files(cluster: &Cluster) {
    Project::new(cluster, "files").run();
}

pub(super) fn unhealthy_services_are_the_same(cluster: &Cluster) {
    Project::new(cluster, "health").run();
}

pub(super) fn stop_signals_are_the_same(cluster: &Cluster) {
    Project::new(cluster, "signals").run();
}

/// For each service, its events during a step and then the state of its replicas, such as
/// `TERM; start; running`.
type Outcome = BTreeMap<String, String>;

/// Reads steps with their outcomes.
fn parse(text: &str) -> Vec<(&str, Outcome)> {
    let mut steps: Vec<(&str, Outcome)> = Vec::new();
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if let Some(step) = line.strip_prefix("$ ") {
            steps.push((step, Outcome::new()));
        } else {
            let (services, outcome) = line.split_once(" = ").unwrap();
            let outcomes = services.split(' ').map(|name| (name.to_owned(), outcome.to_owned()));
            steps.last_mut().unwrap().1.extend(outcomes);
        }
    }
    steps
}

/// Docker's outcome with the deliberate differences, each of which must be in the reference.
fn with_differences(step: &str, mut outcome: Outcome, differences: Outcome) -> Outcome {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/reference/compose.md");
    let page = fs::read_to_string(page).unwrap();
    let (_, table) = page.split_once("## Differences from `docker compose up`").unwrap();
    let (table, _) = table.split_once("\n## ").unwrap();

    for (service, difference) in differences {
        let (ours, topic) = difference.split_once(" # ").unwrap();
        assert!(table.contains(&format!("\n| {topic} |")), "the reference has no row {topic:?}");
        let theirs = outcome.insert(service.clone(), ours.to_owned()).unwrap();
        assert_ne!(ours, theirs, "{step}: {service} doesn't differ from Docker");
    }
    outcome
}

/// A project in `tests/probe/compose`, on dockerd or on Pontoon.
struct Project<'c> {
    cluster: &'c Cluster,
    name: &'static str,
    services: Vec<String>,
    directory: PathBuf,
    /// What the services mount at `/life`.
    shared: PathBuf,
    /// The pipe to which the services write their events.
    events: File,
}

impl<'c> Project<'c> {
    fn new(cluster: &'c Cluster, name: &'static str) -> Self {
        let read = |file: &str| fs::read_to_string(fixture(file)).unwrap();
        let shared = cluster.write(&format!("{name}-pipes"), &[("life.sh", &read("life.sh"))]);
        let compose = read(&format!("{name}.yaml"));
        let variables = format!("LIFE={}", shared.display());
        let files =
            [("compose.yaml", &*compose), ("base.yaml", &read("base.yaml")), (".env", &variables)];
        let directory = cluster.write(name, &files);

        let names = compose.split("NAME: ").skip(1).filter_map(|it| it.split([',', '}']).next());
        let services = Vec::from_iter(names.map(str::to_owned));
        for pipe in services.iter().map(String::as_str).chain(["events"]) {
            mknodat(CWD, shared.join(pipe), FileType::Fifo, Mode::RWXU, 0).unwrap();
        }
        let events = open_pipe(&shared.join("events"), OFlags::RDWR).unwrap();
        Self { cluster, name, services, directory, shared, events }
    }

    fn is_on_dockerd(&self) -> bool {
        dockerd::is_used(&self.cluster.world)
    }

    fn run(&self) {
        let steps = fs::read_to_string(fixture(&format!("{}.steps", self.name))).unwrap();
        let steps = parse(&steps);
        if self.is_on_dockerd() {
            return self.record(steps.iter().map(|(step, _)| *step));
        }

        let recording = read_recording(self.name);
        let recorded = parse(&recording);
        let [ours, theirs] =
            [&steps, &recorded].map(|all| Vec::from_iter(all.iter().map(|it| it.0)));
        assert_eq!(ours, theirs, "the steps have changed: run tests/probe/record-docker");

        for (number, ((step, differences), (_, theirs))) in
            (1..).zip(steps.into_iter().zip(recorded))
        {
            let expected = with_differences(step, theirs, differences);
            let outcome = self.take_step(step, |seen| *seen == expected);
            assert_eq!(outcome, expected, "step {number} of {}: {step}", self.name);
        }
    }

    fn record<'s>(&self, steps: impl Iterator<Item = &'s str>) {
        let mut recording = String::new();
        for step in steps {
            let mut last = (Outcome::new(), Instant::now());
            let outcome = self.take_step(step, |seen| {
                if *seen != last.0 {
                    last = (seen.clone(), Instant::now());
                }
                last.1.elapsed() > QUIET
            });
            writeln!(recording, "\n$ {step}").unwrap();
            for (service, outcome) in outcome {
                writeln!(recording, "{service} = {outcome}").unwrap();
            }
        }
        write_recording(self.cluster, self.name, &recording);
    }

    /// Returns the first outcome of a step that is final, or the last one before the deadline.
    fn take_step(&self, step: &str, mut is_final: impl FnMut(&Outcome) -> bool) -> Outcome {
        let mut port = None;
        match step.splitn(3, ' ').collect::<Vec<_>>()[..] {
            ["tell", service, command] => self.tell(service, command),
            ["connect", number] => port = Some(number),
            ["restart-daemon"] => self.restart_daemon(),
            ["reboot"] => self.restart_machine("stop"),
            ["power-loss"] => self.restart_machine("kill"),
            _ => self.run_command(step),
        }

        let begun = Instant::now();
        let mut events = String::new();
        wait_until(step, || {
            let mut outcome = self.observe(&mut events)?;
            outcome.extend(port.map(|port| ("response".to_owned(), self.request(port))));
            (is_final(&outcome) || begun.elapsed() >= WAIT_TIMEOUT).then_some(outcome)
        })
    }

    fn run_command(&self, command: &str) {
        let name = self.name;
        let directory = self.directory.display();
        let (compose, pontoon) = match command {
            "up" => ("up --detach", format!("deploy --yes {directory}")),
            "down" => ("down --volumes", format!("stack rm {name}")),
            "restart" => (command, format!("restart --stack {name}")),
            "stop" | "start" => (command, format!("stack {command} {name}")),
            _ => panic!("unknown step {command:?}"),
        };
        if self.is_on_dockerd() {
            docker(self.cluster, &format!("compose --project-directory {directory} {compose}"));
        } else {
            self.cluster.root(&pontoon);
        }
    }

    fn tell(&self, target: &str, command: &str) {
        for service in self.services.iter().filter(|service| target == "all" || *service == target)
        {
            // Only a running service has its pipe open.
            match open_pipe(&self.shared.join(service), OFlags::WRONLY) {
                Some(mut pipe) => pipe.write_all(format!("{command}\n").as_bytes()).unwrap(),
                None => assert_eq!(target, "all", "it isn't running"),
            }
        }
    }

    fn request(&self, port: &str) -> String {
        let url = format!("http://localhost:{port}/");
        self.cluster.get("a", &url, &[]).replace('\n', "").trim().to_owned()
    }

    fn restart_daemon(&self) {
        let world = &self.cluster.world;
        if self.is_on_dockerd() {
            dockerd::stop(world);
            return dockerd::start(world);
        }
        let pid = world.daemon_pid("a");
        kill_process(Pid::from_raw(pid.try_into().unwrap()).unwrap(), Signal::TERM).unwrap();
        let process = PathBuf::from(format!("/proc/{pid}"));
        wait_until("the daemon has exited", || (!process.exists()).then_some(()));
        world.wait_for_nodes("a", 1);
    }

    /// Ends the machine with `stop` or `kill`, and starts it again.
    fn restart_machine(&self, end: &str) {
        let world = &self.cluster.world;
        if self.is_on_dockerd() && end == "stop" {
            dockerd::stop(world);
        }
        world.pontoon_on_host(&["machine", end, "a"]).expect_ok();
        world.start("a");
        if self.is_on_dockerd() { dockerd::start(world) } else { world.wait_for_nodes("a", 1) }
    }

    /// Appends the new events to those of the step, and returns the outcome so far.
    fn observe(&self, events: &mut String) -> Option<Outcome> {
        let mut states =
            if self.is_on_dockerd() { self.container_states() } else { self.pod_states()? };
        states.sort();
        // The pipe never ends, so this fails when it is empty.
        (&self.events).read_to_string(events).unwrap_err();

        let outcome = |service: &String| {
            let own =
                events.lines().filter_map(|line| line.strip_prefix(service)?.strip_prefix(' '));
            let replicas = states.iter().filter(|(name, _)| name == service);
            let state = Vec::from_iter(replicas.map(|(_, state)| state.as_str())).join(" and ");
            let state = if state.is_empty() { "stopped" } else { &state };
            (service.clone(), Vec::from_iter(own.chain([state])).join("; "))
        };
        Some(self.services.iter().map(outcome).collect())
    }

    /// The service and state of each container that dockerd runs, or will restart.
    fn container_states(&self) -> Vec<(String, String)> {
        let filter = format!("--filter label=com.docker.compose.project={}", self.name);
        let format = r#"'{{.Label "com.docker.compose.service"}} {{.State}} {{.Status}}'"#;
        let state = |line: &str| {
            let words = Vec::from_iter(line.split(' '));
            let state = if words.contains(&"(unhealthy)") { "unhealthy" } else { words[1] };
            (words[0].to_owned(), state.to_owned())
        };
        docker(self.cluster, &format!("ps {filter} --format {format}")).lines().map(state).collect()
    }

    /// The service and state of each replica that Pontoon runs, or will restart.
    fn pod_states(&self) -> Option<Vec<(String, String)>> {
        let pods = self.cluster.world.api_get("a", "/api/v1/namespaces/default/pods")?;
        let states = pods["items"].as_array()?.iter().filter_map(|pod| {
            let name = pod["metadata"]["annotations"]["pontoon.io/docker-name"].as_str()?;
            let service = name.strip_prefix(self.name)?.strip_prefix('_')?;
            let status = &pod["status"];
            let state = match status["phase"].as_str()? {
                "Succeeded" | "Failed" => return None,
                _ if status["containerStatuses"][0]["state"]["running"].is_null() => "restarting",
                _ if is_ready(pod) => "running",
                _ => "unhealthy",
            };
            Some((service.to_owned(), state.to_owned()))
        });
        Some(states.collect())
    }
}

fn open_pipe(path: &Path, access: OFlags) -> Option<File> {
    let flags = access | OFlags::NONBLOCK | OFlags::CLOEXEC;
    rustix::fs::open(path, flags, Mode::empty()).ok().map(File::from)
}
