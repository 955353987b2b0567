//! Deletion of `Network`s. The deletion of a network with members is refused, unless all members
//! are being deleted: then the network is removed after the last of them. So the objects of an
//! application can be deleted in any order.

use pontoon_model::names::{ANNOTATION_NETWORKS, FINALIZER_NETWORK, FINALIZER_ORPHAN};
use pontoon_model::networks::{NetworkUsers, parse_requests};
use pontoon_model::object::{Object, OwnerReference};
use pontoon_model::resource::{ALL, Admission, NAMESPACES, NETWORKS, Resource, SERVICES};
use pontoon_model::status::Status;
use pontoon_store::{Compare, CompareOp, Operand, Range, Read, prefix_end};

use super::refused;
use crate::allocation::members_prefix;
use crate::error::{object_error, read_error};
use crate::storage::Storage;

/// The longest chain of owners of a pod, such as a Job and its CronJob.
const OWNERS_MAX: usize = 4;
/// How many members the error names.
const NAMED_MAX: usize = 5;

/// The condition that the network with this uid has no members.
pub(crate) fn no_members(uid: &str) -> Compare {
    let prefix = members_prefix(uid);
    let end = Some(prefix_end(prefix.as_bytes()));
    Compare { end, ..Compare::new(prefix, CompareOp::Equal, Operand::Create(0)) }
}

/// The resource, namespace and name of the holder of an allocation, by its key.
fn parse_holder(key: &str) -> Option<(&'static Resource, &str, &str)> {
    let mut holders = ALL.iter().copied().filter(|holder| holder.admits(Admission::Networks));
    holders.find_map(|resource| {
        let (namespace, name) = resource.parse_key(key)?;
        Some((resource, namespace?, name))
    })
}

/// The holder of an allocation, for messages: `pod default/web`.
pub(crate) fn describe(key: &str) -> String {
    match parse_holder(key) {
        Some((resource, namespace, name)) => {
            format!("the {} {namespace}/{name}", resource.singular)
        }
        None => format!("the key {key}"),
    }
}

/// The finalizer that a deleted network needs: it stays while its members are being deleted.
pub(crate) async fn finalizer_of_network(
    storage: &Storage,
    network: &Object,
) -> Result<Option<&'static str>, Status> {
    Ok(check_unused(storage, network).await?.then_some(FINALIZER_NETWORK))
}

/// Rejects the deletion of a network that is in use. Returns whether it still has members.
async fn check_unused(storage: &Storage, network: &Object) -> Result<bool, Status> {
    let range = Range::prefix(members_prefix(&network.meta.uid));
    let response = storage.store().range(range, Read::Linearizable).await;
    let members = response.map_err(|e| read_error(&e))?.kvs;
    let namespace = network.meta.namespace.as_deref().unwrap_or_default();
    // All members in a terminating namespace will be deleted.
    let namespace = storage.load(NAMESPACES, None, namespace, Read::Local).await;
    if namespace.is_ok_and(|namespace| namespace.meta.is_terminating()) {
        return Ok(!members.is_empty());
    }
    let mut users = Vec::new();
    for member in &members {
        let key = String::from_utf8_lossy(&member.value);
        if is_staying(storage, &key).await? {
            users.push(key.into_owned());
        }
        if users.len() > NAMED_MAX {
            break;
        }
    }
    if users.is_empty() {
        users = headless_users(storage, network).await?;
    }
    if users.is_empty() {
        return Ok(!members.is_empty());
    }
    Err(in_use(network, users))
}

/// The refusal for a network whose users have these keys. Its causes name the first of them.
fn in_use(network: &Object, mut keys: Vec<String>) -> Status {
    let has_others = keys.len() > NAMED_MAX;
    keys.sort_unstable_by_key(|key| describe(key));
    keys.truncate(NAMED_MAX);

    let named = Vec::from_iter(keys.iter().map(|key| describe(key))).join(", ");
    let why = format!("it is in use by {named}{}", if has_others { " and others" } else { "" });
    let mut status = refused(NETWORKS, &network.meta.name, "", NetworkUsers::REASON, &why);

    let named = keys.iter().filter_map(|key| parse_holder(key)).collect();
    status
        .details
        .get_or_insert_default()
        .causes
        .extend(NetworkUsers { named, has_others }.causes());
    status
}

/// Whether the pod or Service with this key is not being deleted, directly or through an owner.
async fn is_staying(storage: &Storage, key: &str) -> Result<bool, Status> {
    let Some((resource, namespace, name)) = parse_holder(key) else { return Ok(false) };
    let Some(mut object) = find(storage, resource, namespace, name).await? else {
        return Ok(false);
    };
    for _ in 0..OWNERS_MAX {
        let meta = &object.meta;
        // If the workload was deleted with the propagation policy `Orphan`, its pods stay.
        let is_orphaning = meta.finalizers.iter().any(|f| f == FINALIZER_ORPHAN);
        if meta.is_terminating() && !is_orphaning {
            return Ok(false);
        }
        let Some(owner) = meta.controller().cloned() else { return Ok(true) };
        match find_owner(storage, &owner, namespace).await? {
            ControllerLookup::Exists(found) => object = found,
            // The garbage collector will delete the object.
            ControllerLookup::Gone => return Ok(false),
            ControllerLookup::Unknown => return Ok(true),
        }
    }
    Ok(true)
}

/// Looks up the controller of an object.
async fn find_owner(
    storage: &Storage,
    owner: &OwnerReference,
    namespace: &str,
) -> Result<ControllerLookup, Status> {
    let Some(resource) = storage.kinds().registry().stored_of_kind(&owner.api_version, &owner.kind)
    else {
        return Ok(ControllerLookup::Unknown);
    };
    let found = find(storage, resource, namespace, &owner.name).await?;
    Ok(match found.filter(|found| found.meta.uid == owner.uid) {
        Some(found) => ControllerLookup::Exists(found),
        None => ControllerLookup::Gone,
    })
}

/// Reads an object, as it was when the members were listed or later: that was a linearizable
/// read, and there can be thousands of them.
async fn find(
    storage: &Storage,
    resource: &'static Resource,
    namespace: &str,
    name: &str,
) -> Result<Option<Object>, Status> {
    match storage.load(resource, Some(namespace), name, Read::Local).await {
        Ok(found) => Ok(Some(found)),
        Err(status) if status.is_not_found() => Ok(None),
        Err(status) => Err(status),
    }
}

/// The keys of the headless Services in the network. They have no address there.
async fn headless_users(storage: &Storage, network: &Object) -> Result<Vec<String>, Status> {
    let own_namespace = network.meta.namespace.as_deref().unwrap_or_default();
    let mut users = Vec::new();
    for service in storage.load_all(SERVICES, None, Read::Local).await?.objects {
        let Some(text) = service.meta.annotations.get(ANNOTATION_NETWORKS) else { continue };
        let namespace = service.meta.namespace.as_deref().unwrap_or_default();
        let is_user = parse_requests(text).unwrap_or_default().iter().any(|request| {
            request.name == network.meta.name
                && request.namespace.as_deref().unwrap_or(namespace) == own_namespace
        });
        let value = service.value().map_err(|e| object_error(&e))?;
        if is_user && value["spec"]["clusterIP"] == "None" && !service.meta.is_terminating() {
            users.push(service.key());
        }
    }
    Ok(users)
}

/// The controller of an object.
enum ControllerLookup {
    Exists(Object),
    /// It was deleted.
    Gone,
    /// The cluster does not have its kind.
    Unknown,
}
