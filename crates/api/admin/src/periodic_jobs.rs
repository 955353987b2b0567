//! Runs a periodic job now, for tests. Only the daemon's socket serves this, and it isn't a stable
//! interface.

use std::time::Duration;

use http::Response;
use pontoon_cluster::rpc::{RpcError, json};
use pontoon_http::Body;
use pontoon_supervisor::{JobError, JobRequest, request_job};

const IDLE_TIMEOUT: Duration = Duration::from_secs(50);

/// Responds once the job is idle, or has panicked as requested.
pub(crate) async fn serve(name: &str, action: &str) -> Result<Response<Body>, RpcError> {
    let request = match action {
        "run" => JobRequest::Run,
        "panic" => JobRequest::Panic,
        _ => return Err(RpcError::bad_request(format!("{action:?} is neither run nor panic"))),
    };
    let Ok(result) = tokio::time::timeout(IDLE_TIMEOUT, request_job(name, request)).await else {
        return Err(RpcError::unavailable(format!("{name}: the job is still busy; try again")));
    };
    match result {
        Ok(()) => Ok(json(&())),
        Err(JobError::Interrupted) if request == JobRequest::Panic => Ok(json(&())),
        Err(error @ JobError::Interrupted) => Err(RpcError::conflict(format!("{name}: {error}"))),
        Err(error) => Err(RpcError::not_found(format!("{name}: {error}"))),
    }
}
