//! Services of the type LoadBalancer. Their client is the host, a neighbour of the machines.

use std::io::{self, BufRead, BufReader, ErrorKind, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::failure::{other_names, wait_for_leader};
use super::traffic::{run_hello, spread_hello};
use crate::harness::scenario;
use crate::world::{WAIT_TIMEOUT, World, in_network, machines, text, wait_until};

const NAMES: [&str; 3] = ["a", "b", "c"];
const SERVICES: &str = "/api/v1/namespaces/default/services";
/// The public address of c, which no interface has.
const PUBLIC_ADDRESS: &str = "203.0.113.3";
/// How long a client waits for a connection that may be dropped, or have no server.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(300);
/// How long a client that tries again waits for a response. It never gets one if the way to the pod
/// or back goes away after it has connected.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

scenario!(three_nodes: start_cluster => [
    the_nodes_are_the_addresses_of_a_load_balancer,
    external_ips_need_a_setting,
    nodes_serve_the_address_of_another_controller,
    an_address_of_the_pool_has_only_its_own_ports_and_clients,
    services_share_an_address_that_a_custom_name_leads_to,
    the_address_of_ingresses_leads_to_its_holder,
    a_restart_of_the_holder_breaks_no_connection,
    one_node_holds_an_address_after_a_partition,
    an_address_is_taken_over_with_and_without_a_leader,
]);

fn start_cluster() -> Option<World> {
    let world = machines(&NAMES)?;
    world.kill("c");
    world.start_with_variable("c", "PONTOON_PUBLIC_ADDR", PUBLIC_ADDRESS);
    world.form_cluster(&NAMES);
    run_hello(&world, "a");
    Some(world)
}

fn the_nodes_are_the_addresses_of_a_load_balancer(world: &World) {
    let program = in_network(world.pid("b"), || TcpListener::bind("0.0.0.0:81")).unwrap();
    create(world, "older", 81, json!({}));
    create(world, "younger", 81, json!({}));
    let expected = [world.address("a"), world.address("b"), PUBLIC_ADDRESS.parse().unwrap()];
    wait_until("it has the addresses", || (addresses(world, "older") == expected).then_some(()));
    wait_for_event(world, "younger", "81/TCP of the nodes is in use by the Service default/older");
    wait_for_event(world, "older", "81/tcp is in use by ");
    assert_eq!(addresses(world, "younger"), [Ipv4Addr::UNSPECIFIED; 0]);
    wait_for_all_nodes_to_see_the_client(world, (world.address("a"), 81).into());
    wait_for_all_nodes_to_see_the_client(world, (world.address("c"), 81).into());
    let client = TcpStream::connect((world.address("b"), 81)).unwrap();
    assert_eq!(program.accept().unwrap().1, client.local_addr().unwrap());
    create(world, "api", 6443, json!({}));
    wait_for_event(world, "api", "is used by the cluster itself");
    // Another controller takes the older one over.
    let path = format!("{SERVICES}/older/status?fieldManager=kube-vip");
    wait_until("the status is written", || {
        let mut older = world.api_get("a", &format!("{SERVICES}/older"))?;
        older["status"]["loadBalancer"] = json!({"ingress": [{"ip": "203.0.113.9"}]});
        (world.api_request("a", "PUT", &path, &older).ok()?.0 == 200).then_some(())
    });
    wait_until("the port is free", || (addresses(world, "younger") == expected).then_some(()));
    assert_eq!(addresses(world, "older"), [Ipv4Addr::new(203, 0, 113, 9)]);
    set(world, "load-balancer=false");
    wait_until_refused((world.address("a"), 81).into());
    set(world, "load-balancer=true");
    ["older", "younger", "api"].iter().for_each(|name| delete(world, name));
}

fn external_ips_need_a_setting(world: &World) {
    let address = world.address("b");
    let spec = json!({"type": "ClusterIP", "externalIPs": [address]});
    let refused = world.api_request("a", "POST", SERVICES, &service("external", 82, &spec));
    let (code, status) = refused.unwrap();
    assert!(code == 422 && text(&status["message"]).contains("external-ip-ranges"), "{status}");
    set(world, &format!("external-ip-ranges={address}"));
    create(world, "external", 82, spec);
    wait_until("it responds", || get((address, 82).into()).ok());
    wait_until_refused((world.address("a"), 82).into());
    set(world, "external-ip-ranges=");
    wait_until_refused((address, 82).into());
    delete(world, "external");
}

fn nodes_serve_the_address_of_another_controller(world: &World) {
    // The packets for a node's own address reach it as those for one that MetalLB announces.
    let at = SocketAddr::from((world.address("b"), 80));
    let class = "example.com/other";
    create(world, "announced", 80, json!({ "loadBalancerClass": class }));
    let status = json!({"status": {"loadBalancer": {"ingress": [{"ip": at.ip()}]}}}).to_string();
    let patch = ["patch", "service", "announced", "--subresource=status", "--type=merge", "-p"];
    world.kubectl("a", &[&patch[..], &[&status]].concat()).expect_ok();
    wait_until_refused(at);

    set(world, &format!("external-ip-ranges={}", at.ip()));
    wait_until("it responds", || get(at).ok());
    let spec = json!({"loadBalancerClass": class, "loadBalancerSourceRanges": ["198.51.100.0/24"]});
    change(world, "announced", &spec);
    wait_until("the client is dropped", || {
        let error = TcpStream::connect_timeout(&at, CONNECT_TIMEOUT).err()?;
        (error.kind() == ErrorKind::TimedOut).then_some(())
    });

    set(world, "external-ip-ranges=");
    wait_until_refused(at);
    delete(world, "announced");
}

fn an_address_of_the_pool_has_only_its_own_ports_and_clients(world: &World) {
    let at = create_in_pool(world, "web", 200);
    let holder = wait_for_one_holder(world, &NAMES, at);
    wait_for_all_nodes_to_see_the_client(world, at);
    let (pod, _) = &world.wait_for_pods("a", "hello", 6)[0];
    wait_until("a pod reaches it", || world.responding_pod("a", pod, &format!("http://{at}/")));
    let stored = world.api_get("a", &format!("{SERVICES}/web")).unwrap();
    let node_port = stored["spec"]["ports"][0]["nodePort"].as_u64().unwrap().try_into().unwrap();
    for port in [6443, node_port] {
        TcpStream::connect((world.address(holder), port)).unwrap();
        let refused = TcpStream::connect((at.ip(), port)).unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::ConnectionRefused, "{port}");
    }
    // The host learns of the move without asking.
    world.kubectl("a", &["cordon", holder]).expect_ok();
    let next = wait_until("it moves", || only_holder(world, &NAMES, at).filter(|n| *n != holder));
    TcpStream::connect((world.address(next), 6443)).unwrap();
    let mac = neighbour_mac(&world.address(next).to_string()).unwrap();
    wait_until("it is announced", || (neighbour_mac(&at.ip().to_string())? == mac).then_some(()));
    world.kubectl("a", &["uncordon", holder]).expect_ok();
    change(world, "web", &json!({"externalTrafficPolicy": "Local"}));
    wait_until("only the holder's pods respond", || {
        let is_local = |_| get(at).is_ok_and(|(response, _)| response["node"] == next);
        (0..6).all(is_local).then_some(())
    });
    let client = wait_until("it responds", || get(at).ok()).1.ip();
    change(world, "web", &json!({"loadBalancerSourceRanges": ["198.51.100.0/24"]}));
    wait_until("the client is dropped", || {
        let error = TcpStream::connect_timeout(&at, CONNECT_TIMEOUT).err()?;
        (error.kind() == ErrorKind::TimedOut).then_some(())
    });
    let ranges = json!(["198.51.100.0/24", format!("{client}/32")]);
    change(world, "web", &json!({ "loadBalancerSourceRanges": ranges }));
    wait_until("the client is admitted", || get(at).ok());
    delete(world, "web");
    wait_until("it is removed", || holders(world, &NAMES, at).is_empty().then_some(()));
}

