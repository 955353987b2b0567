//! `pontoon deploy` from another computer, kept stacks, deployments from Git, and the registry.

mod changes;
mod compose;
mod container_files;
mod copies;
mod differential;
mod directory;
mod everyday;
mod generated;
mod git;
mod guests;
mod guides;
mod namespaces;
mod neighbors;
mod outcomes;
mod placement;
mod plans;
mod procfile;
mod protection;
mod registry;
mod removal;
pub(super) mod repository;
mod scaling;
mod semantics;
mod sequences;
mod sleep;
mod templates;
mod variables;
mod volumes;

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::Value;

use super::kubectl::clients::{DEADLINE, with_deadline};
use super::kubectl::{box_archive, split_words};
use crate::harness::{require, scenario};
use crate::world::{
    CommandOutput, World, binary, cluster_of_managers, is_ready, run, text, wait_until,
};

const NODES: [&str; 3] = ["a", "b", "c"];

scenario!(three_managers: set_up => [
    directory::the_example_is_shipped_changed_and_rolled_back,
    directory::a_compose_file_has_steps_sidecars_and_files,
    compose::a_migration_runs_from_a_copied_directory,
    generated::a_static_site_publishes_no_private_file,
    generated::a_new_app_keeps_its_files_and_its_key,
    directory::a_deployer_gets_no_more_than_the_role,
    volumes::data_is_shared_and_outlives_its_task,
    volumes::a_rollback_can_undo_a_migration,
    volumes::a_replica_makes_way_for_its_pre_deploy_command,
    semantics::an_upload_never_replaces_what_the_service_wrote,
    semantics::containers_see_the_same_after_a_takeover,
    semantics::an_unhealthy_database_is_reported_and_still_reachable,
    neighbors::containers_find_and_follow_each_other,
    sleep::a_request_with_the_password_wakes_an_idle_stack,
    templates::a_password_and_a_domain_outlast_a_deployment,
    registry::real_clients_push_and_pull_by_their_roles,
    git::a_push_changes_the_site_without_a_failed_request,
    plans::options_stay_and_a_refusal_changes_nothing,
    plans::only_the_newest_commit_that_changes_something_is_deployed,
    directory::a_new_leader_finishes_a_deployment,
    variables::values_arrive_unchanged_and_only_in_secrets,
    variables::the_audit_log_names_the_person_and_the_stack
        (after variables::values_arrive_unchanged_and_only_in_secrets),
    variables::changes_by_hand_are_noticed_and_undone
        (after variables::values_arrive_unchanged_and_only_in_secrets),
    namespaces::each_has_its_own_stacks_volumes_and_quota,
    guests::root_gets_what_its_file_needs,
    guests::a_viewer_reads_no_value_and_changes_nothing (after guests::root_gets_what_its_file_needs),
    guests::a_deployer_names_nothing_outside_the_stack (after guests::root_gets_what_its_file_needs),
    guests::a_deployer_stays_in_the_namespace (after guests::root_gets_what_its_file_needs),
    guests::only_holders_of_its_grants_touch_a_stack (after guests::root_gets_what_its_file_needs),
    guests::nobody_gives_a_grant_without_holding_it (after guests::root_gets_what_its_file_needs),
    guests::a_commit_waits_for_approval (after guests::root_gets_what_its_file_needs),
    guests::a_stack_of_docker_is_not_taken_over,
    guests::a_project_has_limits,
    guests::a_deployers_variables_choose_no_file_of_root,
    guests::grants_do_not_lift_pod_security,
    container_files::an_existing_apps_files_move_to_a_volume,
]);

/// A site whose port opens late, and which serves the file `page`.
const SITE: &str = r#"FROM box:1
COPY page /www/index.html
EXPOSE 8080
CMD trap exit TERM; sleep 1; httpd -f -p 8080 -h /www & wait
"#;

/// The fields of a service whose deployment does not wait for a task that might still fail.
const QUICK: &str = "stop_grace_period: 1s, deploy: {update_config: {monitor: 1ms}}";

/// Three managers with the image `box:1`, and a user `dev` who may deploy.
struct Cluster {
    world: World,
}

