//! Sends the agent's reports: a worker's to any manager, a manager's to itself unless its store is
//! stalled.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use http::Method;
use k8s_openapi::api::core::v1::NodeCondition;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pontoon_agent_state::{Report, ReportError, Reports};
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::quorum::Quorum;
use pontoon_cluster::rpc::client::ManagerClient;
use pontoon_cluster::rpc::{BODY_BYTES_MAX, RpcError};
use pontoon_config::DaemonConfig;
use pontoon_manager::report::{ReportHandler, Reporter, WireReport};
use pontoon_model::conditions::ConditionStatus;
use pontoon_model::names::CONDITION_STORE_STALLED;
use serde_json::value::RawValue;
use tokio::sync::watch;

/// Timeout of a manager's own reports; failed ones are retried. It is short, because a stopping
/// manager waits for its last report.
const LOCAL_TIMEOUT: Duration = Duration::from_secs(2);
/// Most reports sent in one request. A failed request is retried as a whole.
const REPORTS_PER_REQUEST: usize = 256;

/// Creates the receiver of the agent's reports. `annotations` are for the Node object. `manager` is
/// `None` on a worker.
pub fn create(
    config: &DaemonConfig,
    annotations: BTreeMap<String, String>,
    node: &str,
    client: &ManagerClient,
    manager: Option<(&ReportHandler, &Quorum)>,
) -> Arc<dyn Reports> {
    let receiver: Arc<dyn Reports> = match manager {
        Some((handler, quorum)) => Arc::new(ManagerReports {
            local: LocalReports { node: node.to_owned(), handler: handler.clone() },
            remote: RemoteReports(client.clone()),
            stall: quorum.stall(),
        }),
        None => Arc::new(RemoteReports(client.clone())),
    };
    Arc::new(WithStartOptions { labels: config.labels.clone(), annotations, receiver })
}

/// A report in its wire format.
fn to_wire(report: Report) -> WireReport {
    match report {
        Report::PodStatus { namespace, name, uid, status } => {
            WireReport::PodStatus { namespace, name, uid, status }
        }
        Report::PodRemoved { namespace, name, uid } => WireReport::PodGone { namespace, name, uid },
        Report::NodeStatus { status, labels, annotations, csi } => {
            WireReport::NodeStatus { status, labels, annotations, csi: Some(csi) }
        }
        Report::Volume { name, uid, state } => WireReport::Volume { name, uid, state },
        Report::Replica { name, uid, report } => WireReport::Replica { name, uid, report },
        Report::Standby { namespace, name, uid, report } => {
            WireReport::Standby { namespace, name, uid, report }
        }
        Report::Event(event) => WireReport::Event {
            regarding: Box::new(event.regarding),
            warning: event.warning,
            reason: event.reason.to_string(),
            message: event.message,
            at: event.at,
        },
    }
}

/// Sends a worker's reports to any manager.
struct RemoteReports(ManagerClient);

impl Reports for RemoteReports {
    fn report(&self, reports: Vec<Report>) -> BoxFuture<'_, Result<(), ReportError>> {
        Box::pin(async move {
            for request in requests(reports) {
                let result: Result<(), RpcError> =
                    self.0.call(Method::POST, "/v1/report", &request).await;
                result.map_err(|e| ReportError(e.message))?;
            }
            Ok(())
        })
    }
}

/// Splits the reports into requests that respect the limits on count and size.
fn requests(reports: Vec<Report>) -> Vec<Vec<Box<RawValue>>> {
    let mut requests: Vec<Vec<Box<RawValue>>> = Vec::new();
    // The size of the last request.
    let mut bytes = 0;
    for report in reports.into_iter().map(to_wire) {
        let encoded = serde_json::value::to_raw_value(&report).expect("plain data becomes JSON");
        // Plus a comma or bracket before, and the bracket at the end.
        let needed = encoded.get().len() + 2;
        if needed > BODY_BYTES_MAX {
            // No manager would accept it, and it would block all later reports.
            tracing::error!(bytes = needed, "a report is too large to be sent and is dropped");
            continue;
        }
        let fits = |last: &&mut Vec<_>| {
            bytes + needed <= BODY_BYTES_MAX && last.len() < REPORTS_PER_REQUEST
        };
        match requests.last_mut().filter(fits) {
            Some(last) => {
                bytes += needed;
                last.push(encoded);
            }
            None => {
                bytes = needed;
                requests.push(vec![encoded]);
            }
        }
    }
    requests
}

/// Adds the labels and annotations from the daemon's flags to the agent's node status, and passes
/// all reports on to `receiver`.
struct WithStartOptions {
    labels: Vec<(String, String)>,
    annotations: BTreeMap<String, String>,
    receiver: Arc<dyn Reports>,
}

