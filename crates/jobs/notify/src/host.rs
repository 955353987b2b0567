//! The parts of a manager that notifications use.

use std::sync::Arc;

use futures::future::BoxFuture;
use pontoon_apiserver::Objects;
use pontoon_cluster::dialer::NodeDialer;
use pontoon_index::SharedIndex;
use pontoon_manager::view::View;
use pontoon_store::Store;

#[derive(Clone)]
pub struct NotifyHost {
    /// This manager's name.
    pub node: String,
    pub store: Store,
    pub objects: Objects,
    pub view: Arc<View>,
    pub index: Arc<SharedIndex>,
    pub dialer: NodeDialer,
    /// Finds the address of the dashboard, with a slash at its end.
    pub find_dashboard: fn(&NotifyHost) -> BoxFuture<'_, Option<String>>,
}

impl NotifyHost {
    pub(crate) async fn dashboard_url(&self) -> Option<String> {
        (self.find_dashboard)(self).await
    }
}
