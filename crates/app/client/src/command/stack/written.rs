//! Decides whether a later deployment contains a command's change. Pure.
//!
//! Each write of a stack starts from the one before, and interrupts its rollout. So `env set`
//! during a deploy ships the deploy's code, and the deploy has to report that outcome.

use std::collections::BTreeMap;

use pontoon_stack_types::rollback::has_same_source;
use pontoon_stack_types::{
    Adjustment, DeploymentSpec, ImageRequest, Stack, StackControls, StackSpec, StackVersion,
};

/// A stack as a command has written it.
pub(in crate::command) struct Written {
    pub stack: Stack,
    /// What the stack asked for until then.
    pub replaced: StackSpec,
}

impl Written {
    /// For a commit, whose version the leader writes later.
    pub(in crate::command) fn without_version(stack: Stack) -> Self {
        Self { replaced: stack.spec.clone(), stack }
    }

    pub(super) fn is_in_deployment(&self, later: &DeploymentSpec) -> bool {
        later.request != self.replaced.request
            && self.is_in(&later.version, later.images.as_ref(), later.rollback_to.is_some())
    }

    pub(super) fn is_in_spec(&self, later: &StackSpec) -> bool {
        self.is_in(&later.version, later.image_request(), later.rollback_to.is_some())
    }

    /// Without `images`, a deployment resolves all tags.
    fn is_in(
        &self,
        later: &StackVersion,
        images: Option<&ImageRequest>,
        is_rollback: bool,
    ) -> bool {
        let spec = &self.stack.spec;
        let (before, own) = (&self.replaced.version, &spec.version);
        if let Some(adjustment) = &own.controls.adjustment {
            return keeps_adjustment(adjustment, &own.controls, &later.controls);
        }

        let resolves = |images: &&ImageRequest| images.resolve_all || !images.services.is_empty();
        let own_tags = spec.image_request().filter(resolves).filter(|_| spec.rollback_to.is_none());
        let keeps_tags = own_tags.is_none_or(|own| {
            let covers = |later: &ImageRequest| {
                later.resolve_all || (!own.resolve_all && own.services.is_subset(&later.services))
            };
            !is_rollback && images.is_none_or(covers)
        });

        let has_new_source = !has_same_source(before, own);
        let has_new_settings = settings(before) != settings(own);
        if spec.rollback_to.is_some() && !has_new_source && !has_new_settings {
            // Only its digests differ, and later deployments don't get those.
            return false;
        }
        let is_release = has_new_source || own_tags.is_some();
        let keeps_source = !is_release || has_same_source(own, later);
        // A command that has changed nothing still promises what it has written.
        let nothing = StackVersion::default();
        let before = if is_release || has_new_settings { before } else { &nothing };

        keeps_tags
            && keeps_source
            && keeps_entries(&before.variables, &own.variables, &later.variables)
            && keeps_entries(&before.domains, &own.domains, &later.domains)
            && (hosts(before) == hosts(own) || hosts(own) == hosts(later))
            && (before.stopped == own.stopped || own.stopped == later.stopped)
    }
}

fn hosts(version: &StackVersion) -> &[String] {
    version.app.as_ref().map_or(&[], |app| &app.hosts)
}

fn settings(version: &StackVersion) -> impl PartialEq {
    (&version.variables, &version.domains, hosts(version), version.stopped)
}

/// Whether each entry that was added, changed or removed is still that way.
fn keeps_entries<T: PartialEq>(
    before: &BTreeMap<String, T>,
    own: &BTreeMap<String, T>,
    later: &BTreeMap<String, T>,
) -> bool {
    let mut keys = before.keys().chain(own.keys());
    keys.all(|key| before.get(key) == own.get(key) || own.get(key) == later.get(key))
}

fn keeps_adjustment(adjustment: &Adjustment, own: &StackControls, later: &StackControls) -> bool {
    let keeps_count = |name: &String| own.scale.get(name) == later.scale.get(name);
    match adjustment {
        Adjustment::Scale(counts) => counts.keys().all(keeps_count),
        Adjustment::Resize(resize) => {
            resize.counts.keys().all(keeps_count)
                && resize.services.iter().all(|name| own.limits.get(name) == later.limits.get(name))
        }
        Adjustment::Restart(_) => {
            let mut restarts = own.restarts.iter().filter(|(name, _)| adjustment.affects(name));
            restarts.all(|(name, count)| later.restarts.get(name) >= Some(count))
        }
        Adjustment::Maintenance(is_on) => later.maintenance == *is_on,
        Adjustment::Database(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use pontoon_stack_types::ServiceScale;

    use super::*;

    type Command = fn(&mut StackSpec);

    fn set(spec: &mut StackSpec, name: &str, value: &str) {
        spec.version.variables.insert(name.to_owned(), value.to_owned());
    }

    fn deploy(spec: &mut StackSpec, code: &str) {
        spec.version.files.insert("compose.yaml".to_owned(), code.to_owned());
        spec.images = Some(ImageRequest::resolve_all(""));
    }

    fn scale(spec: &mut StackSpec, replicas: u32) {
        let controls = &mut spec.version.controls;
        controls.scale.insert("web".to_owned(), ServiceScale { replicas, declared: 1 });
        controls.adjustment = Some(Adjustment::Scale([("web".to_owned(), replicas)].into()));
    }

    fn survives(own: Command, later: Command) -> bool {
        let mut replaced = StackSpec::default();
        deploy(&mut replaced, "old");
        set(&mut replaced, "A", "old");
        set(&mut replaced, "B", "old");
        replaced.images = Some(ImageRequest::keep(""));

        let mut stack = Stack { spec: replaced.clone(), ..Stack::default() };
        own(&mut stack.spec);
        let mut next = stack.spec.clone();
        later(&mut next);
        Written { stack, replaced }.is_in_spec(&next)
    }

    #[test]
    fn a_change_survives_unless_it_is_overwritten() {
        let (new, newer): (Command, Command) = (|it| deploy(it, "new"), |it| deploy(it, "newer"));
        let (set_a, set_b): (Command, Command) = (|it| set(it, "A", "1"), |it| set(it, "B", "1"));
        let redeploy: Command = |it| deploy(it, "old");
        let keep_tags: Command = |it| it.images = Some(ImageRequest::keep(""));

        assert!(survives(new, set_a));
        assert!(survives(new, new));
        assert!(survives(set_a, set_b));
        assert!(survives(set_a, new));
        assert!(survives(redeploy, set_a));
        assert!(survives(|it| scale(it, 3), |it| scale(it, 3)));

        assert!(!survives(new, newer));
        assert!(!survives(redeploy, new));
        assert!(!survives(redeploy, keep_tags));
        assert!(!survives(redeploy, |it| it.rollback_to = Some(1)));
        assert!(!survives(set_a, |it| set(it, "A", "2")));
        assert!(!survives(|it| set(it, "A", "old"), set_a));
        assert!(!survives(|it| it.version.variables.clear(), set_a));
        assert!(!survives(|it| scale(it, 3), |it| scale(it, 2)));
        assert!(!survives(|it| it.rollback_to = Some(1), set_a));
    }
}
