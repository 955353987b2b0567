//! Device plugins and CDI. The devices have a major number without a driver, so opening one fails
//! with [`ALLOWED`] if the container's cgroup permits it, and with [`DENIED`] otherwise.

mod plugin;

use std::fs;
use std::path::PathBuf;

use pontoon_model::docker::DeviceMapping;
use pontoon_model::names::ANNOTATION_CONTAINER;
use rustix::fs::{CWD, FileType, Mode, makedev, mknodat};
use serde_json::{Value, json};

use super::kubectl::{install_busybox, split_words};
use super::saved_images;
use crate::harness::{require, scenario};
use crate::world::{CommandOutput, World, cluster_of_managers, run_with_input, text, wait_until};
use plugin::{Offer, Plugin};

const STICK: &str = "example.com/stick";
const GPU: &str = "nvidia.com/gpu";
/// Linux keeps it for examples.
const MAJOR: u32 = 42;
const ALLOWED: &str = "No such device or address";
const DENIED: &str = "Operation not permitted";

/// Finds the container's root as NVIDIA's hooks do, and links to a library that is mounted there.
const HOOK: &str = r#"bundle=$(sed 's/.*"bundle":"\([^"]*\)".*/\1/')
    root=$(sed 's/.*"path":"\([^"]*\)".*/\1/' "$bundle/config.json")
    test -f "$root/lib/gpu.so.1" && ln -sf gpu.so.1 "$root/lib/$LINK""#;

scenario!(one_node: set_up => [
    docker_gets_devices_of_cdi,
    a_failed_hook_says_why,
    only_a_plugin_gives_a_pod_a_gpu,
    a_device_has_one_pod_also_after_a_reboot,
]);

fn set_up() -> Option<World> {
    for program in ["busybox", "docker", "kubectl"] {
        require(program);
    }
    let world = cluster_of_managers(&["a"])?;
    let root = world.machine_dir("a").join("probe");
    install_busybox(&root, &["cat", "grep", "id", "ls", "mknod", "sh", "sleep", "stat", "true"]);
    let archive = saved_images::save(&root, &[(&["probe:1"], json!({"Env": ["PATH=/bin"]}))]);
    docker(&world, &format!("load --input {archive}")).expect_ok();

    let hardware = hardware(&world);
    fs::create_dir(&hardware).unwrap();
    fs::write(hardware.join("manual"), "read me\n").unwrap();
    for minor in 0..2 {
        let (path, number) = (hardware.join(minor.to_string()), makedev(MAJOR, minor));
        mknodat(CWD, path, FileType::CharacterDevice, Mode::RUSR | Mode::WUSR, number).unwrap();
    }

    let gpu = |name: &str| {
        let node = json!({"path": format!("/dev/gpu{name}"), "hostPath": hardware.join(name)});
        json!({"name": name, "containerEdits": {"deviceNodes": [node]}})
    };
    let library = json!({"hostPath": hardware.join("manual"), "containerPath": "/lib/gpu.so.1",
                         "options": ["ro", "nosuid", "nodev", "rbind", "rprivate"]});
    let edits = json!({"env": ["GPU=yes"], "mounts": [library], "additionalGids": [44],
                       "hooks": [hook(HOOK, 20)]});
    write_spec(&world, GPU, &json!([gpu("0"), gpu("1")]), &edits);
    Some(world)
}

fn hardware(world: &World) -> PathBuf {
    world.machine_dir("a").join("hardware")
}

fn hook(script: &str, timeout: u32) -> Value {
    json!({"hookName": "createContainer", "path": "/bin/sh", "args": ["sh", "-c", script],
           "env": ["LINK=gpu.so"], "timeout": timeout})
}

fn write_spec(world: &World, kind: &str, devices: &Value, edits: &Value) {
    let directory = world.data_dir("a").join("cdi");
    fs::create_dir_all(&directory).unwrap();
    let spec =
        json!({"cdiVersion": "0.7.0", "kind": kind, "devices": devices, "containerEdits": edits});
    let name = kind.replace('/', "-") + ".json";
    fs::write(directory.join(name), spec.to_string()).unwrap();
}

