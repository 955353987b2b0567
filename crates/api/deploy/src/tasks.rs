//! `/tasks/NAMESPACE/NAME`: creates, renews and removes [one-off tasks](pontoon_model::one_off).
//! The user needs the right to change the stack, whose account writes the pod.

use std::sync::Arc;

use futures::future::BoxFuture;
use http::{Method, Request, Response, StatusCode};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use pontoon_apiserver::{
    AdmissionRequest, ClientRequest, DeleteOptions, Operation, Patch, WriteOptions, WrittenPart,
};
use pontoon_cluster::rpc::{RpcError, json, read_json};
use pontoon_dialect::{KubernetesApi, MountedApi};
use pontoon_http::{Body, percent};
use pontoon_model::names::ANNOTATION_ONE_OFF_UNTIL;
use pontoon_model::node_state::NodeExt;
use pontoon_model::one_off::{OneOffCommand, TASKS_PATH, is_one_off, lease_from};
use pontoon_model::resource::PODS;
use pontoon_model::stack::StackName;
use pontoon_model::stack_entry::named_stack;
use pontoon_rbac::{AccessRequest, Identity};
use pontoon_stacks::{StackHost, StackWrite, account_of, one_off};
use serde_json::{Value, json};

use crate::StackGuard;

/// The most one-off tasks of a service at a time.
const TASKS_MAX: usize = 20;
const COMMAND_BYTES_MAX: usize = 64 << 10;

pub(crate) struct OneOffTasks {
    pub kube: Arc<dyn KubernetesApi>,
    pub guard: Arc<StackGuard>,
    pub host: Arc<StackHost>,
}

/// Who asks for which service or pod.
struct TaskRequest<'r> {
    user: &'r Identity,
    namespace: &'r str,
    name: &'r str,
}

impl MountedApi for OneOffTasks {
    fn serve(
        self: Arc<Self>,
        user: Identity,
        request: Request<Body>,
    ) -> BoxFuture<'static, Response<Body>> {
        Box::pin(async move {
            let name = self.handle(&user, request).await;
            name.map_or_else(RpcError::into_response, |name| json(&json!({ "name": name })))
        })
    }
}

impl OneOffTasks {
    /// Returns the name of the pod.
    async fn handle(&self, user: &Identity, request: Request<Body>) -> Result<String, RpcError> {
        if user.is_anonymous() {
            return Err(RpcError::new(StatusCode::UNAUTHORIZED, "Unauthorized"));
        }
        let (head, body) = request.into_parts();
        let unknown = || RpcError::not_found("unknown request");
        let path = head.uri.path().strip_prefix(TASKS_PATH).unwrap_or_default();
        let (namespace, name) = path.split_once('/').ok_or_else(unknown)?;

        let request = TaskRequest { user, namespace, name };
        self.check_reads_pods(&request)?;

        match head.method {
            Method::POST => self.create(&request, &read_json(body).await?).await,
            Method::PUT => self.renew(&request).await.map(|()| name.to_owned()),
            Method::DELETE => self.remove(&request).await.map(|()| name.to_owned()),
            _ => Err(unknown()),
        }
    }

    async fn create(
        &self,
        request: &TaskRequest<'_>,
        command: &OneOffCommand,
    ) -> Result<String, RpcError> {
        if !(1..=COMMAND_BYTES_MAX).contains(&command.command.join(" ").len()) {
            return Err(RpcError::bad_request(format!(
                "the command must be 1 to {COMMAND_BYTES_MAX} bytes long"
            )));
        }

        let (pod, node) = self.draft(request, command)?;
        let stack = self.check_entry(request, &pod).await?;
        let pod = self.placed(&pod, node.as_deref())?;

        let (account, options) = (Arc::new(account_of(&stack)), WriteOptions::default());
        let objects = self.host.objects.as_user(Arc::clone(&account));
        let created = objects.create(PODS, Some(request.namespace), pod, &options).await?;
        let name = created.meta.name.clone();
        self.host.view.apply_written(created);

        let words = command.command.iter().map(|word| format!("command={}", percent::encode(word)));
        let query = Vec::from_iter(words).join("&");
        let path = &format!("/namespaces/{}/tasks/{name}?{query}", request.namespace);
        let (person, account) = (request.user.user.as_str(), &*account);
        self.host.services.audit(&StackWrite { person, account, verb: "create", path, code: 200 });
        Ok(name)
    }

