//! The diagnosis of backups and copies, for `pontoon status` and `pontoon backup status`. It is
//! read from the view and from the nodes that answer, so it needs neither the target nor a quorum.

use std::collections::BTreeSet;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use pontoon_admin_types::data::backup_status::{
    BackupStatus, BackupSummary, PathStatus, VisibleSettings, VolumeStatus,
};
use pontoon_admin_types::data::variant_name;
use pontoon_backup_types::{BackupSettings, FailureKind, JOB_CLUSTER, JOB_NODE_PREFIX};
use pontoon_cache::Cache;
use pontoon_cluster::rpc::RpcError;
use pontoon_controllers::volumes::binds::pods_saving;
use pontoon_controllers::volumes::pods_using_claim;
use pontoon_data_wire::backup::mounts::PATHS_MAX;
use pontoon_diagnosis::backup::{Protection, Survey, VolumeBackups, dump_offers, unprotected};
use pontoon_diagnosis::cause::{BackupCause, Saved};
use pontoon_diagnosis::words::clause;
use pontoon_diagnosis::{Clock, Finding};
use pontoon_model::binds::SavedBind;
use pontoon_model::docker_volumes::VolumeUse;
use pontoon_model::mounted_paths::{CONTAINER_PREFIX, user_of};
use pontoon_model::pod_state::PodExt;
use pontoon_model::rehearsal::Rehearsal;
use pontoon_model::volumes::{only_node, volume_name};

use super::archive::status::recorded_windows;
use super::coordinator::BackupCoordinator;
use super::paths::{self, Reports, WritablePath};

/// What `pontoon status` says about backups, besides their problems.
pub fn summarize(cache: &Cache) -> BackupSummary {
    let now = Timestamp::now();
    let survey = Survey::of(cache, &Clock::new(now.as_second()));
    overview(cache, &survey, &paths::list_recorded(cache), now)
}

/// The status for the user of some namespaces: the schedule and their volumes, and nothing of the
/// target, the cluster's state or the nodes' paths.
pub fn partial_status(
    cache: &Cache,
    namespaces: &BTreeSet<String>,
    node: Option<&str>,
) -> BackupStatus {
    let now = Timestamp::now();
    let mut survey = Survey::of(cache, &Clock::new(now.as_second()));
    survey.volumes.retain(|volume| namespaces.contains(&volume.namespace));
    survey.jobs.clear();
    survey.findings.clear();

    let volumes = survey.volumes.iter().filter_map(|volume| describe(cache, volume));
    let volumes = volumes.filter(|volume| node.is_none() || volume.node.as_deref() == node);
    let mut databases = recorded_windows(cache);
    databases.retain(|database| namespaces.contains(&database.namespace));
    let mut status = BackupStatus {
        summary: BackupSummary {
            partial: true,
            target: None,
            ..overview(cache, &survey, &[], now)
        },
        volumes: volumes.collect(),
        databases,
        problems: problems(&survey),
        ..BackupStatus::default()
    };
    if let Some(settings) = &survey.settings {
        let BackupSettings { every_seconds, keep, .. } = *settings;
        status.settings = Some(VisibleSettings::Schedule { every_seconds, keep }).into();
        status.round = Some(settings.round(now)).into();
    }
    status
}

impl BackupCoordinator {
    /// The settings, how each job has fared, and the writable paths that no job saves. With a node,
    /// the lists have only its data. The databases and problems are those of the whole cluster.
    ///
    /// # Errors
    /// When the cluster knows no such node.
    pub async fn status(&self, node: Option<&str>) -> Result<BackupStatus, RpcError> {
        let (reports, databases) = tokio::join!(self.ask_for_paths(node), self.recovery_windows());
        let (cache, now) = (self.volumes.view.read(), Timestamp::now());
        let mut survey = Survey::of(&cache, &Clock::new(now.as_second()));
        let is_wanted = |name: &str| node.is_none_or(|node| node == name);

        let mut volumes =
            Vec::from_iter(survey.volumes.iter().filter_map(|volume| describe(&cache, volume)));
        volumes.retain(|volume| is_wanted(volume.node.as_deref().unwrap_or_default()));
        if let Some(node) = node.filter(|node| cache.node(node).is_none() && volumes.is_empty()) {
            let message = format!("node {node:.253} not found; see `pontoon node ls`");
            return Err(RpcError::not_found(message));
        }
        let mut writable = paths::list(&cache, &reports);
        writable.retain(|path| is_wanted(&path.node));
        survey.jobs.retain(|job, _| job.strip_prefix(JOB_NODE_PREFIX).is_none_or(is_wanted));
        let nodes = cache.list::<Node>(None).flat_map(|node| &node.metadata.name);
        let gaps = nodes.filter(|node| is_wanted(node)).filter_map(|node| gap(node, &reports));

        let settings = survey.settings.as_ref();
        Ok(BackupStatus {
            summary: overview(&cache, &survey, &writable, now),
            settings: settings.cloned().map(VisibleSettings::All).into(),
            round: settings.map(|settings| settings.round(now)).into(),
            volumes,
            databases,
            problems: problems(&survey),
            jobs: Some(survey.jobs),
            gaps: Some(gaps.collect()),
            advice: paths::advice(&writable).into(),
            paths: Some(writable.into_iter().map(describe_path).collect()),
            offers: Some(dump_offers(&cache)),
            exposure: Some(settings.map(BackupSettings::exposure).unwrap_or_default()),
        })
    }
}

