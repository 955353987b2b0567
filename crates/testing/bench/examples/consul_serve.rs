//! A server with only the Consul API, on a store with a single member. It is for benchmarks, and
//! for manual comparisons with the real Consul.
//!
//!     consul_serve ADDRESS DIR [DNS|- [allow|deny]]
//!
//! DNS is the address of the DNS server. ACLs are enabled if there is a default policy. The server
//! prints `ready at ADDRESS` when it listens.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use futures::future::BoxFuture;
use pontoon_api_consul::acl::{self, DefaultPolicy};
use pontoon_api_consul::cluster::{
    self, Check, CheckStatus, ClusterCatalog, ClusterNode, ConsulNode, MemberState, NODE_CHECK,
};
use pontoon_api_consul::dns::{DOMAIN, DnsResponder, DnsServer};
use pontoon_api_consul::{AuditedWrite, Caller, ClusterBackend, ConsulServer, ConsulSettings};
use pontoon_store::{BoxedStream, Store, StoreConfig, StoreMember, Transport};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The transport of a single member, which has no peers.
struct NoPeers;

impl Transport for NoPeers {
    fn connect<'a>(&'a self, peer: &'a StoreMember) -> BoxFuture<'a, io::Result<BoxedStream>> {
        Box::pin(async move { Err(io::Error::new(io::ErrorKind::NotFound, peer.name.clone())) })
    }
}

/// A cluster with the single node `one`.
struct OnlyNode {
    address: SocketAddr,
    catalog: Arc<ClusterCatalog>,
    changes: watch::Sender<u64>,
}

impl OnlyNode {
    fn new(address: SocketAddr) -> OnlyNode {
        let node = ConsulNode {
            name: "one".to_owned(),
            address: address.ip().to_string(),
            ..ConsulNode::default()
        };
        let check = Check {
            id: NODE_CHECK.to_owned(),
            name: "Serf Health Status".to_owned(),
            status: CheckStatus::Passing,
            output: "Agent alive and reachable".to_owned(),
            ..Check::default()
        };
        let node =
            ClusterNode { node, checks: [check].into_iter().collect(), ..ClusterNode::default() };
        let catalog = Arc::new(ClusterCatalog::new(1, [node]));
        OnlyNode { address, catalog, changes: watch::channel(1).0 }
    }
}

impl ClusterBackend for OnlyNode {
    fn leader(&self) -> Option<String> {
        Some(self.address.to_string())
    }

    fn peers(&self) -> Vec<String> {
        vec![self.address.to_string()]
    }

    fn members(&self) -> Vec<cluster::ConsulMember> {
        vec![cluster::ConsulMember {
            name: "one".to_owned(),
            id: "00000000-0000-4000-8000-000000000001".to_owned(),
            address: self.address,
            is_server: true,
            server_port: self.address.port(),
            state: MemberState::Alive,
        }]
    }

    fn catalog(&self, _: u64) -> BoxFuture<'_, Result<Arc<ClusterCatalog>, String>> {
        Box::pin(async move { Ok(Arc::clone(&self.catalog)) })
    }

    fn catalog_changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    fn audit(&self, _: &AuditedWrite) {}

    fn leave(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move { Err("there is no cluster to leave".to_owned()) })
    }

    fn remove<'a>(&'a self, node: &'a str) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move { Err(format!("{node} is not removed: there is no cluster")) })
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut arguments = std::env::args().skip(1);
    let (Some(address), Some(dir)) = (arguments.next(), arguments.next()) else {
        return Err("usage: consul_serve ADDRESS DIR [DNS|- [allow|deny]]".into());
    };
    let dns = arguments.next().filter(|address| address != "-");
    let dns: Option<SocketAddr> = dns.map(|address| address.parse()).transpose()?;
    let default_policy = arguments
        .next()
        .map(|word| DefaultPolicy::parse(&word).ok_or("the default policy must be allow or deny"));
    let default_policy = default_policy.transpose()?;
    let address: SocketAddr = address.parse()?;
    let store = Store::open(StoreConfig::new(dir, 1), Arc::new(NoPeers)).await?;
    if store.members().is_empty() {
        store.bootstrap(StoreMember { id: 1, name: "one".to_owned(), address }).await?;
    }
    store.leadership().wait_for(|leadership| leadership.is_me).await?;
    match default_policy {
        Some(default_policy) => {
            let management_token = None;
            acl::enable(&store, default_policy, management_token).await?;
        }
        None => acl::disable(&store).await?,
    }
    let settings = ConsulSettings { datacenter: "dc1".to_owned(), node: "one".to_owned() };
    let server = ConsulServer::new(store, Arc::new(OnlyNode::new(address)), settings);
    let dns_rows = watch::Sender::new(None);
    for task in server.leader_tasks() {
        tokio::spawn(task);
    }
    for task in server.background_tasks(dns_rows.clone()) {
        tokio::spawn(task);
    }
    if let Some(dns) = dns {
        let responder = DnsResponder::new(DOMAIN, "dc1")?;
        let dns = DnsServer::bind(&[dns], Arc::clone(&responder)).await?;
        tokio::spawn(responder.follow(dns_rows.subscribe()));
        tokio::spawn(dns.run(CancellationToken::new()));
    }
    let listener = TcpListener::bind(address).await?;
    println!("ready at {}", listener.local_addr()?);
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        tokio::spawn(server.clone().serve(stream, Caller::unrestricted()));
    }
}
