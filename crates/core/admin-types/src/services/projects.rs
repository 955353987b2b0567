//! The lists of templates and stack problems.

use std::collections::BTreeMap;

use pontoon_model::stack_catalog::CatalogEntry;
use serde::{Deserialize, Serialize};

/// Problem descriptions, by namespace and stack.
pub type StackProblems = BTreeMap<String, BTreeMap<String, Vec<String>>>;

/// Generic because the client doesn't link the Compose crate, which defines templates.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TemplateList<T> {
    pub templates: Vec<T>,
    /// False if the user may only see the built-in templates.
    pub is_complete: Option<bool>,
    /// The apps of catalogs. They are listed separately because older clients can't deploy them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub catalog: Vec<CatalogEntry>,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::services::assert_round_trip;

    #[test]
    fn released_fields_keep_their_names() {
        assert_round_trip::<TemplateList<String>>(json!({"templates": [], "isComplete": true}));
    }
}
