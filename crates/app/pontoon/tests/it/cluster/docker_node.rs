//! Containers of `docker run` and their bridge networks belong to their node: they work before it
//! joins a cluster, without a manager, and after it has left. They run on the machine b.

use std::process::Command;

use serde_json::Value;

use super::kubectl::clients::{DEADLINE, with_deadline};
use super::kubectl::{box_archive, split_words};
use crate::harness::{require, scenario};
use crate::workload::Workload;
use crate::world::{CommandOutput, World, machines, run_with_input, wait_until};

/// Serves the text `served`, and at `/cgi-bin/client` the address of the client.
const SERVE: &str = r##"sh -c 'busybox mkdir -p /tmp/cgi-bin; cd /tmp; echo served > index.html
    printf "#!/bin/sh\necho; echo \$REMOTE_ADDR\n" > cgi-bin/client; busybox chmod +x cgi-bin/client
    exec busybox httpd -f -p 0.0.0.0:80'"##;

scenario!(a_node_of_its_own: set_up => [
    bridges_are_on_the_host,
    ports_are_published_on_ipv6,
    a_bridge_can_have_ipv6,
    containers_share_processes,
    containers_have_dockers_names,
    networks_are_isolated,
    containers_share_and_link,
    containers_go_on_in_a_cluster,
    containers_reach_the_cluster (after containers_go_on_in_a_cluster),
    a_service_can_have_port_53 (after containers_reach_the_cluster),
    images_are_listed_as_in_docker (after containers_reach_the_cluster),
    a_container_can_join_the_pod_network (after containers_reach_the_cluster),
    containers_need_no_manager (after containers_go_on_in_a_cluster),
    leaving_spares_containers (after containers_need_no_manager),
]);

fn docker_on(world: &World, machine: &str, line: &str) -> CommandOutput {
    let mut command = Command::new(require("docker"));
    let socket = world.run_dir(machine).join("docker.sock");
    command.env("DOCKER_HOST", format!("unix://{}", socket.display()));
    command.args(split_words(line));
    run_with_input(with_deadline(&command, DEADLINE), "")
}

fn docker(world: &World, line: &str) -> CommandOutput {
    docker_on(world, "b", line)
}

/// The output of a command that must succeed, without the white space around it.
#[track_caller]
fn output(world: &World, line: &str) -> String {
    docker(world, line).expect_ok().out.trim().to_owned()
}

/// The result of a script in a new container with these options.
fn script(world: &World, options: &str, script: &str) -> CommandOutput {
    docker(world, &format!("run --rm --init {options} box:1 sh -c '{script}'"))
}

/// A script that prints the body of a response.
fn get(address: &str, port: u16, path: &str) -> String {
    format!("busybox timeout 2 busybox wget -qO- http://{address}:{port}{path}")
}

/// The body of a response to a program of the machine b.
fn get_from_host(world: &World, address: &str, port: u16, path: &str) -> String {
    let url = format!("http://{address}:{port}{path}");
    let curl = ["curl", "--silent", "--noproxy", "*", "--max-time", "5", &url];
    world.run_inside("b", &curl).out.trim().to_owned()
}

