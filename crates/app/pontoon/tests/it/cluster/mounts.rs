//! What is mounted in the containers of pods, services and `docker run`. The image `nest:1` has
//! busybox, the symlink `/var/run`, and the volume `/srv`.

use std::fs;
use std::os::unix::fs::symlink;
use std::os::unix::net::UnixListener;
use std::process::Command;

use serde_json::{Value, json};

use super::kubectl::clients::{DEADLINE, with_deadline};
use super::kubectl::{install_busybox, split_words};
use super::saved_images;
use crate::harness::{require, scenario};
use crate::world::{CommandOutput, World, cluster_of_managers, run, run_with_input, wait_until};

scenario!(one_node: set_up => [
    a_claim_below_a_later_volume_gets_the_data,
    mounts_below_a_config_map_outlast_its_update,
    dockers_volumes_are_mounted_by_depth,
    files_of_any_kind_are_bound,
    a_failed_start_frees_its_port,
    files_are_copied_into_volumes_before_the_start,
    binds_are_shared_and_memory_has_options,
]);

fn set_up() -> Option<World> {
    for program in ["busybox", "docker", "kubectl"] {
        require(program);
    }
    let world = cluster_of_managers(&["a"])?;
    let root = world.machine_dir("a").join("nest");
    install_busybox(&root, &["cat", "grep", "ls", "mkdir", "sh", "sleep", "stat", "touch", "true"]);
    for directory in ["run", "var", "seeded"] {
        fs::create_dir(root.join(directory)).unwrap();
    }
    fs::write(root.join("seeded/image"), "").unwrap();
    symlink("../run", root.join("var/run")).unwrap();
    let config = json!({"Env": ["PATH=/bin"], "Volumes": {"/srv": {}}});
    let archive = saved_images::save(&root, &[(&["nest:1"], config)]);
    output(&world, &format!("load --input {archive}"));
    Some(world)
}

fn docker(world: &World, line: &str) -> CommandOutput {
    let mut command = Command::new(require("docker"));
    command.env("DOCKER_HOST", format!("unix://{}/docker.sock", world.run_dir("a").display()));
    command.args(split_words(line));
    run(with_deadline(&command, DEADLINE))
}

#[track_caller]
fn output(world: &World, line: &str) -> String {
    docker(world, line).expect_ok().out
}

fn apply(world: &World, object: &Value) {
    run_with_input(world.kubectl_command("a", &["apply", "-f", "-"]), &object.to_string())
        .expect_ok();
}

/// Starts a pod of the user 1001. Each mount is a volume, a path and a `subPath`.
fn start_pod(world: &World, name: &str, volumes: &Value, mounts: &[[&str; 3]]) {
    let mount =
        |[name, path, part]: &[&str; 3]| json!({"name": name, "mountPath": path, "subPath": part});
    let container = json!({
        "name": "main", "image": "nest:1", "command": ["sleep", "600"],
        "volumeMounts": mounts.iter().map(mount).collect::<Value>(),
    });
    let spec = json!({
        "terminationGracePeriodSeconds": 0, "containers": [container], "volumes": volumes,
        "securityContext": {"runAsUser": 1001, "runAsGroup": 1001},
    });
    let metadata = json!({"name": name, "labels": {"app": name}});
    apply(world, &json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}));
    world.wait_for_pods("a", name, 1);
}

#[track_caller]
fn shell(world: &World, pod: &str, script: &str) -> String {
    world.pontoon("a", &["exec", pod, "--", "sh", "-ec", script]).expect_ok().out
}

fn a_claim_below_a_later_volume_gets_the_data(world: &World) {
    let spec =
        json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}});
    let (kind, metadata) = ("PersistentVolumeClaim", json!({"name": "data"}));
    apply(world, &json!({"apiVersion": "v1", "kind": kind, "metadata": metadata, "spec": spec}));
    let volumes = json!([
        {"name": "claim", "persistentVolumeClaim": {"claimName": "data"}},
        {"name": "empty", "emptyDir": {}},
    ]);
    let mounts = [
        ["claim", "/app/data/", "one/two"],
        ["claim", "/run/x/../app", "three"],
        ["claim", "/srv/data", "four"],
        ["empty", "app", "app"],
        ["empty", "/var/run", "run"],
    ];
    start_pod(world, "writer", &volumes, &mounts);
    shell(world, "writer", "touch /app/own /app/data/a /run/app/b /srv/data/c");
    shell(world, "writer", "grep -q . /run/secrets/kubernetes.io/serviceaccount/token");
    start_pod(world, "reader", &volumes, &[["empty", "/all/one", ""], ["claim", "/all", ""]]);
    assert_eq!(shell(world, "reader", "ls /all/*/*"), "/all/four/c\n/all/three/b\n");
}

