//! Stacks from before 0.6.0 don't record which node has the host paths that a service writes to, so
//! a task could start on another node, without its data. This pins each such service to the node
//! where it runs. No task changes, and the next deploy checks the pins against the nodes' files.

use pontoon_model::names::ANNOTATION_PINS;
use pontoon_model::object::Object;
use pontoon_model::resource::STACKS;
use pontoon_model::stack::StackName;
use pontoon_model::status::Status;
use pontoon_stacks::pins_in_place;
use serde_json::{Value, json};

use crate::{Context, Migration};

pub(crate) const MIGRATION: Migration =
    Migration { name: "stack-pins", protocol: 10, run: |context| Box::pin(run(context)) };

async fn run(context: &Context) -> Result<(), Status> {
    let mut stacks = context.list(STACKS).await?;
    stacks.retain(may_lack_pins);
    if stacks.is_empty() {
        return Ok(());
    }

    let view = context.view().await?;
    for stack in stacks {
        let namespace = stack.meta.namespace.as_deref().unwrap_or_default();
        let pins = pins_in_place(&StackName::new(namespace, &stack.meta.name), &view.read());
        let add_pins = |stack: &mut Value| {
            if !pins.is_empty() && stack["metadata"]["annotations"][ANNOTATION_PINS].is_null() {
                stack["metadata"]["annotations"][ANNOTATION_PINS] = json!(json!(pins).to_string());
            }
            Ok(())
        };
        context.rewrite(&stack, add_pins).await?;
    }
    Ok(())
}

/// Every deployment with Compose semantics has recorded its pins.
fn may_lack_pins(stack: &Object) -> bool {
    !stack.meta.annotations.contains_key(ANNOTATION_PINS)
        && stack.value().is_ok_and(|stack| stack["spec"]["version"]["semantics"] != "compose")
}

#[cfg(test)]
mod tests {
    use pontoon_model::names::{LABEL_DOCKER_SERVICE, LABEL_DOCKER_STACK};
    use pontoon_model::resource::{DEPLOYMENTS, PODS};

    use super::*;
    use crate::testing::TestStore;

    /// Stores a service of the stack `shop` that mounts `/srv/NAME`, and a task on each node.
    async fn put_service(store: &TestStore, name: &str, is_read_only: bool, nodes: &[&str]) {
        let labels = json!({LABEL_DOCKER_SERVICE: name, LABEL_DOCKER_STACK: "shop"});
        let mount = json!({"name": "mount-0", "mountPath": "/data", "readOnly": is_read_only});
        let mut pod = json!({
            "containers": [{"name": name, "image": "a", "volumeMounts": [mount]}],
            "volumes": [{"name": "mount-0", "hostPath": {"path": format!("/srv/{name}")}}],
        });
        let metadata = |name: &str| json!({"namespace": "default", "name": name, "uid": name, "labels": labels});
        let spec = json!({
            "replicas": nodes.len(),
            "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": pod},
        });
        store.put(DEPLOYMENTS, json!({"metadata": metadata(name), "spec": spec})).await;

        for node in nodes {
            pod["nodeName"] = json!(node);
            let metadata = metadata(&format!("{name}-{node}"));
            let status = json!({"phase": "Running"});
            store.put(PODS, json!({"metadata": metadata, "spec": pod, "status": status})).await;
        }
    }

    #[tokio::test]
    async fn a_service_that_writes_on_one_node_is_pinned_to_it() {
        let store = TestStore::new().await;
        let metadata = json!({"namespace": "default", "name": "shop"});
        store.put(STACKS, json!({"metadata": metadata, "spec": {"version": {}}})).await;
        put_service(&store, "writer", false, &["b"]).await;
        put_service(&store, "reader", true, &["b"]).await;
        put_service(&store, "spread", false, &["a", "b"]).await;

        assert_eq!(store.migrate(&MIGRATION).await, []);

        let stack = store.get(STACKS, "default", "shop").await;
        let pins = stack["metadata"]["annotations"][ANNOTATION_PINS].as_str().unwrap();
        let pins: Value = serde_json::from_str(pins).unwrap();
        assert_eq!(pins, json!({"writer": {"nodes": ["b"], "data": ["/srv/writer"]}}));
    }
}
