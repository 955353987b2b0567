//! The endpoints of a route's backend.

use k8s_openapi::api::core::v1::{EndpointAddress, Endpoints, Pod, Service};
use pontoon_cache::Cache;
use pontoon_routes::ingress::ServicePort;

/// The most pods of one backend that [`sample_pods`] returns.
const SAMPLE_MAX: usize = 3;

/// A pod of a backend, with the port that gets the requests.
#[derive(Debug, PartialEq, Eq)]
pub struct BackendPod {
    pub name: String,
    pub uid: String,
    pub node: String,
    pub port: u16,
}

/// The ready or the unready addresses of a Service's port, each with its target port.
fn addresses<'c>(
    cache: &'c Cache,
    service: &'c Service,
    port: &ServicePort,
    are_ready: bool,
) -> impl Iterator<Item = (&'c EndpointAddress, i32)> + use<'c> {
    let name = port.find(service).map(|port| port.name.as_deref().unwrap_or_default());
    let endpoints = cache.get::<Endpoints>(Some(&port.service.0), &port.service.1);
    let subsets = endpoints.into_iter().flat_map(|all| all.subsets.iter().flatten());
    let with_port = subsets.filter_map(move |subset| {
        let mut ports = subset.ports.iter().flatten();
        let target = ports.find(|one| Some(one.name.as_deref().unwrap_or_default()) == name)?;
        let addresses = if are_ready { &subset.addresses } else { &subset.not_ready_addresses };
        Some(addresses.iter().flatten().map(move |address| (address, target.port)))
    });
    with_port.flatten()
}

fn service_of<'c>(cache: &'c Cache, port: &ServicePort) -> Option<&'c Service> {
    cache.get::<Service>(Some(&port.service.0), &port.service.1).map(AsRef::as_ref)
}

/// The number of ready endpoints; `None` for an ExternalName.
pub(super) fn ready_endpoints(cache: &Cache, port: &ServicePort) -> Option<usize> {
    let Some(service) = service_of(cache, port) else { return Some(0) };
    let is_external = service.spec.as_ref()?.external_name.is_some();
    (!is_external).then(|| addresses(cache, service, port, true).count())
}

/// Some of the ready pods or, without any, of the others: a probe of the wrong port fails, too.
/// Only their nodes know whether a program listens on the port. A pod in which no container runs is
/// left out, because the port is not its problem.
pub(super) fn sample_pods(cache: &Cache, port: &ServicePort) -> Vec<BackendPod> {
    let Some(service) = service_of(cache, port) else { return Vec::new() };
    let has_ready = addresses(cache, service, port, true).next().is_some();
    let namespace = service.metadata.namespace.as_deref();
    let pods = addresses(cache, service, port, has_ready).filter_map(|(address, port)| {
        let pod = address.target_ref.as_ref()?;
        let name = pod.name.clone()?;
        if cache.get::<Pod>(namespace, &name).is_some_and(|pod| runs_nothing(pod)) {
            return None;
        }

        Some(BackendPod {
            name,
            uid: pod.uid.clone()?,
            node: address.node_name.clone()?,
            port: u16::try_from(port).ok()?,
        })
    });
    pods.take(SAMPLE_MAX).collect()
}

/// Whether the node has reported the pod's containers, and none of them runs.
fn runs_nothing(pod: &Pod) -> bool {
    let statuses = pod.status.as_ref().and_then(|status| status.container_statuses.as_ref());
    statuses.is_some_and(|statuses| {
        let mut states = statuses.iter().filter_map(|status| status.state.as_ref());
        !states.any(|state| state.running.is_some())
    })
}

#[cfg(test)]
mod tests {
    use pontoon_cache::ClusterSettings;
    use pontoon_model::object::Object;
    use pontoon_model::resource::{ENDPOINTS, PODS, Resource, SERVICES};
    use serde_json::{Value, json};

    use super::*;

    fn put(cache: &mut Cache, resource: &'static Resource, mut body: Value) {
        body["metadata"] =
            json!({"name": "web", "namespace": "shop", "uid": "u", "labels": {"app": "web"}});
        let object = Object::from_value(resource, body, 1).unwrap();
        cache.apply(resource, Some("shop"), "web", Some(object)).unwrap();
    }

    /// The pod `web`, whose port 8080 is named `http`, and a Service with the port 80.
    fn backend(app: &str, target: Value) -> (Cache, ServicePort) {
        let mut cache = Cache::new(ClusterSettings::default());
        let container = json!({"name": "c", "ports": [{"name": "http", "containerPort": 8080}]});
        put(&mut cache, PODS, json!({"spec": {"containers": [container]}}));
        let spec = json!({"selector": {"app": app}, "ports": [{"port": 80, "targetPort": target}]});
        put(&mut cache, SERVICES, json!({"spec": spec}));
        (cache, ServicePort::of_backend(&("shop".to_owned(), "web".to_owned(), 80)))
    }

    #[test]
    fn pods_come_with_their_target_port() {
        let (mut cache, port) = backend("web", json!(3000));
        let of_pod =
            json!({"ip": "10.244.0.2", "nodeName": "a", "targetRef": {"name": "web", "uid": "u"}});
        let subset = json!({"addresses": [{"ip": "192.0.2.1"}, of_pod], "ports": [{"port": 3000}]});
        put(&mut cache, ENDPOINTS, json!({"subsets": [subset]}));

        let [name, uid, node] = ["web", "u", "a"].map(str::to_owned);
        assert_eq!(sample_pods(&cache, &port), [BackendPod { name, uid, node, port: 3000 }]);
        assert_eq!(ready_endpoints(&cache, &port), Some(2));

        let (mut cache, port) = backend("web", json!(3000));
        let subset = json!({"notReadyAddresses": [of_pod], "ports": [{"port": 3000}]});
        put(&mut cache, ENDPOINTS, json!({"subsets": [subset]}));
        assert_eq!(
            (sample_pods(&cache, &port).len(), ready_endpoints(&cache, &port)),
            (1, Some(0))
        );
    }

    #[test]
    fn a_pod_in_which_nothing_runs_is_not_sampled() {
        let sampled = |state: &str| {
            let mut cache = Cache::new(ClusterSettings::default());
            let container = json!({"name": "c", "state": {state: {}}});
            put(&mut cache, PODS, json!({"status": {"containerStatuses": [container]}}));
            put(&mut cache, SERVICES, json!({"spec": {"ports": [{"port": 80}]}}));
            let target = json!({"name": "web", "uid": "u"});
            let address = json!({"ip": "10.244.0.2", "nodeName": "a", "targetRef": target});
            let subset = json!({"notReadyAddresses": [address], "ports": [{"port": 80}]});
            put(&mut cache, ENDPOINTS, json!({"subsets": [subset]}));

            let port = ServicePort::of_backend(&("shop".to_owned(), "web".to_owned(), 80));
            sample_pods(&cache, &port).len()
        };
        assert_eq!(["running", "waiting", "terminated"].map(sampled), [1, 0, 0]);
    }
}
