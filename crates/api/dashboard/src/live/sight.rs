//! What a user may list, in a form that is quick to ask for each row.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_diagnosis::Sight;
use pontoon_index::index::AUTOSCALERS;
use pontoon_model::resource::{self, Resource};

use crate::endpoint::{Action, Permissions};

/// The resources that rows are made of.
const SHOWN: [&str; 23] = [
    "configmaps",
    "controllerrevisions",
    "cronjobs",
    "daemonsets",
    "deployments",
    "endpoints",
    "events",
    AUTOSCALERS,
    "ingresses",
    "jobs",
    "namespaces",
    "networks",
    "nodes",
    "persistentvolumeclaims",
    "persistentvolumes",
    "pods",
    "replicasets",
    "replicationcontrollers",
    "secrets",
    "services",
    "stackdeployments",
    "stacks",
    "statefulsets",
];

/// Whether the user may list a resource in a namespace; the empty one is all of them.
pub(super) fn may_list(
    permissions: &dyn Permissions,
    resource: &Resource,
    namespace: &str,
) -> bool {
    let (group, resource) = (resource.group, resource.plural);
    permissions.allows(&Action { verb: "list", group, resource, namespace, ..Action::default() })
}

/// What a user may list at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Access {
    pub everywhere: Sight,
    /// Only the namespaces in which the user may list more.
    pub by_namespace: BTreeMap<String, Sight>,
    /// For the custom kinds that a tab asks for, the namespaces in which the user may list them.
    /// The empty one is all of them.
    pub custom: BTreeMap<String, BTreeSet<String>>,
}

impl Access {
    pub(super) fn of<'n>(
        permissions: &dyn Permissions,
        namespaces: impl Iterator<Item = &'n String>,
    ) -> Self {
        let (mut access, mut others) = (Self::default(), Vec::new());
        for resource in resource::ALL.iter().filter(|one| SHOWN.contains(&one.plural)) {
            if may_list(permissions, resource, "") {
                access.everywhere = access.everywhere | Sight::of(resource);
            } else if resource.namespaced {
                others.push((*resource, Sight::of(resource)));
            }
        }
        for namespace in namespaces {
            let allowed = others.iter().filter(|(one, _)| may_list(permissions, one, namespace));
            let sight = allowed.fold(Sight::NONE, |all, (_, one)| all | *one);
            if sight != Sight::NONE {
                access.by_namespace.insert(namespace.clone(), sight);
            }
        }
        access
    }

    /// The sight in a namespace; the empty one is for objects of the whole cluster.
    pub(super) fn within(&self, namespace: &str) -> Sight {
        self.everywhere | self.by_namespace.get(namespace).copied().unwrap_or_default()
    }

    /// What the user may list in at least one namespace.
    pub(super) fn somewhere(&self) -> Sight {
        self.by_namespace.values().fold(self.everywhere, |all, one| all | *one)
    }
}
