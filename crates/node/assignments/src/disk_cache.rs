//! The on-disk cache of services, endpoints, nodes, Ingresses and the DNS records of a dialect.
//! With it, a daemon that starts while no manager responds still serves DNS, services and sites. It
//! has no pods or ConfigMaps, and of the Secrets only those of Ingresses; only root can read it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use k8s_openapi::api::core::v1::{Namespace, Node, Secret, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::Ingress;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pontoon_agent_state::Assignments;
use pontoon_discovery::dns::{CachedDnsRecords, DnsDomain, LatestDnsRecords};
use pontoon_files::write_private;
use pontoon_model::dns_service::is_built_in;
use pontoon_model::load_balancer;
use pontoon_model::names::{
    ANNOTATION_ALIASES, ANNOTATION_ATTACHMENTS, ANNOTATION_CLIENT_ADDRESS, ANNOTATION_DOCKER_NAME,
    ANNOTATION_NETWORKS,
};
use pontoon_model::tunnel::TunnelPeers;
use pontoon_routes::gateway::Served;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use sha2::{Digest, Sha256};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::other_node;

/// The minimum interval between writes. It is longer for large files, so that the average stays
/// below [`BYTES_PER_SECOND`].
const WRITE_INTERVAL: Duration = Duration::from_secs(1);
const BYTES_PER_SECOND: usize = 512 << 10;
/// The largest file that is written or read; no supported cluster needs more.
const BYTES_MAX: usize = 256 << 20;

/// The annotations that `Network`s, published ports and load balancers need.
const ANNOTATIONS: [&str; 6] = [
    ANNOTATION_ALIASES,
    ANNOTATION_ATTACHMENTS,
    ANNOTATION_CLIENT_ADDRESS,
    ANNOTATION_DOCKER_NAME,
    ANNOTATION_NETWORKS,
    load_balancer::ANNOTATION_SOURCE_RANGES,
];

/// The cached part of the [`Assignments`].
#[derive(Serialize, Deserialize)]
struct CachedAssignments {
    #[serde(with = "pontoon_codec::list")]
    nodes: Vec<Arc<Node>>,
    #[serde(with = "pontoon_codec::list")]
    services: Vec<Arc<Service>>,
    #[serde(with = "pontoon_codec::list")]
    slices: Vec<Arc<EndpointSlice>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    system: Option<Arc<Namespace>>,
    #[serde(default, skip_serializing_if = "TunnelPeers::is_empty")]
    tunnel: Arc<TunnelPeers>,
    /// `None` on a node that serves no Ingress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    ingress: Option<CachedIngresses>,
}

/// The Ingresses, Gateways and routes that a node serves, and their Secrets.
#[derive(Default, Serialize, Deserialize)]
struct CachedIngresses {
    #[serde(with = "pontoon_codec::list")]
    ingresses: Vec<Arc<Ingress>>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    gateways: Vec<Arc<Served>>,
    #[serde(with = "pontoon_codec::list")]
    secrets: Vec<Arc<Secret>>,
}

/// The fields of [`CachedAssignments`].
const ASSIGNMENT_FIELDS: [&str; 6] = ["nodes", "services", "slices", "system", "tunnel", "ingress"];

/// The content of the file. The DNS records are a further field beside the assignments:
/// `{"nodes": […], "services": […], "slices": […], "consul": …}`.
#[derive(Serialize)]
struct CacheFile<'a> {
    #[serde(flatten)]
    assignments: CachedAssignments,
    #[serde(flatten)]
    records: &'a CachedDnsRecords,
}

