//! The named volumes of sleeping stacks. No pod has them, but they must not be taken for unused.

use pontoon_agent_state::Assignments;
use pontoon_model::names::LABEL_DOCKER_STACK;
use pontoon_model::sleep::ANNOTATION_SLEEPING_VOLUMES;
use pontoon_mounts::NamedVolume;

/// Until a manager has sent the assignments, any volume of a stack may be one.
pub(super) fn may_include(assignments: &Assignments, volume: &NamedVolume) -> bool {
    if !assignments.complete {
        return volume.labels.contains_key(LABEL_DOCKER_STACK);
    }

    let annotations = assignments.slices.values().flat_map(|slice| &slice.metadata.annotations);
    let lists = annotations.filter_map(|all| all.get(ANNOTATION_SLEEPING_VOLUMES));
    lists.flat_map(|list| list.split(',')).any(|source| may_name(source, &volume.name))
}

/// The source of a mount can have placeholders, as for the number of a replica.
fn may_name(source: &str, volume: &str) -> bool {
    match source.split_once("{{").zip(source.rsplit_once("}}")) {
        Some(((start, _), (_, end))) => volume.starts_with(start) && volume.ends_with(end),
        None => source == volume,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_names_the_volumes_of_all_replicas() {
        assert!(may_name("data", "data") && may_name("data-{{.Task.Slot}}", "data-2"));
        assert!(!may_name("data", "data-2") && !may_name("{{.Task.Slot}}-data", "2-logs"));
    }
}
