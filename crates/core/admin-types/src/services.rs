//! Images, sites, users, alerts and history.

pub mod alerts;
pub mod dashboard;
pub mod history;
pub mod images;
pub mod ingress;
pub mod policies;
pub mod progress;
pub mod projects;
pub mod registries;
pub mod traffic;
pub mod users;

/// Checks that a type reads and writes exactly this JSON.
#[cfg(test)]
#[track_caller]
fn assert_round_trip<T: serde::Serialize + serde::de::DeserializeOwned>(json: serde_json::Value) {
    assert_eq!(serde_json::to_value(T::deserialize(&json).unwrap()).unwrap(), json);
}
