//! Consul's API and DNS of real daemons: keys, locks and blocking queries across managers, and the
//! cluster's nodes and Services in the catalog, where each ready pod of a Service is an instance of
//! a Consul service.

pub(super) mod command;
mod docker;

use std::fs;
use std::io;
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use serde_json::Value;

use super::certificates::assert_plaintext_access;
use crate::api::send_request;
use crate::harness::{require, scenario, tests};
use crate::workload::Workload;
use crate::world::{
    CommandOutput, World, cluster_of_managers, in_network, is_ready, machines_with_variables, text,
    wait_until,
};

pub(super) const NAMES: [&str; 3] = ["a", "b", "c"];
/// Where each machine serves Consul's API.
const API: &str = "127.0.0.1:8500";
/// The time limit of a request, also of a blocking query.
const TIMEOUT: Duration = Duration::from_secs(90);

/// Runs curl inside a machine. Consul's API listens there on its usual port 8500.
pub(super) fn curl(world: &World, at: &str, args: &[&str]) -> CommandOutput {
    world.run_inside(at, &[&["curl", "-s", "--max-time", "90"], args].concat())
}

/// Sends a request to Consul's API from a machine, and returns the body of the response. Unlike
/// [`curl`], it starts no process.
fn request(
    world: &World,
    at: &str,
    method: &'static str,
    path: &str,
    body: &str,
) -> io::Result<String> {
    let (path, body) = (format!("/v1/{path}"), body.to_owned());
    in_network(world.pid(at), move || {
        let stream = TcpStream::connect(API)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        send_request(stream, API, method, &path, &body).map(|(_, response)| response)
    })
}

/// Sends a GET request to Consul's API, and returns the JSON body or null.
pub(super) fn get(world: &World, at: &str, path: &str) -> Value {
    let response = request(world, at, "GET", path, "").unwrap_or_default();
    serde_json::from_str(&response).unwrap_or(Value::Null)
}

/// Sends a PUT request to Consul's API, and returns the body.
#[track_caller]
pub(super) fn put(world: &World, at: &str, path: &str, body: &str) -> String {
    request(world, at, "PUT", path, body).unwrap()
}

/// Three managers that serve Consul's API, with all nodes in the catalog. `None` if the test is
/// skipped.
pub(super) fn consul_cluster() -> Option<World> {
    let world = cluster_of_managers(&NAMES)?;
    for name in NAMES {
        wait_until(&format!("{name} has all nodes in its catalog"), || {
            (catalog_nodes(&world, name) == NAMES).then_some(())
        });
    }
    Some(world)
}

/// The names of the nodes in the catalog.
pub(super) fn catalog_nodes(world: &World, at: &str) -> Vec<String> {
    let nodes = get(world, at, "catalog/nodes");
    nodes.as_array().into_iter().flatten().map(|node| text(&node["Node"])).collect()
}

scenario!(managers: consul_cluster => [
    keys_have_consuls_format,
    all_report_the_same_leader,
    sessions_compete_for_a_lock,
    a_write_wakes_a_blocking_query,
    dns_has_services_and_nodes,
    nodes_have_coordinates,
    ready_pods_are_instances,
    command::members_and_operator,
    command::kv_and_lock,
    command::watch_and_event,
    command::services_and_maint,
    command::rtt,
    command::snapshot,
    a_dead_node_fails_and_is_removed (after ready_pods_are_instances),
    all_but_the_last_can_leave (after keys_have_consuls_format, a_dead_node_fails_and_is_removed),
]);

tests![ports_of_consul_and_etcd_follow_their_options];

fn all_report_the_same_leader(world: &World) {
    let leaders = NAMES.map(|name| text(&get(world, name, "status/leader")));
    assert!(!leaders[0].is_empty() && leaders.iter().all(|leader| *leader == leaders[0]));
    assert_eq!(get(world, "b", "status/peers").as_array().unwrap().len(), 3);
}

fn a_write_wakes_a_blocking_query(world: &World) {
    let (writer, waiter) = ("c", "b");
    assert_blocking_query_wakes(world, writer, waiter);
}

