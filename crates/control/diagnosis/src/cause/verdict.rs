//! A cause in a few words, and which aspect of its object it is about.

use pontoon_model::ingress_problem::ProblemKind;
use serde::{Deserialize, Serialize};
use strum::{IntoStaticStr, VariantArray};

use super::{
    AppCause, BackupCause, Cause, ChannelCause, ClaimCause, ContainerCause, ExitKind, HostCause,
    NodeCause, PodCause, Saved, ServiceCause,
};

/// The problems of an object begin and end independently if their topics differ.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[derive(IntoStaticStr, VariantArray)]
#[strum(serialize_all = "lowercase")]
pub enum Topic {
    /// Whether it works.
    #[default]
    Health,
    Disk,
    Memory,
    Processes,
    Network,
    Store,
    Ingress,
    Certificate,
    Backup,
    Copies,
    /// Whether the newest version of a stack runs.
    Deployment,
    Notifications,
    /// Whether a mail server takes all recipients of a channel.
    Recipients,
    Clock,
    /// The disks that hold volumes.
    Space,
    Volumes,
    Cleanup,
    Dns,
    Ports,
    Quorum,
    Quota,
    Snapshots,
    Secrets,
    Membership,
    Audit,
    Api,
    Catalog,
    /// Whether the pods of different nodes reach each other.
    Paths,
    /// Whether they need a third node for that.
    Relays,
    /// The files in the data directory of a node or a database.
    Files,
    /// The stored credentials for image registries.
    Registry,
}

impl Topic {
    pub const ALL: &[Self] = Self::VARIANTS;
}

impl Cause {
    pub fn topic(&self) -> Topic {
        use HostCause::{Expired, Expires, NoCertificate, NotIssued};
        match self {
            Self::Node(NodeCause::Unhealthy(condition_kind, _)) => condition_kind.topic(),
            Self::Node(NodeCause::Paths(cause)) if cause.is_relayed() => Topic::Relays,
            Self::Node(NodeCause::Paths(_)) => Topic::Paths,
            Self::Node(NodeCause::OutOfService(_)) => Topic::Membership,
            Self::Channel(_, ChannelCause::Refused(_)) => Topic::Recipients,
            Self::Channel(..) => Topic::Notifications,
            Self::Host(
                NoCertificate { .. } | Expired { .. } | Expires { .. } | NotIssued { .. },
            )
            | Self::Node(NodeCause::Expiry(_)) => Topic::Certificate,
            Self::Backup(BackupCause::CopiesStopped(_))
            | Self::Claim(ClaimCause::Unreplicated(_))
            | Self::App(AppCause::NoFailover(_)) => Topic::Copies,
            Self::Backup(_) => Topic::Backup,
            Self::App(
                AppCause::NotDeployed { .. }
                | AppCause::NotUpdated { .. }
                | AppCause::AwaitsApproval { .. }
                | AppCause::RepositoryUnreadable(_),
            ) => Topic::Deployment,
            Self::App(AppCause::DatabaseRestarted(_)) => Topic::Processes,
            Self::App(AppCause::DatabaseReadOnly(_)) => Topic::Volumes,
            Self::App(AppCause::StaleIndexes(_)) => Topic::Files,
            _ => Topic::Health,
        }
    }

    /// The node whose loss is the cause, or would be.
    pub fn node(&self) -> Option<&str> {
        match self {
            Self::Pod(PodCause::NodeLost { node, .. })
            | Self::Task(PodCause::NodeLost { node, .. })
            | Self::Claim(ClaimCause::NodeLost { node })
            | Self::Backup(
                BackupCause::Failed { saved: Saved::Node(node), .. }
                | BackupCause::Overdue { saved: Saved::Node(node), .. },
            ) => Some(node),
            _ => None,
        }
    }

    /// Whether the proxy of a node does not serve a site, or no node has a proxy.
    pub fn lacks_proxy(&self) -> bool {
        use ProblemKind::{NoNode, NodeUnavailable};
        matches!(self, Self::Host(HostCause::Written(NodeUnavailable | NoNode, _)))
    }

    /// The status of an object that has this cause as a problem. `None` if its own says as much.
    pub fn verdict(&self) -> Option<&'static str> {
        Some(match self {
            Self::Pod(cause) | Self::Task(cause) => of_pod(cause),
            Self::App(cause) => of_app(cause),
            Self::Node(cause) => of_node(cause),
            Self::Host(_) if self.lacks_proxy() => "No proxy",
            Self::Host(cause) => of_host(cause),
            Self::Backup(cause) => of_backup(cause),
            Self::Service(ServiceCause::NoAddress(_)) => "No address",
            Self::Service(_) => "No pods",
            Self::Claim(ClaimCause::Lost(_)) => "Lost",
            Self::Claim(ClaimCause::AwaitsConsumer | ClaimCause::AwaitsVolume(_)) => "No volume",
            Self::Claim(ClaimCause::NodeLost { .. } | ClaimCause::Unreachable) => "Node lost",
            Self::Claim(ClaimCause::Deleting(_)) => "Deleted while in use",
            Self::Claim(ClaimCause::Unusable(_)) => "Unusable",
            Self::Claim(ClaimCause::Unreplicated(_)) => "Not replicated",
            Self::Claim(ClaimCause::Split(_)) => "Split",
            Self::Claim(ClaimCause::Duplicate { .. }) => "Left behind",
            Self::Channel(_, ChannelCause::Refused(_)) => "Recipient refused",
            Self::Channel(..) => "Not delivering",
            Self::Fit(_)
            | Self::Custom(_)
            | Self::NetworkInUse
            | Self::KindInUse
            | Self::Member(..) => return None,
        })
    }
}

