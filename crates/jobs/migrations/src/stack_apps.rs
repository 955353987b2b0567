//! Gives every deployment its app, and converts the stacks that had Swarm semantics.
//!
//! A deployment's app records the services that it ran, so a rollback or an adjustment still gets
//! the same ones. The stack's files get their Compose meaning with the next deploy that changes them.

use pontoon_codec::Codec;
use pontoon_compose::App;
use pontoon_model::resource::{STACK_DEPLOYMENTS, STACKS};
use pontoon_model::status::Status;
use pontoon_stack_types::{COMPOSE_ONLY_PROTOCOL, StackDeployment, VersionFormat};
use pontoon_stacks::deployed_app;
use serde_json::{Value, json};

use crate::{Context, Migration};

pub(crate) const MIGRATION: Migration = Migration {
    name: "stack-apps",
    protocol: COMPOSE_ONLY_PROTOCOL,
    run: |context| Box::pin(run(context)),
};

async fn run(context: &Context) -> Result<(), Status> {
    // A new deployment takes its form from an earlier one, so those come first.
    context.rewrite_all(STACK_DEPLOYMENTS, convert_deployment).await?;
    let convert_stack = |stack: &mut Value| {
        convert_version(stack);
        Ok(())
    };
    context.rewrite_all(STACKS, convert_stack).await
}

fn convert_version(object: &mut Value) {
    if let Some(Value::Object(version)) = object.pointer_mut("/spec/version") {
        version.insert("semantics".to_owned(), json!(VersionFormat::Current));
    }
}

fn convert_deployment(object: &mut Value) -> Result<(), Status> {
    let deployment = StackDeployment::from_json_value(object)
        .map_err(|error| Status::bad_request(error.to_string()))?;
    let version = &deployment.spec.version;
    let has_app = App::from_stored(&deployment.spec.resolved_app, version).is_some();
    if has_app && !version.format.is_swarm() {
        return Ok(());
    }

    // A deployment with invalid files has run nothing.
    if let Ok(app) = deployed_app(&deployment) {
        let stored = app.store(version).map_err(|error| Status::bad_request(error.to_string()))?;
        object["spec"]["resolvedApp"] = json!(stored);
    }
    convert_version(object);
    Ok(())
}

#[cfg(test)]
mod tests {
    use pontoon_compose::{DeploymentInputs, DesiredStack};
    use pontoon_model::stack::StackName;

    use super::*;
    use crate::testing::TestStore;

    fn objects(deployment: &Value) -> DesiredStack {
        let deployment: StackDeployment = serde_json::from_value(deployment.clone()).unwrap();
        let app = deployed_app(&deployment).unwrap();
        let name = StackName::new("default", "shop");
        DesiredStack::render(app, &name, &deployment.spec.version, &DeploymentInputs::default())
            .unwrap()
    }

    #[tokio::test]
    async fn a_deployment_with_swarm_semantics_keeps_its_objects() {
        let file = "services: {web: {image: a, pid: 'service:b', ports: ['127.0.0.1:80:80'], \
            environment: [PASSWORD], volumes: [./html:/html]}}";
        let version = json!({
            "files": {"compose.yaml": file, "html/index.html": "hello"},
            "fileModes": {"html/index.html": 0o644},
            "variables": {"PASSWORD": "private word"},
        });
        let metadata = |name: &str| json!({"namespace": "default", "name": name});
        let spec = json!({"stack": "shop", "number": 1, "version": version});
        let before = json!({"metadata": metadata("shop-1"), "spec": spec});
        let store = TestStore::new().await;
        store.put(STACK_DEPLOYMENTS, before.clone()).await;
        store
            .put(STACKS, json!({"metadata": metadata("shop"), "spec": {"version": version}}))
            .await;

        assert_eq!(store.migrate(&MIGRATION).await, []);

        let stack = store.get(STACKS, "default", "shop").await;
        let after = store.get(STACK_DEPLOYMENTS, "default", "shop-1").await;
        assert_eq!(stack["spec"]["version"]["semantics"], "compose");
        assert_eq!(after["spec"]["version"]["semantics"], "compose");
        assert!(!after["spec"]["resolvedApp"].as_str().unwrap().contains("private word"));

        let migrated = objects(&after);
        assert_eq!(migrated, objects(&before));
        let web = &migrated.services[0].spec;
        assert_eq!((web.bound_ports().count(), web.mounts().count()), (0, 0));
        assert_eq!(web.container.directories[0].target, "/html");
    }
}