/// A key written at one manager is read at another, exactly in Consul's format, with the value
/// `value1` in base64.
fn keys_have_consuls_format(world: &World) {
    let put = curl(world, "a", &["-X", "PUT", "-d", "value1", "127.0.0.1:8500/v1/kv/group1/key1"]);
    assert_eq!(put.expect_ok().out.trim_end(), "true");
    let response = curl(world, "b", &["127.0.0.1:8500/v1/kv/group1/key1"]).expect_ok().out;
    let json: Value = serde_json::from_str(&response).unwrap();
    let index = json[0]["CreateIndex"].as_u64().unwrap();
    assert_eq!(
        response.trim_end(),
        format!(
            r#"[{{"LockIndex":0,"Key":"group1/key1","Flags":0,"Value":"dmFsdWUx","CreateIndex":{index},"ModifyIndex":{index}}}]"#
        )
    );
}

/// Creates a session of the node `at`, and returns its id. Its locks are free as soon as it ends.
pub(super) fn create_session(world: &World, at: &str) -> String {
    let response = put(world, at, "session/create", r#"{"LockDelay": "0s"}"#);
    text(&serde_json::from_str::<Value>(&response).unwrap_or_else(|_| panic!("{response}"))["ID"])
}

/// Two sessions compete for a lock at different managers.
fn sessions_compete_for_a_lock(world: &World) {
    let (first, second) = (create_session(world, "a"), create_session(world, "c"));
    let acquire = |at: &str, session: &str| {
        put(world, at, &format!("kv/lock?acquire={session}"), at).trim_end().to_owned()
    };
    assert_eq!(acquire("b", &first), "true");
    assert_eq!(acquire("c", &second), "false", "another session holds the lock");
    assert_eq!(text(&get(world, "c", "kv/lock")[0]["Session"]), first);
    put(world, "b", &format!("session/destroy/{first}"), "");
    assert_eq!(acquire("c", &second), "true");
    let lock = &get(world, "a", "kv/lock")[0];
    assert_eq!(text(&lock["Session"]), second);
    assert_eq!(lock["LockIndex"], 2, "the lock was acquired twice");
}

/// A write at one node wakes a blocking query at another.
pub(super) fn assert_blocking_query_wakes(world: &World, writer: &str, waiter: &str) {
    require("ss");
    put(world, writer, "kv/awaited", "old");
    let index = wait_until("the key is readable", || {
        get(world, waiter, "kv/awaited")[0]["ModifyIndex"].as_u64()
    });
    std::thread::scope(|scope| {
        // Longer than `TIMEOUT`: a query whose time is up returns the new value, too.
        let path = format!("kv/awaited?index={index}&wait=10m");
        let query = scope.spawn(move || get(world, waiter, &path));
        // No other client is connected to the port of Consul's API then.
        wait_until("the blocking query is open", || {
            let args = ["ss", "-Htn", "state", "established", "dport", "=", ":8500"];
            (!world.run_inside(waiter, &args).out.trim().is_empty()).then_some(())
        });
        put(world, writer, "kv/awaited", "new");
        let response = query.join().unwrap();
        let new_in_base64 = "bmV3";
        assert_eq!(response[0]["Value"], new_in_base64, "{response}");
    });
}

/// Registers the service `web` on the node `outside`, which is not in the cluster.
fn register_external_service(world: &World) {
    let body =
        r#"{"Node": "outside", "Address": "192.0.2.7", "Service": {"Service": "web", "Port": 80}}"#;
    assert_eq!(put(world, "a", "catalog/register", body).trim_end(), "true");
}

/// A service that is registered at one manager is in the DNS of another, and so are the nodes.
fn dns_has_services_and_nodes(world: &World) {
    register_external_service(world);
    wait_until("c's DNS has the service", || {
        (lookup(world, "c", "web.service.consul.")? == ["192.0.2.7"]).then_some(())
    });
    let address_of_b = text(&world.json("b", &["status"])["address"]);
    wait_until("the nodes are in DNS", || {
        (lookup(world, "a", "b.node.consul.")? == [&*address_of_b]).then_some(())
    });
}

/// Nodes measure their network coordinates, from which Consul estimates the round-trip time between
/// two nodes. A client can set those of the external node `outside`. All managers know all of them.
fn nodes_have_coordinates(world: &World) {
    register_external_service(world);
    let nodes_with_coordinates = |at: &str| {
        let coordinates = get(world, at, "coordinate/nodes");
        coordinates
            .as_array()
            .into_iter()
            .flatten()
            .map(|entry| text(&entry["Node"]))
            .collect::<Vec<_>>()
    };
    for at in NAMES {
        wait_until(&format!("{at} has the coordinates of all nodes"), || {
            (nodes_with_coordinates(at) == NAMES).then_some(())
        });
    }
    let distant = r#"{"Node": "outside", "Coord": {"Vec": [9,0,0,0,0,0,0,0], "Error": 1}}"#;
    put(world, "a", "coordinate/update", distant);
    wait_until("b has the coordinates of the external node", || {
        (nodes_with_coordinates("b").len() == 4).then_some(())
    });
    let by_distance_from_b = get(world, "b", "catalog/nodes?near=_agent");
    assert_eq!(by_distance_from_b[0]["Node"], "b");
    assert_eq!(by_distance_from_b[3]["Node"], "outside");
}

/// Looks up a name in Consul's DNS of a machine, from that machine. Returns the addresses, or
/// `None` if the server fails.
pub(super) fn lookup(world: &World, machine: &str, name: &str) -> Option<Vec<String>> {
    query_dns(world, machine, "127.0.0.1:8600", name, RecordType::A)
}

/// Sends a DNS query from a machine, and returns the data of the records. `None` if the server does
/// not respond, or reports a failure.
fn query_dns(
    world: &World,
    machine: &str,
    server: &str,
    name: &str,
    record_type: RecordType,
) -> Option<Vec<String>> {
    let mut query = Message::query();
    query.add_query(Query::query(Name::from_ascii(name).unwrap(), record_type));
    let (query, server) = (query.to_vec().unwrap(), server.to_owned());
    let response = in_network(world.pid(machine), move || {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
        socket.send_to(&query, server).unwrap();
        let mut buffer = [0; 512];
        // Receiving fails while the server does not listen.
        let length = socket.recv(&mut buffer).unwrap_or(0);
        buffer[..length].to_vec()
    });
    let response = Message::from_vec(&response).ok()?;
    let code = response.metadata.response_code;
    let records = response.answers.iter().map(|record| record.data.to_string());
    matches!(code, ResponseCode::NoError | ResponseCode::NXDomain).then(|| records.collect())
}

/// An instance of a service in the catalog.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct CatalogInstance {
    /// For a pod: `NAMESPACE/SERVICE/POD`.
    id: String,
    node: String,
    address: String,
    port: u64,
}