impl CachedAssignments {
    /// Keeps only what DNS and service routing need.
    fn of(all: &Assignments) -> Self {
        let service = |service: &Arc<Service>| Service {
            metadata: ObjectMeta {
                // A label tells the built-in `kube-dns` from a user's.
                labels: service.metadata.labels.clone().filter(|_| is_built_in(service)),
                ..object_name(&service.metadata)
            },
            spec: service.spec.clone(),
            status: service.status.clone().filter(|_| {
                load_balancer::is_served(service)
                    || load_balancer::foreign_addresses(service).next().is_some()
            }),
        };
        let slice = |slice: &Arc<EndpointSlice>| EndpointSlice {
            metadata: ObjectMeta {
                labels: slice.metadata.labels.clone(),
                ..object_name(&slice.metadata)
            },
            ..EndpointSlice::clone(slice)
        };
        Self {
            nodes: all.nodes.values().map(|one| Arc::new(other_node(one))).collect(),
            services: all.services.values().map(|one| Arc::new(service(one))).collect(),
            slices: all.slices.values().map(|one| Arc::new(slice(one))).collect(),
            system: all.system.clone(),
            tunnel: all.tunnel.clone(),
            ingress: all.has_routes().then(|| CachedIngresses {
                ingresses: all.ingresses.values().cloned().collect(),
                gateways: all.gateways.values().cloned().collect(),
                secrets: all.ingress_secrets.values().cloned().collect(),
            }),
        }
    }

    /// The result is marked as remembered and not as complete: the agent uses it for DNS and
    /// routing, but neither starts nor stops pods because of it.
    fn into_assignments(self, this_node: &str) -> Assignments {
        let nodes: BTreeMap<String, Arc<Node>> = self
            .nodes
            .into_iter()
            .map(|node| (node.metadata.name.clone().unwrap_or_default(), node))
            .collect();
        let key = |meta: &ObjectMeta| {
            (meta.namespace.clone().unwrap_or_default(), meta.name.clone().unwrap_or_default())
        };
        let serves_ingress = self.ingress.is_some();
        let CachedIngresses { ingresses, gateways, secrets } = self.ingress.unwrap_or_default();
        Assignments {
            serves_ingress,
            ingresses: ingresses.into_iter().map(|one| (key(&one.metadata), one)).collect(),
            gateways: gateways.into_iter().map(|one| (one.key(), one)).collect(),
            ingress_secrets: secrets.into_iter().map(|one| (key(&one.metadata), one)).collect(),
            remembered: true,
            system: self.system,
            tunnel: self.tunnel,
            node: nodes.get(this_node).cloned(),
            nodes,
            services: self.services.into_iter().map(|one| (key(&one.metadata), one)).collect(),
            slices: self.slices.into_iter().map(|one| (key(&one.metadata), one)).collect(),
            ..Assignments::default()
        }
    }
}

/// Metadata with only the namespace, the name, and [`ANNOTATIONS`].
fn object_name(meta: &ObjectMeta) -> ObjectMeta {
    let annotations = meta.annotations.iter().flatten();
    let kept = annotations.filter(|(name, _)| ANNOTATIONS.contains(&name.as_str()));
    let kept: BTreeMap<String, String> =
        kept.map(|(name, value)| (name.clone(), value.clone())).collect();
    ObjectMeta {
        namespace: meta.namespace.clone(),
        name: meta.name.clone(),
        annotations: Some(kept).filter(|kept| !kept.is_empty()),
        ..ObjectMeta::default()
    }
}

