//! What a Traefik router has beyond an Ingress: a priority, and conditions on the request. The
//! leader writes them into an annotation of each Ingress that it generates for a router.

use pontoon_model::traefik::ANNOTATION_ROUTER;
use serde::{Deserialize, Serialize};

use super::annotations::Annotations;
use crate::table::Condition;

/// The most conditions of a router.
pub const CONDITIONS_MAX: usize = 16;
/// The longest value of the annotation.
const BYTES_MAX: usize = 16 << 10;

/// The value of [`ANNOTATION_ROUTER`], as JSON.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RouterMatch {
    /// Among the routes of a host, the highest priority wins.
    pub priority: i64,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
}

impl RouterMatch {
    /// Reads the annotation. An invalid value closes the routes.
    pub(super) fn read(annotations: &mut Annotations<'_>) -> Option<Self> {
        let text = super::own::value(annotations.ingress, ANNOTATION_ROUTER)?;
        let parsed = (text.len() <= BYTES_MAX).then(|| serde_json::from_str::<Self>(text).ok());
        let router = parsed.flatten().filter(|router| router.conditions.len() <= CONDITIONS_MAX);
        if router.is_none() {
            annotations.close(format!("{ANNOTATION_ROUTER} is invalid; remove it"));
        }
        router
    }
}

/// The priority of an Ingress path that has none. Traefik uses the length of the equivalent rule.
#[must_use]
pub fn default_priority(host: &str, path: &str) -> i64 {
    let of_host = if host.is_empty() { 0 } else { "Host(``) && ".len() + host.len() };
    i64::try_from(of_host + "PathPrefix(``)".len() + path.len()).unwrap_or(i64::MAX)
}
