//! Admits what comes with Compose semantics: the semantics themselves, pins and takeovers.

use pontoon_model::names::ANNOTATION_PINS;
use pontoon_model::stack::{STACK_APPS_PROTOCOL, Semantics, Stack, StackName};

use super::StackGuard;
use super::plan::is_deployment;

impl StackGuard {
    pub(super) fn admit_semantics(
        &self,
        name: &StackName,
        old: Option<&Stack>,
        new: &mut Stack,
        is_admin: bool,
    ) -> Result<(), &'static str> {
        let pins = old.and_then(|old| old.metadata.annotations.as_ref()?.get(ANNOTATION_PINS));
        let annotations = new.metadata.annotations.get_or_insert_default();
        annotations.remove(ANNOTATION_PINS);
        annotations.extend(pins.map(|pins| (ANNOTATION_PINS.to_owned(), pins.clone())));

        // It stops any container, and copies any path of a node.
        let is_over = old.is_some_and(|old| old.status.current > 0);
        if new.spec.version.takeover.is_some() && !is_admin && is_deployment(old, new) {
            if !is_over {
                return Err("only a cluster admin can take over a Compose project");
            }
            new.spec.version.takeover = None;
        }

        // Clients ask for Compose semantics for every new stack.
        if old.is_none()
            && new.preview().is_none()
            && self.reader.check_compose(name, &self.objects).is_err()
        {
            new.spec.version.semantics = Semantics::Swarm;
        }

        let spec = &new.spec;
        let is_compose = spec.version.semantics == Semantics::Compose
            || spec.git.iter().any(|git| git.compose_semantics);
        if is_compose && self.objects.store().protocol() < STACK_APPS_PROTOCOL {
            return Err("Compose semantics need all managers to have run this version for an hour");
        }
        Ok(())
    }
}
