//! Before 0.7.0, `pontoon deploy` copied a user's `docker login` into the namespace, for the whole
//! registry. This limits each such login to the repositories that the namespace uses, and moves it
//! to the Secret that the namespace's users can't read.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Secret;
use pontoon_apiserver::ListOptions;
use pontoon_model::registry_logins::{RegistryLogins, SECRET};
use pontoon_model::resource::{
    CRON_JOBS, DAEMON_SETS, DEPLOYMENTS, JOBS, PODS, SECRETS, STACK_DEPLOYMENTS, STATEFUL_SETS,
};
use pontoon_model::status::Status;
use pontoon_services::logins::{COPIED_SECRET_PROTOCOL, LoginSecret, rules};
use pontoon_stack_types::StackDeployment;

use crate::{Context, Migration};

pub(crate) const MIGRATION: Migration = Migration {
    name: "copied-logins",
    protocol: COPIED_SECRET_PROTOCOL,
    run: |context| Box::pin(run(context)),
};

/// Where pods and workloads have their pod spec.
const POD_SPECS: [&str; 3] =
    ["/spec", "/spec/template/spec", "/spec/jobTemplate/spec/template/spec"];

async fn run(context: &Context) -> Result<(), Status> {
    for object in context.list(SECRETS).await? {
        if object.meta.name != SECRET {
            continue;
        }
        let logins = RegistryLogins::of(&object.typed::<Secret>().unwrap_or_default());
        if !logins.auths.values().any(|login| login.is_automatic) {
            continue;
        }
        let namespace = object.meta.namespace.as_deref().unwrap_or_default();
        match move_logins(context, namespace, &logins).await {
            Err(status) if status.code < 500 => context.report(&object.key(), &status.message),
            moved => moved?,
        }
    }
    Ok(())
}

/// Adds before it removes, so that no pull is ever without the login.
async fn move_logins(
    context: &Context,
    namespace: &str,
    logins: &RegistryLogins,
) -> Result<(), Status> {
    let images = used_images(context, namespace).await?;
    let moved =
        rules::copied_per_repository(logins, &images, &context.image_names.default_registry);
    let add = |copied: &mut RegistryLogins| {
        for (key, login) in &moved.auths {
            copied.auths.entry(key.clone()).or_insert_with(|| login.clone());
        }
        Ok(())
    };
    LoginSecret::Copied.change(context.objects(), namespace, add).await?;

    let remove = |chosen: &mut RegistryLogins| {
        chosen.auths.retain(|_, login| !login.is_automatic);
        Ok(())
    };
    LoginSecret::Chosen.change(context.objects(), namespace, remove).await.map(drop)
}

/// The images of a namespace's workloads, and of its stacks' history and builds.
async fn used_images(context: &Context, namespace: &str) -> Result<BTreeSet<String>, Status> {
    let (objects, options) = (context.objects(), ListOptions::default());
    let mut images = BTreeSet::new();
    for resource in [PODS, DEPLOYMENTS, DAEMON_SETS, STATEFUL_SETS, JOBS, CRON_JOBS] {
        let (list, _damaged) = objects.list_intact(resource, Some(namespace), &options).await?;
        for value in list.items.iter().filter_map(|object| object.value().ok()) {
            let specs = POD_SPECS.iter().filter_map(|pointer| value.pointer(pointer));
            let lists = specs.flat_map(|spec| [&spec["initContainers"], &spec["containers"]]);
            let containers = lists.filter_map(|list| list.as_array()).flatten();
            images.extend(containers.filter_map(|it| it["image"].as_str()).map(str::to_owned));
        }
    }

    let (list, _damaged) =
        objects.list_intact(STACK_DEPLOYMENTS, Some(namespace), &options).await?;
    for deployment in list.items.iter().filter_map(|it| it.typed::<StackDeployment>().ok()) {
        images.extend(deployment.status.images.into_values());
        let builds = deployment.spec.version.builds.into_values();
        images.extend(builds.flat_map(|build| build.base_images.into_keys()));
    }
    Ok(images)
}

#[cfg(test)]
mod tests {
    use k8s_openapi::ByteString;
    use pontoon_model::names::{NAMESPACE_SYSTEM, SECRET_TYPE_DOCKER_CONFIG};
    use pontoon_model::registry_logins::KEY;
    use pontoon_model::resource::NAMESPACES;
    use serde_json::json;

    use super::*;
    use crate::testing::TestStore;

    #[tokio::test]
    async fn a_copied_login_is_hidden_and_serves_the_repositories_in_use() {
        let store = TestStore::new().await;
        let uid = |number: u8| format!("00000000-0000-4000-8000-00000000000{number}");
        for (number, name) in [(1, "red"), (2, NAMESPACE_SYSTEM)] {
            store.put(NAMESPACES, json!({"metadata": {"name": name, "uid": uid(number)}})).await;
        }
        let metadata = |name: &str| json!({"namespace": "red", "name": name, "uid": uid(3)});
        let login = |password: &str, is_automatic: bool, is_temporary: bool| {
            json!({
                "username": "ann", "password": password,
                "isAutomatic": is_automatic, "isTemporary": is_temporary,
            })
        };
        let config = json!({"auths": {
            "r.test": login("laptop", true, false),
            "https://r.test": login("job", true, true),
            "r.test/new": login("newer", true, false),
            "unused.test": login("unused", true, false),
            "chosen.test": login("chosen", false, false),
        }});
        let data = json!({KEY: ByteString(config.to_string().into_bytes())});
        let secret =
            json!({"metadata": metadata(SECRET), "type": SECRET_TYPE_DOCKER_CONFIG, "data": data});
        store.put(SECRETS, secret).await;
        let pod = json!({"containers": [{"name": "web", "image": "r.test/shop:1"}]});
        let workload = json!({"metadata": metadata("web"), "spec": {"template": {"spec": pod}}});
        store.put(DEPLOYMENTS, workload).await;
        let build = json!({"image": "built", "baseImages": {"r.test/base:1": "sha256:1"}});
        let deployment = json!({
            "metadata": metadata("shop-1"),
            "spec": {"version": {"builds": {"web": build}}},
            "status": {"images": {"web": "r.test/former:1"}},
        });
        store.put(STACK_DEPLOYMENTS, deployment).await;

        assert!(store.migrate(&MIGRATION).await.is_empty());
        let chosen = LoginSecret::Chosen.read(&store.objects, "red").await.unwrap();
        assert_eq!(Vec::from_iter(chosen.auths.keys()), ["chosen.test"]);
        let copied = LoginSecret::Copied.read(&store.objects, "red").await.unwrap();
        let entries = copied.auths.iter().map(|(key, it)| format!("{key} {}", it.password));
        let expected = [
            "https://r.test/base job",
            "https://r.test/former job",
            "https://r.test/shop job",
            "r.test/base laptop",
            "r.test/former laptop",
            "r.test/new newer",
            "r.test/shop laptop",
        ];
        assert_eq!(Vec::from_iter(entries), expected);
    }
}
