//! `pontoon port-forward`: a port of a service on this computer. Each connection has a WebSocket of
//! its own, to a task that is ready at that time.

mod relay;

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::Context;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use serde_json::json;
use tokio::net::{TcpListener, TcpStream};

use super::entry::{self, Socket, Target, no_running_pod};
use super::resolver;
use crate::cli::{Global, PortForward};
use crate::client::DaemonClient;
use crate::{output, terminal};

/// Further connections wait until one ends.
const CONNECTIONS_MAX: usize = 100;
/// How long a connection waits for a ready task, as in the gap of a deployment.
const TASK_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(250);

struct Forwarder {
    client: DaemonClient,
    named: resolver::Target,
    target: Target,
    port: u16,
}

/// Forwards connections until Ctrl-C.
///
/// # Errors
/// When the local port is taken, or the user cannot enter the service.
pub(super) async fn run(global: &Global, options: PortForward) -> anyhow::Result<()> {
    let (name, (local, port)) = options.arguments()?;
    let address = SocketAddr::new(options.address, local);
    let listener = TcpListener::bind(address).await;
    let listener = listener.with_context(|| {
        format!("could not listen on {address}; use 0:{port} to pick a free port")
    })?;

    let client = DaemonClient::choose(global, &options.choice.cluster).await?;
    let named = resolver::Target::choose(&client, &options.choice, name).await?;
    let target = Target::find(&client, &named.namespace, &named.name).await?;
    let name = name.unwrap_or(named.title()).to_owned();
    client.announce();
    let _awake = target.wake(&client).await?;

    // A refusal or a wrong port must not wait for the first connection.
    let forwarder = Forwarder { client, named, target, port };
    relay::probe(forwarder.connect(Duration::ZERO).await?).await?;

    let address = listener.local_addr()?;
    let result =
        json!({"name": name, "port": port, "address": address.ip(), "localPort": address.port()});
    let message = format!("{address} leads to port {port} of {name}, until Ctrl-C.");
    output::print_result(global.output, &result, &message)?;
    forwarder.serve(&listener).await;
    Ok(())
}

impl Forwarder {
    async fn serve(&self, listener: &TcpListener) {
        let mut connections = FuturesUnordered::new();
        let mut interrupted = std::pin::pin!(terminal::interrupted());
        loop {
            tokio::select! {
                accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => match accepted {
                    Ok((stream, _)) => connections.push(self.forward(stream)),
                    Err(error) => {
                        output::note(&format!("cannot accept a connection: {error}"));
                        tokio::time::sleep(RETRY_PAUSE).await;
                    }
                },
                Some(()) = connections.next() => {}
                () = &mut interrupted => return,
            }
        }
    }

    async fn forward(&self, mut stream: TcpStream) {
        let forwarded = async { relay::run(&mut stream, self.connect(TASK_TIMEOUT).await?).await };
        if let Err(error) = forwarded.await {
            // A reset, so that the program does not take what it has got for all.
            stream.set_zero_linger().ok();
            output::note(&format!("connection failed: {error:#}"));
        }
    }

    /// Waits this long for a ready task, and then takes any that runs.
    async fn connect(&self, timeout: Duration) -> anyhow::Result<Socket> {
        let Self { named: resolver::Target { namespace, name, .. }, port, .. } = self;
        let begun = Instant::now();
        let pod = loop {
            let pod = self.target.pod(&self.client).await?;
            if pod.iter().any(|pod| self.target.is_served_by(pod)) || begun.elapsed() >= timeout {
                break pod.with_context(|| no_running_pod(&self.client, namespace, name))?;
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        };

        let pod = entry::pod_path(namespace, &pod.metadata.name.unwrap_or_default());
        entry::open(&self.client, &format!("{pod}/portforward?ports={port}"), relay::PROTOCOLS)
            .await
    }
}
