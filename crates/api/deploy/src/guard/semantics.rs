//! Admits a stack's pins, its takeover and the format of its version.

use pontoon_model::names::ANNOTATION_PINS;
use pontoon_stack_types::{COMPOSE_ONLY_PROTOCOL, Stack, VersionFormat};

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

/// A stack keeps the format of Swarm semantics while 0.6.0 may come back. Any other version without
/// the field `semantics` was written by hand, and gets today's format.
pub(super) fn settle_format(old: Option<&Stack>, new: &mut Stack, protocol: u32) {
    let is_old =
        old.is_some_and(|old| old.spec.version.format.is_swarm()) || new.spec.rollback_to.is_some();
    if !is_old || protocol >= COMPOSE_ONLY_PROTOCOL {
        new.spec.version.format = VersionFormat::Current;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_an_existing_stack_keeps_the_old_format_until_the_upgrade_is_final() {
        let swarm: Stack = serde_json::from_value(json!({"spec": {"version": {}}})).unwrap();
        let compose = Stack::default();
        for (old, protocol, is_swarm) in [
            (Some(&swarm), 10, true),
            (Some(&swarm), 11, false),
            (Some(&compose), 10, false),
            (None, 10, false),
        ] {
            let mut new = swarm.clone();
            settle_format(old, &mut new, protocol);
            assert_eq!(new.spec.version.format.is_swarm(), is_swarm, "{protocol}");
        }
    }
}
