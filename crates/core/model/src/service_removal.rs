//! What is deleted with a service, both by `pontoon service rm` and in the dashboard.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::names::{LABEL_DOCKER_SERVICE, LABEL_DOCKER_STACK};
use crate::resource::{DEPLOYMENTS, INGRESSES, Resource, SERVICES};

/// The objects that have the name of a service in its namespace.
#[derive(Clone, Debug, Default)]
pub struct ServiceObjects {
    pub name: String,
    pub workload: Option<(&'static Resource, ObjectMeta)>,
    pub has_service: bool,
    pub ingress: Option<ObjectMeta>,
}

/// The plan for removing a service.
#[derive(Clone, Debug)]
pub struct ServiceRemoval {
    /// The kinds to delete, in order. The workload is last, so a second attempt still finds it.
    pub resources: Vec<&'static Resource>,
    /// Whether an Ingress of the same name stays, because it doesn't belong to the service.
    pub keeps_ingress: bool,
    /// Whether the next deployment of a stack recreates the service.
    pub is_in_stack: bool,
}

/// Whether a workload is a service: one of Swarm or of a stack, or a Deployment.
pub fn is_service(resource: &Resource, workload: &ObjectMeta) -> bool {
    resource.kind == DEPLOYMENTS.kind || has_label(workload, LABEL_DOCKER_SERVICE)
}

fn has_label(object: &ObjectMeta, label: &str) -> bool {
    object.labels.as_ref().is_some_and(|labels| labels.contains_key(label))
}

impl ServiceObjects {
    /// Decides which of the objects to delete.
    pub fn removal(&self) -> ServiceRemoval {
        let owner = self.ingress.as_ref().and_then(|it| it.owner_references.as_ref()?.first());
        let owns_ingress =
            owner.is_some_and(|owner| owner.kind == DEPLOYMENTS.kind && owner.name == self.name);
        let resources = [
            owns_ingress.then_some(INGRESSES),
            self.has_service.then_some(SERVICES),
            self.workload.as_ref().map(|(resource, _)| *resource),
        ];
        ServiceRemoval {
            resources: resources.into_iter().flatten().collect(),
            keeps_ingress: self.ingress.is_some() && !owns_ingress,
            is_in_stack: self.workload.iter().any(|(_, it)| has_label(it, LABEL_DOCKER_STACK)),
        }
    }
}
