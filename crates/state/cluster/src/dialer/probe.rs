//! Tells a node whose daemon is down from one whose machine is gone.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use futures::future::select_ok;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use crate::identity::node_dns_name;
use crate::tls::{ALPN_HTTP1, Tls};

/// Timeout of connecting, and then of the TLS handshake, in the probe of a node that gossip has
/// declared dead. It is short, so that the node's pods are soon replaced.
pub const PROBE_TIMEOUT: Duration = Duration::from_millis(300);
/// When a probe tries to connect, in milliseconds after its start. TCP repeats a lost packet only
/// after a second, and gossip may be forged: a single lost packet must not cost a node its pods.
const CONNECT_AT_MS: [u64; 3] = [0, 80, 160];

/// What a probe has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reachability {
    /// The node's daemon has shown its certificate.
    Answers,
    /// The machine refuses the connection, or does not finish the TLS handshake.
    DaemonDown,
    /// Nothing answers, or another node does.
    Gone,
}

/// Probes the API of a node.
pub(super) async fn probe(
    tls: &Tls,
    address: SocketAddr,
    node: &str,
    connect_timeout: Duration,
) -> Reachability {
    let began = Instant::now();
    match is_accepted(connect_timeout, move || TcpStream::connect(address)).await {
        Ok(true) => {}
        Ok(false) => return Reachability::DaemonDown,
        Err(_) => return Reachability::Gone,
    }

    let name = node_dns_name(node);
    // TCP and TLS take a round trip each.
    let handshake_timeout = PROBE_TIMEOUT + 2 * began.elapsed();
    match timeout(handshake_timeout, tls.connect(address, &name, ALPN_HTTP1)).await {
        Ok(Ok(_)) => Reachability::Answers,
        // The certificate belongs to another node.
        Ok(Err(error)) if error.kind() == ErrorKind::InvalidData => Reachability::Gone,
        Ok(Err(_)) | Err(_) => Reachability::DaemonDown,
    }
}

/// Calls `connect` at the times of [`CONNECT_AT_MS`] until the machine answers or `connect_timeout`
/// has passed. Returns whether the machine accepts the connection; false if it refuses.
///
/// Each attempt has a timeout of its own, which starts with the attempt. With a single timeout, a
/// leader that the kernel did not schedule for a while would not have waited for any answer, and
/// would consider a live node lost.
async fn is_accepted<T, F>(
    connect_timeout: Duration,
    connect: impl Fn() -> F + Copy,
) -> io::Result<bool>
where
    F: Future<Output = io::Result<T>>,
{
    let attempts = CONNECT_AT_MS.map(|delay| {
        Box::pin(async move {
            let delay = Duration::from_millis(delay);
            tokio::time::sleep(delay).await;
            match timeout(connect_timeout.saturating_sub(delay), connect()).await? {
                Ok(_) => Ok(true),
                Err(error) if error.kind() == ErrorKind::ConnectionRefused => Ok(false),
                Err(error) => Err(error),
            }
        })
    });
    Ok(select_ok(attempts).await?.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Probes a machine that does not get the first packet, and accepts the next connection soon.
    /// Returns the answer, and the number of attempts.
    async fn probe_with_a_lost_packet() -> (io::Result<bool>, u32) {
        let attempts = std::cell::Cell::new(0);
        let connect = || {
            attempts.set(attempts.get() + 1);
            let is_lost = attempts.get() == 1;
            async move {
                if is_lost {
                    std::future::pending::<()>().await;
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
                io::Result::Ok(())
            }
        };
        let answer = is_accepted(PROBE_TIMEOUT, connect).await;
        (answer, attempts.get())
    }

    #[tokio::test(start_paused = true)]
    async fn a_single_lost_packet_does_not_make_a_node_lost() {
        let (answer, attempts) = probe_with_a_lost_packet().await;
        assert!(answer.unwrap());
        assert_eq!(attempts, 2);
    }

    #[tokio::test(start_paused = true)]
    async fn a_leader_that_does_not_run_in_time_does_not_make_a_node_lost() {
        // The kernel runs this process again after a second.
        let pause = tokio::time::advance(Duration::from_secs(1));
        let ((answer, _), ()) = tokio::join!(probe_with_a_lost_packet(), pause);
        assert!(answer.unwrap());
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_machine_is_lost_when_the_time_is_over() {
        let probe = is_accepted(PROBE_TIMEOUT, std::future::pending::<io::Result<()>>);
        let rounding = Duration::from_millis(10);
        let answer = timeout(PROBE_TIMEOUT + rounding, probe).await.unwrap();
        assert_eq!(answer.unwrap_err().kind(), ErrorKind::TimedOut);
    }
}
