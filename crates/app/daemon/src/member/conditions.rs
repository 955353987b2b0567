//! Collects what is wrong with this node, and what a manager finds wrong with the cluster. The same
//! conditions go to `pontoon status`, to the Node object and to a manager's index.

use std::time::Duration;

use pontoon_agent::Agent;
use pontoon_agent_state::ProblemKind;
use pontoon_cluster::identity::certificate::split_pem;
use pontoon_diagnosis::Clock;
use pontoon_diagnosis::cause::{Ailment, Reach};
use pontoon_diagnosis::host::overdue_certificate;
use pontoon_diagnosis::node::Conditions;
use pontoon_diagnosis::words::cut;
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
            let has_vanished =
                |ailment| surveyed.borrow().get(ailment).is_some() && found.get(ailment).is_none();
            if doubts < DOUBTS_MAX
                && (has_vanished(Ailment::ClusterSplit) || has_vanished(Ailment::NodesLockedOut))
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
            conditions.add(Ailment::ApiExposed, dialect.exposure(&self.inner.context).await);
        }
        if let Some(manager) = &self.inner.manager {
            let has_former_ca = split_pem(&self.membership().credentials.ca_pem).count() > 1;
            conditions.add(Ailment::RotationUnfinished, has_former_ca.then(|| ROTATION.to_owned()));

            let clock = Clock::new(jiff::Timestamp::now().as_second());
            conditions.add(
                Ailment::CertificateOverdue,
                overdue_certificate(&manager.view.read(), &clock),
            );
        }
        conditions
    }

    /// The checks that ask other nodes, or read all objects of a kind.
    async fn survey(&self) -> Conditions {
        let (mut conditions, outsiders) = tokio::join!(self.compare_clocks(), self.outsiders());
        conditions.merge(outsiders);

        if let Some(manager) = &self.inner.manager {
            conditions.add(Ailment::SubnetOverlap, subnet_overlap::problem(&manager.view));
        }

        let member = self.for_admin();
        if let Ok(encryption) = member.encryption() {
            conditions.add(Ailment::SecretsKeyBroken, encryption.problem().await);
        }
        conditions
    }

    /// Reads only memory, so that no broken disk or network can keep it from reporting them.
    pub(super) fn publish_conditions(&self) -> Conditions {
        let inner = &self.inner;
        let mut conditions = of_daemon(Some(&inner.agent));
        conditions.add(Ailment::NotInCluster, self.problem());
        conditions.add(Ailment::MoveFailed, inner.problems.failed_move.lock().clone());
        conditions.add(Ailment::Cloned, inner.problems.copy.lock().clone());
        let hold = rewind::hold(&inner.assignments.borrow());
        conditions.add(Ailment::DiskRestored, hold.map(|hold| hold.message()));
        if conditions.get(Ailment::ReportsFailing).is_some() {
            conditions.add(Ailment::ReportsFailing, inner.problems.lost_managers.lock().clone());
        }
        conditions.merge(inner.problems.surveyed.borrow().clone());
        for dialect in inner.dialects.iter() {
            conditions.merge(dialect.conditions());
        }

        if let Some(manager) = &inner.manager {
            conditions.merge(store_conditions::of(&manager.store, &manager.quorum));
            conditions.add(Ailment::PortsClosed, inner.problems.closed_ports.lock().clone());
            let rejected = inner.problems.rejected_credentials.lock().clone();
            conditions.add(Ailment::RegistryCredentialsRejected, rejected);
            conditions.add(Ailment::SnapshotsFailing, manager.snapshots.warning());
            conditions.add(Ailment::MigrationFailed, manager.migrator.problem());
            manager.conditions.send_replace(conditions.clone());
        }

        let own = conditions.iter().filter(|(ailment, _)| ailment.reach() == Reach::Daemon);
        let own = own.map(|(ailment, message)| (ailment.condition(), cut(message)));
        inner.agent.set_daemon_conditions(own.collect());
        conditions
    }
}

/// The conditions that a node has with or without a cluster.
pub(crate) fn of_daemon(agent: Option<&Agent>) -> Conditions {
    let mut conditions = Conditions::default();
    conditions.add(Ailment::ClockJumped, pontoon_clock::warning());
    conditions.add(Ailment::AuditLogFailing, pontoon_audit::problem());
    conditions.add(Ailment::TaskPanicked, pontoon_supervisor::panics::problem());
    conditions.add(Ailment::FilesDamaged, pontoon_files::damage::problems());

    if let Some(agent) = agent {
        for (kind, message) in agent.problems_by_kind() {
            conditions.add(ailment_of(kind), [message]);
        }
        conditions.add(Ailment::PodsStopped, agent.stopped_pods_warning());
        conditions.add(Ailment::VolumesNotReleased, agent.stuck_volumes_warning());
    }
    conditions
}

fn ailment_of(kind: ProblemKind) -> Ailment {
    use ProblemKind as Kind;
    match kind {
        Kind::Agent
        | Kind::Kernel
        | Kind::Cgroups
        | Kind::Network
        | Kind::Tunnel
        | Kind::SelfTest
        | Kind::Firewall => Ailment::NotReady,
        Kind::SitePorts => Ailment::SitePortsClosed,
        Kind::Builds => Ailment::BuildsFailing,
        Kind::ClusterDns => Ailment::ClusterDnsFailing,
        Kind::OutsideDns => Ailment::OutsideDnsFailing,
        Kind::Networks
        | Kind::Bridges
        | Kind::ReturnPaths
        | Kind::FirewallCheck
        | Kind::Probes
        | Kind::PoolAddresses
        | Kind::Rehearsal
        | Kind::Policies => Ailment::NetworkIncomplete,
        Kind::SourceFilter
        | Kind::PidsLimit
        | Kind::AppArmor
        | Kind::KubeletDir
        | Kind::DrbdModule => Ailment::HostLimited,
        Kind::Routes => Ailment::RouteConflict,
        Kind::NarrowPath => Ailment::NarrowPath,
        Kind::WorkerRelay => Ailment::RelayedByWorker,
        Kind::Replication => Ailment::ReplicationAtRisk,
        Kind::Leftovers => Ailment::CleanupFailing,
        Kind::Ipv6 => Ailment::Ipv6Unavailable,
        Kind::Dns => Ailment::NamesUnavailable,
        Kind::Reports => Ailment::ReportsFailing,
        Kind::PublishedPorts => Ailment::PublishedPortsInUse,
        Kind::Ingress => Ailment::IngressUnavailable,
        Kind::GatewayPorts => Ailment::GatewayPortsInUse,
        Kind::RedirectLoop => Ailment::RedirectLoop,
        Kind::NamedVolumes => Ailment::VolumesNotRecorded,
        Kind::MemoryPressure => Ailment::MemoryPressure,
        Kind::DiskPressure => Ailment::DiskPressure,
        Kind::DiskFilling => Ailment::DiskFilling,
        Kind::DiskUnwritable => Ailment::DiskUnwritable,
        Kind::VolumeDiskPressure => Ailment::VolumeDiskPressure,
        Kind::VolumeDiskUnwritable => Ailment::VolumeDiskUnwritable,
    }
}
