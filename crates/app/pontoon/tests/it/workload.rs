//! Starts plain Deployments through the Kubernetes API, for tests that only need some pods. This is
//! quicker than `pontoon deploy`, and works the same with every release.

use pontoon_model::names::{ANNOTATION_ANY_PORT, ANNOTATION_CLIENT_ADDRESS, INGRESS_CLASS};
use serde_json::{Value, json};

use crate::world::World;

/// A Deployment of the built-in image. It gets a Service if it has a port, and an Ingress if it has
/// a host.
#[derive(Clone, Copy)]
pub(crate) struct Workload<'w> {
    replicas: usize,
    /// The ports of the Service and of the container.
    ports: Option<(u16, u16)>,
    exposure: Exposure<'w>,
}

/// How clients outside of the cluster reach the Service.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Exposure<'w> {
    None,
    /// On a node port that the cluster chooses.
    NodePort,
    /// On the Service's own port on every node, as with `docker service create --publish`.
    Published,
    /// Over HTTPS at this host.
    Host(&'w str),
}

impl<'w> Workload<'w> {
    /// One replica without a Service.
    pub(crate) fn hello() -> Self {
        Self { replicas: 1, ports: None, exposure: Exposure::None }
    }

    pub(crate) fn replicas(self, replicas: usize) -> Self {
        Self { replicas, ..self }
    }

    /// A pod is ready once `container_port` is open. The program listens on 8080.
    pub(crate) fn port(self, port: u16, container_port: u16) -> Self {
        Self { ports: Some((port, container_port)), ..self }
    }

    pub(crate) fn exposed(self, exposure: Exposure<'w>) -> Self {
        Self { exposure, ..self }
    }

    fn deployment(&self, name: &str) -> Value {
        let variable =
            |name, path| json!({"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}});
        let env = [
            variable("POD_NAME", "metadata.name"),
            variable("POD_IP", "status.podIP"),
            variable("NODE_NAME", "spec.nodeName"),
        ];
        let mut container = json!({"name": name, "image": "pontoon.local/hello", "env": env});
        if let Some((_, port)) = self.ports {
            container["ports"] = json!([{"containerPort": port}]);
            container["readinessProbe"] = json!({"tcpSocket": {"port": port}, "periodSeconds": 1});
        }

        let labels = json!({"app": name});
        let template = json!({"metadata": {"labels": labels}, "spec": {"containers": [container]}});
        json!({
            "apiVersion": "apps/v1",
            "kind": "Deployment",
            "metadata": {"name": name, "labels": labels},
            "spec": {
                "replicas": self.replicas, "selector": {"matchLabels": labels}, "template": template,
            },
        })
    }

    fn service(&self, name: &str, port: u16, container_port: u16) -> Value {
        let labels = json!({"app": name});
        let mut service = json!({
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": {"name": name, "labels": labels},
            "spec": {"selector": labels, "ports": [{"port": port, "targetPort": container_port}]},
        });
        if matches!(self.exposure, Exposure::NodePort | Exposure::Published) {
            service["spec"]["type"] = json!("NodePort");
        }
        if self.exposure == Exposure::Published {
            service["spec"]["ports"][0]["nodePort"] = json!(port);
            service["metadata"]["annotations"] =
                json!({ANNOTATION_ANY_PORT: "true", ANNOTATION_CLIENT_ADDRESS: "true"});
        }
        service
    }
}

/// An Ingress that belongs to the Deployment, and has its name.
fn ingress(deployment: &Value, host: &str, port: u16) -> Value {
    let name = &deployment["metadata"]["name"];
    let uid = &deployment["metadata"]["uid"];
    let owner = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": name, "uid": uid});
    let backend = json!({"service": {"name": name, "port": {"number": port}}});
    let paths = json!([{"path": "/", "pathType": "Prefix", "backend": backend}]);
    json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "Ingress",
        "metadata": {"name": name, "ownerReferences": [owner]},
        "spec": {
            "ingressClassName": INGRESS_CLASS,
            "rules": [{"host": host, "http": {"paths": paths}}],
            "tls": [{"hosts": [host]}],
        },
    })
}

impl World {
    /// Creates a workload in the default namespace, and doesn't wait for it. Its pods have the
    /// label `app=NAME`.
    #[track_caller]
    pub(crate) fn run_app(&self, at: &str, name: &str, workload: &Workload<'_>) {
        let path = "/apis/apps/v1/namespaces/default/deployments";
        let deployment = self.api_create(at, path, &workload.deployment(name));
        let Some((port, container_port)) = workload.ports else { return };

        let service = workload.service(name, port, container_port);
        self.api_create(at, "/api/v1/namespaces/default/services", &service);
        if let Exposure::Host(host) = workload.exposure {
            let path = "/apis/networking.k8s.io/v1/namespaces/default/ingresses";
            self.api_create(at, path, &ingress(&deployment, host, port));
        }
    }
}
