//! What a task gets from its node, and what it does not inherit from the task before.

use std::collections::BTreeSet;
use std::fs;

use serde_json::Value;

use super::requests::get;
use super::{NODES, Swarm};
use crate::world::wait_until;

/// Counts the traces of earlier tasks, leaves its own, and fails until the fourth run.
const SCRIPT: &str = r#"
echo run >> /named/runs
runs=$(busybox wc -l < /named/runs)
traces=$(busybox ls /anonymous /memory /dev/shm /dev/mqueue / | busybox grep -c trace)
echo "run $runs finds $traces $(busybox grep -c trace /etc/hosts) as $(busybox cat /name)"
touch /anonymous/trace /memory/trace /dev/shm/trace /dev/mqueue/trace /trace
echo 192.0.2.1 trace >> /etc/hosts
test "$runs" -ge 4 && exec httpd -f -p 80 -h /www
"#;

/// The last task is also reached in its network and at its port, and has its own template.
pub(super) fn each_task_starts_empty_and_keeps_its_log(swarm: &Swarm) {
    let file = swarm.world.machine_dir("a").join("content");
    fs::write(&file, SCRIPT).unwrap();
    swarm.docker(&format!("config create script {}", file.display()));
    fs::write(&file, r#"{{ env "WHO" }}-{{ secret "word" }}-{{ .Task.ID }}"#).unwrap();
    swarm.docker(&format!("config create --template-driver golang name {}", file.display()));
    fs::write(&file, "hidden").unwrap();
    swarm.docker(&format!("secret create word {}", file.display()));
    swarm.docker(
        "service create --detach --name fresh --constraint node.hostname==c --restart-delay 100ms \
         --mount type=volume,target=/anonymous --mount type=tmpfs,target=/memory \
         --mount type=volume,source=fresh,target=/named --network demo-network \
         --publish mode=host,target=80,published=8099 --stop-grace-period 0s --env WHO=me \
         --config script --config name --secret word --log-opt mode=non-blocking \
         --no-healthcheck --entrypoint sh web:1 /script",
    );

    let has_runs = |count: usize| {
        move |out: &str| (1..=count).all(|run| out.contains(&format!("run {run} finds")))
    };
    swarm.wait_for_output("service logs --raw fresh", has_runs(4));
    let task = swarm.wait_for_tasks("fresh", 1, &["c"]).remove(0);
    let log = swarm.docker("service logs --raw fresh");
    assert_eq!(log.matches("finds 0 0 as me-hidden-").count(), 4, "{log}");
    assert!(log.contains(task.container.rsplit('.').next().unwrap()), "{log}");
    wait_until("the task has its port", || get(swarm.world.address("c"), 8099).ok());
    let client = swarm.tasks("web").remove(0);
    let fetch = r#"sh -c 'printf "GET /cgi-bin/task HTTP/1.0\r\n\r\n" | nc -w 5 fresh 80'"#;
    wait_until("the task is in its network", || {
        swarm.exec(&client, fetch).out.contains("200 OK").then_some(())
    });

    // An update replaces the pod.
    swarm.docker("service update --detach --force fresh");
    swarm.wait_for_output("service logs --raw fresh", has_runs(5));
    swarm.docker("service rm fresh");
}

/// Several tasks on one node each get a port of their own.
pub(super) fn nodes_choose_host_ports(swarm: &Swarm) {
    swarm.docker(
        "service create --detach --name any --replicas 2 --constraint node.hostname==c \
         --publish mode=host,target=80 web:1",
    );

    let mut hosts = BTreeSet::new();
    for task in swarm.wait_for_tasks("any", 2, &["c"]) {
        let id = task.container.rsplit('.').next().unwrap();
        let format = "'{{json .Status.PortStatus.Ports}}'";
        let ports = swarm.docker(&format!("inspect --type task --format {format} {id}"));
        let ports: Value = serde_json::from_str(&ports).unwrap();
        assert_eq!((&ports[0]["TargetPort"], ports.get(1)), (&80.into(), None), "{ports}");
        let port = u16::try_from(ports[0]["PublishedPort"].as_u64().unwrap()).unwrap();
        let shown = swarm.docker(&format!("port {} 80", task.container));
        assert!(shown.starts_with(&format!("0.0.0.0:{port}\n")), "{shown}");

        let answer = wait_until("the port answers", || get(swarm.world.address("c"), port).ok());
        let url = format!("http://[::1]:{port}/cgi-bin/task");
        let curl = ["curl", "--silent", "--noproxy", "*", "--max-time", "5", &url];
        assert!(swarm.world.run_inside("c", &curl).out.contains(&answer.host));
        hosts.insert(answer.host);
    }
    assert_eq!(hosts.len(), 2);
    swarm.docker("service rm any");
}

/// Starts the global service `everywhere`.
pub(super) fn start_global(swarm: &Swarm) {
    swarm.docker("service create --detach --name everywhere --mode global web:1");
    swarm.wait_for_tasks("everywhere", NODES.len(), &NODES);
}

/// The task of `everywhere` on the lost node c is shut down, and not counted.
pub(super) fn check_global_without_c(swarm: &Swarm) {
    swarm.wait_for_tasks("everywhere", 2, &["a", "b"]);
    let replicas = swarm.docker("service ls --filter name=everywhere --format '{{.Replicas}}'");
    assert_eq!(replicas, "2/2\n");
    let format = "'{{.DesiredState}} {{.CurrentState}}'";
    let on_c = swarm.docker(&format!("node ps --filter name=everywhere --format {format} c"));
    assert!(on_c.starts_with("Shutdown Shutdown"), "{on_c}");
}
