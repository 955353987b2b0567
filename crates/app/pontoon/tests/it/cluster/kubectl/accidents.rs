//! Ordinary accidents: a link that is down for a moment, a pod that takes all of a resource, an
//! image that does not fit, a manager whose store has no space.

use std::os::unix::net::UnixStream;
use std::process::Command;

use pontoon_model::names::LABEL_DOCKER_SERVICE;
use serde_json::{Value, json};

use super::super::small_disk;
use super::{Kubectl, box_archive, split_words};
use crate::api::send_request;
use crate::harness::{require, scenario, tests};
use crate::world::{World, disk_with_room, machines, run, small_machines, text, wait_until};

scenario!(with_a_small_worker: set_up => [
    a_short_outage_destroys_nothing,
    a_label_lets_a_task_leave_its_volume,
    a_deleted_task_exits_before_its_successor_starts,
    the_grace_period_is_a_setting,
    only_the_pod_that_fills_the_disk_is_evicted,
    a_task_is_replaced_under_disk_pressure,
    only_the_pod_that_takes_the_inodes_is_evicted,
    only_the_pod_that_takes_the_memory_is_evicted,
    an_import_that_does_not_fit_leaves_nothing,
    an_old_build_makes_way_for_an_import,
    a_created_volume_is_on_the_disk,
    a_network_is_free_when_its_container_is_gone,
    a_changed_config_does_not_outdate_its_service,
    names_cannot_act_on_the_terminal,
]);
tests![a_manager_with_a_full_store_steps_aside, a_victim_that_is_slow_to_stop_is_the_only_one];

/// Scripts that take all of a resource, in the volumes of [`greedy_pod`].
pub(in super::super) const FILL_DISK: &str =
    "i=0; while busybox fallocate -l 16M /disk/$i; do i=$((i+1)); done; cat /dev/zero > /disk/rest";
pub(in super::super) const FILL_INODES: &str = "cd /disk; seq 1000000 | busybox xargs touch 2>&-";
pub(in super::super) const FILL_MEMORY: &str = "for v in one two three; do \
    for i in $(seq 200); do busybox fallocate -l 8M /$v/$i || break; sleep 0.02; done; done";

/// A pod without limits that runs a script on a node, with volumes on disk and in memory.
pub(in super::super) fn greedy_pod(name: &str, node: &str, script: &str) -> Value {
    let volumes = [("disk", ""), ("one", "Memory"), ("two", "Memory"), ("three", "Memory")];
    let mounts = volumes.map(|(name, _)| json!({"name": name, "mountPath": format!("/{name}")}));
    let volumes =
        volumes.map(|(name, medium)| json!({"name": name, "emptyDir": {"medium": medium}}));
    let command = json!(["sh", "-c", format!("{script}; sleep 600")]);
    let container =
        json!({"name": "main", "image": "box:1", "command": command, "volumeMounts": mounts});
    let spec = json!({
        "nodeSelector": {"kubernetes.io/hostname": node},
        "containers": [container],
        "volumes": volumes,
        "terminationGracePeriodSeconds": 1,
    });
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec})
}

/// The manager a, and the worker w with a pod of its own.
fn set_up() -> Option<Kubectl> {
    for program in ["busybox", "docker", "kubectl"] {
        require(program);
    }
    let mut world = small_machines(&["a"], &[])?;
    let disk = disk_with_room(500).to_string();
    world.create("w", &["--memory", "700", "--disk", &disk]).expect_ok();
    world.form_cluster(&["a"]);
    world.join("w", "a", "worker").expect_ok();
    world.pontoon("a", &["image", "import", &box_archive(&world), "box:1"]).expect_ok();
    world.wait_for_nodes("a", 2);
    let kubectl = Kubectl::new(world);
    start_modest_pod(&kubectl);
    Some(kubectl)
}

/// A greedy pod can use up the memory before its eviction is over. The kernel then kills a process,
/// and does not count files in memory for it. Without a request, this pod would be as likely a
/// victim as the greedy one.
fn start_modest_pod(kubectl: &Kubectl) {
    let mut pod = greedy_pod("modest", "w", "echo little > /disk/file");
    pod["spec"]["containers"][0]["resources"] = json!({"requests": {"memory": "16Mi"}});
    kubectl.apply(&pod.to_string());
    kubectl.wait_for_field("pod modest", ".status.phase", "Running");
}

