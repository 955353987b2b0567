//! The pods of one node, as its stream of assignments tells them.

use std::collections::{HashMap, HashSet};

use jiff::Timestamp;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::Res;
use crate::status::Status;

/// How the events about pods begin. Other objects are skipped without decoding them.
const PUT_POD: &[u8] = br#"{"put":{"kind":"pod","object":"#;
const POD_GONE: &[u8] = br#"{"gone":{"kind":"pod","#;
const DNS_DIGEST: &[u8] = br#"{"dnsdigest":"#;
/// How a pod begins, up to its metadata.
const BEFORE_METADATA: &[u8] = br#"{"apiVersion":"v1","kind":"Pod","metadata":"#;

#[derive(Deserialize)]
pub(crate) struct AssignedPod {
    pub metadata: Metadata,
    pub spec: Spec,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Metadata {
    pub namespace: String,
    pub name: String,
    pub uid: String,
    pub deletion_timestamp: Option<String>,
}

#[derive(Deserialize)]
pub(crate) struct Spec {
    pub containers: Vec<Container>,
}

#[derive(Deserialize)]
pub(crate) struct Container {
    pub name: String,
    pub image: String,
}

#[derive(Deserialize)]
struct GoneEvent {
    gone: PodKey,
}

#[derive(Clone, Deserialize, PartialEq, Eq, Hash)]
struct PodKey {
    namespace: String,
    name: String,
}

impl Metadata {
    fn key(&self) -> PodKey {
        PodKey { namespace: self.namespace.clone(), name: self.name.clone() }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Starting,
    Running,
    Stopping,
}

#[derive(Default)]
pub(crate) struct NodePods {
    pub status: Status,
    /// The digest of the DNS records, which the node receives but doesn't decode.
    pub dns_digest: Option<u64>,
    phases: HashMap<PodKey, Phase>,
    /// The pods that the current full list has not named yet.
    unlisted: HashSet<PodKey>,
}

impl NodePods {
    /// Applies a line of the stream. Returns the pod that has to be started or stopped, if any.
    pub(crate) fn apply(&mut self, line: &[u8]) -> Res<Option<AssignedPod>> {
        self.status.stream_bytes += line.len();
        if let Some(pod) = line.strip_prefix(PUT_POD) {
            return self.put(pod);
        }
        if let Some(digest) = line.strip_prefix(DNS_DIGEST) {
            self.dns_digest = Some(decode_first(digest)?);
        }

        match line.trim_ascii_end() {
            br#""begin""# => self.unlisted = self.phases.keys().cloned().collect(),
            br#""complete""# => {
                for key in std::mem::take(&mut self.unlisted) {
                    self.set_phase(key, None);
                }
                self.status.connected = 1;
            }
            _ if line.starts_with(POD_GONE) => {
                self.set_phase(decode_first::<GoneEvent>(line)?.gone, None);
            }
            _ => {}
        }
        Ok(None)
    }

    /// Notes that a manager has accepted the report about a pod.
    pub(crate) fn confirm(&mut self, pod: &Metadata) {
        let key = pod.key();
        if self.phases.get(&key) == Some(&Phase::Starting) {
            self.set_phase(key, Some(Phase::Running));
        }
    }

    fn put(&mut self, pod: &[u8]) -> Res<Option<AssignedPod>> {
        let metadata = pod.strip_prefix(BEFORE_METADATA).ok_or("a pod has an unknown form")?;
        let metadata: Metadata = decode_first(metadata)?;
        let key = metadata.key();
        self.unlisted.remove(&key);

        let phase = match (self.phases.get(&key), metadata.deletion_timestamp) {
            (Some(Phase::Stopping), _) | (Some(_), None) => return Ok(None),
            (None, None) => Phase::Starting,
            (_, Some(_)) => Phase::Stopping,
        };
        self.set_phase(key, Some(phase));
        decode_first(pod).map(Some)
    }

    /// `None` removes the pod.
    fn set_phase(&mut self, key: PodKey, new: Option<Phase>) {
        let old = match new {
            Some(phase) => self.phases.insert(key, phase),
            None => self.phases.remove(&key),
        };

        let status = &mut self.status;
        status.pods = self.phases.len();
        status.running += usize::from(new == Some(Phase::Running));
        status.running -= usize::from(old == Some(Phase::Running));
        status.deleted += usize::from(old.is_some() && new.is_none());
        if old.is_none() && new.is_some() {
            status.received += 1;
            status.last_pod_ms = Some(Timestamp::now().as_millisecond());
            status.first_pod_ms = status.first_pod_ms.or(status.last_pod_ms);
        }
    }
}

/// Decodes the value with which the text begins.
fn decode_first<T: DeserializeOwned>(text: &[u8]) -> Res<T> {
    Ok(T::deserialize(&mut serde_json::Deserializer::from_slice(text))?)
}
