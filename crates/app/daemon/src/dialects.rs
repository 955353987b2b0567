//! The list of the dialects: Kubernetes, etcd, Consul, Docker and the dashboard. Other modules use
//! only the trait, except those of Docker's API, which is also served without a cluster.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use http::{Request, Response};
use hyper::body::Incoming;
use pontoon_api_consul::{ConsulDialect, META_ANNOTATION};
use pontoon_api_docker::dialect::DockerDialect;
use pontoon_api_etcd::EtcdDialect;
use pontoon_api_kube::KubeDialect;
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::listen::ListenError;
use pontoon_cluster::membership::Membership;
use pontoon_config::DaemonConfig;
use pontoon_dashboard::DashboardDialect;
use pontoon_dashboard::files::{self, DashboardMode};
use pontoon_dialect::{Dialect, Dialects};
use pontoon_discovery::dns::CachedDnsRecords;
use pontoon_manager::report::OwnAnnotation;
use pontoon_store::DeleteRange;
use serde_json::value::RawValue;

use crate::access_exceptions::{self, OPEN_CONSUL_API};
use crate::prometheus::Prometheus;

/// Creates the dialects, and opens the ports of Kubernetes' and etcd's API. Consul and the
/// dashboard open theirs later, and retry while another program uses them. DNS starts with the
/// `cached` records of the last run and their later `changes`.
///
/// # Errors
/// When a port is taken or may not be opened.
pub(crate) async fn open(
    config: &DaemonConfig,
    membership: &Membership,
    cached: CachedDnsRecords,
    changes: &[Arc<RawValue>],
) -> Result<Dialects, ListenError> {
    let consul = ConsulDialect::new(
        &config.consul,
        config.definitions_file(),
        access_exceptions::file(&config.data_dir, OPEN_CONSUL_API),
        &cached,
        catalog_dashboard,
    );
    let mut all: Vec<Arc<dyn Dialect>> = vec![consul.clone()];
    all.push(Arc::new(Prometheus));
    all.push(EtcdDialect::open(config.etcd, membership).await?);
    if membership.role == NodeRole::Manager {
        all.push(KubeDialect::open(membership.listen_ip(config.listen_ip()), membership).await?);
        all.push(Arc::<DockerDialect>::default());
        all.push(DashboardDialect::new(config, membership, consul));
    }

    let all: Dialects = all.into();
    if let Some(domain) = pontoon_dialect::domain(&all) {
        changes.iter().for_each(|change| domain.apply(change));
    }
    Ok(all)
}

/// The dashboard on Consul's port, where it shows only the catalog.
fn catalog_dashboard(request: &Request<Incoming>) -> Option<Response<Bytes>> {
    files::serve(DashboardMode::Catalog, request.method(), request.uri().path(), request.headers())
}

/// The annotations that each node may set on its own Node object for the dialects.
pub(crate) const ANNOTATIONS: &[OwnAnnotation] = &[META_ANNOTATION];

/// The annotations that this node sets.
pub(crate) fn annotations(config: &DaemonConfig) -> BTreeMap<String, String> {
    let meta = config.consul.node_meta.annotation();
    meta.map(|meta| (META_ANNOTATION.key.to_owned(), meta)).into_iter().collect()
}

/// The dialects' keys about a node, and its disk counter. They are deleted with its record.
pub fn keys_of_node(node: &str) -> Vec<DeleteRange> {
    [ConsulDialect::keys_of_node, EtcdDialect::keys_of_node, KubeDialect::keys_of_node]
        .into_iter()
        .flat_map(|keys_of_node| keys_of_node(node))
        .chain([pontoon_rewind::key_of_node(node)])
        .collect()
}

/// Whether a dialect handles this path on the admin socket.
pub(crate) fn is_admin_path(path: &str) -> bool {
    [
        ConsulDialect::admin_paths(),
        EtcdDialect::admin_paths(),
        KubeDialect::admin_paths(),
        DashboardDialect::admin_paths(),
    ]
    .iter()
    .any(|paths| paths.contains(&path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_admin_paths_of_dialects_are_passed_to_them() {
        assert!(is_admin_path("/pontoon/v1/page-links"));
        for path in ["/pontoon/v1/acls", "/pontoon/v1/status", "/v1/consul-access"] {
            assert!(!is_admin_path(path), "{path}");
        }
    }
}