fn docker(kubectl: &Kubectl, line: &str) -> String {
    kubectl.world.docker("a", &split_words(line)).expect_ok().out
}

/// Creates a service with a volume, whose task is on w, but could be on a.
fn start_task_on_worker(kubectl: &Kubectl, name: &str) {
    kubectl.run("cordon a");
    let options = format!("--name {name} --stop-grace-period 0s --mount src={name},dst=/data");
    docker(kubectl, &format!("service create --detach {options} box:1 sleep 600"));
    wait_for_tasks(kubectl, name, "w Running");
    kubectl.run("uncordon a");
}

fn wait_for_tasks(kubectl: &Kubectl, service: &str, text: &str) {
    let format = "'{{.Node}} {{.CurrentState}} {{.Error}}'";
    let line = format!("service ps --no-trunc --format {format} {service}");
    wait_until(&format!("a task shows `{text}`"), || {
        docker(kubectl, &line).contains(text).then_some(())
    });
}

/// Each pod with its node and the start of its container.
fn starts(kubectl: &Kubectl) -> String {
    let start = "{.status.containerStatuses[0].state.running.startedAt}";
    let pod =
        format!("{{.metadata.name}},{{.spec.nodeName}},{start},{{.metadata.deletionTimestamp}}");
    kubectl.run(&format!("get pods -o 'jsonpath={{range .items[*]}}{pod};{{end}}'"))
}

/// Runs `work` while the cluster takes the worker for lost.
fn while_lost(kubectl: &Kubectl, work: impl FnOnce()) {
    let world = &kubectl.world;
    world.pontoon_on_host(&["machine", "disconnect", "w"]).expect_ok();
    world.wait_for_nodes("a", 1);
    work();
    world.pontoon_on_host(&["machine", "connect", "w"]).expect_ok();
    world.wait_for_nodes("a", 2);
}

fn a_short_outage_destroys_nothing(kubectl: &Kubectl) {
    start_task_on_worker(kubectl, "db");
    kubectl.run("cordon a");
    kubectl.run("create job batch --image box:1 -- sleep 600");
    kubectl.run("create deployment web --image pontoon.local/hello");
    kubectl.run("expose deployment web --port 8080");
    kubectl.run("wait --for condition=Available deployment/web");
    kubectl.wait_for_field("job batch", ".status.ready", "1");
    let since = r#".status.conditions[?(@.type=="Ready")].lastTransitionTime"#;
    let (before, ready_since) = (starts(kubectl), kubectl.field("node w", since));
    // The Job's pod gives the node a grace period, which even a slow test must not exceed.
    kubectl.world.pontoon("a", &["settings", "set", "node-monitor-grace-period=1h"]).expect_ok();
    while_lost(kubectl, || {
        kubectl.wait_for_field("job batch", ".status.ready", "0");
        let ready = r#".items[*].status.conditions[?(@.type=="Ready")].status"#;
        assert_eq!(kubectl.field("pods -l job-name=batch", ready), "True");
        wait_for_tasks(kubectl, "db", "waiting for node w, which has the volume db");
        // The replacement has no node, so the Service keeps its last endpoint.
        kubectl.wait_for_event_with("reason=FailedScheduling");
        assert_ne!(kubectl.field("endpoints web", ".subsets[0].addresses[0].ip"), "");
    });
    wait_until("the same containers run", || (starts(kubectl) == before).then_some(()));
    assert_eq!(kubectl.field("node w", since), ready_since, "the node has stayed Ready");
    kubectl.world.pontoon("a", &["settings", "unset", "node-monitor-grace-period"]).expect_ok();
    kubectl.run("uncordon a");
    // a has more room.
    docker(kubectl, "service update --force db");
    let nodes = docker(kubectl, "service ps --format {{.Node}} db");
    assert_eq!(nodes, "w\nw\n");
    kubectl.run("delete --wait=false job/batch deployment/web service/web");
    docker(kubectl, "service rm db");
}

fn a_label_lets_a_task_leave_its_volume(kubectl: &Kubectl) {
    start_task_on_worker(kubectl, "cache");
    while_lost(kubectl, || {
        wait_for_tasks(kubectl, "cache", "waiting for node w");
        docker(kubectl, "service update --detach --label-add pontoon.wait-for-node=false cache");
        wait_for_tasks(kubectl, "cache", "a Running");
    });
    docker(kubectl, "service rm cache");
}

