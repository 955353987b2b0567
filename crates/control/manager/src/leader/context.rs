//! The dependencies that the leader's tasks share.

use std::sync::Arc;

use pontoon_apiserver::Objects;
use pontoon_cluster::dialer::NodeDialer;
use pontoon_cluster::gossip_keys::GossipKeys;
use pontoon_cluster::records::ClusterRecords;
use pontoon_gossip::GossipMember;
use pontoon_metrics::usage::UsageSource;
use pontoon_tokens::TokenKeys;
use tokio::sync::watch;

use crate::events::Recorder;
use crate::view::View;

/// What a manager needs while it is the leader. Each task gets a clone.
#[derive(Clone)]
pub struct Leader {
    /// The id of the cluster.
    pub cluster: String,
    /// The factor of the timeouts of probes, for slow links.
    pub slowdown: u32,
    pub objects: Objects,
    pub view: Arc<View>,
    pub recorder: Arc<Recorder>,
    /// The samples of the nodes, for autoscalers.
    pub usage: Arc<dyn UsageSource>,
    /// All nodes, as gossip sees them.
    pub gossip_members: watch::Receiver<Arc<Vec<GossipMember>>>,
    pub dialer: NodeDialer,
    pub records: ClusterRecords,
    /// The keys in the cluster's record, or `None` until it has been read.
    pub gossip_keys: watch::Receiver<Option<Arc<GossipKeys>>>,
    /// The keys that sign service accounts' tokens, or `None` until there are any.
    pub token_keys: watch::Receiver<Option<Arc<TokenKeys>>>,
}
