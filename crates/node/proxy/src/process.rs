//! The proxy's process: gives up root's privileges, starts the workers, and obeys the daemon.

// The proxy is a separate, unprivileged process, because restarting the daemon must not interrupt
// sites, and because it parses whatever the internet sends. The listeners never close, so replacing
// it refuses no connection. Each node compiles the route table itself, so its format can change
// between versions. We use hyper and rustls with a runtime per core, since Pingora would bring
// OpenSSL and its own process model. Every serving node has all sites' keys on disk, so that it can
// serve after booting without managers.

use std::io;
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use pontoon_network::PROXY_UID;
use rustix::process::{DumpableBehavior, Gid, Uid};
use tokio::io::AsyncReadExt;
use tokio::net::{UnixListener, UnixStream};

use crate::control::{self, Hello, Order};
use crate::served::Shared;
use crate::{Listeners, worker};

/// The `argv[0]` by which [`run_if_proxy`] recognizes the process.
pub(crate) const NAME: &str = "pontoon-proxy";
/// When memory runs out, the kernel kills most containers before the proxy, but the daemon after
/// it.
const OOM_SCORE: &str = "-500";
const WORKERS_MAX: usize = 16;
/// How often a draining proxy checks for connections, and the pause after a failed `accept`.
const PAUSE: Duration = Duration::from_millis(200);
/// The longest time that a former proxy keeps its connections, such as WebSockets.
const DRAIN_TIME: Duration = Duration::from_secs(24 * 3_600);

/// If this process was started as the proxy, serves and never returns. Call it first in `main`,
/// before any thread is started.
pub fn run_if_proxy() {
    let arguments: Vec<_> = std::env::args_os().collect();
    let [name, binary, root] = arguments.as_slice() else { return };
    if name != NAME {
        return;
    }
    if let Err(error) = run(binary.to_string_lossy().into_owned(), Path::new(root)) {
        drop(io::Write::write_all(
            &mut io::stderr(),
            format!("the proxy exits: {error}").as_bytes(),
        ));
        std::process::exit(1);
    }
    std::process::exit(0);
}

fn run(binary: String, root: &Path) -> io::Result<()> {
    let control = std::os::unix::net::UnixListener::from(io::stdin().as_fd().try_clone_to_owned()?);
    control.set_nonblocking(true)?;
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    confine(root)?;
    let shared = worker::start(cores.min(WORKERS_MAX), Path::new("/"))?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let control = UnixListener::from_std(control)?;
        let accept = async {
            loop {
                match control.accept().await {
                    Ok((daemon, _)) => {
                        drop(tokio::spawn(obey(daemon, binary.clone(), shared.clone())))
                    }
                    Err(_) => tokio::time::sleep(PAUSE).await,
                }
            }
        };
        tokio::select! {
            () = accept => {}
            () = drained(&shared) => {}
        }
        Ok(())
    })
}

/// Leaves the daemon's session, and keeps no privileges and no files but those below `root`.
fn confine(root: &Path) -> io::Result<()> {
    let (user, group) = (Uid::from_raw(PROXY_UID), Gid::from_raw(PROXY_UID));
    drop(std::fs::write("/proc/self/oom_score_adj", OOM_SCORE));
    rustix::thread::set_name(c"pontoon-proxy")?;
    rustix::process::setsid()?;
    // A static binary gets randomness from /dev/urandom, which it keeps open after the first use.
    rand::random::<u8>();
    rustix::process::chdir(root)?;
    rustix::process::chroot(".")?;
    // There is only this thread, from which all others inherit.
    rustix::thread::set_thread_groups(&[])?;
    rustix::thread::set_thread_res_gid(group, group, group)?;
    rustix::thread::set_thread_res_uid(user, user, user)?;
    rustix::thread::set_no_new_privs(true)?;
    // Its memory has the keys of the sites.
    Ok(rustix::process::set_dumpable_behavior(DumpableBehavior::NotDumpable)?)
}

/// Carries out the orders of a daemon until it disconnects.
async fn obey(mut daemon: UnixStream, binary: String, shared: Arc<Shared>) -> io::Result<()> {
    let served = shared.served.borrow().clone();
    let hello = Hello { binary, is_draining: served.is_draining };
    control::send(&mut daemon, &hello, &served.listeners).await?;
    // It would keep the listeners open.
    drop(served);
    let mut is_first_update = true;
    loop {
        match control::receive(&mut daemon).await? {
            (Order::Update(update), _) => {
                shared.update(update, std::mem::take(&mut is_first_update))
            }
            (Order::Listen, listeners) => {
                shared.served.send_modify(|served| served.listeners = listeners)
            }
            (Order::Drain, _) => shared.drain(),
            (Order::Count, _) => {
                let counts = shared.counts.take(shared.connections());
                control::send(&mut daemon, &counts, &Listeners::new()).await?;
                continue;
            }
            (Order::IdleTime(services), _) => {
                let idle = shared.usage.idle_time(&services);
                control::send(&mut daemon, &idle, &Listeners::new()).await?;
                continue;
            }
            (Order::Awaited, _) => {
                let services = tokio::select! {
                    services = shared.held.awaited_services() => services,
                    _closed = daemon.read_u8() => return Ok(()),
                };
                control::send(&mut daemon, &services, &Listeners::new()).await?;
                continue;
            }
            (Order::Check, _) => workers_run(&shared).await,
            (Order::Exit, _) => std::process::exit(0),
        }
        control::send(&mut daemon, &(), &Listeners::new()).await?;
    }
}

/// Returns when no worker has missed a sweep.
async fn workers_run(shared: &Shared) {
    while shared.workers.iter().any(|one| one.swept_at().elapsed() > 2 * worker::SWEEP_INTERVAL) {
        tokio::time::sleep(PAUSE).await;
    }
}

/// Returns when the proxy drains, has no connection left, and has written its log.
async fn drained(shared: &Shared) {
    drop(shared.served.subscribe().wait_for(|served| served.is_draining).await);
    let began = Instant::now();
    while began.elapsed() < DRAIN_TIME {
        // A worker may accept a last connection before it learns of the order.
        tokio::time::sleep(PAUSE).await;
        if shared.connections() == 0 {
            tokio::time::sleep(worker::SWEEP_INTERVAL + PAUSE).await;
            if shared.connections() == 0 {
                return;
            }
        }
    }
}
