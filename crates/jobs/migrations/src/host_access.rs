//! Before 0.7.0, a manifest needed no grant for host access. Such workloads keep running, and are
//! listed for the owner to review. The operators that manage them get the grants through a Role.
//! The API only starts to ask for grants once the list is stored.

mod exceptions;
mod survey;

use pontoon_admin_types::services::users::HostAccessException;
use pontoon_apiserver::{DeleteOptions, WriteOptions};
use pontoon_model::grant;
use pontoon_model::resource::{
    CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES, NAMESPACES, ROLE_BINDINGS, ROLES, SERVICE_ACCOUNTS,
    STACKS,
};
use pontoon_model::status::Status;
use pontoon_rbac::RoleIndex;
use pontoon_rbac::host_access::{WORKLOADS, rules_for};
use pontoon_stack_types::Stack;
use pontoon_store::Read;
use serde_json::json;

pub use self::exceptions::HostAccessExceptions;
use self::exceptions::role_name;
use self::survey::Cluster;
use crate::{Context, Migration};

pub(crate) const MIGRATION: Migration =
    Migration { name: "host-access", protocol: 10, run: |context| Box::pin(run(context)) };

/// An older manager checks nothing, so each run adds the workloads that are new. Only the first run
/// gives grants: a later workload may be an administrator's. What the owner has confirmed stays so.
async fn run(context: &Context) -> Result<(), Status> {
    let store = context.objects().store();
    let mut exceptions = HostAccessExceptions::read(store, Read::Linearizable).await?;
    let is_first = exceptions.revision.is_none();
    let mut is_changed = is_first;

    for mut found in read_cluster(context).await?.exceptions() {
        let is_account = found.kind == SERVICE_ACCOUNTS.kind;
        if is_account && !is_first {
            continue;
        }
        let known = exceptions.all.iter().position(|known| known.is_about_the_same(&found));
        if let Some(index) = known {
            let before = grant::parse_all(&exceptions.all[index].grants);
            let now = grant::parse_all(&found.grants);
            if grant::missing(&now, &before).is_empty() {
                continue;
            }
            found.grants = grant::texts(&(&before | &now));
            exceptions.all.remove(index);
        }
        if is_account {
            bind(context, &found).await?;
        }
        exceptions.all.push(found);
        is_changed = true;
    }
    if is_changed { exceptions.write(store).await } else { Ok(()) }
}

async fn read_cluster(context: &Context) -> Result<Cluster, Status> {
    let mut workloads = Vec::new();
    for resource in WORKLOADS {
        workloads.extend(context.list(resource).await?);
    }
    let mut roles = RoleIndex::default();
    for resource in [CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES, ROLE_BINDINGS, ROLES] {
        for object in context.list(resource).await? {
            let namespace = object.meta.namespace.as_deref();
            // One that can't be decoded grants nothing, as in the API.
            drop(roles.apply(resource, namespace, &object.meta.name, Some(&object)));
        }
    }

    let namespaces = context.list(NAMESPACES).await?.into_iter();
    let namespaces = namespaces.map(|one| (one.meta.name.clone(), one.meta.labels.clone()));
    let stacks = context.list(STACKS).await?.into_iter().filter_map(|object| {
        let stack = object.typed::<Stack>().ok()?;
        let name = stack.full_name();
        Some(((name.namespace, name.name), stack.spec.granted()))
    });
    Ok(Cluster { workloads, namespaces: namespaces.collect(), stacks: stacks.collect(), roles })
}