fn services_share_an_address_that_a_custom_name_leads_to(world: &World) {
    let first = neighbour(world, 204);
    let second = SocketAddr::from((first.ip(), 85));
    set(world, &format!("load-balancer-pool={}", first.ip()));
    set(world, &format!("dns-records=*.shared.test={}", first.ip()));
    for (name, port) in [("first", first.port()), ("second", second.port())] {
        let mut service = service(name, port, &json!({}));
        service["metadata"]["annotations"] = json!({"metallb.io/allow-shared-ip": "hello"});
        world.api_create("a", SERVICES, &service);
    }
    for at in [first, second] {
        wait_until(&format!("{at} responds"), || get(at).ok());
    }
    let holder = wait_for_one_holder(world, &NAMES, first);
    let (pod, _) = &world.wait_for_pods("a", "hello", 6)[0];
    wait_until("a pod reaches it by name", || {
        world.responding_pod("a", pod, "http://www.shared.test:85/")
    });

    // The address stays with the Service that remains.
    delete(world, "first");
    wait_until_refused(first);
    wait_until("the other still responds", || get(second).ok());
    assert_eq!(holders(world, &NAMES, first), [holder]);
    delete(world, "second");
    wait_until("it is removed", || holders(world, &NAMES, first).is_empty().then_some(()));
    set(world, "dns-records=");
}

