//! Decodes a pod with the help of its previous version. Bindings and status updates are most of a
//! cluster's writes, and they leave nearly all of a pod as it is. A clone of that takes a third of
//! the time to decode it, and less memory, since its lists have no spare capacity.

use k8s_openapi::api::core::v1::{Pod, PodSpec, PodStatus};
use pontoon_codec::from_bytes;

use super::kept::fit;
use super::scan::{MemberPosition, position};
use super::{BadObject, Object};

/// How the member with a pod's node begins.
const NODE_NAME: &[u8] = br#""nodeName":"#;

/// The stored JSON of a pod, in parts.
struct PodText<'o> {
    /// The members of the metadata after `managedFields`.
    metadata: &'o [u8],
    spec: &'o [u8],
    status: &'o [u8],
}

impl Object {
    /// The same as [`Object::typed_to_keep`] for a pod. `old` is another version of it, and
    /// `old_pod` that version decoded.
    pub fn typed_pod(&self, old: &Object, old_pod: &Pod) -> Result<Pod, BadObject> {
        self.updated_pod(old, old_pod).map_or_else(|| self.typed_to_keep(), Ok)
    }

    /// `None` if more has changed than the node, the status and `managedFields`.
    fn updated_pod(&self, old: &Object, old_pod: &Pod) -> Option<Pod> {
        let (old, new) = (PodText::of(old)?, PodText::of(self)?);
        if old.metadata != new.metadata {
            return None;
        }
        let old_spec = old_pod.spec.as_ref()?;
        let spec = if old.spec == new.spec {
            old_spec.clone()
        } else {
            PodSpec { node_name: Some(added_node_name(old.spec, new.spec)?), ..old_spec.clone() }
        };
        let mut status: PodStatus = from_bytes(new.status).ok()?;
        status.conditions.iter_mut().for_each(fit);
        status.container_statuses.iter_mut().for_each(fit);
        status.init_container_statuses.iter_mut().for_each(fit);
        let mut metadata = old_pod.metadata.clone();
        metadata.resource_version = self.resource_version();
        Some(Pod { metadata, spec: Some(spec), status: Some(status) })
    }
}

impl<'o> PodText<'o> {
    fn of(pod: &'o Object) -> Option<Self> {
        let (text, layout): (&[u8], _) = (&pod.json.stored, pod.layout()?);
        let start = layout.managed_fields.as_ref().map_or(pod.resource.head.len(), |r| r.end);
        let metadata = &text[start..layout.metadata_end];
        let [spec, status] = layout.members.as_slice() else { return None };
        // Only the parts are compared or decoded, so nothing else may be between them.
        let is_pod = &text[layout.metadata_end..spec.value.start] == br#","spec":"#
            && &text[spec.value.end..status.value.start] == br#","status":"#
            && &text[status.value.end..] == b"}";
        is_pod.then(|| Self {
            metadata: metadata.strip_prefix(b",").unwrap_or(metadata),
            spec: &text[spec.value.clone()],
            status: &text[status.value.clone()],
        })
    }
}

/// The `nodeName` of the new spec, if that is all that it adds to the old one.
fn added_node_name(old: &[u8], new: &[u8]) -> Option<String> {
    let MemberPosition::Value(value) = position(new, "nodeName")? else { return None };
    let before = new[..value.start].strip_suffix(NODE_NAME)?;
    let after = new[value.end..].strip_prefix(b",")?;
    if old.strip_prefix(before)? != after {
        return None;
    }
    serde_json::from_slice(&new[value]).ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;
    use crate::resource::PODS;

    /// A pod with a bit for each of its optional fields.
    fn pod(fields: u8, revision: u64) -> Object {
        let optional: [(&[&str], Value); 8] = [
            (&["spec", "nodeName"], json!("a\"b")),
            (&["status", "phase"], json!("Running")),
            (&["metadata", "managedFields"], json!([{"manager": "}"}])),
            (&["metadata", "labels"], json!({"nodeName": "x"})),
            (&["spec", "hostname"], json!(r#""nodeName":"#)),
            (&["spec", "restartPolicy"], json!("Never")),
            (&["spec", "nodeName"], json!("c")),
            (&["unknown"], json!(1)),
        ];
        let spec = json!({"containers": [{"name": "main"}], "schedulerName": "default"});
        let mut pod = json!({"metadata": {"name": "p"}, "spec": spec, "status": {}});
        for (bit, (path, value)) in optional.into_iter().enumerate() {
            if fields & (1 << bit) != 0 {
                *path.iter().fold(&mut pod, |parent, name| &mut parent[*name]) = value;
            }
        }
        Object::from_value(PODS, pod, revision).unwrap()
    }

    #[test]
    fn bindings_and_status_updates_reuse_the_old_pod() {
        let old = pod(0, 1);
        let reuses = |fields| pod(fields, 2).updated_pod(&old, &old.typed().unwrap()).is_some();
        assert!((0..0b1000).all(reuses));
        assert!(!reuses(0b1000) && !reuses(0b1_0001) && !reuses(0b10_0001));
    }

    #[test]
    fn invalid_json_is_an_error() {
        let old = pod(0, 1);
        let text = String::from_utf8(old.stored().to_vec()).unwrap();
        for end in [r#","status":{"phase":7}}"#, r#""status":{}}"#, r#","status":{}}}"#] {
            let new = text.replace(r#","status":{}}"#, end);
            let new = Object::from_stored(PODS, new.into(), 2).unwrap();
            assert!(new.typed_pod(&old, &old.typed().unwrap()).is_err(), "{end}");
        }
    }

    proptest! {
        #[test]
        fn the_result_is_that_of_decoding(old: u8, first in 0..8, second in 0..8) {
            let (old, new) = (pod(old, 1), pod(old ^ (1_u8 << first | 1_u8 << second), 2));
            let reused = new.typed_pod(&old, &old.typed().unwrap()).unwrap();
            prop_assert_eq!(reused, new.typed::<Pod>().unwrap());
        }
    }
}
