//! Reports drift between deployments.

use std::time::Duration;

use pontoon_stack_types::ServiceRecord;
use serde_json::json;

use super::Reconciler;
use crate::read::drift;

/// A change by hand can take several writes.
const DRIFT_DELAY: Duration = Duration::from_secs(1);

impl Reconciler {
    /// Keeps the differences from these records in the status. Never returns.
    pub(super) async fn report_drift(&self, records: &[ServiceRecord]) {
        let mut reported = None;
        loop {
            let drift = drift::differences(
                &self.handle.name.namespace,
                records,
                &self.handle.host.view.read(),
            );
            if reported.as_ref() != Some(&drift) {
                let status = json!({ "drift": Some(&drift).filter(|drift| !drift.is_empty()) });
                self.handle.retry(|| Box::pin(self.handle.patch_status(status.clone()))).await;
            }
            reported = Some(drift);

            self.handle.touched.notified().await;
            tokio::time::sleep(DRIFT_DELAY).await;
        }
    }
}
