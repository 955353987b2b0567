//! Writes the Service of a workload.

use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use pontoon_apiserver::{DeleteOptions, WriteOptions, WrittenPart};
use pontoon_cache::{Cache, CachedObject, Key};
use pontoon_docker_types::error::{DockerError, DockerResult, invalid};
use pontoon_docker_types::names::{set_annotation, shown_name};
use pontoon_docker_types::spec::apply_difference;
use pontoon_model::docker::ObjectContent;
use pontoon_model::names::{
    ANNOTATION_ANY_PORT, ANNOTATION_CLIENT_ADDRESS, ANNOTATION_NETWORKS, LABEL_DOCKER_SERVICE,
};
use pontoon_model::object::Object;
use pontoon_model::resource::SERVICES;
use pontoon_model::status::Status;
use serde_json::{Value, json};

use crate::ClusterAccess;
use crate::deletion::delete;
use crate::find::{FoundService, workloads};
use crate::previous;
use crate::version;

/// A Service without a workload is a leftover after this time. Younger ones may belong to a Docker
/// service that is being created.
const CREATION_TIME_MAX: SignedDuration = SignedDuration::from_secs(30);

/// What an update does with the Service.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum EndpointChange {
    Keep,
    Create(Value),
    Update(Value),
    /// Deletes and creates the Service: it cannot get or lose its cluster IP by an update.
    Replace(Value),
    Delete,
}

impl EndpointChange {
    /// The change from the Service of the old specification to the Service of the new one.
    /// `present` is the stored Service.
    pub(crate) fn between(
        old: Option<&Value>,
        new: Option<&Value>,
        present: Option<&CachedObject>,
    ) -> DockerResult<Self> {
        if old == new {
            return Ok(Self::Keep);
        }
        let Some(present) = present else {
            return Ok(new.cloned().map_or(Self::Keep, Self::Create));
        };
        let mut value = present.object.value().map_err(DockerError::internal)?;
        let is_own = present.meta().labels.contains_key(LABEL_DOCKER_SERVICE);
        let Some(new) = new else {
            if is_own {
                return Ok(Self::Delete);
            }
            // Keep a Service that this API has not created, but without published ports and
            // networks.
            value["spec"]["type"] = json!("ClusterIP");
            for name in [ANNOTATION_ANY_PORT, ANNOTATION_CLIENT_ADDRESS, ANNOTATION_NETWORKS] {
                set_annotation(&mut value, name, None);
            }
            return Ok(Self::Update(value));
        };
        let is_headless = |service: &Value| service["spec"]["clusterIP"] == "None";
        if is_headless(&value) != is_headless(new) {
            return Ok(Self::Replace(new.clone()));
        }
        apply_difference(old.unwrap_or(&json!({})), new, &mut value);
        if !is_own && let Some(labels) = value["metadata"]["labels"].as_object_mut() {
            // The Service was not created by this API, so it must not be deleted together with its
            // ports.
            labels.remove(LABEL_DOCKER_SERVICE);
        }
        Ok(Self::Update(value))
    }

    /// The change back to the previous `content` of the Service. `workload` is the Docker service's
    /// workload.
    pub(crate) fn restoring(
        content: ObjectContent,
        workload: &CachedObject,
        present: Option<&CachedObject>,
    ) -> DockerResult<Self> {
        let meta = workload.meta();
        let mut new = json!({"metadata": {"name": meta.name, "namespace": meta.namespace}});
        let is_headless = content.spec["clusterIP"] == "None";
        let Some(present) = present else {
            previous::restore(&mut new, content);
            forget_address(&mut new);
            return Ok(Self::Create(new));
        };
        let value = present.object.value().map_err(DockerError::internal)?;
        if is_headless != (value["spec"]["clusterIP"] == "None") {
            previous::restore(&mut new, content);
            forget_address(&mut new);
            return Ok(Self::Replace(new));
        }
        let mut restored = value.clone();
        previous::restore(&mut restored, content);
        Ok(if restored == value { Self::Keep } else { Self::Update(restored) })
    }

