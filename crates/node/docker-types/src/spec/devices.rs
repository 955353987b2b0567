//! Docker's ways to ask for hardware. A device request, as of `--gpus`, becomes devices of the
//! Container Device Interface. A generic resource of Swarm becomes an extended resource.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use pontoon_model::docker::DeviceMapping;
use pontoon_model::node_state::is_extended_resource;
use pontoon_model::quantity;
use serde::{Deserialize, Serialize};

use crate::error::{DockerError, DockerResult};

/// What Docker's drivers of GPUs offer. A spec of CDI gives all that its vendor has.
const GPU_CAPABILITIES: [&str; 9] =
    ["gpu", "nvidia", "amd", "compute", "compat32", "graphics", "utility", "video", "display"];
/// The maximum number of devices in a request.
const DEVICES_MAX: i64 = 256;

/// An item of `DeviceRequests`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct DeviceRequest {
    pub driver: String,
    /// -1 is all.
    pub count: i64,
    #[serde(rename = "DeviceIDs")]
    pub device_ids: Vec<String>,
    /// The driver must have all capabilities in one of these lists.
    pub capabilities: Vec<Vec<String>>,
    pub options: BTreeMap<String, String>,
}

impl DeviceRequest {
    /// The names of the devices, such as `nvidia.com/gpu=0`. Only the node knows if it has them.
    ///
    /// # Errors
    /// 400 for a malformed request, and 501 for one that CDI cannot express.
    pub fn cdi_names(&self) -> DockerResult<Vec<String>> {
        if let Some(option) = self.options.keys().next() {
            return Err(DockerError::unsupported(format!(
                "the option {option} of a device request is not supported: devices get what their \
                 CDI spec says"
            )));
        }

        let prefix = self.kind()?.map(|kind| format!("{kind}=")).unwrap_or_default();
        let names = match (self.count, self.device_ids.as_slice()) {
            (0, ids) if ids.len() <= DEVICES_MAX as usize => Ok(ids.to_vec()),
            (_, []) if prefix.is_empty() => Err("the driver cdi needs DeviceIDs, not a Count"),
            (..0, []) => Ok(vec!["all".to_owned()]),
            (count @ 1..=DEVICES_MAX, []) => Ok((0..count).map(|it| it.to_string()).collect()),
            (0, _) | (_, []) => Err("a device request can have 256 devices"),
            _ => Err("cannot set both Count and DeviceIDs on device request"),
        };

        let full = |name: String| match format!("{prefix}{name}") {
            full if DeviceMapping::is_cdi_name(&full) => Ok(full),
            full => Err(DockerError::bad_request(format!(
                "{full:?} is not the name of a CDI device, such as nvidia.com/gpu=0"
            ))),
        };
        names.map_err(DockerError::bad_request)?.into_iter().map(full).collect()
    }

    /// The kind of the devices; `None` if their names include it.
    fn kind(&self) -> DockerResult<Option<&'static str>> {
        let is_of_gpu = |all: &Vec<String>| {
            !all.is_empty() && all.iter().all(|one| GPU_CAPABILITIES.contains(&one.as_str()))
        };
        let wants_gpu = self.capabilities.iter().any(is_of_gpu);
        let is_unspecific = self.capabilities.iter().all(Vec::is_empty);

        match self.driver.as_str() {
            "cdi" => Ok(None),
            "" if wants_gpu => Ok(Some(DeviceMapping::ANY_GPU)),
            "nvidia" if wants_gpu || is_unspecific => Ok(Some("nvidia.com/gpu")),
            "amd" if wants_gpu || is_unspecific => Ok(Some("amd.com/gpu")),
            driver => Err(DockerError::unsupported(format!(
                "could not select device driver {driver:?} with capabilities: {:?}; ask for the \
                 capability gpu, or name a CDI device",
                self.capabilities
            ))),
        }
    }
}

/// An item of `GenericResources`. Named ones are refused beforehand.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct GenericResource {
    pub discrete_resource_spec: DiscreteResource,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct DiscreteResource {
    pub kind: String,
    pub value: i64,
}

impl GenericResource {
    /// The extended resources among those of a node or a container.
    #[must_use]
    pub fn all_in(quantities: Option<&BTreeMap<String, Quantity>>) -> Vec<Self> {
        let read = |(kind, amount): (&String, &Quantity)| {
            let value = quantity::bytes(&amount.0).ok().filter(|_| is_extended_resource(kind))?;
            let discrete_resource_spec = DiscreteResource { kind: kind.clone(), value };
            (value > 0).then_some(Self { discrete_resource_spec })
        };
        quantities.into_iter().flatten().filter_map(read).collect()
    }

    /// Whether a node can have a resource of this kind.
    #[must_use]
    pub fn is_kind(kind: &str) -> bool {
        is_extended_resource(kind)
    }

    /// Its name and its quantity.
    pub(super) fn as_extended(&self) -> DockerResult<(String, String)> {
        let DiscreteResource { kind, value } = &self.discrete_resource_spec;
        if !Self::is_kind(kind) {
            return Err(DockerError::unsupported(format!(
                "GenericResources {kind:?} is not supported: name the resource of a device plugin, \
                 such as nvidia.com/gpu"
            )));
        }
        if *value < 1 {
            return Err(DockerError::bad_request(format!("the amount of {kind} must be positive")));
        }
        Ok((kind.clone(), value.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn requests_become_names_of_cdi_or_are_refused() {
        let gpu = json!([["gpu"]]);
        for (request, expected) in [
            (json!({"Count": -1, "Capabilities": gpu}), Ok("gpu=all")),
            (json!({"Count": 2, "Capabilities": [["tpu"], ["video", "gpu"]]}), Ok("gpu=0 gpu=1")),
            (json!({"Count": 0, "Capabilities": gpu}), Ok("")),
            (json!({"Driver": "nvidia", "DeviceIDs": ["GPU-3a"]}), Ok("nvidia.com/gpu=GPU-3a")),
            (json!({"Driver": "cdi", "DeviceIDs": ["a.io/b=0:1"]}), Ok("a.io/b=0:1")),
            (json!({"Driver": "cdi", "DeviceIDs": ["/dev/sda"]}), Err("is not the name")),
            (json!({"Driver": "cdi", "Count": 1}), Err("needs DeviceIDs")),
            (json!({"Driver": "amd", "Count": 1, "DeviceIDs": ["0"]}), Err("cannot set both")),
            (json!({"Driver": "amd", "Count": i64::MAX}), Err("can have 256")),
            (json!({"Driver": "amd", "Options": {"fast": "1"}}), Err("the option fast")),
            (json!({"Count": 1, "Capabilities": [["tpu"]]}), Err("could not select")),
            (json!({"Count": 1}), Err("could not select")),
        ] {
            let names = DeviceRequest::deserialize(&request).unwrap().cdi_names();
            match (names, expected) {
                (Ok(names), Ok(expected)) => assert_eq!(names.join(" "), expected),
                (Err(error), Err(part)) => assert!(error.message.contains(part), "{request}"),
                (names, _) => panic!("{request}: {names:?}"),
            }
        }
    }
}