fn a_deleted_task_exits_before_its_successor_starts(kubectl: &Kubectl) {
    let script = "stop() { until [ -e /data/go ]; do sleep 0.1; done; \
                  echo stop >>/data/log; exit; }; \
                  trap stop TERM; echo start >>/data/log; while :; do sleep 0.1; done";
    let options = "--name writer --stop-grace-period 10m --mount src=writer,dst=/data";
    let placement = "--constraint node.hostname==a";
    docker(
        kubectl,
        &format!("service create --detach {options} {placement} box:1 sh -c '{script}'"),
    );
    let wait_for_log = |expected: &str| {
        wait_until(&format!("the log is {expected:?}"), || {
            (kubectl.try_run("exec deployment/writer -- cat /data/log").out == expected)
                .then_some(())
        });
    };
    wait_for_log("start\n");

    let old =
        kubectl.field(&format!("pods -l {LABEL_DOCKER_SERVICE}=writer"), ".items[0].metadata.name");
    kubectl.run(&format!("delete pod {old} --wait=false"));
    let event = kubectl.wait_for_event_with("reason=WaitingForAdmission");
    assert!(event.contains(&old), "{event}");
    // The container may exit before this command does.
    kubectl.try_run(&format!("exec {old} -- sh -c ': >/data/go'"));
    wait_for_log("start\nstop\nstart\n");
    docker(kubectl, "service rm writer");
}

fn the_grace_period_is_a_setting(kubectl: &Kubectl) {
    let settings =
        |line: &str| kubectl.world.pontoon("a", &split_words(&format!("settings {line}")));
    let error = settings("set failover-grace-period=soon").expect_error();
    assert!(error.contains("such as 90s"), "{error}");
    settings("set failover-grace-period=1s").expect_ok();
    while_lost(kubectl, || {
        wait_until("the pod is deleted", || {
            let deletion = "get pod modest -o jsonpath={.metadata.deletionTimestamp}";
            let deletion = kubectl.try_run(deletion);
            (!deletion.ok || !deletion.out.is_empty()).then_some(())
        });
    });
    settings("unset failover-grace-period").expect_ok();
    kubectl.run("delete pod modest --ignore-not-found");
    start_modest_pod(kubectl);
}

/// Lets a pod take all of a resource. It must be the only one that suffers.
fn only_the_culprit_is_evicted(kubectl: &Kubectl, script: &str, resource: &str) {
    let state = || kubectl.field("pod modest", ".status.containerStatuses[0].state");
    let before = state();
    let name = format!("takes-{resource}");
    kubectl.apply(&greedy_pod(&name, "w", script).to_string());
    kubectl.wait_for_field(&format!("pod {name}"), ".status.reason", "Evicted");
    let event = kubectl.wait_for_event("Evicted", &name);
    assert!(event.contains(resource), "{event}");
    wait_until("the pressure ends", || {
        kubectl.field("node w", ".spec.taints[*].key").is_empty().then_some(())
    });
    assert_eq!(state(), before);
}

fn only_the_pod_that_fills_the_disk_is_evicted(kubectl: &Kubectl) {
    only_the_culprit_is_evicted(kubectl, FILL_DISK, "ephemeral-storage");
}

fn a_task_is_replaced_under_disk_pressure(kubectl: &Kubectl) {
    let in_data_dir = |script: &str| {
        let script = format!("cd {} && {script}", kubectl.world.data_dir("w").display());
        kubectl.world.run_inside("w", &["sh", "-c", &script]).expect_ok();
    };
    let has_pressure = || kubectl.field("node w", ".spec.taints[*].key").contains("disk-pressure");
    let options = "--name site --stop-grace-period 0s --constraint node.hostname==w";
    docker(kubectl, &format!("service create --detach {options} box:1 sleep 600"));
    wait_for_tasks(kubectl, "site", "w Running");
    in_data_dir("fallocate -l $(($(df --output=avail . | tail -1) - 30000))K large");
    wait_until("the pressure begins", || has_pressure().then_some(()));

    docker(kubectl, "service update --detach --env-add MODE=live site");
    wait_for_tasks(kubectl, "site", "w Shutdown");
    wait_for_tasks(kubectl, "site", "w Running");
    docker(kubectl, "service scale --detach site=2");
    wait_for_tasks(kubectl, "site", "disk almost full");

    docker(kubectl, "service rm site");
    in_data_dir("rm large");
    wait_until("the pressure ends", || (!has_pressure()).then_some(()));
}

