//! The parts of a member that the admin API uses.

use std::time::Duration;

use futures::future::BoxFuture;
use pontoon_admin::{Manager, Member, RunningMember};
use pontoon_admin_types::cluster::self_test::SelfTest;
use pontoon_cluster::membership::Membership;
use pontoon_cluster::readiness::NodeReadiness;
use pontoon_cluster::rpc::RpcError;
use pontoon_deletions::State;
use pontoon_diagnosis::node::Conditions;
use pontoon_local_volumes::RemainingData;
use pontoon_model::paths::{PathReport, PathStatuses};
use pontoon_model::stack::StackName;
use pontoon_model::tunnel::TunnelStatus;
use pontoon_rbac::{Identity, MASTERS};
use pontoon_rewind::RewindRecords;

use super::ClusterMember;

/// How long a command waits for this manager to notice that a hold has ended.
const RESUME_TIMEOUT: Duration = Duration::from_secs(5);

impl ClusterMember {
    pub(crate) fn for_admin(&self) -> Member {
        let manager = self.manager().and_then(|manager| {
            let user = Identity::new("pontoon:admin", [MASTERS.to_owned()]);
            let context = self.inner.context.manager.as_ref().expect("a manager has its context");
            Ok(Manager {
                index: context.index.clone(),
                store: manager.store.clone(),
                records: manager.records.clone(),
                dialer: manager.dialer.clone(),
                objects: manager.objects.with_reserve().as_user(user.into()),
                view: manager.view.clone(),
                quorum: manager.quorum.clone(),
                kube: manager.kube.clone(),
                removal: manager.removal.clone(),
                secrets_keys: manager.secrets_keys.clone(),
                snapshots: manager.snapshots.clone(),
                volumes: self.volumes()?,
                backups: self.backups()?,
            })
        });
        Member {
            membership: self.membership(),
            context: self.inner.context.clone(),
            dialects: self.inner.dialects.clone(),
            manager,
            running: Box::new(self.clone()),
        }
    }
}

impl RunningMember for ClusterMember {
    fn readiness(&self) -> NodeReadiness {
        ClusterMember::readiness(self)
    }

    fn self_test(&self) -> BoxFuture<'_, Result<SelfTest, RpcError>> {
        Box::pin(async move {
            self.agent().self_test().await.map_err(|error| RpcError::unavailable(error.to_string()))
        })
    }

    fn tunnel(&self) -> Option<TunnelStatus> {
        self.agent().paths().tunnel()
    }

    fn served_by(&self) -> Option<String> {
        let address = (*self.inner.serving_manager.lock())?;
        let mut managers = self.membership().managers.into_iter();
        managers.find(|manager| manager.address == address).map(|manager| manager.name)
    }

    fn paths(&self) -> PathStatuses {
        self.agent().paths().statuses()
    }

    fn path_report(&self) -> Option<PathReport> {
        self.agent().paths().report().borrow().clone()
    }

    fn refresh_kubeconfig(&self) -> BoxFuture<'_, Membership> {
        Box::pin(async move {
            if let Ok(manager) = self.manager() {
                manager.refresh_kubeconfig(self).await;
            }
            self.membership()
        })
    }

    fn outsiders(&self) -> BoxFuture<'_, Conditions> {
        Box::pin(ClusterMember::outsiders(self))
    }

    fn check_volume_access<'a>(
        &'a self,
        user: &'a Identity,
        stack: &'a StackName,
    ) -> BoxFuture<'a, Result<(), RpcError>> {
        Box::pin(
            async move { Ok(self.manager()?.stack_guard.check_volume_access(user, stack).await?) },
        )
    }

    fn resume_deletions(&self) -> BoxFuture<'_, Result<bool, RpcError>> {
        Box::pin(async move {
            let objects = &self.manager()?.with_quorum()?.objects;
            let was_held = RewindRecords::new(objects).resume_deletions().await?;
            let mut state = pontoon_deletions::subscribe();
            let resumed = state.wait_for(|state| *state != State::Held);
            drop(tokio::time::timeout(RESUME_TIMEOUT, resumed).await);
            self.publish_conditions();
            Ok(was_held)
        })
    }

    fn remaining_data(&self) -> BoxFuture<'_, RemainingData> {
        let agent = self.inner.agent.clone();
        let listing = pontoon_blocking::spawn(move || RemainingData::of(&agent));
        Box::pin(async { listing.await.unwrap_or_default() })
    }
}
