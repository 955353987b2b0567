//! A namespace's registry credentials, at `/logins/NAMESPACE[/REGISTRY]`.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The body of a `PUT`.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NewLogin {
    pub username: String,
    pub password: String,
    /// Whether `pontoon deploy` copied the credentials from the client.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_automatic: bool,
    /// Whether they are expected to expire soon, like the token of a CI job or a credential helper.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_temporary: bool,
}

/// The response to a `PUT`.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StoredLogin {
    pub registry: String,
    /// False if the existing credentials were kept.
    pub is_stored: bool,
    pub warning: Option<String>,
}

/// The response to a `DELETE`.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RemovedLogin {
    pub registry: String,
}

/// The response to a `GET`.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LoginList {
    pub logins: Vec<ListedLogin>,
}

/// Registry credentials without the password.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ListedLogin {
    pub registry: String,
    pub username: String,
    pub stored_by: String,
    pub stored_at: Option<Timestamp>,
    pub is_automatic: bool,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::services::assert_round_trip;

    #[test]
    fn released_fields_keep_their_names() {
        assert_round_trip::<NewLogin>(json!({"username": "a", "password": "b"}));
        assert_round_trip::<StoredLogin>(json!({
            "registry": "a", "isStored": true, "warning": null,
        }));
        assert_round_trip::<LoginList>(json!({
            "logins": [{
                "registry": "a", "username": "b", "storedBy": "eve", "storedAt": null,
                "isAutomatic": false,
            }],
        }));
    }
}
