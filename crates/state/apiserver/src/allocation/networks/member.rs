//! Admission of pods and Services to the `Network`s that their annotation names: each gets an
//! address, and the annotation [`ANNOTATION_ATTACHMENTS`] with the settings that its node needs.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use pontoon_model::names::{
    ANNOTATION_ATTACHMENTS, ANNOTATION_NETWORKS, ANNOTATION_ONE_OFF_UNTIL, ANNOTATION_SHARED,
    LABEL_HOSTNAME, NAMESPACE_DEFAULT,
};
use pontoon_model::networks::{
    DRIVER_BRIDGE, NetworkAttachment, NetworkRequest, OverlayNetwork, attachments, parse_requests,
};
use pontoon_model::object::Object;
use pontoon_model::resource::{NETWORKS, PODS, Resource};
use pontoon_model::status::Status;
use pontoon_store::{Compare, Read};
use serde_json::{Value, json};
use uuid::Uuid;

use super::{FIELD, refused};
use crate::allocation::{Allocation, AllocationChanges, first_free, members_prefix};
use crate::body::metadata_mut;
use crate::clock;
use crate::error::{invalid_value, object_error};
use crate::storage::Storage;

/// The networks that an object requests.
#[derive(PartialEq)]
struct RequestedNetworks<'o> {
    /// The annotation.
    text: &'o str,
    /// Whether the object gets addresses. A headless Service does not: only its pods have them.
    with_addresses: bool,
}

/// The networks that an object requests; `None` if it requests none, or is a pod that has ended.
fn requested_networks<'o>(resource: &Resource, object: &'o Value) -> Option<RequestedNetworks<'o>> {
    let text = object["metadata"]["annotations"][ANNOTATION_NETWORKS].as_str()?.trim();
    let spec = &object["spec"];
    if text.is_empty() || resource.strategy.has_ended(object) {
        return None;
    }
    let is_headless = spec["clusterIP"] == "None";
    Some(RequestedNetworks { text, with_addresses: resource == PODS || !is_headless })
}

/// The present attachments of a pod or Service.
fn attachments_in(object: &Value) -> Vec<NetworkAttachment> {
    let text = object["metadata"]["annotations"][ANNOTATION_ATTACHMENTS].as_str();
    text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
}

fn allocations(attachments: &[NetworkAttachment]) -> BTreeSet<Allocation> {
    let allocation = |attachment: &NetworkAttachment| {
        Some(Allocation::Member(Uuid::parse_str(&attachment.uid).ok()?, attachment.address))
    };
    attachments.iter().filter_map(allocation).collect()
}

/// The addresses in networks that an object with these annotations has.
pub(crate) fn attachments_of(annotations: &BTreeMap<String, String>) -> BTreeSet<Allocation> {
    allocations(&attachments(annotations))
}

/// Sets or removes the attachments. Clients cannot change them.
fn set_attachments(object: &mut Value, text: Option<&str>) {
    let meta = metadata_mut(object);
    if let Some(text) = text {
        let annotations = meta.entry("annotations").or_insert_with(|| json!({}));
        if annotations.is_null() {
            *annotations = json!({});
        }
        // Another type is left to validation.
        if let Some(annotations) = annotations.as_object_mut() {
            annotations.insert(ANNOTATION_ATTACHMENTS.to_owned(), json!(text));
        }
    } else if let Some(annotations) = meta.get_mut("annotations").and_then(Value::as_object_mut) {
        annotations.remove(ANNOTATION_ATTACHMENTS);
    }
}

/// Removes the attachments that a client has sent in a new object.
pub(crate) fn strip_attachments(object: &mut Value) {
    set_attachments(object, None);
}

/// Restores the attachments in an update, whatever the client has sent.
pub(crate) fn keep_attachments(new: &mut Value, old: &Value) {
    set_attachments(new, old["metadata"]["annotations"][ANNOTATION_ATTACHMENTS].as_str());
}

