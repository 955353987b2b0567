//! Collects what is wrong with this node, and what a manager finds wrong with the cluster. The same
//! conditions go to `pontoon status`, to the Node object and to a manager's index.

use std::time::Duration;

use pontoon_agent::Agent;
use pontoon_agent_state::ProblemKind;
use pontoon_apiserver::Objects;
use pontoon_cluster::identity::certificate::split_pem;
use pontoon_diagnosis::Clock;
use pontoon_diagnosis::cause::{ConditionKind, Reach};
use pontoon_diagnosis::host::overdue_certificate;
use pontoon_diagnosis::node::Conditions;
use pontoon_diagnosis::words::cut;
use pontoon_migrations::HostAccessExceptions;
use pontoon_store::Read;
use pontoon_supervisor::PeriodicJob;
use tokio::time::sleep;

use super::{ClusterMember, rewind, store_conditions, subnet_overlap};

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const SURVEY_INTERVAL: Duration = Duration::from_secs(30);
/// How many surveys in a row may miss a node outside of the cluster.
const DOUBTS_MAX: u32 = 2;
const ROTATION: &str = "the cluster's former certificate authority is still accepted: `pontoon ca status` shows who needs it, \
                        `pontoon ca rotate --finish` ends it";

impl ClusterMember {
    /// Never returns.
    pub(super) async fn report_conditions(self) {
        let mut job = PeriodicJob::register("conditions");
        loop {
            job.sleep(CHECK_INTERVAL).await;
            self.publish_conditions();
        }
    }

    /// Only managers do this, so that its cost does not grow with the cluster. Never returns.
    pub(super) async fn survey_regularly(self) {
        sleep(CHECK_INTERVAL).await;
        let surveyed = &self.inner.problems.surveyed;
        let mut doubts = 0;
        loop {
            let found = self.survey().await;
            // A node that is slow to answer must not end a problem.
            let has_vanished = |condition_kind| {
                surveyed.borrow().get(condition_kind).is_some()
                    && found.get(condition_kind).is_none()
            };
            if doubts < DOUBTS_MAX
                && (has_vanished(ConditionKind::ClusterSplit)
                    || has_vanished(ConditionKind::NodesLockedOut))
            {
                doubts += 1;
            } else {
                doubts = 0;
                surveyed.send_replace(found);
            }
            sleep(SURVEY_INTERVAL).await;
        }
    }

    /// Runs all checks now, for a user who waits.
    pub(crate) async fn check_conditions(&self) -> Conditions {
        self.inner.problems.surveyed.send_replace(self.survey().await);
        let mut conditions = self.publish_conditions();

        for dialect in self.inner.dialects.iter() {
            conditions.add(ConditionKind::ApiExposed, dialect.exposure(&self.inner.context).await);
        }
        if let Some(manager) = &self.inner.manager {
            let has_former_ca = split_pem(&self.membership().credentials.ca_pem).count() > 1;
            conditions
                .add(ConditionKind::RotationUnfinished, has_former_ca.then(|| ROTATION.to_owned()));

            let clock = Clock::new(jiff::Timestamp::now().as_second());
            conditions.add(
                ConditionKind::CertificateOverdue,
                overdue_certificate(&manager.view.read(), &clock),
            );
            let unreviewed = unreviewed_host_access(&manager.objects).await;
            conditions.add(ConditionKind::HostAccessUnreviewed, unreviewed);
        }
        conditions
    }

    /// The checks that ask other nodes, or read all objects of a kind.
    async fn survey(&self) -> Conditions {
        let (mut conditions, outsiders) = tokio::join!(self.compare_clocks(), self.outsiders());
        conditions.merge(outsiders);

        if let Some(manager) = &self.inner.manager {
            conditions.add(ConditionKind::SubnetOverlap, subnet_overlap::problem(&manager.view));
        }

        let member = self.for_admin();
        if let Ok(encryption) = member.encryption() {
            conditions.add(ConditionKind::SecretsKeyBroken, encryption.problem().await);
        }
        conditions
    }

    /// Reads only memory, so that no broken disk or network can keep it from reporting them.
    pub(super) fn publish_conditions(&self) -> Conditions {
        let inner = &self.inner;
        let mut conditions = of_daemon(Some(&inner.agent));
        conditions.add(ConditionKind::NotInCluster, self.problem());
        conditions.add(ConditionKind::MoveFailed, inner.problems.failed_move.lock().clone());
        conditions.add(ConditionKind::Cloned, inner.problems.copy.lock().clone());
        let hold = rewind::hold(&inner.assignments.borrow());
        conditions.add(ConditionKind::DiskRestored, hold.map(|hold| hold.message()));
        if conditions.get(ConditionKind::ReportsFailing).is_some() {
            conditions
                .add(ConditionKind::ReportsFailing, inner.problems.lost_managers.lock().clone());
        }
        conditions.merge(inner.problems.surveyed.borrow().clone());
        for dialect in inner.dialects.iter() {
            conditions.merge(dialect.conditions());
        }

        if let Some(manager) = &inner.manager {
            conditions.merge(store_conditions::of(&manager.store, &manager.quorum));
            conditions.add(ConditionKind::PortsClosed, inner.problems.closed_ports.lock().clone());
            let rejected = inner.problems.rejected_credentials.lock().clone();
            conditions.add(ConditionKind::RegistryCredentialsRejected, rejected);
            let why = super::tunnel::encryption::warning(manager.view.read().setting_annotations());
            conditions.add(ConditionKind::TrafficUnencrypted, why);
            let unfiltered = super::overlay_policies::warning(&manager.view.read());
            conditions.add(ConditionKind::OverlaysUnfiltered, unfiltered);
            conditions.add(ConditionKind::SnapshotsFailing, manager.snapshots.warning());
            conditions.add(ConditionKind::MigrationFailed, manager.migrator.problem());
            manager.conditions.send_replace(conditions.clone());
        }

        let own =
            conditions.iter().filter(|(condition_kind, _)| condition_kind.reach() == Reach::Daemon);
        let own = own.map(|(condition_kind, message)| (condition_kind.condition(), cut(message)));
        inner.agent.set_daemon_conditions(own.collect());
        conditions
    }
}

