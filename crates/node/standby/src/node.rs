//! What the tasks of a node share.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use futures::future::BoxFuture;
use pontoon_agent_state::ReportQueue;
use pontoon_model::postgres_pair::{PairSpec, PostgresPair};

use crate::members::Members;
use crate::pods::Pods;

/// Reads pairs from the managers.
pub trait CurrentPairs: Send + Sync + 'static {
    /// A linearizable read. `None` unless the pair exists, and has a seat on this node.
    fn get<'a>(
        &'a self,
        namespace: &'a str,
        name: &'a str,
    ) -> BoxFuture<'a, io::Result<Option<PostgresPair>>>;

    /// Whether a pair is only missing because the store was restored to before it. If the home
    /// seat's node asks, the managers then bring it back.
    fn recall<'a>(&'a self, namespace: &'a str, spec: PairSpec) -> BoxFuture<'a, io::Result<bool>>;
}

/// A node that can have seats of pairs.
pub struct StandbyNode {
    pub name: String,
    pub data_dir: PathBuf,
    pub members: Arc<Members>,
    pub pods: Box<dyn Pods>,
    pub current_pairs: Arc<dyn CurrentPairs>,
    pub reports: Arc<ReportQueue>,
}