/// The healthy instances of a service in the catalog, sorted.
fn passing_instances(world: &World, at: &str, service_name: &str) -> Vec<CatalogInstance> {
    let entries = get(world, at, &format!("health/service/{service_name}?passing"));
    let instance = |entry: &Value| {
        let service = &entry["Service"];
        CatalogInstance {
            id: text(&service["ID"]),
            node: text(&entry["Node"]["Node"]),
            address: text(&service["Address"]),
            port: service["Port"].as_u64().unwrap(),
        }
    };
    let mut instances: Vec<_> = entries.as_array().into_iter().flatten().map(instance).collect();
    instances.sort();
    instances
}

/// The instances that the catalog should have for an application's ready pods, sorted.
fn expected_instances(world: &World, app: &str) -> Vec<CatalogInstance> {
    let pods = world.json("a", &["ps"]);
    let pods = pods["items"].as_array().unwrap().iter();
    let ready_pods = pods.filter(|pod| pod["metadata"]["labels"]["app"] == app && is_ready(pod));
    let instance = |pod: &Value| CatalogInstance {
        id: format!("default/{app}/{}", text(&pod["metadata"]["name"])),
        node: text(&pod["spec"]["nodeName"]),
        address: text(&pod["status"]["podIP"]),
        port: 8080,
    };
    let mut instances: Vec<_> = ready_pods.map(instance).collect();
    instances.sort();
    instances
}

/// Each ready pod of a Service is an instance of the service in the catalog.
fn ready_pods_are_instances(world: &World) {
    world.run_app("a", "hello", &Workload::hello().replicas(6).port(80, 8080));
    let (deleted_pod, _) = world.wait_for_pods("a", "hello", 6).remove(0);
    for name in NAMES {
        wait_until(&format!("{name} has all instances"), || {
            (passing_instances(world, name, "hello") == expected_instances(world, "hello"))
                .then_some(())
        });
    }
    let path = format!("/api/v1/namespaces/default/pods/{deleted_pod}");
    let (code, response) = world.api_request("a", "DELETE", &path, &Value::Null).unwrap();
    assert_eq!(code, 200, "{response}");
    wait_until("the pod is replaced", || {
        let instances = passing_instances(world, "b", "hello");
        let is_of_deleted_pod = |instance: &CatalogInstance| instance.id.ends_with(&deleted_pod);
        (instances.len() == 6 && !instances.iter().any(is_of_deleted_pod)).then_some(())
    });
    world.wait_for_pods("a", "hello", 6);
}

