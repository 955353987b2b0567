//! The format of a spec, in JSON or YAML.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use pontoon_model::docker::DeviceMapping;
use serde::Deserialize;
use serde::de::IgnoredAny;

const BYTES_MAX: u64 = 4 << 20;

/// The fields that are not served. A device that needs one is refused by its name.
pub(super) type OtherFields = BTreeMap<String, IgnoredAny>;

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Spec {
    cdi_version: String,
    /// `VENDOR/CLASS`.
    pub kind: String,
    pub devices: Vec<Device>,
    /// What each of the devices needs.
    #[serde(default)]
    pub container_edits: Edits,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Device {
    pub name: String,
    #[serde(default)]
    pub container_edits: Edits,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Edits {
    /// `NAME=value`.
    pub env: Vec<String>,
    pub device_nodes: Vec<Node>,
    pub mounts: Vec<SpecMount>,
    pub hooks: Vec<SpecHook>,
    pub additional_gids: Vec<u32>,
    #[serde(flatten)]
    pub other: OtherFields,
}

/// What is missing comes from the host's node.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Node {
    pub path: String,
    pub host_path: String,
    pub r#type: String,
    pub major: u32,
    pub minor: u32,
    pub file_mode: Option<u32>,
    pub permissions: String,
    pub uid: Option<u32>,
    pub gid: Option<u32>,
    #[serde(flatten)]
    pub other: OtherFields,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct SpecMount {
    pub host_path: String,
    pub container_path: String,
    pub r#type: String,
    pub options: Vec<String>,
    #[serde(flatten)]
    pub other: OtherFields,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct SpecHook {
    pub hook_name: String,
    pub path: String,
    pub args: Vec<String>,
    pub env: Vec<String>,
    /// In seconds.
    pub timeout: Option<u32>,
    #[serde(flatten)]
    pub other: OtherFields,
}

impl Spec {
    pub(super) fn read(path: &Path) -> Result<Self, String> {
        // Opening a pipe would block.
        let metadata = fs::metadata(path).map_err(|error| error.to_string())?;
        if !metadata.is_file() || metadata.len() > BYTES_MAX {
            return Err(format!("it is not a file of at most {} MiB", BYTES_MAX >> 20));
        }
        let text = fs::read_to_string(path).map_err(|error| error.to_string())?;

        let spec: Self = if path.extension().is_some_and(|extension| extension == "json") {
            serde_json::from_str(&text).map_err(|error| error.to_string())?
        } else {
            // Go reads the mode 0660 as an octal number.
            let options = pontoon_yaml::Options { is_yaml_1_1: true, ..Default::default() };
            pontoon_yaml::from_str(&text, options).map_err(|error| error.to_string())?
        };
        spec.check().map(|()| spec)
    }

    fn check(&self) -> Result<(), String> {
        if !["0.", "1."].iter().any(|major| self.cdi_version.starts_with(major)) {
            return Err(format!("cdiVersion {} is not supported; use 1.x", self.cdi_version));
        }

        let mut names = self.devices.iter().map(|device| format!("{}={}", self.kind, device.name));
        match names.find(|name| !DeviceMapping::is_cdi_name(name) || !name.contains('/')) {
            Some(name) => Err(format!("{name} is not a name such as example.com/gpu=0")),
            None => Ok(()),
        }
    }
}
