//! [`DockerServer`]: what all parts of the API share.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use http::Response;
use parking_lot::Mutex;
use pontoon_builder::Builder;
use pontoon_docker_swarm::{ClusterAccess, SwarmMembership, SwarmState};
use pontoon_docker_types::call::DockerCall;
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_engine::containers::ContainerConfig;
use pontoon_engine::{Engine, EngineHost};
use pontoon_http::Body;
use pontoon_image::{Digest, ImageReference};

use crate::build::buildkit::BuildKit;
use crate::exec::ExecSessions;
use crate::host::DockerHost;
use crate::swarm_view::SwarmView;

/// See [`DockerServer::cluster_now`].
const CLUSTER_TIMEOUT: Duration = Duration::from_millis(200);

/// The Engine API of one node. Cheap to clone.
#[derive(Clone)]
pub struct DockerServer {
    pub(crate) host: Arc<dyn DockerHost>,
    pub(crate) engine: Engine,
    pub(crate) builder: Builder,
    pub(crate) buildkit: Arc<BuildKit>,
    /// The commands that run in containers.
    pub(crate) execs: Arc<ExecSessions>,
    /// The defaults of the image that was used last, by its ID: the next container often has it,
    /// too.
    pub(crate) last_image: Arc<Mutex<Option<(Digest, ContainerConfig)>>>,
    /// The names and digests of the images that were pushed last.
    pub(crate) last_pushes: Arc<Mutex<VecDeque<(ImageReference, Digest)>>>,
}

impl DockerServer {
    /// The API of this node, with its engine.
    pub fn new<H: DockerHost + EngineHost>(host: Arc<H>) -> Self {
        let engine = Engine::open(host.clone(), Arc::new(SwarmView(host.clone())));
        let builder = Builder::new(engine.clone(), host.clone(), host.build_limits());
        Self {
            host,
            engine,
            builder,
            buildkit: Arc::default(),
            execs: Arc::default(),
            last_image: Arc::default(),
            last_pushes: Arc::default(),
        }
    }

    #[must_use]
    pub fn engine(&self) -> &Engine {
        &self.engine
    }

    #[must_use]
    pub fn builder(&self) -> &Builder {
        &self.builder
    }

    /// The cluster's objects, if this is a manager that has them. Requests about the node's own
    /// containers do not wait for a quorum.
    pub(crate) async fn cluster_now(&self) -> Option<ClusterAccess> {
        tokio::time::timeout(CLUSTER_TIMEOUT, self.host.cluster()).await.ok()?.ok()
    }

    /// Fails while no leader can be elected: a change of the cluster would only time out.
    pub(crate) fn require_quorum(&self) -> DockerResult<()> {
        let SwarmMembership { state, error, .. } = self.host.swarm_membership();
        if state == SwarmState::Active && !error.is_empty() {
            return Err(DockerError::unavailable(error));
        }
        Ok(())
    }

    /// Sends a request about a container or task of another node to that node. It is forwarded only
    /// once: if the node that receives it does not have the container, no node has it.
    pub(crate) async fn forward(
        &self,
        node: &str,
        call: &mut DockerCall,
    ) -> DockerResult<Response<Body>> {
        if call.is_forwarded {
            return Err(DockerError::not_found(format!(
                "the container is not on node {} any more",
                self.engine.node_name()
            )));
        }
        self.host.forward(node, call.take_request()?).await
    }
}