async fn unreviewed_host_access(objects: &Objects) -> Option<String> {
    let exceptions = HostAccessExceptions::read(objects.store(), Read::Local).await.ok()?;
    let unreviewed = exceptions.unreviewed(objects).await;
    let (first, others) = unreviewed.split_first()?;
    let others = match others.len() {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    Some(format!(
        "{} {}/{}{others} kept host access in the upgrade; review it with `pontoon user \
         host-access`",
        first.kind, first.namespace, first.name
    ))
}

/// The conditions that a node has with or without a cluster.
pub(crate) fn of_daemon(agent: Option<&Agent>) -> Conditions {
    let mut conditions = Conditions::default();
    conditions.add(ConditionKind::ClockJumped, pontoon_clock::warning());
    conditions.add(ConditionKind::AuditLogFailing, pontoon_audit::problem());
    conditions.add(ConditionKind::TaskPanicked, pontoon_supervisor::panics::problem());
    conditions.add(ConditionKind::FilesDamaged, pontoon_files::damage::problems());

    if let Some(agent) = agent {
        for (kind, message) in agent.problems_by_kind() {
            conditions.add(condition_kind_of(kind), [message]);
        }
        conditions.add(ConditionKind::PodsStopped, agent.stopped_pods_warning());
        conditions.add(ConditionKind::VolumesNotReleased, agent.stuck_volumes_warning());
    }
    conditions
}

fn condition_kind_of(kind: ProblemKind) -> ConditionKind {
    use ProblemKind as Kind;
    match kind {
        Kind::Agent
        | Kind::Kernel
        | Kind::Cgroups
        | Kind::Network
        | Kind::Tunnel
        | Kind::SelfTest
        | Kind::Firewall => ConditionKind::NotReady,
        Kind::SitePorts => ConditionKind::SitePortsClosed,
        Kind::FirewallExceptions => ConditionKind::FirewallExceptions,
        Kind::Builds => ConditionKind::BuildsFailing,
        Kind::ClusterDns => ConditionKind::ClusterDnsFailing,
        Kind::OutsideDns => ConditionKind::OutsideDnsFailing,
        Kind::Networks
        | Kind::Bridges
        | Kind::ReturnPaths
        | Kind::FirewallCheck
        | Kind::Probes
        | Kind::PoolAddresses
        | Kind::Rehearsal
        | Kind::Policies => ConditionKind::NetworkIncomplete,
        Kind::SourceFilter
        | Kind::PidsLimit
        | Kind::AppArmor
        | Kind::KubeletDir
        | Kind::FirewallCopy
        | Kind::DrbdModule => ConditionKind::HostLimited,
        Kind::Routes => ConditionKind::RouteConflict,
        Kind::NarrowPath => ConditionKind::NarrowPath,
        Kind::WorkerRelay => ConditionKind::RelayedByWorker,
        Kind::Replication => ConditionKind::ReplicationAtRisk,
        Kind::Leftovers => ConditionKind::CleanupFailing,
        Kind::Ipv6 => ConditionKind::Ipv6Unavailable,
        Kind::Dns => ConditionKind::NamesUnavailable,
        Kind::Reports => ConditionKind::ReportsFailing,
        Kind::PublishedPorts => ConditionKind::PublishedPortsInUse,
        Kind::Ingress => ConditionKind::IngressUnavailable,
        Kind::GatewayPorts => ConditionKind::GatewayPortsInUse,
        Kind::RedirectLoop => ConditionKind::RedirectLoop,
        Kind::NamedVolumes => ConditionKind::VolumesNotRecorded,
        Kind::MemoryPressure => ConditionKind::MemoryPressure,
        Kind::DiskPressure => ConditionKind::DiskPressure,
        Kind::DiskFilling => ConditionKind::DiskFilling,
        Kind::DiskUnwritable => ConditionKind::DiskUnwritable,
        Kind::VolumeDiskPressure => ConditionKind::VolumeDiskPressure,
        Kind::VolumeDiskUnwritable => ConditionKind::VolumeDiskUnwritable,
    }
}