fn the_address_of_ingresses_leads_to_its_holder(world: &World) {
    let at = neighbour(world, 210);
    set(world, &format!("ingress-address={}", at.ip()));
    let holder = wait_for_one_holder(world, &NAMES, at);
    let listen = |port| in_network(world.pid(holder), move || TcpListener::bind(("0.0.0.0", port)));
    let (proxy, _other) = (listen(80).unwrap(), listen(83).unwrap());
    let client = TcpStream::connect(at).unwrap();
    assert_eq!(proxy.accept().unwrap().1, client.local_addr().unwrap());
    TcpStream::connect((world.address(holder), 83)).unwrap();
    let refused = TcpStream::connect((at.ip(), 83)).unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
    set(world, "ingress-address=");
    wait_until("it is removed", || holders(world, &NAMES, at).is_empty().then_some(()));
}

fn a_restart_of_the_holder_breaks_no_connection(world: &World) {
    let at = create_in_pool(world, "restart", 201);
    let holder = wait_for_one_holder(world, &NAMES, at);
    wait_for_all_nodes_to_see_the_client(world, at);
    // One to each pod.
    let connections: Vec<_> = (0..6).map(|_| TcpStream::connect(at).unwrap()).collect();
    let check = || {
        connections.iter().for_each(|connection| drop(request(connection).unwrap()));
        assert_eq!(holders(world, &NAMES, at), [holder]);
    };
    world.keep_daemon_down(holder);
    check();
    request(&TcpStream::connect(at).unwrap()).unwrap();
    world.let_daemon_restart(holder);
    // Only the new daemon can serve another port.
    let [other, _] = other_names(holder);
    let path = format!("{SERVICES}/restart");
    let new_port = service("restart", 84, &json!({}));
    wait_until("the port is changed", || {
        check();
        (world.api_request(other, "PUT", &path, &new_port).ok()?.0 == 200).then_some(())
    });
    wait_until("the new daemon serves it", || {
        check();
        get((at.ip(), 84).into()).ok()
    });
    check();
    world.wait_for_nodes(other, 3);
    delete(world, "restart");
}

