//! The dashboard as a dialect: its port on a manager, and the requests of `pontoon ui`.

mod backend;
mod commands;
mod endpoints;
mod publish;
mod source;

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::future::BoxFuture;
use http::{Request, Response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use pontoon_apiserver::ClusterListener;
use pontoon_cluster::listen::{self, AnonymousLimits};
use pontoon_cluster::membership::Membership;
use pontoon_cluster::rpc::{RpcError, error_chain, json};
use pontoon_cluster::tls::{ALPN_H2, ALPN_HTTP1, Tls, allow_stalled_reader};
use pontoon_config::{DASHBOARD_PORT, DaemonConfig};
use pontoon_diagnosis::cause::ConditionKind;
use pontoon_diagnosis::node::Conditions;
use pontoon_dialect::{
    CatalogApi, Dialect, DialectContext, ExtendedCommand, Requester, RetryingListener,
    no_such_request,
};
use pontoon_http::Body;
use pontoon_rbac::Identity;
use serde_json::Value;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_rustls::server::TlsStream;

use crate::live::Live;
use crate::oidc::OidcSignIn;
use crate::server::{DashboardConnection, DashboardServer};
use crate::sessions::Sessions;
use backend::ManagerBackend;
use commands::DashboardCommands;
use source::ManagerSource;

const ADVICE: &str = "Use --ui-port for another port (0 disables it)";

/// The dashboard on a manager.
pub struct DashboardDialect {
    listener: RetryingListener,
    /// The files of `--ui-cert` and `--ui-key`.
    certificate: Option<(PathBuf, PathBuf)>,
    /// The address at which browsers reach this node.
    address: IpAddr,
    catalog: Arc<dyn CatalogApi>,
    /// `Some` while the manager runs.
    commands: watch::Sender<Option<Arc<DashboardCommands>>>,
}

impl DashboardDialect {
    /// Creates the listener, which is not open yet.
    pub fn new(
        config: &DaemonConfig,
        membership: &Membership,
        catalog: Arc<dyn CatalogApi>,
    ) -> Arc<Self> {
        let listen = |port| SocketAddr::new(membership.listen_ip(config.listen_ip()), port);
        Arc::new(Self {
            listener: RetryingListener::new(
                "The dashboard",
                ADVICE,
                config.dashboard.port.map(listen),
            ),
            certificate: config.dashboard.certificate.clone(),
            address: config
                .listen
                .or(config.public_address)
                .map_or(membership.addresses().public, IpAddr::V4),
            catalog,
            commands: watch::Sender::new(None),
        })
    }

    /// Where this manager serves the dashboard, if it does.
    fn served_at(&self) -> Option<SocketAddr> {
        let listen = self.listener.address().filter(|_| self.problem().is_none())?;
        Some(SocketAddr::new(self.address, listen.port()))
    }

    /// Why browsers do not reach the dashboard at its port. A pod that had the port first keeps it,
    /// and must not get links.
    fn problem(&self) -> Option<String> {
        self.listener.problem().or_else(|| {
            let (commands, port) = (self.commands.borrow().clone()?, self.listener.listen?.port());
            let pod = commands.backend.pod_with_port(commands.sessions.manager(), port)?;
            Some(format!(
                "The dashboard is not served on this node: the pod {pod} is using port {port}. \
                 {ADVICE}"
            ))
        })
    }

    /// Handles a request of `pontoon ui`.
    async fn run_command(
        &self,
        user: &Identity,
        request: Request<Body>,
    ) -> Result<Response<Body>, RpcError> {
        let commands = self.commands.borrow().clone();
        let starting = || RpcError::unavailable("this manager is starting or stopping");
        let own = self.served_at().ok_or_else(|| {
            let disabled = || "--ui-port 0 disables the dashboard on this node".to_owned();
            self.problem().unwrap_or_else(disabled)
        });
        commands.ok_or_else(starting)?.run(user, request, own).await.map(|value| json(&value))
    }

    /// Serves the port, as soon as it can be opened, until the member stops.
    async fn serve(self: Arc<Self>, server: Arc<DashboardServer>, context: DialectContext) {
        let stop = context.stop.clone();
        let opened = self.listener.open(|address| self.open(address, &context.tls), &stop).await;
        let Some((listener, tls)) = opened else { return };
        let serve = move |stream, _, limits| serve_connection(Arc::clone(&server), stream, limits);
        listen::serve_tls_and_tokens(listener, tls, &[ALPN_H2, ALPN_HTTP1], stop, serve).await;
    }

    async fn open(&self, address: SocketAddr, tls: &Tls) -> Result<(TcpListener, Tls), String> {
        let given = match &self.certificate {
            Some((certificate, key)) => Some((read(certificate).await?, read(key).await?)),
            None => None,
        };
        let tls = tls.for_browsers(given);
        let tls = tls.map_err(|error| format!("--ui-cert, --ui-key: {}", error_chain(&error)))?;
        Ok((listen::bind(address).await.map_err(|error| error.to_string())?, tls))
    }
}

impl Dialect for DashboardDialect {
    fn run(self: Arc<Self>, context: &DialectContext) {
        let Some(manager) = &context.manager else { return };
        let (node, stop) = (context.membership.node.clone(), context.stop.clone());
        let sessions = Sessions::new(manager.store.clone(), node, stop.clone());
        let backend = ManagerBackend {
            manager: manager.clone(),
            gossip: context.gossip.clone(),
            tls: context.tls.clone(),
            api_port: context.membership.cluster_ports.kube,
            catalog: Arc::clone(&self.catalog),
        };
        let commands = Arc::new(DashboardCommands { sessions, backend: Arc::new(backend) });
        let source = Arc::new(ManagerSource { context: context.clone(), manager: manager.clone() });
        let live = Arc::new(Live::new(Arc::clone(&manager.index), source, stop.clone()));
        let endpoints = endpoints::all(context, live, &commands);

        let (sessions, backend) = (Arc::clone(&commands.sessions), Arc::clone(&commands.backend));
        let (cluster, oidc) =
            (&context.membership.cluster, OidcSignIn::new(manager.objects.clone()));
        let server = DashboardServer::new(cluster, sessions, Arc::clone(&oidc), backend, endpoints);
        context.spawn(Arc::clone(&self).serve(server, context.clone()));
        self.commands.send_replace(Some(Arc::clone(&commands)));
        context.spawn(async move {
            let sessions = &commands.sessions;
            let address = || self.served_at();
            let running = async { tokio::join!(sessions.run(address), oidc.run(sessions)) };
            stop.run_until_cancelled(running).await;
            self.commands.send_replace(None);
        });
    }

    fn leader_tasks(&self) -> Vec<BoxFuture<'static, ()>> {
        let Some(commands) = self.commands.borrow().clone() else { return Vec::new() };
        vec![Box::pin(async move { publish::run(&commands.sessions, &commands.backend).await })]
    }

    fn listeners(&self) -> Vec<ClusterListener> {
        let ports = [DASHBOARD_PORT].into_iter().chain(self.listener.listen.map(|own| own.port()));
        let purpose = "the dashboard (--ui-port)";
        ports.map(|port| ClusterListener { port, protocols: &["TCP"], purpose }).collect()
    }

    fn admin_paths() -> &'static [&'static str] {
        commands::PATHS
    }

    fn paths(&self) -> &'static [&'static str] {
        commands::PATHS
    }

    fn handle<'a>(
        &'a self,
        requester: Requester<'a>,
        request: Request<Incoming>,
    ) -> BoxFuture<'a, Result<Response<Body>, RpcError>> {
        Box::pin(async move {
            if !matches!(requester, Requester::Root) {
                return Err(no_such_request(&request));
            }
            let request = request.map(|body| body.map_err(std::io::Error::other).boxed_unsync());
            self.run_command(&Identity::admin(), request).await
        })
    }

    fn handle_for_administrator<'a>(
        &'a self,
        user: &'a Identity,
        request: Request<Body>,
    ) -> BoxFuture<'a, Result<Response<Body>, RpcError>> {
        Box::pin(self.run_command(user, request))
    }

    fn extend_output<'a>(
        &'a self,
        _context: &'a DialectContext,
        command: ExtendedCommand,
        output: &'a mut Value,
    ) -> BoxFuture<'a, ()> {
        if command == ExtendedCommand::Status {
            output["page"] = self.served_at().map(|own| format!("https://{own}/ui/")).into();
        }
        Box::pin(async {})
    }

    fn conditions(&self) -> Conditions {
        let mut conditions = Conditions::default();
        conditions.add(ConditionKind::ApiUnavailable, self.problem());
        conditions
    }
}

async fn read(file: &Path) -> Result<String, String> {
    let content = tokio::fs::read_to_string(file).await;
    content.map_err(|error| format!("read {}: {error}", file.display()))
}

/// Serves a connection. It has the limits of anonymous ones until a request has a session.
fn serve_connection(
    server: Arc<DashboardServer>,
    stream: TlsStream<TcpStream>,
    limits: AnonymousLimits,
) -> BoxFuture<'static, ()> {
    let socket = stream.get_ref().0;
    allow_stalled_reader(socket);
    let address = socket.peer_addr().ok().map(|client| client.ip().to_canonical());
    let on_signed_in = Box::new(move || limits.lift());
    let connection = Arc::new(DashboardConnection { address, on_signed_in });
    listen::serve_http(stream, move |request| {
        Arc::clone(&server).handle(Arc::clone(&connection), request)
    })
}
