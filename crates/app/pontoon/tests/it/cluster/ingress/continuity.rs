//! Changes and failures that no client may notice.

use std::collections::BTreeSet;
use std::io::Write;
use std::time::Duration;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;

use super::client::{connect, get, receive, request, send, under_load};
use super::{INGRESSES, NAMES, addresses, create, delete, proxies, rule, serve, wait_for_status};
use crate::harness::require;
use crate::world::{World, binary, text, wait_until};

const SITE: &str = "site.test";
/// Between the parts of a slow upload.
const UPLOAD_PAUSE: Duration = Duration::from_millis(100);

/// Runs `work` while all nodes get requests that a proxy must not repeat.
#[track_caller]
fn while_posting(world: &World, work: impl FnOnce()) {
    under_load(&NAMES.map(|name| world.address(name)), "POST", SITE, work);
}

/// Changes an object that controllers write, too.
fn change(world: &World, path: &str, edit: impl Fn(&mut serde_json::Value)) {
    wait_until("the object is changed", || {
        let mut object = world.api_get("a", path)?;
        edit(&mut object);
        (world.api_request("a", "PUT", path, &object).ok()?.0 == 200).then_some(())
    });
}

/// The pods have no `preStop` hook.
pub(super) fn fifty_rolling_updates_cost_no_request(world: &World) {
    let path = "/apis/apps/v1/namespaces/default/deployments/web";
    serve(world, "site", &NAMES);
    change(world, path, |web| web["spec"]["strategy"]["rollingUpdate"]["maxSurge"] = json!(3));
    while_posting(world, || {
        for version in 0..50 {
            change(world, path, |web| {
                web["spec"]["template"]["metadata"]["annotations"] =
                    json!({"version": version.to_string()});
            });
            wait_until("the rollout is complete", || {
                let web = world.api_get("a", path)?;
                let counts = ["replicas", "updatedReplicas", "availableReplicas"];
                let is_current =
                    web["status"]["observedGeneration"] == web["metadata"]["generation"];
                (is_current && counts.iter().all(|count| web["status"][count] == 3)).then_some(())
            });
        }
    });
}

/// The program dies at its stop signal, while each node passes a slow upload to it.
pub(super) fn a_task_that_stops_first_costs_no_request(world: &World) {
    require("docker");
    let docker = |line: &str| world.docker("a", &Vec::from_iter(line.split(' '))).expect_ok();
    docker(
        "service create --detach --name shop --label pontoon.io/ingress=shop.test:8080/http \
         --label pontoon.ready-port=8080 --stop-signal SIGKILL --mount target=/data,source=shop \
         pontoon.local/hello store /data",
    );
    let (nodes, url) = (NAMES.map(|name| world.address(name)), "shop.test/starts");
    wait_for_status(world, &NAMES, url, 200);
    let starts = || get(nodes[0], url).unwrap().body;
    let before = starts();

    under_load(&nodes, "GET", url, || {
        let uploads = nodes.map(|node| connect(node, 80).unwrap());
        let upload = |text: &str| {
            for mut stream in &uploads {
                stream.write_all(text.as_bytes()).unwrap();
            }
        };
        upload("POST /orders HTTP/1.1\r\nHost: shop.test\r\nTransfer-Encoding: chunked\r\n\r\n");
        docker("service update --detach --force shop");
        for _ in 0..25 {
            upload("1\r\n \r\n");
            std::thread::sleep(UPLOAD_PAUSE);
        }
        upload("1\r\n7\r\n0\r\n\r\n");

        assert_eq!(uploads.map(|stream| receive(stream).unwrap().status), [201; 3]);
        wait_until("the successor answers", || (starts() != before).then_some(()));
    });

    docker("service rm shop");
}

/// A thousand of them, half on the host that has the load.
pub(super) fn route_changes_cost_no_request(world: &World) {
    while_posting(world, || {
        for round in 0..250 {
            let name = format!("route-{round}");
            create(
                world,
                &name,
                json!({"rules": [rule(&format!("{name}.test"), &["Prefix / web"])]}),
            );
            for path in [format!("Exact /{round} web"), format!("Prefix /{round} web")] {
                let rules = [rule(SITE, &["Prefix / web", &path])];
                change(world, &format!("{INGRESSES}/site"), |site| {
                    site["spec"]["rules"] = json!(rules)
                });
            }
            delete(world, &name);
        }
        serve(world, "last", &NAMES);
    });
}

