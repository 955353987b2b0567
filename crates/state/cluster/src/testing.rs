//! Test helpers, also for other crates: a store with one member, records, credentials, and a mock
//! node.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use futures::future::BoxFuture;
use http::{Request, Response};
use hyper::body::Incoming;
use pontoon_http::Body;
use pontoon_model::names::{CLUSTER_CIDR, SERVICE_CIDR};
use pontoon_store::{BoxedStream, Store, StoreConfig, StoreMember, Transport};
use tokio_util::sync::CancellationToken;

use crate::gossip_keys::{GossipKey, GossipKeys};
use crate::identity::NodeRole;
use crate::identity::ca::{CertificateAuthority, Subject};
use crate::identity::certificate::{CertificateRequest, NodeCredentials};
use crate::identity::token::JoinToken;
use crate::listen;
use crate::ports::{ClusterPorts, Ports};
use crate::records::{ClusterRecord, NodeRecord, TokenTimes};
use crate::tls::{ALPN_H2, Tls};

/// A single member has no peers to connect to.
struct NoPeers;

impl Transport for NoPeers {
    fn connect<'a>(&'a self, to: &'a StoreMember) -> BoxFuture<'a, io::Result<BoxedStream>> {
        Box::pin(async move { Err(io::Error::new(io::ErrorKind::NotFound, to.name.clone())) })
    }
}

/// Bootstraps a store whose only member is the leader.
pub async fn store(config: StoreConfig) -> Store {
    let address = "127.0.0.1:2377".parse().expect("test setup");
    let me = StoreMember { id: config.member, name: "a".to_owned(), address };
    let store = Store::open(config, Arc::new(NoPeers)).await.expect("test setup");
    store.bootstrap(me).await.expect("test setup");
    store
}

/// The record of a node.
pub fn node_record(name: &str, role: NodeRole) -> NodeRecord {
    NodeRecord {
        name: name.to_owned(),
        node_id: 1,
        raft_id: 1,
        role,
        learner: false,
        address: [192, 0, 2, 1].into(),
        ports: Ports::default(),
        internal: None,
        request_digest: String::new(),
        tunnel: None,
    }
}

/// Starts a mock node on loopback, with a certificate of this role that this CA has signed.
/// `handle` responds to its requests. Returns its address.
pub async fn serve<F>(
    ca: &CertificateAuthority,
    role: NodeRole,
    stop: CancellationToken,
    handle: impl Fn(Request<Incoming>) -> F + Clone + Send + Sync + 'static,
) -> SocketAddr
where
    F: Future<Output = Response<Body>> + Send + 'static,
{
    let tls = Tls::new(credentials(ca, ca, role)).expect("test setup");
    let listener = listen::bind(SocketAddr::from(([127, 0, 0, 1], 0))).await.expect("test setup");
    let address = listener.local_addr().expect("test setup");
    let serve_connection = move |stream, _| listen::serve_http(stream, handle.clone());
    tokio::spawn(listen::serve_tls(listener, tls, &[ALPN_H2], stop, serve_connection));
    address
}

/// The credentials of the node `n`: a certificate of the CA `signer`, and `trusted` as the only
/// trusted CA.
pub fn credentials(
    signer: &CertificateAuthority,
    trusted: &CertificateAuthority,
    role: NodeRole,
) -> NodeCredentials {
    let request = CertificateRequest::create().expect("test setup");
    let address = "127.0.0.1".parse().expect("test setup");
    let subject = Subject::Node {
        name: "n",
        node_id: 1,
        role,
        address,
        kubernetes_ip: Ipv4Addr::new(10, 96, 0, 1),
        cluster: "c",
    };
    NodeCredentials {
        certificate_pem: signer.sign(&request.request_pem, &subject).expect("test setup"),
        key_pem: request.key_pem,
        ca_pem: trusted.certificate_pem.clone(),
    }
}

/// A cluster's record with a new CA.
pub fn cluster_record() -> ClusterRecord {
    ClusterRecord {
        id: "c".to_owned(),
        ca: CertificateAuthority::create("c").expect("a key can be created"),
        former_ca: None,
        worker_token: JoinToken::new(b"", [1; 16]),
        manager_token: JoinToken::new(b"", [2; 16]),
        token_times: TokenTimes::default(),
        gossip_keys: GossipKeys::new(GossipKey::random()),
        cluster_cidr: CLUSTER_CIDR.parse().expect("a range"),
        service_cidr: SERVICE_CIDR.parse().expect("a range"),
        ports: ClusterPorts::default(),
    }
}
