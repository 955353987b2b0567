//! Tells a manager what this node uses.

use http::Method;
use pontoon_manager::usage::REPORT_PATH;

use super::ClusterMember;

/// Reports after each sample. A report that is lost is not repeated.
pub(super) async fn report(member: ClusterMember) {
    let inner = &member.inner;
    let mut samples = inner.agent.watch_usage();
    while samples.changed().await.is_ok() {
        let Some(usage) = *samples.borrow_and_update() else { continue };
        if let Some(manager) = &inner.manager {
            manager.usage.receive(&inner.context.membership.node, usage);
        } else if let Err(error) =
            inner.client.call::<_, ()>(Method::POST, REPORT_PATH, &usage).await
        {
            tracing::debug!(error = error.message, "cannot report what this node uses");
        }
    }
}
