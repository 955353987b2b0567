//! Host access in a manifest needs the same grants as in a stack. Only clients are checked:
//! a controller creates what the author of its template was allowed to write.

mod requests;

use std::collections::BTreeMap;
use std::sync::Arc;

use pontoon_apiserver::Objects;
use pontoon_model::grant::{self, Grants};
use pontoon_model::resource::{NAMESPACES, Resource, SERVICE_ACCOUNTS};
use pontoon_model::status::Status;
use pontoon_rbac::Identity;
use pontoon_rbac::host_access::{EXCEPTIONS_KEY, PodAccess, allows_any_pod, covers_everything};
use pontoon_store::{Range, Read};

use crate::path::RequestInfo;
use crate::server::ServerContext;

/// With this protocol, no manager runs a release without these checks.
const ENFORCED_PROTOCOL: u32 = 11;

/// A user who doesn't hold all grants in a namespace.
struct HostAccessGuard {
    shared: Arc<ServerContext>,
    user: Identity,
    namespace: String,
    held: Grants,
}

/// The grants that a user lacks for something.
#[derive(Default)]
struct Lack {
    /// Those for a pod's own host access.
    own: Grants,
    /// Those that its service account holds.
    of_account: Grants,
    account: String,
}

impl Lack {
    fn is_empty(&self) -> bool {
        self.own.is_empty() && self.of_account.is_empty()
    }
}

/// The objects for a write or a connection, with a guard if that could give the user host access.
pub(crate) fn guarded(
    objects: Objects,
    shared: &Arc<ServerContext>,
    user: &Identity,
    target: &RequestInfo,
) -> Objects {
    let namespace = target.namespace().filter(|_| requests::is_guarded(target.resource));
    match namespace.and_then(|namespace| HostAccessGuard::new(shared, user, namespace)) {
        Some(guard) => objects.with_plugin(Arc::new(guard)),
        None => objects,
    }
}

/// Fails if impersonating a service account would give the user more host access.
pub(crate) async fn check_impersonation(
    shared: &Arc<ServerContext>,
    user: &Identity,
    namespace: &str,
    account: &str,
) -> Result<(), Status> {
    match HostAccessGuard::new(shared, user, namespace) {
        Some(guard) => guard.check_account(account, "impersonate it").await,
        None => Ok(()),
    }
}

impl HostAccessGuard {
    /// `None` if there is nothing to check. A node only reports on the pods that it runs as root.
    fn new(shared: &Arc<ServerContext>, user: &Identity, namespace: &str) -> Option<Self> {
        if user.is_master() || user.node_name().is_some() {
            return None;
        }
        let held = shared.roles.read().host_grants(user, namespace);
        (!covers_everything(&held)).then(|| Self {
            shared: Arc::clone(shared),
            user: user.clone(),
            namespace: namespace.to_owned(),
            held,
        })
    }

    fn lack_for_account(&self, name: &str) -> Lack {
        if Identity::service_account(&self.namespace, name, "").user == self.user.user {
            return Lack::default();
        }
        let needs = self.shared.roles.read().host_grants_of_account(&self.namespace, name);
        let of_account = grant::missing(&needs, &self.held);
        Lack { of_account, account: name.to_owned(), ..Lack::default() }
    }

    fn lack_for_pod(&self, pod: &PodAccess<'_>) -> Lack {
        let lack = pod.account().map(|name| self.lack_for_account(name)).unwrap_or_default();
        Lack { own: grant::missing(&pod.needs(), &self.held), ..lack }
    }

    /// Fails unless the user may act as a service account.
    async fn check_account(&self, name: &str, action: &str) -> Result<(), Status> {
        let refused = Refused { resource: SERVICE_ACCOUNTS, name, action };
        self.refuse(self.lack_for_account(name), None, refused).await
    }

    /// Fails unless the user may choose the code of a pod.
    async fn check_pod(&self, pod: &PodAccess<'_>, refused: Refused<'_>) -> Result<(), Status> {
        self.refuse(self.lack_for_pod(pod), Some(pod), refused).await
    }

    /// Fails if the user lacks something that the namespace's Pod Security level doesn't allow.
    async fn refuse(
        &self,
        mut lack: Lack,
        pod: Option<&PodAccess<'_>>,
        refused: Refused<'_>,
    ) -> Result<(), Status> {
        if lack.is_empty() {
            return Ok(());
        }
        let labels = self.namespace_labels().await?;
        if pod.is_some_and(|pod| pod.is_allowed_by(&labels)) {
            lack.own.clear();
        }
        if lack.is_empty() || allows_any_pod(&labels) || !self.is_enforced().await? {
            return Ok(());
        }
        Err(Status::forbidden(refused.resource, refused.name, &self.explain(&lack, refused.action)))
    }

    async fn namespace_labels(&self) -> Result<BTreeMap<String, String>, Status> {
        match self.shared.objects.get(NAMESPACES, None, &self.namespace).await {
            Err(status) if status.is_not_found() => Ok(BTreeMap::new()),
            namespace => Ok(namespace?.meta.labels.clone()),
        }
    }

    /// During an upgrade, the checks begin once the running operators have their exceptions.
    async fn is_enforced(&self) -> Result<bool, Status> {
        let store = self.shared.objects.store();
        if store.protocol() >= ENFORCED_PROTOCOL {
            return Ok(true);
        }
        let found = store.range(Range::key(EXCEPTIONS_KEY), Read::Linearizable).await;
        let found = found.map_err(|error| Status::service_unavailable(error.to_string()))?;
        Ok(!found.kvs.is_empty())
    }

    fn explain(&self, lack: &Lack, action: &str) -> String {
        let (grants, origin) = match lack.own.is_empty() {
            true => (&lack.of_account, format!(" that the service account {} holds", lack.account)),
            false => (&lack.own, String::new()),
        };
        let mut resources =
            Vec::from_iter(grants.iter().map(|grant| format!("grants/{}", grant.kind.name())));
        resources.dedup();
        format!(
            "{} cannot {action} without the permissions (grants) for host access{origin}: {}. Ask \
             an administrator for a Role in the namespace {} that allows `use` on {} (see \"Let a \
             user hold a grant\" in the docs)",
            self.user.user,
            grant::arguments(grants),
            self.namespace,
            resources.join(", ")
        )
    }
}

/// What an error says that the user cannot do.
#[derive(Clone, Copy)]
struct Refused<'r> {
    resource: &'static Resource,
    name: &'r str,
    action: &'r str,
}
