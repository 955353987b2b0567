//! `/pontoon/v1/databases`: authorizes the [requests](pontoon_admin_types::databases) of
//! `pontoon db`, which `pontoon_databases` carries out.

mod progress;

use std::sync::Arc;

use futures::future::BoxFuture;
use http::{Method, Request, Response, StatusCode};
use jiff::Timestamp;
use pontoon_admin_types::databases::{
    DATABASES_PATH, DatabaseAction, DatabaseList, DatabaseReport, DatabaseRequest,
};
use pontoon_apiserver::AdmissionNotes;
use pontoon_cluster::rpc::{RpcError, json, read_json};
use pontoon_databases::{DatabaseHost, Plan};
use pontoon_dialect::{KubernetesApi, MountedApi};
use pontoon_http::Body;
use pontoon_model::grant::Grants;
use pontoon_model::resource::{NAMESPACES, NODES, PERSISTENT_VOLUME_CLAIMS, PODS, STACKS};
use pontoon_model::stack::{LABEL_STACK, StackName};
use pontoon_rbac::{AccessRequest, Identity};

use crate::StackGuard;
use crate::projects::stack_of;

/// The annotation of an audit event that has the `db` command. The audit log leaves out the body.
const AUDIT_COMMAND: &str = "pontoon.io/database-command";

pub(crate) struct Databases {
    pub kube: Arc<dyn KubernetesApi>,
    pub guard: Arc<StackGuard>,
    pub host: Arc<DatabaseHost>,
}

impl MountedApi for Databases {
    fn serve(
        self: Arc<Self>,
        user: Identity,
        request: Request<Body>,
    ) -> BoxFuture<'static, Response<Body>> {
        Box::pin(async move {
            let mut notes = AdmissionNotes::default();
            let response = self.handle(&user, request, &mut notes).await;
            let mut response = response.unwrap_or_else(|mut error| {
                // To a client, 404 means that the cluster doesn't know `db` yet.
                if error.status == StatusCode::NOT_FOUND {
                    error.status = StatusCode::BAD_REQUEST.as_u16();
                }
                error.into_response()
            });
            response.extensions_mut().insert(notes);
            response
        })
    }
}

impl Databases {
    async fn handle(
        &self,
        user: &Identity,
        request: Request<Body>,
        notes: &mut AdmissionNotes,
    ) -> Result<Response<Body>, RpcError> {
        if user.is_anonymous() {
            return Err(RpcError::new(StatusCode::UNAUTHORIZED, "Unauthorized"));
        }
        let (head, body) = request.into_parts();
        let stack = stack_of(&head.uri)?;
        let path = head.uri.path().strip_prefix(DATABASES_PATH).unwrap_or_default();
        if head.method == Method::GET && path.is_empty() {
            return Ok(json(&self.list(user, &stack).await?));
        }

        check_name(&stack)?;
        notes.audit.insert(LABEL_STACK.to_owned(), format!("{}/{}", stack.namespace, stack.name));
        match (&head.method, path) {
            (&Method::POST, "/change") => {
                self.change(user, &stack, &read_json(body).await?, notes).await
            }
            // Not an option of `change`, which an older manager might ignore.
            (&Method::POST, "/plan") => {
                let request = read_json(body).await?;
                let report = match self.preview(user, &stack, &request, notes).await {
                    Ok(effect) => DatabaseReport::Confirm(effect),
                    Err(error) if error.status == StatusCode::FORBIDDEN => return Err(error),
                    // To a client, 400 means that the cluster has no dry runs yet.
                    Err(error) => DatabaseReport::Failed(error.message),
                };
                Ok(progress::only(report))
            }
            // The command has no password, and running it needs the right to `exec`.
            (&Method::POST, "/command") => {
                self.check_reads(user, &stack)?;
                Ok(json(&self.host.command(&stack, &read_json(body).await?).await?))
            }
            _ => Err(RpcError::bad_request("unknown request")),
        }
    }

    /// Without a stack's name, the list has the stacks that the user may read.
    async fn list(&self, user: &Identity, filter: &StackName) -> Result<DatabaseList, RpcError> {
        if !filter.name.is_empty() {
            check_name(filter)?;
            self.check_reads(user, filter)?;
            return self.host.list(std::slice::from_ref(filter)).await;
        }
        let namespace = Some(filter.namespace.as_str()).filter(|name| !name.is_empty());
        let mut stacks = self.host.stack_names(namespace);
        stacks.retain(|stack| self.check_reads(user, stack).is_ok());
        self.host.list(&stacks).await
    }

