//! Answers the questions of the CSI volumes' tasks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::ObjectReference;
use pontoon_agent_state::{Assignments, NodeEvent, Report};
use pontoon_model::csi::{Expansion, VolumeId};
use pontoon_mounts::{Attachment, ClaimSize, CsiCluster, CsiPod, DriverSettings, SecretName};
use pontoon_tokens::PodTokenRequest;
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::agent::Agent;
use crate::pod::worker::PodEvent;
use crate::volume::csi;

/// The timeout of the request for a token.
const TOKEN_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct NodeCluster {
    pub agent: Agent,
    pub assignments: watch::Receiver<Arc<Assignments>>,
}

impl NodeCluster {
    /// Until a manager has sent the assignments, a missing object must not count as absent.
    fn complete(&self) -> Result<Arc<Assignments>, String> {
        let assignments = self.assignments.borrow().clone();
        assignments.complete.then_some(assignments).ok_or_else(|| "no manager has answered".into())
    }

    async fn token(&self, pod: &CsiPod, audience: &str, seconds: i64) -> Result<Value, String> {
        let CsiPod { namespace, name, uid, .. } = pod.clone();
        let audience = audience.to_owned();
        let request = PodTokenRequest { namespace, pod: name, uid, audience, seconds };
        let source =
            self.agent.config().tokens.as_ref().ok_or("this node has no source of tokens")?;

        let now = Timestamp::now().as_second();
        let issued = tokio::time::timeout(TOKEN_TIMEOUT, source.token(request)).await;
        let issued = issued.map_err(|_| "no manager answered")??;
        let expiry = Timestamp::UNIX_EPOCH
            .checked_add(SignedDuration::from_secs(now.saturating_add(issued.seconds)))
            .map_err(|error| error.to_string())?;
        Ok(json!({"token": issued.token, "expirationTimestamp": expiry}))
    }
}

impl CsiCluster for NodeCluster {
    fn settings(&self, driver: &str) -> Result<DriverSettings, String> {
        let assignments = self.complete()?;
        let object = assignments.csi_drivers.get(&(String::new(), driver.to_owned()));
        Ok(object.map(|object| csi::settings(object)).unwrap_or_default())
    }

    fn secret(&self, name: &SecretName) -> Result<BTreeMap<String, String>, String> {
        let assignments = self.complete()?;
        let missing = || format!("secret \"{}/{}\" not found", name.0, name.1);
        let data = assignments.secrets.get(name).ok_or_else(missing)?.data.iter().flatten();
        // A value that is changed on the way could lock a user out of an encrypted volume.
        data.map(|(key, value)| match String::from_utf8(value.0.clone()) {
            Ok(text) => Ok((key.clone(), text)),
            Err(_) => Err(format!("{key} in the secret \"{}/{}\" is not UTF-8", name.0, name.1)),
        })
        .collect()
    }

    fn tokens<'a>(
        &'a self,
        pod: &'a CsiPod,
        wanted: &'a [(String, i64)],
    ) -> BoxFuture<'a, Result<String, String>> {
        Box::pin(async move {
            let mut tokens = serde_json::Map::new();
            for (audience, seconds) in wanted {
                let token = self.token(pod, audience, *seconds).await;
                let token = token.map_err(|reason| format!("failed to fetch token: {reason}"))?;
                tokens.insert(audience.clone(), token);
            }
            Ok(Value::Object(tokens).to_string())
        })
    }

    fn set_in_use(&self, volume: VolumeId<'_>, is_in_use: bool) {
        let reports = self.agent.inner.report_queue.csi();
        if is_in_use { reports.use_volume(volume) } else { reports.release_volume(volume) }
    }

    fn attachment(&self, volume: VolumeId<'_>) -> Result<Attachment, String> {
        let assignments = self.complete()?;
        let attachment = self.agent.inner.report_queue.csi().attachment(&assignments, volume);
        let attachment = attachment.map_err(|reason| reason.to_string())?;
        let context = attachment.status.as_ref().and_then(|it| it.attachment_metadata.clone());
        let uid = attachment.metadata.uid.clone().unwrap_or_default();
        Ok(Attachment { uid, publish_context: context.unwrap_or_default() })
    }

    fn claim_size(&self, namespace: &str, claim: &str) -> Option<ClaimSize> {
        csi::claim_size(&self.assignments.borrow(), namespace, claim)
    }

    fn report_expansion(&self, expansion: Expansion) {
        self.agent.inner.report_queue.csi().set_expansion(expansion);
    }

    fn record(&self, pod: &CsiPod, warning: bool, reason: &'static str, message: String) {
        let regarding = ObjectReference {
            api_version: Some("v1".to_owned()),
            kind: Some("Pod".to_owned()),
            namespace: Some(pod.namespace.clone()),
            name: Some(pod.name.clone()),
            uid: Some(pod.uid.clone()),
            ..ObjectReference::default()
        };
        let (reason, at) = (reason.into(), Timestamp::now());
        let event = NodeEvent { regarding, warning, reason, message, cause: None, at };
        self.agent.inner.report_queue.put(Report::Event(Box::new(event)));
    }

    fn wake_pod(&self, uid: &str) {
        self.agent.send_pod_event(uid, PodEvent::VolumesChanged);
    }
}
