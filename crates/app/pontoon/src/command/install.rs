//! `pontoon install`: installs this executable as a systemd or OpenRC service, with manual page and
//! shell completion.

mod checks;
mod consul_exposure;
mod disk;
mod files;
mod init_script;
mod manual;
mod remove;
pub(super) mod service;
mod settings;
mod units;
mod upgrade_checks;

use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use clap::CommandFactory;
use pontoon_admin_types::cluster::membership::{InitParameters, NewCluster};
use pontoon_admin_types::cluster::status::Status;
use pontoon_daemon::daemon::set_umask;
use pontoon_machine::MACHINE_VARIABLE;
use serde_json::json;

use super::cluster;
use super::daemon::{check_pod_range, check_range};
use crate::cli::{self, Cli, Global, OutputFormat};
use crate::client::DaemonClient;
use crate::output::{self, note, or_dash};
use checks::Checks;
pub(super) use checks::{installed_config, installed_directories};
pub(super) use disk::{copy_binary, replace as replace_file};
pub(super) use files::Layout;
use files::OWN_BINARY;
pub(super) use remove::uninstall;
pub(super) use settings::EnvironmentFile;
pub(crate) use settings::removed_flags::drop_removed_flags;

const NO_SERVICE_MANAGER: &str = "this server does not run systemd or OpenRC. Run `pontoon install \
     --no-start` to install only the files. Then configure your init system to run `pontoon up` at \
     boot, with the same options";

/// Writes the files, starts the service, and creates or joins a cluster. Running it again updates
/// the installation.
///
/// # Errors
/// When a file cannot be written, the service does not start, or the cluster rejects this node.
pub(super) async fn run(global: &Global, options: cli::Install) -> anyhow::Result<()> {
    set_umask();
    let starts_service = !options.no_start && options.root.is_none();
    if options.root.is_none() {
        require_root()?;
    }
    if options.root.is_none()
        && let Err(why) = pontoon_container::host::check_kernel()
    {
        // The server may be about to boot a newer one.
        match starts_service {
            true => bail!(why),
            false => note(&format!("warning: {why}")),
        }
    }
    let service =
        starts_service.then(|| service::running().context(NO_SERVICE_MANAGER)).transpose()?;
    let join = cluster::join_options(&options.up)?;
    let root = options.root.clone().unwrap_or_else(|| "/".into());
    let existing = Layout::installed(&root)?;
    let layout = choose_layout(existing.as_ref(), &options)?;
    let earlier = EnvironmentFile::read(&layout)?;
    let settings = new_settings(global, &options, &layout, &earlier).await?;
    // On a first installation, every option is on the command line.
    let earlier = Some(earlier.saved_options()).filter(|it| existing.is_some() || !it.is_empty());
    if starts_service {
        reject_custom_init_script(&layout)?;
    }
    let install_lock = starts_service.then(|| layout.lock()).transpose()?;
    if layout.is_packaged() && options.root.is_none() {
        settings.write(&layout)?;
        layout.write_init_script()?;
    } else {
        // `upgrade` calls this with `--no-start`, and has already kept the current binary.
        if starts_service
            && layout.keep_for_rollback(&layout.current_binary()?, Path::new(OWN_BINARY))?
        {
            note("The previous version is kept; `pontoon upgrade --rollback` returns to it.");
        }
        files::write_all(&layout, &settings)?;
        // The prefix has changed.
        if let Some(existing) = existing.filter(|existing| *existing != layout) {
            existing.remove_except_for(&layout)?;
        }
    }
    if let Some(earlier) = &earlier {
        settings.saved_options().print_difference(earlier);
    }
    let Some(service) = service else {
        let message = format!("{} is installed; nothing was started", layout.binary().display());
        let result = json!({ "program": layout.binary(), "started": false });
        return output::print_result(global.output, &result, &message);
    };
    let checks = Checks::begin(&settings, options.firewall, join.as_ref()).await?;
    service.enable()?;
    service.restart(&settings.run_dir())?;
    drop(install_lock);
    let client = DaemonClient::new(&settings.run_dir());
    if options.no_cluster {
        let status = client.get_as::<Status>("/pontoon/v1/status").await?;
        let message = match status.known.cluster.is_some() {
            true => "Pontoon runs as a service; this node is in a cluster already.",
            false => {
                "Pontoon runs as a service. Run `pontoon init` to create a cluster, or `pontoon join` to join one."
            }
        };
        return checks
            .finish(output::print_result(global.output, status.document(), message))
            .await;
    }
    let has_address = remove::config(&settings)?.advertise.is_some();
    let joined = join_or_create_cluster(&client, global.output, join, options.up, has_address);
    checks.finish(joined.await).await
}