    /// Applies the change.
    pub(crate) async fn apply(
        self,
        access: &ClusterAccess,
        present: Option<&Arc<CachedObject>>,
    ) -> DockerResult<()> {
        match (self, present) {
            (Self::Keep, _) | (Self::Delete, None) => Ok(()),
            (Self::Delete, Some(present)) => {
                delete(access, present).await.map_err(DockerError::from)
            }
            (Self::Update(value), Some(present)) => update(access, present, value).await,
            (Self::Replace(value), Some(present)) => {
                delete(access, present).await?;
                create(access, value).await.map(drop)
            }
            (Self::Create(value) | Self::Update(value) | Self::Replace(value), _) => {
                create(access, value).await.map(drop)
            }
        }
    }
}

/// Removes the cluster IP of a Service, so that a new one is allocated. Headless Services stay
/// headless.
fn forget_address(service: &mut Value) {
    if let Some(spec) = service["spec"].as_object_mut()
        && spec.get("clusterIP") != Some(&json!("None"))
    {
        spec.remove("clusterIP");
        spec.remove("clusterIPs");
    }
}

async fn update(access: &ClusterAccess, present: &CachedObject, value: Value) -> DockerResult<()> {
    let meta = present.meta();
    let (namespace, options) = (meta.namespace.as_deref(), WriteOptions::by("docker"));
    let (objects, name) = (&access.objects, meta.name.as_str());
    let updated =
        objects.update(SERVICES, namespace, name, value.clone(), WrittenPart::None, &options).await;
    let updated = updated.map_err(|status| endpoint_error(access, &value, status))?;
    access.view.apply_written(updated);
    Ok(())
}

/// Creates the Service of a workload.
pub(crate) async fn create(access: &ClusterAccess, service: Value) -> DockerResult<Object> {
    let namespace = service["metadata"]["namespace"].as_str().unwrap_or_default().to_owned();
    let name = service["metadata"]["name"].as_str().unwrap_or_default().to_owned();
    let options = WriteOptions::by("docker");
    let create =
        |service: Value| access.objects.create(SERVICES, Some(&namespace), service, &options);
    let mut created = create(service.clone()).await;
    if matches!(&created, Err(status) if status.is_already_exists())
        && remove_leftover(access, &namespace, &name).await?
    {
        created = create(service.clone()).await;
    }
    let created = created.map_err(|status| {
        if status.is_already_exists() {
            let why = "delete it with `kubectl delete service`, or choose another name";
            return DockerError::conflict(format!("a Service {name} already exists; {why}"));
        }
        endpoint_error(access, &service, status)
    })?;
    access.view.apply_written(created.clone());
    Ok(created)
}

/// Deletes the Service of a workload that was deleted with `kubectl`. Returns whether it existed.
async fn remove_leftover(
    access: &ClusterAccess,
    namespace: &str,
    name: &str,
) -> DockerResult<bool> {
    let leftover = {
        let cache = access.view.read();
        let entry = cache.entry(&Key::new(SERVICES, Some(namespace), name)).cloned();
        let services = || workloads(&cache).map(|workload| FoundService::of(&cache, workload));
        let is_used = |uid: &str| {
            services().any(|found| found.endpoint.is_some_and(|entry| entry.meta().uid == uid))
        };
        entry.filter(|entry| {
            let meta = entry.meta();
            let age =
                meta.creation_timestamp.map(|created| Timestamp::now().duration_since(created));
            meta.labels.contains_key(LABEL_DOCKER_SERVICE)
                && age.is_some_and(|age| age > CREATION_TIME_MAX)
                && !is_used(&meta.uid)
        })
    };
    let Some(leftover) = leftover else { return Ok(false) };
    delete(access, &leftover).await?;
    Ok(true)
}

/// The error for a Service that cannot be written. For a port that is taken, it names the service
/// that has it, as Docker does.
fn endpoint_error(access: &ClusterAccess, service: &Value, status: Status) -> DockerError {
    if status.is_conflict() {
        return version::out_of_sequence();
    }
    let causes = status.details.iter().flat_map(|details| &details.causes);
    let port = causes.into_iter().find_map(|cause| {
        let index = cause.field.strip_prefix("spec.ports[")?.strip_suffix("].nodePort")?;
        let port = &service["spec"]["ports"][index.parse::<usize>().ok()?];
        Some((port["nodePort"].as_i64()?, port["protocol"].as_str().unwrap_or("TCP")))
    });
    let Some((number, protocol)) = port else { return status.into() };
    let cache = access.view.read();
    let Some(owner) = port_owner(&cache, number, protocol) else { return status.into() };
    invalid(format!(
        "port '{number}' is already in use by service '{}' ({}) as an ingress port",
        shown_name(owner.workload.meta()),
        owner.id()
    ))
}

