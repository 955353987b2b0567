//! The client side of RPCs to one member: concurrent calls over one connection, whose responses can
//! arrive in any order.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{SinkExt, StreamExt};
use tokio::sync::{Mutex, mpsc, oneshot};

use super::dial::{Dial, Dialer};
use super::wire::{
    ConnectionKind, Frames, PeerCall, PeerError, PeerResponse, RequestFrame, ResponseFrame, decode,
    encode,
};
use crate::member::StoreMember;
use crate::runtime::{self, Instant};

/// Calls that may wait to be sent on one connection.
const MAX_QUEUED: usize = 1024;
/// Why a call was lost, if not by a timeout.
const BROKEN: &str = "the connection broke";

/// Why a call failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    /// It was not sent, so it had no effect.
    #[error("cannot reach the member: {0}")]
    Unreachable(io::Error),
    /// It was sent and may have taken effect.
    #[error("the member did not answer: {0}")]
    Lost(&'static str),
    /// The member refused the call.
    #[error("the member refused: {0}")]
    Refused(#[from] PeerError),
}

/// A call to send: its frame, its id, and where the caller waits for the response.
type PendingCall = (Bytes, u64, oneshot::Sender<Result<PeerResponse, PeerError>>);

/// An RPC connection that is opened on demand and reopened when it breaks.
pub(crate) struct RpcClient {
    to: StoreMember,
    dialer: Arc<Dialer>,
    connection: Mutex<PeerConnection>,
}

#[derive(Default)]
struct PeerConnection {
    /// The queue of calls to send; `None` before the first call.
    calls: Option<mpsc::Sender<PendingCall>>,
    dial: Dial,
    /// The id of the last call.
    last_id: u64,
}

impl RpcClient {
    pub(crate) fn new(to: StoreMember, dialer: Arc<Dialer>) -> RpcClient {
        RpcClient { to, dialer, connection: Mutex::default() }
    }

    /// Calls the member and waits for the response for at most `timeout`.
    pub(crate) async fn call(
        &self,
        call: PeerCall,
        timeout: Duration,
    ) -> Result<PeerResponse, CallError> {
        let deadline = Instant::now() + timeout;
        let sending = runtime::timeout_at(deadline, self.send(call));
        let receiver = match sending.await {
            Ok(sent) => sent.map_err(CallError::Unreachable)?,
            Err(_) => return Err(CallError::Unreachable(io::ErrorKind::TimedOut.into())),
        };
        match runtime::timeout_at(deadline, receiver).await {
            Ok(Ok(result)) => Ok(result?),
            Ok(Err(_)) => Err(CallError::Lost(BROKEN)),
            Err(_) => Err(CallError::Lost("it took too long")),
        }
    }

    /// The same for a call without effects, which is repeated if the connection breaks. An idle one
    /// does that at its first use after the member's server has restarted.
    pub(crate) async fn query(
        &self,
        call: impl Fn() -> PeerCall,
        timeout: Duration,
    ) -> Result<PeerResponse, CallError> {
        match self.call(call(), timeout).await {
            Err(CallError::Lost(BROKEN)) => self.call(call(), timeout).await,
            result => result,
        }
    }

    /// Sends a call, over a new connection if there is none. Returns the receiver of the response.
    async fn send(
        &self,
        call: PeerCall,
    ) -> io::Result<oneshot::Receiver<Result<PeerResponse, PeerError>>> {
        let (calls, id) = {
            let mut connection = self.connection.lock().await;
            connection.last_id += 1;
            let id = connection.last_id;
            match &connection.calls {
                Some(calls) if !calls.is_closed() => (calls.clone(), id),
                _ => {
                    let frames = connection
                        .dial
                        .connect(&self.dialer, &self.to, ConnectionKind::Call)
                        .await?;
                    let (calls, queue) = mpsc::channel(MAX_QUEUED);
                    runtime::spawn(run(frames, queue));
                    connection.calls = Some(calls.clone());
                    (calls, id)
                }
            }
        };
        let frame = encode(&RequestFrame { id, call })?;
        let (sender, receiver) = oneshot::channel();
        calls
            .send((frame, id, sender))
            .await
            .map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))?;
        Ok(receiver)
    }
}

/// Drives one connection until it breaks or has no callers left.
async fn run(frames: Frames, mut queue: mpsc::Receiver<PendingCall>) {
    let (mut sink, mut stream) = frames.split();
    let in_flight: Arc<parking_lot::Mutex<CallsInFlight>> = Arc::default();
    let sent = Arc::clone(&in_flight);
    let write = async move {
        while let Some((frame, id, sender)) = queue.recv().await {
            sent.lock().add(id, sender);
            sink.feed(frame).await?;
            if queue.is_empty() {
                sink.flush().await?;
            }
        }
        io::Result::Ok(())
    };
    let read = async move {
        while let Some(frame) = stream.next().await {
            let ResponseFrame { id, result } = decode(&frame?)?;
            let sender = in_flight.lock().take(id);
            if let Some(sender) = sender {
                // The caller may have given up.
                sender.send(result).ok();
            }
        }
        io::Result::Ok(())
    };
    let ended = tokio::select! {
        biased;
        ended = write => ended,
        ended = read => ended,
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "an RPC connection ended");
    }
}

/// Calls that were sent and wait for a response. Abandoned ones are removed when there are many.
#[derive(Default)]
struct CallsInFlight {
    /// Ordered, so that callers learn of a broken connection in the same order in every replay of a
    /// simulation.
    calls: BTreeMap<u64, oneshot::Sender<Result<PeerResponse, PeerError>>>,
}

impl CallsInFlight {
    fn add(&mut self, id: u64, sender: oneshot::Sender<Result<PeerResponse, PeerError>>) {
        if self.calls.len() >= MAX_QUEUED {
            self.calls.retain(|_, sender| !sender.is_closed());
        }
        self.calls.insert(id, sender);
    }

    fn take(&mut self, id: u64) -> Option<oneshot::Sender<Result<PeerResponse, PeerError>>> {
        self.calls.remove(&id)
    }
}