fn only_the_pod_that_takes_the_inodes_is_evicted(kubectl: &Kubectl) {
    only_the_culprit_is_evicted(kubectl, FILL_INODES, "inodes");
}

fn only_the_pod_that_takes_the_memory_is_evicted(kubectl: &Kubectl) {
    only_the_culprit_is_evicted(kubectl, FILL_MEMORY, "memory");
}

fn an_import_that_does_not_fit_leaves_nothing(kubectl: &Kubectl) {
    let world = &kubectl.world;
    let (data, work) = (world.data_dir("w"), world.machine_dir("w"));
    let (data, work) = (data.display(), work.display());
    let shell = |script: &str| world.run_inside("w", &["sh", "-c", script]);
    let kept = format!("{data}/ballast");
    // The node keeps a tenth of the disk free.
    let [available, size] =
        ["avail", "size"].map(|column| format!("$(df --output={column} {data} | tail -1)"));
    shell(&format!("fallocate -l $(({available} - {size} / 10 - 30000))K {kept}")).expect_ok();
    shell(&format!("cd {work}; head -c 60M /dev/urandom > large; tar -cf large.tar large"))
        .expect_ok();
    let files = || shell(&format!("find {data}/images -type f -size +100k | sort")).expect_ok().out;
    let before = files();
    let error =
        world.docker("w", &["import", &format!("{work}/large.tar"), "large:1"]).expect_error();
    assert!(error.contains("free"), "{error}");
    assert_eq!(files(), before);
    for (socket, path) in [
        ("docker.sock", "/images/create?fromSrc=-&repo=large"),
        ("pontoon.sock", "/pontoon/v1/images/import?reference=large:1"),
    ] {
        let error = upload_before_reading(world, socket, path);
        assert!(error.contains("free"), "{path}: {error}");
        assert_eq!(files(), before);
    }
    shell(&format!("rm {kept}")).expect_ok();
}

/// The worker holds the second copy of each build. It drops only that copy.
fn an_old_build_makes_way_for_an_import(kubectl: &Kubectl) {
    let world = &kubectl.world;
    let project = world.machine_dir("a").join("shop");
    std::fs::create_dir(&project).unwrap();
    let write = |name: &str, content: &str| std::fs::write(project.join(name), content).unwrap();
    write("compose.yaml", "services: {web: {build: ., deploy: {replicas: 0}}}");
    write("Dockerfile", "FROM box:1\nCOPY bundle /\nCMD sleep 600");
    for bytes in [30 << 20, 1, 2] {
        write("bundle", &"x".repeat(bytes));
        world.pontoon("a", &["deploy", project.to_str().unwrap()]).expect_ok();
    }
    let disk = |field: &str| {
        let list = world.json_or_null("a", &["node", "df", "w"]);
        list["nodes"][0]["disk"][field].as_u64().unwrap()
    };
    assert!(disk("reclaimableBytes") >= 30 << 20);

    // The import takes 24 MiB, and must leave a tenth of the disk and 16 MiB free.
    let bytes = disk("freeBytes") - disk("sizeBytes") / 10 - (30 << 20);
    let ballast = world.data_dir("w").join("ballast").display().to_string();
    let work = world.machine_dir("w").display().to_string();
    let script = format!(
        "cd {work}; head -c 12M /dev/urandom > new; tar -cf new.tar new; fallocate -l {bytes} {ballast}"
    );
    world.run_inside("w", &["sh", "-c", &script]).expect_ok();
    world.docker("w", &["import", &format!("{work}/new.tar"), "new:1"]).expect_ok();
    world.run_inside("w", &["rm", &ballast]).expect_ok();

    let rollback = || world.pontoon("a", &["rollback", "shop", "--to", "1", "--dry-run"]);
    rollback().expect_ok();
    let build = kubectl.field("stackdeployments", ".items[0].spec.version.builds.web.image");
    world.pontoon("a", &["image", "rm", &build, "--yes"]).expect_ok();
    let error = rollback().expect_error();
    assert!(error.contains("no longer exists"), "{error}");
    kubectl.run("delete stack shop");
}

