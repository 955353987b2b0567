//! Pod Security in a real cluster, whose namespace `default` enforces `baseline`: for controllers,
//! for Docker's services, and in the audit log.

use std::fs;
use std::process::Command;

use serde_json::Value;

use super::kubectl::clients::{DEADLINE, with_deadline};
use super::kubectl::split_words;
use crate::harness::{require, scenario};
use crate::world::{CommandOutput, World, cluster_of_managers, run, wait_until};

scenario!(baseline: set_up => [
    a_workload_is_warned_and_gets_no_pods,
    dockers_services_are_refused_at_once,
    no_level_limits_docker_run,
    without_a_level_host_access_needs_a_grant,
]);

const VIOLATES: &str = r#"violates PodSecurity "baseline:latest": "#;
const CREATE_SERVICE: &str = "service create --detach --no-resolve-image";

fn set_up() -> Option<World> {
    require("docker");
    require("kubectl");
    let world = cluster_of_managers(&["a"])?;
    for label in ["enforce=baseline", "audit=restricted"] {
        kubectl(&world, &format!("label ns default pod-security.kubernetes.io/{label}"))
            .expect_ok();
    }
    Some(world)
}

fn kubectl(world: &World, line: &str) -> CommandOutput {
    world.kubectl("a", &split_words(line))
}

fn docker(world: &World, line: &str) -> CommandOutput {
    let mut command = Command::new(require("docker"));
    command.env("DOCKER_HOST", format!("unix://{}/docker.sock", world.run_dir("a").display()));
    command.args(split_words(line));
    run(with_deadline(&command, DEADLINE))
}

/// Waits for the event of a request to this API with this status, which must have violations.
fn wait_for_audit(world: &World, api: &str, code: u16) {
    wait_until(&format!("the audit log has the violations of a request to {api}"), || {
        let log = fs::read_to_string(world.data_dir("a").join("audit.log")).ok()?;
        log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok()).find(|event| {
            let notes = &event["annotations"];
            let violations = notes["pod-security.kubernetes.io/audit-violations"].as_str();
            notes["pontoon.io/api"] == api
                && event["responseStatus"]["code"] == code
                && violations.is_some_and(|text| text.contains("runAsNonRoot != true"))
        })
    });
}

fn a_workload_is_warned_and_gets_no_pods(world: &World) {
    kubectl(world, "create deployment web --image pontoon.local/hello").expect_ok();
    world.wait_for_pods("a", "web", 1);
    let patch = r#"{"spec":{"template":{"spec":{"hostPID":true}}}}"#;
    let warning = kubectl(world, &format!("patch deployment web -p {patch}")).expect_ok().err;
    assert!(warning.contains("would violate PodSecurity"), "{warning}");
    wait_until("an event says why there is no new pod", || {
        let events = kubectl(world, "get events --field-selector reason=FailedCreate").out;
        events.contains(&format!("{VIOLATES}host namespaces (hostPID=true)")).then_some(())
    });
    wait_for_audit(world, "kubernetes", 200);
}

fn dockers_services_are_refused_at_once(world: &World) {
    let allowed = "--name api --mount src=data,dst=/data --cap-drop ALL --cap-add CHOWN";
    docker(world, &format!("{CREATE_SERVICE} {allowed} pontoon.local/hello")).expect_ok();
    wait_until("the task runs", || {
        let replicas = docker(world, "service ls --filter name=api --format {{.Replicas}}").out;
        (replicas.trim() == "1/1").then_some(())
    });
    let bound = "dst=/a,volume-opt=type=none,volume-opt=o=bind,volume-opt=device=/etc";
    for (mount, reason) in
        [("type=bind,src=/etc,dst=/a", "hostPath volumes"), (bound, "Docker settings")]
    {
        let create = format!("{CREATE_SERVICE} --name other --mount {mount} pontoon.local/hello");
        let update = format!("service update --detach --mount-add {mount} api");
        for line in [create, update] {
            let error = docker(world, &line).expect_error();
            assert!(error.contains(&format!("{VIOLATES}{reason}")), "{line}: {error}");
        }
    }
    wait_for_audit(world, "docker", 403);
    kubectl(world, "label ns default pod-security.kubernetes.io/warn=restricted").expect_ok();
    let scaled = docker(world, "service update --detach --replicas 0 api").expect_ok();
    assert!(scaled.err.contains(r#"would violate PodSecurity "restricted:latest""#));
    let created = docker(world, &format!("{CREATE_SERVICE} --replicas 0 pontoon.local/hello"));
    assert!(created.expect_ok().err.contains(r#"would violate PodSecurity "restricted:latest""#));
    kubectl(world, "label ns default pod-security.kubernetes.io/warn-").expect_ok();
}

fn no_level_limits_docker_run(world: &World) {
    docker(world, "run --detach --name own -p 8080:8080 -v /etc:/a:ro pontoon.local/hello")
        .expect_ok();
    let label = "pontoon.io/docker-container";
    wait_until("the cluster shows the container", || {
        kubectl(world, &format!("get pods -l {label}")).out.contains("Running").then_some(())
    });
    docker(world, "run --detach --name plain pontoon.local/hello").expect_ok();
    kubectl(world, "create rolebinding ben --clusterrole edit --user ben").expect_ok();
    let exec = |container: &str| {
        let pods = kubectl(world, &format!("get pods -l {label} -o name")).out;
        let pod = pods.lines().find(|pod| pod.starts_with(&format!("pod/{container}-")))?;
        Some(kubectl(world, &format!("--as ben exec {pod} -- /pontoon --version")))
    };
    wait_until("an editor enters the container without host access", || {
        exec("plain").filter(|result| result.ok)
    });
    let error = exec("own").unwrap().expect_error();
    assert!(error.contains("host-path=/etc:ro"), "{error}");

    docker(world, "rm --force own plain").expect_ok();
    let forged = format!("run forged --image pontoon.local/hello --privileged -l {label}=true");
    assert!(kubectl(world, &forged).expect_error().contains("only for the containers"));
}

fn without_a_level_host_access_needs_a_grant(world: &World) {
    let add_ann = |namespace: &str| {
        let line = format!("user add ann --role edit --namespace {namespace}");
        world.pontoon("a", &split_words(&line)).expect_ok().err
    };
    let ann = |line: &str| kubectl(world, &format!("--as ann -n shop {line}"));
    kubectl(world, "create namespace shop").expect_ok();
    let notes = add_ann("shop");
    assert!(notes.contains("no access to the servers") && !notes.contains("administrator"));
    let mount = r#"{"spec":{"volumes":[{"name":"v","hostPath":{"path":"/srv/ann"}}]}}"#;
    let run = format!("run mounts --image pontoon.local/hello --overrides {mount}");
    assert!(ann(&run).expect_error().contains("host-path=/srv/ann"));
    ann("create deployment agent --image pontoon.local/hello --replicas 0").expect_ok();

    let patch = r#"patch deployment agent -p {"spec":{"template":{"spec":{"hostIPC":true}}}}"#;
    assert!(ann(patch).expect_error().contains("privilege=host-ipc"));
    kubectl(world, &format!("-n shop {patch}")).expect_ok();
    // The controllers need no grant.
    ann("scale deployment agent --replicas 1").expect_ok();
    ann("rollout restart deployment agent").expect_ok();
    ann("rollout status deployment agent").expect_ok();

    let exec = "exec deployment/agent -- /pontoon --version";
    assert!(ann(exec).expect_error().contains("privilege=host-ipc"));
    assert!(add_ann("kube-system").contains("makes ann a cluster administrator"));
    wait_until("the administrator enters the pod", || ann(exec).ok.then_some(()));
}
