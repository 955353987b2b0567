//! Finds the services of `docker stack deploy` whose host paths would become volumes.

use std::collections::BTreeSet;
use std::path::Path;

use pontoon_cache::Cache;
use pontoon_compose::{DesiredStack, ProjectPath};
use pontoon_docker_types::app::AppService;
use pontoon_docker_types::spec::TaskMount;
use pontoon_model::names::LABEL_PROJECT_PATH;
use pontoon_model::pod_state::PodExt;
use pontoon_model::stack::{OriginalContainer, OriginalMount};
use pontoon_services::mounted::tasks;
use pontoon_stack_types::Takeover;
use serde_json::json;

use crate::shared::workloads::specs_with_ports;

pub(crate) fn is_project_volume(mount: &TaskMount) -> bool {
    mount.volume_options.labels.contains_key(LABEL_PROJECT_PATH)
}

/// The running containers that bind a host path where the stack has one of its project's volumes.
fn originals(
    desired: &DesiredStack,
    present: &[AppService],
    paths: &[ProjectPath],
) -> Vec<OriginalContainer> {
    let mut containers = Vec::new();
    for service in &desired.services {
        let Some(old) = present.iter().find(|old| old.name == service.spec.name) else { continue };
        let new = service.spec.container.config.mounts.iter().filter(|it| is_project_volume(it));
        let is_replaced = |bind: &&TaskMount| {
            bind.is_bind() && new.clone().any(|it| Path::new(&it.target) == Path::new(&bind.target))
        };
        let original = |bind: &TaskMount| OriginalMount {
            source: bind.source.clone(),
            target: bind.target.clone(),
            is_writable: !bind.read_only,
            is_in_project: paths.iter().any(|path| path.source == Path::new(&bind.source)),
            ..OriginalMount::default()
        };
        containers.push(OriginalContainer {
            name: old.name.clone(),
            service: service.name.clone(),
            is_running: true,
            mounts: old.container.config.mounts.iter().filter(is_replaced).map(original).collect(),
            ..OriginalContainer::default()
        });
    }
    containers.retain(|container| !container.mounts.is_empty());
    containers
}

/// `None` if no replica writes to such a path. Pure.
pub(crate) fn find(
    desired: &DesiredStack,
    paths: &[ProjectPath],
    cache: &Cache,
) -> Result<Option<Takeover>, String> {
    // A failed takeover writes these back.
    let mut present = specs_with_ports(&desired.name, cache);
    present.retain(|spec| !spec.is_step());
    let containers = originals(desired, &present, paths);
    let writers = present.iter().filter(|old| {
        let own = containers.iter().filter(|container| container.name == old.name);
        own.flat_map(|container| &container.mounts).any(|mount| mount.is_writable)
    });
    let replicas = writers.flat_map(|old| tasks(&desired.name.namespace, old, cache));
    let mut nodes = BTreeSet::from_iter(replicas.filter_map(|it| Some(it.node_name()?.to_owned())));
    let Some(node) = nodes.pop_first() else { return Ok(None) };

    let stack = &desired.name.name;
    if let Some(other) = nodes.first() {
        return Err(format!(
            "the services of {stack} write to the project's paths on the nodes {node} and {other}; \
             to keep using both, mount those paths by their absolute names"
        ));
    }
    let services = present.iter().map(|old| (old.name.clone(), json!(old).to_string())).collect();
    Ok(Some(Takeover { node, containers, services, ..Takeover::default() }))
}

#[cfg(test)]
mod tests {
    use pontoon_docker_types::names::object_name;
    use pontoon_model::names::LABEL_DOCKER_SERVICE;
    use pontoon_model::resource::PODS;

    use super::*;
    use crate::read::needs::tests::{cache_with, insert, with_swarm_form};

    #[test]
    fn the_originals_keep_their_published_ports() {
        let file = "services: {app: {image: a, ports: ['8080:80'], volumes: ['/srv/data:/data']}}";
        let mut stack = with_swarm_form(file);
        let mut cache = cache_with(&[&stack]);
        let labels = json!({LABEL_DOCKER_SERVICE: object_name("shop_app")});
        let task = json!({
            "metadata": {"name": "task", "namespace": "default", "labels": labels},
            "spec": {"nodeName": "a", "containers": []},
            "status": {"phase": "Running"},
        });
        insert(&mut cache, PODS, task);
        let mount = &mut stack.services[0].spec.container.config.mounts[0];
        mount.volume_options.labels.insert(LABEL_PROJECT_PATH.to_owned(), "data".to_owned());

        let takeover = find(&stack, &[], &cache).unwrap().unwrap();
        let original: AppService = serde_json::from_str(&takeover.services["shop_app"]).unwrap();
        let ports = original.endpoint.ports.iter().map(|port| port.published_port);
        assert_eq!(Vec::from_iter(ports), [8080]);
    }
}
