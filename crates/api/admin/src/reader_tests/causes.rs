//! An example of every cause.

use std::any::type_name;
use std::collections::HashSet;
use std::mem::discriminant;
use std::sync::Arc;

use jiff::Timestamp;
use pontoon_backup_types::FailureKind;
use pontoon_diagnosis::cause::{
    AppCause, BackupCause, Cause, ChannelCause, ClaimCause, ConditionKind, ContainerCause,
    CustomCause, Exit, ExitKind, HostCause, Misfit, NodeCause, PodCause, Saved, ServiceCause,
};
use pontoon_diagnosis::expiry::{Credential, ExpiryCause};
use pontoon_model::ingress_problem::ProblemKind;
use pontoon_model::waiting_reason::WaitingReason;
use strum::EnumCount;

pub(super) fn all() -> impl Iterator<Item = Cause> {
    // These are details of the dashboard, and never a problem by themselves.
    let mut all = vec![
        Cause::Fit(Misfit::Cordoned),
        Cause::Custom(CustomCause::NoStatus),
        Cause::NetworkInUse,
        Cause::KindInUse,
        Cause::Member(text(), Box::new(Cause::KindInUse)),
    ];

    let of_containers = of_containers().map(|cause| PodCause::Container(text(), cause));
    for cause in of_pods().chain(of_containers) {
        all.extend([Cause::Pod(cause.clone()), Cause::Task(cause)]);
    }
    all.extend(of_apps().map(Cause::App));
    all.extend(of_nodes().map(Cause::Node));
    all.extend(of_services().map(Cause::Service));
    all.extend(of_claims().map(Cause::Claim));
    all.extend(of_backups().map(Cause::Backup));
    all.extend(of_hosts().map(Cause::Host));
    all.extend(of_channels().map(|cause| Cause::Channel(text(), cause)));
    complete(all)
}

/// Fails unless each variant has an example.
fn complete<T: EnumCount>(examples: Vec<T>) -> impl Iterator<Item = T> {
    let variants: HashSet<_> = examples.iter().map(discriminant).collect();
    assert_eq!(variants.len(), T::COUNT, "add an example of the new {}", type_name::<T>());
    examples.into_iter()
}

fn text() -> String {
    "some text".to_owned()
}

fn of_pods() -> impl Iterator<Item = PodCause> {
    complete(vec![
        PodCause::Evicted(text()),
        PodCause::Failed(text()),
        PodCause::NodeLost { node: text(), message: text() },
        PodCause::Stopping,
        PodCause::AwaitsFinalizer { finalizer: text() },
        PodCause::StopUnconfirmed,
        PodCause::AwaitsScheduler,
        PodCause::Gated(text()),
        PodCause::Preempting { node: text(), message: text() },
        PodCause::Unschedulable { message: text(), cpu_millis: None, memory_bytes: None },
        PodCause::MountFailed(text()),
        PodCause::SandboxFailed(text()),
        PodCause::AwaitsInitContainer { container: text() },
        PodCause::AwaitsReadinessGate { gate: text() },
        PodCause::Starting { node: text() },
        PodCause::Container(text(), ContainerCause::NotReady(None)),
    ])
}

fn of_containers() -> impl Iterator<Item = ContainerCause> {
    complete(vec![
        ContainerCause::NoImage {
            image: text(),
            reason: WaitingReason::ErrImagePull,
            message: text(),
        },
        ContainerCause::CannotStart { reason: WaitingReason::ErrImagePull, message: text() },
        ContainerCause::Exited {
            exit: Exit { kind: ExitKind::Plain, code: 1, message: text() },
            times: 1,
            is_backing_off: false,
        },
        ContainerCause::LivenessFailed(text()),
        ContainerCause::NotReady(None),
    ])
}

