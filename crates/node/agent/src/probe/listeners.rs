//! A program that listens on its hostname or its service's name gets the task's address in the
//! stack's network. Published ports and the proxy use the task's other address, so those
//! connections are redirected. Under Compose, a container has only one address.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;
use std::time::Duration;

use pontoon_backoff::Schedule;
use pontoon_network::{Netns, redirect_to_listeners, tcp_listeners};

use crate::runtime::SandboxHandle;

const INTERVALS: Schedule = Schedule::new(Duration::from_millis(500), Duration::from_secs(5));
/// A program opens its ports at its start, so the search ends after about five minutes.
const LOOKS: usize = 64;
const LISTENERS_MAX: usize = 64;
const STATE_LISTEN: &str = "0A";

/// Watches a container that has just started.
pub(crate) async fn redirect_listeners(
    sandbox: Arc<dyn SandboxHandle>,
    pod: Ipv4Addr,
    own: Vec<Ipv4Addr>,
) {
    let mut intervals = INTERVALS.start();
    let mut redirected = Vec::new();
    for _ in 0..LOOKS {
        tokio::time::sleep(intervals.next_delay()).await;
        let (handle, own) = (sandbox.clone(), own.clone());
        let search = pontoon_blocking::spawn(move || find_listeners(&*handle, &own));
        let Ok(found) = search.await else { continue };
        if found == redirected {
            continue;
        }
        redirected.clone_from(&found);
        let netns = sandbox.netns();
        let redirect = move || redirect_to_listeners(&Netns::open(&netns)?, pod, &found);
        if let Ok(Err(error)) = pontoon_blocking::spawn(redirect).await {
            tracing::warn!(%error, "cannot redirect connections to a task's listeners");
        }
    }
}

/// The sockets that listen on one of these addresses. Blocking.
fn find_listeners(sandbox: &dyn SandboxHandle, addresses: &[Ipv4Addr]) -> Vec<SocketAddrV4> {
    let Ok(all) = Netns::open(&sandbox.netns()).and_then(|netns| tcp_listeners(&netns)) else {
        // Works without `tcp_diag`, but takes milliseconds: it visits the table of all connections
        // on the machine, which is large even when it is empty.
        let table = std::fs::read_to_string(format!("/proc/{}/net/tcp", sandbox.pid()));
        return listeners(&table.unwrap_or_default(), addresses);
    };
    let sockets = all.iter().filter_map(|it| Some(SocketAddrV4::new(it.address?, it.port)));
    sockets.filter(|socket| addresses.contains(socket.ip())).take(LISTENERS_MAX).collect()
}

/// The sockets in the text of `/proc/net/tcp` that listen on one of these addresses.
fn listeners(table: &str, addresses: &[Ipv4Addr]) -> Vec<SocketAddrV4> {
    let parse = |line: &str| {
        let mut fields = line.split_whitespace();
        let (address, port) = fields.nth(1)?.split_once(':')?;
        let address = Ipv4Addr::from(u32::from_str_radix(address, 16).ok()?.to_ne_bytes());
        let socket = SocketAddrV4::new(address, u16::from_str_radix(port, 16).ok()?);
        (fields.nth(1)? == STATE_LISTEN && addresses.contains(&address)).then_some(socket)
    };
    table.lines().filter_map(parse).take(LISTENERS_MAX).collect()
}
