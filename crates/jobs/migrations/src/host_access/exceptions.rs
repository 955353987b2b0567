//! The stored list of what had host access without a grant when the cluster was upgraded.

use pontoon_admin_types::services::users::HostAccessException;
use pontoon_apiserver::Objects;
use pontoon_model::resource::{ROLE_BINDINGS, SERVICE_ACCOUNTS};
use pontoon_model::status::Status;
use pontoon_rbac::host_access::{EXCEPTIONS_KEY, PodAccess, WORKLOADS};
use pontoon_store::{Allowance, Compare, Put, Range, Read, Store, Txn};

/// The exceptions, including the confirmed ones, so that a later run doesn't report them again.
pub struct HostAccessExceptions {
    pub(super) all: Vec<HostAccessException>,
    /// `None` if they aren't stored yet.
    pub(super) revision: Option<u64>,
}

impl HostAccessExceptions {
    /// # Errors
    /// If the store is unavailable.
    pub async fn read(store: &Store, read: Read) -> Result<Self, Status> {
        let found = store.range(Range::key(EXCEPTIONS_KEY), read).await;
        let found = found.map_err(|error| Status::service_unavailable(error.to_string()))?;
        let Some(stored) = found.kvs.first() else {
            return Ok(Self { all: Vec::new(), revision: None });
        };
        let all = serde_json::from_slice(&stored.value).map_err(|error| {
            Status::internal(format!("read the exceptions for host access: {error}"))
        })?;
        Ok(Self { all, revision: Some(stored.mod_revision) })
    }

    /// Those that the owner has neither confirmed nor removed.
    pub async fn unreviewed(&self, objects: &Objects) -> Vec<HostAccessException> {
        let mut open = Vec::new();
        for exception in &self.all {
            if !exception.is_confirmed && exists(objects, exception).await {
                open.push(exception.clone());
            }
        }
        open
    }

    /// Stops reporting them.
    ///
    /// # Errors
    /// If the store is unavailable, or the list has changed since it was read.
    pub async fn confirm(mut self, store: &Store) -> Result<(), Status> {
        if self.all.iter().all(|exception| exception.is_confirmed) {
            return Ok(());
        }
        self.all.iter_mut().for_each(|exception| exception.is_confirmed = true);
        self.write(store).await
    }

    pub(super) async fn write(&self, store: &Store) -> Result<(), Status> {
        let unchanged = match self.revision {
            Some(revision) => Compare::unchanged(EXCEPTIONS_KEY, revision),
            None => Compare::absent(EXCEPTIONS_KEY),
        };
        let value = serde_json::to_vec(&self.all).expect("plain data becomes JSON");
        let txn = Txn::new().when(unchanged).then(Put::new(EXCEPTIONS_KEY, value));

        let written = store.with_allowance(Allowance::Unlimited).txn(txn).await;
        match written.map_err(|error| Status::service_unavailable(error.to_string()))?.succeeded {
            true => Ok(()),
            false => Err(Status::service_unavailable("the exceptions have changed; try again")),
        }
    }
}

/// Whether the workload still has host access, or the account still has its role.
async fn exists(objects: &Objects, exception: &HostAccessException) -> bool {
    let namespace = Some(exception.namespace.as_str());
    if exception.kind == SERVICE_ACCOUNTS.kind {
        let binding = role_name(&exception.name);
        return objects.get_local(ROLE_BINDINGS, namespace, &binding).await.is_ok();
    }

    let resource = WORKLOADS.into_iter().find(|resource| resource.kind == exception.kind);
    let Some(resource) = resource else { return false };
    let object = objects.get_local(resource, namespace, &exception.name).await.ok();
    let value = object.and_then(|object| object.value().ok()).unwrap_or_default();
    PodAccess::of(resource, &value).is_some_and(|pod| !pod.needs().is_empty())
}

/// The name of the Role and the RoleBinding for a service account, which is `NAMESPACE:NAME`.
pub(super) fn role_name(account: &str) -> String {
    format!("pontoon:host-access:{account}")
}
