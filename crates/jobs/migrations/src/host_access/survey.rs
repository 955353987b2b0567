//! Finds the workloads that have host access without a grant, and the operators that manage them.
//! Pure.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_admin_types::services::users::HostAccessException;
use pontoon_model::grant::{self, Grants};
use pontoon_model::names::{LABEL_DOCKER_SERVICE, LABEL_DOCKER_STACK};
use pontoon_model::object::Object;
use pontoon_model::resource::SERVICE_ACCOUNTS;
use pontoon_model::stack::StackName;
use pontoon_rbac::host_access::PodAccess;
use pontoon_rbac::{Identity, RoleIndex};

/// What the survey reads.
pub(super) struct Cluster {
    /// Pods, and the objects with pod templates.
    pub workloads: Vec<Object>,
    /// The labels of each namespace.
    pub namespaces: BTreeMap<String, BTreeMap<String, String>>,
    /// The grants of each stack, by its namespace and name.
    pub stacks: BTreeMap<(String, String), Grants>,
    pub roles: RoleIndex,
}

struct Workload<'c> {
    object: &'c Object,
    namespace: &'c str,
    /// The host access that no Pod Security label allows.
    needs: Grants,
    account: Option<String>,
}

impl Workload<'_> {
    fn is_owned_by_any(&self, uids: &BTreeSet<&str>) -> bool {
        self.object.meta.owner_references.iter().any(|owner| uids.contains(owner.uid.as_str()))
    }
}

impl Cluster {
    pub(super) fn exceptions(&self) -> Vec<HostAccessException> {
        let workloads = Vec::from_iter(self.workloads.iter().filter_map(|one| self.read(one)));
        let with_access = Vec::from_iter(workloads.iter().filter(|one| !one.needs.is_empty()));
        let uids = BTreeSet::from_iter(with_access.iter().map(|one| one.object.meta.uid.as_str()));
        let roots = with_access.into_iter().filter(|one| !one.is_owned_by_any(&uids));
        let roots = Vec::from_iter(roots.filter(|one| !self.is_granted(one)));

        let of_workloads = roots.iter().map(|one| {
            exception(one.namespace, one.object.resource.kind, &one.object.meta.name, &one.needs)
        });
        of_workloads.chain(self.of_operators(&workloads, &roots)).collect()
    }

    fn read<'c>(&self, object: &'c Object) -> Option<Workload<'c>> {
        let value = object.value().ok()?;
        let pod = PodAccess::of(object.resource, &value).filter(|pod| !pod.is_mirror())?;
        let namespace = object.meta.namespace.as_deref()?;
        let labels = self.namespaces.get(namespace);
        let is_allowed = labels.is_some_and(|labels| pod.is_allowed_by(labels));
        let needs = if is_allowed { Grants::new() } else { pod.needs() };
        Some(Workload { object, namespace, needs, account: pod.account().map(str::to_owned) })
    }

    /// Whether it belongs to a stack that has the grants for it.
    fn is_granted(&self, workload: &Workload<'_>) -> bool {
        let label = workload.object.meta.labels.get(LABEL_DOCKER_STACK);
        let stack = label.and_then(|label| StackName::of_label(workload.namespace, label));
        let granted = stack.and_then(|stack| self.stacks.get(&(stack.namespace, stack.name)));
        granted.is_some_and(|granted| grant::missing(&workload.needs, granted).is_empty())
    }

    /// Nothing records who has created a pod. So each service account that a workload runs as gets
    /// the access that's in use in the namespaces where it may run code.
    fn of_operators(
        &self,
        workloads: &[Workload<'_>],
        with_access: &[&Workload<'_>],
    ) -> Vec<HostAccessException> {
        let accounts = BTreeSet::from_iter(
            workloads.iter().filter_map(|one| Some((one.namespace, one.account.as_deref()?))),
        );
        let mut found = Vec::new();
        for (namespace, needs) in self.needs_by_namespace(workloads, with_access) {
            for (home, name) in &accounts {
                let account = Identity::service_account(home, name, "");
                let missing = grant::missing(&needs, &self.roles.host_grants(&account, namespace));
                if !missing.is_empty() && self.roles.runs_code(&account, namespace) {
                    let name = format!("{home}:{name}");
                    found.push(exception(namespace, SERVICE_ACCOUNTS.kind, &name, &missing));
                }
            }
        }
        found
    }

    fn needs_by_namespace<'c>(
        &self,
        workloads: &[Workload<'c>],
        with_access: &[&Workload<'c>],
    ) -> BTreeMap<&'c str, Grants> {
        let mut needs = BTreeMap::<&str, Grants>::new();
        for workload in with_access {
            // No operator manages a Docker service.
            if !workload.object.meta.labels.contains_key(LABEL_DOCKER_SERVICE) {
                needs.entry(workload.namespace).or_default().extend(workload.needs.clone());
            }
        }

        // An operator's workload may run as a service account that has more than the operator.
        let uids = BTreeSet::from_iter(workloads.iter().map(|one| one.object.meta.uid.as_str()));
        for workload in workloads {
            let has_owner = !workload.object.meta.owner_references.is_empty();
            if let Some(account) = &workload.account
                && has_owner
                && !workload.is_owned_by_any(&uids)
            {
                let held = self.roles.host_grants_of_account(workload.namespace, account);
                needs.entry(workload.namespace).or_default().extend(held);
            }
        }
        needs
    }
}

fn exception(namespace: &str, kind: &str, name: &str, grants: &Grants) -> HostAccessException {
    HostAccessException {
        namespace: namespace.to_owned(),
        kind: kind.to_owned(),
        name: name.to_owned(),
        grants: grant::texts(grants),
        is_confirmed: false,
    }
}