fn start_plugin(world: &World, resource: &'static str) -> Plugin {
    let offer = Offer { resource, hardware: hardware(world), is_gpu: resource == GPU };
    Plugin::start(&world.data_dir("a").join("kubelet"), offer)
}

fn docker(world: &World, line: &str) -> CommandOutput {
    world.docker("a", &split_words(line))
}

/// A container that sleeps, with one device of each of these resources.
fn container(name: &str, resources: &[&str]) -> Value {
    let limits: Value = resources.iter().map(|resource| (*resource, 1)).collect();
    json!({"name": name, "image": "probe:1", "command": ["sleep", "600"],
           "resources": {"limits": limits}})
}

fn create_pod(world: &World, name: &str, annotations: &Value, mut spec: Value) -> CommandOutput {
    spec["terminationGracePeriodSeconds"] = json!(0);
    let metadata = json!({"name": name, "labels": {"app": name}, "annotations": annotations});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec});
    run_with_input(world.kubectl_command("a", &["create", "-f", "-"]), &pod.to_string())
}

/// What a script prints in a pod, once that runs.
fn shell(world: &World, pod: &str, script: &str) -> String {
    let script = format!("exec 2>&1; {script}; true");
    wait_until(&format!("{pod} runs"), || {
        let result = world.pontoon("a", &["exec", pod, "--", "sh", "-c", &script]);
        result.ok.then_some(result.out)
    })
}

fn wait_for_amounts(world: &World, resource: &str, expected: [&str; 2]) {
    wait_until(&format!("the node has {expected:?} of {resource}"), || {
        let status = &world.kubectl_get("a", &["node", "a"])["status"];
        let amounts = ["capacity", "allocatable"].map(|list| status[list][resource].as_str());
        (amounts == expected.map(Some)).then_some(())
    });
}

