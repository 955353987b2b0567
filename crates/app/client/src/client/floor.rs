//! Refuses a cluster that is too old. Its managers would ignore some of this client's options.

use anyhow::{anyhow, bail};
use http::Response;
use hyper::body::Incoming;
use pontoon_admin_types::cluster::administration::ADMINISTRATOR_PATH;
use pontoon_http::client::read_body;
use pontoon_model::version::{OLDEST_RELEASE, unsupported_release};
use serde_json::Value;

use super::{DaemonClient, is_not_found};

pub(super) const VERSION_PATH: &str = "/version";
const BODY_BYTES_MAX: usize = 64 << 10;

impl DaemonClient {
    /// Replaces a 404 by advice, if the manager is too old to know the requests of administrators.
    pub async fn explain_old_manager(&self, error: anyhow::Error) -> anyhow::Error {
        let is_old = is_not_found(&error)
            && self.get(ADMINISTRATOR_PATH).await.is_err_and(|error| is_not_found(&error));
        if !is_old {
            return error;
        }
        anyhow!(
            "the manager is too old for this command, so nothing has changed. Upgrade the cluster \
             to Pontoon {}, or run the command on a manager, with the manager's own binary",
            env!("CARGO_PKG_VERSION")
        )
    }
}

/// What a server says about itself, or null if that isn't JSON.
pub(super) async fn read_answer(response: Response<Incoming>) -> Value {
    let body = read_body(response.into_body(), BODY_BYTES_MAX).await;
    serde_json::from_slice(&body.unwrap_or_default()).unwrap_or_default()
}

/// Fails if the answer to [`VERSION_PATH`] names a release that is too old.
pub(super) fn check(answer: &Value) -> anyhow::Result<()> {
    if let Some(release) = answer["gitVersion"].as_str().and_then(unsupported_release) {
        bail!(
            "the cluster runs Pontoon {release}, but this client needs {OLDEST_RELEASE} or later; \
             upgrade the cluster, or use a client of version {release}"
        );
    }
    Ok(())
}
