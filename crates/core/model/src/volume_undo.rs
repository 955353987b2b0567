//! The options by which a volume's deletion, or a migration of its data, can be undone.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use serde::{Deserialize, Serialize};

use crate::copy_schedule::parse_pause;
use crate::docker;
use crate::docker_volumes::OPTION_PREFIX;
use crate::names::{
    ANNOTATION_DELETED_CLAIM, ANNOTATION_ERASE_ON_DELETE, ANNOTATION_PRE_DEPLOY_COPY,
};

/// The most bytes of labels and annotations in a [`DeletedClaim`]. Beyond that, it has only ours.
const METADATA_BYTES_MAX: usize = 16 << 10;
/// How long the copy before a migration may pause the application by default.
pub const PAUSE_SECONDS: u64 = 10;

/// What a PersistentVolume keeps of its deleted claim: [`ANNOTATION_DELETED_CLAIM`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DeletedClaim {
    pub uid: String,
    pub labels: BTreeMap<String, String>,
    pub annotations: BTreeMap<String, String>,
}

impl DeletedClaim {
    /// `None` if the claim has nothing to keep. A pod's `ephemeral` volume is erased by default.
    #[must_use]
    pub fn new(claim: &PersistentVolumeClaim) -> Option<Self> {
        let metadata = &claim.metadata;
        let mut labels = metadata.labels.clone().unwrap_or_default();
        let mut annotations = metadata.annotations.clone().unwrap_or_default();
        // These describe the binding, which a later claim does not have.
        annotations.retain(|key, _| !key.contains("kubernetes.io/") || key.starts_with("kubectl."));

        let entries = labels.iter().chain(&annotations);
        if entries.map(|(key, value)| key.len() + value.len()).sum::<usize>() > METADATA_BYTES_MAX {
            labels.clear();
            let mut bytes = 0;
            annotations.retain(|key, _| key.starts_with(OPTION_PREFIX));
            annotations.retain(|key, value| {
                bytes += key.len() + value.len();
                bytes <= METADATA_BYTES_MAX
            });
        }

        let mut owners = metadata.owner_references.iter().flatten();
        if owners.any(|owner| owner.kind == "Pod" && owner.controller == Some(true)) {
            annotations.entry(ANNOTATION_ERASE_ON_DELETE.to_owned()).or_insert("true".to_owned());
        }

        let uid = metadata.uid.clone()?;
        (labels.len() + annotations.len() > 0).then_some(Self { uid, labels, annotations })
    }

    /// The last claim of a volume. A retained volume may have the annotation from an earlier claim.
    #[must_use]
    pub fn of(volume: &PersistentVolume) -> Option<Self> {
        let annotations = volume.metadata.annotations.as_ref();
        let claim: Self = docker::annotation(annotations, ANNOTATION_DELETED_CLAIM)?;
        let owner = volume.spec.as_ref()?.claim_ref.as_ref()?;
        (owner.uid.as_ref() == Some(&claim.uid)).then_some(claim)
    }
}

/// Whether these annotations, or labels of Docker, ask that a deleted volume is not kept.
#[must_use]
pub fn asks_for_erasure(options: &BTreeMap<String, String>) -> bool {
    options.get(ANNOTATION_ERASE_ON_DELETE).is_some_and(|value| value == "true")
}

/// The seconds for which a value of [`ANNOTATION_PRE_DEPLOY_COPY`] lets the application be paused.
/// `None` if it asks for no copy.
///
/// # Errors
/// When the value is malformed.
pub fn parse_pre_deploy_copy(text: &str) -> Result<Option<u64>, String> {
    match (text, text.strip_prefix("pause=").map(parse_pause)) {
        ("true", _) => Ok(Some(PAUSE_SECONDS)),
        ("false", _) => Ok(None),
        (_, Some(Ok(pause))) => Ok(Some(pause.as_secs().unsigned_abs())),
        _ => Err(format!(
            "{ANNOTATION_PRE_DEPLOY_COPY} must be true, false, or a pause of up to 10m, such as \
             pause=30s"
        )),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn deleted(mut metadata: Value) -> Option<DeletedClaim> {
        metadata["uid"] = json!("first");
        DeletedClaim::new(&serde_json::from_value(json!({"metadata": metadata})).unwrap())
    }

    #[test]
    fn only_what_users_have_written_is_kept() {
        assert_eq!(deleted(json!({"annotations": {"pv.kubernetes.io/bind-completed": "y"}})), None);

        let large = json!({"note": "x".repeat(20_000), ANNOTATION_ERASE_ON_DELETE: "true"});
        let claim = deleted(json!({"annotations": large})).unwrap();
        assert_eq!(Vec::from_iter(claim.annotations.keys()), [ANNOTATION_ERASE_ON_DELETE]);
    }

    #[test]
    fn an_ephemeral_claim_is_erased_but_not_the_next_claim_of_its_volume() {
        let pod =
            json!({"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "p", "controller": true});
        let claim = deleted(json!({"ownerReferences": [pod]})).unwrap();
        assert!(asks_for_erasure(&claim.annotations));

        for (uid, expected) in [("first", Some(&claim)), ("second", None)] {
            let volume = json!({
                "metadata": {"annotations": {ANNOTATION_DELETED_CLAIM: json!(claim).to_string()}},
                "spec": {"claimRef": {"uid": uid}},
            });
            let volume = serde_json::from_value(volume).unwrap();
            assert_eq!(DeletedClaim::of(&volume).as_ref(), expected);
        }
    }
}
