//! The requests by which a user can run code with host access, and what each of them needs.

use std::collections::BTreeSet;

use futures::future::BoxFuture;
use pontoon_apiserver::{AdmissionPlugin, AdmissionRequest, ListOptions, Operation};
use pontoon_model::docker::{ContainerSettings, PreviousService};
use pontoon_model::grant::{self, ANY, GrantKind};
use pontoon_model::names::{
    ANNOTATION_ACCOUNT_NAME, ANNOTATION_CONTAINER, LABEL_EXACT_DEVICE, SECRET_TYPE_TOKEN,
    SERVICE_ACCOUNT_USER_PREFIX,
};
use pontoon_model::object::Object;
use pontoon_model::resource::{
    CONFIG_MAPS, CONTROLLER_REVISIONS, CRON_JOBS, PODS, Resource, SECRETS, SERVICE_ACCOUNTS,
    STATEFUL_SETS,
};
use pontoon_model::status::Status;
use pontoon_rbac::host_access::{PodAccess, WORKLOADS, changes_code};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{HostAccessGuard, Lack, Refused};

/// Whether the guard looks at any request for this resource.
pub(super) fn is_guarded(resource: &Resource) -> bool {
    resource.pod_spec.is_some()
        || [CONFIG_MAPS, CONTROLLER_REVISIONS, SECRETS, SERVICE_ACCOUNTS].contains(&resource)
}

impl AdmissionPlugin for HostAccessGuard {
    fn intercepts(&self, resource: &Resource, subresource: &str, operation: Operation) -> bool {
        match subresource {
            "" => resource != SERVICE_ACCOUNTS && operation != Operation::Delete,
            // A write of a pod's status can change its annotations.
            "attach" | "ephemeralcontainers" | "exec" | "portforward" | "status" => {
                resource == PODS
            }
            "token" => resource == SERVICE_ACCOUNTS,
            _ => false,
        }
    }

    fn validate<'a>(
        &'a self,
        request: &'a AdmissionRequest<'a>,
        new: Option<&'a Value>,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            let Some(new) = new else { return Ok(()) };
            let resource = request.resource;
            if request.operation == Operation::Connect {
                self.check_connection(request).await
            } else if resource == SERVICE_ACCOUNTS {
                self.check_account(request.name, "get its token").await
            } else if resource == CONTROLLER_REVISIONS {
                self.check_revision(request, new).await
            } else if resource.pod_spec.is_some() {
                self.check_workload(request, new).await
            } else {
                self.check_token_secret(request, new).await?;
                self.check_content(request, new).await
            }
        })
    }
}

fn refused<'r>(request: &AdmissionRequest<'r>, action: &'r str) -> Refused<'r> {
    Refused { resource: request.resource, name: request.name, action }
}

fn value_of(object: &Object) -> Result<Value, Status> {
    let decoded = object.value_and_managed_fields();
    decoded.map(|(value, _)| value).map_err(|error| Status::internal(error.to_string()))
}

/// The named Docker volumes that a node would mount with whatever options it has stored for them.
fn unchecked_volumes(resource: &Resource, object: &Value) -> BTreeSet<String> {
    let path = resource.pod_spec.and_then(|path| path.strip_suffix("spec")).unwrap_or_default();
    let pod = path.split_terminator('.').fold(object, |value, field| &value[field]);
    let text = pod["metadata"]["annotations"][ANNOTATION_CONTAINER].as_str().unwrap_or_default();
    let is_claim = |name: &str| {
        let mut volumes = pod["spec"]["volumes"].as_array().into_iter().flatten();
        volumes.any(|volume| volume["name"] == name && volume["persistentVolumeClaim"].is_object())
    };

    let mut names = BTreeSet::new();
    let mut pending = Vec::from_iter(serde_json::from_str::<ContainerSettings>(text).ok());
    while let Some(settings) = pending.pop() {
        for (in_pod, volume) in settings.volumes {
            let is_checked = is_claim(&in_pod) || volume.labels.contains_key(LABEL_EXACT_DEVICE);
            if !is_checked && !volume.name.is_empty() {
                names.insert(volume.name);
            }
        }
        pending.extend(settings.sidecars.into_values());
    }
    names
}

