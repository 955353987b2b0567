//! The life of a container, compared with that under dockerd: after each command its events, its
//! state, and what the host has of it.

// Differences from dockerd 26.1 that the JSON list doesn't have: `docker cp` emits no `mount` or
// `unmount`, a task's volumes emit no `create`, a task that its service stops gets one `kill` even
// if it needs `SIGKILL` later, and `docker stop --timeout 0` reports the stop signal but only sends
// `SIGKILL`.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use serde_json::Value;

use super::{DEADLINE, Engine, View, differences, probe_file, record};
use crate::world::{text, wait_until};

/// The command that prints the engine's root directory.
pub(super) const ROOT: &str = "info --format {{.DockerRootDir}}";
const RECORD: &str = "docker-life.txt";
/// How long nothing must change before dockerd's answers are recorded.
const QUIET: Duration = Duration::from_secs(2);
/// The attributes of events whose values differ from run to run.
const VARYING: [&str; 3] = ["execDuration", "execID", "reclaimed"];
const ID_LENGTH: usize = 64;

pub(super) fn containers_live_as_under_dockerd(engine: &Engine) {
    let (recorded, mut since) = (record::read(RECORD), Timestamp::now());
    let (root, mut views) = (engine.output(ROOT), Vec::new());
    for (line, theirs) in &recorded {
        let code = engine.step(line);
        // Programs go on after a command, and so do removals. The comparison reports the rest.
        let has_caught_up = |ours: &View| {
            count_events(ours) >= count_events(theirs)
                && theirs.differing(ours).all(|name| name == "events")
        };
        let begun = Instant::now();
        views.push(wait_until(line, || {
            let until = Timestamp::now();
            let ours = engine.life(&root, code, since, until);
            (has_caught_up(&ours) || begun.elapsed() > DEADLINE / 4).then(|| {
                since = until;
                ours
            })
        }));
    }
    differences::assert_only_known(&recorded, &views, "docker-life-differences.json", "docker.md");
}

pub(super) fn lives_are_recorded(engine: &Engine) {
    let steps = fs::read_to_string(probe_file("docker-steps.txt")).unwrap();
    let (mut cases, mut since) = (Vec::new(), Timestamp::now());
    let root = engine.output(ROOT);
    for line in steps.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let code = engine.step(line);
        let (mut last, mut changed) = (View::default(), Instant::now());
        since = wait_until(line, || {
            let until = Timestamp::now();
            let view = engine.life(&root, code, since, until);
            if view != last {
                (last, changed) = (view, Instant::now());
            }
            (changed.elapsed() > QUIET).then_some(until)
        });
        cases.push((line.to_owned(), last));
    }

    let version = engine.output("version --format {{.Server.Version}}");
    let comment = format!("The lives of containers under dockerd {version}, by record-docker.");
    record::write(RECORD, &comment, &cases);
}

impl Engine {
    /// Runs a line of `docker-steps.txt`, and returns the client's exit code.
    fn step(&self, line: &str) -> i32 {
        self.docker(&line.replace("$DIR", self.sources.to_str().unwrap())).code.unwrap()
    }

    /// The facts after a command with this exit code.
    fn life(&self, root: &str, code: i32, since: Timestamp, until: Timestamp) -> View {
        let mut facts = vec![format!("exit = {code}")];
        let events: Vec<String> = self.events(since, until).iter().map(describe).collect();
        facts.extend(in_fixed_order(events).map(|events| format!("events = {events}")));

        let count = |name: &str, is_counted: fn(&Path) -> bool| {
            let entries = fs::read_dir(Path::new(root).join(name)).into_iter().flatten().flatten();
            entries.filter(|entry| is_counted(&entry.path())).count()
        };
        facts.push(format!("volumes = {}", count("volumes", |path| path.join("_data").is_dir())));
        facts.push(format!("logs = {}", count("containers", has_log)));

        let inspected = serde_json::from_str(&self.docker("container inspect life").out);
        let inspected: Value = inspected.unwrap_or_default();
        facts.extend(inspected.get(0).map(|life| self.host_facts(life)).unwrap_or_default());
        View::parse(&without_ids(&facts.join("\n").replace(root, "$ROOT")))
    }

