//! Refuses a cluster that is too old. Its managers would ignore some of this client's options.

use anyhow::bail;
use http::Response;
use hyper::body::Incoming;
use pontoon_http::client::read_body;
use pontoon_model::version::{OLDEST_RELEASE, unsupported_release};
use serde_json::Value;

pub(super) const VERSION_PATH: &str = "/version";
const BODY_BYTES_MAX: usize = 64 << 10;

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
