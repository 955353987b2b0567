//! The server on the manager port: raft streams of other managers, and RPCs of nodes. Authorization
//! uses the caller's certificate and its record in the store, never the request.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use http::header::ACCEPT;
use http::request::Parts;
use http::{Method, Request, Response, Uri};
use http_body_util::Limited;
use hyper::body::Incoming;
use pontoon_api_kube::KubeApi;
use pontoon_assignments::digests::NodeDigests;
use pontoon_assignments::dispatch::{AssignmentSource, StreamReader};
use pontoon_assignments::encode::put_json;
use pontoon_assignments::freshness;
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::identity::certificate::CertifiedPeer;
use pontoon_cluster::quorum::LeaderContact;
use pontoon_cluster::records::{ClusterRecords, NodeEndpoint, NodeRecord};
use pontoon_cluster::rpc::client::READY_PATH;
use pontoon_cluster::rpc::{RpcError, decode_json, error_chain, json, lines, read_body, read_json};
use pontoon_cluster::signing::{RenewRequest, RenewResponse, sign};
use pontoon_cluster::tls::{ALPN_H2, ALPN_STORE, Tls};
use pontoon_cluster::{address, expired_certificate, listen};
use pontoon_dialect::{Dialects, Requester};
use pontoon_distribution::deployed::tags::{TAG_PATH, TagRecords};
use pontoon_distribution::records::ImageRecords;
use pontoon_distribution::retention::NEEDS_PATH;
use pontoon_distribution::shared;
use pontoon_http::{Body, in_own_task};
use pontoon_join::doctor::probe;
use pontoon_join::trial::manager::{PLAN_PATH, PORTS_PATH, ROUND_PATH, TrialHost};
use pontoon_join::{JoinRequest, admit};
use pontoon_manager::node_removal::NodeRemoval;
use pontoon_manager::path_survey::{PathSurveyor, SURVEY_PATH};
use pontoon_manager::report::{self, ReportLimiter, Reporter, WireReport};
use pontoon_manager::secrets_keys::{self, SecretsKeys};
use pontoon_manager::usage::{self, ClusterUsage};
use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_model::node_paths::current_report;
use pontoon_model::node_state::NodeExt;
use pontoon_model::resource::NAMESPACES;
use pontoon_model::settings::ENCRYPTION;
use pontoon_rewind::RewindRecords;
use pontoon_services::ClusterAccess;
use pontoon_store::{OLDEST_PROTOCOL, Read, Store};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;

use crate::instances::{self, InstanceRegistry};
use crate::member::access::{self, Access};
use crate::member::raft_streams::RaftStreams;
use crate::member::{current_pairs, scrapers};

/// Concurrent join requests. Each costs signatures and writes, and anybody can send one.
pub(crate) const JOINS_MAX: usize = 16;

/// The path at which nodes get the tokens of their pods.
pub(super) const POD_TOKEN_PATH: &str = "/v1/pod-token";
/// The path at which they offer their keys for the tunnel.
pub(super) const TUNNEL_PATH: &str = "/v1/tunnel";

/// Size limit and read timeout of a join request.
const JOIN_BYTES_MAX: usize = 64 << 10;
const JOIN_BODY_TIMEOUT: Duration = Duration::from_secs(5);
/// Reports that have waited longer are checked again. No node gives up on a manager sooner.
const REPORT_DELAY: Duration = Duration::from_secs(1);

/// Serves the manager port.
pub(crate) struct ManagerService {
    pub store: Store,
    pub records: ClusterRecords,
    pub assignment_source: AssignmentSource,
    pub kube: KubeApi,
    pub access: Access,
    pub secrets_keys: SecretsKeys,
    pub reports: report::ReportHandler,
    pub report_limiter: ReportLimiter,
    pub removal: NodeRemoval,
    pub usage: Arc<ClusterUsage>,
    pub paths: PathSurveyor,
    pub dialects: Dialects,
    pub leader_contact: LeaderContact,
    pub tls: Tls,
    pub stop: CancellationToken,
    pub(super) raft_streams: RaftStreams,
    pub instances: Arc<InstanceRegistry>,
    pub trials: TrialHost,
    /// Limits concurrent requests of callers without a certificate.
    pub joins: Semaphore,
}

