//! How often a node was lost lately. Rebalancing waits longer after each outage, so that a flapping
//! node does not get the pods of healthy ones.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Node;
use pontoon_backoff::Schedule;
use pontoon_cache::time;
use pontoon_model::docker::annotation;
use pontoon_model::names::ANNOTATION_OUTAGES;
use serde::{Deserialize, Serialize};

/// How long a node must be ready after its first outage, or after it has joined.
pub(crate) const SETTLING_TIME: SignedDuration = SignedDuration::from_secs(60);
/// That time doubles with each further outage, up to this.
const SETTLING_TIME_MAX: SignedDuration = SignedDuration::from_hours(1);
/// Outages are forgotten after this long without another.
const MEMORY: SignedDuration = SignedDuration::from_hours(6);

/// The value of [`ANNOTATION_OUTAGES`].
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Outages {
    pub count: u32,
    /// When the node was lost last; `None` if only its daemon has been down.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last: Option<Timestamp>,
    /// When the node last returned within its grace period, which `Ready` does not show.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended: Option<Timestamp>,
}

impl Outages {
    pub(crate) fn of(node: &Node) -> Self {
        annotation(node.metadata.annotations.as_ref(), ANNOTATION_OUTAGES).unwrap_or_default()
    }

    /// The outages of a node that is lost now.
    pub(crate) fn with_another(node: &Node, now: Timestamp) -> Self {
        Self { count: recent(node, now).saturating_add(1), last: Some(now), ended: None }
    }
}

fn recent(node: &Node, now: Timestamp) -> u32 {
    let outages = Outages::of(node);
    outages.last.filter(|last| time::age(*last, now) < MEMORY).map_or(0, |_| outages.count)
}

/// How long the node must have been ready before pods may move to it.
pub(crate) fn settling_time(node: &Node, now: Timestamp) -> SignedDuration {
    let schedule = Schedule::new(SETTLING_TIME.unsigned_abs(), SETTLING_TIME_MAX.unsigned_abs());
    let time = schedule.delay(recent(node, now).saturating_sub(1));
    SignedDuration::try_from(time).unwrap_or(SETTLING_TIME_MAX)
}
