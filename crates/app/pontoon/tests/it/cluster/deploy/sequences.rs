//! Random sequences of what the users of a stack do. After each step, the plan has foretold what has
//! changed, no row, variable or domain is lost, and the neighbour is untouched.
//!
//! `PONTOON_DEPLOY_SEEDS=1..20` runs other sequences than the one of CI.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use pontoon_model::names::{
    ANNOTATION_DOCKER_UPDATED, ANNOTATION_REVISION, ANNOTATION_UPDATE_STATUS,
};
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use super::{Cluster, NODES, QUICK, set_up};
use crate::cluster::kubectl::split_words;
use crate::harness::tests;
use crate::world::{CommandOutput, is_ready, text, wait_until};

tests![plans_hold_and_nothing_is_lost];

#[derive(Clone, Copy, Debug)]
enum Step {
    Deploy,
    Set,
    Domain,
    Rollback,
    FailingVersion,
    LostLeader,
}

/// Each sequence has all of these, and a few of them again.
const STEPS: [Step; 6] =
    [Step::Deploy, Step::Set, Step::Domain, Step::Rollback, Step::FailingVersion, Step::LostLeader];
const REPEATED_STEPS: usize = 3;
/// The annotations that tell of updates, also of those that were taken back.
const BOOKKEEPING: [&str; 3] =
    [ANNOTATION_DOCKER_UPDATED, ANNOTATION_REVISION, ANNOTATION_UPDATE_STATUS];
const IDLE: &str = "trap exit TERM; sleep 9999 & wait";

/// What exists of a stack, as the Kubernetes API shows it.
#[derive(Debug, Default, PartialEq)]
struct Observation {
    /// The specification and the annotations of each service.
    services: BTreeMap<String, Value>,
    /// The names of each service's ready pods.
    tasks: BTreeMap<String, BTreeSet<String>>,
    domains: BTreeMap<String, Value>,
}

struct Sequence<'s> {
    cluster: &'s Cluster,
    random: StdRng,
    name: String,
    /// The number of the step.
    clock: u32,
    /// The code of each deployment that has succeeded. The last one runs.
    good: Vec<(u64, u32)>,
    /// Whether the stack asks for a version that fails.
    is_broken: bool,
    /// What the user has said, and what of that runs.
    said: Settings,
    live: Settings,
    rows: Vec<String>,
}

#[derive(Clone, Default)]
struct Settings {
    variables: BTreeMap<String, Value>,
    domains: BTreeSet<String>,
}

pub(super) fn seeds() -> std::ops::Range<u64> {
    let seeds = std::env::var("PONTOON_DEPLOY_SEEDS").unwrap_or_else(|_| "0..1".to_owned());
    let (first, end) = seeds.split_once("..").expect("a range such as 1..20");
    first.parse().unwrap()..end.parse().unwrap()
}

fn plans_hold_and_nothing_is_lost() {
    let Some(cluster) = set_up() else { return };

    let mut neighbour = Sequence::new(&cluster, "blog".to_owned(), 0);
    neighbour.take(Step::Deploy);
    let untouched = neighbour.observe();

    for seed in seeds() {
        let mut sequence = Sequence::new(&cluster, format!("shop{seed}"), seed);
        let mut steps = STEPS.to_vec();
        steps.extend(
            (0..REPEATED_STEPS).map(|_| STEPS[sequence.random.random_range(0..STEPS.len())]),
        );
        steps.shuffle(&mut sequence.random);
        println!("seed {seed}: {steps:?}");

        for step in [Step::Deploy].into_iter().chain(steps) {
            sequence.take(step);
            neighbour.wait_for("the neighbour is as it was", |now| *now == untouched);
        }
        neighbour.check_contents();
        cluster.root(&format!("stack rm {}", sequence.name));
    }
}

/// The changes between two maps, as a plan names them.
fn differences(old: &BTreeMap<String, Value>, new: &BTreeMap<String, Value>) -> BTreeSet<String> {
    let action = |name: &String| match (old.get(name), new.get(name)) {
        (None, _) => Some(format!("add {name}")),
        (_, None) => Some(format!("remove {name}")),
        (old, new) => (old != new).then(|| format!("change {name}")),
    };
    old.keys().chain(new.keys()).filter_map(action).collect()
}

fn foretold(plan: &Value, kind: &str) -> BTreeSet<String> {
    let changes =
        plan["changes"].as_array().unwrap().iter().filter(|change| change["kind"] == kind);
    changes.map(|change| format!("{} {}", text(&change["action"]), text(&change["name"]))).collect()
}

impl<'s> Sequence<'s> {
    fn new(cluster: &'s Cluster, name: String, seed: u64) -> Self {
        Self {
            cluster,
            random: StdRng::seed_from_u64(seed),
            name,
            clock: 0,
            good: Vec::new(),
            is_broken: false,
            said: Settings::default(),
            live: Settings::default(),
            rows: Vec::new(),
        }
    }