/// The saved options with those of this command. Fails before anything is written if this server
/// can't run with them.
async fn new_settings(
    global: &Global,
    options: &cli::Install,
    layout: &Layout,
    earlier: &EnvironmentFile,
) -> anyhow::Result<EnvironmentFile> {
    let mut settings = settings::update(layout, global, &Cli::command().get_matches())?;
    if options.root.is_some() {
        return Ok(settings);
    }

    upgrade_checks::run(earlier).await?;
    if settings.saved_options() != earlier.saved_options() {
        remove::config(&settings).with_context(|| {
            format!("nothing was changed; check your options and those in {}", units::SETTINGS)
        })?;
    }
    consul_exposure::check(earlier.consul_api(), settings.consul_api()).await?;
    settings.finish_migration().await;
    Ok(settings)
}

/// A script that the user wrote would ignore the options of this command.
fn reject_custom_init_script(layout: &Layout) -> anyhow::Result<()> {
    let Some(script) = layout.custom_init_script()? else { return Ok(()) };
    bail!(
        "{} was not written by `pontoon install`, so its options can't be migrated. Run \
         `rc-service pontoon stop`, remove the script, and run `pontoon install` with the same \
         daemon options. Your pods keep running",
        script.display()
    )
}

/// Chooses the location: the given prefix, or that of the existing installation.
fn choose_layout(existing: Option<&Layout>, options: &cli::Install) -> anyhow::Result<Layout> {
    let root = options.root.as_deref();
    match (existing, &options.prefix) {
        (Some(existing), Some(prefix))
            if existing.is_packaged() && root.is_none() && prefix != existing.prefix() =>
        {
            bail!(
                "Pontoon was installed from a package, in /usr: omit --prefix, or remove the package first"
            )
        }
        (Some(existing), None) => Ok(existing.clone()),
        (_, prefix) => {
            let prefix = prefix.as_deref().unwrap_or(Path::new(files::DEFAULT_PREFIX));
            // Units need absolute paths.
            Ok(Layout::new(root.unwrap_or(Path::new("/")), &std::path::absolute(prefix)?))
        }
    }
}

/// Checks that this is root on a server, and not in a local machine.
///
/// # Errors
/// Otherwise, with advice.
pub(super) fn require_root() -> anyhow::Result<()> {
    if let Ok(machine) = std::env::var(MACHINE_VARIABLE) {
        bail!(
            "{machine} is a local machine and shares /etc and systemd with its host: run this on the host or on a server"
        );
    }
    if rustix::process::geteuid().is_root() {
        return Ok(());
    }
    bail!("only root may change the system's services: run this with sudo")
}

/// Joins or creates a cluster, unless this node is a member already. Prints the next steps.
async fn join_or_create_cluster(
    client: &DaemonClient,
    output: OutputFormat,
    join: Option<cli::JoinOptions>,
    options: cli::UpOptions,
    has_chosen_address: bool,
) -> anyhow::Result<()> {
    if let Some(join) = join {
        return cluster::join(client, output, &join).await;
    }
    let status = client.get_as::<Status>("/pontoon/v1/status").await?;
    let (cluster_cidr, service_cidr) = (options.cluster_cidr, options.service_cidr);
    if status.known.cluster.is_some() {
        check_pod_range(cluster_cidr.as_deref(), status.known.cluster_cidr.as_deref())?;
        check_range(
            "--service-cidr",
            service_cidr.as_deref(),
            status.known.service_cidr.as_deref(),
        )?;
        let node = or_dash(status.known.node.as_ref());
        let role = or_dash(status.known.role.as_ref());
        let message =
            format!("Pontoon runs as a service; this node ({node}) is a {role} of its cluster.");
        return output::print_result(output, status.document(), &message);
    }
    let body = InitParameters { advertise_addr: None, cluster_cidr, service_cidr };
    let cluster = client.post_as::<NewCluster>("/pontoon/v1/init", &body).await?;
    output::print_result(output, cluster.document(), &next_steps(&cluster.known))?;
    if !has_chosen_address {
        cluster::note_other_addresses(&cluster.known).await;
    }
    Ok(())
}

/// The message after the creation of a cluster.
fn next_steps(cluster: &NewCluster) -> String {
    let NewCluster { node, worker_token: token, address, .. } = cluster;
    format!(
        "Pontoon runs as a service; this node ({node}) is the first manager of a new \
         cluster.\n\nNext:\n    pontoon deploy --image nginx --name blog --port 80     an \
         application to try\n    pontoon kubeconfig --file ~/.kube/config               for \
         kubectl\n\nTo add another server as a worker, copy this binary there and run as \
         root\n\n    ./pontoon install --join {token}@{address}\n\nTo add the server as a \
         manager, use the token that `pontoon join-token manager` prints."
    )
}

/// Resolves an absolute path in another root directory.
fn below(root: &Path, path: &Path) -> PathBuf {
    root.join(path.strip_prefix("/").unwrap_or(path))
}

#[cfg(test)]
mod tests;
