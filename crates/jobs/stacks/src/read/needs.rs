//! The grants that a stack's services need. Pure.
//!
//! They are read from the objects that would be stored, and not from the Compose file. So it does
//! not matter by which field, label, ID or variable the file has named something.

pub(crate) mod attachments;
pub(crate) mod ports;
#[cfg(test)]
pub(crate) mod tests;
mod volumes;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{PodSpec, PodTemplateSpec};
use pontoon_cache::{Cache, CachedObject, Key};
use pontoon_compose::{DesiredService, DesiredStack};
use pontoon_controllers::label_routes::named_by_labels;
use pontoon_docker_types::AssumedReferences;
use pontoon_docker_types::names::{object_name, set_labels};
use pontoon_docker_types::networks::builtin;
use pontoon_docker_types::spec::{
    self, InNamespace, ReferenceKind, ReferencedObject, References, ServiceTarget,
};
use pontoon_image::{DefaultRegistry, ImageReference};
use pontoon_model::docker::ComposeSettings;
use pontoon_model::grant::{self, ANY, Grant, GrantKind, Grants};
use pontoon_model::image_namespace::registry_namespace;
use pontoon_model::names::{ANNOTATION_NETWORKS, LABEL_DOCKER_STACK};
use pontoon_model::networks::parse_requests;
use pontoon_model::object::Object;
use pontoon_model::pod_references;
use pontoon_model::pod_security::{CheckedPod, beyond_baseline};
use pontoon_model::resource::{Resource, SECRETS};
use pontoon_model::stack::{StackName, build_namespace, build_prefix};
use serde_json::Value;

use self::volumes::OwnVolumes;
use crate::shared::workloads::{own_name, workloads_of};

/// What tells whose an image is.
#[derive(Clone, Debug, Default)]
pub struct ImageNames {
    pub default_registry: DefaultRegistry,
    /// The port of the cluster's own registry.
    pub api_port: u16,
}

impl ImageNames {
    /// The grant that a stack needs for the build of another stack, or for an image of another
    /// namespace.
    pub(crate) fn need(&self, stack: &StackName, image: &ImageReference) -> Option<Grant> {
        let name = image.fully_qualified(&self.default_registry).name();
        let is_foreign = match build_namespace(&name) {
            Some(_) => !name.starts_with(&build_prefix(&stack.namespace, &stack.name)),
            None => {
                registry_namespace(&name, self.api_port).is_some_and(|own| own != stack.namespace)
            }
        };
        is_foreign.then(|| GrantKind::Image.of(name))
    }
}

/// What to tell somebody whose stack lacks these grants.
#[must_use]
pub fn advice(stack: &StackName, missing: &Grants) -> String {
    let command = format!("pontoon stack grant {} {}", stack.argument(), grant::arguments(missing));
    format!(
        "the deploy needs permissions that the stack doesn't have; to grant them, run `{command}`"
    )
}

/// A new stack gets the services that Docker's clients have started under its name, and with them
/// their data.
pub(crate) fn of_takeover(stack: &StackName, cache: &Cache) -> Grants {
    workloads_of(stack, cache).map(|workload| GrantKind::Service.of(own_name(workload))).collect()
}

/// What a stack's services use now. Its version may lack them: their profile can be off, or its
/// deployment has failed.
pub(crate) fn of_existing(stack: &StackName, names: ImageNames, cache: &Cache) -> Grants {
    let scope = Scope::of_existing(stack, names, cache);
    let needs = |workload: &Arc<CachedObject>| {
        let value = workload.object.value().unwrap_or_default();
        scope.of_workload(workload.object.resource, &value, cache)
    };
    workloads_of(stack, cache).flat_map(needs).collect()
}

