//! `pontoon backup restore`: has the daemon make this server a manager, and then follows the work
//! of the cluster's leader.

use std::net::IpAddr;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail, ensure};
use http::Method;
use pontoon_admin_types::cluster::membership::{JoinToken, JoinTokenParameters};
use pontoon_admin_types::cluster::nodes::Role;
use pontoon_admin_types::data::restores::ClusterRestore;
use pontoon_backup::restore_cluster::{
    ChosenBackup, NewManager, PROGRESS_KEY, RestorePlan, RestoreProgress, RestoreRequest,
};
use pontoon_client::cli::{BackupRestore, Confirm, Decision, Question};
use pontoon_client::command::backup::access::{GivenAccess, variable};
use pontoon_config::{images_in, membership_in};
use pontoon_daemon::dialects;
use pontoon_http::full;
use pontoon_image::ImageStore;
use pontoon_join::host;
use pontoon_model::names::{NAMESPACE_SYSTEM, RESTORE_STATUS_NAME};
use pontoon_restic::{Credentials, Repository, Secret};
use pontoon_volumes::ReportStep;
use pontoon_volumes::restore::choice::short_id;
use serde_json::{Value, json};

use super::install::{EnvironmentFile, Layout, service};
use super::store::former_state_note;
use crate::cli::Global;
use crate::client::{DaemonClient, error_for_status, follow_progress, is_not_found, request};
use crate::output::{self, note};

/// How often the progress is read, and for how long the daemon may be away.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const ABSENCE_MAX: Duration = Duration::from_secs(120);