impl HostAccessGuard {
    async fn check_workload(
        &self,
        request: &AdmissionRequest<'_>,
        new: &Value,
    ) -> Result<(), Status> {
        let resource = request.resource;
        let action = match request.old {
            None => "create it",
            Some(old) if changes_code(resource, new, old) => "change what it runs",
            Some(_) => return Ok(()),
        };
        // Removing the access is no way in either: a running pod keeps it, and the next `apply`
        // would merge it back into a template.
        for object in [Some(new), request.old] {
            if let Some(pod) = object.and_then(|object| PodAccess::of(resource, object)) {
                self.check_pod(&pod, refused(request, action)).await?;
            }
        }

        // Only its node knows whether a Docker volume is bound to a host path.
        let before = request.old.map(|old| unchecked_volumes(resource, old)).unwrap_or_default();
        if unchecked_volumes(resource, new).is_subset(&before) {
            return Ok(());
        }
        let needs = [GrantKind::HostPath.of(ANY)].into();
        let lack = Lack { own: grant::missing(&needs, &self.held), ..Lack::default() };
        self.refuse(lack, None, refused(request, "mount a Docker volume by its name")).await
    }

    async fn check_connection(&self, request: &AdmissionRequest<'_>) -> Result<(), Status> {
        let pod = value_of(&self.shared.objects.get(PODS, request.namespace, request.name).await?)?;
        let Some(pod) = PodAccess::of(PODS, &pod) else { return Ok(()) };
        if request.subresource != "portforward" {
            return self.check_pod(&pod, refused(request, "run commands in it")).await;
        }

        // This runs no code, but the `localhost` of such a pod is the node's.
        let mut needs = pod.needs();
        needs.retain(|need| *need == GrantKind::Privilege.of("host-network"));
        let lack = Lack { own: grant::missing(&needs, &self.held), ..Lack::default() };
        self.refuse(lack, Some(&pod), refused(request, "forward its ports")).await
    }

    /// Controllers create pods from the template in a revision, and roll services back to it.
    async fn check_revision(
        &self,
        request: &AdmissionRequest<'_>,
        new: &Value,
    ) -> Result<(), Status> {
        let data = &new["data"];
        if request.old.is_some_and(|old| old["data"] == *data) {
            return Ok(());
        }
        let previous = PreviousService::deserialize(data).unwrap_or_default();
        for spec in [&data["spec"], &previous.workload.spec] {
            let workload = json!({"metadata": {"namespace": self.namespace}, "spec": spec});
            for resource in [STATEFUL_SETS, CRON_JOBS] {
                if let Some(pod) = PodAccess::of(resource, &workload) {
                    self.check_pod(&pod, refused(request, "write it")).await?;
                }
            }
        }
        Ok(())
    }

    /// A controller fills such a Secret with a token of the account that it names.
    async fn check_token_secret(
        &self,
        request: &AdmissionRequest<'_>,
        new: &Value,
    ) -> Result<(), Status> {
        fn account(secret: &Value) -> Option<&str> {
            let name = secret["metadata"]["annotations"][ANNOTATION_ACCOUNT_NAME].as_str();
            name.filter(|_| secret["type"] == SECRET_TYPE_TOKEN)
        }
        match account(new).filter(|name| request.old.and_then(account) != Some(*name)) {
            Some(name) => self.check_account(name, "get its token").await,
            None => Ok(()),
        }
    }

    /// Scripts, configuration and variables decide what a pod does, as its image does.
    async fn check_content(
        &self,
        request: &AdmissionRequest<'_>,
        new: &Value,
    ) -> Result<(), Status> {
        let is_same =
            |old: &Value| ["data", "binaryData"].iter().all(|field| old[field] == new[field]);
        if request.old.is_some_and(is_same) || self.is_helper_account() {
            return Ok(());
        }

        let options = ListOptions::default();
        for resource in WORKLOADS {
            let listed = self.shared.objects.list_intact(resource, request.namespace, &options);
            for object in listed.await?.0.items {
                // Most objects don't mention the name, and so needn't be decoded.
                if !String::from_utf8_lossy(&object.stored()).contains(request.name) {
                    continue;
                }
                let value = value_of(&object)?;
                let pod = PodAccess::of(resource, &value);
                if let Some(pod) = pod.filter(|pod| pod.reads(request.resource, request.name)) {
                    let action =
                        format!("change what {} {} reads", resource.singular, object.meta.name);
                    self.check_pod(&pod, refused(request, &action)).await?;
                }
            }
        }
        Ok(())
    }

    /// Whether it's a service account that can't create pods. Charts use these to generate the
    /// certificates and keys that their pods read.
    fn is_helper_account(&self) -> bool {
        self.user.user.starts_with(SERVICE_ACCOUNT_USER_PREFIX)
            && !self.shared.roles.read().creates_pods(&self.user, &self.namespace)
    }
}
