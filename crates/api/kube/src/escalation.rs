//! Guards against escalation: a client can only create and change roles and bindings that give
//! permissions which it has itself. The verbs `escalate` and `bind` lift that.

use std::fmt::Display;
use std::sync::Arc;

use futures::future::BoxFuture;
use pontoon_apiserver::{AdmissionPlugin, AdmissionRequest, Objects, Operation};
use pontoon_model::resource::{CERTIFICATE_SIGNING_REQUESTS, CLUSTER_ROLES, ROLES, Resource};
use pontoon_model::status::Status;
use pontoon_rbac::{Identity, PolicyRule, all_permissions, missing_permissions, rules_of};
use serde_json::Value;

use crate::authorize::{self, AccessDecision, Attributes};
use crate::path::RequestInfo;
use crate::server::ServerContext;
use crate::signers::SignerGuard;

/// The most missing permissions that a message names.
const NAMED_PERMISSIONS_MAX: usize = 50;
/// Metadata that does not change what a role or binding gives. The garbage collector may write it.
const NEUTRAL_METADATA: &[&str] =
    &["finalizers", "managedFields", "ownerReferences", "resourceVersion"];

/// Checks the roles and bindings that a request writes.
struct EscalationGuard {
    shared: Arc<ServerContext>,
    identity: Identity,
    target: RequestInfo,
}

/// The objects for a request, with a guard if it writes roles, bindings or signing requests.
pub(crate) fn guarded_objects(
    shared: &Arc<ServerContext>,
    identity: &Identity,
    target: &RequestInfo,
) -> Objects {
    if target.resource == CERTIFICATE_SIGNING_REQUESTS {
        return shared.objects.with_plugin(Arc::new(SignerGuard(Arc::clone(shared))));
    }
    if identity.is_master() || target.resource.group != ROLES.group {
        return shared.objects.clone();
    }
    let (identity, target) = (identity.clone(), target.clone());
    let guard = EscalationGuard { shared: Arc::clone(shared), identity, target };
    shared.objects.with_plugin(Arc::new(guard))
}

impl AdmissionPlugin for EscalationGuard {
    fn intercepts(&self, _: &Resource, _: &str, operation: Operation) -> bool {
        matches!(operation, Operation::Create | Operation::Update)
    }

    fn validate<'a>(
        &'a self,
        request: &'a AdmissionRequest<'a>,
        new: Option<&'a Value>,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            let Some(new) = new else { return Ok(()) };
            if request.old.is_some_and(|old| gives_the_same(old, new)) {
                return Ok(());
            }
            if [ROLES, CLUSTER_ROLES].contains(&self.target.resource) {
                self.check_role(request.old, new).await
            } else {
                self.check_binding(new).await
            }
        })
    }
}

impl EscalationGuard {
    async fn check_role(&self, old: Option<&Value>, new: &Value) -> Result<(), Status> {
        if self.may("escalate", self.target.resource.plural, self.target.name()).await {
            return Ok(());
        }
        // Later such a role gets the rules of others.
        let is_aggregated = |role: &Value| !role["aggregationRule"].is_null();
        if (is_aggregated(new) || old.is_some_and(is_aggregated))
            && self.missing(&all_permissions()) != Ok(Vec::new())
        {
            let why = "must have cluster-admin privileges to use the aggregationRule";
            return Err(self.forbidden(new, why));
        }
        self.check_held(new, &rules_of(new).map_err(internal)?)
    }

    async fn check_binding(&self, binding: &Value) -> Result<(), Status> {
        let role = &binding["roleRef"];
        let name = role["name"].as_str().unwrap_or_default();
        let resource = if role["kind"] == "Role" { ROLES } else { CLUSTER_ROLES };
        if self.may("bind", resource.plural, name).await {
            return Ok(());
        }
        let namespace = self.target.namespace().filter(|_| resource.namespaced);
        let role = self.shared.objects.get(resource, namespace, name).await?;
        let role = role.value().map_err(internal)?;
        self.check_held(binding, &rules_of(&role).map_err(internal)?)
    }

    /// Whether the client may use the verb on this role.
    async fn may(&self, verb: &str, resource: &str, name: &str) -> bool {
        let namespace = self.target.namespace().unwrap_or_default();
        let attributes = Attributes {
            group: ROLES.group,
            resource,
            namespace,
            name,
            ..Attributes::of_verb(verb)
        };
        let decision = authorize::authorize(&self.shared, &self.identity, &attributes).await;
        decision == AccessDecision::Allowed
    }

    /// Checks that the client has all permissions that `object` gives.
    fn check_held(&self, object: &Value, rules: &[PolicyRule]) -> Result<(), Status> {
        let missing = match self.missing(rules) {
            Ok(missing) if missing.is_empty() => return Ok(()),
            Ok(missing) => missing,
            Err(why) => return Err(self.forbidden(object, &why)),
        };
        let Identity { user, groups, .. } = &self.identity;
        let groups: Vec<String> = groups.iter().map(|group| format!("{group:?}")).collect();
        let mut why = format!(
            "user {user:?} (groups=[{}]) is attempting to grant RBAC permissions not currently held:\n{}",
            groups.join(" "),
            missing
                .iter()
                .take(NAMED_PERMISSIONS_MAX)
                .map(String::as_str)
                .collect::<Vec<_>>()
                .join("\n"),
        );
        if missing.len() > NAMED_PERMISSIONS_MAX {
            why += &format!("\nand {} more", missing.len() - NAMED_PERMISSIONS_MAX);
        }
        Err(self.forbidden(object, &why))
    }

    /// The permissions that the client lacks, or why that cannot be said.
    fn missing(&self, rules: &[PolicyRule]) -> Result<Vec<String>, String> {
        let Identity { user, groups, .. } = &self.identity;
        let roles = self.shared.roles.read();
        let held = roles.rules(user, groups, self.target.namespace().unwrap_or_default());
        let held: Vec<&PolicyRule> = held.collect();
        match missing_permissions(&held, rules) {
            Ok(missing) => Ok(missing.into_iter().collect()),
            Err(error) => {
                Err(format!("{error}: to grant them takes the verb \"escalate\" or \"bind\""))
            }
        }
    }

    fn forbidden(&self, object: &Value, why: &str) -> Status {
        let name = object["metadata"]["name"].as_str().unwrap_or_default();
        Status::forbidden(self.target.resource, name, why)
    }
}

/// Whether only metadata differs that has no influence on permissions. Labels have: they decide
/// into which other roles a role is aggregated.
fn gives_the_same(old: &Value, new: &Value) -> bool {
    let compared = |object: &Value| {
        let mut object = object.clone();
        if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
            metadata.retain(|field, _| !NEUTRAL_METADATA.contains(&field.as_str()));
        }
        object
    };
    compared(old) == compared(new)
}

fn internal(error: impl Display) -> Status {
    Status::internal(error.to_string())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn labels_matter_and_finalizers_do_not() {
        let role = json!({"metadata": {"name": "a", "resourceVersion": "1"}, "rules": []});
        let mut changed = role.clone();
        changed["metadata"]["finalizers"] = json!(["x/y"]);
        changed["metadata"]["resourceVersion"] = json!("2");
        assert!(gives_the_same(&role, &changed));
        changed["metadata"]["labels"] = json!({"to": "admin"});
        assert!(!gives_the_same(&role, &changed));
        assert!(!gives_the_same(&role, &json!({"metadata": {"name": "a"}, "rules": [{}]})));
    }
}