/// A script that prints the addresses of a name.
fn look_up(name: &str) -> String {
    format!(r#"busybox nslookup -type=a {name} | busybox sed -n "s/^Address: //p""#)
}

fn inspect(world: &World, container: &str, template: &str) -> String {
    output(world, &format!("inspect --format '{{{{{template}}}}}' {container}"))
}

/// The container `web` in the network `back` on b, which is in no cluster.
fn set_up() -> Option<World> {
    for program in ["busybox", "curl", "dig", "docker"] {
        require(program);
    }
    let world = machines(&["a", "b"])?;
    output(&world, &format!("import {} box:1", box_archive(&world)));
    // As Mailcow's file has it.
    let options =
        "--subnet 172.22.1.0/24 --subnet fd4d::/64 -o com.docker.network.bridge.name=br-mail";
    output(&world, &format!("network create {options} back"));
    let options = "--name web --network back --network-alias www --restart always -p 8080:80";
    output(&world, &format!("run --detach {options} box:1 {SERVE}"));
    wait_for_web(&world);
    Some(world)
}

fn wait_for_web(world: &World) {
    wait_until("the published port responds", || {
        (get_from_host(world, "127.0.0.1", 8080, "/") == "served").then_some(())
    });
}

fn bridges_are_on_the_host(world: &World) {
    let address = inspect(world, "web", ".NetworkSettings.Networks.back.IPAddress");
    assert_eq!(address, "172.22.1.2");
    assert_eq!(get_from_host(world, &address, 80, "/cgi-bin/client"), "172.22.1.1");
    assert_eq!(get_from_host(world, "127.0.0.1", 8080, "/cgi-bin/client"), "172.22.1.1");
    let url = format!("http://{}:8080/cgi-bin/client", world.address("b"));
    let from_a = world.run_inside("a", &["curl", "--silent", "--noproxy", "*", &url]).expect_ok();
    assert_eq!(from_a.out.trim(), world.address("a").to_string(), "clients keep their addresses");
    let device = world.run_inside("b", &["ip", "-o", "-4", "address", "show", "br-mail"]);
    assert!(device.expect_ok().out.contains("172.22.1.1/24"));
    let seen = output(world, "exec web busybox ip -o -4 address show eth0");
    assert!(seen.contains("172.22.1.2/24"), "{seen}");
    for options in ["--network back", ""] {
        let by_gateway = script(world, options, &get("172.22.1.1", 8080, "/"));
        assert_eq!(by_gateway.expect_ok().out, "served\n", "{options}");
    }
    let taken = docker(world, "run --rm --network back --ip 172.22.1.2 box:1 true").expect_error();
    assert!(taken.contains("Address already in use"), "{taken}");
    let in_use = docker(world, "network rm back").expect_error();
    assert!(in_use.contains("has active endpoints: container web"), "{in_use}");
    let foreign = "network create -o com.docker.network.bridge.name=eth0 stolen";
    assert!(docker(world, foreign).expect_error().contains("already has a device"));
    // As `docker compose down` does it.
    for _ in 0..3 {
        output(world, "network create brief");
        output(world, "run --detach --name brief --network brief box:1 sleep 600");
        output(world, "rm --force brief");
        assert_eq!(output(world, "network inspect --format '{{len .Containers}}' brief"), "0");
        output(world, "network rm brief");
    }
}

fn ports_are_published_on_ipv6(world: &World) {
    let bindings = |container: &str| {
        let template = r#"range index .NetworkSettings.Ports "80/tcp"}}{{.HostIp}} {{end"#;
        inspect(world, container, template)
    };
    let is_served = |address: &str, port| get_from_host(world, address, port, "/") == "served";
    assert_eq!(bindings("web"), "0.0.0.0 ::");
    assert!(is_served("[::1]", 8080));

    for (options, shown, on_ipv4, on_ipv6) in [
        ("-p 0.0.0.0:8098:80 -p [::]:8098:80", "0.0.0.0 ::", true, true),
        ("-p [::1]:8098:80", "::1", false, true),
        ("-p 0.0.0.0:8098:80", "0.0.0.0", true, false),
    ] {
        output(world, &format!("run --detach --name six {options} box:1 {SERVE}"));
        assert_eq!(bindings("six"), shown);
        let first = if on_ipv4 { "127.0.0.1" } else { "[::1]" };
        wait_until("the container serves", || is_served(first, 8098).then_some(()));
        let served = (is_served("127.0.0.1", 8098), is_served("[::1]", 8098));
        assert_eq!(served, (on_ipv4, on_ipv6), "{options}");
        output(world, "rm --force six");
    }
    let taken = docker(world, "run --rm -p [::1]:8080:80 box:1 true").expect_error();
    assert!(taken.contains("Bind for [::1]:8080 failed: port is already allocated"), "{taken}");

    world.kill_daemon("b");
    wait_until("the next daemon relays", || is_served("[::1]", 8080).then_some(()));
}

fn a_bridge_can_have_ipv6(world: &World) {
    for (machine, address) in [("a", "2001:db8:6::a/64"), ("b", "2001:db8:6::b/64")] {
        world
            .run_inside(machine, &["ip", "address", "add", address, "dev", "eth0", "nodad"])
            .expect_ok();
    }
    let serve = "--network host --entrypoint /pontoon pontoon.local/hello hello --port 8066";
    docker_on(world, "a", &format!("run --detach --name outside {serve}")).expect_ok();
    output(world, "network create --ipv6 --subnet 172.29.0.0/24 --subnet fd00:6::/64 six");
    output(world, "network create --ipv6 other");
    output(world, "run --detach --name six --network six pontoon.local/hello");
    let address =
        output(world, "inspect --format {{.NetworkSettings.Networks.six.GlobalIPv6Address}} six");
    assert_eq!(address, "fd00:6::ac1d:2");

    let hello = |network: &str, command: &str| {
        let run = "run --rm --entrypoint /pontoon";
        docker(world, &format!("{run} --network {network} pontoon.local/hello hello {command}")).out
    };
    let get = format!("get --timeout-ms 2000 http://[{address}]:8080/");
    wait_until("a member connects", || {
        hello("six", &get).contains("[fd00:6::ac1d:3]").then_some(())
    });
    assert!(hello("other", &get).contains("no response"));
    assert!(hello("six", "resolve six").contains(&address));
    wait_until("the outside sees the host", || {
        hello("other", "get http://[2001:db8:6::a]:8066/").contains("[2001:db8:6::b]").then_some(())
    });

    let refusal =
        docker(world, "network create --ipv6 --subnet 2001:db8:6::/64 own").expect_error();
    assert!(refusal.contains("has the host's address 2001:db8:6::b"), "{refusal}");
    output(
        world,
        "network create --ipv6 --internal --subnet 172.30.0.0/24 --subnet fd00:7::/64 closed",
    );
    output(world, "run --detach --name published --publish 8067:8080 pontoon.local/hello");
    let relayed = "get --timeout-ms 2000 http://[2001:db8:6::b]:8067/";
    wait_until("the relay answers", || hello("six", relayed).contains("client").then_some(()));
    let seen = hello("six", relayed);
    assert!(seen.contains("192.0.0.8"), "an IPv6 client must not look like the host: {seen}");
    assert!(
        hello("closed", "get --timeout-ms 2000 http://[fd00:7::ac1e:1]:8067/")
            .contains("no response")
    );

    output(world, "rm --force six published");
    output(world, "network rm six other closed");
    docker_on(world, "a", "rm --force outside").expect_ok();
}

fn containers_share_processes(world: &World) {
    let processes = |options: &str| script(world, options, "busybox ps").expect_ok().out;
    assert!(!processes("--security-opt apparmor=docker-default").contains("httpd"));
    assert!(processes("--pid container:web").contains("httpd"));

    output(world, "create --name idle box:1 true");
    let refused = script(world, "--pid container:idle", "true").expect_error();
    assert!(refused.contains("is not running"), "{refused}");
    output(world, "rm idle");
}

fn containers_have_dockers_names(world: &World) {
    let resolver = script(world, "--network back", "cat /etc/resolv.conf").expect_ok().out;
    assert!(
        resolver.contains("nameserver 127.0.0.11\n") && resolver.contains("ndots:0"),
        "{resolver}"
    );
    for name in ["web", "www", "web.back", "linked"] {
        // The container can have port 53 for itself.
        let own = "busybox httpd -p 0.0.0.0:53 || exit;";
        let found =
            script(world, "--network back --link web:linked", &format!("{own} {}", look_up(name)));
        assert_eq!(found.out, "172.22.1.2\n", "{name}: {}", found.err);
    }
    output(world, "run --detach --name late box:1 sleep 600");
    let from_late = |name: &str| docker(world, &format!("exec late sh -c '{}'", look_up(name))).out;
    output(world, "network connect --ip 172.22.1.9 back late");
    assert_eq!(from_late("web"), "172.22.1.2\n");
    output(world, "rename late later");
    output(world, "rename later late");
    assert_eq!(from_late("late"), "172.22.1.9\n");
    world.kill_daemon("b");
    wait_until("the next daemon answers", || (from_late("web") == "172.22.1.2\n").then_some(()));
    output(world, "network disconnect back late");
    assert!(!output(world, "exec late busybox ip -o link").contains("eth1"));
    output(world, "rm --force late");
}

fn networks_are_isolated(world: &World) {
    let direct = get("172.22.1.2", 80, "/");
    script(world, "--network back", &direct).expect_ok();
    output(world, "network create other");
    assert_eq!(script(world, "--network other", &direct).out, "");
    // A neighbour with a route to the subnet reaches only published ports.
    let route = ["ip", "route", "add", "172.22.1.0/24", "via", &world.address("b").to_string()];
    world.run_inside("a", &route).expect_ok();
    let curl = ["curl", "--silent", "--noproxy", "*", "--max-time", "1", "http://172.22.1.2/"];
    assert_eq!(world.run_inside("a", &curl).out, "");
    world.run_inside("a", &["ip", "route", "del", "172.22.1.0/24"]).expect_ok();
    output(world, "network create --internal closed");
    let ping = format!("busybox ping -c 1 -W 1 {}", world.address("a"));
    script(world, "--network other", &ping).expect_ok();
    assert!(script(world, "--network closed", &ping).expect_error().contains("unreachable"));
    // Its own name server is asked from inside the container.
    output(world, "run --detach --name names --network closed box:1 sleep 600");
    let server = inspect(world, "names", ".NetworkSettings.Networks.closed.IPAddress");
    let options = format!("--network closed --mac-address 02:42:0a:00:00:09 --dns {server}");
    script(world, &options, &look_up("example.test")).expect_ok();
    assert!(output(world, "exec names cat /proc/net/arp").contains("02:42:0a:00:00:09"));
    output(world, "rm --force names");
    assert_eq!(
        output(world, "network prune --force").lines().count(),
        3,
        "a heading and two names"
    );
}

fn containers_share_and_link(world: &World) {
    let shared = format!("{}; busybox hostname; {}", get("127.0.0.1", 80, "/"), look_up("www"));
    let seen = script(world, "--network container:web", &shared).expect_ok().out;
    assert_eq!(
        seen,
        format!("served\n{}\n172.22.1.2\n", inspect(world, "web", ".Config.Hostname"))
    );
    // As a VPN client does it.
    output(world, "run --detach --name shares --network container:web box:1 sleep 600");
    output(world, "exec web sh -c 'echo options rotate >> /etc/resolv.conf'");
    assert!(output(world, "exec shares cat /etc/resolv.conf").ends_with("options rotate"));
    output(world, "rm --force shares");
    let options = "--name db --expose 5432 --env USER=ann --mac-address 02:42:0a:00:00:07";
    output(world, &format!("run --detach {options} box:1 sleep 600"));
    assert_eq!(output(world, "exec db cat /sys/class/net/eth0/address"), "02:42:0a:00:00:07");
    let address = inspect(world, "db", ".NetworkSettings.IPAddress");
    let linked = script(world, "--link db:sql", "echo $SQL_PORT $SQL_ENV_USER; cat /etc/hosts");
    let linked = linked.expect_ok().out;
    assert!(linked.starts_with(&format!("tcp://{address}:5432 ann\n")), "{linked}");
    assert!(linked.contains(&format!("{address}\tsql")), "{linked}");
    output(world, "stop -t 0 db");
    let stopped = script(world, "--network container:db", "true").expect_error();
    assert!(stopped.contains("non running container"), "{stopped}");
    output(world, "rm db");
}

/// The name of the running mirror of `web`.
fn mirror(world: &World) -> Option<String> {
    let path = "/api/v1/namespaces/default/pods?labelSelector=pontoon.io/docker-container";
    let (_, pods) = world.api_request("a", "GET", path, &Value::Null).ok()?;
    let [pod] = pods["items"].as_array()?.as_slice() else { return None };
    let is_running = pod["status"]["phase"] == "Running" && pod["spec"]["nodeName"] == "b";
    pod["metadata"]["name"].as_str().filter(|_| is_running).map(str::to_owned)
}

fn containers_go_on_in_a_cluster(world: &World) {
    let process = inspect(world, "web", ".State.Pid");
    world.pontoon("a", &["init"]).expect_ok();
    world.join("b", "a", "worker").expect_ok();
    let first = wait_until("the cluster shows the container", || mirror(world));
    assert_eq!(inspect(world, "web", ".State.Pid"), process);
    assert_eq!(get_from_host(world, "127.0.0.1", 8080, "/"), "served");
    let volume = world.kubectl_get("a", &["pod", &first])["spec"]["volumes"][0].take();
    let path = volume["hostPath"]["path"].as_str().unwrap();
    assert!(path.starts_with("/dev/null/"), "no older program can run it: {volume}");
    let served = world.kubectl("a", &["exec", &first, "--", "cat", "/tmp/index.html"]);
    assert_eq!(served.expect_ok().out, "served\n");
    world.kubectl("a", &["delete", "pod", &first, "--grace-period=1"]).expect_ok();
    wait_until("its restart policy starts it again", || {
        mirror(world).filter(|name| *name != first)
    });
    wait_for_web(world);
}

fn containers_reach_the_cluster(world: &World) {
    let on_a = |line: &str| docker_on(world, "a", line).expect_ok().out;
    on_a(&format!("import {} box:1", world.machine_dir("a").join("box.tar").display()));
    world.run_app("a", "hello", &Workload::hello().replicas(2).port(80, 8080));
    on_a("network create --driver overlay --attachable shop");
    on_a(&format!("service create --detach --name db --mode global --network shop box:1 {SERVE}"));
    let by_name = |name: &str| get(&format!("$({})", look_up(name)), 80, "/");
    wait_until("a container reaches a Service by its short name", || {
        script(world, "", &by_name("hello")).out.contains("hello-").then_some(())
    });
    for options in ["--network shop", "--network back --network shop"] {
        wait_until("a container reaches a service in an overlay network", || {
            (script(world, options, &by_name("db")).out == "served\n").then_some(())
        });
    }
    let addresses = |selector: &str| {
        let template = "jsonpath={.items[*].status.podIP}";
        let listed = world.kubectl("a", &["get", "pods", "-l", selector, "-o", template]).out;
        let all: Vec<String> = listed.split_whitespace().map(str::to_owned).collect();
        Some(all).filter(|all| all.len() == 2)
    };
    for pod in wait_until("both pods have addresses", || addresses("app=hello")) {
        wait_until("a container reaches a pod", || {
            script(world, "", &get(&pod, 8080, "/")).ok.then_some(())
        });
    }
    for task in
        wait_until("both tasks have addresses", || addresses("pontoon.io/docker-service=db"))
    {
        wait_until("a task runs", || {
            (get_from_host(world, &task, 80, "/") == "served").then_some(())
        });
        assert!(
            script(world, "", &get(&task, 80, "/")).expect_error().contains("refused"),
            "{task}"
        );
    }
    on_a("service update --detach --publish-add 8053:80 db");
    let template = "jsonpath={.spec.clusterIP}";
    let cluster_ip = world.kubectl("a", &["get", "service", "db", "-o", template]).expect_ok().out;
    wait_until("a container reaches the published port", || {
        let reached = script(world, "", &get(&world.address("b").to_string(), 8053, "/")).ok;
        reached.then_some(())
    });
    let port =
        world.kubectl("a", &["get", "service", "db", "-o", "jsonpath={.spec.ports[0].port}"]);
    let port = port.expect_ok().out.parse().unwrap();
    assert_eq!(get_from_host(world, &cluster_ip, port, "/"), "served");
    let by_service = get(&cluster_ip, port, "/");
    // It leads to the task of each node in turn.
    for _ in 0..2 {
        assert!(script(world, "", &by_service).expect_error().contains("refused"));
    }
    output(world, "network connect shop web");
    wait_until("a running container joins an overlay network", || {
        (docker(world, &format!("exec web sh -c '{}'", by_name("db"))).out == "served\n")
            .then_some(())
    });
    output(world, "network disconnect shop web");
    on_a("service rm db");
    on_a("network create --driver overlay --attachable gone");
    output(world, "create --name orphan --network gone box:1 busybox true");
    on_a("network rm gone");
    assert!(docker(world, "start orphan").expect_error().contains("gone not found"));
    output(world, "network connect back orphan");
    output(world, "network disconnect --force gone orphan");
    output(world, "start --attach orphan");
    output(world, "rm orphan");
}

/// A Service at the port of DNS takes no queries of pods.
fn a_service_can_have_port_53(world: &World) {
    let ports = "--publish 53:80 --publish 53:80/udp";
    docker_on(world, "a", &format!("service create --detach --name dns {ports} box:1 {SERVE}"))
        .expect_ok();
    let node = world.address("b").to_string();
    wait_until("the service responds", || {
        (get_from_host(world, &node, 53, "/") == "served").then_some(())
    });
    let range = world.kubectl("a", &["get", "node", "b", "-o", "jsonpath={.spec.podCIDR}"]).out;
    let server = format!("@{}", range.replace(".0/24", ".1"));
    for transport in ["+notcp", "+tcp"] {
        let dig = ["dig", "+short", transport, &server, "kubernetes.default.svc.cluster.local"];
        assert_eq!(world.run_inside("b", &dig).out.trim(), "10.96.0.1", "{transport}");
    }
    docker_on(world, "a", "service rm dns").expect_ok();
}

/// The default registry of these nodes is not Docker Hub, and they have run the built-in image.
fn images_are_listed_as_in_docker(world: &World) {
    let on_a = |line: &str| docker_on(world, "a", line).expect_ok().out;
    let [rootfs, saved] = ["box.tar", "saved.tar"].map(|name| world.machine_dir("a").join(name));
    let import = ["image", "import", &rootfs.to_string_lossy(), "docker.io/team/app:1"];
    world.pontoon("a", &import).expect_ok();
    let listed = on_a("images --format {{.Repository}}");
    assert!(listed.lines().any(|name| name == "team/app") && !listed.contains("hello"), "{listed}");
    on_a(&format!("save --output {} team/app:1", saved.display()));
    on_a("rmi team/app:1");
    on_a(&format!("load --input {}", saved.display()));
    on_a("run --rm --pull never docker.io/team/app:1 busybox true");
    assert!(on_a("images pontoon.local/hello").contains("hello"));
}

fn a_container_can_join_the_pod_network(world: &World) {
    let line = "run --rm --network docker_gwbridge box:1 busybox ip -o -4 address show eth0";
    let seen = docker_on(world, "a", line).expect_ok().out;
    assert!(seen.contains(" 10.244."), "{seen}");
}

fn containers_need_no_manager(world: &World) {
    world.kill("a");
    output(world, "network create alone");
    output(world, "run --detach --name wild --network alone --restart always box:1 sleep 600");
    output(world, "restart -t 0 wild");
    output(world, "update --memory 64m --memory-swap 64m wild");
    output(world, "stop --signal INT -t 1 wild");
    assert_eq!(inspect(world, "wild", ".State.Status"), "exited");
    output(world, "start wild");
    output(world, "kill wild");
    output(world, "rm wild");
    output(world, "run --detach --name once box:1 sleep 600");
    output(world, "run --detach --name retried --restart on-failure box:1 sleep 600");
    output(
        world,
        "run --detach --name sidecar --restart always --network container:web box:1 sleep 600",
    );
    world.kill("b");
    world.start("b");
    let state = wait_until("the daemon answers", || {
        Some(docker(world, "inspect --format {{.State.Status}} once")).filter(|answer| answer.ok)
    });
    assert_eq!(state.out, "exited\n", "from the first answer on");
    wait_for_web(world);
    wait_until("restart policies hold", || {
        (output(world, "ps --format {{.Names}}").lines().collect::<Vec<_>>()
            == ["sidecar", "retried", "web"])
        .then_some(())
    });
    output(world, "rm --force once retried sidecar");
}

fn leaving_spares_containers(world: &World) {
    let process = inspect(world, "web", ".State.Pid");
    output(world, "swarm leave --force");
    assert_eq!(inspect(world, "web", ".State.Pid"), process);
    let fetch = get(&format!("$({})", look_up("web")), 80, "/");
    assert_eq!(script(world, "--network back", &fetch).expect_ok().out, "served\n");
    assert_eq!(get_from_host(world, &world.address("b").to_string(), 8080, "/"), "served");
    output(world, "restart -t 0 web");
    wait_for_web(world);
}
