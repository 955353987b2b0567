//! Decides when this manager tells the channels itself, because no leader can store the problem.

use std::time::{Duration, Instant};

use futures::FutureExt;
use pontoon_cluster::quorum::is_alive;
use pontoon_diagnosis::cause::{ConditionKind, Reach};
use pontoon_diagnosis::node::{Conditions, of_condition};
use pontoon_index::problem::{Problem, Subject};
use pontoon_notify::{Alarm, NotifyHost};

use super::ClusterMember;

/// Why a manager may be unable to store anything, the best explanation first.
const CAUSES: [ConditionKind; 4] = [
    ConditionKind::NoQuorum,
    ConditionKind::StoreUnwritable,
    ConditionKind::StoreStalled,
    ConditionKind::ReportsFailing,
];

/// How long failing reports are left to the manager that knows their cause.
const REPORT_TIMEOUT: Duration = Duration::from_secs(180);

/// Runs on a manager, until the member stops.
pub(super) async fn run(member: ClusterMember) {
    let (Ok(manager), Some(host)) = (member.manager(), member.notify_host()) else { return };
    let membership = &member.inner.context.membership;
    let file = member.inner.config.run_dir.join(format!("alarm-{}.json", membership.cluster));
    let mut alarm = Alarm::load(host, file);

    let mut checks = manager.conditions.subscribe();
    let mut reported_at = Instant::now();
    while checks.changed().await.is_ok() {
        let conditions = checks.borrow_and_update().clone();
        let is_reporting = conditions.get(ConditionKind::ReportsFailing).is_none();
        if is_reporting {
            reported_at = Instant::now();
        }

        let cause = cause(&conditions);
        let speaks = match cause {
            None => false,
            Some((ConditionKind::NoQuorum, _)) => {
                member.is_first_manager() && member.leader_elsewhere().await.is_none()
            }
            // All managers notice that nothing is stored.
            Some((ConditionKind::ReportsFailing, _)) => {
                member.is_first_manager() && reported_at.elapsed() >= REPORT_TIMEOUT
            }
            Some((ConditionKind::StoreStalled, _)) => member.is_first_manager() && !is_reporting,
            // While the reports arrive, the leader has this problem, and can store it.
            Some(_) => !is_reporting,
        };

        let problem = cause.filter(|_| speaks).map(|(kind, message)| {
            let subject = match kind.reach() {
                Reach::Cluster => Subject::cluster(),
                _ => Subject::node(&membership.node),
            };
            Problem::of(subject, &of_condition(kind, message))
        });
        let has_leader = *manager.assignment_source.leader_contact.borrow();
        alarm.step(problem, has_leader && cause.is_none()).await;
    }
}

fn cause(conditions: &Conditions) -> Option<(ConditionKind, &str)> {
    CAUSES.into_iter().find_map(|kind| Some((kind, conditions.get(kind)?)))
}

impl ClusterMember {
    /// `None` on a worker.
    pub(super) fn notify_host(&self) -> Option<NotifyHost> {
        let manager = self.inner.context.manager.clone()?;
        Some(NotifyHost {
            node: self.inner.context.membership.node.clone(),
            store: manager.store,
            objects: manager.objects,
            view: manager.view,
            index: manager.index,
            dialer: manager.dialer,
            find_dashboard: |host| {
                pontoon_dashboard::sessions::dashboard_url(&host.store, &host.node).boxed()
            },
        })
    }

    /// Whether this manager has the first name of those that reach each other.
    fn is_first_manager(&self) -> bool {
        let members = self.gossip().members().borrow().clone();
        let responds =
            |name: &str| members.iter().any(|member| member.name == name && is_alive(member));
        let own = &self.inner.context.membership.node;
        self.other_managers().iter().all(|other| other.name > *own || !responds(&other.name))
    }
}
