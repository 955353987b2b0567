//! Relations between objects, such as a pod and its claims, which are the keys of an index of the
//! cache.

use ipnet::Ipv4Net;
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod, Service};
use k8s_openapi::api::networking::v1::Ingress;
use k8s_openapi::api::storage::v1::{CSINode, CSIStorageCapacity, VolumeAttachment};
use pontoon_model::conditions::ConditionExt;
use pontoon_model::ip_families::node_prefix;
use pontoon_model::names::{
    ANNOTATION_ANY_PORT, CHANNEL_SECRET_PREFIX, CONDITION_INGRESS_UNAVAILABLE, LABEL_CONTROL_PLANE,
    LABEL_DOCKER_STACK, LABEL_INGRESS, LABEL_SERVICE_NAME, MANAGER_CONTROLLERS,
};
use pontoon_model::node_paths::current_report;
use pontoon_model::node_state::NodeExt;
use pontoon_model::paths::PathFault;
use pontoon_model::resource::{CRON_JOBS, DEPLOYMENTS, ENDPOINT_SLICES, JOBS, SECRETS};
use pontoon_model::traefik::ANNOTATION_DEPENDS_ON;
use pontoon_model::{csi, docker_volumes, load_balancer, networks, volumes};
use pontoon_routes::gateway::objects::Reference;
use pontoon_routes::ingress::References;
use serde_json::Value;

use crate::entry::CachedObject;
use crate::gateway::GatewayObject;
use crate::operators::secret_of_certificate;

/// A value by which the cache finds objects.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Relation {
    /// Ingresses, Gateways and routes that name this host.
    Host(String),
    /// Ingresses and Gateways that name the Secret with this namespace and name.
    ServedWith(String, String),
    /// Certificates of cert-manager that name the Secret with this namespace and name.
    IssuedInto(String, String),
    /// Ingresses and routes that lead to the Service with this namespace and name.
    RoutesTo(String, String),
    /// Routes with a parent of this namespace and name.
    ChildOf(String, String),
    /// Gateways and routes of other namespaces that name a Secret or a Service in this one.
    RefersInto(String),
    /// Generated Ingresses that depend on the object `PLURAL/NAMESPACE-NAME`.
    DependsOn(String),
    /// Nodes whose label says that they serve Ingresses.
    ChosenForIngress,
    /// Ready nodes whose pods reach those of no other node.
    Isolated,
    /// The other ready nodes whose pods do not reach those of this node.
    CutFrom(String),
    /// Pods that use the claim with this namespace and name.
    UserOf(String, String),
    /// Claims without a volume, by their StorageClass; `None` if they wait for a default class.
    Unbound(Option<String>),
    /// Claims that are bound to this volume, or request it.
    ClaimOf(String),
    /// Volumes that are bound to, or reserved for, the claim with this namespace and name.
    VolumeOf(String, String),
    /// Volumes that no claim has, by their StorageClass.
    Free(String),
    /// Volumes that can be used on this node only.
    On(String),
    /// PersistentVolumes that stand for this volume of a CSI driver, and nodes that list it.
    Handle(String),
    /// Claims and volumes that have this VolumeAttributesClass, or are getting it.
    WithAttributes(String),
    /// VolumeAttachments of this PersistentVolume.
    AttachmentOf(String),
    /// VolumeAttachments to this node.
    AttachedTo(String),
    /// CSINodes with this driver.
    Runs(String),
    /// CSIStorageCapacities of this StorageClass.
    CapacityOf(String),
    /// The records of the volumes that have this name in Docker.
    RecordOf(String),
    /// Such records that a task of this slot has had.
    UsedInSlot(String),
    /// Deployments, Jobs and CronJobs in this namespace with this label of a stack.
    InStack(String, String),
    /// Pods and Services with an address in the `Network` with this uid.
    MemberOf(String),
    /// Services whose status the controller of load balancers writes, unless a setting forbids it.
    Balanced,
    /// Other Services that it must know: they have an address or a port that it might grant, or
    /// still have its condition.
    Exposed,
    /// Autoscalers whose target has this namespace and name.
    Scales(String, String),
    /// Services in this namespace with exactly this selector, whose labels are sorted.
    Selects(String, Vec<(String, String)>),
    /// EndpointSlices of the Service with this namespace and name.
    SliceOf(String, String),
    /// Nodes that are managers.
    Manager,
    /// Nodes that say that their proxy does not serve.
    WithoutProxy,
    /// Nodes with this range of pods; `None` if they wait for one.
    PodRange(Option<Ipv4Net>),
    /// Nodes without an IPv6 range of pods.
    WithoutIpv6,
    /// Secrets of notification channels.
    Channel,
}