fn set_up() -> Option<Cluster> {
    for program in ["busybox", "crane", "curl", "docker", "git", "kubectl", "python3", "skopeo"] {
        require(program);
    }
    let cluster = Cluster { world: cluster_of_managers(&NODES)? };
    build_box(&cluster);
    cluster.add_user("dev", "--role pontoon:deployer --namespace default");
    Some(cluster)
}

fn build_box(cluster: &Cluster) {
    cluster.root(&format!("image import {} bare:1", box_archive(&cluster.world)));

    let base =
        "FROM bare:1\nRUN [\"/bin/busybox\", \"--install\", \"-s\", \"/bin\"]\nENV PATH=/bin";
    let directory = cluster.write("base", &[("Dockerfile", base)]);
    cluster.root(&format!("build --tag box:1 {}", directory.display()));
}

/// Asserts that a command has failed, and that its error has all of these parts.
#[track_caller]
fn assert_refused(result: CommandOutput, parts: &[&str]) {
    let error = result.expect_error();
    assert!(parts.iter().all(|part| error.contains(part)), "not all of {parts:?} in: {error}");
}

impl Cluster {
    fn path(&self, name: &str) -> PathBuf {
        self.world.machine_dir("a").join("laptop").join(name)
    }

    /// The address at which the nodes reach the test.
    fn own_address(&self) -> Ipv4Addr {
        let [a, b, c, _] = self.world.address("a").octets();
        Ipv4Addr::new(a, b, c, 1)
    }

    fn write(&self, name: &str, files: &[(&str, &str)]) -> PathBuf {
        let directory = self.path(name);
        fs::create_dir_all(&directory).unwrap();
        for (path, content) in files {
            fs::write(directory.join(path), content).unwrap();
        }
        directory
    }

    /// What a command prints that root runs on a manager.
    fn root(&self, line: &str) -> String {
        self.world.pontoon("a", &split_words(line)).expect_ok().out
    }

    fn kubectl(&self, line: &str) -> String {
        self.world.kubectl("a", &split_words(line)).expect_ok().out
    }

    fn docker(&self, line: &str) -> String {
        self.world.docker("a", &split_words(line)).expect_ok().out
    }

    /// Makes a user, whose commands go to another manager than the first leader.
    fn add_user(&self, name: &str, options: &str) {
        let file = self.path(&format!("{name}.yaml"));
        self.root(&format!("user add {name} {options} --server b --file {}", file.display()));
    }

    fn kubectl_as(&self, user: &str, line: &str) -> CommandOutput {
        let command = self.world.kubectl_command("a", &split_words(&format!("--as {user} {line}")));
        run(with_deadline(&command, DEADLINE))
    }

    fn dev(&self, directory: &Path, line: &str) -> CommandOutput {
        self.pontoon_as("dev", directory, line)
    }

    /// Runs `pontoon` as a user, on a computer without a daemon.
    fn pontoon_as(&self, user: &str, directory: &Path, line: &str) -> CommandOutput {
        run(self.command_as(user, directory, line))
    }

    /// It doesn't count as a CI job, even if the tests do.
    fn command_as(&self, user: &str, directory: &Path, line: &str) -> Command {
        let mut command = Command::new(binary());
        command.arg("--run-dir").arg(self.path("none")).args(split_words(line));
        command
            .env("KUBECONFIG", self.path(&format!("{user}.yaml")))
            .env("DOCKER_CONFIG", self.world.client_config_dir())
            .env("HUSH", "hush-shell")
            .env("FROM_SHELL", "shell")
            .env("UNUSED", "x");
        let mut command = with_deadline(&command, 3 * DEADLINE);
        command.current_dir(directory).env_remove("CI");
        command
    }

    fn dev_json(&self, line: &str) -> Value {
        let shown = self.dev(Path::new("/"), &format!("{line} -o json")).expect_ok();
        serde_json::from_str(&shown.out).unwrap()
    }

    /// The object of a stack in `default`.
    fn stack(&self, name: &str) -> Value {
        let path = format!("/apis/pontoon.io/v1/namespaces/default/stacks/{name}");
        self.world.api_get("a", &path).unwrap_or_default()
    }

    /// What `stack ls` says of a stack in `default`.
    fn state(&self, name: &str) -> Value {
        let list = self.world.json("a", &["stack", "ls"]);
        let stack = list["stacks"].as_array().unwrap().iter().find(|stack| stack["name"] == name);
        stack.map(|stack| stack["state"].clone()).unwrap_or_default()
    }