impl ManagerService {
    /// Serves a connection by its ALPN protocol.
    pub(crate) async fn serve(
        self: Arc<Self>,
        stream: TlsStream<TcpStream>,
        peer: Option<CertifiedPeer>,
    ) {
        match stream.get_ref().1.alpn_protocol() {
            Some(ALPN_STORE) => self.raft_streams.serve(stream, peer).await,
            Some(ALPN_H2) => {
                let client_address = stream.get_ref().0.peer_addr().ok();
                let client_address = client_address.map(|client| client.ip().to_canonical());
                let peer = Arc::new(peer);
                listen::serve_http(stream, move |request| {
                    // Otherwise the node's pings would wait, and it gives up after two seconds.
                    in_own_task(self.clone().handle(request, peer.clone(), client_address).boxed())
                })
                .await;
            }
            _ => {
                tracing::debug!("refused a connection to the manager port without an ALPN protocol")
            }
        }
    }

    async fn handle(
        self: Arc<Self>,
        request: Request<Incoming>,
        peer: Arc<Option<CertifiedPeer>>,
        client_address: Option<IpAddr>,
    ) -> Response<Body> {
        let response = self.route(request, peer.as_ref().as_ref(), client_address).await;
        response.unwrap_or_else(RpcError::into_response)
    }

    async fn route(
        &self,
        request: Request<Incoming>,
        peer: Option<&CertifiedPeer>,
        client_address: Option<IpAddr>,
    ) -> Result<Response<Body>, RpcError> {
        if let Some(dialect) = pontoon_dialect::for_path(&self.dialects, request.uri().path()) {
            let node = self.authorize(peer).await?;
            return dialect.handle(Requester::Node(&node), request).await;
        }
        let (parts, body) = request.into_parts();
        match (&parts.method, parts.uri.path()) {
            (&Method::GET, "/v1/ca") => return Ok(json(&self.tls.credentials().ca_pem)),
            (&Method::GET, pontoon_cluster::clock::PATH) => {
                return Ok(pontoon_cluster::clock::serve());
            }
            (&Method::POST, "/v1/join") => return self.join(body, client_address).await,
            (&Method::POST, probe::PATH) => return self.probe(body, client_address).await,
            (&Method::POST, PLAN_PATH) => return self.plan_trial(body, client_address).await,
            (&Method::POST, ROUND_PATH) => return self.run_trial(body, client_address).await,
            (&Method::POST, PORTS_PATH) => return self.try_ports(body, client_address).await,
            (&Method::POST, "/v1/revive") => return self.renew_expired(body).await,
            _ => {}
        }
        let node = self.authorize(peer).await?;
        match (&parts.method, parts.uri.path()) {
            (&Method::GET, "/v1/managers") => Ok(json(&self.records.managers(Read::Local).await?)),
            (&Method::GET, "/v1/assignments") => self.assignments(&node, &parts).await,
            (&Method::GET, READY_PATH) => self.readiness(),
            (&Method::POST, POD_TOKEN_PATH) => {
                Ok(json(&self.kube.pod_token(&node.name, read_json(body).await?).await?))
            }
            (&Method::POST, "/v1/report") => self.report(node, peer, &read_body(body).await?).await,
            (&Method::POST, current_pairs::PATH) => self.current_pair(&node, body).await,
            (&Method::POST, current_pairs::RECALL_PATH) => self.recall_pair(&node, body).await,
            (&Method::POST, usage::REPORT_PATH) => self.receive_usage(&node, body).await,
            (&Method::POST, scrapers::REVIEW_PATH) => self.review_scraper(&node, body).await,
            (&Method::GET, SURVEY_PATH) => Ok(json(&self.paths.survey().await)),
            (&Method::POST, NEEDS_PATH) => self.image_needs().await,
            (&Method::POST, TAG_PATH) => self.deployed_tag(body).await,
            (&Method::GET, shared::PATH) => {
                self.leader_contact.check()?;
                let list = shared::stream_list(ImageRecords(self.store.clone()));
                Ok(lines::stream_response(list, self.leader_contact.wait_until_lost()))
            }
            (&Method::GET, access::PATH) => {
                check_manager(&node)?;
                Ok(json(&self.access.catch_up().await?))
            }
            (&Method::GET, secrets_keys::PATH) => {
                check_manager(&node)?;
                Ok(json(&self.secrets_keys.all()))
            }
            (&Method::PUT, secrets_keys::PATH) => {
                check_manager(&node)?;
                self.secrets_keys.add(read_json(body).await?)?;
                Ok(json(&()))
            }
            (&Method::POST, "/v1/renew") => self.renew(&node, read_json(body).await?).await,
            (&Method::PUT, "/v1/place") => self.claim_endpoint(&node, read_json(body).await?).await,
            (&Method::PUT, TUNNEL_PATH) => {
                Ok(json(&self.records.accept_offer(&node, read_json(body).await?).await?))
            }
            (&Method::POST, instances::PATH) => self.compare_instances(&node, body).await,
            (&Method::POST, pontoon_rewind::PATH) => self.disk_counter(&node, body).await,
            (&Method::POST, "/v1/member") => self.add_member(&node).await,
            (&Method::DELETE, "/v1/member") => self.remove_member(&node).await,
            (&Method::DELETE, "/v1/node") => self.leave(&node).await,
            (method, path) => Err(RpcError::not_found(format!("{method} {path}: unknown request"))),
        }
    }

