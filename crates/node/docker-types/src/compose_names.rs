//! Finds a stack's container by the name that it has under Compose: its `container_name`, or a
//! default name such as `shop-db-1`.

use pontoon_model::docker::{ContainerSettings, annotation};
use pontoon_model::names::{ANNOTATION_CONTAINER, NAMESPACE_DEFAULT};
use pontoon_model::pod_state::PodExt;

use crate::error::{DockerError, DockerResult};
use crate::local::LocalContainer;

struct Match<'c> {
    position: usize,
    container: &'c LocalContainer,
    /// Whether the name is its `container_name`.
    is_chosen: bool,
    stack: String,
}

/// The position of the container with this name. A chosen name comes before a default name, and a
/// current replica before one that has ended or is being replaced.
///
/// # Errors
/// 400 if it is the default name of containers in two stacks.
pub fn position(containers: &[LocalContainer], name: &str) -> DockerResult<Option<usize>> {
    let all = containers.iter().enumerate();
    let found = Vec::from_iter(all.filter_map(|(position, one)| matching(position, one, name)));
    let best = found.iter().max_by_key(|one| {
        let pod = &one.container.pod;
        let created = pod.metadata.creation_timestamp.as_ref().map(|time| time.0);
        (one.is_chosen, !pod.is_terminating(), !pod.is_finished(), pod.is_ready(), created)
    });
    let Some(best) = best else { return Ok(None) };
    if !best.is_chosen
        && let Some(other) = found.iter().find(|other| other.stack != best.stack)
    {
        return Err(DockerError::bad_request(format!(
            "the stacks {} and {} both have a container named {name}; use its ID from `docker ps`",
            best.stack, other.stack
        )));
    }
    Ok(Some(best.position))
}

fn matching<'c>(position: usize, container: &'c LocalContainer, name: &str) -> Option<Match<'c>> {
    let meta = &container.pod.metadata;
    let settings: ContainerSettings = annotation(meta.annotations.as_ref(), ANNOTATION_CONTAINER)?;
    let compose = settings.of_container(&container.container).compose?;
    let is_chosen = compose.container_name.as_deref() == Some(name);

    // Docker's clients see the namespace as a prefix, so staging never has production's names.
    let unprefixed = match meta.namespace.as_deref().unwrap_or(NAMESPACE_DEFAULT) {
        NAMESPACE_DEFAULT => Some(name),
        namespace => name.strip_prefix(namespace).and_then(|rest| rest.strip_prefix('_')),
    };
    let is_default = compose.default_name(meta).is_some_and(|own| Some(&*own) == unprefixed);
    let stack = compose.stack;
    (is_chosen || is_default).then_some(Match { position, container, is_chosen, stack })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use pontoon_model::names::ANNOTATION_SLOT;
    use serde_json::{Value, json};

    use super::*;
    use crate::local::containers;

    fn replica(namespace: &str, compose: Value, slot: &str, phase: &str) -> LocalContainer {
        let settings = json!({"compose": compose}).to_string();
        let annotations = json!({ANNOTATION_CONTAINER: settings, ANNOTATION_SLOT: slot});
        let pod = json!({
            "metadata": {"namespace": namespace, "annotations": annotations},
            "spec": {"containers": [{"name": "main"}]},
            "status": {"phase": phase},
        });
        containers(&Arc::new(serde_json::from_value(pod).unwrap()), "node").remove(0)
    }

    #[test]
    fn a_name_means_one_container() {
        let of = |stack: &str, service: &str| json!({"stack": stack, "service": service});
        let named = json!({"stack": "blog", "service": "db", "containerName": "shop-db-1"});
        let all = [
            replica("default", of("shop", "web"), "1", "Running"),
            replica("default", of("shop", "web"), "1", "Failed"),
            replica("default", of("shop", "web"), "2", "Running"),
            replica("staging", of("shop", "web"), "1", "Running"),
            replica("default", of("shop", "seed"), "1", "Succeeded"),
            replica("default", named, "1", "Running"),
            replica("default", of("shop", "db"), "1", "Running"),
            replica("default", of("a-b", "c"), "1", "Running"),
            replica("default", of("a", "b-c"), "1", "Running"),
        ];
        for (name, expected) in [
            ("shop-web-1", Some(0)),
            ("shop-web-2", Some(2)),
            ("shop-web-3", None),
            ("staging_shop-web-1", Some(3)),
            ("shop-seed-1", Some(4)),
            ("shop-db-1", Some(5)),
            ("blog-db-1", None),
        ] {
            assert_eq!(position(&all, name), Ok(expected), "{name}");
        }
        assert!(position(&all, "a-b-c-1").unwrap_err().message.contains("both have a container"));
    }
}