/// Takes the addresses of an object that has ended.
pub(crate) fn leave_ended(resource: &Resource, object: &mut Value) -> AllocationChanges {
    let has_ended = resource.strategy.has_ended(object);
    let attachments = if has_ended { attachments_in(object) } else { Vec::new() };
    if attachments.is_empty() {
        return AllocationChanges::default();
    }
    set_attachments(object, None);
    AllocationChanges { released: allocations(&attachments), ..AllocationChanges::default() }
}

/// A pod or Service that joins networks.
struct NewMember<'j> {
    resource: &'static Resource,
    name: &'j str,
    object: &'j Value,
    with_addresses: bool,
    /// How networks and addresses are read.
    read: Read,
}

/// A network that is joined.
struct TargetNetwork {
    object: Object,
    typed: OverlayNetwork,
    uid: Uuid,
    subnet: Ipv4Net,
    gateway: Ipv4Addr,
}

/// Allocates an address for a pod or Service in each requested network, and releases those in
/// other networks. Keeps existing addresses if possible.
pub(crate) async fn join_networks(
    storage: &Storage,
    resource: &'static Resource,
    name: &str,
    new: &mut Value,
    old: Option<&Value>,
    read: Read,
) -> Result<AllocationChanges, Status> {
    let asked = requested_networks(resource, new);
    if asked == old.and_then(|old| requested_networks(resource, old)) {
        return Ok(AllocationChanges::default());
    }
    let with_addresses = asked.as_ref().is_some_and(|asked| asked.with_addresses);
    let requests = match &asked {
        None => Vec::new(),
        Some(asked) => {
            parse_requests(asked.text).map_err(|why| invalid(resource, name, asked.text, &why))?
        }
    };
    let before = old.map(attachments_in).unwrap_or_default();
    let member = NewMember { resource, name, object: new, with_addresses, read };
    let (after, conditions) = attach(storage, &member, &requests, &before).await?;
    let text = (!after.is_empty()).then(|| serde_json::to_string(&after)).transpose();
    let text = text.map_err(|error| Status::internal(error.to_string()))?;
    set_attachments(new, text.as_deref());
    let changes = AllocationChanges::between(&allocations(&before), &allocations(&after));
    Ok(AllocationChanges { conditions, ..changes })
}

/// The attachments for these requests, and the conditions that the joined networks have not
/// changed. `before` are the present attachments.
async fn attach(
    storage: &Storage,
    member: &NewMember<'_>,
    requests: &[NetworkRequest],
    before: &[NetworkAttachment],
) -> Result<(Vec<NetworkAttachment>, Vec<Compare>), Status> {
    let (mut attachments, mut conditions) = (Vec::new(), Vec::new());
    let mut joined = BTreeSet::new();
    if !requests.is_empty() {
        member.check_network()?;
    }
    for request in requests {
        let network = requested_network(storage, member, request).await?;
        if !joined.insert(network.uid) {
            return Err(member.invalid(request, "the network is named twice"));
        }
        let uid = &network.object.meta.uid;
        let present = before.iter().find(|attachment| attachment.uid == *uid);
        if present.is_none() {
            member.check_admission(&network)?;
            let revision = network.object.meta.resource_version;
            conditions.push(Compare::unchanged(network.object.key(), revision));
        }
        if member.with_addresses {
            let address = member_address(storage, member, request, &network, present).await?;
            attachments.push(network.attachment(request, address));
        }
    }
    Ok((attachments, conditions))
}