fn mounts_below_a_config_map_outlast_its_update(world: &World) {
    let config_map = |name: &str, text: &str| {
        let (metadata, data) = (json!({"name": name}), json!({"a": text, "b": text}));
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data})
    };
    apply(world, &config_map("outer", "1"));
    apply(world, &config_map("inner", "i"));
    let items = json!([{"key": "a", "path": "sub/a"}, {"key": "b", "path": "b"}]);
    let volumes = json!([
        {"name": "outer", "configMap": {"name": "outer", "items": items}},
        {"name": "inner", "configMap": {"name": "inner"}},
    ]);
    let mounts = [
        ["inner", "/etc/sub/inner", ""],
        ["inner", "/etc/b", "a"],
        ["inner", "/etc/new/file", "a"],
        ["outer", "/etc", ""],
        ["inner", "/var/run/secrets", ""],
    ];
    start_pod(world, "nested", &volumes, &mounts);
    let read = "grep -q nested /etc/hosts; grep -q . /run/secrets/kubernetes.io/serviceaccount/token
        cd /etc; cat sub/a sub/inner/a b new/file /run/secrets/a; grep -c ' /etc .* ro,' /proc/mounts";
    assert_eq!(shell(world, "nested", read), "1iiii1\n");
    apply(world, &config_map("outer", "2"));
    wait_until("the files are updated", || {
        (shell(world, "nested", "cat /etc/sub/a") == "2").then_some(())
    });
    assert_eq!(shell(world, "nested", read), "2iiii1\n");
}

fn dockers_volumes_are_mounted_by_depth(world: &World) {
    let volumes = "-v inner:/srv/data/ -v linked:/run/a/../b -v outer:/var/run:ro";
    output(world, &format!("run --rm {volumes} nest:1 touch /srv/data/run /run/b/run"));
    let mounts = "--mount src=inner,dst=/app/data --mount src=outer,dst=/app --workdir /app/new";
    let job = "--mode replicated-job --no-resolve-image --name job";
    output(world, &format!("service create {job} {mounts} nest:1 touch /app/data/task"));
    let found = output(world, "run --rm -v inner:/v/i -v linked:/v/l nest:1 sh -c 'echo /v/*/*'");
    assert_eq!(found, "/v/i/run /v/i/task /v/l/run\n");
}

fn files_of_any_kind_are_bound(world: &World) {
    let dir = world.machine_dir("a").join("kinds");
    fs::create_dir(&dir).unwrap();
    fs::write(dir.join("file"), "text").unwrap();
    symlink("file", dir.join("link")).unwrap();
    symlink("/dev/null", dir.join("device")).unwrap();
    let _socket = UnixListener::bind(dir.join("socket")).unwrap();
    let (fifo, mode) = (rustix::fs::FileType::Fifo, rustix::fs::Mode::RWXU);
    rustix::fs::mknodat(rustix::fs::CWD, dir.join("fifo"), fifo, mode, 0).unwrap();
    let names = ["device", "fifo", "file", "link", "missing", "socket"];
    let binds = names.map(|name| format!("-v {}/../kinds/{name}:/m/{name}", dir.display()));
    let line = format!("run --rm {} nest:1 sh -c 'stat -c %F /m/*'", binds.join(" "));
    let kinds = "character special file\nfifo\nregular file\nregular file\ndirectory\nsocket\n";
    assert_eq!(output(world, &line), kinds);
}

fn a_failed_start_frees_its_port(world: &World) {
    let failing = "run --rm --publish 8080:80 --volume /dev/null:/seeded nest:1 true";
    for _ in 0..2 {
        let error = docker(world, failing).expect_error();
        assert!(error.contains("the container has a directory"), "{error}");
    }
    output(world, "run --rm --publish 8080:80 nest:1 true");
}

fn files_are_copied_into_volumes_before_the_start(world: &World) {
    let file = world.machine_dir("a").join("copied");
    fs::write(&file, "").unwrap();
    output(
        world,
        "create --name seed -v deep:/fresh/deep -v fresh:/fresh -v full:/seeded nest:1 true",
    );
    for path in ["/fresh/", "/fresh/deep", "/seeded"] {
        output(world, &format!("cp {} seed:{path}", file.display()));
    }
    output(world, "rm seed");
    let volumes = "-v deep:/v/a -v fresh:/v/b -v full:/v/c";
    let found = output(world, &format!("run --rm {volumes} nest:1 sh -c 'echo /v/*/*'"));
    assert_eq!(found, "/v/a/copied /v/b/copied /v/b/deep /v/c/copied /v/c/image\n");
}

fn binds_are_shared_and_memory_has_options(world: &World) {
    let dir = world.machine_dir("a").join("shared").display().to_string();
    let share = format!("mkdir {dir}; mount -t tmpfs tmpfs {dir}; mount --make-shared {dir}");
    world.run_inside("a", &["sh", "-ec", &share]).expect_ok();
    let options = format!("--cap-add SYS_ADMIN -v {dir}:/m:rshared --tmpfs /t:noatime,nr_inodes=9");
    let script = "mkdir /m/new; busybox mount -t tmpfs own /m/new; grep noatime /proc/mounts";
    let memory = output(world, &format!("run --rm {options} nest:1 sh -ec '{script}'"));
    assert!(memory.contains(" /t tmpfs rw,nosuid,nodev,noexec,noatime,nr_inodes=9"), "{memory}");
    let mounts = world.run_inside("a", &["cat", "/proc/mounts"]).expect_ok().out;
    assert!(mounts.contains(&format!("own {dir}/new tmpfs")), "{mounts}");
}