    /// Waits until a service has one task, which is ready, and returns the name of its pod.
    fn task(&self, namespace: &str, service: &str) -> String {
        wait_until(&format!("{service} has one task"), || {
            let pods = self.world.api_get("a", &format!("/api/v1/namespaces/{namespace}/pods"))?;
            let mut own = pods["items"].as_array()?.iter().filter(|pod| {
                pod["metadata"]["annotations"]["pontoon.io/docker-name"] == service && is_ready(pod)
            });
            let pod = own.next().filter(|_| own.next().is_none())?;
            Some(text(&pod["metadata"]["name"]))
        })
    }

    /// The body and the status of a site's answer at a node.
    fn get(&self, node: &str, url: &str, options: &[&str]) -> String {
        let mut curl = Command::new(require("curl"));
        curl.args(["--silent", "--insecure", "--noproxy", "*", "--max-time", "20"]);
        curl.args(["--connect-to", &format!("::{}:", self.world.address(node))]);
        curl.args(["--write-out", " %{http_code}"]).args(options).arg(url);
        run(curl).out
    }

    fn wait_for_page(&self, url: &str, text: &str) {
        wait_until(&format!("all nodes serve {text:?} at {url}"), || {
            NODES.iter().all(|node| self.get(node, url, &[]).contains(text)).then_some(())
        });
    }

    /// Does the work while a client asks all nodes for a site, and asserts that each answer is a
    /// 200. Returns the answers.
    fn without_a_failed_request(&self, url: &str, work: impl FnOnce()) -> Vec<String> {
        struct Stop<'s>(&'s AtomicBool);
        impl Drop for Stop<'_> {
            fn drop(&mut self) {
                self.0.store(true, Ordering::Relaxed);
            }
        }

        let is_done = AtomicBool::new(false);
        let answers: Vec<String> = std::thread::scope(|scope| {
            let nodes = NODES.iter().cycle().take_while(|_| !is_done.load(Ordering::Relaxed));
            let client = scope.spawn(|| nodes.map(|node| self.get(node, url, &[])).collect());
            let stop = Stop(&is_done);
            work();
            drop(stop);
            client.join().unwrap()
        });

        let failed = Vec::from_iter(answers.iter().filter(|answer| !answer.ends_with(" 200")));
        assert!(
            failed.is_empty() && answers.len() > NODES.len(),
            "of {}: {failed:?}",
            answers.len()
        );
        answers
    }

    /// Kills the leader's daemon, and lets it restart once another manager leads. Returns a manager
    /// that has stayed up.
    fn replace_leader(&self) -> &'static str {
        let world = &self.world;
        let leader = text(&world.json("a", &["status"])["leader"]);
        let other = NODES.into_iter().find(|node| *node != leader).unwrap();
        world.keep_daemon_down(&leader);
        world.kill_daemon(&leader);

        wait_until("another manager leads", || {
            let now = world.json_or_null(other, &["status"]);
            now["leader"].as_str().filter(|name| NODES.contains(name) && *name != leader).map(drop)
        });
        world.let_daemon_restart(&leader);
        other
    }

    /// The phase, the user and the origin of each deployment.
    fn history(&self, stack: &str) -> Vec<String> {
        let history = self.dev_json(&format!("stack history {stack}"));
        let line = |one: &Value| {
            let origin = one["rollbackTo"].as_u64().map(|number| format!(" to {number}"));
            let [phase, user] = ["phase", "user"].map(|name| one[name].as_str().unwrap());
            format!("{phase} {user}{}", origin.unwrap_or_default())
        };
        history["deployments"].as_array().unwrap().iter().map(line).collect()
    }

    /// Removes a stack, and waits until nothing of it is left.
    fn remove(&self, stack: &str) {
        self.dev(Path::new("/"), &format!("stack rm {stack}")).expect_ok();
        wait_until(&format!("nothing of {stack} is left"), || {
            let objects =
                self.kubectl("get stackdeployments,deployments,jobs,secrets,networks -o name");
            // The record of its volumes stays with them.
            let objects = objects.replace(&format!("/{stack}-databases"), "");
            (!objects.contains(stack) && !self.root("image ls").contains("stack.local"))
                .then_some(())
        });
    }
}
