//! `pontoon daemon` and `pontoon up`.

use std::future::Future;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use futures::FutureExt;
use futures::future::BoxFuture;
use pontoon_admin_types::cluster::status::Status;
use pontoon_config::node_meta::NodeMeta;
use pontoon_config::{
    AuditLevel, AuditOptions, ConsulOptions, DaemonConfig, DashboardOptions, ETCD_PORT, EtcdListen,
    EvictionOptions, Ports, audit_log_in, parse_address,
};
use pontoon_daemon::daemon::Daemon;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

use super::cluster;
use crate::cli::{self, AuditLevelName, EtcdPort, Global};
use crate::client::DaemonClient;
use crate::logging;
use crate::output::or_dash;

/// `pontoon daemon`: runs the daemon until a signal stops it.
///
/// # Errors
/// When the daemon cannot start.
pub(super) async fn run(global: &Global, options: cli::DaemonOptions) -> anyhow::Result<()> {
    let on_ready = None;
    run_with(global, options, on_ready).await
}

/// Runs the daemon until a signal stops it. `on_ready` starts when the daemon is ready; `pontoon
/// up` joins or creates its cluster then.
///
/// # Errors
/// When the daemon cannot start, or `on_ready` fails.
async fn run_with(
    global: &Global,
    options: cli::DaemonOptions,
    on_ready: Option<BoxFuture<'static, anyhow::Result<()>>>,
) -> anyhow::Result<()> {
    // `pontoon up` is mostly started by hand.
    let format = options.log_format.unwrap_or_else(|| logging::default_format(on_ready.is_some()));
    logging::start(format, !matches!(options.audit.audit_level, AuditLevelName::None));

    let config = config(global, options)?;
    let stop = CancellationToken::new();
    let mut signals = tokio::task::JoinSet::new();
    signals.spawn(stop_on_signal(stop.clone())?.boxed());
    let daemon = Daemon::start(config, stop.clone()).await.context("start the daemon")?;
    if let Some(on_ready) = on_ready
        && let Err(error) = on_ready.await
    {
        stop.cancel();
        daemon.wait_until_stopped().await.ok();
        return Err(error);
    }
    daemon.wait_until_stopped().await.context("run the daemon")
}

/// Builds the configuration from the options.
///
/// # Errors
/// When they contradict each other.
pub(super) fn config(global: &Global, options: cli::DaemonOptions) -> anyhow::Result<DaemonConfig> {
    let etcd = etcd_listen(&options.etcd)?;
    let ports = node_ports(&options);
    let client_addr = options.client_addr;
    let consul_listener = |port| (port != 0).then(|| SocketAddr::new(client_addr, port));
    let listen = options.listen_addr.filter(|address| !address.is_unspecified());
    let config = DaemonConfig {
        data_dir: global.data_dir.clone(),
        run_dir: global.run_dir.clone(),
        kubelet_dir: kubelet_dir(options.kubelet_dir, &global.data_dir)?,
        node_name: options.node_name.map_or_else(host_name, Ok)?,
        advertise: options.advertise_addr.or(listen.map(Into::into)),
        listen,
        ports,
        kube_port: options.ports.kube_port,
        vxlan_port: options.ports.vxlan_port,
        protocol: options.protocol,
        max_round_trip_ms: options.max_round_trip,
        cgroup_parent: options.cgroup_parent,
        insecure_registries: options.registries.insecure_registry,
        registry_mirrors: options.registries.registry_mirror,
        default_registry: options.registries.default_registry,
        registry_ca: options.registries.registry_ca,
        labels: options.label,
        public_address: options.public_addr,
        tunnel_port: options.tunnel_port,
        max_pods: options.max_pods,
        // -1 means that there is no limit.
        pod_pids_limit: u32::try_from(options.pod_pids_limit).ok(),
        forward_from: options.forwarding.forward_from,
        allow_metadata: options.forwarding.allow_metadata,
        allow_spoofing: options.forwarding.allow_spoofing,
        allow_vxlan_to: options.forwarding.allow_vxlan_to,
        erase_deleted_volumes: options.erase_deleted_volumes,
        apparmor: !options.no_apparmor,
        ipv6_ports: !options.no_ipv6_ports,
        docker_symlink: options.docker_symlink,
        docker_group: options.docker_group,
        build: options.build.into(),
        rebalance: !options.no_rebalance,
        shutdown_grace_period: Duration::from_secs(options.shutdown_grace_period.into()),
        etcd,
        eviction: EvictionOptions {
            transition_period: Duration::from_secs(
                options.eviction.eviction_pressure_transition_period.into(),
            ),
            for_memory: !options.eviction.no_memory_eviction,
        },
        audit: audit_options(options.audit, &global.data_dir),
        dashboard: DashboardOptions {
            port: Some(options.dashboard.ui_port).filter(|port| *port != 0),
            certificate: options.dashboard.ui_cert.zip(options.dashboard.ui_key),
        },
        consul: ConsulOptions {
            api: consul_listener(options.consul_port),
            dns: consul_listener(options.consul_dns_port),
            definitions: options.consul_config_dir,
            node_meta: NodeMeta::new(options.node_meta).map_err(anyhow::Error::msg)?,
        },
    };
    config.address_to_advertise(None).map_err(anyhow::Error::msg)?;
    Ok(config)
}