fn one_node_holds_an_address_after_a_partition(world: &World) {
    let at = create_in_pool(world, "partition", 202);
    let first = wait_for_one_holder(world, &NAMES, at);
    wait_until("it responds", || get(at).ok());
    world.pontoon_on_host(&["machine", "disconnect", first]).expect_ok();
    let next = wait_for_one_holder(world, &other_names(first), at);
    wait_until("it responds without its first holder", || get(at).ok());
    // The others may have taken it over before they have a leader.
    wait_until("the leader agrees", || {
        grant(world, next, "partition")?.starts_with(&format!("held by {next}")).then_some(())
    });
    world.pontoon_on_host(&["machine", "connect", first]).expect_ok();
    let connected_at = Instant::now();
    assert_ne!(wait_for_one_holder(world, &NAMES, at), first);
    println!("one holder after {:?}", connected_at.elapsed());
    world.wait_for_nodes("a", 3);
    wait_until("it responds", || get(at).ok());
    delete(world, "partition");
}

fn an_address_is_taken_over_with_and_without_a_leader(world: &World) {
    spread_hello(world, "a");
    let leader = wait_for_leader(world, "a");
    let others = other_names(&leader);
    for node in others {
        world.kubectl("a", &["cordon", node]).expect_ok();
    }
    let at = create_in_pool(world, "power", 203);
    wait_until("the leader has it", || (holders(world, &NAMES, at) == [&leader]).then_some(()));
    for node in others {
        world.kubectl("a", &["uncordon", node]).expect_ok();
    }
    wait_until("it has standbys", || {
        (grant(world, "a", "power")?.matches(", then ").count() == 2).then_some(())
    });
    wait_for_all_nodes_to_see_the_client(world, at);
    let power_off = |holder: &str, rest: &[&'static str]| {
        world.kill(holder);
        let killed_at = Instant::now();
        wait_until("it responds again", || get(at).ok());
        println!("{holder} is off, {rest:?} remain: it responds after {:?}", killed_at.elapsed());
        wait_for_one_holder(world, rest, at)
    };
    let second = power_off(&leader, &others);
    let last = others.into_iter().find(|node| *node != second).unwrap();
    power_off(second, &[last]);
    world.start(&leader);
    world.start(second);
    world.wait_for_nodes(last, 3);
    let holder = wait_for_one_holder(world, &NAMES, at);
    wait_until("it responds", || get(at).ok());
    world.pontoon(holder, &["leave", "--force"]).expect_ok();
    assert_eq!(holders(world, &[holder], at), [""; 0]);
}

fn set(world: &World, setting: &str) {
    world.pontoon("a", &["settings", "set", setting]).expect_ok();
}

/// A load balancer for the pods of `hello`, with more fields in its specification.
fn service(name: &str, port: u16, more: &Value) -> Value {
    let mut spec = json!({"type": "LoadBalancer", "selector": {"app": "hello"},
        "ports": [{"port": port, "targetPort": 8080}]});
    spec.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec})
}

fn create(world: &World, name: &str, port: u16, more: Value) {
    world.api_create("a", SERVICES, &service(name, port, &more));
}

/// Replaces the specification of a load balancer with port 80.
fn change(world: &World, name: &str, more: &Value) {
    let path = format!("{SERVICES}/{name}");
    let (code, response) = world.api_request("a", "PUT", &path, &service(name, 80, more)).unwrap();
    assert_eq!(code, 200, "{response}");
}

fn delete(world: &World, name: &str) {
    let path = format!("{SERVICES}/{name}");
    wait_until("it is deleted", || {
        let (code, _) = world.api_request("a", "DELETE", &path, &Value::Null).ok()?;
        matches!(code, 200 | 404).then_some(())
    });
}

/// Port 80 of an address in the machines' network.
fn neighbour(world: &World, last_octet: u8) -> SocketAddr {
    let [a, b, c, _] = world.address("a").octets();
    ([a, b, c, last_octet], 80).into()
}

/// Creates a load balancer, and a pool of one address for it.
fn create_in_pool(world: &World, name: &str, last_octet: u8) -> SocketAddr {
    let at = neighbour(world, last_octet);
    set(world, &format!("load-balancer-pool={}", at.ip()));
    create(world, name, 80, json!({}));
    wait_until("it has the address", || (addresses(world, name) == [at.ip()]).then_some(at))
}

