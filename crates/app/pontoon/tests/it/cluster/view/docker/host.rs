//! What tools find on the host, beyond the recorded lives: tasks, cgroup parents and the socket.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use serde_json::Value;

use super::Engine;
use super::life::ROOT;
use super::running::SLEEP;
use crate::world::{text, wait_until};

pub(super) fn tasks_have_the_files_and_events_of_containers(engine: &Engine) {
    let since = Timestamp::now();
    engine.output("network create --driver overlay shop_back");
    let create = "service create --detach --no-resolve-image --name shipped --network shop_back";
    let options =
        "--init --mount src=shipped,dst=/data --log-driver json-file --log-opt tag={{.Name}}";
    engine.output(&format!("{create} {options} probe:1 sh -c 'echo hi; exec busybox sleep 600'"));
    let (task, facts) = wait_until("the task has logged", || {
        let id = engine.output("ps --quiet --filter name=shipped.1 --filter status=running");
        let task: Value =
            serde_json::from_str(&engine.docker(&format!("inspect {id}")).out).ok()?;
        let facts = engine.host_facts(task.get(0)?);
        facts.iter().any(|fact| fact.starts_with("log 0")).then(|| (task[0].clone(), facts))
    });

    let (root, name) = (engine.output(ROOT), text(&task["Name"]));
    let entry = r#""log":"hi\n","stream":"stdout","time":true"#;
    for expected in [
        format!("mount = {root}/volumes/shipped/_data true"),
        format!("LogPath = {root}/containers/$OWN/$OWN-json.log"),
        format!(r#"log 0 = {{"attrs":{{"tag":"{}"}},{entry}}}"#, &name[1..]),
        format!("HostsPath = {root}/containers/$OWN/hosts true"),
        "cgroup has ID = true".to_owned(),
    ] {
        assert!(facts.contains(&expected), "no {expected} in {facts:#?}");
    }
    assert_eq!(engine.output("service logs --raw shipped"), "hi");
    assert!(engine.world.data_dir("a").join("docker-volumes/shipped/_data").is_dir());

    engine.output("service rm shipped");
    let events = wait_until("the task is destroyed", || {
        let mut events = engine.events(since, Timestamp::now());
        events.retain(|event| {
            [&event["Actor"]["ID"], &event["Actor"]["Attributes"]["container"]]
                .contains(&&task["Id"])
        });
        (events.last()?["Action"] == "destroy").then_some(events)
    });
    let actions: Vec<String> = events.iter().map(|event| text(&event["Action"])).collect();
    assert_eq!(
        actions.join(" "),
        "create connect mount start kill disconnect unmount stop die destroy"
    );
    assert_eq!(events[1]["Actor"]["Attributes"]["name"], "shop_back");
}

pub(super) fn containers_share_their_cgroup_parent(engine: &Engine) {
    let root = ["/sys/fs/cgroup/pids", "/sys/fs/cgroup"].map(PathBuf::from);
    let root = root.into_iter().find(|root| root.is_dir()).unwrap();
    let node = root.join(engine.world.cgroup_parent("a").trim_matches('/'));
    let pods = |parent: &Path| {
        fs::read_dir(parent).unwrap().flatten().filter(|entry| entry.path().is_dir()).count()
    };
    fs::create_dir_all(node.join("by-hand")).unwrap();

    // The first has the options of buildx.
    for (name, options) in [
        ("one", "--privileged --init --cgroup-parent /docker/buildx"),
        ("two", "--memory 64m --cgroup-parent docker/buildx"),
        ("three", "--cgroup-parent by-hand"),
    ] {
        engine.output(&format!("run --detach --name {name} {options} {SLEEP}"));
    }
    assert_eq!([pods(&node.join("docker/buildx")), pods(&node.join("by-hand"))], [2, 1]);
    let stats = engine.output("stats --no-stream --format {{.PIDs}}/{{.MemUsage}} two");
    assert!(stats.starts_with("1/") && stats.ends_with("/ 64MiB"), "{stats}");
    let error = engine.docker(&format!("create --cgroup-parent ../other {SLEEP}")).expect_error();
    assert!(error.contains("invalid cgroup parent"), "{error}");

    engine.output("rm --force three");
    wait_until("its cgroup is gone", || (pods(&node.join("by-hand")) == 0).then_some(()));
    engine.output("rm --force one two");
    wait_until("the parents are gone", || (!node.join("docker").exists()).then_some(()));
    fs::remove_dir(node.join("by-hand")).unwrap();
}

pub(super) fn a_group_can_use_the_socket(engine: &Engine) {
    let access =
        |path: &Path| fs::metadata(path).map(|file| (file.mode() & 0o777, file.gid())).unwrap();
    let (socket, directory) = (&engine.socket, engine.socket.parent().unwrap());
    assert_eq!(access(socket).0, 0o660);

    for (group, of_socket, of_directory) in
        [("4242", (0o660, 4242), 0o710), ("none", (0o600, 0), 0o700)]
    {
        engine.world.kill("a");
        engine.world.start_with_variable("a", "PONTOON_DOCKER_GROUP", group);
        wait_until("the engine runs", || engine.docker("version").ok.then_some(()));
        assert_eq!((access(socket), access(directory).0), (of_socket, of_directory), "{group}");
        assert_eq!(access(&directory.join("pontoon.sock")), (0o600, 0));
    }
}
