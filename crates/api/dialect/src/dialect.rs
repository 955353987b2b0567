//! The trait of dialects, and how the daemon finds the dialect for a request.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::BoxFuture;
use http::{Request, Response};
use hyper::body::Incoming;
use pontoon_apiserver::ClusterListener;
use pontoon_cluster::records::NodeRecord;
use pontoon_cluster::rpc::RpcError;
use pontoon_diagnosis::node::Conditions;
use pontoon_discovery::dns::DnsDomain;
use pontoon_http::Body;
use pontoon_rbac::Identity;
use pontoon_store::DeleteRange;
use serde_json::Value;

use crate::context::DialectContext;

/// A foreign API on the cluster's state. Its ports are opened before the other services start.
pub trait Dialect: Send + Sync {
    /// Serves the API and runs its background tasks until the member stops.
    fn run(self: Arc<Self>, context: &DialectContext);

    /// What only the leader does. After [`Self::run`], the daemon starts them in each term that
    /// this manager leads, and drops them when the term ends. The view may not be synced yet.
    ///
    /// The daemon calls this again to restart a task after a panic, so always return the tasks in
    /// the same order, and do no work until they are polled.
    fn leader_tasks(&self) -> Vec<BoxFuture<'static, ()>> {
        Vec::new()
    }

    /// The keys that the dialect stores about a node. They are deleted together with its record.
    fn keys_of_node(_node: &str) -> Vec<DeleteRange>
    where
        Self: Sized,
    {
        Vec::new()
    }

    /// The paths on the admin socket that [`Self::handle`] handles. A node without a cluster knows
    /// them, too, so that it can say why it refuses them.
    fn admin_paths() -> &'static [&'static str]
    where
        Self: Sized,
    {
        &[]
    }

    /// The ports that no Service gets: this node's, and the default ones, which other nodes may
    /// have.
    fn listeners(&self) -> Vec<ClusterListener> {
        Vec::new()
    }

    /// The gossip tags of this node.
    fn tags(&self) -> BTreeMap<String, String> {
        BTreeMap::new()
    }

    /// The DNS domain whose records are sent to all nodes.
    fn domain(&self) -> Option<Arc<dyn DnsDomain>> {
        None
    }

    /// The path prefixes of the requests that [`Self::handle`] handles.
    fn paths(&self) -> &'static [&'static str] {
        &[]
    }

    /// Handles a request on the manager port or the admin socket of a manager.
    fn handle<'a>(
        &'a self,
        _requester: Requester<'a>,
        request: Request<Incoming>,
    ) -> BoxFuture<'a, Result<Response<Body>, RpcError>> {
        Box::pin(async move { Err(no_such_request(&request)) })
    }

    /// Handles a request for one of [`Self::paths`] from a remote user, who has every permission.
    fn handle_for_administrator<'a>(
        &'a self,
        _user: &'a Identity,
        request: Request<Body>,
    ) -> BoxFuture<'a, Result<Response<Body>, RpcError>> {
        Box::pin(async move { Err(no_such_request(&request)) })
    }

    /// Adds fields to the output of a command.
    fn extend_output<'a>(
        &'a self,
        _context: &'a DialectContext,
        _command: ExtendedCommand,
        _output: &'a mut Value,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async {})
    }

    /// What is wrong with the dialect on this node. The daemon asks every few seconds.
    fn conditions(&self) -> Conditions {
        Conditions::default()
    }

    /// What others can do through a port that the node's options have opened to them.
    fn exposure<'a>(&'a self, _context: &'a DialectContext) -> BoxFuture<'a, Option<String>> {
        Box::pin(async { None })
    }
}

/// The sender of a request for a dialect.
#[derive(Clone, Copy)]
pub enum Requester<'a> {
    /// A node of the cluster, on the manager port.
    Node(&'a NodeRecord),
    /// Root on this machine, on the admin socket.
    Root,
}

/// A command whose output dialects extend.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExtendedCommand {
    /// `pontoon status`
    Status,
    /// `pontoon members`
    Members,
}

/// All dialects of a node.
pub type Dialects = Arc<[Arc<dyn Dialect>]>;

/// The DNS domain of the dialect that has one.
pub fn domain(dialects: &Dialects) -> Option<Arc<dyn DnsDomain>> {
    dialects.iter().find_map(|dialect| dialect.domain())
}

/// The dialect that handles requests for this path, if there is one.
pub fn for_path<'a>(dialects: &'a Dialects, path: &str) -> Option<&'a dyn Dialect> {
    let handles_path =
        |dialect: &&Arc<dyn Dialect>| dialect.paths().iter().any(|prefix| path.starts_with(prefix));
    dialects.iter().find(handles_path).map(|dialect| &**dialect)
}

/// The error for an unknown request.
pub fn no_such_request<B>(request: &Request<B>) -> RpcError {
    let (method, path) = (request.method(), request.uri().path());
    RpcError::not_found(format!("{method} {path}: unknown request"))
}
