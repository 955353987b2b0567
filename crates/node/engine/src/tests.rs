//! A node for tests, which has neither an agent nor a cluster.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ipnet::Ipv4Net;
use k8s_openapi::api::core::v1::Pod;
use pontoon_agent::Agent;
use pontoon_agent_network::Bridge;
use pontoon_docker_types::error::{DockerError, HostFuture};

use crate::networks::KnownNetwork;
use crate::{ClusterView, Engine, EngineHost, Membership, OwnPodRequest};

pub(crate) fn engine_without_agent(data_dir: &Path) -> Engine {
    let host = Arc::new(BareHost(data_dir.to_owned()));
    Engine::open(host.clone(), host)
}

struct BareHost(PathBuf);

fn unavailable<T: 'static>() -> HostFuture<'static, T> {
    Box::pin(async { Err(DockerError::unavailable("this test has no agent and no manager")) })
}

impl EngineHost for BareHost {
    fn node_name(&self) -> String {
        "n1".to_owned()
    }

    fn data_dir(&self) -> PathBuf {
        self.0.clone()
    }

    fn agent(&self) -> HostFuture<'_, Agent> {
        unavailable()
    }

    fn has_ipv6_ports(&self) -> bool {
        false
    }

    fn used_subnets(&self) -> HostFuture<'_, BTreeMap<Ipv4Net, Option<String>>> {
        unavailable()
    }

    fn set_bridges(&self, _: Vec<Bridge>) -> HostFuture<'_, BTreeMap<String, String>> {
        unavailable()
    }

    fn ask_manager(&self, _: OwnPodRequest) -> HostFuture<'_, Option<Pod>> {
        unavailable()
    }
}

impl ClusterView for BareHost {
    fn membership(&self) -> Membership {
        Membership::default()
    }

    fn networks<'a>(&'a self, _: &'a str) -> HostFuture<'a, Vec<KnownNetwork>> {
        unavailable()
    }
}