/// The relations of an object. Most pods have none.
pub(crate) fn of(entry: &CachedObject) -> Vec<Relation> {
    let mut all = of_kind(entry);
    all.extend(of_csi(entry));
    all.extend(of_paths(entry));
    all.extend(of_node(entry));
    all
}

fn of_node(entry: &CachedObject) -> Vec<Relation> {
    let Some(node) = entry.get::<Node>() else { return Vec::new() };
    let range = node.spec.as_ref().and_then(|spec| spec.pod_cidr.as_ref()?.parse().ok());
    let lacks_proxy =
        node.condition(CONDITION_INGRESS_UNAVAILABLE).is_some_and(ConditionExt::is_true);

    let mut all = vec![Relation::PodRange(range)];
    all.extend(node_prefix(node).is_none().then_some(Relation::WithoutIpv6));
    all.extend(entry.meta().labels.contains_key(LABEL_CONTROL_PLANE).then_some(Relation::Manager));
    all.extend(lacks_proxy.then_some(Relation::WithoutProxy));
    all
}

/// The relations that a node has by its own report of bad paths.
fn of_paths(entry: &CachedObject) -> Vec<Relation> {
    let Some(mut report) = entry.get::<Node>().and_then(|node| current_report(node)) else {
        return Vec::new();
    };
    if report.is_isolated {
        return vec![Relation::Isolated];
    }

    report.paths.retain(|_, path| {
        !matches!(path.fault, PathFault::OverlayCut | PathFault::TunnelCut | PathFault::Relayed(_))
    });
    report.paths.into_keys().map(Relation::CutFrom).collect()
}

/// The relations that an object has because of CSI drivers.
pub fn of_csi(entry: &CachedObject) -> Vec<Relation> {
    let mut all = Vec::new();
    if let Some(volume) = entry.get::<PersistentVolume>() {
        all.extend(csi::VolumeId::of(volume).map(|id| Relation::Handle(id.to_string())));
        let class = volume.spec.as_ref().and_then(|s| s.volume_attributes_class_name.clone());
        all.extend(class.map(Relation::WithAttributes));
    } else if let Some(claim) = entry.get::<PersistentVolumeClaim>() {
        let (spec, status) = (claim.spec.as_ref(), claim.status.as_ref());
        let change = status.and_then(|status| status.modify_volume_status.as_ref());
        let classes = [
            spec.and_then(|spec| spec.volume_attributes_class_name.clone()),
            status.and_then(|status| status.current_volume_attributes_class_name.clone()),
            change.and_then(|change| change.target_volume_attributes_class_name.clone()),
        ];
        all.extend(classes.into_iter().flatten().map(Relation::WithAttributes));
    } else if let Some(node) = entry.get::<Node>() {
        let names = csi::attached_to(node).chain(csi::in_use_on(node));
        all.extend(names.map(|name| Relation::Handle(name.to_owned())));
    } else if let Some(attachment) = entry.get::<VolumeAttachment>() {
        let spec = &attachment.spec;
        all.extend(spec.source.persistent_volume_name.clone().map(Relation::AttachmentOf));
        all.push(Relation::AttachedTo(spec.node_name.clone()));
    } else if let Some(node) = entry.get::<CSINode>() {
        all.extend(node.spec.drivers.iter().map(|driver| Relation::Runs(driver.name.clone())));
    } else if let Some(capacity) = entry.get::<CSIStorageCapacity>() {
        all.push(Relation::CapacityOf(capacity.storage_class_name.clone()));
    }
    all
}

