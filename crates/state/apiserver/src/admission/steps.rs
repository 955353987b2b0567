//! The built-in steps of the admission chain, in their order. A kind asks for a step by an
//! [`Admission`]; Kubernetes calls them admission controllers.

use futures::future::BoxFuture;
use pontoon_model::certificate_request::{self, Requester};
use pontoon_model::object::Object;
use pontoon_model::resource::{Admission, NODES, Resource, VOLUME_ATTRIBUTES_CLASSES};
use pontoon_model::runtime_class;
use pontoon_model::status::Status;
use serde_json::Value;

use crate::admission::caller::Caller;
use crate::admission::pod_security::PodSecurity;
use crate::admission::{
    account, classes, dns_settings, node_labels, node_network, sign_in_settings, time_zone, volumes,
};
use crate::allocation::networks;
use crate::clock;
use crate::error::reject_invalid;
use crate::options::WrittenPart;
use crate::storage::Storage;

/// The write that a step is about.
pub(crate) struct Subject<'s> {
    pub(crate) storage: &'s Storage,
    pub(crate) caller: &'s Caller,
    pub(crate) resource: &'static Resource,
    pub(crate) sub: WrittenPart,
    /// The object's name, or its `generateName` while it has none.
    pub(crate) name: &'s str,
    /// `None` for a new object.
    pub(crate) old: Option<&'s Value>,
    /// The namespace of a new object, for the checks. The write depends on this version.
    pub(crate) namespace: Option<&'s Object>,
}

type Outcome<'o> = BoxFuture<'o, Result<(), Status>>;
type Mutate = for<'a> fn(&'a Subject<'a>, &'a mut Value) -> Outcome<'a>;
type Check = for<'a> fn(&'a Subject<'a>, &'a Value) -> Outcome<'a>;