    /// Applies a node's reports when it is their turn.
    async fn report(
        &self,
        mut node: NodeRecord,
        peer: Option<&CertifiedPeer>,
        body: &[u8],
    ) -> Result<Response<Body>, RpcError> {
        let (received, began) = (self.store.revision(), Instant::now());
        let _turn = tokio::select! {
            biased;
            turn = self.report_limiter.turn(body) => turn,
            // The node should ask another manager.
            () = self.leader_contact.wait_until_lost() => return Err(LeaderContact::error()),
        };
        let reports: Vec<WireReport> = decode_json(body)?;
        if began.elapsed() > REPORT_DELAY {
            node = self.authorize(peer).await?;
            self.reports.check_delayed(&node.name, &reports, received)?;
        }
        self.reports.apply(Reporter { name: &node.name, role: node.role }, reports).await?;
        Ok(json(&()))
    }

    async fn current_pair(
        &self,
        node: &NodeRecord,
        body: Incoming,
    ) -> Result<Response<Body>, RpcError> {
        self.leader_contact.check()?;
        let request = read_json(body).await?;
        Ok(json(&current_pairs::read(&self.reports.objects, &node.name, request).await?))
    }

    async fn recall_pair(
        &self,
        node: &NodeRecord,
        body: Incoming,
    ) -> Result<Response<Body>, RpcError> {
        self.leader_contact.check()?;
        let current_pairs::MissingPair { namespace, spec } = read_json(body).await?;
        let access = ClusterAccess {
            objects: self.reports.objects.clone(),
            view: self.reports.view.clone(),
        };
        let recalling = pontoon_databases::recall_pair(&access, &node.name, &namespace, spec);
        Ok(json(&recalling.boxed().await?))
    }

    /// A node behind NAT finds out whether another machine has its identity.
    async fn compare_instances(
        &self,
        node: &NodeRecord,
        body: Incoming,
    ) -> Result<Response<Body>, RpcError> {
        let response = self.instances.handle(node.node_id, read_json(body).await?);
        let response = self.stop.run_until_cancelled(response).await;
        Ok(json(&response.ok_or_else(|| RpcError::unavailable("this manager is stopping"))?))
    }

    /// A node finds out whether its disk or the store was restored from a VM snapshot.
    async fn disk_counter(
        &self,
        node: &NodeRecord,
        body: Incoming,
    ) -> Result<Response<Body>, RpcError> {
        self.leader_contact.check()?;
        let records = RewindRecords::new(&self.reports.objects);
        Ok(json(&Box::pin(records.handle(node, read_json(body).await?)).await?))
    }

    /// A worker that is short of disk space asks which images it must keep.
    async fn image_needs(&self) -> Result<Response<Body>, RpcError> {
        self.leader_contact.check()?;
        Ok(json(&super::stacks::image_needs(&self.reports.objects, &self.reports.view).await?))
    }

    async fn deployed_tag(&self, body: Incoming) -> Result<Response<Body>, RpcError> {
        let tag = read_json(body).await?;
        Ok(json(&TagRecords(self.store.clone()).digest(&tag).await?))
    }

    /// A node reports what it uses.
    async fn receive_usage(
        &self,
        node: &NodeRecord,
        body: Incoming,
    ) -> Result<Response<Body>, RpcError> {
        self.usage.receive(&node.name, read_json(body).await?);
        Ok(json(&()))
    }

    /// A node asks whether a client may read its metrics.
    async fn review_scraper(
        &self,
        node: &NodeRecord,
        body: Incoming,
    ) -> Result<Response<Body>, RpcError> {
        self.leader_contact.check()?;
        let question = read_json(body).await?;
        Ok(json(&scrapers::review(&self.kube, &self.access.admins, &node.name, question).await?))
    }

    /// A node reports its address.
    async fn claim_endpoint(
        &self,
        node: &NodeRecord,
        endpoint: NodeEndpoint,
    ) -> Result<Response<Body>, RpcError> {
        address::claim_endpoint(&self.records, &self.store, &self.tls, node, endpoint).await?;
        Ok(json(&()))
    }

