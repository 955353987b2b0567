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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::{DeploymentStatus, StackVersion};

    #[test]
    fn the_previous_release_finds_its_flags() {
        let new = json!({"semantics": "compose", "extendsEnvFile": true});
        assert_eq!(json!(StackVersion::default()), new);
        assert_eq!(json!(DeploymentStatus::default())["hidesVariables"], true);

        let old: StackVersion = serde_json::from_value(json!({})).unwrap();
        assert_eq!(json!(old), json!({"extendsEnvFile": true}));
        assert_eq!(old, StackVersion::default());
    }
}
