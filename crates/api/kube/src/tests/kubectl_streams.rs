//! Commands that connect to pods: `exec`, `attach`, `port-forward`, `debug` and `proxy`.

use serde_json::json;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::process::Child;

use super::kubectl::ClusterKubectl;
use super::kubectl_reads::run_pod_on;
use super::proxy::serve_web;

/// Whether `kubectl` uses WebSockets, and the protocol that the node sees then.
const PROTOCOLS: [(bool, &str); 2] = [(true, "websocket"), (false, "SPDY/3.1")];

/// The address that a running command prints: the first word that begins with `127.0.0.1:`.
async fn printed_address(command: &mut Child) -> String {
    // It stays open, since the command prints more.
    let mut lines = BufReader::new(command.stdout.as_mut().unwrap()).lines();
    let line = lines.next_line().await.unwrap().unwrap();
    let address = line.split_whitespace().find(|word| word.starts_with("127.0.0.1:"));
    address.unwrap_or_else(|| panic!("no address in {line:?}")).to_owned()
}

async fn http_get(address: &str, path: &str) -> String {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

#[tokio::test]
async fn commands_run_on_the_node() {
    let Some(mut kubectl) = ClusterKubectl::start().await else { return };
    run_pod_on(&kubectl, "p", "n1", "Running").await;
    for (websockets, protocol) in PROTOCOLS {
        kubectl.websockets = websockets;
        kubectl.cluster.nodes.upgrades.lock().clear();
        assert_eq!(kubectl.ok("exec p -- hostname").await, "hello from the node\n");
        assert_eq!(kubectl.ok_with("exec -i p -- cat", "to and fro").await, "to and fro");
        let failed = kubectl.fails("exec p -- fail").await;
        assert_eq!(failed, "command terminated with exit code 7\n");
        assert_eq!(kubectl.ok_with("attach -q -i p", "to and fro").await, "to and fro");
        assert_eq!(*kubectl.cluster.nodes.upgrades.lock(), [protocol; 4]);
    }
    let node_without_exec = "n3";
    run_pod_on(&kubectl, "refusing", node_without_exec, "Running").await;
    let failed = kubectl.fails("exec refusing -- hostname").await;
    assert!(failed.contains("not on this node"), "{failed}");
    let mut open = kubectl.cluster.nodes.open.subscribe();
    open.wait_for(|count| *count == 0).await.unwrap();
}

#[tokio::test]
async fn ports_are_forwarded() {
    let Some(mut kubectl) = ClusterKubectl::start().await else { return };
    run_pod_on(&kubectl, "p", "n1", "Running").await;
    for (websockets, protocol) in PROTOCOLS {
        kubectl.websockets = websockets;
        kubectl.cluster.nodes.upgrades.lock().clear();
        let mut forwarding = kubectl.spawn("port-forward --address=127.0.0.1 p :8080");
        let address = printed_address(&mut forwarding).await;
        for path in ["/one", "/two"] {
            let response = http_get(&address, path).await;
            assert!(response.contains(&format!("127.0.0.1:8080 GET {path}\n")), "{response}");
        }
        assert_eq!(*kubectl.cluster.nodes.upgrades.lock(), [protocol]);
        // On port 1 a pod refuses connections.
        let mut forwarding = kubectl.spawn("port-forward --address=127.0.0.1 p :1");
        let address = printed_address(&mut forwarding).await;
        let _client = TcpStream::connect(&address).await.unwrap();
        let mut errors = BufReader::new(forwarding.stderr.as_mut().unwrap()).lines();
        let expected = "error forwarding port 1: connection refused";
        while !errors.next_line().await.unwrap().expect(expected).contains(expected) {}
    }
}

#[tokio::test]
async fn debug_adds_a_container_or_copies_the_pod() {
    let Some(kubectl) = ClusterKubectl::start().await else { return };
    run_pod_on(&kubectl, "p", "n1", "Running").await;
    let debug = "--image=busybox --container=debugger --profile=general --attach=false --quiet";
    kubectl.ok(&format!("debug p --target=main {debug}")).await;
    let added = kubectl.ok("get pod p -o jsonpath={.spec.ephemeralContainers}").await;
    let added: serde_json::Value = serde_json::from_str(&added).unwrap();
    assert_eq!(added[0]["name"], "debugger");
    assert_eq!(added[0]["targetContainerName"], "main");
    assert_eq!(added[0]["securityContext"], json!({"capabilities": {"add": ["SYS_PTRACE"]}}));
    kubectl.ok(&format!("debug p --copy-to=copy --share-processes {debug}")).await;
    let names = kubectl.ok("get pod copy -o jsonpath={.spec.containers[*].name}").await;
    assert_eq!(names, "main debugger");
}

#[tokio::test]
async fn everything_works_through_kubectl_proxy() {
    let Some(kubectl) = ClusterKubectl::start().await else { return };
    serve_web(&kubectl.cluster).await;
    run_pod_on(&kubectl, "p", "n1", "Running").await;
    // By default it rejects `exec` and `attach`.
    let mut proxy = kubectl.spawn("proxy --port=0 --reject-paths=^/none$");
    let address = printed_address(&mut proxy).await;
    let response = http_get(&address, "/api/v1/namespaces/default/pods/web/proxy/x").await;
    assert!(response.contains("10.244.0.7:8080 GET /x\n"), "{response}");
    let server = format!("--server=http://{address}");
    assert_eq!(kubectl.ok(&format!("logs p {server}")).await, "one\ntwo\n");
    let output = kubectl.ok(&format!("exec p {server} -- hostname")).await;
    assert_eq!(output, "hello from the node\n");
    let forward = format!("port-forward --address=127.0.0.1 p :8080 {server}");
    let mut forwarding = kubectl.spawn(&forward);
    let forwarded = printed_address(&mut forwarding).await;
    let response = http_get(&forwarded, "/x").await;
    assert!(response.contains("127.0.0.1:8080 GET /x\n"), "{response}");
}
