//! The complete manifests of networks, secrets, configs and services. Pure: assumes that the
//! objects which a service refers to exist.

use pontoon_go_compat::json as go_json;
use pontoon_model::names::NAMESPACE_DEFAULT;
use pontoon_model::resource::{NETWORKS, Resource, SERVICES};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::app::AppService;
use crate::contents::{self, ContentBody};
use crate::error::{DockerError, DockerResult};
use crate::names::{self, check_name};
use crate::networks::{self, NewNetworkBody, builtin};
use crate::spec::{self, ReferenceKind, ReferencedObject, References, ServiceTarget};

/// # Errors
/// The API's error, if the network is invalid or not supported.
pub fn network_manifest(network: &NewNetworkBody) -> DockerResult<Value> {
    Ok(typed(NETWORKS, networks::manifest(network)?))
}

/// # Errors
/// The API's error, if the secret or config is invalid or not supported.
pub fn content_manifest(kind: ReferenceKind, content: &ContentBody) -> DockerResult<Value> {
    Ok(typed(kind.resource(), contents::new_object(kind, content)?))
}

/// The bodies of requests to `/networks/create`, `/secrets/create`, `/configs/create` and
/// `/services/create`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CreateRequests {
    pub networks: Vec<Value>,
    pub secrets: Vec<Value>,
    pub configs: Vec<Value>,
    pub services: Vec<Value>,
}

/// The Kubernetes objects that these requests create, in this order.
///
/// # Errors
/// The API's error, for a request that is invalid or not supported.
pub fn manifests(requests: &CreateRequests) -> DockerResult<Vec<Value>> {
    let mut objects = Vec::new();
    for request in &requests.networks {
        objects.push(network_manifest(&decode(ReferenceKind::Network, request)?)?);
    }
    let secrets = requests.secrets.iter().map(|request| (ReferenceKind::Secret, request));
    let configs = requests.configs.iter().map(|request| (ReferenceKind::Config, request));
    for (kind, request) in secrets.chain(configs) {
        objects.push(content_manifest(kind, &decode(kind, request)?)?);
    }
    for request in &requests.services {
        let service = AppService::from_docker(spec::parse(request.clone())?)?;
        objects.extend(service_manifests(&service)?);
    }
    Ok(objects)
}

fn decode<T: DeserializeOwned>(kind: ReferenceKind, request: &Value) -> DockerResult<T> {
    go_json::decode(&mut request.clone())
        .map_err(|error| DockerError::bad_request(format!("invalid {}: {error}", kind.name())))
}

fn typed(resource: &Resource, mut object: Value) -> Value {
    object["apiVersion"] = json!(resource.api_version());
    object["kind"] = json!(resource.kind);
    object
}

/// The workload of a service, and the Service before it.
///
/// # Errors
/// The API's error, if the service is invalid or not supported.
pub fn service_manifests(spec: &AppService) -> DockerResult<Vec<Value>> {
    check_name(&spec.name)?;
    let target = ServiceTarget::new(NAMESPACE_DEFAULT, &spec.name);
    let mut objects = spec::render(spec, &target, &AssumedReferences)?;
    names::set_labels(&mut objects.workload, &objects.labels);
    let workload = typed(objects.kind.resource(), objects.workload);
    let service = objects.service.map(|service| typed(SERVICES, service));
    Ok(service.into_iter().chain([workload]).collect())
}

/// [`References`] to objects that are assumed to exist.
pub struct AssumedReferences;

impl References for AssumedReferences {
    fn find(&self, kind: ReferenceKind, target: &str) -> Option<ReferencedObject> {
        let is_builtin = kind == ReferenceKind::Network && builtin::is_reserved(target);
        if target.is_empty() || is_builtin {
            return None;
        }
        let (name, object) = (target.to_owned(), names::object_name(target));
        Some(ReferencedObject { id: String::new(), name, object })
    }

    fn named(&self, _: ReferenceKind, _: &str, _: &str) -> Option<ReferencedObject> {
        None
    }
}

#[cfg(test)]
mod tests {
    use pontoon_model::names::{ANNOTATION_NETWORKS, LABEL_DOCKER_STACK};

    use super::*;

    #[test]
    fn requests_of_a_stack_become_manifests() {
        let labels = json!({LABEL_DOCKER_STACK: "shop"});
        let file = |name: &str, data: &str| json!({"Name": name, "Labels": labels, "Data": data});
        let requests = CreateRequests {
            networks: vec![json!({"Name": "shop_back", "Driver": "overlay", "Labels": labels})],
            secrets: vec![file("shop_password", "aGk=")],
            configs: vec![file("shop_page", "aGk="), file("shop_logo", "/w==")],
            services: vec![json!({
                "Name": "shop_web",
                "Labels": labels,
                "TaskTemplate": {
                    "ContainerSpec": {"Image": "web:1", "Secrets": [{
                        "File": {"Name": "password", "UID": "0", "GID": "0", "Mode": 292},
                        "SecretName": "shop_password",
                    }]},
                    "Networks": [{"Target": "shop_back", "Aliases": ["web"]}],
                },
                "EndpointSpec": {"Ports": [{"TargetPort": 80, "PublishedPort": 8080}]},
            })],
        };
        let objects = manifests(&requests).unwrap();
        let kinds: Vec<&str> =
            objects.iter().filter_map(|object| object["kind"].as_str()).collect();
        let expected = ["Network", "Secret", "ConfigMap", "ConfigMap", "Service", "Deployment"];
        assert_eq!(kinds, expected);
        assert_eq!(objects[2]["data"], json!({"data": "hi"}));
        assert_eq!(objects[3]["binaryData"], json!({"data": "/w=="}));
        for object in objects.iter().filter(|object| object["kind"] != "Service") {
            assert_eq!(object["metadata"]["labels"][LABEL_DOCKER_STACK], "shop", "{object}");
        }
        let template = &objects[5]["spec"]["template"];
        let networks = template["metadata"]["annotations"][ANNOTATION_NETWORKS].as_str().unwrap();
        assert!(networks.contains(objects[0]["metadata"]["name"].as_str().unwrap()), "{networks}");
        let volume = &template["spec"]["volumes"][0];
        assert_eq!(volume["secret"]["secretName"], objects[1]["metadata"]["name"]);
    }

    #[test]
    fn what_the_api_refuses_has_no_manifest() {
        let service = json!({"Name": "a", "TaskTemplate": {
            "ContainerSpec": {"Image": "a"}, "LogDriver": {"Name": "gelf"},
        }});
        let requests = CreateRequests { services: vec![service], ..CreateRequests::default() };
        assert!(manifests(&requests).unwrap_err().message.contains("LogDriver"));
        let config = json!({"Name": "a", "Data": "aGk=", "Templating": {"Name": "jinja"}});
        let requests = CreateRequests { configs: vec![config], ..CreateRequests::default() };
        assert!(manifests(&requests).unwrap_err().message.contains("Templating"));
    }
}