/// Reads a requested network, if the namespace may use it.
async fn requested_network(
    storage: &Storage,
    member: &NewMember<'_>,
    request: &NetworkRequest,
) -> Result<TargetNetwork, Status> {
    let own_namespace = member.object["metadata"]["namespace"].as_str().unwrap_or_default();
    let namespace = request.namespace.as_deref().unwrap_or(own_namespace);
    let label = format!("{namespace}/{}", request.name);
    let not_shared = || {
        let why = format!(
            "cannot join the network {label}: pods and Services can only join networks of their own namespace, and those of the namespace {NAMESPACE_DEFAULT} with the annotation {ANNOTATION_SHARED}=true"
        );
        member.refused("NetworkNotShared", &why)
    };
    let is_own = namespace == own_namespace;
    if !is_own && namespace != NAMESPACE_DEFAULT {
        return Err(not_shared());
    }
    let load = |read| storage.load(NETWORKS, Some(namespace), &request.name, read);
    let found = match load(member.read).await {
        // This member's copy of the store may be stale.
        Err(status) if status.is_not_found() && member.read == Read::Local => {
            load(Read::Linearizable).await
        }
        found => found,
    };
    let object = match found {
        Ok(object) => object,
        Err(status) if status.is_not_found() => {
            let why = format!("the network {label} was not found");
            return Err(member.refused("NetworkNotFound", &why));
        }
        Err(status) => return Err(status),
    };
    let is_shared = object.meta.annotations.get(ANNOTATION_SHARED).is_some_and(|v| v == "true");
    if !is_own && !is_shared {
        return Err(not_shared());
    }
    TargetNetwork::read(object)
}

/// The address of a member: the requested one, the present one, or a free one.
async fn member_address(
    storage: &Storage,
    member: &NewMember<'_>,
    request: &NetworkRequest,
    network: &TargetNetwork,
    present: Option<&NetworkAttachment>,
) -> Result<Ipv4Addr, Status> {
    let present = present.map(|attachment| attachment.address);
    if let Some(requested) = request.address().map_err(|why| member.invalid(request, &why))? {
        if present == Some(requested) {
            return Ok(requested);
        }
        if !network.is_member_address(requested) {
            let why = format!("{requested} is not an address for pods in {}", network.subnet);
            return Err(member.invalid(request, &why));
        }
        let key = Allocation::Member(network.uid, requested).key();
        return match storage.key_value(key, Read::Linearizable).await? {
            None => Ok(requested),
            Some(holder) => {
                let holder = super::deletion::describe(&String::from_utf8_lossy(&holder.value));
                let why = format!("the address {requested} is that of {holder}");
                Err(member.refused("AddressInUse", &why))
            }
        };
    }
    if let Some(present) = present {
        return Ok(present);
    }
    let uid = network.uid;
    let prefix = members_prefix(&network.object.meta.uid);
    let candidates = network.candidates(clock::random());
    let allocation = move |address| Allocation::Member(uid, address);
    first_free(storage, &prefix, candidates, allocation).await?.ok_or_else(|| {
        let (label, larger) = (network.label(), network.subnet.prefix_len().saturating_sub(2));
        let why = format!(
            "all addresses of the network {label} are in use; create it anew with a larger subnet: 0.0.0.0/{larger} is any free one of four times the size (in a Compose file, `ipam: {{config: [{{subnet: 0.0.0.0/{larger}}}]}}`)"
        );
        member.refused("NetworkFull", &why)
    })
}

impl NewMember<'_> {
    fn refused(&self, reason: &str, why: &str) -> Status {
        refused(self.resource, self.name, FIELD, reason, why)
    }

    fn invalid(&self, request: &NetworkRequest, why: &str) -> Status {
        invalid(self.resource, self.name, &request.name, why)
    }

    /// Rejects objects that cannot join networks.
    fn check_network(&self) -> Result<(), Status> {
        let spec = &self.object["spec"];
        let why = if spec["hostNetwork"] == true {
            "a pod with `hostNetwork` has the node's network alone"
        } else if spec["type"] == "ExternalName" {
            "a Service of the type ExternalName is not in the cluster"
        } else {
            return Ok(());
        };
        Err(invalid(self.resource, self.name, "", why))
    }

    /// Checks that the object may become a member.
    fn check_admission(&self, network: &TargetNetwork) -> Result<(), Status> {
        let (label, spec) = (network.label(), &network.typed.spec);
        if network.object.meta.is_terminating() {
            let why = format!("the network {label} is being deleted");
            return Err(self.refused("NetworkTerminating", &why));
        }
        if self.resource != PODS {
            return Ok(());
        }
        let mut owners =
            self.object["metadata"]["ownerReferences"].as_array().into_iter().flatten();
        // A one-off task has its service as an owner, but not as its controller.
        let is_one_off =
            self.object["metadata"]["annotations"][ANNOTATION_ONE_OFF_UNTIL].is_string();
        let is_task = owners.any(|owner| owner["controller"] == true || is_one_off);
        if spec.attachable == Some(false) && !is_task {
            let why = format!(
                "the network {label} is not attachable: only pods with a controller can join it"
            );
            return Err(self.refused("NetworkNotAttachable", &why));
        }
        let pod = &self.object["spec"];
        let node =
            spec.node_name.as_deref().filter(|_| spec.driver.as_deref() == Some(DRIVER_BRIDGE));
        let is_on =
            |node: &str| pod["nodeName"] == node || pod["nodeSelector"][LABEL_HOSTNAME] == node;
        if let Some(node) = node.filter(|node| !is_on(node)) {
            let why = format!(
                "the network {label} is on the node {node} only: add the nodeSelector {LABEL_HOSTNAME}={node}"
            );
            return Err(self.refused("NetworkOnOtherNode", &why));
        }
        Ok(())
    }
}