/// Reads the cache, if there is one. An unusable file counts as missing.
pub fn load(path: &Path, this_node: &str) -> Option<(Assignments, CachedDnsRecords)> {
    let read = || -> io::Result<(CachedAssignments, CachedDnsRecords)> {
        if fs::metadata(path)?.len() > BYTES_MAX as u64 {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        let bytes = fs::read(path)?;
        let fields: BTreeMap<&str, &RawValue> = serde_json::from_slice(&bytes)?;
        let domains = fields.into_iter().filter(|(key, _)| !ASSIGNMENT_FIELDS.contains(key));
        let records = domains.map(|(key, records)| (key.to_owned(), records.to_owned()));
        Ok((serde_json::from_slice(&bytes)?, records.collect()))
    };
    match read() {
        Ok((cached, records)) => Some((cached.into_assignments(this_node), records)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => {
            tracing::warn!(%error, path = %path.display(), "cannot read the cached assignments");
            None
        }
    }
}

/// Writes changes to the file at a bounded rate until `stop` is cancelled, then one last time. Each
/// write is atomic and durable.
pub async fn write_changes(
    path: PathBuf,
    mut assignments: watch::Receiver<Arc<Assignments>>,
    domain: Option<Arc<dyn DnsDomain>>,
    stop: CancellationToken,
) {
    let mut last_written = FileDigest::default();
    let mut records = domain.as_ref().map(|domain| domain.records());
    loop {
        let all = assignments.borrow_and_update().clone();
        let newest = records.as_mut().and_then(|records| records.borrow_and_update().clone());
        // Until a manager has sent the full list, the file is more complete than these assignments.
        if all.complete {
            let (path, key) = (path.clone(), domain.as_ref().map(|domain| domain.key()));
            let writing = tokio::task::spawn_blocking(move || {
                let records =
                    key.zip(newest).map(|(key, records)| (key.to_owned(), records.to_json()));
                write(&path, &all, &records.into_iter().collect(), last_written)
            });
            last_written = writing.await.unwrap_or_default();
        }
        if stop.is_cancelled() {
            return;
        }
        // The additional pause after a write of this size.
        let seconds = (last_written.bytes / BYTES_PER_SECOND) as u64;
        let next_change = async {
            tokio::time::sleep(WRITE_INTERVAL + Duration::from_secs(seconds)).await;
            // The senders live as long as the member, so an error means that it stops, and `stop`
            // ends this.
            tokio::select! {
                _ = assignments.changed() => {}
                () = changed(&mut records) => {}
            }
        };
        tokio::select! {
            () = next_change => {}
            () = stop.cancelled() => {}
        }
    }
}

/// Returns when the records change; never without a domain.
async fn changed(records: &mut Option<watch::Receiver<LatestDnsRecords>>) {
    match records {
        Some(records) => drop(records.changed().await),
        None => std::future::pending().await,
    }
}

/// Size and digest of the file's content; the default is that of no file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct FileDigest {
    bytes: usize,
    digest: [u8; 32],
}

/// Writes the file unless its content would stay the same as `last_written`. Returns the digest of
/// what it holds afterwards.
fn write(
    path: &Path,
    all: &Assignments,
    records: &CachedDnsRecords,
    last_written: FileDigest,
) -> FileDigest {
    let file = CacheFile { assignments: CachedAssignments::of(all), records };
    let bytes = serde_json::to_vec(&file).expect("plain data becomes JSON");
    let new = FileDigest { bytes: bytes.len(), digest: Sha256::digest(&bytes).into() };
    if new == last_written {
        return last_written;
    }
    if bytes.len() > BYTES_MAX {
        tracing::warn!(bytes = bytes.len(), "the assignments are too large to be cached on disk");
        return last_written;
    }
    match write_private(path, &bytes) {
        Ok(()) => new,
        Err(error) => {
            tracing::warn!(%error, path = %path.display(), "cannot cache the assignments on disk");
            last_written
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Assignments with an object of each kind. What must not be in the cache is `hidden`;
    /// `aGlkZGVu` is that in base64.
    fn assignments() -> Assignments {
        let mut all = Assignments { complete: true, ..Assignments::default() };
        let key = |name: &str| ("d".to_owned(), name.to_owned());
        let service = json!({"metadata": {"namespace": "d", "name": "web",
            "annotations": {"note": "hidden", ANNOTATION_NETWORKS: "shop"}}, "spec": {"clusterIP": "10.96.0.9"}});
        all.services.insert(key("web"), Arc::new(serde_json::from_value(service).unwrap()));
        let slice = json!({"metadata": {"namespace": "d", "name": "web-1",
            "labels": {"kubernetes.io/service-name": "web"}}, "addressType": "IPv4",
            "endpoints": [{"addresses": ["10.244.1.2"]}], "ports": [{"port": 80}]});
        all.slices.insert(key("web-1"), Arc::new(serde_json::from_value(slice).unwrap()));
        let node = json!({"metadata": {"name": "n1"}, "spec": {"podCIDR": "10.244.1.0/24"},
            "status": {"addresses": [{"type": "InternalIP", "address": "192.0.2.1"}],
                "conditions": [{"type": "Ready", "status": "True"}]}});
        all.nodes.insert("n1".to_owned(), Arc::new(serde_json::from_value(node).unwrap()));
        let secret = json!({"metadata": {"name": "s"}, "data": {"k": "aGlkZGVu"}});
        all.secrets.insert(key("s"), Arc::new(serde_json::from_value(secret).unwrap()));
        let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [
            {"name": "m", "env": [{"name": "K", "value": "hidden"}]}]}});
        all.pods.insert(key("p"), Arc::new(serde_json::from_value(pod).unwrap()));
        all
    }

    #[test]
    fn services_are_cached_without_secrets() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("names.json");
        assert!(load(&path, "n1").is_none(), "there is no file yet");
        let all = assignments();
        let other_domain = RawValue::from_string("[1]".to_owned()).unwrap();
        let records = CachedDnsRecords::from([("other".to_owned(), other_domain)]);
        write(&path, &all, &records, FileDigest::default());
        let text = fs::read_to_string(&path).unwrap();
        assert!(!text.contains("hidden") && !text.contains("aGlkZGVu"), "{text}");
        let (loaded, loaded_records) = load(&path, "n1").unwrap();
        assert_eq!(loaded_records["other"].get(), "[1]");
        assert!(loaded.remembered && !loaded.complete && loaded.pods.is_empty());
        assert!(loaded.services.keys().eq(all.services.keys()));
        let web = &loaded.services[&("d".to_owned(), "web".to_owned())];
        assert_eq!(web.metadata.annotations.as_ref().unwrap()[ANNOTATION_NETWORKS], "shop");
        let key = ("d".to_owned(), "web-1".to_owned());
        assert_eq!(loaded.slices[&key], all.slices[&key]);
        assert_eq!(loaded.node.unwrap().spec, all.nodes["n1"].spec);
        fs::write(&path, &text[..text.len() - 1]).unwrap();
        assert!(load(&path, "n1").is_none(), "a truncated file is ignored");
    }

    #[test]
    fn load_balancers_keep_their_status_and_source_ranges() {
        let annotations = json!({load_balancer::ANNOTATION_SOURCE_RANGES: "192.0.2.0/24"});
        let service = json!({"metadata": {"annotations": annotations},
            "spec": {"type": "LoadBalancer"},
            "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.9"}]}}});
        let service: Arc<Service> = Arc::new(serde_json::from_value(service).unwrap());
        let mut all = Assignments::default();
        all.services.insert(Default::default(), service.clone());
        assert_eq!(CachedAssignments::of(&all).services, [service]);
    }

    #[test]
    fn kube_dns_stays_the_built_in_service() {
        let service = serde_json::from_value(pontoon_model::dns_service::new(None)).unwrap();
        let mut all = Assignments::default();
        all.services.insert(Default::default(), Arc::new(service));
        assert!(is_built_in(&CachedAssignments::of(&all).services[0]));
    }

    #[test]
    fn changes_of_what_is_not_cached_cause_no_write() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("names.json");
        let (mut all, no_records) = (assignments(), CachedDnsRecords::new());
        let last_written = write(&path, &all, &no_records, FileDigest::default());
        fs::remove_file(&path).unwrap();
        // Heartbeats change the conditions of a node.
        let node = Arc::make_mut(all.nodes.get_mut("n1").unwrap());
        node.status.as_mut().unwrap().conditions = None;
        assert_eq!(write(&path, &all, &no_records, last_written), last_written);
        assert!(!path.exists(), "the file was not written again");
    }

    #[tokio::test]
    async fn the_last_change_is_written_before_the_end() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("names.json");
        let (sender, receiver) = watch::channel(Arc::new(Assignments::default()));
        let stop = CancellationToken::new();
        let writer = tokio::spawn(write_changes(path.clone(), receiver, None, stop.clone()));
        sender.send_replace(Arc::new(assignments()));
        stop.cancel();
        writer.await.unwrap();
        assert_eq!(load(&path, "n1").unwrap().0.services.len(), 1);
    }
}
