//! A node's images.

use serde::{Deserialize, Serialize};

/// The response to `GET /images`.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ImageList {
    pub images: Vec<ListedImage>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ListedImage {
    pub reference: String,
    pub digest: String,
    /// In bytes.
    pub size: u64,
    /// Comes from the image's configuration, so it may not be a valid time.
    pub created: Option<String>,
    pub platform: String,
}

/// The response to loading, importing or tagging images.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AddedImages {
    pub references: Vec<String>,
    /// Absent after a load, which can add several images.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
    pub warning: Option<String>,
}

/// The response to `DELETE /images`.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RemovedImage {
    pub reference: String,
    pub blobs: usize,
    pub layers: usize,
    pub bytes: u64,
}

/// The response to `GET /images/removal`: what removing an image would do.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ImageRemoval {
    /// Whether the image was loaded or built, so that no registry can bring it back.
    pub is_loaded: bool,
}

/// Registry credentials. They are in the body, because paths are logged. Without credentials, the
/// body is `null`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PullRequest {
    pub username: String,
    pub password: String,
}

/// The last line of a successful pull.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PulledImage {
    pub digest: Option<String>,
    pub progress: String,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::services::assert_round_trip;

    #[test]
    fn released_fields_keep_their_names() {
        assert_round_trip::<ImageList>(json!({
            "images": [
                {"reference": "a", "digest": "b", "size": 1, "created": null, "platform": "c"},
            ],
        }));
        assert_round_trip::<AddedImages>(json!({"references": ["a"], "warning": null}));
        assert_round_trip::<RemovedImage>(json!({
            "reference": "a", "blobs": 1, "layers": 2, "bytes": 3,
        }));
        assert_round_trip::<PullRequest>(json!({"username": "a", "password": "b"}));
        assert_round_trip::<PulledImage>(json!({"digest": "a", "progress": "done"}));
    }
}
