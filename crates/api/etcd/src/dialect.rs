//! The etcd API on a manager: its listener, authorization and audit. `members` has the Cluster
//! service.

mod members;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use pontoon_apiserver::ClusterListener;
use pontoon_audit::{AuditedClient, FinishedRequest};
use pontoon_cluster::admins::Admins;
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::identity::certificate::CertifiedPeer;
use pontoon_cluster::listen::{self, ListenError};
use pontoon_cluster::membership::Membership;
use pontoon_cluster::quorum::is_alive;
use pontoon_cluster::records::ClusterRecords;
use pontoon_cluster::tls::{ALPN_H2, ALPN_HTTP1};
use pontoon_config::{ETCD_PORT, EtcdListen};
use pontoon_dialect::{Dialect, DialectContext, ExtendedCommand, OpenPort};
use pontoon_http::LoopbackConnection;
use pontoon_rbac::MASTERS;
use pontoon_store::{MemberStatus, Read, Store};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;

use crate::{Audit, AuditedCall, ClientAccess, EtcdServer, EtcdSettings};
use members::{Managers, URL_TAG};

/// The interval of progress notifications of watches.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// A manager's etcd client URL.
fn client_url(listen: &EtcdListen, membership: &Membership) -> String {
    let scheme = if listen.insecure { "http" } else { "https" };
    let ip = listen.address.ip();
    let ip = if ip.is_unspecified() { membership.addresses().public } else { ip };
    format!("{scheme}://{}", SocketAddr::new(ip, listen.address.port()))
}

/// The etcd client URLs of all live managers, this node's URL first. `managers` are the raft
/// members, since any node could claim to be a manager in gossip.
fn client_urls(
    managers: &[MemberStatus],
    gossip_members: &[pontoon_gossip::GossipMember],
    this_node: &str,
) -> Vec<String> {
    let is_manager = |name: &str| managers.iter().any(|manager| manager.member.name == name);
    let live_managers =
        gossip_members.iter().filter(|member| is_alive(member) && is_manager(&member.name));
    let mut live_managers: Vec<_> = live_managers.collect();
    // `false` is sorted before `true`.
    live_managers.sort_by_key(|member| (member.name != this_node, &member.name));
    live_managers.into_iter().filter_map(|member| member.meta.tags.get(URL_TAG).cloned()).collect()
}

/// The etcd API of a node. It has no port and no URL if it is disabled or the node is a worker.
pub struct EtcdDialect {
    port: Option<(EtcdListen, OpenPort)>,
    /// The client URL of this node.
    url: Option<String>,
}

impl EtcdDialect {
    /// Opens the port if the API is enabled and this node is a manager.
    ///
    /// # Errors
    /// When the port is in use or not permitted.
    pub async fn open(
        listen: Option<EtcdListen>,
        membership: &Membership,
    ) -> Result<Arc<Self>, ListenError> {
        let (port, url) = match (listen, membership.role) {
            (Some(listen), NodeRole::Manager) => {
                let port = OpenPort::open(listen.address).await?;
                (Some((listen, port)), Some(client_url(&listen, membership)))
            }
            (Some(listen), NodeRole::Worker) => {
                tracing::info!(
                    address = %listen.address,
                    "this node is a worker; etcd's API is served once `pontoon node promote` makes it a manager"
                );
                (None, None)
            }
            (None, _) => (None, None),
        };
        Ok(Arc::new(Self { port, url }))
    }
}

impl Dialect for EtcdDialect {
    fn run(self: Arc<Self>, context: &DialectContext) {
        let (Some((listen, port)), Some(manager)) = (&self.port, &context.manager) else { return };
        let Some(listener) = port.take() else { return };
        let server = server(context, &manager.store, listen);
        let (url, tls, stop) = (self.url.clone(), context.tls.clone(), context.stop.clone());
        if listen.insecure {
            tracing::info!(url, "etcd's API, without TLS: `ETCDCTL_API=3 etcdctl --endpoints URL`");
            let serve = move |stream| serve_local(server.clone(), stream);
            // HTTP/2 cannot send an error before the handshake, so there is no message for rejected
            // connections.
            return context.spawn(listen::serve_plain(listener, "", stop, serve));
        }
        tracing::info!(url, "etcd's API: `eval \"$(pontoon etcd-env)\"` makes etcdctl use it");
        let admins = manager.admins.clone();
        let serve = move |stream, peer| serve_admin(server.clone(), admins.clone(), stream, peer);
        context.spawn(listen::serve_tls(listener, tls, &[ALPN_H2, ALPN_HTTP1], stop, serve));
    }

    fn listeners(&self) -> Vec<ClusterListener> {
        let purpose = "etcd's API (--etcd-listen)";
        let own_port = self.port.as_ref().map(|(listen, _)| listen.address.port());
        let ports = [ETCD_PORT].into_iter().chain(own_port);
        ports.map(|port| ClusterListener { port, protocols: &["TCP"], purpose }).collect()
    }

    fn tags(&self) -> BTreeMap<String, String> {
        self.url.iter().map(|url| (URL_TAG.to_owned(), url.clone())).collect()
    }

    fn extend_output<'a>(
        &'a self,
        context: &'a DialectContext,
        command: ExtendedCommand,
        output: &'a mut Value,
    ) -> BoxFuture<'a, ()> {
        if let (ExtendedCommand::Status, Some(manager)) = (command, &context.manager) {
            output["etcd"] = json!(self.url);
            if self.url.is_some() {
                let (managers, members) = (manager.store.members(), context.gossip.members());
                let urls = client_urls(&managers, &members.borrow(), &context.membership.node);
                output["etcdEndpoints"] = json!(urls);
            }
        }
        Box::pin(async {})
    }
}

