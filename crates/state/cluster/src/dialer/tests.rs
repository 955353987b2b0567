//! Tests of how the dialer finds and verifies nodes.

use k8s_openapi::api::core::v1::Node;
use pontoon_gossip::{GossipMember, GossipStatus, MemberMeta};
use serde_json::json;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::identity::NodeRole;
use crate::identity::ca::CertificateAuthority;
use crate::rpc;
use crate::testing::{credentials, serve};

fn tls(ca: &CertificateAuthority) -> Tls {
    Tls::new(credentials(ca, ca, NodeRole::Worker)).unwrap()
}

/// Every node has reported this address and port.
fn reports(address: &str, port: Option<u16>) -> AddressSource {
    let status = json!({
        "addresses": [{"type": "InternalIP", "address": address}],
        "daemonEndpoints": {"kubeletEndpoint": port.map(|port| json!({"Port": port}))},
    });
    let node: Node = serde_json::from_value(json!({"status": status})).unwrap();
    let node = Arc::new(node);
    AddressSource::Reports(Arc::new(move |name| (name != "unreported").then(|| node.clone())))
}

#[tokio::test]
async fn the_first_source_that_knows_a_node_decides() {
    let member = |name: &str| GossipMember {
        name: name.to_owned(),
        address: "192.0.2.1:7946".parse().unwrap(),
        status: GossipStatus::Failed,
        meta: MemberMeta::default().into(),
        incarnation: 1,
        since_ms: 0,
    };
    let (_, gossip) = watch::channel(Arc::new(vec![member("n"), member("unreported")]));
    let tls = tls(&CertificateAuthority::create("c").unwrap());
    let by_reports = NodeDialer::new(&tls, reports("192.0.2.7", None));
    let dialer = by_reports.or(AddressSource::Gossip(gossip));

    assert_eq!(dialer.address_of("n").await.unwrap().to_string(), "192.0.2.7:10250");
    assert_eq!(dialer.address_of("unreported").await.unwrap().to_string(), "192.0.2.1:10250");
    let unknown = by_reports.address_of("unreported").await.unwrap_err();
    assert_eq!(unknown.kind(), io::ErrorKind::NotFound);
}

#[tokio::test]
async fn only_the_node_of_the_name_is_believed() {
    let (ca, stop) = (CertificateAuthority::create("c").unwrap(), CancellationToken::new());
    let address = serve(&ca, NodeRole::Worker, stop.clone(), |_| async { rpc::json(&7) }).await;
    let dialer = NodeDialer::new(&tls(&ca), reports("127.0.0.1", Some(address.port())));
    let get = async |node| dialer.get::<u8>(node, "/", Duration::from_secs(60)).await;

    // The server's certificate is that of `n`.
    assert_eq!(get("n").await.unwrap(), 7);
    let error = get("other").await.unwrap_err();
    assert!(error.message.contains("certificate"), "{error}");
    // 404 would say that the node runs an old version.
    assert_eq!(get("unreported").await.unwrap_err().status, 503);
    stop.cancel();
}
