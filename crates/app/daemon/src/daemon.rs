//! The daemon: serves the admin socket, and runs the node's membership while the node is in a
//! cluster.

mod error;
mod process_setup;
mod repair;
mod socket_group;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use futures::FutureExt;
use pontoon_agent::{DockerRoot, OutdatedPods, RemovalScope};
use pontoon_api_docker::DockerSymlink;
use pontoon_cluster::membership::Membership;
use pontoon_cluster::tls::provider;
use pontoon_config::{DaemonConfig, OLDEST_PROTOCOL};
use pontoon_distribution::OWN_BINARY;
use pontoon_files::LockedFile;
use pontoon_model::names::{DOCKER_CONTAINERS_DIRECTORY, DOCKER_NETWORKS_DIRECTORY};
use pontoon_plugins::IN_DATA_DIR;
use pontoon_supervisor::{essential, watchdog};
use rustls::crypto::CryptoProvider;
use tokio::net::UnixListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use crate::lifecycle::Lifecycle;
use crate::{admin, docker, member, migrations, unix_socket};
pub use error::DaemonStartError;
use error::SOCKET_PATH_MAX;
pub use process_setup::set_umask;
use process_setup::{
    disable_core_dumps, lock_dir, lower_oom_score, make_private_dir, open_images,
    raise_open_files_limit,
};

/// A running daemon.
pub struct Daemon {
    lifecycle: Arc<Lifecycle>,
    tasks: TaskTracker,
    /// Keeps feeding systemd's watchdog while the daemon stops.
    _watchdog: AbortOnDropHandle<()>,
    /// Removed when this is dropped.
    _docker_symlink: Option<DockerSymlink>,
    /// The locks of its directories, held until this is dropped.
    _locks: Vec<LockedFile>,
}

impl Daemon {
    /// Starts the daemon. When this returns its socket is open, and a node that belongs to a
    /// cluster is rejoining it.
    ///
    /// # Errors
    /// When another daemon uses the directories, or the state on disk is unusable.
    pub async fn start(
        config: DaemonConfig,
        stop: CancellationToken,
    ) -> Result<Self, DaemonStartError> {
        if !rustix::process::geteuid().is_root() {
            return Err(DaemonStartError::NotRoot);
        }
        // Libraries without a crypto provider of their own use the process's default. It is already
        // set if this process starts a second daemon.
        drop(CryptoProvider::install_default(provider().as_ref().clone()));
        disable_core_dumps();
        set_umask();
        if config.socket().as_os_str().len() > SOCKET_PATH_MAX {
            return Err(DaemonStartError::SocketPath(config.socket()));
        }
        if config.protocol < OLDEST_PROTOCOL {
            return Err(DaemonStartError::PinnedProtocol(config.protocol));
        }
        raise_open_files_limit();
        lower_oom_score();
        let has_booted = repair::is_first_start_since_boot(&config);
        let mut locks = Vec::new();
        for dir in [&config.data_dir, &config.run_dir] {
            make_private_dir(dir)?;
            locks.push(lock_dir(dir)?);
        }
        // Before anything changes, so that the old binary can still take these pods back.
        if let Some(pods) = OutdatedPods::find(&config.run_dir).await {
            return Err(pods.into());
        }
        migrations::run(&config.data_dir)?;
        pontoon_supervisor::install(&config.run_dir);
        pontoon_audit::start(&config.audit).map_err(DaemonStartError::AuditLog)?;
        let images = open_images(&config)?;
        repair::images(&config, &images.store, has_booted).await;
        repair::volumes(&config.data_dir);
        // The built-in image has this binary, which may be another version than at the last start.
        pontoon_image::builtin::ensure(&images.store, Path::new(OWN_BINARY))
            .await
            .map_err(DaemonStartError::Images)?;
        let membership = repair::membership(&config)?;
        // Open the socket before anything is started: without it the daemon cannot be controlled.
        let listener = listen(config.socket())?;
        let docker_listener = listen(config.docker_socket())?;
        socket_group::apply(&config).map_err(|source| DaemonStartError::File {
            action: "set the group of",
            path: config.docker_socket(),
            source,
        })?;
        let root = DockerRoot::new(&config.data_dir);
        if let Err(error) = root.create() {
            let path = root.path();
            tracing::warn!(path = %path.display(), %error, "cannot link Docker's volumes there");
        }
        let docker_symlink =
            config.docker_symlink.then(|| DockerSymlink::create(config.docker_socket()));
        let tasks = TaskTracker::new();
        let clock = essential(pontoon_clock::start(config.clock_file()));
        tasks.spawn(stop.clone().run_until_cancelled_owned(clock).boxed());
        let (started, stop) = docker::after_builds(stop, &tasks);
        let lifecycle = Lifecycle::start(config, images, membership, stop.clone(), &tasks).await;
        drop(started.send(lifecycle.clone()));
        tasks.spawn(essential(admin::serve(lifecycle.clone(), listener, stop.clone())));
        tasks.spawn(essential(docker::serve(lifecycle.clone(), docker_listener, stop)));
        tasks.close();
        if let Err(error) = sd_notify::notify(&[sd_notify::NotifyState::Ready]) {
            tracing::debug!(%error, "failed to notify systemd");
        }
        tracing::info!(socket = %lifecycle.config.socket().display(), "the daemon listens");
        let _watchdog = AbortOnDropHandle::new(tokio::spawn(watchdog::feed().boxed()));
        Ok(Self { lifecycle, tasks, _watchdog, _docker_symlink: docker_symlink, _locks: locks })
    }

