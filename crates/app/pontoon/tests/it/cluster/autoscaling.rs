//! Autoscalers under real load, and the logs of all replicas of an application.

use serde_json::{Value, json};

use super::kubectl::box_archive;
use crate::harness::{require, scenario};
use crate::terminal::Background;
use crate::world::{World, binary, cluster_of_managers, run_with_input, wait_until};

const MANAGERS: [&str; 3] = ["a", "b", "c"];

scenario!(autoscaling: set_up => [
    a_label_scales_a_service_that_a_new_deployment_leaves_alone,
    logs_follows_new_and_restarted_pods,
    a_deployment_scales_up_and_down_through_a_change_of_leader,
]);

/// Three managers with the image `box:1`, and the Deployment `load`, whose first pod uses all the
/// CPU that it may until it has the file `/tmp/idle`.
fn set_up() -> Option<World> {
    require("kubectl");
    require("busybox");
    let world = cluster_of_managers(&MANAGERS)?;
    world.pontoon("a", &["image", "import", &box_archive(&world), "box:1"]).expect_ok();
    let script = "while [ ! -e /tmp/idle ]; do :; done; exec sleep 3600";
    let resources = json!({"requests": {"cpu": "10m"}, "limits": {"cpu": "50m"}});
    deploy(&world, "load", 1, script, &resources);
    Some(world)
}

fn deploy(world: &World, name: &str, replicas: usize, script: &str, resources: &Value) {
    let container = json!({
        "name": "main", "image": "box:1", "command": ["sh", "-c", script], "resources": resources,
        "volumeMounts": [{"name": "tmp", "mountPath": "/tmp"}],
    });
    let volumes = [json!({"name": "tmp", "emptyDir": {}})];
    let pod =
        json!({"containers": [container], "volumes": volumes, "terminationGracePeriodSeconds": 0});
    let labels = json!({"app": name});
    let template = json!({"metadata": {"labels": labels}, "spec": pod});
    let deployment = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name},
        "spec": {"replicas": replicas, "selector": {"matchLabels": labels}, "template": template},
    });
    let apply = world.kubectl_command("a", &["apply", "-f", "-"]);
    run_with_input(apply, &deployment.to_string()).expect_ok();
}

fn touch(world: &World, at: &str, pod: &str, file: &str) {
    world.pontoon(at, &["exec", pod, "--", "touch", file]).expect_ok();
}

fn a_label_scales_a_service_that_a_new_deployment_leaves_alone(world: &World) {
    require("docker");
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("compose.yaml");
    let deploy = |word: &str| {
        let labels = json!({"pontoon.io/autoscale": "min=2,max=3,cpu=500m", "word": word});
        let web = json!({
            "image": "box:1", "command": ["sh", "-c", "echo hello; exec sleep 3600"],
            "stop_grace_period": "1s", "deploy": {"replicas": 1, "labels": labels},
        });
        std::fs::write(&file, json!({"services": {"web": web}}).to_string()).unwrap();
        let args =
            ["stack", "deploy", "--resolve-image=never", "-c", file.to_str().unwrap(), "shop"];
        let result = world.docker("a", &args).expect_ok();
        result.out + &result.err
    };
    deploy("first");
    wait_until("the service has the least replicas of its label", || {
        let log = world.pontoon("a", &["logs", "shop_web"]).out;
        (log.lines().filter(|line| line.ends_with(" | hello")).count() == 2).then_some(())
    });
    let output = deploy("second");
    assert!(output.contains("shop_web keeps its 2 replicas"), "{output}");
    world.docker("a", &["service", "rm", "shop_web"]).expect_ok();
    wait_until("the autoscaler is deleted", || {
        (world.kubectl_get("a", &["hpa"])["items"] == json!([])).then_some(())
    });
}

fn logs_follows_new_and_restarted_pods(world: &World) {
    let script = "if [ -e /tmp/end ]; then echo again; exec sleep 3600; fi; echo first; \
        until [ -e /tmp/end ]; do sleep 0.2; done; echo last; sleep 1";
    deploy(world, "talk", 1, script, &json!({}));
    let (old, _) = world.wait_for_pods("a", "talk", 1).remove(0);
    let mut command = std::process::Command::new(binary());
    command.arg("--run-dir").arg(world.run_dir("a")).args(["logs", "-f", "talk"]);
    let follow = Background::spawn(&mut command);
    let expect = |pod: &str, word: &str| {
        assert_eq!(follow.out.next_line(), Some(format!("{pod} | {word}")));
    };
    expect(&old, "first");
    world.kubectl("a", &["scale", "deployment/talk", "--replicas=2"]).expect_ok();
    let pods = world.wait_for_pods("a", "talk", 2);
    let (new, _) = pods.iter().find(|(pod, _)| *pod != old).unwrap();
    expect(new, "first");
    let merged = || world.pontoon("a", &["logs", "deployment/talk"]).expect_ok().out;
    assert_eq!(merged(), format!("{old} | first\n{new} | first\n"));
    touch(world, "a", &old, "/tmp/end");
    expect(&old, "last");
    expect(&old, "again");
    assert_eq!(merged(), format!("{new} | first\n{old} | again\n"));
    assert_eq!(world.pontoon("a", &["logs", new]).expect_ok().out, "first\n");
    world.kubectl("a", &["delete", "deployment/talk"]).expect_ok();
    assert_eq!(follow.finish().expect_ok().out, "");
}

fn a_deployment_scales_up_and_down_through_a_change_of_leader(world: &World) {
    let autoscale = ["autoscale", "deployment/load", "--max=2", "--cpu-percent=100"];
    world.kubectl("a", &autoscale).expect_ok();
    world.wait_for_pods("a", "load", 2);
    wait_until("the autoscaler shows the load", || {
        let row = world.kubectl("a", &["get", "hpa", "load"]).expect_ok().out;
        (row.contains("Deployment/load") && row.contains("%/100%")).then_some(())
    });

    let leader = |at: &str| {
        let status = world.json_or_null(at, &["status"]);
        status["leader"].as_str().filter(|name| *name != "none").map(str::to_owned)
    };
    let former = wait_until("a manager leads", || leader("a"));
    let at = MANAGERS.into_iter().find(|name| *name != former).unwrap();
    world.keep_daemon_down(&former);
    wait_until("another manager leads", || leader(at).filter(|name| *name != former));
    world.let_daemon_restart(&former);
    // The node can still count as ready while its daemon is down and runs no commands.
    wait_until("both pods are idle", || {
        let pods = world.ready_pods(at, "load");
        let idle = |pod: &str| world.pontoon(at, &["exec", pod, "--", "touch", "/tmp/idle"]).ok;
        (pods.len() == 2 && pods.iter().all(|(pod, _)| idle(pod))).then_some(())
    });
    // The new leader finds the pods idle, but waits for the five minutes' window.
    wait_until("the new leader holds the size", || {
        let status = &world.kubectl_get(at, &["hpa", "load"])["status"];
        (status["conditions"][0]["reason"] == "ScaleDownStabilized").then_some(())
    });
    assert_eq!(world.kubectl_get(at, &["deployment", "load"])["spec"]["replicas"], 2);
    let down = json!({"stabilizationWindowSeconds": 0});
    let patch = json!({"spec": {"behavior": {"scaleDown": down}}}).to_string();
    world.kubectl(at, &["patch", "hpa", "load", "-p", &patch]).expect_ok();
    world.wait_for_pods(at, "load", 1);
    wait_until("the event names the reason", || {
        let description = world.kubectl(at, &["describe", "hpa", "load"]).expect_ok().out;
        description.contains("New size: 1; reason: All metrics below target").then_some(())
    });
}