    /// The events of this node in a period.
    pub(super) fn events(&self, since: Timestamp, until: Timestamp) -> Vec<Value> {
        let period = format!("--since {since} --until {until}");
        let events = self.output(&format!("events {period} --format '{{{{json .}}}}'"));
        events.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    /// What the host has of a container, from the answer of `docker inspect`.
    pub(super) fn host_facts(&self, container: &Value) -> Vec<String> {
        let (id, state) = (text(&container["Id"]), &container["State"]);
        let mut facts = vec![format!("state = {}", text(&state["Status"]))];
        if state["Running"] == false {
            facts.push(format!("code = {}", state["ExitCode"]));
        }
        for mount in container["Mounts"].as_array().into_iter().flatten() {
            let source = text(&mount["Source"]);
            facts.push(format!("mount = {source} {}", Path::new(&source).is_dir()));
        }

        let log = text(&container["LogPath"]);
        facts.push(format!("LogPath = {}", log.replace(&id, "$OWN")));
        for (number, line) in fs::read_to_string(log).unwrap_or_default().lines().enumerate() {
            // The last line may be incomplete.
            let mut entry: Value = serde_json::from_str(line).unwrap_or_default();
            let time = entry["time"].as_str().unwrap_or_default();
            entry["time"] = time.parse::<Timestamp>().is_ok().into();
            entry.sort_all_objects();
            facts.push(format!("log {number} = {entry}"));
        }

        if state["Running"] == true {
            let read = |file: &str| {
                self.world.run_inside("a", &["cat", &format!("/proc/{}/{file}", state["Pid"])]).out
            };
            let has_id = read("cgroup").lines().any(|line| line.ends_with(&format!("/{id}")));
            facts.push(format!("cgroup has ID = {has_id}"));
            let mounts = read("mountinfo");
            for (field, name) in [
                ("HostnamePath", "hostname"),
                ("HostsPath", "hosts"),
                ("ResolvConfPath", "resolv.conf"),
            ] {
                let is_mounted = mounts.contains(&format!("/containers/{id}/{name} /etc/{name} "));
                let path = text(&container[field]).replace(&id, "$OWN");
                facts.push(format!("{field} = {path} {is_mounted}"));
            }
        }
        facts
    }
}

/// The number of events, without those that repeat the one before.
fn count_events(view: &View) -> usize {
    let mut events: Vec<&str> =
        view.get("events").into_iter().flat_map(|all| all.split("; ")).collect();
    events.dedup();
    events.len()
}

/// Whether the directory of a container has its log.
fn has_log(directory: &Path) -> bool {
    let id = directory.file_name().unwrap_or_default().display();
    directory.join(format!("{id}-json.log")).is_file()
}

/// An event in one line.
fn describe(event: &Value) -> String {
    let mut words = vec![text(&event["Type"]), text(&event["Action"])];
    words.extend((event["Type"] == "volume").then(|| text(&event["Actor"]["ID"])));
    let attributes = event["Actor"]["Attributes"].as_object().into_iter().flatten();
    let mut attributes: Vec<String> = attributes
        .filter(|(name, _)| *name != "image")
        .map(|(name, value)| match VARYING.contains(&name.as_str()) {
            true => name.clone(),
            false => format!("{name}:{}", text(value)),
        })
        .collect();
    attributes.sort();
    [words, attributes].concat().join(" ")
}

/// Joins events; `None` without any. dockerd takes a container's networks in any order, and its
/// `stop` nearly always comes before `die`.
fn in_fixed_order(mut events: Vec<String>) -> Option<String> {
    let action = |event: &String| event.split(' ').take(2).collect::<Vec<_>>().join(" ");
    for same in events.chunk_by_mut(|a, b| a.starts_with("network") && action(a) == action(b)) {
        same.sort();
    }
    for at in 1..events.len() {
        if action(&events[at - 1]) == "container die" && action(&events[at]) == "container stop" {
            events.swap(at - 1, at);
        }
    }
    (!events.is_empty()).then(|| events.join("; "))
}

/// Replaces the IDs that the engine has chosen.
fn without_ids(text: &str) -> String {
    let ids = text.split(|c: char| !c.is_ascii_hexdigit()).filter(|word| word.len() == ID_LENGTH);
    ids.fold(text.to_owned(), |text, id| text.replace(id, "$ID"))
}
