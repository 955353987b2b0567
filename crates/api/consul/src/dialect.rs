//! Consul as a dialect: its HTTP API and DNS. A manager responds from its store. A worker forwards
//! requests to a manager.

mod acl;
mod cluster;
mod cluster_catalog;
mod definition_files;
mod dns;
mod endpoints;
mod exposure;
mod forward;
mod leave;
mod names;
mod nodes;
mod parsed_records;
mod probes;
mod reload;
mod requests;

use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use futures::future::BoxFuture;
use http::{Request, Response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use pontoon_apiserver::ClusterListener;
use pontoon_cluster::listen;
use pontoon_cluster::rpc::RpcError;
use pontoon_config::{CONSUL_DNS_PORT, CONSUL_PORT, ConsulOptions};
use pontoon_diagnosis::cause::ConditionKind;
use pontoon_diagnosis::node::Conditions;
use pontoon_dialect::{
    CatalogApi, Dialect, DialectContext, ExtendedCommand, Requester, RetryingListener,
};
use pontoon_discovery::dns::{CachedDnsRecords, DnsDomain};
use pontoon_http::Body;
use pontoon_rbac::Identity;
use pontoon_store::DeleteRange;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::cluster::VERSION;
use crate::relay::Relay;
use crate::{Caller, ConsulServer, ConsulSettings, WebInterface, delete_registrations};
use cluster::ConsulCluster;
use cluster_catalog::ClusterCatalogCache;
use dns::ConsulDns;
use exposure::Exposure;
use forward::ManagerForwarder;
use leave::Leaving;
use names::DATACENTER;
pub use nodes::META_ANNOTATION;
use reload::ReloadQueue;
use requests::ManagerServer;

/// The response to a client with too many connections, as in Consul, or when there are too many in
/// total.
const TOO_MANY_CONNECTIONS: &str = "HTTP/1.1 429 Too Many Requests\r\nContent-Type: text/plain\r\nConnection: close\r\n\
    Content-Length: 63\r\n\r\ntoo many connections; use those that are open, or wait a while\n";

const PORT_ADVICE: &str =
    "Use --consul-port for another port (0 disables it) or --client-addr for another address";

/// Consul's API and DNS on this node, which are on by default.
pub struct ConsulDialect {
    http: RetryingListener,
    exposure: Exposure,
    dns: Arc<ConsulDns>,
    /// The files of `/ui`.
    dashboard: WebInterface,
    leaving: Leaving,
    /// A manager's server while it runs; always `None` on a worker.
    server: watch::Sender<Option<ManagerServer>>,
    /// The directory with service definition files, if the user chose one.
    definitions_dir: Option<PathBuf>,
    /// The file that records the registrations from the definition files.
    definitions_record: PathBuf,
    /// What is wrong with the definition files, if anything is.
    definitions_problem: watch::Sender<Option<String>>,
    reloads: ReloadQueue,
}

/// The handler of API requests: a manager's server, or a worker's relay.
#[derive(Clone)]
enum ApiBackend {
    Server(ConsulServer),
    Relay(Relay),
}

impl Dialect for ConsulDialect {
    /// Serves DNS and the API. A manager's background tasks also run if the API is disabled here:
    /// they are for all nodes.
    fn run(self: Arc<Self>, context: &DialectContext) {
        let (dns, stop) = (Arc::clone(&self.dns), context.stop.clone());
        context.spawn(async move { dns.serve(stop).await });
        let node = context.membership.node.clone();
        let reloads = self.reloads.clone();
        let Some(manager) = &context.manager else {
            let (client, leave) = (context.client.clone(), context.leave.clone());
            let forwarder =
                ManagerForwarder::new(client.clone(), leave, self.leaving.clone(), reloads);
            context.supervise("consul-probes", client, probes::run);
            let api = ApiBackend::Relay(Relay::new(&node, Arc::new(forwarder)));
            self.sync_definitions(&api, context);
            return context.spawn(self.serve(api, context.clone()));
        };
        let store = manager.store.clone();
        let catalog = ClusterCatalogCache::new(store.clone(), context.membership.cluster.clone());
        let cluster = ConsulCluster::new(context, manager, &catalog, self.leaving.clone(), reloads);
        let settings = ConsulSettings { datacenter: DATACENTER.to_owned(), node };
        let server = ConsulServer::new(store.clone(), Arc::new(cluster), settings);
        let stop = context.stop.clone();
        context.supervise("consul-catalog", catalog, move |catalog| catalog.follow(stop.clone()));
        for index in 0..server.background_tasks(self.dns.rows.clone()).len() {
            let inputs = (server.clone(), self.dns.rows.clone());
            context.supervise("consul", inputs, move |(server, rows)| {
                Vec::from(server.background_tasks(rows)).swap_remove(index)
            });
        }
        let leader_contact = manager.leader_contact.clone();
        self.server.send_replace(Some(ManagerServer {
            server: server.clone(),
            store,
            leader_contact,
        }));
        context.spawn(Arc::clone(&self).withdraw_server(context.stop.clone()));
        let api = ApiBackend::Server(server);
        self.sync_definitions(&api, context);
        context.spawn(self.serve(api, context.clone()));
    }

    fn leader_tasks(&self) -> Vec<BoxFuture<'static, ()>> {
        let running = self.server.borrow().clone();
        running.map(|running| running.server.leader_tasks()).unwrap_or_default()
    }

    fn keys_of_node(node: &str) -> Vec<DeleteRange> {
        delete_registrations(node)
    }

    fn listeners(&self) -> Vec<ClusterListener> {
        let listener = |port, protocols, purpose| ClusterListener { port, protocols, purpose };
        vec![
            listener(CONSUL_PORT, &["TCP"], "Consul's API"),
            listener(CONSUL_DNS_PORT, &["TCP", "UDP"], "Consul's DNS"),
        ]
    }

    fn domain(&self) -> Option<Arc<dyn DnsDomain>> {
        Some(Arc::clone(&self.dns) as _)
    }

    fn paths(&self) -> &'static [&'static str] {
        requests::PATHS
    }

    fn handle<'a>(
        &'a self,
        requester: Requester<'a>,
        request: Request<Incoming>,
    ) -> BoxFuture<'a, Result<Response<Body>, RpcError>> {
        let server = self.server.borrow().clone();
        Box::pin(async move {
            let starting = || RpcError::unavailable("this manager is starting or stopping");
            server.ok_or_else(starting)?.handle(requester, request).await
        })
    }

    fn handle_for_administrator<'a>(
        &'a self,
        _user: &'a Identity,
        request: Request<Body>,
    ) -> BoxFuture<'a, Result<Response<Body>, RpcError>> {
        let server = self.server.borrow().clone();
        Box::pin(async move {
            let starting = || RpcError::unavailable("this manager is starting or stopping");
            server.ok_or_else(starting)?.handle_for_administrator(request).await
        })
    }

    fn extend_output<'a>(
        &'a self,
        context: &'a DialectContext,
        command: ExtendedCommand,
        output: &'a mut Value,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            if command == ExtendedCommand::Members {
                output["consul"] = json!({ "build": VERSION, "datacenter": DATACENTER });
                return;
            }
            if let Some(manager) = &context.manager {
                let policy = acl::stored_default_policy(&manager.store).await;
                output["consulAcl"] =
                    json!({ "enabled": policy.is_some(), "defaultPolicy": policy });
            }
            output["consul"] =
                json!(self.http.address().map(|address| format!("http://{address}")));
            output["consulDns"] = json!(self.dns.listener.address());
        })
    }

    fn conditions(&self) -> Conditions {
        let mut conditions = Conditions::default();
        conditions.add(ConditionKind::ApiUnavailable, self.http.problem());
        conditions.add(ConditionKind::ApiUnavailable, self.dns.listener.problem());
        conditions
            .add(ConditionKind::DefinitionsInvalid, self.definitions_problem.borrow().clone());
        conditions
    }

    fn exposure<'a>(&'a self, context: &'a DialectContext) -> BoxFuture<'a, Option<String>> {
        Box::pin(async move { self.exposure.warning(self.http.address()?, context).await })
    }
}