/// Only the node with the usual data directory takes the host's kubelet directory unasked.
fn kubelet_dir(option: Option<PathBuf>, data_dir: &Path) -> anyhow::Result<Option<PathBuf>> {
    let usual = (data_dir == Path::new(cli::DATA_DIR)).then(|| pontoon_plugins::KUBELET_DIR.into());
    option.or(usual).map(std::path::absolute).transpose().context("--kubelet-dir")
}

/// The options of the audit log.
fn audit_options(options: cli::AuditLogOptions, data_dir: &Path) -> AuditOptions {
    let path = match options.audit_log_path {
        None => Some(audit_log_in(data_dir)),
        Some(path) => Some(path).filter(|path| path != Path::new("-")),
    };
    let level = match options.audit_level {
        AuditLevelName::None => AuditLevel::None,
        AuditLevelName::Writes => AuditLevel::Writes,
        AuditLevelName::Metadata => AuditLevel::Metadata,
        AuditLevelName::Request => AuditLevel::Request,
    };
    let (max_size, max_backup) = (options.audit_log_maxsize, options.audit_log_maxbackup);
    let counts_keys = options.audit_keys == cli::AuditKeys::Count;
    AuditOptions { level, counts_keys, path, max_size: u64::from(max_size) << 20, max_backup }
}

/// `pontoon up`: runs the daemon, and then `init` or `join` unless this node is a member already.
///
/// # Errors
/// When the daemon cannot start, or the cluster rejects this node.
pub(super) async fn up(global: &Global, options: cli::UpOptions) -> anyhow::Result<()> {
    let client = DaemonClient::new(&global.run_dir);
    let join = cluster::join_options(&options)?;
    let output = global.output;
    let (cluster_cidr, service_cidr) = (options.cluster_cidr, options.service_cidr);
    let join_or_init = async move {
        match join {
            // The daemon checks whether this node is in that cluster.
            Some(join) => cluster::join(&client, output, &join).await,
            None => {
                let status = client.get_as::<Status>("/pontoon/v1/status").await?.known;
                if status.cluster.is_some() {
                    check_pod_range(cluster_cidr.as_deref(), status.cluster_cidr.as_deref())?;
                    return check_range(
                        "--service-cidr",
                        service_cidr.as_deref(),
                        status.service_cidr.as_deref(),
                    );
                }
                let init = cli::InitOptions {
                    advertise_addr: None,
                    cluster_cidr,
                    service_cidr,
                    force_new_cluster: false,
                    confirm: pontoon_client::cli::Confirm::default(),
                };
                cluster::init(&client, output, &init).await
            }
        }
    };
    run_with(global, options.daemon, Some(Box::pin(join_or_init))).await
}

/// [`check_range`] for the range of pods, which may have been widened since a script or a unit
/// was written.
///
/// # Errors
/// When the cluster's range does not contain the requested one.
pub(super) fn check_pod_range(requested: Option<&str>, actual: Option<&str>) -> anyhow::Result<()> {
    let [wanted, present] =
        [requested, actual].map(|range| pontoon_config::parse_network(range?).ok());
    match wanted.zip(present) {
        Some((wanted, present)) if present.contains(&wanted) => Ok(()),
        Some((wanted, present)) if wanted.contains(&present) => bail!(
            "--cluster-cidr {wanted}: the cluster already uses {present} for pod addresses; omit \
             --cluster-cidr. To widen the range permanently, run `pontoon settings set \
             cluster-cidr={wanted}`. This cannot be undone"
        ),
        _ => check_range("--cluster-cidr", requested, actual),
    }
}

/// Checks that the requested range is that of the cluster, since it cannot be changed later.
///
/// # Errors
/// When they differ.
pub(super) fn check_range(
    option: &str,
    requested: Option<&str>,
    actual: Option<&str>,
) -> anyhow::Result<()> {
    match requested {
        Some(requested) if actual != Some(requested) => bail!(
            "{option} {requested}: the cluster already uses {}, which cannot be changed; omit \
             {option}",
            or_dash(actual)
        ),
        _ => Ok(()),
    }
}

/// The ports of this node.
fn node_ports(options: &cli::DaemonOptions) -> Ports {
    let ports = &options.ports;
    Ports { manager: ports.manager_port, gossip: ports.gossip_port, node_api: ports.node_api_port }
}

/// The listener of etcd's API, if it is enabled.
///
/// # Errors
/// When its options are invalid.
fn etcd_listen(port: &EtcdPort) -> anyhow::Result<Option<EtcdListen>> {
    let Some(text) = &port.etcd_listen else { return Ok(None) };
    let Some(address) = parse_address(text, ETCD_PORT) else {
        bail!(
            "--etcd-listen {text:?} is not a listen address, such as 192.0.2.1:2379 or 127.0.0.1"
        );
    };
    let listen = EtcdListen::new(address, port.etcd_insecure).map_err(anyhow::Error::msg)?;
    Ok(Some(EtcdListen { lease_reads: port.etcd_lease_reads, ..listen }))
}

/// The default node name: the host name up to its first dot, in lower case.
///
/// # Errors
/// When the machine has no host name.
pub(super) fn host_name() -> anyhow::Result<String> {
    let name = rustix::system::uname().nodename().to_string_lossy().to_ascii_lowercase();
    let label = name.split('.').next().unwrap_or_default().to_owned();
    if label.is_empty() {
        bail!("this machine has no host name; set --node-name");
    }
    Ok(label)
}

/// Cancels the token at SIGTERM or SIGINT.
fn stop_on_signal(stop: CancellationToken) -> anyhow::Result<impl Future<Output = ()>> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
            () = stop.cancelled() => {}
        }
        stop.cancel();
    })
}