fn of_pod(cause: &PodCause) -> &'static str {
    match cause {
        PodCause::Evicted(_) => "Evicted",
        PodCause::Failed(_) => "Failed",
        PodCause::NodeLost { .. } => "Node lost",
        PodCause::Stopping | PodCause::AwaitsFinalizer { .. } | PodCause::StopUnconfirmed => {
            "Not stopping"
        }
        PodCause::Unschedulable { cpu_millis: None, memory_bytes: None, .. }
        | PodCause::AwaitsScheduler
        | PodCause::Gated(_) => "No node",
        PodCause::Unschedulable { .. } | PodCause::Preempting { .. } => "No room",
        PodCause::MountFailed(_) => "No volume",
        PodCause::SandboxFailed(_)
        | PodCause::AwaitsInitContainer { .. }
        | PodCause::Starting { .. }
        | PodCause::Container(_, ContainerCause::CannotStart { .. }) => "Not starting",
        PodCause::AwaitsReadinessGate { .. }
        | PodCause::Container(_, ContainerCause::NotReady(_)) => "Not ready",
        PodCause::Container(_, ContainerCause::NoImage { .. }) => "No image",
        PodCause::Container(_, ContainerCause::LivenessFailed(_)) => "Unhealthy",
        PodCause::Container(_, ContainerCause::Exited { exit, times, .. }) => match exit.kind {
            ExitKind::OutOfMemory { .. } => "Out of memory",
            ExitKind::NotStarted => "Not starting",
            ExitKind::Unhealthy => "Unhealthy",
            ExitKind::Plain if *times > 1 => "Crashing",
            ExitKind::Plain => "Crashed",
        },
    }
}

fn of_app(cause: &AppCause) -> &'static str {
    match cause {
        AppCause::Short { .. } => "Not ready",
        AppCause::RollingOut { .. } | AppCause::UpdatePaused(_) | AppCause::DeadlineExceeded => {
            "Update stalled"
        }
        AppCause::PodsRefused(_) => "Pods refused",
        AppCause::JobFailed(_) => "Failed",
        AppCause::LastJobFailed(_) => "Last run failed",
        AppCause::AutoscalerFailed(_) => "Not scaling",
        AppCause::RepositoryUnreadable(_) => "Repository unreadable",
        AppCause::NotDeployed { .. } => "Deployment failed",
        AppCause::NotUpdated { .. } => "Update failed",
        AppCause::AwaitsApproval { .. } => "Approval needed",
        AppCause::Drifted { .. } => "Drifted",
        AppCause::PasswordRejected(_) => "Wrong password",
        AppCause::DatabaseRestarted(_) => "Database restarted",
        AppCause::DatabaseReadOnly(_) => "Database read-only",
        AppCause::StaleIndexes(_) => "Stale indexes",
        AppCause::NoPrimary(_) => "No primary",
        AppCause::NoFailover(_) => "No failover",
    }
}

fn of_node(cause: &NodeCause) -> &'static str {
    match cause {
        NodeCause::NotReported | NodeCause::NotReady(_) => "Not ready",
        NodeCause::Silent { .. } => "Not responding",
        NodeCause::OutOfService(_) => "Out of service",
        NodeCause::Unhealthy(condition_kind, _) => condition_kind.verdict(),
        NodeCause::Paths(cause) => cause.verdict(),
        NodeCause::Expiry(cause) if cause.has_expired => "Certificate expired",
        NodeCause::Expiry(_) => "Certificate expiring",
    }
}

fn of_host(cause: &HostCause) -> &'static str {
    match cause {
        HostCause::Unserved => "Not served",
        HostCause::Written(kind, _) if kind.closes_a_route() => "Route closed",
        HostCause::Written(..) => "Misconfigured",
        HostCause::NoEndpoint { .. } => "No backend",
        HostCause::ServerErrors { .. } => "Server errors",
        HostCause::FailingRoutes(_) => "Route failing",
        HostCause::CutOff { .. } => "Pods cut off",
        HostCause::NoCertificate { .. } | HostCause::NotIssued { .. } => "No certificate",
        HostCause::Expired { .. } => "Certificate expired",
        HostCause::Expires { .. } => "Certificate expiring",
        HostCause::SelfSigned { .. } => "Self-signed",
    }
}

fn of_backup(cause: &BackupCause) -> &'static str {
    match cause {
        BackupCause::Failed { .. } | BackupCause::BaseBackupFailed(_) => "Backup failed",
        BackupCause::ArchiveBehind { .. } => "Archive behind",
        BackupCause::ArchiveHole(_) => "Archive hole",
        BackupCause::NoRecoveryWindow(_) => "No recovery window",
        BackupCause::Overdue { .. } => "Backup overdue",
        BackupCause::CheckFailed(_) => "Check failed",
        BackupCause::RestoreFailed(_) | BackupCause::ClusterTestFailed(_) => "Restore failed",
        BackupCause::PruneFailed(_) => "Not pruned",
        BackupCause::InvalidOption(_) => "Invalid option",
        BackupCause::CopiesStopped(_) => "Copies stopped",
        BackupCause::NoSecondCopy(_) | BackupCause::SameDisk(_) => "No second copy",
        BackupCause::InvalidSettings(_)
        | BackupCause::AwaitsRestore
        | BackupCause::Undecided(_)
        | BackupCause::Unreachable(_)
        | BackupCause::Unprotected(_) => "Not backed up",
    }
}
