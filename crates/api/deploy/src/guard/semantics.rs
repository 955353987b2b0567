//! Admits what comes with Compose semantics: the semantics themselves, pins and takeovers.

use pontoon_model::names::ANNOTATION_PINS;
use pontoon_stack_types::{Semantics, Stack, StackSpec, StackVersion};
use pontoon_stacks::NeedsSwarm;

use super::plan::is_deployment;

/// Only the leader changes pins.
pub(super) fn keep_pins(old: Option<&Stack>, new: &mut Stack) {
    let pins = old.and_then(|old| old.metadata.annotations.as_ref()?.get(ANNOTATION_PINS));
    let annotations = new.metadata.annotations.get_or_insert_default();
    annotations.remove(ANNOTATION_PINS);
    annotations.extend(pins.map(|pins| (ANNOTATION_PINS.to_owned(), pins.clone())));
}

/// A takeover stops any container and copies any path of a node, so it needs a cluster admin.
pub(super) fn refuse_takeover(old: Option<&Stack>, new: &mut Stack) -> Result<(), &'static str> {
    if new.spec.version.takeover.is_some() && is_deployment(old, new) {
        if old.is_none_or(|old| old.status.current == 0) {
            return Err("only a cluster admin can take over a Compose project");
        }
        new.spec.version.takeover = None;
    }
    Ok(())
}

fn has_git_option(spec: &StackSpec) -> bool {
    spec.git.iter().any(|git| git.compose_semantics)
}

fn inherit(old: &StackVersion, new: &mut StackVersion) {
    new.semantics = old.semantics;
    if new.project_volumes.is_empty() {
        new.project_volumes.clone_from(&old.project_volumes);
    }
    if new.copied_files.is_empty() {
        new.copied_entries.clone_from(&old.copied_entries);
        new.copied_files.clone_from(&old.copied_files);
        new.copied_files
            .retain(|path, _| new.files.contains_key(path) || new.binary_files.contains_key(path));
    }
}

/// Decides the semantics of a write. `check` says whether a new stack could have those of Compose.
pub(super) fn settle(
    old: Option<&StackSpec>,
    new: &mut StackSpec,
    check: impl FnOnce() -> Result<(), NeedsSwarm>,
) -> Result<(), NeedsSwarm> {
    let deployed = old.map(|old| &old.version).filter(|version| version.is_deployable());
    if let Some(old) = deployed.filter(|old| old.semantics == Semantics::Compose) {
        // A client that doesn't know these fields leaves them out.
        if new.version.semantics == Semantics::Swarm && new.rollback_to.is_none() {
            inherit(old, &mut new.version);
        }
        return Ok(());
    }
    let adds_git_option = has_git_option(new) && !old.is_some_and(has_git_option);
    if new.version.semantics == Semantics::Swarm && !adds_git_option {
        return Ok(());
    }

    let version = &mut new.version;
    let depends_on_them = adds_git_option
        || deployed.is_some()
        || version.preview.is_some()
        || version.takeover.is_some()
        || !version.project_volumes.is_empty()
        || !version.copied_files.is_empty();
    match check() {
        Err(NeedsSwarm::RunningServices) if deployed.is_some() => Ok(()),
        // Clients ask for Compose semantics for every new stack.
        Err(_) if !depends_on_them => {
            version.semantics = Semantics::Swarm;
            Ok(())
        }
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use NeedsSwarm::RunningServices;
    use Semantics::{Compose, Swarm};

    use super::*;

    fn spec(semantics: Semantics) -> StackSpec {
        let mut spec = StackSpec::default();
        spec.version.files.insert("compose.yaml".to_owned(), String::new());
        spec.version.semantics = semantics;
        spec
    }

    #[test]
    fn only_a_new_stack_falls_back_to_swarm() {
        for (old, asked, cluster, expected) in [
            (None, Compose, Ok(()), Some(Compose)),
            (None, Swarm, Ok(()), Some(Swarm)),
            (None, Compose, Err(RunningServices), Some(Swarm)),
            (Some(Swarm), Swarm, Ok(()), Some(Swarm)),
            (Some(Swarm), Compose, Err(RunningServices), Some(Compose)),
            (Some(Compose), Swarm, Err(RunningServices), Some(Compose)),
        ] {
            let mut new = spec(asked);
            let result = settle(old.map(spec).as_ref(), &mut new, || cluster);
            assert_eq!(result.ok().map(|()| new.version.semantics), expected, "{old:?} {asked:?}");
        }
    }

    #[test]
    fn a_rollback_can_undo_the_switch() {
        let mut new = StackSpec { rollback_to: Some(1), ..spec(Swarm) };
        settle(Some(&spec(Compose)), &mut new, || Ok(())).unwrap();
        assert_eq!(new.version.semantics, Swarm);
    }

    #[test]
    fn a_version_with_uploads_does_not_fall_back() {
        let mut new = spec(Compose);
        new.version.project_volumes.entry("data".to_owned()).or_default();
        assert!(settle(None, &mut new, || Err(RunningServices)).is_err());
    }
}