/// What belongs to a stack, and so needs no grant.
pub(crate) struct Scope {
    stack: StackName,
    names: ImageNames,
    /// By their names in Kubernetes. One that exists without the stack's label fails the rollout.
    objects: BTreeSet<(ReferenceKind, String)>,
    /// The names by which the options of a site can mean one of its services.
    services: BTreeSet<String>,
    volumes: OwnVolumes,
}

impl Scope {
    pub(crate) fn new(desired: &DesiredStack, names: ImageNames, cache: &Cache) -> Self {
        let objects =
            desired.objects.iter().map(|object| (object.kind, object.object_name().to_owned()));
        let names_of = |service: &DesiredService| [service.name.clone(), service.spec.name.clone()];
        Self {
            stack: desired.name.clone(),
            names,
            objects: objects.collect(),
            services: desired.services.iter().flat_map(names_of).collect(),
            volumes: OwnVolumes::new(&desired.name, true, cache),
        }
    }

    /// That of the services which exist, whichever version they are of.
    pub(crate) fn of_existing(stack: &StackName, names: ImageNames, cache: &Cache) -> Self {
        let label = stack.label();
        let objects_of = |kind: ReferenceKind| {
            let all = cache.entries(kind.resource(), Some(&stack.namespace));
            let own = all
                .filter(|(_, entry)| entry.meta().labels.get(LABEL_DOCKER_STACK) == Some(&label));
            own.map(move |(key, _)| (kind, key.name.clone()))
        };
        let kinds = [ReferenceKind::Network, ReferenceKind::Secret, ReferenceKind::Config];

        let prefix = format!("{}_", stack.name);
        let services = workloads_of(stack, cache).map(|workload| own_name(workload));
        let services = services.flat_map(|name| [name, name.strip_prefix(&prefix).unwrap_or(name)]);
        Self {
            stack: stack.clone(),
            names,
            objects: kinds.into_iter().flat_map(objects_of).collect(),
            services: services.map(str::to_owned).collect(),
            volumes: OwnVolumes::new(stack, false, cache),
        }
    }

    /// A service that cannot be translated needs nothing, because it cannot be written either.
    pub(crate) fn of_service(&self, service: &DesiredService, cache: &Cache) -> Grants {
        let namespace = &self.stack.namespace;
        let target = ServiceTarget::new(namespace, &service.spec.name);
        let existing = InNamespace { cache, namespace };
        let references = ExpectedReferences { existing, assumed: RefCell::default() };
        let Ok(mut objects) = spec::render(&service.spec, &target, &references) else {
            return Grants::new();
        };
        set_labels(&mut objects.workload, &objects.labels);

        let needs = self.of_workload(objects.kind.resource(), &objects.workload, cache);
        let needs = needs.into_iter().map(|need| references.by_docker_name(need));
        needs.chain(ports::published(&service.spec)).collect()
    }

    pub(crate) fn of_workload(
        &self,
        resource: &'static Resource,
        workload: &Value,
        cache: &Cache,
    ) -> Grants {
        let key = Key::new(resource, Some(&self.stack.namespace), "");
        let object = Object::from_value(resource, workload.clone(), 0).ok();
        let entry = object.and_then(|object| CachedObject::read(&key, object).ok());
        let parts = entry.as_ref().and_then(|entry| {
            let template = spec::pod_template(entry)?;
            Some((
                entry,
                template,
                template.spec.as_ref()?,
                CheckedPod::in_object(resource, workload)?,
            ))
        });
        // What cannot be read may use anything.
        let Some((entry, template, pod, checked)) = parts else {
            return Grants::from(GrantKind::ALL.map(|kind| kind.of(ANY)));
        };

        let mut needs = beyond_baseline(&checked);
        needs.extend(self.volumes.needs(template, &checked, cache));
        self.add_references(template, pod, cache, &mut needs);
        self.add_sites(entry, cache, &mut needs);

        let images =
            pod.containers.iter().filter_map(|container| container.image.as_ref()?.parse().ok());
        needs.extend(images.filter_map(|image| self.names.need(&self.stack, &image)));
        needs
    }