fn server(context: &DialectContext, store: &Store, listen: &EtcdListen) -> EtcdServer {
    let (store, records) = (store.clone(), ClusterRecords::new(store.clone()));
    let (tls, gossip) = (context.tls.clone(), context.gossip.members());
    let members = Managers { store: store.clone(), records, tls, gossip };
    let cluster_id = numeric_id(&context.membership.cluster);
    let read = if listen.lease_reads { Read::Leased } else { Read::Linearizable };
    let settings = EtcdSettings { cluster_id, progress_interval: PROGRESS_INTERVAL, read };
    EtcdServer::new(store, Arc::new(members), settings)
}

/// Serves a local client without TLS. Only root is allowed.
async fn serve_local(server: EtcdServer, stream: TcpStream) {
    let is_root =
        LoopbackConnection::new(&stream).is_ok_and(|connection| connection.is_from_root());
    let access = if is_root { ClientAccess::WithoutSnapshots } else { ClientAccess::NotRoot };
    let user = if is_root { "root" } else { "any" }.to_owned();
    let address = stream.peer_addr().ok().map(|address| address.ip());
    let client =
        AuditedClient { api: "etcd", user, groups: Vec::new(), certificate: None, address };
    server.with_audit(audit_of(client)).serve(stream, access).await;
}

/// Serves a TLS client until it disconnects or its certificate is revoked.
async fn serve_admin(
    server: EtcdServer,
    admins: Admins,
    stream: TlsStream<TcpStream>,
    peer: Option<CertifiedPeer>,
) {
    let (peer, cancel) = admins.connect(peer).await;
    let access = access(peer.as_ref());
    let address = stream.get_ref().0.peer_addr().ok().map(|address| address.ip().to_canonical());
    let (user, certificate) = peer.map(|peer| ((peer.name, peer.groups), peer.serial)).unzip();
    let (user, groups) = user.unwrap_or_default();
    let client = AuditedClient { api: "etcd", user, groups, certificate, address };
    let serving = server.with_audit(audit_of(client)).serve(stream, access);
    cancel.run_until_cancelled(serving).await;
}

/// Allows administrators only, because direct writes to the store bypass the rules of all other
/// APIs.
fn access(peer: Option<&CertifiedPeer>) -> ClientAccess {
    // A certificate with a role is a node's.
    let is_admin =
        |peer: &CertifiedPeer| peer.role.is_none() && peer.groups.iter().any(|g| g == MASTERS);
    if peer.is_some_and(is_admin) { ClientAccess::Admin } else { ClientAccess::NotAdmin }
}

/// Derives etcd's numeric cluster ID from the cluster's ID.
fn numeric_id(cluster: &str) -> u64 {
    let digest = Sha256::digest(cluster);
    let head = digest.first_chunk::<8>().expect("the digest has 32 bytes");
    u64::from_be_bytes(*head).max(1)
}

/// The audit log of a client's calls.
fn audit_of(client: AuditedClient) -> Audit {
    let report = move |call: &AuditedCall<'_>| {
        let path = [call.service, call.method].concat();
        if call.is_routine && client.count_write(None, call.method, &path, call.key) {
            return;
        }
        client.log(&FinishedRequest {
            worker: None,
            method: call.method,
            path: Cow::Owned(path),
            key: Some(call.key),
            code: call.status,
            is_grpc: true,
            is_read: call.is_read,
        });
    };
    Audit { report: Arc::new(report), reads: pontoon_audit::logs_reads() }
}

#[cfg(test)]
mod tests {
    use pontoon_store::StoreRole;

    use super::*;

    #[test]
    fn only_managers_are_endpoints_for_clients() {
        let manager = |name: &str| MemberStatus {
            member: pontoon_store::StoreMember {
                id: 1,
                name: name.to_owned(),
                address: SocketAddr::from(([192, 0, 2, 1], 2377)),
            },
            role: StoreRole::Voter,
            is_leader: false,
            matched: None,
            silent_ms: None,
            reverted: None,
        };
        // The worker's tags claim that it is a manager.
        let member = |name: &str| pontoon_gossip::GossipMember {
            name: name.to_owned(),
            address: SocketAddr::from(([192, 0, 2, 1], 7946)),
            status: pontoon_gossip::GossipStatus::Alive,
            meta: pontoon_gossip::MemberMeta {
                role: NodeRole::Manager.to_string(),
                tags: [(URL_TAG.to_owned(), format!("https://{name}:2379"))].into(),
                ..Default::default()
            }
            .into(),
            incarnation: 1,
            since_ms: 0,
        };
        let urls = client_urls(&["a", "b"].map(manager), &["a", "b", "worker"].map(member), "b");
        assert_eq!(urls, ["https://b:2379", "https://a:2379"]);
    }

    #[test]
    fn only_administrators_have_access() {
        let peer = |groups: &[&str], role| CertifiedPeer {
            name: "x".to_owned(),
            serial: String::new(),
            groups: groups.iter().map(|g| (*g).to_owned()).collect(),
            role,
            node_id: None,
        };
        assert_eq!(access(Some(&peer(&[MASTERS], None))), ClientAccess::Admin);
        assert_eq!(access(Some(&peer(&["system:nodes"], None))), ClientAccess::NotAdmin);
        assert_eq!(
            access(Some(&peer(&[MASTERS], Some(NodeRole::Manager)))),
            ClientAccess::NotAdmin
        );
        assert_eq!(access(None), ClientAccess::NotAdmin);
    }
}
