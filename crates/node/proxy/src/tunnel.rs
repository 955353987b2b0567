//! Connections whose bytes pass as they are: upgraded ones, such as WebSockets, and TLS that the
//! backend terminates.

use std::io;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::Poll;

use http::StatusCode;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use pontoon_routes::table::Route;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::access_log::Exchange;
use crate::client::Client;
use crate::filters;
use crate::forward::{Attempts, Destination};
use crate::pool::Endpoint;
use crate::refusal::Refusal;
use crate::served::Shared;
use crate::socket::Socket;
use crate::usage::OpenRequest;

/// The bytes of a TLS hello up to the end of its random number.
const HELLO_ID_BYTES: usize = 43;

/// A connection that is being passed through. If its hello arrives again, it has come in a circle.
struct Passing<'s>(&'s Shared, Vec<u8>);

impl<'s> Passing<'s> {
    fn begin(shared: &'s Shared, hello: &[u8]) -> Option<Self> {
        let id = hello.get(..HELLO_ID_BYTES)?.to_vec();
        let is_new = shared.hellos.lock().insert(id.clone());
        is_new.then(|| Self(shared, id))
    }
}

impl Drop for Passing<'_> {
    fn drop(&mut self) {
        self.0.hellos.lock().remove(&self.1);
    }
}

/// The two connections of a request that the backend has answered with the status 101.
pub(crate) struct Upgrade {
    pub client: OnUpgrade,
    pub backend: OnUpgrade,
    pub endpoint: Rc<Endpoint>,
    pub open_request: Option<OpenRequest>,
    /// The longest silence, in seconds.
    pub timeout: u32,
}

impl Upgrade {
    pub(crate) async fn run(self, client: &Client) -> io::Result<()> {
        let _open_request = self.open_request;
        let (near, far) = tokio::try_join!(self.client, self.backend).map_err(io::Error::other)?;
        // It counts as a request, so that a draining or crowded proxy does not take it for idle.
        client.activity.begin_request();
        let (near, far) = (TokioIo::new(near), TokioIo::new(far));
        tokio::select! {
            biased;
            result = relay(client, near, far, &self.endpoint, self.timeout) => result,
            // A WebSocket would keep the endpoint from stopping. The client connects to another.
            () = self.endpoint.clone().until_draining() => Ok(()),
        }
    }
}

/// Passes a TLS connection to the backend of its route.
pub(crate) async fn pass_through(
    client: &Rc<Client>,
    stream: Socket,
    route: &Route,
) -> io::Result<()> {
    let settings = client.worker.served().table.settings.clone();
    let mut exchange = Exchange::begin(client.clone(), settings.access_log);
    exchange.note("client", &client.address.to_string());
    exchange.note("ingress", &route.source);
    let passing = Passing::begin(&client.worker.shared, &stream.prefix);
    let connect = async {
        if passing.is_none() {
            return Err(Refusal::new(
                StatusCode::LOOP_DETECTED,
                "the backend loops back to the proxy",
            ));
        }
        filters::check_client(route, client.address, &client.worker.shared)?;
        let backend = route.backends.first().map_or("", |backend| &backend.name);
        let mut attempts =
            Attempts::new(&client.worker, Destination::Backend(backend), &route.forwarding, None)
                .holding();
        loop {
            let (upstream, endpoint, _) = attempts.next().await?;
            if let Some(far) =
                attempts.connect(&upstream, &endpoint, endpoint.dial(&settings)).await
            {
                let open_request = upstream.begin_request(&client.worker.shared);
                return Ok::<_, Refusal>((far, endpoint, open_request));
            }
        }
    };
    match connect.await {
        Ok((far, endpoint, _open_request)) => {
            (exchange.status, exchange.endpoint) = (200, Some(endpoint.clone()));
            exchange.set_waiting(false);
            relay(client, stream, far, &endpoint, route.forwarding.read_timeout).await
        }
        Err(refusal) => {
            (exchange.status, exchange.error) = (refusal.status.as_u16(), refusal.reason);
            Ok(())
        }
    }
}

async fn relay(
    client: &Client,
    mut near: impl AsyncRead + AsyncWrite + Unpin,
    mut far: impl AsyncRead + AsyncWrite + Unpin,
    endpoint: &Endpoint,
    timeout: u32,
) -> io::Result<()> {
    client.activity.set_limit(timeout);
    let mut copying = pin!(tokio::io::copy_bidirectional(&mut near, &mut far));
    let mut lost = pin!(endpoint.lost.notified());
    std::future::poll_fn(|cx| {
        // Only the two sockets wake this task.
        client.activity.progress();
        if Pin::new(&mut lost).poll(cx).is_ready() {
            return Poll::Ready(Ok(()));
        }
        copying.as_mut().poll(cx).map_ok(drop)
    })
    .await
}
