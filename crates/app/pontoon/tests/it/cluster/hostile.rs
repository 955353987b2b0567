//! Checks of what a compromised worker cannot do: false gossip does no harm, and the worker's
//! certificate gives no access to other nodes. Also of what pods cannot do on a node with default
//! options. The tests of a cluster with a worker call them.

use std::fs;
use std::io::ErrorKind;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pontoon_gossip::{Gossip, GossipConfig, MemberMeta};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use serde_json::Value;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::consul::{create_session, curl, get, put};
use super::joining::cgroups;
use super::outage::gossip_status;
use crate::harness::require;
use crate::world::{WAIT_TIMEOUT, World, in_network, text, wait_until};

/// The membership file of a node.
pub(super) fn membership(world: &World, node: &str) -> Value {
    let file = fs::read(world.data_dir(node).join("node.json")).unwrap();
    serde_json::from_slice(&file).unwrap()
}

/// Takes part in the gossip of the cluster under the name of `node`, with another address, and
/// announces that it leaves. A compromised node could do this, since all nodes have the gossip key.
fn announce_false_leave(world: &World, manager: &str, node: &str) {
    let membership_of_manager = membership(world, manager);
    let key =
        STANDARD.decode(text(&membership_of_manager["gossip_key"])).unwrap().try_into().unwrap();
    // The false member runs in the network of the manager, on any free port.
    let address = text(&membership_of_manager["advertise"]);
    let seed = format!("{address}:7946").parse().unwrap();
    let false_address = format!("{address}:0").parse().unwrap();
    let config = GossipConfig {
        name: node.to_owned(),
        advertise: false_address,
        bind: false_address,
        key,
        meta: MemberMeta::default(),
        slowdown: 1,
    };
    in_network(world.pid(manager), move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            // It is never cancelled: its tasks end with the runtime.
            let gossip = Gossip::start(config, Default::default()).await.unwrap();
            assert_eq!(gossip.join(&[seed]).await.unwrap(), 1, "the manager answers");
            gossip.leave().await.unwrap();
        });
    });
}

/// Requests a URL from the worker w with this certificate and key in PEM. Returns the body of the
/// response, and directly after it the status code.
fn get_with_certificate(world: &World, url: &str, pem: &[u8]) -> String {
    let file = world.machine_dir("w").join("client.pem").display().to_string();
    fs::write(&file, pem).unwrap();
    curl(world, "w", &["-k", "-w", "%{http_code}", "--cert", &file, url]).expect_ok().out
}

/// The certificate of the worker w gives no access to the node API and the Kubernetes API of the
/// manager a.
pub(super) fn a_workers_certificate_opens_no_api(world: &World) {
    let [of_worker, of_manager] = ["w", "a"].map(|node| {
        let credentials = &membership(world, node)["credentials"];
        ["certificate_pem", "key_pem"].map(|field| text(&credentials[field])).join("\n")
    });
    let kubeconfig = fs::read_to_string(world.data_dir("a").join("admin.kubeconfig")).unwrap();
    let of_admin = ["client-certificate-data: ", "client-key-data: "].map(|field| {
        let value = kubeconfig.lines().find_map(|line| line.trim().strip_prefix(field));
        STANDARD.decode(value.unwrap()).unwrap()
    });
    let address = world.address("a");
    for (port_and_path, of_permitted, error) in [
        ("10250/ready", of_manager.into_bytes(), "only managers may ask a node"),
        ("6443/api/v1/secrets", of_admin.join(&b'\n'), "Forbidden"),
    ] {
        let url = format!("https://{address}:{port_and_path}");
        let control = get_with_certificate(world, &url, &of_permitted);
        assert!(control.ends_with("200"), "{url}: {control}");
        let response = get_with_certificate(world, &url, of_worker.as_bytes());
        assert!(response.contains(error) && response.ends_with("403"), "{url}: {response}");
    }
}