/// The response of w to 40 MiB. `docker` reads while it writes, and so only sometimes notices a
/// server that hangs up on an upload. This client always does.
fn upload_before_reading(world: &World, socket: &str, path: &str) -> String {
    let socket = UnixStream::connect(world.run_dir("w").join(socket)).unwrap();
    send_request(socket, "pontoon", "POST", path, &"x".repeat(40 << 20)).unwrap().1
}

/// A copy of the machine's disk has what a power failure would leave.
fn a_created_volume_is_on_the_disk(kubectl: &Kubectl) {
    let world = &kubectl.world;
    world.docker("w", &["volume", "create", "durable"]).expect_ok();
    let script = "cp disk.img copy.img && mkdir copy && mount -o loop copy.img copy && ls copy/docker-volumes";
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-c", script]).current_dir(world.machine_dir("w"));
    let volumes = run(command).expect_ok().out;
    assert!(volumes.lines().any(|name| name == "durable"), "{volumes}");
}

/// Calls Docker's API, for races that the `docker` command is too slow for.
fn call_docker(kubectl: &Kubectl, method: &str, path: &str, body: &Value) -> Value {
    let socket = UnixStream::connect(kubectl.world.run_dir("a").join("docker.sock")).unwrap();
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let (code, answer) = send_request(socket, "docker", method, path, &body).unwrap();
    assert!(code < 300 || (code == 404 && path.contains("/wait")), "{path}: {answer}");
    serde_json::from_str(&answer).unwrap_or_default()
}

/// As in `docker stack deploy`. The new content restarts the tasks while the service is updated.
fn a_changed_config_does_not_outdate_its_service(kubectl: &Kubectl) {
    let call = |method: &str, path: &str, body: Value| call_docker(kubectl, method, path, &body);
    let version = |object: &Value| format!("update?version={}", object["Version"]["Index"]);
    let configs = ["page", "style", "script"];
    for name in configs {
        call("POST", "/configs/create", json!({"Name": name, "Data": "AAAA"}));
    }
    let options = configs.map(|name| format!("--config {name}")).join(" ");
    docker(kubectl, &format!("service create --detach --name site --replicas 0 {options} box:1"));

    for number in 1000..1040 {
        let mut service = call("GET", "/services/site", Value::Null);
        for name in configs {
            let config = call("GET", &format!("/configs/{name}"), Value::Null);
            let changed = json!({"Name": name, "Data": number.to_string()});
            call("POST", &format!("/configs/{name}/{}", version(&config)), changed);
        }
        service["Spec"]["TaskTemplate"]["ContainerSpec"]["Env"] = json!([format!("N={number}")]);
        call("POST", &format!("/services/site/{}", version(&service)), service["Spec"].clone());
    }
    docker(kubectl, "service rm site");
}

fn a_network_is_free_when_its_container_is_gone(kubectl: &Kubectl) {
    let call = |method: &str, path: &str, body: Value| call_docker(kubectl, method, path, &body);
    for driver in ["bridge", "overlay"].repeat(10) {
        call(
            "POST",
            "/networks/create",
            json!({"Name": "brief", "Driver": driver, "Attachable": true}),
        );
        let host = json!({"AutoRemove": true, "NetworkMode": "brief", "PublishAllPorts": true});
        let container = json!({"Image": "box:1", "Cmd": ["echo"], "ExposedPorts": {"80/tcp": {}}, "HostConfig": host});
        call("POST", "/containers/create?name=brief", container);
        call("POST", "/containers/brief/start", Value::Null);
        call("POST", "/containers/brief/wait?condition=removed", Value::Null);
        call("DELETE", "/networks/brief", Value::Null);
    }
}