    /// Waits until the daemon has been stopped. Containers keep running.
    ///
    /// # Errors
    /// When its socket cannot be removed.
    pub async fn wait_until_stopped(self) -> Result<(), DaemonStartError> {
        self.lifecycle.wait_and_stop().await;
        self.tasks.wait().await;
        pontoon_blocking::spawn(pontoon_audit::flush).await.ok();
        let config = &self.lifecycle.config;
        for socket in [config.docker_socket(), config.socket()] {
            match fs::remove_file(&socket) {
                Err(source) if source.kind() != io::ErrorKind::NotFound => {
                    return Err(DaemonStartError::File { action: "remove", path: socket, source });
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Removes the containers, network devices and nftables rules that a stopped daemon left on
    /// this machine. State and images stay.
    ///
    /// # Errors
    /// When a daemon runs, or something cannot be removed.
    pub async fn clear(config: &DaemonConfig) -> Result<(), DaemonStartError> {
        let membership = Membership::load(&config.membership_file())?;
        let traces = [DOCKER_CONTAINERS_DIRECTORY, DOCKER_NETWORKS_DIRECTORY, IN_DATA_DIR];
        // A node that has had neither a cluster nor containers has created nothing.
        if membership.is_none() && !traces.iter().any(|name| config.data_dir.join(name).exists()) {
            return Ok(());
        }
        drop(CryptoProvider::install_default(provider().as_ref().clone()));
        fs::create_dir_all(&config.run_dir).map_err(|source| DaemonStartError::File {
            action: "make",
            path: config.run_dir.clone(),
            source,
        })?;
        let _locks = [lock_dir(&config.data_dir)?, lock_dir(&config.run_dir)?];
        DockerSymlink::remove_leftover(config.docker_socket());
        let images = open_images(config)?;
        let removed =
            member::remove(config, membership.as_ref(), &images, RemovalScope::Everything).await;
        removed.map_err(|error| DaemonStartError::CleanUp(error.message))
    }
}

/// Opens a socket of the daemon, for root only.
fn listen(path: PathBuf) -> Result<UnixListener, DaemonStartError> {
    unix_socket::open(&path).map_err(|(action, source)| DaemonStartError::File {
        action,
        path,
        source,
    })
}
