//! Tells a client when its role binding makes a person a cluster administrator.

use std::sync::Arc;

use futures::future::BoxFuture;
use k8s_openapi::api::rbac::v1::RoleBinding;
use pontoon_apiserver::{AdmissionPlugin, AdmissionRequest, Objects, Operation};
use pontoon_model::resource::{
    CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES, ROLE_BINDINGS, ROLES, Resource,
};
use pontoon_model::status::Status;
use pontoon_rbac::host_access::administrator_notice;
use pontoon_rbac::rules_of;
use serde::Deserialize;
use serde_json::{Value, json};

struct AdministratorNotice(Objects);

/// The objects for a write to this resource.
pub(crate) fn added(objects: Objects, resource: &Resource) -> Objects {
    if resource != ROLE_BINDINGS && resource != CLUSTER_ROLE_BINDINGS {
        return objects;
    }
    objects.with_plugin(Arc::new(AdministratorNotice(objects.clone())))
}

impl AdmissionPlugin for AdministratorNotice {
    fn intercepts(&self, _: &Resource, _: &str, operation: Operation) -> bool {
        matches!(operation, Operation::Create | Operation::Update)
    }

    fn validate<'a>(
        &'a self,
        request: &'a AdmissionRequest<'a>,
        new: Option<&'a Value>,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            if let Some(notice) = self.notice(request, new).await {
                request.client.warn(notice);
            }
            Ok(())
        })
    }
}

impl AdministratorNotice {
    async fn notice(&self, request: &AdmissionRequest<'_>, new: Option<&Value>) -> Option<String> {
        let new = read(new?)?;
        let old = request.old.and_then(read).and_then(|old| old.subjects).unwrap_or_default();
        // Most charts bind their service accounts in this way.
        let people = new.subjects.iter().flatten().filter(|one| one.kind != "ServiceAccount");
        let added = people.filter(|one| !old.contains(one)).map(|one| one.name.as_str());
        let added = Vec::from_iter(added).join(", ");
        if added.is_empty() {
            return None;
        }

        let name = &new.role_ref.name;
        let role = match new.role_ref.kind == ROLES.kind {
            true => self.0.get(ROLES, request.namespace, name),
            false => self.0.get(CLUSTER_ROLES, None, name),
        };
        let rules = rules_of(&role.await.ok()?.value().ok()?).ok()?;
        administrator_notice(&added, name, &rules, request.namespace)
    }
}

/// Reads either kind of binding.
fn read(binding: &Value) -> Option<RoleBinding> {
    let fields = json!({"roleRef": binding["roleRef"], "subjects": binding["subjects"]});
    RoleBinding::deserialize(fields).ok()
}