fn of_kind(entry: &CachedObject) -> Vec<Relation> {
    let memberships = || {
        let attachments = networks::attachments(&entry.meta().annotations).into_iter();
        attachments.map(|attachment| Relation::MemberOf(attachment.uid))
    };
    let namespace = || entry.meta().namespace.clone().unwrap_or_default();
    if let Some(pod) = entry.get::<Pod>() {
        return volumes::claim_names(pod)
            .map(|claim| Relation::UserOf(namespace(), claim))
            .chain(memberships())
            .collect();
    }
    if [DEPLOYMENTS, JOBS, CRON_JOBS].contains(&entry.object.resource) {
        let stack = entry.meta().labels.get(LABEL_DOCKER_STACK);
        return Vec::from_iter(stack.map(|stack| Relation::InStack(namespace(), stack.clone())));
    }
    if let Some(autoscaler) = entry.get::<HorizontalPodAutoscaler>() {
        return vec![Relation::Scales(namespace(), autoscaler.spec.scale_target_ref.name.clone())];
    }
    if let Some(service) = entry.get::<Service>() {
        let selector = service.spec.as_ref().and_then(|spec| spec.selector.clone());
        let selects = selector.map(|labels| Relation::Selects(namespace(), Vec::from_iter(labels)));
        return memberships().chain(of_load_balancer(entry)).chain(selects).collect();
    }
    if entry.object.resource == ENDPOINT_SLICES {
        let service = entry.meta().labels.get(LABEL_SERVICE_NAME);
        return Vec::from_iter(service.map(|name| Relation::SliceOf(namespace(), name.clone())));
    }
    if entry.object.resource == SECRETS && entry.meta().name.starts_with(CHANNEL_SECRET_PREFIX) {
        return vec![Relation::Channel];
    }
    if let Some(claim) = entry.get::<PersistentVolumeClaim>() {
        let class = volumes::class_of_claim(claim).map(str::to_owned);
        return vec![match volumes::volume_name(claim) {
            Some(volume) => Relation::ClaimOf(volume.to_owned()),
            None => Relation::Unbound(class),
        }];
    }
    if let Some(object) = entry.gateway() {
        return of_gateway(object, &namespace());
    }
    if let Some(secret) = secret_of_certificate(entry) {
        return vec![Relation::IssuedInto(namespace(), secret)];
    }
    let Some(volume) = entry.get::<PersistentVolume>() else {
        return of_ingress(entry);
    };
    let claim = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    let text = |text: &Option<String>| text.clone().unwrap_or_default();
    let owner = match claim {
        Some(claim) => Relation::VolumeOf(text(&claim.namespace), text(&claim.name)),
        None => Relation::Free(volumes::class_of_volume(volume).to_owned()),
    };
    let node = volumes::nodes_with_data(volume).into_iter().map(Relation::On);
    let name = docker_volumes::recorded_name(volume).map(|name| Relation::RecordOf(name.into()));
    let slots = docker_volumes::VolumeUse::of(volume).slots.into_keys().map(Relation::UsedInSlot);
    [owner].into_iter().chain(node).chain(name).chain(slots).collect()
}

