//! Maps between stacks and their Ingresses. Nodes only know which Ingress served a request.

use std::collections::BTreeSet;

use k8s_openapi::api::networking::v1::Ingress;
use pontoon_cache::{Cache, CachedObject, Key};
use pontoon_model::names::LABEL_DOCKER_STACK;
use pontoon_model::resource::INGRESSES;
use pontoon_model::stack::StackName;

/// The stack of an Ingress that is named as `NAMESPACE/NAME`.
#[must_use]
pub fn stack_of(cache: &Cache, ingress: &str) -> Option<StackName> {
    let (namespace, name) = ingress.split_once('/')?;
    owner(cache, cache.entry(&Key::new(INGRESSES, Some(namespace), name))?)
}

/// A stack's Ingresses, as `NAMESPACE/NAME`.
#[must_use]
pub fn ingresses_of(cache: &Cache, stack: &StackName) -> BTreeSet<String> {
    let all = cache.entries(INGRESSES, Some(&stack.namespace));
    let own = all.filter(|(_, ingress)| owner(cache, ingress).as_ref() == Some(stack));
    own.map(|(key, _)| format!("{}/{}", stack.namespace, key.name)).collect()
}

/// Whether this names an Ingress, rather than a Gateway API route, and the Ingress is gone.
#[must_use]
pub fn is_deleted(cache: &Cache, ingress: &str) -> bool {
    ingress.split_once('/').is_some_and(|(namespace, name)| {
        !name.contains('/') && cache.get::<Ingress>(Some(namespace), name).is_none()
    })
}

fn owner(cache: &Cache, ingress: &CachedObject) -> Option<StackName> {
    let (key, workload) = cache.by_uid(ingress.controller()?)?;
    StackName::of_label(key.namespace(), workload.meta().labels.get(LABEL_DOCKER_STACK)?)
}
