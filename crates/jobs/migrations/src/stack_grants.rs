//! Stacks from before 0.5.0 have no grants. Each gets what its services and its successful
//! deployments use, and any domain and port, so that it can still be deployed and rolled back.

use pontoon_model::grant::{self, ANY, GrantKind, Grants};
use pontoon_model::resource::STACKS;
use pontoon_model::stack::DeploymentPhase;
use pontoon_model::status::Status;
use pontoon_stack_types::Stack;
use pontoon_stacks::{StackReader, read_history};
use serde_json::{Value, json};

use crate::{Context, Migration};

pub(crate) const MIGRATION: Migration =
    Migration { name: "stack-grants", protocol: 10, run: |context| Box::pin(run(context)) };

async fn run(context: &Context) -> Result<(), Status> {
    let mut stacks = context.list(STACKS).await?;
    stacks.retain(|stack| stack.value().is_ok_and(|stack| stack["spec"]["grants"].is_null()));
    if stacks.is_empty() {
        return Ok(());
    }

    let reader = StackReader { view: context.view().await?, names: context.image_names.clone() };
    for object in stacks {
        let used = match object.typed::<Stack>() {
            Ok(stack) => used_grants(context, &reader, &stack).await,
            Err(error) => Err(Status::internal(error.to_string())),
        };
        let grants = match used {
            Ok(grants) => grant::texts(&grants),
            Err(status) => {
                context.report(&object.key(), &status.message);
                continue;
            }
        };
        let add_grants = |stack: &mut Value| {
            if stack["spec"]["grants"].is_null() {
                stack["spec"]["grants"] = json!(grants);
            }
            Ok(())
        };
        context.rewrite(&object, add_grants).await?;
    }
    Ok(())
}

async fn used_grants(
    context: &Context,
    reader: &StackReader,
    stack: &Stack,
) -> Result<Grants, Status> {
    let name = stack.full_name();
    let mut history = read_history(context.objects(), stack).await?;
    history.retain(|deployment| deployment.status.phase == DeploymentPhase::Succeeded);
    let mut versions = Vec::from_iter(history.iter().map(|deployment| &deployment.spec.version));
    versions.push(&stack.spec.version);
    versions.dedup();

    let mut grants = reader.needs_of_existing(&name).await;
    for version in versions {
        // A version that can't be read can't be deployed either.
        grants.extend(reader.needs(&name, version).await.unwrap_or_default());
    }
    grants.retain(|grant| !grant.kind.is_held_by_writers());
    grants.extend([GrantKind::Domain.of(ANY), GrantKind::Port.of(ANY)]);
    Ok(grants)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestStore;

    #[tokio::test]
    async fn a_stack_without_grants_gets_what_it_uses() {
        let file = "services: {web: {image: a, cap_add: [NET_ADMIN]}}";
        let version = json!({"composeFiles": ["compose.yaml"], "files": {"compose.yaml": file}});
        let store = TestStore::new().await;
        for (name, spec) in [
            ("old", json!({"version": version})),
            ("new", json!({"version": version, "grants": []})),
        ] {
            let metadata = json!({"namespace": "default", "name": name, "generation": 3});
            store.put(STACKS, json!({"metadata": metadata, "spec": spec})).await;
        }

        assert_eq!(store.migrate(&MIGRATION).await, []);

        let old = store.get(STACKS, "default", "old").await;
        let mut grants: Vec<String> =
            serde_json::from_value(old["spec"]["grants"].clone()).unwrap();
        grants.sort();
        assert_eq!(grants, ["capability=NET_ADMIN", "domain=*", "port=*"]);
        assert_eq!(old["metadata"]["generation"], 3, "no deployment starts");
        assert_eq!(store.get(STACKS, "default", "new").await["spec"]["grants"], json!([]));
    }
}
