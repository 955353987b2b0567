//! Handles the reports of nodes about the servers of PostgresPairs.

use pontoon_apiserver::{Patch, WriteOptions, WrittenPart};
use pontoon_cache::Key;
use pontoon_model::names::MANAGER_NODE;
use pontoon_model::postgres_pair::{PostgresPair, ServerReport};
use pontoon_model::resource::POSTGRES_PAIRS;
use pontoon_model::status::Status;
use serde_json::json;

use super::ReportHandler;

/// The largest report about a server, as JSON.
const REPORT_BYTES_MAX: usize = 16 << 10;

impl ReportHandler {
    /// Records what a node says about the server in its seat. Drops reports about other pairs.
    pub(super) async fn apply_server_report(
        &self,
        node: &str,
        key: &Key,
        uid: &str,
        report: ServerReport,
    ) -> Result<(), Status> {
        if !self.has_seat(node, key, uid).await? {
            return Ok(());
        }

        let mut report = json!(within_limit(report));
        report["$patch"] = json!("replace");
        // The seats never change, so the check above holds for every version with this UID.
        let patch = json!({"metadata": {"uid": uid}, "status": {"reports": {node: report}}});
        let patch = Patch::Strategic(patch);
        let options = WriteOptions::by(MANAGER_NODE);
        let namespace = key.namespace.as_deref();

        // A full store must not prevent a failover.
        let objects = self.objects.with_reserve();
        let part = WrittenPart::Status;
        match objects.patch(POSTGRES_PAIRS, namespace, &key.name, &patch, part, &options).await {
            Ok(pair) => self.view.apply_written(pair),
            Err(status) if status.is_not_found() => {}
            Err(status) => return Err(status),
        }
        Ok(())
    }

    /// Asks the store if the watch cache doesn't have the pair yet.
    async fn has_seat(&self, node: &str, key: &Key, uid: &str) -> Result<bool, Status> {
        let has_seat = |pair: &PostgresPair| {
            pair.metadata.uid.as_deref() == Some(uid) && pair.seat_of_node(node).is_some()
        };
        let namespace = key.namespace.as_deref();
        let cached = self.view.read().get::<PostgresPair>(namespace, &key.name).cloned();
        if cached.is_some_and(|pair| has_seat(&pair)) {
            return Ok(true);
        }
        match self.objects.get_as::<PostgresPair>(namespace, &key.name).await {
            Ok(pair) => Ok(has_seat(&pair)),
            Err(status) if status.is_not_found() => Ok(false),
            Err(status) => Err(status),
        }
    }
}

/// Only the problems have no fixed size. A failover needs the rest, so the report isn't dropped.
fn within_limit(mut report: ServerReport) -> ServerReport {
    let is_too_large = |report: &ServerReport| json!(report).to_string().len() > REPORT_BYTES_MAX;
    while is_too_large(&report) && !report.problems.is_empty() {
        report.problems.truncate(report.problems.len() / 2);
    }
    if is_too_large(&report) { ServerReport::default() } else { report }
}

#[cfg(test)]
mod tests {
    use pontoon_model::postgres_pair::ServerProblem;

    use super::*;

    #[test]
    fn a_large_report_loses_only_problems() {
        let problems = vec![ServerProblem::StepFailed { message: "x".repeat(1000) }; 100];
        let report = ServerReport { accepts_clients: true, problems, ..ServerReport::default() };

        let limited = within_limit(report);

        assert!(limited.accepts_clients);
        assert_eq!(limited.problems.len(), 12);
    }
}
