//! The fields that managers and clients of 0.6.0 need to read a stack correctly.

use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The first protocol version in which no manager deploys stacks with Swarm semantics.
pub const COMPOSE_ONLY_PROTOCOL: u32 = 11;

/// Whether a stored version still waits for the migration to Compose semantics.
///
/// All values are equal. The migration converts a stack and its deployments one by one, and a
/// difference between them would start a deployment.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub enum VersionFormat {
    #[default]
    #[serde(rename = "compose")]
    Current,
    #[serde(rename = "swarm")]
    Swarm,
}

impl VersionFormat {
    pub(super) fn of_missing_field() -> Self {
        Self::Swarm
    }

    #[must_use]
    pub fn is_swarm(&self) -> bool {
        matches!(self, Self::Swarm)
    }
}

impl PartialEq for VersionFormat {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

/// A flag that is written as `true`, and never read. Without it, 0.6.0 would use an older behavior.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AlwaysTrue;

impl Serialize for AlwaysTrue {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bool(true)
    }
}

impl<'de> Deserialize<'de> for AlwaysTrue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        IgnoredAny::deserialize(deserializer).map(|_| Self)
    }
}

/// Stores a resize as a scale, with its details in a second field. 0.6.0 can't read a stack whose
/// adjustment is of an unknown kind, but it keeps unknown fields.
pub(super) mod adjustment {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use crate::{Adjustment, Resize};

    #[derive(Default, Serialize, Deserialize)]
    #[serde(default)]
    struct Stored {
        #[serde(skip_serializing_if = "Option::is_none")]
        adjustment: Option<Adjustment>,
        #[serde(skip_serializing_if = "Option::is_none")]
        resize: Option<Resize>,
    }

    pub(crate) fn serialize<S: Serializer>(
        adjustment: &Option<Adjustment>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        let stored = match adjustment.clone() {
            Some(Adjustment::Resize(resize)) => Stored {
                adjustment: Some(Adjustment::Scale(resize.counts.clone())),
                resize: Some(resize),
            },
            adjustment => Stored { adjustment, resize: None },
        };
        stored.serialize(serializer)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Option<Adjustment>, D::Error> {
        let Stored { adjustment, resize } = Stored::deserialize(deserializer)?;
        Ok(resize.map(Adjustment::Resize).or(adjustment))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::{Adjustment, DeploymentStatus, LimitOptions, Resize, StackControls, StackVersion};

    #[test]
    fn the_previous_release_finds_its_flags() {
        let new = json!({"semantics": "compose", "extendsEnvFile": true});
        assert_eq!(json!(StackVersion::default()), new);
        assert_eq!(json!(DeploymentStatus::default())["hidesVariables"], true);

        let old: StackVersion = serde_json::from_value(json!({})).unwrap();
        assert_eq!(json!(old), json!({"extendsEnvFile": true}));
        assert_eq!(old, StackVersion::default());
    }

    #[test]
    fn the_previous_release_reads_a_resize_as_a_scale() {
        let resize = Adjustment::Resize(Resize {
            services: ["web".to_owned()].into(),
            limits: LimitOptions { memory: Some("1g".to_owned()), cpus: None },
            counts: [("web".to_owned(), 2)].into(),
        });
        assert_eq!(resize.to_string(), "scale web=2 --memory 1g");

        for (adjustment, stored) in [
            (Some(resize), json!({"scale": {"web": 2}})),
            (Some(Adjustment::Maintenance(true)), json!({"maintenance": true})),
            (None, json!(null)),
        ] {
            let controls = StackControls { adjustment, ..StackControls::default() };
            assert_eq!(json!(controls)["adjustment"], stored);
            let text = json!(controls).to_string();
            assert_eq!(serde_json::from_str::<StackControls>(&text).unwrap(), controls);
        }
        assert_eq!(json!(StackControls::default()), json!({}));
    }
}