    /// The record of the calling node. Removing a node deletes its record, while its certificate
    /// stays valid.
    async fn authorize(&self, peer: Option<&CertifiedPeer>) -> Result<NodeRecord, RpcError> {
        let peer = peer.filter(|peer| peer.role.is_some()).ok_or_else(|| {
            RpcError::forbidden("this needs a node's certificate; `pontoon join` gets one")
        })?;
        self.records.authorize_node(peer).await
    }

    /// Whether encryption is on as of now: a user may have turned it on for the next node to join.
    async fn is_encrypted(&self) -> Result<bool, RpcError> {
        let system = self.reports.objects.get(NAMESPACES, None, NAMESPACE_SYSTEM).await;
        let system = system.map_err(|status| RpcError::unavailable(status.message))?;
        Ok(ENCRYPTION.is_on(Some(&system.meta.annotations)))
    }

    async fn probe(
        &self,
        body: Incoming,
        from: Option<IpAddr>,
    ) -> Result<Response<Body>, RpcError> {
        let (_permit, request) = self.read_unauthenticated(body).await?;
        let is_encrypted = self.is_encrypted().await?;
        Ok(json(&probe::handle(&self.records, request, from, is_encrypted).await?))
    }

    async fn plan_trial(
        &self,
        body: Incoming,
        from: Option<IpAddr>,
    ) -> Result<Response<Body>, RpcError> {
        let (_permit, token) = self.read_unauthenticated(body).await?;
        let is_encrypted = self.is_encrypted().await?;

        // A node that is broken already says nothing about the new one.
        let is_sound = |name: &str| {
            self.reports
                .view
                .read()
                .node(name)
                .is_some_and(|node| node.is_ready() && current_report(node).is_none())
        };
        Ok(json(&self.trials.plan(&token, from, is_encrypted, is_sound).await?))
    }

    async fn run_trial(
        &self,
        body: Incoming,
        from: Option<IpAddr>,
    ) -> Result<Response<Body>, RpcError> {
        let (permit, request) = self.read_unauthenticated(body).await?;
        Ok(json(&self.trials.round(request, from, permit).await?))
    }

    async fn try_ports(
        &self,
        body: Incoming,
        from: Option<IpAddr>,
    ) -> Result<Response<Body>, RpcError> {
        let (permit, request) = self.read_unauthenticated(body).await?;
        Ok(json(&self.trials.try_ports(request, from, permit).await?))
    }

    /// Admits a joining node.
    async fn join(
        &self,
        body: Incoming,
        client_address: Option<IpAddr>,
    ) -> Result<Response<Body>, RpcError> {
        let (_permit, request) = self.read_unauthenticated::<JoinRequest>(body).await?;
        let name = request.name.clone();
        let response =
            admit(&self.records, request, client_address, self.is_encrypted().await?).await?;
        tracing::info!(node = name, role = %response.role, "a node has joined");
        Ok(json(&response))
    }

    /// Renews an expired certificate. The node proves its identity with the old one.
    async fn renew_expired(&self, body: Incoming) -> Result<Response<Body>, RpcError> {
        let (_permit, request) = self.read_unauthenticated(body).await?;
        // The time that a leap of the clock has skipped must not lock a node out.
        let now = pontoon_clock::expiry_time().as_second();
        Ok(json(
            &expired_certificate::handle_request(
                &self.records,
                &self.tls.credentials().ca_pem,
                &request,
                now,
            )
            .await?,
        ))
    }

    /// Reads a request that anybody can send, so its size, time and concurrency are limited.
    async fn read_unauthenticated<Q: serde::de::DeserializeOwned>(
        &self,
        body: Incoming,
    ) -> Result<(SemaphorePermit<'_>, Q), RpcError> {
        let permit = self.joins.try_acquire().map_err(|_| {
            RpcError::unavailable("too many nodes join at once; try again in a moment")
        })?;
        let body = read_json(Limited::new(body, JOIN_BYTES_MAX));
        let request = tokio::time::timeout(JOIN_BODY_TIMEOUT, body).await;
        let timed_out = |_| RpcError::bad_request("the request was not received in time");
        Ok((permit, request.map_err(timed_out)??))
    }

    /// A node asks whether it can move to this manager.
    fn readiness(&self) -> Result<Response<Body>, RpcError> {
        self.leader_contact.check()?;
        match self.assignment_source.view.is_synced() {
            true => Ok(json(&())),
            false => Err(RpcError::unavailable("this manager is still starting")),
        }
    }

