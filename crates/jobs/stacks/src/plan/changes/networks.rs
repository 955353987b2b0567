//! Stops a deployment that changes `internal` on a network. A network keeps its settings for life.

use pontoon_cache::{Cache, Key};
use pontoon_compose::{DeploymentInputs, DesiredObject, DesiredStack};
use pontoon_docker_types::spec::ReferenceKind;
use pontoon_model::networks::OverlayNetwork;
use pontoon_stack_types::plan::DestructiveChange;

use super::Transition;
use crate::shared::lines::{LINES_MAX, cut};

pub(super) fn changed_isolation(
    transition: &Transition<'_>,
    cache: &Cache,
) -> Vec<DestructiveChange> {
    let stack = &transition.desired.name;
    let differs = |network: &&DesiredObject| {
        let key = Key::new(network.kind.resource(), Some(&stack.namespace), network.object_name());
        let present = cache.entry(&key).filter(|entry| !entry.meta().is_terminating());
        let present = present.and_then(|entry| entry.object.typed::<OverlayNetwork>().ok());
        present.is_some_and(|present| is_internal(&present) != wants_internal(network))
    };
    let mut changed = Vec::from_iter(networks(transition.desired).filter(differs));
    if changed.is_empty() || transition.is_rollback {
        return Vec::new();
    }

    // A stack that already runs with this difference stays deployable.
    let inputs = DeploymentInputs::default();
    if let Some(old) = transition.old.and_then(|old| DesiredStack::of(stack, old, &inputs).ok()) {
        changed.retain(|new| {
            !networks(&old)
                .any(|it| it.name == new.name && wants_internal(it) == wants_internal(new))
        });
    }

    let conflict = |network: &DesiredObject| {
        let name = cut(&network.name);
        let message = format!(
            "the network {name} already exists, so `internal: {}` would have no effect. To replace \
             the network, give it another `name` in the Compose file",
            wants_internal(network)
        );
        DestructiveChange::conflict(format!("network={name}"), message)
    };
    changed.into_iter().take(LINES_MAX).map(conflict).collect()
}

fn networks(stack: &DesiredStack) -> impl Iterator<Item = &DesiredObject> {
    stack.objects.iter().filter(|object| object.kind == ReferenceKind::Network)
}

fn is_internal(network: &OverlayNetwork) -> bool {
    network.spec.internal == Some(true)
}

fn wants_internal(network: &DesiredObject) -> bool {
    serde_json::from_value(network.manifest.clone()).is_ok_and(|wanted| is_internal(&wanted))
}