    /// The pod, and the node that has its data.
    fn draft(
        &self,
        request: &TaskRequest<'_>,
        command: &OneOffCommand,
    ) -> Result<(Pod, Option<String>), RpcError> {
        let (cache, name) = (self.host.view.read(), request.name);
        let foreign = || RpcError::bad_request(format!("{name} is not a service of a stack"));
        let service = pontoon_services::named(&cache, request.namespace, name);
        let service = service.ok_or_else(foreign)?.workload;

        let pods =
            cache.dependents(&service.meta().uid).filter_map(|(_, entry)| entry.get::<Pod>());
        if pods.filter(|pod| is_one_off(pod)).count() >= TASKS_MAX {
            let why =
                format!("{name} already has {TASKS_MAX} one-off tasks; wait for one to finish");
            return Err(RpcError::conflict(why));
        }

        let pod =
            one_off::pod_for(&service, command, &cache, Timestamp::now()).ok_or_else(foreign)?;
        let node = one_off::node_with_data(&service, &pod, &cache);
        Ok((pod, node))
    }

    /// Keeps the pod on the node that has its data, if it has any.
    fn placed(&self, pod: &Pod, node: Option<&str>) -> Result<Value, RpcError> {
        let mut pod = json!(pod);
        let Some(node) = node else { return Ok(pod) };
        if self.host.view.read().node(node).is_none_or(|node| node.is_recorded_down()) {
            return Err(RpcError::conflict(format!(
                "the service's data is on node {node}, which is down; see `pontoon status`"
            )));
        }
        one_off::restrict_to_node(&mut pod, node);
        Ok(pod)
    }

    async fn renew(&self, request: &TaskRequest<'_>) -> Result<(), RpcError> {
        let uid = self.find(request).await?.metadata.uid;
        let annotations = json!({ANNOTATION_ONE_OFF_UNTIL: lease_from(Timestamp::now())});
        let patch = Patch::Merge(json!({"metadata": {"uid": uid, "annotations": annotations}}));

        let (namespace, options) = (Some(request.namespace), WriteOptions::default());
        let objects = &self.host.objects;
        objects.patch(PODS, namespace, request.name, &patch, WrittenPart::None, &options).await?;
        Ok(())
    }

    async fn remove(&self, request: &TaskRequest<'_>) -> Result<(), RpcError> {
        let uid = self.find(request).await?.metadata.uid;
        let options = DeleteOptions { uid, ..DeleteOptions::default() };
        self.host.objects.delete(PODS, Some(request.namespace), request.name, &options).await?;
        Ok(())
    }

    /// A one-off task whose stack the user may change. It may be of an earlier deployment, so its
    /// Secrets and networks need not be the stack's any more.
    async fn find(&self, request: &TaskRequest<'_>) -> Result<Pod, RpcError> {
        let (namespace, name) = (request.namespace, request.name);
        let pod = self.host.objects.get_as::<Pod>(Some(namespace), name).await?;
        let stack = named_stack(&pod).filter(|_| is_one_off(&pod));
        let stack =
            stack.ok_or_else(|| RpcError::forbidden(format!("{name} is not a one-off task")))?;

        let client = ClientRequest::default();
        self.guard.check_change(&request.as_entry(&client), &stack).await?;
        Ok(pod)
    }

    async fn check_entry(
        &self,
        request: &TaskRequest<'_>,
        pod: &Pod,
    ) -> Result<StackName, RpcError> {
        let client = ClientRequest::default();
        Ok(self.guard.check_entry_by_stack(&request.as_entry(&client), pod).await?)
    }

    /// Others must not learn which names exist.
    fn check_reads_pods(&self, request: &TaskRequest<'_>) -> Result<(), RpcError> {
        let (verb, group, resource, name) = ("get", "", PODS.plural, "");
        let TaskRequest { user, namespace, .. } = request;
        let access = AccessRequest::Resource { verb, group, resource, subresource: "", name };
        self.kube.allows(user, namespace, &access).then_some(()).ok_or_else(|| {
            RpcError::forbidden(format!(
                "{} cannot {verb} {resource} in the namespace {namespace}; ask an administrator \
                 for the role pontoon:deployer",
                user.user
            ))
        })
    }
}

impl TaskRequest<'_> {
    /// The request as the guard knows it from `exec`.
    fn as_entry<'a>(&'a self, client: &'a ClientRequest) -> AdmissionRequest<'a> {
        AdmissionRequest {
            user: self.user,
            operation: Operation::Connect,
            resource: PODS,
            subresource: "exec",
            namespace: Some(self.namespace),
            name: self.name,
            dry_run: false,
            options: &Value::Null,
            old: None,
            client,
        }
    }
}