impl TargetNetwork {
    fn read(object: Object) -> Result<Self, Status> {
        let typed: OverlayNetwork = object.typed().map_err(|e| object_error(&e))?;
        let uid = Uuid::parse_str(&object.meta.uid).ok();
        let addresses = uid.zip(typed.spec.range()).zip(typed.spec.gateway_address());
        let Some(((uid, subnet), gateway)) = addresses else {
            let key = object.key();
            return Err(Status::internal(format!("the stored network {key} has no valid subnet")));
        };
        Ok(Self { object, typed, uid, subnet, gateway })
    }

    /// The namespace and name, for messages.
    fn label(&self) -> String {
        let meta = &self.object.meta;
        format!("{}/{}", meta.namespace.as_deref().unwrap_or_default(), meta.name)
    }

    fn is_member_address(&self, address: Ipv4Addr) -> bool {
        let reserved = [self.subnet.network(), self.subnet.broadcast(), self.gateway];
        self.subnet.contains(&address) && !reserved.contains(&address)
    }

    /// All addresses for members, beginning at a random one. So the address of a deleted pod is not
    /// reused soon: its node may be partitioned, and still run it.
    fn candidates(&self, random: u64) -> impl Iterator<Item = Ipv4Addr> + Clone + use<> {
        let pool = self.typed.spec.pool().unwrap_or(self.subnet);
        let first = u32::from(pool.network());
        let count = u64::from(u32::from(pool.broadcast()) - first) + 1;
        let start = random % count;
        let reserved = [self.subnet.network(), self.subnet.broadcast(), self.gateway];
        (0..count)
            .map(move |i| Ipv4Addr::from(first + u32::try_from((start + i) % count).unwrap_or(0)))
            .filter(move |address| !reserved.contains(address))
    }

    fn attachment(&self, request: &NetworkRequest, address: Ipv4Addr) -> NetworkAttachment {
        let (meta, spec) = (&self.object.meta, &self.typed.spec);
        NetworkAttachment {
            namespace: meta.namespace.clone().unwrap_or_default(),
            network: meta.name.clone(),
            uid: meta.uid.clone(),
            vni: spec.vni.unwrap_or_default(),
            address,
            subnet: self.subnet,
            gateway: self.gateway,
            interface: request.interface.clone().unwrap_or_default(),
            aliases: request.aliases.clone(),
            internal: spec.internal == Some(true),
            encrypted: spec.encrypted == Some(true),
            mtu: spec.mtu,
        }
    }
}

/// 422 for the annotation.
fn invalid(resource: &Resource, name: &str, value: &str, why: &str) -> Status {
    const MAX_CHARS: usize = 200;
    let shown: String = value.chars().take(MAX_CHARS).collect();
    let error = invalid_value(FIELD, &format!("{shown:?}"), why);
    Status::invalid(resource, name, vec![error.into()])
}