fn names_cannot_act_on_the_terminal(kubectl: &Kubectl) {
    let mut pod = greedy_pod("forger", "w", "true");
    pod["spec"]["containers"][0]["image"] = json!("x\x1b[31m\x07\r\nfake\u{9b}\u{202e}");
    kubectl.apply(&pod.to_string());
    kubectl.wait_for_field(
        "pod forger",
        ".status.containerStatuses[0].state.waiting.reason",
        "InvalidImageName",
    );
    for line in ["ps", "ps -o wide", "ps -o json", "ps -o yaml", "logs forger"] {
        let result = kubectl.world.pontoon("a", &split_words(line));
        let printed = result.out + &result.err;
        let is_harmful = |c: char| (c.is_control() && c != '\n') || c == '\u{202e}';
        assert!(
            !printed.contains(is_harmful) && !printed.contains("\nfake"),
            "{line}: {printed:?}"
        );
    }
    kubectl.run("delete pod forger");
}

/// The disk is low, but far from full, and a shell as process 1 ignores SIGTERM.
fn a_victim_that_is_slow_to_stop_is_the_only_one() {
    require("busybox");
    let disk = disk_with_room(7500);
    let Some(world) = small_machines(&["a"], &["--disk", &disk.to_string()]) else { return };
    world.form_cluster(&["a"]);
    world.pontoon("a", &["image", "import", &box_archive(&world), "box:1"]).expect_ok();
    let pods = "/api/v1/namespaces/default/pods";
    let status =
        |name: &str| world.api_get("a", &format!("{pods}/{name}")).unwrap()["status"].clone();
    let modest = greedy_pod("modest", "a", "busybox fallocate -l 8M /disk/file");
    world.api_create("a", pods, &modest);
    wait_until("a pod runs", || (status("modest")["phase"] == "Running").then_some(()));
    let left = (disk * 85 / 1000) << 20;
    let fill =
        format!("busybox fallocate -l $(($(busybox stat -fc %a*%S /disk) - {left})) /disk/file");
    let mut culprit = greedy_pod("culprit", "a", &format!("{fill}; while :; do sleep 1; done"));
    culprit["spec"]["terminationGracePeriodSeconds"] = json!(30);
    world.api_create("a", pods, &culprit);
    wait_until("the culprit has ended", || (status("culprit")["phase"] == "Failed").then_some(()));
    wait_until("the pressure ends", || {
        (!world.pontoon("a", &["node", "ls"]).out.contains("Pressure")).then_some(())
    });
    assert_eq!(status("culprit")["reason"], "Evicted");
    assert_eq!(status("modest")["phase"], "Running");
}

fn manager_status(world: &World, name: &str) -> Option<String> {
    let nodes = world.json_or_null("a", &["node", "ls"]);
    let node = nodes["nodes"].as_array()?.iter().find(|node| node["name"] == name)?;
    Some(text(&node["managerStatus"]))
}

fn a_manager_with_a_full_store_steps_aside() {
    require("kubectl");
    let Some(world) = machines(&["a", "b", "c"]) else { return };
    small_disk::mount(&world, "c");
    world.form_cluster(&["a", "b", "c"]);
    let kubectl = Kubectl::new(world);
    let world = &kubectl.world;
    let is_endpoint = || {
        let addresses = kubectl.field("endpoints kubernetes", ".subsets[*].addresses[*].ip");
        addresses.split(' ').any(|address| address == world.address("c").to_string())
    };
    small_disk::fill(world, "c", "a", "filling");
    wait_until("c is marked", || manager_status(world, "c").filter(|status| status == "Stalled"));
    wait_until("c has left the API's endpoints", || (!is_endpoint()).then_some(()));
    let refusal = world.kubectl("c", &["get", "pods"]).expect_error();
    assert!(refusal.contains("full"), "{refusal}");
    // Its agent hears of this pod only from another manager.
    let on_c = r#"'--overrides={"spec":{"nodeName":"c"}}'"#;
    kubectl.run(&format!("run late --image pontoon.local/hello {on_c}"));
    kubectl.wait_for_field("pod late", ".status.phase", "Running");
    small_disk::free_space(world, "c");
    wait_until("c is an endpoint again", || is_endpoint().then_some(()));
    wait_until("c is healed", || manager_status(world, "c").filter(|status| status == "Reachable"));
    assert_eq!(kubectl.field("pod late", ".status.containerStatuses[0].restartCount"), "0");
    small_disk::fill(world, "c", "a", "again");
    world.run_inside("c", &["pkill", "-TERM", "-f", "pontoon daemon"]).expect_ok();
    // The machine ends with a daemon that has ended without an error.
    wait_until("the daemon has ended", || (!world.run_inside("c", &["true"]).ok).then_some(()));
}