fn of_apps() -> impl Iterator<Item = AppCause> {
    complete(vec![
        AppCause::Short { ready: 1, desired: 1, is_of_swarm: false },
        AppCause::RollingOut { updated: 1, desired: 1, is_of_swarm: false },
        AppCause::PodsRefused(text()),
        AppCause::UpdatePaused(text()),
        AppCause::DeadlineExceeded,
        AppCause::RepositoryUnreadable(text()),
        AppCause::JobFailed(text()),
        AppCause::LastJobFailed(text()),
        AppCause::AutoscalerFailed(text()),
        AppCause::NotDeployed { stack: text(), what: text(), why: text(), printed: None },
        AppCause::NotUpdated { what: text(), why: text(), advice: text() },
        AppCause::AwaitsApproval { commit: text(), command: text() },
        AppCause::Drifted { stack: text(), differences: text() },
        AppCause::PasswordRejected(text()),
        AppCause::DatabaseRestarted(text()),
        AppCause::DatabaseReadOnly(text()),
        AppCause::StaleIndexes(text()),
        AppCause::NoPrimary(text()),
        AppCause::NoFailover(text()),
    ])
}

fn of_nodes() -> impl Iterator<Item = NodeCause> {
    complete(vec![
        NodeCause::NotReported,
        NodeCause::NotReady(text()),
        NodeCause::Silent { node: text(), is_off: false },
        NodeCause::OutOfService(text()),
        NodeCause::Expiry(Box::new(ExpiryCause {
            credential: Credential::Authority,
            end: Timestamp::UNIX_EPOCH,
            has_expired: false,
        })),
        NodeCause::Unhealthy(ConditionKind::DiskPressure, text()),
        NodeCause::Paths(Arc::default()),
    ])
}

fn of_services() -> impl Iterator<Item = ServiceCause> {
    complete(vec![
        ServiceCause::NoAddress(text()),
        ServiceCause::NoReadyPod,
        ServiceCause::NoMatchingPod { selector: text(), closest: None },
    ])
}

fn of_claims() -> impl Iterator<Item = ClaimCause> {
    complete(vec![
        ClaimCause::Lost(text()),
        ClaimCause::AwaitsConsumer,
        ClaimCause::AwaitsVolume(text()),
        ClaimCause::NodeLost { node: text() },
        ClaimCause::Unreachable,
        ClaimCause::Deleting(vec![text()]),
        ClaimCause::Unusable(text()),
        ClaimCause::Unreplicated(text()),
        ClaimCause::Split(vec![text()]),
        ClaimCause::Duplicate {
            name: text(),
            node: text(),
            used: pontoon_diagnosis::cause::Duplicate { service: text(), node: None },
        },
    ])
}

fn of_backups() -> impl Iterator<Item = BackupCause> {
    complete(vec![
        BackupCause::Failed { saved: Saved::Cluster, kind: FailureKind::Target, message: text() },
        BackupCause::Overdue { saved: Saved::Cluster, newest: None },
        BackupCause::CheckFailed(text()),
        BackupCause::PruneFailed(text()),
        BackupCause::RestoreFailed(text()),
        BackupCause::ClusterTestFailed(text()),
        BackupCause::ArchiveBehind { since: Timestamp::UNIX_EPOCH, why: Some(text()) },
        BackupCause::ArchiveHole(Timestamp::UNIX_EPOCH),
        BackupCause::NoRecoveryWindow(text()),
        BackupCause::BaseBackupFailed(text()),
        BackupCause::InvalidSettings(text()),
        BackupCause::AwaitsRestore,
        BackupCause::InvalidOption(text()),
        BackupCause::Undecided(text()),
        BackupCause::CopiesStopped(text()),
        BackupCause::Unreachable(text()),
        BackupCause::NoSecondCopy(text()),
        BackupCause::SameDisk(text()),
        BackupCause::Unprotected(1),
    ])
}

fn of_hosts() -> impl Iterator<Item = HostCause> {
    complete(vec![
        HostCause::Unserved,
        HostCause::Written(ProblemKind::RouteClosed, text()),
        HostCause::NoEndpoint { backend: text(), mistake: None },
        HostCause::ServerErrors { percent: 1, closed: None },
        HostCause::CutOff { percent: 1, node: None },
        HostCause::FailingRoutes(Box::default()),
        HostCause::NoCertificate { secret: text() },
        HostCause::Expired { end: Timestamp::UNIX_EPOCH, problem: text() },
        HostCause::Expires { end: Timestamp::UNIX_EPOCH, problem: text() },
        HostCause::SelfSigned { problem: text() },
        HostCause::NotIssued { problem: text() },
    ])
}

fn of_channels() -> impl Iterator<Item = ChannelCause> {
    complete(vec![
        ChannelCause::Invalid(text()),
        ChannelCause::NotDelivering(text()),
        ChannelCause::Refused(text()),
    ])
}
