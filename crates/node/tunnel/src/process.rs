//! WireGuard in user space, for kernels without it. It has a process of its own, so that pods keep
//! their connections while the daemon is down.

use std::io;
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::time::Duration;

use gotatun::device::{Device, DeviceBuilder, Peer as LibraryPeer};
use pontoon_network::wireguard::{DeviceState, KEEPALIVE_SECONDS, Peer, Update};
use rustix::process::{DumpableBehavior, Gid, Uid};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};

use crate::control::{Order, Reply};
use crate::tun::{Tun, TunReader, TunWriter};
use crate::udp::UdpPort;

/// The `argv[0]` by which [`run_if_tunnel`] recognizes the process, and its name in `ps`.
pub(crate) const NAME: &str = "pontoon-tunnel";
/// A user that owns nothing.
const USER: u32 = 65_522;
/// When memory runs out, the kernel kills containers first.
const OOM_SCORE: &str = "-900";
/// The time that the daemon has for an exchange, and the pause after a failed `accept`.
const TIMEOUT: Duration = Duration::from_secs(2);

type UserDevice = Device<(UdpPort, TunWriter, TunReader)>;

/// If this process was started as the tunnel, serves and never returns. Call it first in `main`,
/// before any thread is started.
pub fn run_if_tunnel() {
    let arguments: Vec<_> = std::env::args_os().collect();
    let [name, binary, link] = arguments.as_slice() else { return };
    if name != NAME {
        return;
    }

    let Err(error) = run(&binary.to_string_lossy(), &link.to_string_lossy());
    fail(&error)
}

/// The daemon reads the reason when its connection ends.
fn fail(error: &io::Error) -> ! {
    drop(io::Write::write_all(&mut io::stderr(), error.to_string().as_bytes()));
    std::process::exit(1);
}

fn run(binary: &str, link: &str) -> io::Result<std::convert::Infallible> {
    let control = std::os::unix::net::UnixListener::from(io::stdin().as_fd().try_clone_to_owned()?);
    control.set_nonblocking(true)?;
    let tun = Tun::open(link);
    let tun = tun.map_err(|error| io::Error::other(format!("open /dev/net/tun: {error}")))?;
    let port = UdpPort::open()?;
    confine()?;

    // The library passes each packet through several tasks. On one thread they take turns, so each
    // finds a batch of packets, which the offloads need.
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let (writer, reader) = tun.split()?;
        let builder = DeviceBuilder::new().with_udp(port).with_ip_pair(writer, reader);
        let mut device = builder.build().await.map_err(io::Error::other)?;

        let control = UnixListener::from_std(control)?;
        loop {
            let accepted = tokio::select! {
                accepted = control.accept() => accepted,
                () = device.wait() => return Err(io::Error::other("its device has failed")),
            };
            match accepted {
                Ok((daemon, _)) => obey(daemon, binary, &device).await?,
                Err(_) => tokio::time::sleep(TIMEOUT).await,
            }
        }
    })
}

/// Leaves the daemon's session, and keeps no privileges.
fn confine() -> io::Result<()> {
    let (user, group) = (Uid::from_raw(USER), Gid::from_raw(USER));
    drop(std::fs::write("/proc/self/oom_score_adj", OOM_SCORE));
    rustix::thread::set_name(c"pontoon-tunnel")?;
    rustix::process::setsid()?;
    rustix::process::chdir("/")?;

    // There is only this thread, from which all others inherit.
    rustix::thread::set_thread_groups(&[])?;
    rustix::thread::set_thread_res_gid(group, group, group)?;
    rustix::thread::set_thread_res_uid(user, user, user)?;
    rustix::thread::set_no_new_privs(true)?;
    Ok(rustix::process::set_dumpable_behavior(DumpableBehavior::NotDumpable)?)
}

/// Carries out one order. A failed update ends the process: the device may have lost its socket.
async fn obey(mut daemon: UnixStream, binary: &str, device: &UserDevice) -> io::Result<()> {
    let mut order = Vec::new();
    drop(tokio::time::timeout(TIMEOUT, daemon.read_to_end(&mut order)).await);
    match serde_json::from_slice(&order) {
        Ok(Order::Read) => {}
        Ok(Order::Update(update)) => {
            apply(device, update).await.unwrap_or_else(|error| fail(&error))
        }
        Ok(Order::Exit) => std::process::exit(0),
        Err(_) => return Ok(()),
    }

    let reply = Reply { binary: binary.to_owned(), state: read(device).await };
    let reply = serde_json::to_vec(&reply)?;
    drop(tokio::time::timeout(TIMEOUT, daemon.write_all(&reply)).await);
    Ok(())
}

async fn read(device: &UserDevice) -> DeviceState {
    let (key, port) = device
        .read(async |device| {
            (device.private_key().map(gotatun::x25519::PublicKey::from), device.listen_port())
        })
        .await;

    let peers = device.peers().await.into_iter().map(|one| {
        let addresses = one.peer.allowed_ips.iter().filter_map(|network| match network.ip() {
            IpAddr::V4(address) => Some(address),
            IpAddr::V6(_) => None,
        });
        Peer {
            public_key: one.peer.public_key.to_bytes(),
            endpoint: one.peer.endpoint,
            addresses: addresses.collect(),
            handshake_age: one.stats.last_handshake,
            received_bytes: one.stats.rx_bytes as u64,
        }
    });
    DeviceState { public_key: key.map(|key| key.to_bytes()), port, peers: peers.collect() }
}

async fn apply(device: &UserDevice, update: Update) -> io::Result<()> {
    let applied = device.write(async |device| {
        for key in update.removed {
            device.remove_peer(&key.into()).await;
        }
        if let Some((private_key, port)) = update.identity {
            device.set_listen_port(port);
            device.set_private_key(private_key.into()).await;
        }

        for Peer { public_key, endpoint, addresses, .. } in update.peers {
            device.add_peer(LibraryPeer::new(public_key.into()));
            let key = public_key.into();
            let changed = device.modify_peer(&key, |peer| {
                peer.set_keepalive(Some(KEEPALIVE_SECONDS));
                peer.clear_allowed_ips();
                peer.add_allowed_ips(addresses.into_iter().map(IpAddr::V4));
                if endpoint.is_some() {
                    peer.set_endpoint(endpoint);
                }
            });
            changed.await;
        }
    });
    applied.await.map_err(|error| match error {
        gotatun::device::Error::Bind(error, wanted) => {
            io::Error::other(format!("open {}/udp: {error}", wanted.port))
        }
        error => io::Error::other(error),
    })
}