/// Exits with 1 if something is not back.
///
/// # Errors
/// When the backup cannot be read, or this server may not be changed.
pub(super) async fn run(
    global: &Global,
    client: &DaemonClient,
    options: &BackupRestore,
) -> anyhow::Result<ExitCode> {
    let wanted = request_of(options)?;
    if (options.replace || options.confirm.dry_run)
        && confirm(global, client, options, &wanted).await?.is_dry_run()
    {
        return Ok(ExitCode::SUCCESS);
    }
    if !client.is_up().await && !start_service(global)? {
        return without_daemon(global, options, wanted).await;
    }
    ensure!(
        options.node_name.is_none(),
        "can't use --node-name while the daemon is running, because the daemon already has a name"
    );

    let sent = request(Method::POST, "/pontoon/v1/restore", full(json!(wanted).to_string()))?;
    let response = error_for_status(client.send(sent).await?).await?;
    let mut result = follow_progress(response).await?["result"].take();
    ensure!(
        !result.is_null(),
        "the daemon stopped before the restore finished; run this command again"
    );

    let ClusterRestore::<RestorePlan> { mut plan, already, .. } =
        serde_json::from_value(result.clone())?;
    // The plan is internal, so `--output json` leaves it out.
    result["plan"] = Value::Null;
    let backup = format!("the backup {} of {:.0}", short_id(&plan.snapshot), plan.time);
    if already {
        let message = format!("This cluster was restored from {backup}; nothing is left to do.");
        return output::print_result(global.output, &result, &message).map(|()| ExitCode::SUCCESS);
    }
    note(&format!("restored the cluster state from {backup}"));
    if plan.accepts_loss {
        let left_out = plan.left_out();
        plan.notes.extend(left_out);
    }
    plan.notes.iter().for_each(|line| note(line));

    let mut progress = follow(client, &plan).await?;
    progress.problems.extend(plan.problems());
    let message = summary(&plan, &progress) + &former_state_note(&result);
    result["backup"] = json!({"id": plan.snapshot, "time": plan.time});
    result["complete"] = json!(progress.is_complete());
    result["volumes"] = json!(progress.volumes);
    result["containers"] = json!(progress.containers.len());
    result["notes"] = json!([plan.notes, progress.notes.clone()].concat());
    result["lost"] = json!(plan.lost);
    result["missingImages"] = json!(plan.missing_images);
    result["problems"] = json!(progress.problems);
    result.as_object_mut().and_then(|fields| fields.remove("plan"));

    output::print_result(global.output, &result, &message)?;
    Ok(if progress.is_complete() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Opens the target and chooses the backup, without starting the daemon or downloading anything.
async fn confirm(
    global: &Global,
    client: &DaemonClient,
    options: &BackupRestore,
    wanted: &RestoreRequest,
) -> anyhow::Result<Decision> {
    let is_member = membership_in(&global.data_dir).exists();
    let may_resume = is_member && client.get(&status_path()).await.is_ok();
    ensure!(
        !is_member || may_resume || options.replace,
        "this server is already in a cluster; to restore here anyway, add --replace"
    );

    // Only somebody who can still decide needs to know the backup beforehand.
    let backup = match options.confirm.dry_run || (Confirm::can_ask() && !options.confirm.yes) {
        true => ChosenBackup::open(wanted.clone(), &drop::<String>).await?.describe()?,
        false => wanted.repository.target.to_string(),
    };
    let consequence = match (is_member, options.replace) {
        (_, true) => " It stops any pods here, and moves any existing cluster state aside.",
        (false, false) => "",
        (true, false) => " Without --replace, it only continues this server's earlier restore.",
    };
    let effect = format!("This restores the cluster on this server from {backup}.{consequence}");
    options.confirm.ask(global.output, &Question::undoable(effect))
}

fn status_path() -> String {
    format!("/api/v1/namespaces/{NAMESPACE_SYSTEM}/configmaps/{RESTORE_STATUS_NAME}")
}

fn request_of(options: &BackupRestore) -> anyhow::Result<RestoreRequest> {
    let GivenAccess { password, credentials, region, ca_certificate } =
        GivenAccess::read(&options.access, variable)?;
    let Some(password) = password else {
        bail!("the backup password is required; use --password-file or set $RESTIC_PASSWORD");
    };

    let credentials = credentials.map(|keys| Credentials {
        access_key_id: keys.access_key_id,
        secret_access_key: keys.secret_access_key.into(),
        session_token: keys.session_token.map(Into::into),
    });
    let plain = Repository::new(options.target.parse()?, Secret::from(password));
    Ok(RestoreRequest {
        repository: Repository { credentials, region, ca_certificate, ..plain },
        cluster: options.cluster.clone(),
        moment: options.time.resolve()?,
        advertise_addr: options.advertise_addr,
        nodes: options.wait_for_nodes.into(),
        allow_empty: options.allow_empty,
        all_local: options.all_local,
        rehearsal: options.rehearsal,
        allow: options.rehearsal.then(|| options.allow.clone()),
        replace: options.replace,
    })
}

/// Starts the installed service, if that is the daemon which the user means. Returns whether it is.
fn start_service(global: &Global) -> anyhow::Result<bool> {
    let installed = Layout::installed(Path::new("/"))?.zip(service::running());
    let Some((layout, service)) = installed else { return Ok(false) };
    let settings = EnvironmentFile::read(&layout)?;
    if settings.run_dir() != global.run_dir {
        return Ok(false);
    }

    note("starting the service");
    service.restart(&global.run_dir).map(|()| true)
}

/// Writes the manager's files. Its daemon does the rest when it starts.
async fn without_daemon(
    global: &Global,
    options: &BackupRestore,
    wanted: RestoreRequest,
) -> anyhow::Result<ExitCode> {
    let dir = &global.data_dir;
    let node = options.node_name.clone().map_or_else(super::daemon::host_name, Ok)?;
    let address = match options.advertise_addr {
        Some(address) => address,
        None => default_address().await?,
    };
    let _lock = NewManager::lock(dir, options.replace).context(
        "the daemon isn't running; to resume an interrupted restore, start the daemon and run this command again",
    )?;
    let images = ImageStore::open(images_in(dir))?;

    note(&format!("the daemon isn't running; restoring to the data directory {}", dir.display()));
    let spinner = output::spinner("");
    let report: Arc<ReportStep> = Arc::new(move |step: String| spinner.set_message(step));
    let download = ChosenBackup::open(wanted, &*report).await?.download(dir, &report).await?;
    let is_translated = false;
    let manager = download.prepare(&node, address, is_translated, dialects::keys_of_node).await?;
    let is_pinned = options.advertise_addr.is_some();
    let (_, result) = manager.install(dir, &images, is_pinned, &*report).await?;
    drop(report);

    let message = format!(
        "{dir} has the cluster's state and images. Start the daemon:\n\n    \
         pontoon daemon --node-name {node} --data-dir {dir}\n\n\
         The daemon will restore your volumes and containers. Run this command again to watch its progress.{}",
        former_state_note(&result),
        dir = dir.display(),
    );
    output::print_result(global.output, &result, &message)?;

    let ClusterRestore::<RestorePlan> { plan, .. } = serde_json::from_value(result)?;
    let problems = plan.problems();
    problems.iter().for_each(|line| note(line));
    Ok(if problems.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

async fn default_address() -> anyhow::Result<IpAddr> {
    let found = host::host_network()?.default_address().await?;
    let advice =
        "could not find an address that other servers can reach; set one with --advertise-addr";
    Ok(IpAddr::V4(found.ok_or_else(|| anyhow!(advice))?.address.addr()))
}

/// Shows the leader's progress, until it has done all that it can.
async fn follow(client: &DaemonClient, plan: &RestorePlan) -> anyhow::Result<RestoreProgress> {
    let path = status_path();
    let spinner = output::spinner("waiting for the manager");
    let (mut answered, mut shown, mut must_invite) = (Instant::now(), 0, plan.nodes > 1);
    loop {
        let status = match client.get(&path).await {
            Ok(status) => status,
            Err(error) if is_not_found(&error) || answered.elapsed() > ABSENCE_MAX => {
                return Err(error.context(
                    "get the restore's progress; check `pontoon status`, then run this \
                         command again",
                ));
            }
            Err(_) => {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            }
        };
        answered = Instant::now();

        if must_invite && let Ok(invitation) = invitation(client, plan.nodes).await {
            spinner.note(&invitation);
            must_invite = false;
        }
        let progress = status["data"][PROGRESS_KEY].as_str().unwrap_or("{}");
        let progress: RestoreProgress = serde_json::from_str(progress)?;
        progress.notes.iter().skip(shown).for_each(|line| spinner.note(line));
        shown = shown.max(progress.notes.len());

        if progress.attempt >= plan.attempt && progress.is_settled {
            return Ok(progress);
        }
        spinner.set_message(progress.step);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Says how further servers join.
async fn invitation(client: &DaemonClient, nodes: u32) -> anyhow::Result<String> {
    let body = JoinTokenParameters { role: Role::Worker, rotate: false, ttl: None };
    let JoinToken { token, address, .. } =
        client.post_as("/pontoon/v1/join-token", &body).await?.known;
    Ok(format!(
        "\nThe volumes are restored once {nodes} nodes are ready. On each additional server, run\n\n    \
         pontoon install --join {token}@{address}\n\n\
         or, if the daemon is already running,\n\n    pontoon join --token {token} {address}\n\n\
         For a manager, use the token that `pontoon join-token manager` prints.\n"
    ))
}

fn summary(plan: &RestorePlan, progress: &RestoreProgress) -> String {
    let count = |number: usize, noun: &str| {
        format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
    };
    let volumes = count(progress.volumes as usize, "volume");
    let containers = count(progress.containers.len(), "container");
    if !progress.is_complete() {
        return format!(
            "The cluster is running with {volumes} and {containers}, but the restore is \
             incomplete:\n\n  {}\n\nRun this command again after you fix these problems.",
            progress.problems.join("\n  ")
        );
    }

    let backups = match plan.rehearsal {
        true => {
            "This is a disaster recovery drill, so backups are off.\nRun `pontoon backup rehearsal status` to see what else is blocked."
        }
        false => "Point your domains at the new servers.",
    };
    format!(
        "The cluster is back, with {volumes} and {containers}. {backups}\nRun `pontoon status` \
         to check that all your apps have started."
    )
}