/// The manager a closes a raft stream with the certificate of the worker w.
pub(super) fn a_workers_certificate_opens_no_raft_stream(world: &World) {
    let [of_worker, of_manager] =
        ["w", "a"].map(|node| raft_connector(&membership(world, node)["credentials"]));
    let address = world.address("a");
    in_network(world.pid("w"), move || {
        let open = async |tls: TlsConnector| {
            let stream = TcpStream::connect((address, 2377)).await.unwrap();
            let manager = ServerName::try_from("manager.pontoon.internal").unwrap();
            tls.connect(manager, stream).await.unwrap()
        };
        let compare = async {
            // A manager that accepts a stream waits for the first message. The control is the
            // older stream, so a timeout would end it first.
            let mut control = open(of_manager).await;
            let end = open(of_worker).await.read_u8().await.unwrap_err();
            assert_eq!(end.kind(), ErrorKind::UnexpectedEof, "the certificate is valid: {end}");
            let read = tokio::time::timeout(Duration::from_millis(200), control.read_u8()).await;
            assert!(read.is_err(), "a manager's stream is closed, too: {read:?}");
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let result = runtime.block_on(async { tokio::time::timeout(WAIT_TIMEOUT, compare).await });
        result.expect("the manager closes the worker's stream");
    });
}

/// Opens raft streams with the credentials of a node.
fn raft_connector(credentials: &Value) -> TlsConnector {
    let [chain, key, ca] = ["certificate_pem", "key_pem", "authority_pem"]
        .map(|field| text(&credentials[field]).into_bytes());
    let certificates =
        |pem: &[u8]| CertificateDer::pem_slice_iter(pem).map(Result::unwrap).collect::<Vec<_>>();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates(&ca));
    let provider = pontoon_dial::tls::provider();
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_client_auth_cert(certificates(&chain), PrivateKeyDer::from_pem_slice(&key).unwrap())
        .unwrap();
    config.alpn_protocols = vec![b"pontoon-store".to_vec()];
    TlsConnector::from(Arc::new(config))
}

/// False gossip about the worker w ends neither its sessions in Consul's API nor its pods, because
/// the leader connects to the node to confirm it.
pub(super) fn false_gossip_does_no_harm(world: &World) {
    let (manager, node) = ("a", "w");
    // A session of the node holds the lock `held`.
    let session = create_session(world, node);
    assert_eq!(put(world, node, &format!("kv/held?acquire={session}"), "").trim(), "true");
    wait_until("gossip accepts the false message for a moment", || {
        announce_false_leave(world, manager, node);
        (gossip_status(world, manager, node)? != "alive").then_some(())
    });
    wait_until("the node is alive in gossip", || {
        (gossip_status(world, manager, node)? == "alive").then_some(())
    });
    let lock = &get(world, manager, "kv/held")[0];
    assert_eq!(lock["Session"], session.as_str(), "the session still holds the lock");
    let nodes = world.json(manager, &["node", "ls"]);
    let is_ready = |entry: &Value| entry["name"] == node && entry["status"] == "Ready";
    assert!(nodes["nodes"].as_array().unwrap().iter().any(is_ready), "{nodes}");
}

/// By default, the pods of a node cannot connect to the cloud's metadata service, or start any
/// number of processes. What the node's filter does is tested in the crate `network`.
pub(super) fn assert_pods_are_restricted(world: &World, node: &str) {
    let nft = require("nft");
    let list = || Command::new(nft).args(["list", "table", "ip", "pontoon-forward"]).output();
    let filter = String::from_utf8(in_network(world.pid(node), list).unwrap().stdout).unwrap();
    assert!(filter.contains("ip daddr 169.254.169.254"), "{filter}");

    let cgroups_of_pods = cgroups(world, node).into_iter().flat_map(|cgroup| {
        fs::read_dir(cgroup).unwrap().map(|entry| entry.unwrap().path().join("pids.max"))
    });
    let limits: Vec<String> =
        cgroups_of_pods.filter_map(|file| fs::read_to_string(file).ok()).collect();
    assert!(!limits.is_empty() && limits.iter().all(|limit| limit == "4096\n"), "{limits:?}");
}