pub(super) fn a_restart_and_an_upgrade_cost_no_request(world: &World) {
    let first = proxies(world, "c");
    while_posting(world, || {
        world.keep_daemon_down("c");
        assert_eq!(get(world.address("c"), SITE).unwrap().status, 200);
        world.let_daemon_restart("c");
        serve(world, "restarted", &["c"]);
        assert_eq!(proxies(world, "c"), first);

        // The daemon comes back as another file. A request of the former proxy is under way.
        let mut slow = connect(world.address("c"), 80).unwrap();
        write!(slow, "POST / HTTP/1.1\r\nHost: {SITE}\r\nContent-Length: 2\r\n\r\na").unwrap();
        let copy = world.machine_dir("c").join("pontoon");
        std::fs::copy(binary(), &copy).unwrap();
        let [copy, binary] = [&copy, binary()].map(|path| path.to_str().unwrap());
        world.run_inside("c", &["mount", "--bind", copy, binary]).expect_ok();
        world.kill_daemon("c");
        serve(world, "upgraded", &["c"]);
        slow.write_all(b"b").unwrap();
        let mut status = [0; 12];
        std::io::Read::read_exact(&mut slow, &mut status).unwrap();
        assert_eq!(&status, b"HTTP/1.1 200");
        drop(slow);
        wait_until("only a new proxy runs", || {
            Some(proxies(world, "c")).filter(|now| now.len() == 1 && *now != first)
        });
    });
    // The daemon has the listeners, so clients wait for the next proxy.
    world.run_inside("c", &["pkill", "-KILL", "-f", "^pontoon-proxy"]).expect_ok();
    assert_eq!(get(world.address("c"), SITE).unwrap().status, 200);
}

/// A client that comes meanwhile waits in the listener's queue.
pub(super) fn a_hung_proxy_is_replaced(world: &World) {
    let hung = proxies(world, "b");
    world.run_inside("b", &["sh", "-c", &format!("kill -STOP {}", hung[0])]).expect_ok();
    assert_eq!(get(world.address("b"), SITE).unwrap().status, 200);
    wait_until("only a new proxy runs", || {
        Some(proxies(world, "b")).filter(|now| now.len() == 1 && *now != hung)
    });
}

pub(super) fn idle_connections_delay_nobody(world: &World) {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).unwrap();
    let node = world.address("b");
    while_posting(world, || {
        // The proxy closes a connection that is idle for 70 s. On a busy computer 10,000 round trips
        // take longer than that, so each batch shares one.
        let open_batch = |_| {
            let streams = Vec::from_iter((0..250).map(|_| connect(node, 80).unwrap()));
            streams.iter().for_each(|stream| send(stream, "GET", "none.test").unwrap());
            streams.iter().for_each(|stream| assert_eq!(receive(stream).unwrap().status, 404));
            streams
        };
        let idle: Vec<_> = (0..40).flat_map(open_batch).collect();

        let mut slow: Vec<_> = (0..500).map(|_| connect(node, 80).unwrap()).collect();
        slow.iter_mut().for_each(|stream| stream.write_all(b"GET / HTTP/1.1\r\nHo").unwrap());
        for stream in idle.iter().step_by(500) {
            assert_eq!(request(stream, "GET", SITE).unwrap().status, 200);
        }
    });
}

pub(super) fn a_dead_node_costs_only_its_own_connections(world: &World) {
    let nodes_with_pod =
        || BTreeSet::from_iter(world.ready_pods("a", "web").into_iter().map(|(_, node)| node));
    world.kubectl("a", &["scale", "deployment", "web", "--replicas", "6"]).expect_ok();
    world.wait_for_pods("a", "web", 6);
    assert!(nodes_with_pod().contains("c"));
    let others = ["a", "b"].map(|name| world.address(name));
    for node in others {
        wait_until("a pod on c answers", || {
            (get(node, SITE).ok()?.body["node"] == "c").then_some(())
        });
    }
    // What was sent to its pods may have had an effect, so only such requests can be repeated.
    under_load(&others, "GET", SITE, || {
        world.kill("c");
        wait_until("the status lacks its address", || {
            (addresses(world, "site") == others).then_some(())
        });
    });
    under_load(&others, "POST", SITE, || drop(world.wait_for_pods("a", "web", 6)));
}

pub(super) fn a_node_serves_after_a_boot_without_managers(world: &World) {
    // The cache on the disk has this route once it has a later one.
    wait_until("the routes are on the disk", || {
        let found = world.run_inside(
            "b",
            &["grep", "-rq", "upgraded.test", world.data_dir("b").join("names.json").to_str()?],
        );
        found.ok.then_some(())
    });
    world.kill("b");
    world.start("b");
    // Its own pods are gone, and those on a answer.
    let response =
        wait_until("b serves", || get(world.address("b"), SITE).ok().filter(|r| r.status == 200));
    assert!(["a", "b"].contains(&&*text(&response.body["node"])));
    wait_for_status(world, &["b"], "none.test", 404);
}