    /// The node's assignment stream.
    async fn assignments(
        &self,
        node: &NodeRecord,
        request: &Parts,
    ) -> Result<Response<Body>, RpcError> {
        check_protocol(&request.uri, node.role)?;
        self.leader_contact.check()?;
        freshness::wait_for_view(&self.assignment_source.view, &self.store, &request.headers)
            .await?;
        let decompresses =
            request.headers.get(ACCEPT).is_some_and(|accept| accept == lines::ACCEPT_COMPRESSED);
        let reader = StreamReader::OtherNode { decompresses };
        let digests = NodeDigests::from_headers(&request.headers);
        let events = self.assignment_source.events(node, reader, digests, self.stop.child_token());
        Ok(lines::stream_encoded(events, put_json, self.leader_contact.wait_until_lost()))
    }

    /// Signs a new certificate for a node, with the role in its record.
    async fn renew(
        &self,
        node: &NodeRecord,
        request: RenewRequest,
    ) -> Result<Response<Body>, RpcError> {
        let cluster = self.records.cluster().await?;
        // Read the newest record, because a certificate with a wrong role would be valid for
        // months.
        let newest = self.records.node(&node.name, Read::Linearizable).await?;
        let newest = newest.filter(|newest| newest.node_id == node.node_id);
        let node = newest.ok_or_else(|| pontoon_cluster::records::no_such_node(&node.name))?;
        let certificate_pem = sign(&cluster, &node, &request.request_pem)?;
        Ok(json(&RenewResponse { certificate_pem, role: node.role, raft_id: node.raft_id }))
    }

    /// Adds the calling manager to the raft group.
    async fn add_member(&self, node: &NodeRecord) -> Result<Response<Body>, RpcError> {
        check_manager(node)?;
        address::update_store_member(&self.store, node).await?;
        let member = address::raft_member(node);
        let added = match node.learner {
            true => self.store.add_learner(member).await,
            false => self.store.add_member(member).await,
        };
        added.map_err(|e| RpcError::internal(&e))?;
        Ok(json(&()))
    }

    /// Removes the calling node from the raft group.
    async fn remove_member(&self, node: &NodeRecord) -> Result<Response<Body>, RpcError> {
        // A retry by a node that did not get the response.
        if !self.store.has_member(node.raft_id) {
            return Ok(json(&()));
        }
        self.store
            .remove_member(node.raft_id)
            .await
            .map_err(|e| RpcError::conflict(error_chain(&e)))?;
        Ok(json(&()))
    }

    /// Removes the calling node from the cluster.
    async fn leave(&self, node: &NodeRecord) -> Result<Response<Body>, RpcError> {
        self.removal.remove(node).await?;
        tracing::info!(node = node.name, "a node has left");
        Ok(json(&()))
    }
}

/// Refuses assignments to a node whose protocol version, as its query gives it, is too old. Such a
/// node treats this like an outage of the managers: it keeps its pods and data, and asks again. The
/// status must never be 410, which tells a node that it was removed.
fn check_protocol(uri: &Uri, role: NodeRole) -> Result<(), RpcError> {
    let protocol = uri.query().and_then(|query| query.strip_prefix("protocol=")?.parse().ok());
    // A manager of 0.6.0 sends no query when it only asks whether this one has a leader.
    let is_probe = role == NodeRole::Manager && uri.query().is_none();
    if is_probe || protocol >= Some(OLDEST_PROTOCOL) {
        return Ok(());
    }
    Err(RpcError::conflict(
        "Pontoon on this node is too old for its managers; install the version that they run",
    ))
}

/// Fails unless the calling node is a manager according to its record.
fn check_manager(node: &NodeRecord) -> Result<(), RpcError> {
    if node.role == NodeRole::Manager {
        return Ok(());
    }
    Err(RpcError::forbidden(format!(
        "{0} is a worker; `pontoon node promote {0}` makes it a manager",
        node.name
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_node_gets_no_assignments_and_is_not_told_to_leave() {
        let check = |query: &str, role| {
            check_protocol(&format!("/v1/assignments{query}").parse().unwrap(), role)
        };
        let oldest = format!("?protocol={OLDEST_PROTOCOL}");
        let too_old = format!("?protocol={}", OLDEST_PROTOCOL - 1);

        assert!(check(&oldest, NodeRole::Worker).is_ok());
        assert!(check("", NodeRole::Manager).is_ok());
        for (query, role) in
            [(&*too_old, NodeRole::Worker), (&*too_old, NodeRole::Manager), ("", NodeRole::Worker)]
        {
            assert!(!check(query, role).unwrap_err().is_removed(), "{query} {role}");
        }
    }
}