/// A step, and the writes that it is for.
struct Step<Run> {
    applies: fn(&Subject<'_>) -> bool,
    run: Run,
}

/// What a new object gets from other objects. It runs again if a plugin has changed the object, so
/// running a step twice must be the same as running it once.
const MUTATIONS: &[Step<Mutate>] = &[
    Step {
        applies: |write| write.resource.admits(Admission::ServiceAccount),
        run: |write, pod| Box::pin(account::admit_account(write.storage, write.name, pod)),
    },
    Step {
        applies: |write| write.resource.admits(Admission::StorageClass),
        run: |write, claim| Box::pin(volumes::set_default_class(write.storage, claim)),
    },
    Step {
        applies: |write| write.resource == VOLUME_ATTRIBUTES_CLASSES,
        run: |_, class| {
            volumes::protect_attributes_class(class);
            Box::pin(std::future::ready(Ok(())))
        },
    },
    Step {
        applies: |write| write.resource.admits(Admission::IngressClass),
        run: |write, ingress| Box::pin(classes::set_ingress_class(write.storage, ingress)),
    },
    Step {
        applies: |write| write.resource.admits(Admission::RuntimeClass),
        run: |write, pod| Box::pin(classes::apply_runtime_class(write.storage, write.name, pod)),
    },
    Step {
        applies: |write| write.resource.admits(Admission::Priority),
        run: |write, pod| Box::pin(classes::set_priority(write.storage, write.name, pod)),
    },
    Step {
        applies: |write| write.resource.limit_ranger.is_some(),
        run: |write, object| {
            Box::pin(classes::set_default_limits(write.storage, write.resource, object))
        },
    },
];

/// What a valid object must fulfil because of other objects, or of this machine.
const CHECKS: &[Step<Check>] = &[
    Step {
        applies: |write| write.resource.admits(Admission::DefaultPriorityClass),
        run: |write, class| {
            Box::pin(classes::check_default_class(write.storage, write.name, class))
        },
    },
    Step {
        applies: |write| {
            write.resource.admits(Admission::StorageClass) && write.sub == WrittenPart::None
        },
        run: |write, claim| {
            let old = write.old.unwrap_or(claim);
            Box::pin(volumes::admit_expansion(
                write.storage,
                write.resource,
                write.name,
                old,
                claim,
            ))
        },
    },
    Step {
        applies: |write| {
            let ranger = write.resource.limit_ranger;
            ranger.is_some_and(|one| write.old.is_none() || one.changed_by == write.sub.name())
        },
        run: |write, object| {
            Box::pin(classes::check_limits(write.storage, write.resource, write.name, object))
        },
    },
    Step {
        applies: |write| write.resource.admits(Admission::TimeZone),
        run: |write, new| Box::pin(time_zone::admit(write.resource, write.name, new, write.old)),
    },
    Step {
        applies: |write| sign_in_settings::applies_to(write.resource, write.name),
        run: |write, new| Box::pin(sign_in_settings::check(write.caller.user(), new, write.old)),
    },
    Step {
        applies: |write| dns_settings::applies_to(write.resource, write.name),
        run: |write, new| Box::pin(dns_settings::check(write.storage, new, write.old)),
    },
    Step {
        applies: |write| node_network::applies_to(write.resource, write.name),
        run: |write, new| Box::pin(node_network::check(write.storage, new, write.old)),
    },
    Step {
        // The cluster's own writes are what keeps these labels in line with the node.
        applies: |write| write.resource == NODES && write.caller.client().is_some(),
        run: |write, new| {
            let check = |old| node_labels::check_node_labels(write.name, new, old);
            Box::pin(std::future::ready(write.old.map_or(Ok(()), check)))
        },
    },
    Step {
        applies: |write| crate::admission::pod_security::applies_to(write.resource),
        run: |write, new| Box::pin(check_pod_security(write, new)),
    },
];

/// Mutates a new object.
pub(crate) async fn mutate(write: &Subject<'_>, object: &mut Value) -> Result<(), Status> {
    for step in MUTATIONS {
        if (step.applies)(write) {
            (step.run)(write, object).await?;
        }
    }
    Ok(())
}

/// Removes from a new object the allocations that neither a client nor a plugin can choose.
pub(crate) fn strip_allocations(resource: &Resource, object: &mut Value) {
    if resource.admits(Admission::Networks) {
        networks::strip_attachments(object);
    }
}

/// Sets what only the server can, after all mutation.
pub(crate) fn complete(write: &Subject<'_>, object: &mut Value) -> Result<(), Status> {
    let resource = write.resource;
    if write.old.is_none() {
        strip_allocations(resource, object);
    }
    if let Some(old) = write.old.filter(|_| resource.admits(Admission::RuntimeClass)) {
        runtime_class::keep_handler(object, old);
    }
    if !resource.admits(Admission::CertificateRequest) {
        return Ok(());
    }
    let is_approval = write.sub == WrittenPart::Approval;
    match write.old {
        None => {
            let user = write.caller.user();
            let (name, uid, groups, extra) = (&user.user, &user.uid, &user.groups, &user.extra);
            certificate_request::set_requester(object, Requester { name, uid, groups, extra });
            Ok(())
        }
        Some(old) if is_approval || write.sub.is_status() => {
            let errors =
                certificate_request::update_status(object, old, is_approval, &clock::now());
            reject_invalid(resource, write.name, errors)
        }
        Some(_) => Ok(()),
    }
}

/// Checks a valid object.
pub(crate) async fn check(write: &Subject<'_>, object: &Value) -> Result<(), Status> {
    for step in CHECKS {
        if (step.applies)(write) {
            (step.run)(write, object).await?;
        }
    }
    Ok(())
}

async fn check_pod_security(write: &Subject<'_>, new: &Value) -> Result<(), Status> {
    let security = PodSecurity { storage: write.storage, caller: write.caller };
    match write.old {
        None => security.admit_new(write.resource, new, write.namespace),
        Some(old) => security.admit_update(write.resource, write.sub, new, old).await,
    }
}