/// Gives a service account its grants. This replaces any objects with the same names.
async fn bind(context: &Context, exception: &HostAccessException) -> Result<(), Status> {
    let name = role_name(&exception.name);
    let (home, account) = exception.name.split_once(':').unwrap_or_default();
    let rules = rules_for(&grant::parse_all(&exception.grants));
    let role = json!({"metadata": {"name": name}, "rules": rules});
    let binding = json!({
        "metadata": {"name": name},
        "roleRef": {"apiGroup": ROLES.group, "kind": ROLES.kind, "name": name},
        "subjects": [{"kind": SERVICE_ACCOUNTS.kind, "namespace": home, "name": account}],
    });

    let objects = context.objects();
    let namespace = Some(exception.namespace.as_str());
    for (resource, object) in [(ROLES, role), (ROLE_BINDINGS, binding)] {
        match objects.delete(resource, namespace, &name, &DeleteOptions::default()).await {
            Err(status) if !status.is_not_found() => return Err(status),
            _ => {}
        }
        match objects.create(resource, namespace, object, &WriteOptions::by("pontoon")).await {
            Ok(_) => {}
            Err(status) if status.is_not_found() || status.is_namespace_terminating() => break,
            Err(status) if status.code >= 500 => return Err(status),
            Err(status) => {
                let key = format!("{} {}/{name}", resource.singular, exception.namespace);
                context.report(&key, &status.message);
                break;
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use pontoon_model::names::LABEL_DOCKER_STACK;
    use pontoon_model::resource::{DAEMON_SETS, DEPLOYMENTS, PODS, Resource};
    use serde_json::Value;

    use super::*;
    use crate::testing::TestStore;

    async fn put(store: &TestStore, resource: &'static Resource, metadata: Value, spec: &Value) {
        let spec =
            if resource == PODS { spec.clone() } else { json!({"template": {"spec": spec}}) };
        store.put(resource, json!({"metadata": metadata, "spec": spec})).await;
    }

    fn named(namespace: &str, name: &str) -> Value {
        json!({"namespace": namespace, "name": name, "uid": name})
    }

    /// `agent` and its pod mount a host path, and `operator` runs with a role for DaemonSets, which
    /// `ci` has too. Other host access is allowed by a stack's grant or by a label.
    async fn cluster() -> TestStore {
        let store = TestStore::new().await;
        let open = json!({"pod-security.kubernetes.io/enforce": "privileged"});
        for (name, labels) in [("default", json!({})), ("open", open)] {
            store.put(NAMESPACES, json!({"metadata": {"name": name, "labels": labels}})).await;
        }

        let logs = json!({"volumes": [{"name": "logs", "hostPath": {"path": "/var/log"}}]});
        put(&store, DAEMON_SETS, named("default", "agent"), &logs).await;
        let mut pod = named("default", "agent-1");
        pod["ownerReferences"] = json!([{"apiVersion": "apps/v1", "kind": "DaemonSet", "name": "agent", "uid": "agent"}]);
        put(&store, PODS, pod, &logs).await;
        let as_operator = json!({"serviceAccountName": "operator"});
        put(&store, DEPLOYMENTS, named("default", "operator"), &as_operator).await;

        let on_host = json!({"hostPID": true});
        put(&store, PODS, named("open", "labeled"), &on_host).await;
        let mut of_stack = named("default", "top-web");
        of_stack["labels"] = json!({LABEL_DOCKER_STACK: "top"});
        put(&store, DEPLOYMENTS, of_stack, &on_host).await;
        let spec = json!({"grants": ["privilege=host-pid"]});
        store.put(STACKS, json!({"metadata": named("default", "top"), "spec": spec})).await;

        let metadata = named("default", "manager");
        let rule = json!({"verbs": ["*"], "apiGroups": ["apps"], "resources": ["daemonsets"]});
        store.put(ROLES, json!({"metadata": metadata, "rules": [rule]})).await;
        let subjects =
            ["operator", "ci"].map(|name| json!({"kind": "ServiceAccount", "name": name}));
        let role = json!({"kind": "Role", "name": "manager"});
        let binding = json!({"metadata": metadata, "roleRef": role, "subjects": subjects});
        store.put(ROLE_BINDINGS, binding).await;
        store
    }

    async fn read(store: &TestStore) -> HostAccessExceptions {
        HostAccessExceptions::read(store.objects.store(), Read::Linearizable).await.unwrap()
    }

    async fn unreviewed(store: &TestStore) -> Vec<String> {
        let open = read(store).await.unreviewed(&store.objects).await;
        Vec::from_iter(open.iter().map(|one| format!("{} {}", one.name, one.grants.join(" "))))
    }

    #[tokio::test]
    async fn live_host_access_is_listed_and_its_operator_keeps_exactly_that() {
        let store = cluster().await;

        assert_eq!(store.migrate(&MIGRATION).await, []);

        let listed = ["agent host-path=/var/log:ro", "default:operator host-path=/var/log:ro"];
        assert_eq!(unreviewed(&store).await, listed);
        let role = store.get(ROLES, "default", "pontoon:host-access:default:operator").await;
        let rule = json!({
            "verbs": ["use"], "apiGroups": ["pontoon.io"], "resources": ["grants/host-path"],
            "resourceNames": ["/var/log:ro"],
        });
        assert_eq!(role["rules"], json!([rule]));
    }

    #[tokio::test]
    async fn a_later_run_keeps_what_the_owner_has_decided() {
        let store = cluster().await;
        store.migrate(&MIGRATION).await;
        let binding = role_name("default:operator");
        let options = DeleteOptions::default();
        store.objects.delete(ROLE_BINDINGS, Some("default"), &binding, &options).await.unwrap();
        store.migrate(&MIGRATION).await;
        assert_eq!(unreviewed(&store).await, ["agent host-path=/var/log:ro"]);

        read(&store).await.confirm(store.objects.store()).await.unwrap();
        put(&store, PODS, named("default", "late"), &json!({"hostIPC": true})).await;
        store.migrate(&MIGRATION).await;
        // The operator gains nothing from it.
        assert_eq!(unreviewed(&store).await, ["late privilege=host-ipc"]);
    }
}
