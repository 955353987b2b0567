//! A plugin for tests that stands for a webhook that does not answer.

use futures::future::BoxFuture;
use pontoon_apiserver::{AdmissionPlugin, AdmissionRequest, Operation};
use pontoon_model::resource::Resource;
use pontoon_model::status::{InnerReason, Status};
use serde_json::Value;
use tokio_util::sync::CancellationToken;

pub(super) struct HangingWebhook {
    prefix: &'static str,
    ended: CancellationToken,
    refusal: Status,
}

impl HangingWebhook {
    /// It holds up the writes of objects whose names begin so.
    pub(super) fn for_names(prefix: &'static str) -> Self {
        let refusal = Status::internal("failed calling webhook");
        Self { prefix, ended: CancellationToken::new(), refusal }
    }

    /// It denies those writes at once.
    pub(super) fn denying(prefix: &'static str, refusal: Status) -> Self {
        let refusal = Status { inner_reason: Some(InnerReason::Denied), ..refusal };
        let webhook = Self { refusal, ..Self::for_names(prefix) };
        webhook.end();
        webhook
    }

    /// Makes the calls fail, as their timeout would.
    pub(super) fn end(&self) {
        self.ended.cancel();
    }
}

impl AdmissionPlugin for HangingWebhook {
    fn intercepts(&self, _: &Resource, _: &str, _: Operation) -> bool {
        true
    }

    fn validate<'a>(
        &'a self,
        request: &'a AdmissionRequest<'a>,
        _: Option<&'a Value>,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            if !request.name.starts_with(self.prefix) {
                return Ok(());
            }
            self.ended.cancelled().await;
            Err(self.refusal.clone())
        })
    }
}