impl CatalogApi for ConsulDialect {
    fn handle_for_user(
        &self,
        user: &str,
        address: Option<IpAddr>,
        request: Request<Incoming>,
    ) -> BoxFuture<'static, Response<Body>> {
        let (server, caller) = (self.server.borrow().clone(), Caller::user(user).at(address));
        Box::pin(async move {
            let Some(ManagerServer { server, .. }) = server else {
                return RpcError::unavailable("this manager is starting or stopping")
                    .into_response();
            };
            server.serve_request(request, caller).await.map(BodyExt::boxed_unsync)
        })
    }
}

impl ConsulDialect {
    /// Creates the listeners, which are not open yet. DNS starts with the `cached` records of the
    /// last run. If the `exception` file exists, other hosts can use the API without ACLs.
    pub fn new(
        options: &ConsulOptions,
        definitions_record: PathBuf,
        exception: PathBuf,
        cached: &CachedDnsRecords,
        dashboard: WebInterface,
    ) -> Arc<Self> {
        Arc::new(Self {
            http: RetryingListener::new("Consul's API", PORT_ADVICE, options.api),
            exposure: Exposure::new(options.api, exception),
            dns: Arc::new(ConsulDns::new(options.dns, cached)),
            dashboard,
            leaving: Leaving::default(),
            server: watch::Sender::new(None),
            definitions_dir: options.definitions.clone(),
            definitions_record,
            definitions_problem: watch::Sender::new(None),
            reloads: ReloadQueue::new(),
        })
    }