fn docker_gets_devices_of_cdi(world: &World) {
    let run = |options: &str, script: &str| {
        let line = format!("run --rm {options} probe:1 sh -c 'exec 2>&1; {script}; true'");
        docker(world, &line).expect_ok().out
    };
    let script = "cat /lib/gpu.so; echo $GPU; id -G; ls /dev/gpu*; stat -c %u /dev/gpu1";
    assert_eq!(
        run("--gpus all --user 7:7 --read-only", script),
        "read me\nyes\n7 44\n/dev/gpu0\n/dev/gpu1\n7\n"
    );
    assert!(run("--gpus 1", "grep gpu.so.1 /proc/mounts").contains(" ro,nosuid,nodev"));

    let script = format!("cat /dev/gpu1; mknod /dev/other c {MAJOR} 0; cat /dev/other");
    for options in ["--gpus device=1", "--device nvidia.com/gpu=1"] {
        let output = run(options, &script);
        let lines: Vec<&str> = output.lines().collect();
        assert!(lines[0].ends_with(ALLOWED) && lines[1].ends_with(DENIED), "{output}");
    }

    let error = docker(world, "run --rm --gpus 3 probe:1 true").expect_error();
    assert!(error.contains("this node's nvidia.com/gpu are 0, 1"), "{error}");
    let info = docker(world, "info --format '{{json .DiscoveredDevices}}'").expect_ok().out;
    assert!(info.contains(r#""ID":"nvidia.com/gpu=1""#), "{info}");
}

fn a_failed_hook_says_why(world: &World) {
    let cases = [
        ("fails", hook("echo no driver >&2; exit 3", 20), "has failed with code 3: no driver"),
        ("hangs", hook("sleep 600", 1), "has not ended in 1 s"),
    ];
    let device = |(name, hook, _): &(&str, Value, &str)| json!({"name": name, "containerEdits": {"hooks": [hook]}});
    write_spec(world, "example.com/broken", &cases.iter().map(device).collect(), &json!({}));

    for (name, _, expected) in cases {
        let line = format!("run --rm --device example.com/broken={name} probe:1 true");
        let error = docker(world, &line).expect_error();
        assert!(error.contains(expected), "{error}");
    }
}

fn only_a_plugin_gives_a_pod_a_gpu(world: &World) {
    let _plugin = start_plugin(world, GPU);
    wait_for_amounts(world, GPU, ["2", "1"]);
    let label = |label| world.kubectl("a", &["label", "namespace", "default", label]).expect_ok();
    label("pod-security.kubernetes.io/enforce=baseline");

    let spec = json!({"containers": [container("main", &[GPU])], "shareProcessNamespace": true});
    create_pod(world, "granted", &json!({}), spec).expect_ok();
    assert_eq!(shell(world, "granted", "ls /dev/gpu*; cat /lib/gpu.so"), "/dev/gpu0\nread me\n");

    let mut plain = container("main", &[]);
    plain["env"] = json!([{"name": "NVIDIA_VISIBLE_DEVICES", "value": "0"}]);
    let spec = json!({"containers": [plain]});
    let annotations = json!({"cdi.k8s.io/own": "nvidia.com/gpu=0"});
    create_pod(world, "plain", &annotations, spec.clone()).expect_ok();
    assert_eq!(shell(world, "plain", "ls /dev | grep -c gpu"), "0\n");

    let devices = [DeviceMapping::cdi("gpu=all")];
    let settings = json!({"devices": devices}).to_string();
    let annotations = json!({ANNOTATION_CONTAINER: settings});
    let error = create_pod(world, "docker", &annotations, spec).expect_error();
    assert!(error.contains("must not set devices"), "{error}");

    label("pod-security.kubernetes.io/enforce-");
    world.kubectl("a", &["delete", "pod", "granted", "plain"]).expect_ok();
}

fn a_device_has_one_pod_also_after_a_reboot(world: &World) {
    let plugin = start_plugin(world, STICK);
    wait_for_amounts(world, STICK, ["2", "2"]);
    let mut init = container("init", &[STICK]);
    init["command"] = json!(["stat", "/dev/stick"]);
    let spec = json!({"initContainers": [init], "containers": [container("main", &[STICK])]});
    let stick = |pod| shell(world, pod, "echo $STICK $(stat -c %T /dev/stick)");
    for (pod, expected) in [("first", "0 0\n"), ("second", "1 1\n")] {
        create_pod(world, pod, &json!({}), spec.clone()).expect_ok();
        assert_eq!(stick(pod), expected);
    }
    let output = shell(world, "second", "cat /manual /dev/stick");
    assert!(output.starts_with("read me\n") && output.contains(ALLOWED), "{output}");

    // The second pod would get the first free device, if its own were forgotten.
    world.kubectl("a", &["delete", "pod", "first"]).expect_ok();
    drop(plugin);
    wait_for_amounts(world, STICK, ["2", "0"]);
    world.kill("a");
    world.start("a");
    wait_until("the pod waits for its plugin", || {
        let pod = world.api_get("a", "/api/v1/namespaces/default/pods/second")?;
        pod["status"].to_string().contains("waiting for the device plugin").then_some(())
    });
    let _plugin = start_plugin(world, STICK);
    assert_eq!(stick("second"), "1 1\n");

    // A pod that has finished frees its device, although its object stays.
    let mut once = container("main", &[STICK]);
    once["command"] = json!(["stat", "/dev/stick"]);
    let spec = json!({"restartPolicy": "Never", "containers": [once]});
    create_pod(world, "once", &json!({}), spec).expect_ok();
    wait_until("the pod has finished", || {
        (world.kubectl_get("a", &["pod", "once"])["status"]["phase"] == "Succeeded").then_some(())
    });

    let create = format!("service create -d --name task --generic-resource {STICK}=1 probe:1");
    docker(world, &format!("{create} sleep 600")).expect_ok();
    let task = wait_until("the service has a task", || {
        let pods = world.kubectl_get("a", &["pods"]);
        let mut names = pods["items"].as_array()?.iter().map(|pod| text(&pod["metadata"]["name"]));
        names.find(|name| name.starts_with("task"))
    });
    assert_eq!(stick(&task), "0 0\n");
}
