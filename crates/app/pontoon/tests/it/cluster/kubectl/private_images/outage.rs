//! With the registry switched off, a cluster loses the only node that has pulled its images.

use std::fs;

use serde_json::json;

use super::{REGISTRY_PROGRAM, Registry, configure_registry, publish, refusal};
use crate::cluster::kubectl::{Kubectl, assert_contains, split_words};
use crate::harness::{require, scenario};
use crate::world::{World, machines_with_variable, wait_until};

scenario!(without_a_registry: set_up => [
    a_stack_fails_over,
    a_stack_rolls_back (after a_stack_fails_over),
    a_stopped_stack_starts,
    a_tagged_image_fails_over_only_in_its_namespace,
    a_cron_job_runs_for_the_first_time,
]);

/// A cluster whose node c has run everything, and is off. Each workload has its own image.
struct Cluster {
    kubectl: Kubectl,
    image: String,
}

fn pontoon(world: &World, line: &str) -> String {
    world.pontoon("a", &split_words(line)).expect_ok().out
}

/// Deploys a stack whose service `web` runs a new version of the image.
fn deploy(world: &World, stack: &str, image: &str, version: &str) {
    publish(world, version);
    let directory = world.machine_dir("a").join(stack);
    fs::create_dir_all(&directory).unwrap();
    let web = json!({
        "image": image,
        "command": ["sh", "-c", "trap exit TERM; sleep 1000 & wait"],
        "deploy": {"update_config": {"monitor": "1ms"}},
    });
    fs::write(directory.join("compose.yaml"), json!({"services": {"web": web}}).to_string())
        .unwrap();
    pontoon(world, &format!("deploy {}", directory.display()));
}

fn set_up() -> Option<Cluster> {
    for program in ["kubectl", "busybox", REGISTRY_PROGRAM] {
        require(program);
    }
    let world = machines_with_variable(&["a", "b", "c"], "PONTOON_INSECURE_REGISTRY", "0.0.0.0/0")?;
    world.pontoon("a", &["init"]).expect_ok();
    for worker in ["b", "c"] {
        world.join(worker, "a", "worker").expect_ok();
    }
    world.wait_for_nodes("a", 3);
    configure_registry(&world, ":5000");
    let registry = Registry::start(&world);
    let host = format!("{}:5000", world.address("a"));
    let image = format!("{host}/team/box:1");
    let kubectl = Kubectl::new(world);
    let world = &kubectl.world;

    kubectl.run("cordon a b");
    let login = format!("registry login {host} --username me --password-stdin");
    world.pontoon_with_input("a", &split_words(&login), "open sesame").expect_ok();
    deploy(world, "shop", &image, "old");
    deploy(world, "shop", &image, "new");
    deploy(world, "wiki", &image, "stopped");
    pontoon(world, "stack stop wiki");
    create_kubernetes_workloads(&kubectl, &host, &image);

    // Dropping it only ends the command that has entered the machine.
    world.run_inside("a", &["pkill", "-KILL", "-f", "registry.yml"]).expect_ok();
    drop(registry);
    // Only the worker b gets pods, so it has to ask the manager for the digests of tags.
    kubectl.run("uncordon b");
    world.kill("c");
    Some(Cluster { kubectl, image })
}

/// Creates the Deployment `tagged`, and the CronJob `yearly` in a namespace of the same name.
fn create_kubernetes_workloads(kubectl: &Kubectl, host: &str, image: &str) {
    kubectl.run("create namespace yearly");
    for namespace in ["default", "yearly"] {
        kubectl.run(&format!(
            "-n {namespace} create secret docker-registry key --docker-server={host} \
             --docker-username=me '--docker-password=open sesame'"
        ));
    }
    let pod = |policy: &str, restart: &str| {
        let container = json!({
            "name": "main", "image": image, "imagePullPolicy": policy, "command": ["sleep", "1000"],
        });
        json!({
            "containers": [container], "imagePullSecrets": [{"name": "key"}],
            "restartPolicy": restart, "terminationGracePeriodSeconds": 0,
        })
    };

    publish(&kubectl.world, "tagged");
    let labels = json!({"app": "tagged"});
    let template = json!({"metadata": {"labels": labels}, "spec": pod("Always", "Always")});
    let deployment = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "tagged"},
        "spec": {"selector": {"matchLabels": labels}, "template": template},
    });
    kubectl.apply(&deployment.to_string());
    kubectl.world.wait_for_pods("a", "tagged", 1);

    publish(&kubectl.world, "yearly");
    let job = json!({"spec": {"template": {"spec": pod("IfNotPresent", "Never")}}});
    let cron_job = json!({
        "apiVersion": "batch/v1", "kind": "CronJob",
        "metadata": {"name": "yearly", "namespace": "yearly"},
        "spec": {"schedule": "0 0 29 2 *", "jobTemplate": job},
    });
    kubectl.apply(&cron_job.to_string());
    kubectl.world.run_leader_job("image-copies");
}

/// Waits until a pod of this workload runs this version of the image on b.
fn wait_for_version(kubectl: &Kubectl, namespace: &str, workload: &str, version: &str) {
    let list = format!(
        "-n {namespace} get pods --field-selector spec.nodeName=b,status.phase=Running -o name"
    );
    let prefix = format!("pod/{workload}-");
    wait_until(&format!("{workload} runs the version {version} on b"), || {
        let pods = kubectl.run_with_warnings(&list);
        let has_version = |pod: &str| {
            let args = ["-n", namespace, "exec", pod, "--", "sh", "-c", "echo $VERSION"];
            kubectl.world.kubectl("a", &args).out.trim() == version
        };
        pods.lines().filter(|pod| pod.starts_with(&prefix)).any(has_version).then_some(())
    });
}

fn a_stack_fails_over(Cluster { kubectl, .. }: &Cluster) {
    wait_for_version(kubectl, "default", "shop", "new");
}

fn a_stack_rolls_back(Cluster { kubectl, .. }: &Cluster) {
    pontoon(&kubectl.world, "rollback shop");
    wait_for_version(kubectl, "default", "shop", "old");
}

fn a_stopped_stack_starts(Cluster { kubectl, .. }: &Cluster) {
    pontoon(&kubectl.world, "stack start wiki");
    wait_for_version(kubectl, "default", "wiki", "stopped");
}

fn a_tagged_image_fails_over_only_in_its_namespace(Cluster { kubectl, image }: &Cluster) {
    wait_for_version(kubectl, "default", "tagged", "tagged");

    // The node has the image now, but not under this tag.
    kubectl.run("create namespace theirs");
    let message = refusal(kubectl, "theirs", "stranger", image, "IfNotPresent");
    assert_contains(&message, "cannot be reached");

    // Its digest finds it, but the node knows from its peer that it is private.
    let ids = kubectl
        .run("get pods -l app=tagged -o jsonpath={.items[*].status.containerStatuses[0].imageID}");
    let pinned = ids.split_whitespace().next().unwrap();
    let message = refusal(kubectl, "theirs", "insider", pinned, "IfNotPresent");
    assert_contains(&message, "is private");
}

fn a_cron_job_runs_for_the_first_time(Cluster { kubectl, .. }: &Cluster) {
    kubectl.run("-n yearly create job first --from cronjob/yearly");
    wait_for_version(kubectl, "yearly", "first", "yearly");
}