    /// Registers the services that are defined in the node's files, even if the API is disabled.
    fn sync_definitions(&self, api: &ApiBackend, context: &DialectContext) {
        let (dir, record_file) = (self.definitions_dir.clone(), self.definitions_record.clone());
        let problem = self.definitions_problem.clone();
        let reloads = self.reloads.clone();
        context.supervise("consul-definitions", api.clone(), move |api| {
            definition_files::run(
                dir.clone(),
                record_file.clone(),
                api,
                problem.clone(),
                reloads.clone(),
            )
        });
    }

    /// Rejects requests of other nodes once the member stops.
    async fn withdraw_server(self: Arc<Self>, stop: CancellationToken) {
        stop.cancelled().await;
        self.server.send_replace(None);
    }

    /// Serves the API until the member stops. A client that has made the node leave, and so the
    /// member stop, still gets its response.
    async fn serve(self: Arc<Self>, api: ApiBackend, context: DialectContext) {
        let stop = context.stop.clone();
        let Some(listener) = self.http.open(listen::bind, &stop).await else { return };
        if let Some(address) = self.http.listen
            && let Some(warning) = self.exposure.warning(address, &context).await
        {
            tracing::warn!("{warning}");
        }
        let is_exposed = self.http.listen.is_some_and(|address| !address.ip().is_loopback());
        let (close, dashboard) = (CancellationToken::new(), self.dashboard);
        let closing = async {
            stop.cancelled().await;
            self.leaving.linger().await;
            close.cancel();
        };
        let dialect = Arc::clone(&self);
        let serving =
            listen::serve_plain(listener, TOO_MANY_CONNECTIONS, close.clone(), move |stream| {
                let caller = dialect.exposure.caller(&stream, is_exposed);
                serve_connection(api.clone(), stream, caller, dashboard)
            });
        let watching = stop.run_until_cancelled(self.exposure.end_exception_with_acls(&context));
        tokio::join!(serving, closing, watching);
    }
}

async fn serve_connection(
    api: ApiBackend,
    stream: TcpStream,
    caller: io::Result<Caller>,
    dashboard: WebInterface,
) {
    match (caller, api) {
        (Ok(caller), ApiBackend::Server(server)) => {
            server.serve_with(stream, caller, dashboard).await
        }
        (Ok(caller), ApiBackend::Relay(relay)) => relay.serve_with(stream, caller, dashboard).await,
        (Err(error), _) => {
            tracing::debug!(%error, "a connection of a Consul client ended before it was served")
        }
    }
}

/// Builds a record of the store for tests. It was created at this revision.
#[cfg(test)]
fn record(value: impl Into<bytes::Bytes>, revision: u64) -> pontoon_store::KeyValue {
    let (create_revision, mod_revision) = (revision, revision);
    let (key, value) = (bytes::Bytes::from_static(b"k"), value.into());
    pontoon_store::KeyValue { key, value, create_revision, mod_revision, version: 1, lease: 0 }
}