/// The relations by which the cache finds an Ingress, or a node that is chosen to serve.
fn of_ingress(entry: &CachedObject) -> Vec<Relation> {
    if ingress_label(entry) == Some("true") {
        return vec![Relation::ChosenForIngress];
    }
    let Some(ingress) = entry.get::<Ingress>() else { return Vec::new() };
    let References { hosts, secrets, services, .. } = References::of(ingress);
    let namespace = || entry.meta().namespace.clone().unwrap_or_default();
    let secrets = secrets.into_iter().map(|name| Relation::ServedWith(namespace(), name));
    let services = services.into_iter().map(|name| Relation::RoutesTo(namespace(), name));
    let used = entry.meta().annotations.get(ANNOTATION_DEPENDS_ON).into_iter();
    let used = used.flat_map(|all| all.split(',')).map(|one| Relation::DependsOn(one.to_owned()));
    hosts.into_keys().map(Relation::Host).chain(secrets).chain(services).chain(used).collect()
}

/// The relations of a Gateway or a route in the namespace `own`.
fn of_gateway(object: &GatewayObject, own: &str) -> Vec<Relation> {
    let mut all = Vec::from_iter(object.hosts().into_iter().cloned().map(Relation::Host));
    let mut add = |relation: fn(String, String) -> Relation, one: &Reference, needs_grant: bool| {
        let namespace = one.namespace(own);
        all.push(relation(namespace.to_owned(), one.name.clone()));
        all.extend(
            (needs_grant && namespace != own).then(|| Relation::RefersInto(namespace.into())),
        );
    };
    match object {
        GatewayObject::Gateway(spec) => {
            let named = spec.listeners.iter().flat_map(|listener| &listener.tls.certificate_refs);
            named.for_each(|secret| add(Relation::ServedWith, secret, true));
        }
        GatewayObject::Route(_, spec, _) => {
            spec.parent_refs.iter().for_each(|parent| add(Relation::ChildOf, parent, false));
            spec.backends().for_each(|backend| add(Relation::RoutesTo, backend, true));
        }
        GatewayObject::Class(_) | GatewayObject::Grant(_) => {}
    }
    all
}

/// The value of a node's label that says whether it serves Ingresses.
pub fn ingress_label(entry: &CachedObject) -> Option<&str> {
    entry.get::<Node>()?.metadata.labels.as_ref()?.get(LABEL_INGRESS).map(String::as_str)
}

/// How the controller of load balancers is concerned with an object, if it is.
pub fn of_load_balancer(entry: &CachedObject) -> Option<Relation> {
    let service = entry.get::<Service>()?;
    let has_condition = load_balancer::condition(service).is_some();
    let has_address = load_balancer::status_addresses(service).next().is_some();
    // An earlier version may have dropped the field manager of another controller.
    let is_foreign = || match has_address && !has_condition {
        true => status_managers(entry).is_empty() || has_foreign_status(entry),
        false => has_foreign_status(entry),
    };
    if load_balancer::is_served(service) && !is_foreign() {
        return Some(Relation::Balanced);
    }
    let has_any_port = entry.meta().annotations.contains_key(ANNOTATION_ANY_PORT);
    (has_condition || has_address || has_any_port).then_some(Relation::Exposed)
}

/// Whether another field manager than the controllers owns `status.loadBalancer.ingress`.
pub fn has_foreign_status(entry: &CachedObject) -> bool {
    status_managers(entry).iter().any(|manager| manager != MANAGER_CONTROLLERS)
}

/// The field managers that own `status.loadBalancer.ingress`. An empty list has none.
fn status_managers(entry: &CachedObject) -> Vec<String> {
    let Ok((object, Some(managed_fields))) = entry.object.value_and_managed_fields() else {
        return Vec::new();
    };
    if object["status"]["loadBalancer"]["ingress"].as_array().is_none_or(Vec::is_empty) {
        return Vec::new();
    }
    let entries: Vec<Value> = serde_json::from_str(&managed_fields).unwrap_or_default();
    let owns = |one: &&Value| !one["fieldsV1"]["f:status"]["f:loadBalancer"]["f:ingress"].is_null();
    let name = |one: &Value| one["manager"].as_str().unwrap_or_default().to_owned();
    entries.iter().filter(owns).map(name).collect()
}
