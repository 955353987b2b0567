//! Long operations, which stream their progress as JSON lines.

use serde::{Deserialize, Serialize};

/// The fields that all operations share. On success, the last line also has the result.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ProgressLine {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::services::assert_round_trip;

    #[test]
    fn released_fields_keep_their_names() {
        assert_round_trip::<ProgressLine>(json!({"progress": "a", "error": "b"}));
    }
}
