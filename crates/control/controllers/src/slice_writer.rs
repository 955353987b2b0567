//! Plans the writes of EndpointSlices: endpoints stay in their slices, so that a change of one pod
//! changes one slice.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::discovery::v1::{Endpoint, EndpointConditions, EndpointPort, EndpointSlice};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pontoon_cache::{Cache, Key};
use pontoon_ip_family::IpFamily;
use pontoon_model::resource;

use crate::edit;
use crate::endpoint_slices::delete;
use crate::generated_name;
use crate::plan::{Plan, PlanAction};
use crate::service_backends::ServiceBackend;

/// The maximum number of endpoints of a slice. It keeps writes small, however many there are.
const MAX_ENDPOINTS: usize = 100;

pub(crate) type Annotations = BTreeMap<String, String>;
/// Updates the annotations of a slice with these endpoints.
pub(crate) type Annotate<'a> = &'a dyn Fn(&[Endpoint], &mut Annotations);

/// Plans the slices of one object, such as a Service.
pub(crate) struct SliceWriter<'a> {
    /// The object, which is the controller of its slices.
    pub(crate) owner: &'a Key,
    pub(crate) uid: &'a str,
    pub(crate) labels: BTreeMap<String, String>,
    /// That of new slices.
    pub(crate) family: IpFamily,
    pub(crate) annotate: Annotate<'a>,
    /// Whether to keep an empty slice when no endpoints exist.
    pub(crate) keeps_empty: bool,
    pub(crate) cache: &'a Cache,
    pub(crate) plan: &'a mut Plan,
    /// The number of slices that the plan creates so far. The cache does not know their names yet.
    pub(crate) created: usize,
}

impl SliceWriter<'_> {
    /// Plans the slices for backends with the same ports; `slices` are the existing ones. New
    /// endpoints fill up existing slices before further slices are created.
    pub(crate) fn write(
        &mut self,
        ports: &[EndpointPort],
        slices: Vec<Arc<EndpointSlice>>,
        backends: Vec<ServiceBackend>,
    ) {
        let mut needs_empty_slice = self.keeps_empty && backends.is_empty();
        let mut remaining: BTreeMap<String, ServiceBackend> =
            backends.into_iter().map(|b| (b.uid().to_owned(), b)).collect();
        let mut contents: Vec<(Arc<EndpointSlice>, Vec<Endpoint>)> = Vec::new();
        for slice in slices {
            let listed = slice.endpoints.iter().flatten();
            let still_backed = listed.filter_map(|e| remaining.remove(pod_uid(e)?));
            let endpoints = still_backed.map(|backend| to_endpoint(&backend)).collect();
            contents.push((slice, endpoints));
        }
        let mut new_endpoints: Vec<Endpoint> = remaining.values().map(to_endpoint).collect();
        for (_, endpoints) in &mut contents {
            let room = MAX_ENDPOINTS.saturating_sub(endpoints.len()).min(new_endpoints.len());
            endpoints.extend(new_endpoints.drain(..room));
        }
        for (slice, endpoints) in contents {
            if endpoints.is_empty() && !needs_empty_slice {
                self.plan.push(delete(&slice));
            } else {
                // Without backends the first slice becomes the empty one.
                needs_empty_slice = false;
                self.update(&slice, endpoints);
            }
        }
        if needs_empty_slice {
            let no_endpoints: &[Endpoint] = &[];
            self.create(ports, no_endpoints);
        }
        for endpoints in new_endpoints.chunks(MAX_ENDPOINTS) {
            self.create(ports, endpoints);
        }
    }

    fn annotations(&self, endpoints: &[Endpoint], old: Option<Annotations>) -> Option<Annotations> {
        let mut annotations = old.unwrap_or_default();
        (self.annotate)(endpoints, &mut annotations);
        (!annotations.is_empty()).then_some(annotations)
    }

    fn update(&mut self, slice: &EndpointSlice, endpoints: Vec<Endpoint>) {
        let annotations = self.annotations(&endpoints, slice.metadata.annotations.clone());
        let has_same_endpoints = slice.endpoints.as_deref().unwrap_or_default() == endpoints;
        let has_same_metadata = slice.metadata.labels.as_ref() == Some(&self.labels)
            && slice.metadata.annotations.clone().unwrap_or_default()
                == annotations.clone().unwrap_or_default();
        if has_same_endpoints && has_same_metadata {
            return;
        }
        let mut updated = slice.clone();
        updated.endpoints = Some(endpoints);
        updated.metadata.labels = Some(self.labels.clone());
        updated.metadata.annotations = annotations;
        let name = slice.metadata.name.as_deref().unwrap_or_default();
        let key = Key::new(resource::ENDPOINT_SLICES, self.owner.namespace.as_deref(), name);
        self.plan.push(PlanAction::Update { key, body: edit::to_json(&updated) });
    }

    fn create(&mut self, ports: &[EndpointPort], endpoints: &[Endpoint]) {
        let uid = self.uid;
        let suffix = |n: u64| generated_name::hash_text(&(uid, n), generated_name::SUFFIX_LENGTH);
        let names = (0..).map(|n| generated_name::join(&self.owner.name, &suffix(n)));
        let is_free = |name: &String| {
            let key = Key::new(resource::ENDPOINT_SLICES, self.owner.namespace.as_deref(), name);
            self.cache.entry(&key).is_none()
        };
        let Some(name) = names.filter(is_free).nth(self.created) else { return };
        self.created += 1;
        let slice = EndpointSlice {
            address_type: self.family.name().to_owned(),
            endpoints: Some(endpoints.to_vec()),
            ports: Some(ports.to_vec()),
            metadata: ObjectMeta {
                name: Some(name),
                namespace: self.owner.namespace.clone(),
                labels: Some(self.labels.clone()),
                annotations: self.annotations(endpoints, None),
                owner_references: Some(vec![edit::controller_reference(self.owner, uid)]),
                ..ObjectMeta::default()
            },
        };
        self.plan.push(PlanAction::Create {
            resource: resource::ENDPOINT_SLICES,
            namespace: self.owner.namespace.clone(),
            body: edit::to_json(&slice),
        });
    }
}

fn pod_uid(endpoint: &Endpoint) -> Option<&str> {
    endpoint.target_ref.as_ref()?.uid.as_deref()
}

fn to_endpoint(backend: &ServiceBackend) -> Endpoint {
    Endpoint {
        addresses: vec![backend.address.clone()],
        conditions: Some(EndpointConditions {
            ready: Some(backend.ready),
            serving: Some(backend.serving),
            terminating: Some(backend.terminating),
        }),
        hostname: backend.hostname.clone(),
        node_name: backend.node.clone(),
        target_ref: Some(backend.reference()),
        zone: backend.zone.clone(),
        ..Endpoint::default()
    }
}
