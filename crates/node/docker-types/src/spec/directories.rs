//! Read-only directories in a container, each with the files of one Secret. The pod's volumes for
//! them are `directory-N`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::draft::TemplateDraft;

/// The directory in the volume that is mounted. The volume's root has only symlinks to the files.
const SUBDIRECTORY: &str = "files";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub struct SecretDirectory {
    /// The path in the container.
    pub target: String,
    /// The name in Kubernetes.
    pub secret: String,
    /// The modes of the files, by their paths. The key of a file in the Secret is its position here.
    pub files: BTreeMap<String, u32>,
}

pub(super) fn write(directories: &[SecretDirectory], draft: &mut TemplateDraft) {
    for (index, SecretDirectory { target, secret, files }) in directories.iter().enumerate() {
        let items = files.iter().enumerate().map(|(key, (path, mode))| {
            json!({"key": key.to_string(), "path": format!("{SUBDIRECTORY}/{path}"), "mode": mode})
        });
        let source = json!({"secretName": secret, "items": Vec::from_iter(items)});

        let name = format!("directory-{index}");
        draft.volumes.push(json!({"name": name, "secret": source}));
        draft.mounts.push(
            json!({"name": name, "mountPath": target, "subPath": SUBDIRECTORY, "readOnly": true}),
        );
    }
}
