//! The users as which controllers write. Policies exempt Kubernetes' controllers by these names.

use std::sync::Arc;

use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_rbac::{Identity, MASTERS};

use crate::leader::context::Leader;

/// The controllers whose writes pass no webhook. Two react to dead nodes, which a webhook whose pod
/// was on such a node must not prevent. The third deletes the objects of a deleted definition,
/// whose operator is usually gone by then.
const EXEMPT: [&str; 3] = ["node-lifecycle-controller", "postgrespair-controller", "crd-finalizer"];

/// The leader for the writes of a controller.
pub(in crate::leader) fn as_controller(leader: Leader, controller: &str) -> Leader {
    let objects = leader.objects.as_user(Arc::new(user_of(controller)));
    let objects = if EXEMPT.contains(&controller) { objects.without_plugins() } else { objects };
    Leader { objects, ..leader }
}

fn user_of(controller: &str) -> Identity {
    let account = match controller {
        "tokens-controller" => return Identity::new("system:kube-controller-manager", []),
        "crd-finalizer" | "crd-naming-controller" | "kubernetes-service-controller" => {
            return Identity::new("system:apiserver", [MASTERS.to_owned()]);
        }
        "daemonset-controller" => "daemon-set-controller",
        "endpointslice-mirroring-controller" => "endpointslicemirroring-controller",
        "garbage-collector" => "generic-garbage-collector",
        "load-balancer-controller" => "service-controller",
        "node-ipam-controller" | "node-lifecycle-controller" | "taint-eviction-controller" => {
            "node-controller"
        }
        "persistentvolume-controller" => "persistent-volume-binder",
        "replicationcontroller-controller" => "replication-controller",
        "root-ca-certificate-publisher" => "root-ca-cert-publisher",
        same => same,
    };
    let no_uid = "";
    Identity::service_account(NAMESPACE_SYSTEM, account, no_uid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn controllers_have_the_accounts_that_kubernetes_gives_them() {
        let users: Vec<_> =
            pontoon_controllers::ALL.iter().map(|one| user_of(one.name).user).collect();
        for account in [
            "daemon-set-controller",
            "endpointslicemirroring-controller",
            "generic-garbage-collector",
            "persistent-volume-binder",
            "replicaset-controller",
            "replication-controller",
            "root-ca-cert-publisher",
            "service-controller",
        ] {
            let user = format!("system:serviceaccount:kube-system:{account}");
            assert!(users.contains(&user), "{account}");
        }
        for exempt in EXEMPT {
            assert!(pontoon_controllers::ALL.iter().any(|one| one.name == exempt), "{exempt}");
        }
    }
}