fn port_owner(cache: &Cache, number: i64, protocol: &str) -> Option<FoundService> {
    let has_port = |found: &FoundService| {
        let spec = found.service().and_then(|service| service.spec.as_ref());
        let mut ports = spec.into_iter().flat_map(|spec| spec.ports.iter().flatten());
        ports.any(|port| {
            port.node_port.map(i64::from) == Some(number)
                && port.protocol.as_deref().unwrap_or("TCP") == protocol
        })
    };
    workloads(cache).map(|workload| FoundService::of(cache, workload)).find(has_port)
}

/// Removes the Service of a workload that could not be created.
pub(crate) async fn undo(access: &ClusterAccess, endpoint: &Object) {
    let meta = &endpoint.meta;
    let options = DeleteOptions { uid: Some(meta.uid.clone()), ..DeleteOptions::default() };
    let namespace = meta.namespace.as_deref();
    let deleted = access.objects.delete(SERVICES, namespace, &meta.name, &options).await;
    if let Err(error) = deleted {
        tracing::warn!(service = meta.name, %error, "cannot delete the Service of a failed creation");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(value: Value) -> CachedObject {
        let object = Object::from_value(SERVICES, value, 7).unwrap();
        CachedObject::read(&Key::new(SERVICES, Some("default"), "web"), object).unwrap()
    }

    fn service(spec: Value) -> Value {
        let labels = json!({LABEL_DOCKER_SERVICE: "web"});
        json!({"metadata": {"name": "web", "namespace": "default", "labels": labels}, "spec": spec})
    }

    #[test]
    fn only_a_new_or_lost_address_replaces_the_service() {
        let port = |number: u16| {
            let port = json!({"name": "a", "port": 80, "protocol": "TCP", "nodePort": number});
            service(json!({"type": "NodePort", "ports": [port]}))
        };
        let mut present = port(8080);
        present["spec"]["clusterIP"] = json!("10.96.0.7");
        let present = entry(present);
        let change = |old: Option<&Value>, new: Option<&Value>, present: Option<&CachedObject>| {
            EndpointChange::between(old, new, present).unwrap()
        };
        let (old, new) = (port(8080), port(9090));
        assert_eq!(change(Some(&old), Some(&old), Some(&present)), EndpointChange::Keep);
        assert_eq!(change(None, Some(&new), None), EndpointChange::Create(new.clone()));
        assert_eq!(change(Some(&old), None, Some(&present)), EndpointChange::Delete);
        let EndpointChange::Update(updated) = change(Some(&old), Some(&new), Some(&present)) else {
            panic!("the Service was not updated");
        };
        assert_eq!(updated["spec"]["ports"][0]["nodePort"], 9090);
        assert_eq!(updated["spec"]["clusterIP"], "10.96.0.7");
        let headless = service(json!({"clusterIP": "None"}));
        let replaced = change(Some(&old), Some(&headless), Some(&present));
        assert_eq!(replaced, EndpointChange::Replace(headless));
    }

    #[test]
    fn a_service_of_somebody_else_is_not_deleted_with_its_ports() {
        let port = json!({"name": "http", "port": 80, "protocol": "TCP"});
        let theirs = json!({
            "metadata": {"name": "web", "namespace": "default"},
            "spec": {"type": "ClusterIP", "ports": [port]},
        });
        let published = service(json!({"type": "NodePort", "ports": [port]}));
        let change = |old: Option<&Value>, new: Option<&Value>, present: Value| {
            match EndpointChange::between(old, new, Some(&entry(present))) {
                Ok(EndpointChange::Update(updated)) => updated,
                other => panic!("the Service was not updated: {other:?}"),
            }
        };
        let updated = change(None, Some(&published), theirs);
        assert_eq!(updated["spec"]["type"], "NodePort");
        let updated = change(Some(&published), None, updated);
        assert_eq!(updated["spec"]["type"], "ClusterIP");
    }
}