    fn pontoon(&self, line: &str) -> CommandOutput {
        self.cluster.world.pontoon("a", &split_words(line))
    }

    fn take(&mut self, step: Step) {
        self.clock += 1;
        let Some((line, code)) = self.command(step) else { return self.take(Step::Deploy) };
        let before = self.observe();
        let shown = self.pontoon(&format!("{line} --dry-run -o json")).expect_ok().out;
        let plan = serde_json::from_str::<Value>(&shown).unwrap()["plan"].take();
        let context = format!("step {} of {}, `{line}`, with {plan}", self.clock, self.name);

        if matches!(step, Step::LostLeader) {
            self.pontoon(&format!("{line} --detach")).expect_ok();
            self.cluster.replace_leader();
        } else {
            let result = self.pontoon(&line);
            assert_eq!(result.ok, !self.is_broken, "{context}: {result:?}");
        }

        let deployment = self.last_deployment();
        let phase = if self.is_broken { "RolledBack" } else { "Succeeded" };
        assert_eq!(deployment["status"]["phase"], phase, "{context}: {}", deployment["status"]);
        if !self.is_broken {
            let variables = differences(&self.live.variables, &self.said.variables);
            let mut changed = foretold(&plan, "variable");
            changed.retain(|line| !line.starts_with("keep "));
            assert_eq!(changed, variables, "{context}");
            self.good.push((deployment["spec"]["number"].as_u64().unwrap(), code));
            self.live = self.said.clone();
        }
        let services = foretold(&plan, "service");
        assert_eq!(foretold(&deployment["status"]["plan"], "service"), services, "{context}");

        self.check_changes(&before, &plan, &context);
        self.check_contents();
    }

    /// The command of a step, and the code that is to run then. `None` without other code to go
    /// back to.
    fn command(&mut self, step: Step) -> Option<(String, u32)> {
        let (name, clock) = (self.name.clone(), self.clock);
        let code = self.good.last().map_or(0, |(_, code)| *code);
        // No other step tries a failed version again.
        let was_broken = mem::replace(&mut self.is_broken, matches!(step, Step::FailingVersion));
        Some(match step {
            Step::Deploy | Step::FailingVersion | Step::LostLeader => {
                let file = self.next_file();
                let directory = self.cluster.write(&name, &[("compose.yaml", &file)]);
                (format!("deploy {}", directory.display()), clock)
            }
            Step::Set => {
                let variable = ["KEY", "PASSWORD"][self.random.random_range(0..2)];
                self.said.variables.insert(variable.to_owned(), json!(format!("hush{clock}")));
                (format!("env set --stack {name} {variable}=hush{clock}"), code)
            }
            Step::Domain => {
                self.said.domains.insert(format!("www{clock}.{name}.test"));
                (
                    format!(
                        "domain add --no-site-check --stack {name} www{clock}.{name}.test web:80"
                    ),
                    code,
                )
            }
            Step::Rollback => {
                let mut targets = self.good.clone();
                targets.retain(|(_, other)| *other != code || was_broken);
                targets.shuffle(&mut self.random);
                let (number, code) = targets.pop()?;

                self.said.domains.clone_from(&self.live.domains);
                (format!("rollback {name} --to {number}"), code)
            }
        })
    }

    /// Each version has new code in `web`. The other services change by chance.
    fn next_file(&mut self) -> String {
        let (name, code) = (&self.name, self.clock);
        let server = if self.is_broken { "exit 1" } else { "httpd -p 80 -h /www" };
        let page = format!("mkdir /www; echo -n {code},$$KEY,$$PASSWORD >/www/index.html");
        let service = |name: &str, script: &str, fields: &str| {
            let command = format!("[sh, -c, '{script}; {IDLE}']");
            format!("  {name}: {{image: 'box:1', command: {command}, {QUICK}, {fields}}}\n")
        };

        let mut file = "volumes: {data: {}}\nservices:\n".to_owned();
        let fields = format!("environment: [KEY, PASSWORD], x-ports: ['{name}.test:80']");
        file += &service("web", &format!("{page}; {server}"), &fields);
        let fields = "environment: [PASSWORD], volumes: ['data:/named', /anonymous]";
        file += &service("db", &format!("echo {}", self.random.random_range(0..2)), fields);
        if self.random.random_bool(0.5) {
            file += &service("worker", "true", "environment: [KEY], volumes: ['data:/named']");
        }
        file
    }