fn describe_path(path: WritablePath) -> PathStatus {
    PathStatus {
        node: path.node,
        kind: variant_name(path.kind),
        path: path.path,
        targets: Vec::from_iter(path.targets),
        users: Vec::from_iter(path.users),
        state: variant_name(path.state),
        mistake: path.mistake,
    }
}

fn describe(cache: &Cache, volume: &VolumeBackups) -> Option<VolumeStatus> {
    let claim = cache.get::<PersistentVolumeClaim>(Some(&volume.namespace), &volume.claim)?;
    let persistent = cache.get::<PersistentVolume>(None, volume_name(claim)?)?;
    let mut pods = pods_using_claim(cache, &volume.namespace, &volume.claim);
    pods.extend(pods_saving(cache, persistent));
    pods.retain(|pod| !pod.is_finished());

    let containers = VolumeUse::of(persistent).containers.into_iter();
    let containers = containers.map(|name| format!("{CONTAINER_PREFIX}{name}"));
    let users: BTreeSet<String> = pods.iter().map(|pod| user_of(pod)).chain(containers).collect();
    // Such a volume need not name its node.
    let is_host_path = persistent.spec.as_ref().is_some_and(|spec| spec.host_path.is_some());
    let of_pod = pods.iter().find_map(|pod| pod.node_name()).filter(|_| is_host_path);

    let sentences = volume.findings.iter().map(|finding| finding.cause.sentence());
    Some(VolumeStatus {
        namespace: volume.namespace.clone(),
        claim: volume.claim.clone(),
        docker_name: volume.docker_name.clone(),
        kind: if SavedBind::of(persistent).is_some() { "bind" } else { "volume" }.to_owned(),
        node: only_node(persistent).or(of_pod).map(str::to_owned),
        users: Vec::from_iter(users),
        protection: variant_name(volume.protection),
        record: volume.record.clone(),
        restore: volume.restore.clone().into(),
        has_problem: volume.findings.iter().any(|finding| finding.is_problem),
        findings: sentences.collect(),
    })
}

/// Why the list of a node's paths may be incomplete.
fn gap(node: &str, reports: &Reports) -> Option<String> {
    match reports.get(node).map(Vec::len) {
        Some(..PATHS_MAX) => None,
        Some(_) => Some(format!("Only {PATHS_MAX} of the paths on node {node} are listed.")),
        None => Some(format!(
            "The list of paths on node {node} may be incomplete. The node is not responding."
        )),
    }
}

fn overview(
    cache: &Cache,
    survey: &Survey,
    writable: &[WritablePath],
    now: Timestamp,
) -> BackupSummary {
    let active = survey.settings.as_ref().filter(|settings| !settings.is_off);
    let count = survey.unprotected().count();
    let sentence = |finding: Finding| finding.cause.sentence();
    let is_unsaved = |it: &&VolumeBackups| {
        it.protection == Protection::Backups
            && (it.record.succeeded.is_none() || it.record.failure.is_some())
    };
    BackupSummary {
        enabled: active.is_some(),
        is_rehearsal: Rehearsal::of(cache.setting_annotations()).is_some(),
        partial: false,
        target: survey.settings.as_ref().map(|settings| settings.target.clone()),
        last: survey.jobs.get(JOB_CLUSTER).and_then(|record| record.succeeded),
        next: active.map(|settings| settings.next_round(now)),
        unsaved: survey.volumes.iter().filter(is_unsaved).count(),
        unsaved_paths: paths::unsaved(writable).count(),
        unprotected: count,
        note: unprotected(count).map(sentence),
    }
}

/// The problems as clauses. Backups that fail for one reason are one problem.
fn problems(survey: &Survey) -> Vec<String> {
    let mut groups: Vec<(BackupCause, String, usize)> = Vec::new();
    for (volume, cause) in survey.problems() {
        let common = common_cause(cause);
        if let Some((.., count)) = groups.iter_mut().find(|(other, ..)| *other == common) {
            *count += 1;
            continue;
        }

        let name = volume.map(|it| {
            it.docker_name.clone().unwrap_or_else(|| format!("{}/{}", it.namespace, it.claim))
        });
        let prefix = name.map(|name| format!("{name}: ")).unwrap_or_default();
        groups.push((common, prefix + &clause(&cause.sentence()), 0));
    }

    let line = |(_, text, others): (BackupCause, String, usize)| match others {
        0 => text,
        _ => format!("{text} (and {others} more like it)"),
    };
    groups.into_iter().map(line).collect()
}

/// A cause without what differs between the backups that it affects.
fn common_cause(cause: &BackupCause) -> BackupCause {
    let saved = Saved::Volume;
    match cause.clone() {
        BackupCause::Failed { kind: kind @ FailureKind::Target, .. } => {
            BackupCause::Failed { saved, kind, message: String::new() }
        }
        BackupCause::Failed { kind, message, .. } => BackupCause::Failed { saved, kind, message },
        BackupCause::Overdue { .. } => BackupCause::Overdue { saved, newest: None },
        other => other,
    }
}