    fn add_references(
        &self,
        template: &PodTemplateSpec,
        pod: &PodSpec,
        cache: &Cache,
        needs: &mut Grants,
    ) {
        for used in pod_references::of_content(pod) {
            let kind = if used.resource == SECRETS {
                ReferenceKind::Secret
            } else {
                ReferenceKind::Config
            };
            needs.extend(self.of_object(kind, &used.name, cache));
        }

        let annotations = template.metadata.as_ref().and_then(|meta| meta.annotations.as_ref());
        let networks =
            annotations.and_then(|all| parse_requests(all.get(ANNOTATION_NETWORKS)?).ok());
        for network in networks.unwrap_or_default() {
            needs.extend(self.of_object(ReferenceKind::Network, &network.name, cache));
        }
        let compose = template.metadata.as_ref().and_then(ComposeSettings::of);
        let owner = compose.and_then(|compose| compose.network_of);
        needs.extend(owner.map(|name| GrantKind::Network.of(format!("container:{name}"))));
    }

    fn add_sites(&self, workload: &CachedObject, cache: &Cache, needs: &mut Grants) {
        let named = named_by_labels(workload);
        let hosts = named.hosts.iter().map(|host| if host.is_empty() { ANY } else { host });
        needs.extend(hosts.map(|host| GrantKind::Domain.of(host)));

        let secrets = named.secrets.iter().map(|secret| object_name(secret));
        needs.extend(
            secrets.filter_map(|secret| self.of_object(ReferenceKind::Secret, &secret, cache)),
        );
        let services = named.services.into_iter().filter(|name| !self.services.contains(name));
        needs.extend(services.map(|name| GrantKind::Service.of(name)));
    }

    /// The grant for an object with this name in Kubernetes, which has the name that users know.
    fn of_object(&self, kind: ReferenceKind, name: &str, cache: &Cache) -> Option<Grant> {
        if self.objects.contains(&(kind, name.to_owned())) {
            return None;
        }
        let entry = cache.entry(&Key::new(kind.resource(), Some(&self.stack.namespace), name));
        let name = entry.map_or(name, |entry| own_name(entry));
        Some(grant_for(kind, name))
    }
}

fn grant_for(kind: ReferenceKind, name: &str) -> Grant {
    match kind {
        ReferenceKind::Secret => GrantKind::Secret.of(name),
        ReferenceKind::Config => GrantKind::Config.of(name),
        ReferenceKind::Network => GrantKind::Network.of(name),
    }
}

/// The objects that exist, and those that the rollout will have created.
struct ExpectedReferences<'c> {
    existing: InNamespace<'c>,
    /// The names in Docker of the missing ones, by the grants for their names in Kubernetes.
    assumed: RefCell<BTreeMap<Grant, String>>,
}

impl ExpectedReferences<'_> {
    /// A need as it will be named once its object exists.
    fn by_docker_name(&self, need: Grant) -> Grant {
        let name = self.assumed.borrow().get(&need).cloned();
        Grant { value: name.unwrap_or(need.value), ..need }
    }
}

impl References for ExpectedReferences<'_> {
    fn find(&self, kind: ReferenceKind, target: &str) -> Option<ReferencedObject> {
        let is_builtin =
            [builtin::HOST, builtin::BRIDGE].iter().any(|network| network.is_swarm(target));
        self.existing.find(kind, target).or_else(|| {
            let assumed = AssumedReferences.find(kind, target);
            let assumed = assumed.filter(|_| !is_builtin || kind != ReferenceKind::Network)?;
            self.assumed.borrow_mut().insert(grant_for(kind, &assumed.object), target.to_owned());
            Some(assumed)
        })
    }

    fn named(
        &self,
        kind: ReferenceKind,
        namespace: &str,
        object: &str,
    ) -> Option<ReferencedObject> {
        self.existing.named(kind, namespace, object)
    }
}