/// When node c dies, its checks become critical and its session ends. `consul force-leave`, or else
/// its request, removes the node.
fn a_dead_node_fails_and_is_removed(world: &World) {
    let session_of_c = create_session(world, "c");
    assert_eq!(text(&get(world, "a", &format!("session/info/{session_of_c}"))[0]["Node"]), "c");
    world.kill("c");
    wait_until("no check of the dead node is passing", || {
        let instances = passing_instances(world, "a", "hello");
        (instances.len() == 6 && instances.iter().all(|instance| instance.node != "c"))
            .then_some(())
    });
    wait_until("its check is critical", || {
        let critical = get(world, "b", "health/state/critical");
        let mut critical = critical.as_array()?.iter();
        critical.any(|c| c["Node"] == "c" && c["CheckID"] == "serfHealth").then_some(())
    });
    wait_until("its session has ended", || {
        (get(world, "b", &format!("session/info/{session_of_c}")) == Value::Array(vec![]))
            .then_some(())
    });
    wait_until("the member list shows the failure", || {
        let members = world.pontoon("a", &["members", "--format", "consul"]).expect_ok().out;
        // A line is `NODE  ADDRESS  STATUS  TYPE  BUILD …`, aligned with spaces.
        let line = members.lines().find(|line| line.starts_with("c "))?;
        line.contains("  failed  server  ").then_some(())
    });
    if command::output(world, "a", &["force-leave", "c"]).is_none() {
        put(world, "a", "agent/force-leave/c", "");
    }
    wait_for_removal(world, "c", "b");
}

/// Waits until a node is no longer in the catalog.
fn wait_for_removal(world: &World, node: &str, at: &str) {
    wait_until(&format!("{node} is removed from the catalog"), || {
        // There are none while the API does not respond.
        let nodes = catalog_nodes(world, at);
        (!nodes.is_empty() && nodes.iter().all(|name| name != node)).then_some(())
    });
}

/// `consul leave`, or else its request, makes a node leave the cluster, unless it is the last
/// manager. That has all keys.
fn all_but_the_last_can_leave(world: &World) {
    let url = "127.0.0.1:8500/v1/agent/leave";
    let leave = ["-w", "%{http_code}", "-X", "PUT", url];
    match command::output(world, "b", &["leave"]) {
        Some(output) => assert_eq!(output, "Graceful leave complete\n"),
        None => assert_eq!(curl(world, "b", &leave).expect_ok().out, "200"),
    }
    wait_until("b has left", || {
        let status = world.json_or_null("b", &["status"]);
        (status["node"] == "b" && status["cluster"].is_null()).then_some(())
    });
    assert!(world.json("b", &["status"])["problem"].is_null(), "leaving is not a problem");
    wait_for_removal(world, "b", "a");
    assert_eq!(get(world, "a", "kv/group1/key1")[0]["Value"], "dmFsdWUx");
    // curl prints the status code after the body.
    let error = curl(world, "a", &leave).expect_ok().out;
    assert!(error.contains("the last manager") && error.ends_with("500"), "{error}");
}

