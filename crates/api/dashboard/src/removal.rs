//! `POST /ui/removal`: what Delete removes with the selected objects, by the rule of
//! `pontoon service rm`. It changes nothing. The dashboard shows the plan, and deletes each object
//! by its UID, so a second attempt spares an object that was created again.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Method, Request, Response};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pontoon_apiserver::Objects;
use pontoon_http::Body;
use pontoon_model::resource::{
    CRON_JOBS, DAEMON_SETS, DEPLOYMENTS, INGRESSES, JOBS, Resource, SERVICES, STATEFUL_SETS,
};
use pontoon_model::service_removal::{ServiceObjects, is_service};
use pontoon_model::status::Status;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::{Action, DashboardUser, Endpoint, respond};

const TARGETS_MAX: usize = 5000;
const WORKLOADS: [&Resource; 5] = [DEPLOYMENTS, STATEFUL_SETS, DAEMON_SETS, JOBS, CRON_JOBS];

/// A selected object.
#[derive(Deserialize)]
struct Target {
    group: String,
    resource: String,
    namespace: String,
    name: String,
}

/// `Removal` of `assets/detail/actions.js`. It has no UID if its target is already gone.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Removal {
    uid: Option<String>,
    /// The objects of the same name that are deleted first.
    parts: Vec<Part>,
    keeps_ingress: bool,
    is_in_stack: bool,
}

#[derive(Serialize)]
struct Part {
    kind: &'static str,
    uid: Option<String>,
}

#[derive(Deserialize)]
struct WithMetadata {
    metadata: ObjectMeta,
}

pub(crate) struct RemovalPlans(pub Objects);

impl Endpoint for RemovalPlans {
    fn paths(&self) -> &'static [&'static str] {
        &["/ui/removal"]
    }

    fn handle(
        self: Arc<Self>,
        user: DashboardUser,
        request: Request<Bytes>,
    ) -> BoxFuture<'static, Result<Response<Body>, Status>> {
        Box::pin(async move {
            if request.method() != Method::POST {
                return Err(respond::method_not_allowed(request.method(), request.uri().path()));
            }
            let targets: Vec<Target> = serde_json::from_slice(request.body())
                .map_err(|error| Status::bad_request(format!("read the request: {error}")))?;
            if targets.len() > TARGETS_MAX {
                return Err(Status::too_large(format!("select at most {TARGETS_MAX} objects")));
            }

            let mut removals = Vec::new();
            for target in &targets {
                removals.push(self.plan(&user, target).await?);
            }
            Ok(respond::json(json!(removals).to_string()))
        })
    }
}

impl RemovalPlans {
    async fn plan(&self, user: &DashboardUser, target: &Target) -> Result<Removal, Status> {
        let resource = self.0.kinds().registry().find(&target.group, &target.resource);
        let Some(resource) = resource.filter(|it| may(user, "delete", it, target)) else {
            let Target { resource, name, .. } = target;
            let user = &user.name;
            return Err(respond::forbidden(format!(
                "{user} cannot delete {resource:.63} {name:.253}"
            )));
        };
        let Some(metadata) = self.find(resource, target).await? else {
            return Ok(Removal::default());
        };
        let uid = metadata.uid.clone();
        let is_scheduled_run =
            metadata.owner_references.iter().flatten().any(|owner| owner.kind == CRON_JOBS.kind);
        if !WORKLOADS.contains(&resource) || is_scheduled_run || !is_service(resource, &metadata) {
            return Ok(Removal { uid, ..Removal::default() });
        }

        let service = self.find_part(user, SERVICES, target).await?;
        let ingress = self.find_part(user, INGRESSES, target).await?;
        let objects = ServiceObjects {
            name: target.name.clone(),
            workload: Some((resource, metadata)),
            has_service: service.is_some(),
            ingress: ingress.clone(),
        };
        let plan = objects.removal();
        let parts = [(INGRESSES, ingress), (SERVICES, service)]
            .into_iter()
            .filter(|(resource, _)| plan.resources.contains(resource))
            .map(|(resource, found)| Part { kind: resource.kind, uid: found.and_then(|it| it.uid) })
            .collect();
        Ok(Removal { uid, parts, keeps_ingress: plan.keeps_ingress, is_in_stack: plan.is_in_stack })
    }

    /// The plan leaves out an object that the user may not see or delete.
    async fn find_part(
        &self,
        user: &DashboardUser,
        resource: &'static Resource,
        target: &Target,
    ) -> Result<Option<ObjectMeta>, Status> {
        match may(user, "get", resource, target) && may(user, "delete", resource, target) {
            true => self.find(resource, target).await,
            false => Ok(None),
        }
    }

    /// Reads this manager's copy, which the user's rows come from too.
    async fn find(
        &self,
        resource: &'static Resource,
        target: &Target,
    ) -> Result<Option<ObjectMeta>, Status> {
        let namespace = resource.namespaced.then_some(target.namespace.as_str());
        let object = match self.0.get_local(resource, namespace, &target.name).await {
            Err(status) if status.is_not_found() => return Ok(None),
            result => result?,
        };
        let WithMetadata { metadata } = serde_json::from_slice(&object.json())
            .map_err(|error| Status::internal(format!("read {}: {error}", target.name)))?;
        Ok(Some(metadata))
    }
}

fn may(user: &DashboardUser, verb: &str, resource: &Resource, target: &Target) -> bool {
    user.permissions.allows(&Action {
        verb,
        group: resource.group,
        resource: resource.plural,
        subresource: "",
        namespace: if resource.namespaced { &target.namespace } else { "" },
        name: &target.name,
    })
}
