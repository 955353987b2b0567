//! A remote cluster: the one connection that a command shares, and its replacement when it is lost.

mod expiry;

use std::sync::{Arc, Once};
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use http::{HeaderMap, Method, Request, Response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use jiff::{SignedDuration, Timestamp};
use pontoon_backoff::Schedule;
use pontoon_dial::tls::is_unknown_ca;
use pontoon_http::{Body, BoxedStream, full};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use self::expiry::expiry_before;
use super::connection::Connection;
use super::kubeconfig::ClusterContext;
use super::route::{CONNECT_TIMEOUT, Route};
use crate::output;

/// How long a port may take to answer if there is another route.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a server has before the next one is tried, too.
const HEAD_START: Duration = Duration::from_millis(500);
/// How long a lost cluster is tried.
const RECONNECT_TIME: Duration = Duration::from_secs(60);
/// `ufw limit` blocks the sixth connection to sshd within 30 seconds.
const PAUSES_WITH_SSH: Schedule = Schedule::new(Duration::from_secs(4), Duration::from_secs(16));
const PAUSES: Schedule = Schedule::new(Duration::from_millis(250), Duration::from_secs(4));
/// How long before the end of a login its user is told.
const EXPIRY_NOTICE: SignedDuration = SignedDuration::from_hours(7 * 24);

pub(crate) struct RemoteCluster {
    pub context: Arc<ClusterContext>,
    /// The route of the first connection.
    pub route: Route,
    /// `None` after a failure. Locked while connecting.
    connection: Mutex<Option<Arc<Connection>>>,
    announcement: Once,
}

impl RemoteCluster {
    /// Connects by the first route that leads to Pontoon.
    pub(crate) async fn connect(mut context: ClusterContext) -> anyhow::Result<Self> {
        // Other kubeconfigs are tried anyway, in case the local clock is wrong.
        if context.login.is_some()
            && let Some((end, advice)) = expiry_before(&context, Timestamp::now())
        {
            bail!("the login to {} expired at {end}; {advice}", context.name);
        }

        let connection = establish(&Arc::new(context.clone())).await?;

        // From now on, the terminal belongs to the command.
        if let Some(host) = context.login.as_mut().and_then(|login| login.ssh.as_mut()) {
            host.is_unattended = true;
        }
        Ok(Self {
            context: Arc::new(context),
            route: connection.route.clone(),
            connection: Mutex::new(Some(Arc::new(connection))),
            announcement: Once::new(),
        })
    }

    pub(super) fn context_name(&self) -> &str {
        &self.context.name
    }

    pub(super) fn announce(&self) {
        self.announcement.call_once(|| {
            output::note(&format!("cluster: {} ({})", self.context.name, self.route));
            let soon = Timestamp::now() + EXPIRY_NOTICE;
            if let Some((end, advice)) = expiry_before(&self.context, soon) {
                output::note(&format!("this login expires at {end}; {advice}"));
            }
        });
    }

    /// What a 401 means for a context of `pontoon login`.
    pub(super) fn ended_login(&self) -> Option<String> {
        let name = &self.context.name;
        let advice = self.context.login.as_ref()?.renewal_advice(name);
        Some(format!("the login to {name} was revoked or has ended; {advice}"))
    }

    /// Whether requests may pass an HTTP proxy, such as a CDN.
    pub(super) async fn may_pass_proxy(&self) -> anyhow::Result<bool> {
        Ok(!self.connection().await?.is_end_to_end)
    }

    /// Sends a request. An idempotent one is repeated once if the connection is lost.
    pub(super) async fn send(&self, request: Request<Body>) -> anyhow::Result<Response<Incoming>> {
        let connection = self.connection().await?;
        let action = || format!("send a request to the cluster {}", self.context.name);
        if !matches!(*request.method(), Method::GET | Method::DELETE) {
            return connection.send(request).await.with_context(action);
        }

        let (head, body) = request.into_parts();
        let request = Request::from_parts(head, body.collect().await?.to_bytes());
        if let Ok(response) = connection.send(request.clone().map(full)).await {
            return Ok(response);
        }
        self.replace(&connection).await?.send(request.map(full)).await.with_context(action)
    }

    pub(super) async fn open(&self, headers: &mut HeaderMap) -> anyhow::Result<BoxedStream> {
        let connection = self.connection().await?;
        // Another route has other credentials.
        let original = headers.clone();
        if let Ok(stream) = connection.open(headers).await {
            return Ok(stream);
        }

        *headers = original;
        let opened = self.replace(&connection).await?.open(headers).await;
        opened.with_context(|| format!("reach the cluster {}", self.context.name))
    }

    /// Connects again, unless another request has done so since this connection failed.
    async fn replace(&self, failed: &Arc<Connection>) -> anyhow::Result<Arc<Connection>> {
        self.connection.lock().await.take_if(|current| Arc::ptr_eq(current, failed));
        self.connection().await
    }

    async fn connection(&self) -> anyhow::Result<Arc<Connection>> {
        let deadline = Instant::now() + RECONNECT_TIME;
        let mut current = self.connection.lock().await;
        if let Some(connection) = current.as_ref().filter(|connection| !connection.is_closed()) {
            return Ok(Arc::clone(connection));
        }

        let name = &self.context.name;
        let has_ssh = self.context.login.as_ref().is_some_and(|login| login.ssh.is_some());
        let mut pauses = if has_ssh { PAUSES_WITH_SSH } else { PAUSES }.start();
        // Requests that have waited behind a failed attempt make none of their own.
        let mut failure = anyhow!("lost the connection to the cluster {name}");
        while Instant::now() < deadline {
            match establish(&self.context).await {
                Ok(connection) => return Ok(Arc::clone(current.insert(Arc::new(connection)))),
                Err(error) => failure = error,
            }
            if pauses.retries() == 0 {
                output::note(&format!("lost the connection to {name}; trying again for a minute"));
            }
            sleep(pauses.next_exact_delay()).await;
        }
        Err(failure)
    }
}

/// Tries each route once.
async fn establish(context: &Arc<ClusterContext>) -> anyhow::Result<Connection> {
    let turns = Route::turns(context);
    let has_choice = turns.len() > 1;
    let mut failures = Vec::new();

    for routes in turns {
        let mut attempts = FuturesUnordered::new();
        for (place, route) in (0..).zip(routes) {
            let is_probe = has_choice && matches!(route, Route::Direct(_));
            let timeout = if is_probe { PROBE_TIMEOUT } else { CONNECT_TIMEOUT };
            let attempt = Connection::establish(Arc::clone(context), route.clone(), timeout);
            attempts.push(async move {
                sleep(HEAD_START * place).await;
                attempt.await.map_err(|error| (route, error))
            });
        }
        while let Some(result) = attempts.next().await {
            match result {
                Ok(connection) => return Ok(connection),
                Err(failure) => failures.push(failure),
            }
        }
    }
    Err(unreachable_error(context, &failures))
}

fn unreachable_error(
    context: &ClusterContext,
    failures: &[(Route, anyhow::Error)],
) -> anyhow::Error {
    let name = &context.name;
    let mut lines =
        Vec::from_iter(failures.iter().map(|(route, error)| format!("{route}: {error:#}")));
    let has_other_ca =
        failures.iter().any(|(_, error)| error.downcast_ref().is_some_and(is_unknown_ca));
    if let Some(login) = context.login.as_ref().filter(|_| has_other_ca) {
        lines.push(format!("If the cluster has a new CA, {}", login.renewal_advice(name)));
    }
    if let Some((end, advice)) = expiry_before(context, Timestamp::now()) {
        lines.push(format!("Your certificate expired at {end}; {advice}"));
    }

    match lines.as_slice() {
        [line] => anyhow!("reach the cluster {name} at {line}"),
        lines => anyhow!("reach the cluster {name}:\n  {}", lines.join("\n  ")),
    }
}