/// Registers the service `db` on the external node `outside`, which has the address of a pod, with
/// a tag and a health check in this state.
fn register_db(world: &World, pod_ip: &str, check_status: &str, tag: &str) {
    let check = format!(r#"{{"CheckID": "c", "ServiceID": "db", "Status": "{check_status}"}}"#);
    let service = format!(r#"{{"Service": "db", "Tags": ["{tag}"], "Port": 8080}}"#);
    let node = format!(r#""Node": "outside", "Address": "{pod_ip}""#);
    let body = format!(r#"{{{node}, "Service": {service}, "Check": {check}}}"#);
    assert_eq!(put(world, "a", "catalog/register", &body).trim_end(), "true");
}

/// The service `db` in Consul's DNS.
pub(super) struct DbRecord {
    /// The DNS server of node b for its pods.
    node_dns: String,
    address: String,
}

impl DbRecord {
    /// Waits until the DNS servers of node b respond with the record.
    pub(super) fn wait_for(&self, world: &World) {
        for server in [self.node_dns.as_str(), "127.0.0.1:8600"] {
            wait_until(&format!("{server} responds with the last known records"), || {
                let addresses = query_dns(world, "b", server, "db.service.consul.", RecordType::A)?;
                (addresses == [&*self.address]).then_some(())
            });
        }
    }
}

/// Pods on the worker b resolve names in Consul's domain. The service `hello` has pods on b and on
/// the manager a. Returns a record that b has saved.
pub(super) fn assert_dns_of_pods(world: &World) -> DbRecord {
    // A pod on the worker b sends requests, and one on a responds to those for `db`.
    let instances = expected_instances(world, "hello");
    let pod_on = |node: &str| {
        let instance = instances.iter().find(|instance| instance.node == node).unwrap();
        (instance.id.rsplit('/').next().unwrap(), instance.address.as_str())
    };
    let ((client_pod, client_ip), (db_pod, db_ip)) = (pod_on("b"), pod_on("a"));
    register_db(world, db_ip, "passing", "v1");
    for name in ["db.service.consul", "v1.db.service.dc1.consul", "outside.node.consul"] {
        wait_until(&format!("a pod reaches {name}"), || {
            let url = format!("http://{name}:8080/");
            (world.responding_pod("a", client_pod, &url)? == db_pod).then_some(())
        });
    }
    let (hello_url, request_count) = ("http://hello.service.consul:8080/", 9);
    let responders = world.responding_pods("a", client_pod, hello_url, request_count);
    assert_eq!(responders.len(), request_count, "all instances of hello respond");
    // The node's DNS server, which pods use, has the first address of the node's pod range.
    let (pod_range, _) = client_ip.rsplit_once('.').unwrap();
    let node_dns = format!("{pod_range}.1:53");
    let srv_records =
        query_dns(world, "b", &node_dns, "_db._tcp.service.consul.", RecordType::SRV).unwrap();
    // An SRV record begins with the priority, the weight and the port.
    assert!(srv_records.len() == 1 && srv_records[0].starts_with("1 1 8080 "), "{srv_records:?}");
    register_db(world, db_ip, "critical", "v1");
    wait_until("an unhealthy instance is not in DNS", || {
        query_dns(world, "b", &node_dns, "db.service.consul.", RecordType::A)?
            .is_empty()
            .then_some(())
    });
    // The worker saves the records that it has received. The new tag shows that it has saved these.
    register_db(world, db_ip, "passing", "v2");
    wait_until("the DNS records are stored", || {
        let names = fs::read_to_string(world.data_dir("b").join("names.json")).ok()?;
        names.contains(r#""Tags":["v2""#).then_some(())
    });
    DbRecord { node_dns, address: db_ip.to_owned() }
}

/// With the option `--client-addr 0.0.0.0`, other machines can use Consul's API if ACLs are on. While
/// its port is taken, the node works without it. Etcd's plaintext API is only for root.
fn ports_of_consul_and_etcd_follow_their_options() {
    require("curl");
    let variables = [
        ("PONTOON_CLIENT_ADDR", "0.0.0.0"),
        ("PONTOON_ETCD_LISTEN", "127.0.0.1"),
        ("PONTOON_ETCD_INSECURE", "true"),
    ];
    let Some(world) = machines_with_variables(&["a"], &variables) else { return };
    // Consul itself may still use the port during a migration.
    let consul_itself = in_network(world.pid("a"), || TcpListener::bind("127.0.0.1:8500").unwrap());
    world.pontoon("a", &["init"]).expect_ok();
    wait_until("the taken port is reported", || {
        let status = world.json("a", &["status"]);
        status["warning"].as_str()?.contains("--consul-port").then_some(())
    });
    assert!(world.json("a", &["status"])["consul"].is_null());
    drop(consul_itself);
    let address = text(&world.json("a", &["status"])["address"]);
    let nodes = |host: &str| curl(&world, "a", &[&format!("{host}:8500/v1/catalog/nodes")]).out;
    wait_until("the API refuses", || nodes(&address).contains("pontoon acl enable").then_some(()));
    world.pontoon("a", &["acl", "enable", "--default-policy", "allow"]).expect_ok();
    wait_until("the API is served", || nodes(&address).contains(r#""Node":"a""#).then_some(()));
    let proxied = ["-H", "Host: consul.example", "127.0.0.1:8500/v1/catalog/nodes"];
    assert!(curl(&world, "a", &proxied).out.contains(r#""Node":"a""#));
    world.pontoon("a", &["acl", "disable"]).expect_ok();
    assert!(nodes(&address).contains("pontoon acl enable"));
    let status = world.json("a", &["status"]);
    assert!(text(&status["warning"]).contains("refuses requests"), "{status}");
    assert_eq!(status["consul"], "http://0.0.0.0:8500");
    assert_plaintext_access(&world);
}