fn addresses(world: &World, name: &str) -> Vec<Ipv4Addr> {
    let service = world.api_get("a", &format!("{SERVICES}/{name}")).unwrap_or_default();
    let points = service["status"]["loadBalancer"]["ingress"].as_array().into_iter().flatten();
    points.map(|point| text(&point["ip"]).parse().unwrap()).collect()
}

/// The message of a load balancer's condition.
fn grant(world: &World, at: &str, name: &str) -> Option<String> {
    let service = world.api_get(at, &format!("{SERVICES}/{name}"))?;
    service["status"]["conditions"][0]["message"].as_str().map(str::to_owned)
}

fn wait_for_event(world: &World, name: &str, message: &str) {
    let path =
        format!("/api/v1/namespaces/default/events?fieldSelector=involvedObject.name={name}");
    wait_until(&format!("{name} has the event {message:?}"), || {
        let events = world.api_get("a", &path)?;
        let mut events = events["items"].as_array()?.iter();
        events.any(|event| text(&event["message"]).contains(message)).then_some(())
    });
}

/// Those of the machines that have the address.
fn holders(world: &World, among: &[&'static str], at: SocketAddr) -> Vec<&'static str> {
    let has_it = |name: &&str| in_network(world.pid(name), move || UdpSocket::bind(at).is_ok());
    among.iter().copied().filter(has_it).collect()
}

fn only_holder(world: &World, among: &[&'static str], at: SocketAddr) -> Option<&'static str> {
    <[&str; 1]>::try_from(holders(world, among, at)).ok().map(|[holder]| holder)
}

fn wait_for_one_holder(world: &World, among: &[&'static str], at: SocketAddr) -> &'static str {
    wait_until("one node has the address", || only_holder(world, among, at))
}

/// The MAC of an address in the host's ARP cache.
fn neighbour_mac(address: &str) -> Option<String> {
    let cache = std::fs::read_to_string("/proc/thread-self/net/arp").unwrap();
    let entry = cache.lines().find(|line| line.split(' ').next() == Some(address))?;
    entry.split_whitespace().nth(3).map(str::to_owned)
}

/// Sends a request on a connection to `hello`, and returns the response's body.
fn request(connection: &TcpStream) -> io::Result<Value> {
    request_within(connection, WAIT_TIMEOUT)
}

fn request_within(mut connection: &TcpStream, timeout: Duration) -> io::Result<Value> {
    connection.set_read_timeout(Some(timeout))?;
    connection.write_all(b"GET / HTTP/1.1\r\nHost: hello\r\n\r\n")?;
    for line in BufReader::new(connection).lines() {
        if let Ok(body) = serde_json::from_str(&line?) {
            return Ok(body);
        }
    }
    Err(ErrorKind::UnexpectedEof.into())
}

/// The response on a new connection, and the client's address.
fn get(at: SocketAddr) -> io::Result<(Value, SocketAddr)> {
    let connection = TcpStream::connect_timeout(&at, CONNECT_TIMEOUT)?;
    Ok((request_within(&connection, RESPONSE_TIMEOUT)?, connection.local_addr()?))
}

fn wait_for_all_nodes_to_see_the_client(world: &World, at: SocketAddr) {
    for (pod, _) in world.wait_for_pods("a", "hello", 6) {
        wait_until(&format!("{pod} sees the client of {at}"), || {
            let mut responses = (0..6).map_while(|_| get(at).ok());
            let (response, client) = responses.find(|(response, _)| response["pod"] == pod)?;
            text(&response["client"]).contains(&format!("{}:", client.ip())).then_some(())
        });
    }
}

fn wait_until_refused(at: SocketAddr) {
    wait_until(&format!("{at} refuses"), || {
        (get(at).err()?.kind() == ErrorKind::ConnectionRefused).then_some(())
    });
}
