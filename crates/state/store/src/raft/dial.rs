//! Opens connections to members. A connection takes two round trips, and the call that has asked for
//! it can end sooner, by its timeout or with its election. So each is opened by a task, which
//! outlives that call.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinHandle;

use super::replica::Replica;
use super::wire::{self, ConnectionKind, Frames};
use crate::member::StoreMember;
use crate::protocol;
use crate::runtime::{self, Instant};
use crate::transport::Transport;

/// A connection that nobody has used this long after its dial is dropped: it may be broken.
const UNUSED_MAX: Duration = Duration::from_secs(5);

/// Opens connections to members, with the protocol version that the members have agreed on.
pub(crate) struct Dialer {
    transport: Arc<dyn Transport>,
    replica: Arc<Replica>,
    timeout: Duration,
}

impl Dialer {
    pub(crate) fn new(
        transport: Arc<dyn Transport>,
        replica: Arc<Replica>,
        timeout: Duration,
    ) -> Dialer {
        Dialer { transport, replica, timeout }
    }

    pub(super) async fn connect(
        &self,
        to: &StoreMember,
        kind: ConnectionKind,
    ) -> io::Result<Frames> {
        let protocol = protocol::in_use(self.replica.state_when_free().await.protocol());
        let attempt = wire::connect(&*self.transport, to, (kind, protocol));
        let timed_out = |_| Err(io::Error::from(io::ErrorKind::TimedOut));
        runtime::timeout(self.timeout, attempt).await.unwrap_or_else(timed_out)
    }
}

/// A connection that is being opened, or none. Dropping this gives it up.
#[derive(Default)]
pub(super) struct Dial(Option<(JoinHandle<io::Result<Frames>>, Instant)>);

impl Dial {
    /// Begins to connect, unless that is under way.
    pub(super) fn start(&mut self, dialer: &Arc<Dialer>, to: &StoreMember, kind: ConnectionKind) {
        if self.is_fresh() {
            return;
        }
        let (dialer, to) = (Arc::clone(dialer), to.clone());
        let task = runtime::spawn(async move { dialer.connect(&to, kind).await });
        *self = Dial(Some((task, Instant::now())));
    }

    pub(super) fn is_fresh(&self) -> bool {
        self.0.as_ref().is_some_and(|(_, began)| began.elapsed() < UNUSED_MAX)
    }

    /// Returns the connection. If the caller stops waiting, the next call gets it.
    pub(super) async fn connect(
        &mut self,
        dialer: &Arc<Dialer>,
        to: &StoreMember,
        kind: ConnectionKind,
    ) -> io::Result<Frames> {
        loop {
            self.start(dialer, to, kind);
            let (task, _) = self.0.as_mut().expect("it was started");
            let has_ended_earlier = task.is_finished();
            let result = task.await.unwrap_or_else(|error| Err(io::Error::other(error)));
            self.0 = None;
            // An earlier failure says nothing about the member now.
            if result.is_ok() || !has_ended_earlier {
                return result;
            }
        }
    }
}

impl Drop for Dial {
    fn drop(&mut self) {
        self.0.iter().for_each(|(task, _)| task.abort());
    }
}
