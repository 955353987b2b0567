//! Handles requests for Consul's API from other nodes, and from administrators, on a manager.

use std::time::Duration;

use http::{Method, Request, Response};
use hyper::body::Incoming;
use pontoon_cluster::quorum::LeaderContact;
use pontoon_cluster::records::NodeRecord;
use pontoon_cluster::rpc::{RpcError, json, lines, read_json};
use pontoon_dialect::{Requester, no_such_request};
use pontoon_http::Body;
use pontoon_store::Store;

use super::{acl, forward, probes};
use crate::ConsulServer;

/// The path prefixes of the requests that [`ManagerServer::handle`] handles.
pub(super) const PATHS: &[&str] = &[forward::PREFIX, acl::POLICY_PATH, acl::PATH, probes::PATH];

/// How long a forwarded request waits until this manager has contact with the leader again.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(1);

/// A manager's server, with its state and its contact with the leader.
#[derive(Clone)]
pub(super) struct ManagerServer {
    pub(super) server: ConsulServer,
    pub(super) store: Store,
    pub(super) leader_contact: LeaderContact,
}

impl ManagerServer {
    pub(super) async fn handle(
        &self,
        requester: Requester<'_>,
        request: Request<Incoming>,
    ) -> Result<Response<Body>, RpcError> {
        match (requester, request.method(), request.uri().path()) {
            (Requester::Node(_), &Method::GET, acl::POLICY_PATH) => {
                Ok(json(&acl::stored_default_policy(&self.store).await))
            }
            (Requester::Node(node), &Method::GET, probes::PATH) => {
                self.leader_contact.check()?;
                let changes = probes::stream(self.server.clone(), node.name.clone());
                Ok(lines::stream_response(changes, self.leader_contact.wait_until_lost()))
            }
            (Requester::Node(node), &Method::POST, probes::PATH) => {
                self.leader_contact.check()?;
                let result = read_json(request.into_body()).await?;
                let stored = self.server.store_check_result(&node.name, result).await;
                stored.map(|()| json(&())).map_err(RpcError::unavailable)
            }
            (Requester::Node(node), _, path) if path.starts_with(forward::PREFIX) => {
                self.handle_forwarded(node, request).await
            }
            _ => Err(no_such_request(&request)),
        }
    }

    pub(super) async fn handle_for_administrator(
        &self,
        request: Request<Body>,
    ) -> Result<Response<Body>, RpcError> {
        if request.method() != Method::POST || request.uri().path() != acl::PATH {
            return Err(no_such_request(&request));
        }
        Ok(json(&acl::change(&self.store, request.into_body()).await?))
    }

    /// Handles a client's request that a node has forwarded.
    async fn handle_forwarded(
        &self,
        node: &NodeRecord,
        mut request: Request<Incoming>,
    ) -> Result<Response<Body>, RpcError> {
        let allows_stale = request.headers_mut().remove(forward::ALLOW_STALE).is_some();
        let is_read = request.method().is_safe();
        let response = forward::handle(self.server.clone(), node, request);
        if allows_stale && is_read {
            return response.await;
        }
        // An election is usually short, and callers that fail at once would keep retrying all
        // managers.
        self.leader_contact.wait(CONTACT_TIMEOUT).await;
        self.leader_contact.check()?;
        tokio::select! {
            response = response => response,
            // Blocking queries can continue at another manager, which gets new data.
            () = self.leader_contact.wait_until_lost(), if is_read => Err(LeaderContact::error()),
        }
    }
}
