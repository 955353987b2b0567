//! Finds a node that has not said whether its containers write to a stack's new data. Pure.
//!
//! Such a node can't pass the check for a second writer. Its containers may still run, or start
//! again when it returns.

use std::collections::BTreeSet;

use pontoon_cache::Cache;
use pontoon_compose::DesiredStack;
use pontoon_controllers::fencing::{is_out_of_service, recover_command};
use pontoon_controllers::volumes::nodes_meeting;
use pontoon_docker_types::app::AppService;
use pontoon_docker_types::spec::TaskMount;
use pontoon_services::mounted::{Mounted, Storage, constraints};
use pontoon_stack_types::Takeover;
use pontoon_stack_types::plan::DestructiveChange;

use crate::plan::host_needs::Facts;
use crate::read::takeover::new_data;

pub(super) fn conflict(
    desired: &DesiredStack,
    present: &[AppService],
    takeover: Option<&Takeover>,
    facts: &Facts,
    cache: &Cache,
) -> Option<DestructiveChange> {
    new_data(desired, present).into_iter().find_map(|(service, mount)| {
        let mut nodes = possible_writers(desired, service, mount, takeover, cache).into_iter();
        let node = nodes.find(|it| !facts.contains_key(it) && !is_out_of_service(cache, it))?;
        let message = format!(
            "node {node} is not responding, and a container there may already write to {}; start \
             the node, or if it is powered off for good, run `{}`",
            mount.source,
            recover_command(&node)
        );
        Some(DestructiveChange::conflict(format!("node={node}"), message))
    })
}

/// The nodes on which a container could write to the files that a service gets with this mount.
fn possible_writers(
    desired: &DesiredStack,
    service: &AppService,
    mount: &TaskMount,
    takeover: Option<&Takeover>,
    cache: &Cache,
) -> BTreeSet<String> {
    let volume = Mounted { container: 0, mount: mount.clone() };
    if !mount.is_volume() || volume.storage() != Storage::Node {
        // The files may be on a network file system.
        return nodes_meeting(cache, &[]);
    }
    // Pontoon makes up the names of these volumes, and a recovery needs the copy.
    if desired.is_preview || volume.is_unnamed() || is_generated_database(desired, service) {
        return BTreeSet::new();
    }
    let of_takeover = takeover.map(|takeover| BTreeSet::from([takeover.node.clone()]));
    let homes = volume.nodes(&desired.name.namespace, cache).or(of_takeover);
    homes.unwrap_or_else(|| nodes_meeting(cache, constraints(service)))
}

/// Whether the service is an added database, or a database's copy.
fn is_generated_database(desired: &DesiredStack, service: &AppService) -> bool {
    let mut names = desired.databases.iter().flat_map(|database| {
        database.copy.iter().chain(database.is_added().then_some(&database.name))
    });
    let own = desired.services.iter().find(|it| it.spec.name == service.name);
    own.is_some_and(|own| names.any(|name| *name == own.name))
}

#[cfg(test)]
mod tests {
    use pontoon_data_wire::host::HostFacts;
    use pontoon_model::names::{LABEL_HOSTNAME, LABEL_UNNAMED_VOLUME, TAINT_OUT_OF_SERVICE};
    use pontoon_model::resource::NODES;
    use serde_json::json;

    use super::*;
    use crate::read::needs::tests::{cache_with, desired, insert};

    const ON_A: &str = "deploy: {placement: {constraints: [node.hostname == a]}}";

    fn stack(source: &str, rest: &str) -> DesiredStack {
        let service = format!("{{image: pg, volumes: ['{source}:/data'], {rest}}}");
        desired("default", "shop", &format!("services: {{db: {service}}}\nvolumes: {{data: {{}}}}"))
    }

    /// Node b has this taint.
    fn cluster(taint: &str) -> Cache {
        let mut cache = cache_with(&[]);
        let taints = json!([{"key": taint, "effect": "NoExecute"}]);
        for (node, spec) in [("a", json!({})), ("b", json!({"taints": taints}))] {
            let metadata = json!({"name": node, "labels": {LABEL_HOSTNAME: node}});
            insert(&mut cache, NODES, json!({"metadata": metadata, "spec": spec}));
        }
        cache
    }

    fn answers(nodes: &[&str]) -> Facts {
        nodes.iter().map(|node| ((*node).to_owned(), HostFacts::default())).collect()
    }

    #[test]
    fn new_data_needs_an_answer_from_each_node_that_is_not_off() {
        let (cache, off) = (cluster("other"), cluster(TAINT_OUT_OF_SERVICE));
        for source in ["data", "/srv/db"] {
            let stack = stack(source, "");
            let refusal = conflict(&stack, &[], None, &answers(&["a"]), &cache).unwrap();
            assert!(refusal.is_conflict);
            assert!(refusal.message.contains("pontoon node recover b"), "{}", refusal.message);

            let present = [stack.services[0].spec.clone()];
            assert!(conflict(&stack, &present, None, &answers(&["a"]), &cache).is_none());
            assert!(conflict(&stack, &[], None, &answers(&["a", "b"]), &cache).is_none());
            assert!(conflict(&stack, &[], None, &answers(&["a"]), &off).is_none());
        }
    }

    #[test]
    fn a_local_volume_only_needs_the_nodes_that_can_get_it() {
        let is_refused = |stack: &DesiredStack, takeover: Option<&Takeover>| {
            conflict(stack, &[], takeover, &answers(&["a"]), &cluster("other")).is_some()
        };
        assert!(!is_refused(&stack("data", ON_A), None));
        assert!(is_refused(&stack("/srv/db", ON_A), None));
        assert!(!is_refused(&DesiredStack { is_preview: true, ..stack("data", "") }, None));

        let mut anonymous = stack("data", "");
        let labels =
            &mut anonymous.services[0].spec.container.config.mounts[0].volume_options.labels;
        labels.insert(LABEL_UNNAMED_VOLUME.to_owned(), String::new());
        assert!(is_refused(&stack("data", ""), None) && !is_refused(&anonymous, None));

        for (node, expected) in [("a", false), ("b", true)] {
            let takeover = Takeover { node: node.to_owned(), ..Takeover::default() };
            assert_eq!(is_refused(&stack("data", ""), Some(&takeover)), expected, "{node}");
        }
    }
}