    /// Waits for the end of the deployment that the stack asks for.
    fn last_deployment(&self) -> Value {
        wait_until("the deployment has ended", || {
            let stack = self.cluster.stack(&self.name);
            let name = format!("{}-{}", self.name, stack["status"]["latest"]);
            let path = format!("/apis/pontoon.io/v1/namespaces/default/stackdeployments/{name}");
            self.cluster.world.api_get("a", &path).filter(|deployment| {
                deployment["spec"]["request"] == stack["spec"]["request"]
                    && deployment["status"]["finishedAt"].is_string()
            })
        })
    }

    fn items(&self, group: &str, plural: &str) -> Vec<Value> {
        let path = format!("/{group}/v1/namespaces/default/{plural}");
        let mut items: Vec<Value> = wait_until(&format!("{plural} are listed"), || {
            self.cluster.world.api_get("a", &path)?["items"].as_array().cloned()
        });
        items.retain(|item| {
            text(&item["metadata"]["name"]).starts_with(&format!("{}-", self.name))
                && item["metadata"]["deletionTimestamp"].is_null()
        });
        items
    }

    fn observe(&self) -> Observation {
        let service =
            |item: &Value| text(&item["metadata"]["annotations"]["pontoon.io/docker-name"]);
        let mut seen = Observation::default();
        for workload in self.items("apis/apps", "deployments") {
            let mut settings = workload["metadata"]["annotations"].as_object().unwrap().clone();
            settings.retain(|name, _| !BOOKKEEPING.contains(&name.as_str()));
            seen.services.insert(service(&workload), json!([workload["spec"], settings]));
        }
        for pod in self.items("api", "pods").iter().filter(|pod| is_ready(pod)) {
            seen.tasks.entry(service(pod)).or_default().insert(text(&pod["metadata"]["name"]));
        }
        for ingress in self.items("apis/networking.k8s.io", "ingresses") {
            let rules = ingress["spec"]["rules"].as_array().unwrap();
            seen.domains.extend(rules.iter().map(|rule| (text(&rule["host"]), Value::Null)));
        }
        seen
    }

    fn wait_for(&self, what: &str, condition: impl Fn(&Observation) -> bool) -> Observation {
        wait_until(what, || Some(self.observe()).filter(&condition))
    }

    fn check_changes(&self, before: &Observation, plan: &Value, context: &str) {
        let after =
            self.wait_for(&format!("tasks and sites are complete after {context}"), |now| {
                now.tasks.keys().eq(now.services.keys())
                    && now.tasks.values().all(|tasks| tasks.len() == 1)
                    && now.domains.len() == self.live.domains.len() + 1
            });

        let expected = |kind| if self.is_broken { BTreeSet::new() } else { foretold(plan, kind) };
        assert_eq!(
            differences(&before.services, &after.services),
            expected("service"),
            "{context}"
        );
        assert_eq!(differences(&before.domains, &after.domains), expected("domain"), "{context}");

        let action = if self.rows.is_empty() { "add" } else { "keep" };
        let volumes = foretold(plan, "volume");
        assert!(
            volumes.len() == 2 && volumes.iter().all(|line| line.starts_with(action)),
            "{context}"
        );

        let named = foretold(plan, "service");
        for (service, tasks) in &before.tasks {
            let is_named = named.iter().any(|change| change.ends_with(service));
            assert!(is_named || after.tasks[service] == *tasks, "{service} restarted in {context}");
        }
    }

    /// Asserts on the code, the variables and the rows, and adds a row.
    fn check_contents(&mut self) {
        let (cluster, name) = (self.cluster, &self.name);
        let kept = cluster.stack(name)["spec"]["version"]["variables"].as_object().cloned();
        assert_eq!(json!(kept.unwrap_or_default()), json!(self.said.variables));

        let value = |name: &str| self.live.variables.get(name).map(text).unwrap_or_default();
        let page =
            format!("{},{},{} 200", self.good.last().unwrap().1, value("KEY"), value("PASSWORD"));
        let node = NODES[self.rows.len() % NODES.len()];
        for host in self.live.domains.iter().chain([&format!("{name}.test")]) {
            wait_until(&format!("{host} serves {page}"), || {
                (cluster.get(node, &format!("https://{host}/"), &[]) == page).then_some(())
            });
        }

        let row = format!("{name}-{:02}", self.rows.len());
        self.rows.push(format!("{row}\n"));
        let run = |service: &str, script: &str| {
            wait_until(&format!("{name}_{service} runs a command"), || {
                let result = self.pontoon(&format!("exec {name}_{service} -- sh -c '{script}'"));
                result.ok.then_some(result.out)
            })
        };
        let script = format!("touch /named/{row} /anonymous/{row}; ls /named; ls /anonymous");
        assert_eq!(run("db", &script), self.rows.concat().repeat(2));
        if self.observe().services.contains_key(&format!("{name}_worker")) {
            assert_eq!(run("worker", "ls /named"), self.rows.concat());
        }
    }
}