    /// Checks a request, and the user's right to it.
    async fn plan(
        &self,
        user: &Identity,
        stack: &StackName,
        request: &DatabaseRequest,
    ) -> Result<Plan, RpcError> {
        let none = Grants::new();
        self.guard.check_database_access(user, stack, &none).await?;
        if let DatabaseAction::Attach { stack: source, .. }
        | DatabaseAction::Clone { stack: source, .. } = &request.action
        {
            let source = StackName::new(&stack.namespace, source);
            check_name(&source)?;
            self.guard.check_database_access(user, &source, &none).await?;
        }

        let mut plan = self.host.plan(stack, &user.user, request).await?;
        if matches!(request.action, DatabaseAction::Restore { .. })
            && let Some(time) = self.earliest_restore(user, stack).await?
        {
            plan.operation.limit_restore(time);
        }
        if let Some(grants) = plan.operation.grants() {
            self.guard.check_database_access(user, stack, &grants).await?;
        }
        if plan.off_node.is_some() && !self.allows(user, "", "update", NODES.plural, "") {
            return Err(RpcError::forbidden(format!(
                "{} cannot declare a node off; ask an administrator to run this command",
                user.user
            )));
        }
        Ok(plan)
    }

    async fn preview(
        &self,
        user: &Identity,
        stack: &StackName,
        request: &DatabaseRequest,
        notes: &mut AdmissionNotes,
    ) -> Result<String, RpcError> {
        let plan = self.plan(user, stack, request).await?;
        let command = format!("db {} --dry-run", plan.operation.command());
        notes.audit.insert(AUDIT_COMMAND.to_owned(), command);
        self.host.preview(&plan).await
    }

    async fn change(
        &self,
        user: &Identity,
        stack: &StackName,
        request: &DatabaseRequest,
        notes: &mut AdmissionNotes,
    ) -> Result<Response<Body>, RpcError> {
        let plan = self.plan(user, stack, request).await?;
        let command = format!("db {}", plan.operation.command());
        if let Some(loss) = plan.loss.filter(|_| !request.is_confirmed) {
            notes.audit.insert(AUDIT_COMMAND.to_owned(), format!("{command} (not confirmed)"));
            return Ok(progress::only(DatabaseReport::Confirm(loss)));
        }
        notes.audit.insert(AUDIT_COMMAND.to_owned(), command);
        if let Some(node) = &plan.off_node {
            self.host.declare_off(node).await?;
        }
        Ok(progress::of(Arc::clone(&self.host), plan.operation))
    }

    /// For a resource of the core API group. An empty namespace means all namespaces.
    fn allows(
        &self,
        user: &Identity,
        namespace: &str,
        verb: &str,
        resource: &str,
        subresource: &str,
    ) -> bool {
        let access = AccessRequest::Resource { verb, group: "", resource, subresource, name: "" };
        self.kube.allows(user, namespace, &access)
    }

    /// An archive may go back to an earlier stack or namespace with the same name, which may have
    /// been another team's. As for the backups of volumes, a role for all namespaces shows everything,
    /// and the right to mount any claim shows the namespace's past.
    async fn earliest_restore(
        &self,
        user: &Identity,
        stack: &StackName,
    ) -> Result<Option<Timestamp>, RpcError> {
        if self.allows(user, "", "get", PODS.plural, "log") && self.mounts_claims(user, stack) {
            return Ok(None);
        }
        let objects = &self.guard.objects;
        let owner = match self.mounts_claims(user, stack) {
            true => objects.get(NAMESPACES, None, &stack.namespace),
            false => objects.get(STACKS, Some(&stack.namespace), &stack.name),
        };
        Ok(Some(owner.await?.meta.creation_timestamp.unwrap_or_else(Timestamp::now)))
    }

    fn mounts_claims(&self, user: &Identity, stack: &StackName) -> bool {
        self.allows(user, &stack.namespace, "update", PERSISTENT_VOLUME_CLAIMS.plural, "")
            && self.allows(user, &stack.namespace, "create", PODS.plural, "")
    }

    fn check_reads(&self, user: &Identity, stack: &StackName) -> Result<(), RpcError> {
        let StackName { namespace, name } = stack;
        let access = AccessRequest::Resource {
            verb: "get",
            group: STACKS.group,
            resource: STACKS.plural,
            subresource: "",
            name,
        };
        self.kube.allows(user, namespace, &access).then_some(()).ok_or_else(|| {
            RpcError::forbidden(format!(
                "{} cannot get the stack {name} in the namespace {namespace}; ask an administrator \
                 for the role pontoon:deployer",
                user.user
            ))
        })
    }
}

fn check_name(stack: &StackName) -> Result<(), RpcError> {
    match (STACKS.validate_name)(&stack.name).first() {
        Some(why) => Err(RpcError::bad_request(format!("the name of a stack {why}"))),
        None => Ok(()),
    }
}
