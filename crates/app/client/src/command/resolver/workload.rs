//! A workload, with its names in Kubernetes, in Docker and in its stack.

use futures::future::try_join_all;
pub use pontoon_admin_types::workload_names::KINDS;
use pontoon_admin_types::workload_names::WorkloadNames;
use pontoon_http::percent::encode;
use pontoon_model::names::{
    ANNOTATION_CONTAINER, ANNOTATION_DOCKER_LABELS, ANNOTATION_DOCKER_NAME, LABEL_DOCKER_SERVICE,
    LABEL_DOCKER_STACK,
};
use pontoon_model::resource::{CRON_JOBS, Resource};
use pontoon_model::stack::StackName;
use pontoon_model::validate::name::label_value;
use pontoon_stack_types::LABEL_ADDED_DATABASE;
use serde_json::Value;

use crate::client::{DaemonClient, is_not_found};

#[derive(Clone)]
pub struct Workload {
    pub resource: &'static Resource,
    pub object: Value,
}

pub fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

pub(super) fn collection(resource: &Resource, namespace: &str) -> String {
    format!("/apis/{}/namespaces/{}/{}", resource.api_version(), encode(namespace), resource.plural)
}

/// `None` for a name that no label can have.
fn stack_selector(stack: &StackName) -> Option<String> {
    let label = stack.label();
    let is_valid = label_value(&label).is_empty();
    is_valid.then(|| format!("{LABEL_DOCKER_SERVICE},{LABEL_DOCKER_STACK}={label}"))
}

impl Workload {
    /// The workload of this kind that has the name in Kubernetes, or else in Docker.
    pub(super) async fn find(
        client: &DaemonClient,
        resource: &'static Resource,
        namespace: &str,
        name: &str,
    ) -> anyhow::Result<Option<Self>> {
        // Only Docker allows an underscore.
        if !name.contains('_') {
            let path = format!("{}/{}", collection(resource, namespace), encode(name));
            match client.get(&path).await {
                Err(error) if is_not_found(&error) => {}
                result => return Ok(Some(Self { resource, object: result? })),
            }
        }
        let services = Self::services(client, resource, namespace, LABEL_DOCKER_SERVICE).await?;
        Ok(services.into_iter().find(|service| service.docker_name() == Some(name)))
    }

    /// The workloads of this kind that are services of Swarm. The runs of a schedule are not.
    async fn services(
        client: &DaemonClient,
        resource: &'static Resource,
        namespace: &str,
        selector: &str,
    ) -> anyhow::Result<Vec<Self>> {
        let path = collection(resource, namespace);
        let list = client.get(&format!("{path}?labelSelector={}", encode(selector))).await?;

        let all = items(&list["items"]).map(|object| Self { resource, object: object.clone() });
        Ok(all.filter(|workload| !workload.is_scheduled_run()).collect())
    }

    pub fn is_scheduled_run(&self) -> bool {
        self.object["metadata"]["ownerReferences"][0]["kind"] == CRON_JOBS.kind
    }

    /// The services of Swarm, of all kinds.
    pub(super) async fn all_services(
        client: &DaemonClient,
        namespace: &str,
    ) -> anyhow::Result<Vec<Self>> {
        Self::select(client, namespace, LABEL_DOCKER_SERVICE).await
    }

    /// The services with a stack's label. The manager selects them, since there may be many stacks.
    pub(super) async fn stack_services(
        client: &DaemonClient,
        stack: &StackName,
    ) -> anyhow::Result<Vec<Self>> {
        match stack_selector(stack) {
            Some(selector) => Self::select(client, &stack.namespace, &selector).await,
            None => Ok(Vec::new()),
        }
    }

    async fn select(
        client: &DaemonClient,
        namespace: &str,
        selector: &str,
    ) -> anyhow::Result<Vec<Self>> {
        let lists = KINDS.map(|resource| Self::services(client, resource, namespace, selector));
        Ok(try_join_all(lists).await?.into_iter().flatten().collect())
    }

    fn names(&self) -> WorkloadNames<'_> {
        let of_pods = &self.object["spec"]["template"]["metadata"]["annotations"];
        WorkloadNames {
            resource: self.resource,
            namespace: self.namespace(),
            name: self.name(),
            docker_name: self.docker_name(),
            stack_label: self.label(LABEL_DOCKER_STACK),
            settings: of_pods[ANNOTATION_CONTAINER].as_str(),
        }
    }

    pub fn stack_service(&self) -> Option<(StackName, &str)> {
        self.names().stack_service()
    }

    pub(super) fn sidecar(&self, name: &str) -> Option<String> {
        self.names().sidecar(name)
    }

    /// Whether `pontoon db` has created it.
    pub(super) fn is_added_database(&self) -> bool {
        let text = self.object["metadata"]["annotations"][ANNOTATION_DOCKER_LABELS].as_str();
        let labels = text.and_then(|text| serde_json::from_str::<Value>(text).ok());
        labels.is_some_and(|labels| labels.get(LABEL_ADDED_DATABASE).is_some())
    }

    pub(super) fn has_replicas(&self) -> bool {
        self.object["spec"]["replicas"].as_u64().is_some_and(|count| count > 0)
    }

    /// The image of its first container.
    pub fn image(&self) -> Option<&str> {
        self.object.pointer("/spec/template/spec/containers/0/image")?.as_str()
    }

    pub fn short_name(&self) -> &str {
        self.names().short_name()
    }

    pub(super) fn is_called(&self, typed: &str) -> bool {
        self.names().is_called(typed)
    }

    pub fn namespace(&self) -> &str {
        self.object["metadata"]["namespace"].as_str().unwrap_or_default()
    }

    pub fn name(&self) -> &str {
        self.object["metadata"]["name"].as_str().unwrap_or_default()
    }

    /// `None` unless it differs from the name in Kubernetes.
    pub fn docker_name(&self) -> Option<&str> {
        self.object["metadata"]["annotations"][ANNOTATION_DOCKER_NAME].as_str()
    }

    pub fn label(&self, name: &str) -> Option<&str> {
        self.object["metadata"]["labels"][name].as_str()
    }

    pub fn path(&self) -> String {
        format!("{}/{}", collection(self.resource, self.namespace()), encode(self.name()))
    }

    pub fn title(&self) -> String {
        self.names().title()
    }

    pub(super) fn selector(&self) -> Option<String> {
        match (self.resource.pod_selector)(&self.object["spec"]["selector"]) {
            Some(selector) if !selector.is_empty() => Some(selector.to_string()),
            _ => Some(format!("{LABEL_DOCKER_SERVICE}={}", self.label(LABEL_DOCKER_SERVICE)?)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_typed_name_cannot_change_the_selector_of_a_stack() {
        let selector = |name| stack_selector(&StackName::new("eu", name));

        let expected = format!("{LABEL_DOCKER_SERVICE},{LABEL_DOCKER_STACK}=eu_shop");
        assert_eq!(selector("shop"), Some(expected));
        assert_eq!(["shop,a=b", "my shop", "a/b"].map(selector), [None, None, None]);
    }
}
