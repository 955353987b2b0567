//! The calls of the node service. Each has a connection of its own, so a driver can restart at any
//! time, and one that is not called costs nothing.

use std::path::PathBuf;
use std::time::Duration;

use prost::Message;

use crate::error::CsiError;
use crate::messages::{
    ExpandRequest, NodeCapabilities, NodeInfo, PublishRequest, ReleaseRequest, Rpc, SERVICE,
    StageRequest, StatsRequest, VolumeStats,
};

/// The timeout of a call, as in kubelet: a driver may have to format a disk, or ask its cloud.
const TIMEOUT: Duration = Duration::from_secs(120);
/// The timeout of the calls that ask only the driver itself, or a mounted file system.
const SHORT_TIMEOUT: Duration = Duration::from_secs(15);

/// What a driver can do on a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Capabilities {
    pub stages: bool,
    pub has_stats: bool,
    pub expands: bool,
    /// Whether it tells `ReadWriteOnce` from `ReadWriteOncePod`.
    pub counts_writers: bool,
    /// Whether it gives a volume to the pod's `fsGroup` itself.
    pub sets_group: bool,
}

/// A driver's node service. All methods fail with the driver's error, or if it does not answer.
#[derive(Clone, Debug)]
pub struct NodeClient {
    socket: PathBuf,
}

impl NodeClient {
    #[must_use]
    pub fn new(socket: PathBuf) -> Self {
        Self { socket }
    }

    pub async fn info(&self) -> Result<NodeInfo, CsiError> {
        self.call("NodeGetInfo", &(), TIMEOUT).await
    }

    pub async fn capabilities(&self) -> Result<Capabilities, CsiError> {
        let all: NodeCapabilities = self.call("NodeGetCapabilities", &(), SHORT_TIMEOUT).await?;
        let has = |kind| all.capabilities.iter().any(|one| one.rpc == Some(Rpc { kind }));
        Ok(Capabilities {
            stages: has(Rpc::STAGE_UNSTAGE_VOLUME),
            has_stats: has(Rpc::GET_VOLUME_STATS),
            expands: has(Rpc::EXPAND_VOLUME),
            counts_writers: has(Rpc::SINGLE_NODE_MULTI_WRITER),
            sets_group: has(Rpc::VOLUME_MOUNT_GROUP),
        })
    }

    pub async fn stage(&self, request: &StageRequest) -> Result<(), CsiError> {
        self.call("NodeStageVolume", request, TIMEOUT).await
    }

    pub async fn unstage(&self, request: &ReleaseRequest) -> Result<(), CsiError> {
        self.call("NodeUnstageVolume", request, TIMEOUT).await
    }

    pub async fn publish(&self, request: &PublishRequest) -> Result<(), CsiError> {
        self.call("NodePublishVolume", request, TIMEOUT).await
    }

    pub async fn unpublish(&self, request: &ReleaseRequest) -> Result<(), CsiError> {
        self.call("NodeUnpublishVolume", request, TIMEOUT).await
    }

    pub async fn expand(&self, request: &ExpandRequest) -> Result<(), CsiError> {
        self.call("NodeExpandVolume", request, TIMEOUT).await
    }

    pub async fn stats(&self, request: &StatsRequest) -> Result<VolumeStats, CsiError> {
        self.call("NodeGetVolumeStats", request, SHORT_TIMEOUT).await
    }

    async fn call<Resp: Message + Default>(
        &self,
        method: &'static str,
        request: &impl Message,
        timeout: Duration,
    ) -> Result<Resp, CsiError> {
        let path = format!("{SERVICE}{method}");
        let called = pontoon_plugins::socket::call(&self.socket, &path, request, timeout).await;
        called.map_err(|error| CsiError::new(method, error))
    }
}