impl Reports for WithStartOptions {
    fn report(&self, mut reports: Vec<Report>) -> BoxFuture<'_, Result<(), ReportError>> {
        Box::pin(async move {
            for report in &mut reports {
                if let Report::NodeStatus { labels, annotations, .. } = report {
                    labels.extend(self.labels.iter().cloned());
                    annotations.extend(self.annotations.clone());
                }
            }
            self.receiver.report(reports).await
        })
    }
}

/// The reports of a manager. While its store is stalled they go to another one, and say so.
struct ManagerReports {
    local: LocalReports,
    remote: RemoteReports,
    stall: watch::Receiver<Option<String>>,
}

impl Reports for ManagerReports {
    fn report(&self, mut reports: Vec<Report>) -> BoxFuture<'_, Result<(), ReportError>> {
        let Some(reason) = self.stall.borrow().clone() else { return self.local.report(reports) };
        for report in &mut reports {
            let Report::NodeStatus { status, .. } = report else { continue };
            status.conditions.get_or_insert_default().push(NodeCondition {
                type_: CONDITION_STORE_STALLED.to_owned(),
                status: ConditionStatus::True.to_string(),
                reason: Some("NotFollowingLeader".to_owned()),
                message: Some(reason.clone()),
                last_transition_time: Some(Time(jiff::Timestamp::now())),
                last_heartbeat_time: None,
            });
        }
        self.remote.report(reports)
    }
}

/// Applies a manager's own reports without a request.
struct LocalReports {
    node: String,
    handler: ReportHandler,
}

impl Reports for LocalReports {
    fn report(&self, reports: Vec<Report>) -> BoxFuture<'_, Result<(), ReportError>> {
        Box::pin(async move {
            let wire = reports.into_iter().map(to_wire).collect();
            // Only managers apply their own reports.
            let reporter = Reporter { name: &self.node, role: NodeRole::Manager };
            let result =
                tokio::time::timeout(LOCAL_TIMEOUT, self.handler.apply(reporter, wire)).await;
            match result {
                Ok(applied) => applied.map_err(|e| ReportError(e.message)),
                Err(_) => Err(ReportError("there is no leader".to_owned())),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::PodStatus;

    use super::*;

    /// The status of a pod, with a message of this size.
    fn status(name: usize, bytes: usize) -> Report {
        let status = PodStatus { message: Some("x".repeat(bytes)), ..PodStatus::default() };
        let (namespace, name, uid) = ("d".to_owned(), name.to_string(), "u".to_owned());
        Report::PodStatus { namespace, name, uid, status: Box::new(status) }
    }

    /// The number of reports in each request, and the pods' names, as a manager decodes them.
    fn sent(reports: Vec<Report>) -> (Vec<usize>, Vec<String>) {
        let (mut counts, mut names) = (Vec::new(), Vec::new());
        for request in requests(reports) {
            let body = serde_json::to_vec(&request).unwrap();
            assert!(body.len() <= BODY_BYTES_MAX, "{} bytes", body.len());
            let read: Vec<WireReport> = serde_json::from_slice(&body).unwrap();
            counts.push(read.len());
            names.extend(read.into_iter().map(|report| match report {
                WireReport::PodStatus { name, .. } => name,
                _ => panic!("a report of another kind"),
            }));
        }
        (counts, names)
    }

    #[test]
    fn requests_respect_the_limits_on_count_and_size() {
        assert_eq!(sent(Vec::new()), (vec![], vec![]));
        // Many small reports reach the limit on their count.
        let small = (0..600).map(|n| status(n, 10)).collect();
        let (counts, names) = sent(small);
        assert_eq!(counts, [256, 256, 88]);
        assert_eq!(names, (0..600).map(|n| n.to_string()).collect::<Vec<_>>());
        // Large ones reach the limit on the size first.
        let large = (0..200).map(|n| status(n, 100_000)).collect();
        let (counts, names) = sent(large);
        assert!(counts.len() > 4 && names.len() == 200, "{counts:?}");
        // A report that exactly fills a request leaves no room for another one.
        let overhead = serde_json::to_vec(&requests(vec![status(0, 0)])[0]).unwrap().len();
        let room = BODY_BYTES_MAX - overhead;
        assert_eq!(sent(vec![status(0, room)]).0, [1]);
        assert_eq!(sent(vec![status(0, room), status(1, 1)]).0, [1, 1]);
    }

    #[test]
    fn a_report_that_is_too_large_is_dropped() {
        let reports = vec![status(0, 1), status(1, BODY_BYTES_MAX), status(2, 1)];
        assert_eq!(sent(reports), (vec![2], vec!["0".to_owned(), "2".to_owned()]));
    }
}
