//! What slows an autoscaler down: stabilization windows, policies and bounds.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::autoscaling::v2::{
    HPAScalingPolicy, HPAScalingRules, HorizontalPodAutoscalerSpec,
};
use pontoon_cache::time;
use pontoon_model::quantity;

/// 100 % in the unit of tolerances.
pub(super) const ONE: i128 = 1_000_000_000;
const DEFAULT_TOLERANCE: i128 = ONE / 10;
const DEFAULT_DOWN_WINDOW_SECONDS: i32 = 300;
const DEFAULT_PERIOD_SECONDS: i32 = 15;
/// The longest period that a policy can have.
const PERIOD_MAX: SignedDuration = SignedDuration::from_mins(30);
/// The most recommendations that are kept: those of the longest window, at one a second.
const RECOMMENDATIONS_MAX: usize = 3600;

/// The reason and the message of the condition `ScalingLimited`.
type Limit = (&'static str, &'static str);

/// The rules for one direction, with their defaults.
pub(super) struct ScalingRules {
    window: SignedDuration,
    /// In billionths.
    pub tolerance: i128,
    select: String,
    policies: Vec<HPAScalingPolicy>,
}

pub(super) struct Behavior {
    pub up: ScalingRules,
    pub down: ScalingRules,
    min: i32,
    max: i32,
}

impl ScalingRules {
    fn new(rules: Option<&HPAScalingRules>, window_seconds: i32, policies: &[(&str, i32)]) -> Self {
        let rules = rules.cloned().unwrap_or_default();
        let policy = |(kind, value): &(&str, i32)| HPAScalingPolicy {
            period_seconds: DEFAULT_PERIOD_SECONDS,
            type_: (*kind).to_owned(),
            value: *value,
        };
        let tolerance = rules.tolerance.and_then(|text| quantity::nanos(&text.0).ok());
        Self {
            window: seconds(rules.stabilization_window_seconds.unwrap_or(window_seconds)),
            tolerance: tolerance.unwrap_or(DEFAULT_TOLERANCE),
            select: rules.select_policy.unwrap_or_default(),
            policies: rules.policies.unwrap_or_else(|| policies.iter().map(policy).collect()),
        }
    }
}

impl Behavior {
    pub(super) fn of(spec: &HorizontalPodAutoscalerSpec) -> Self {
        let up = spec.behavior.as_ref().and_then(|behavior| behavior.scale_up.as_ref());
        let down = spec.behavior.as_ref().and_then(|behavior| behavior.scale_down.as_ref());
        Self {
            up: ScalingRules::new(up, 0, &[("Pods", 4), ("Percent", 100)]),
            down: ScalingRules::new(down, DEFAULT_DOWN_WINDOW_SECONDS, &[("Percent", 100)]),
            min: spec.min_replicas.unwrap_or(1),
            max: spec.max_replicas,
        }
    }
}

fn seconds(seconds: i32) -> SignedDuration {
    SignedDuration::from_secs(seconds.into())
}

/// What a leader remembers of an autoscaler. It is not stored.
#[derive(Clone, Debug, Default)]
pub struct ScalingHistory {
    recommendations: Vec<(Timestamp, i32)>,
    /// The replicas that were added, or below 0 removed.
    changes: Vec<(Timestamp, i32)>,
    /// The last change before this history began. Its size is not known.
    earlier_change: Option<Timestamp>,
    /// The target's size after the last round; `None` before the first one.
    size: Option<i32>,
}

impl ScalingHistory {
    /// Notes the target's size. One that this history does not explain counts as a recommendation:
    /// a former leader, or a user, had a reason for it.
    pub(super) fn observe(&mut self, now: Timestamp, size: i32, scaled: Option<Timestamp>) {
        if self.size.is_none() {
            self.earlier_change = scaled;
        }
        if self.size.replace(size) != Some(size) {
            self.recommend(now, size);
        }
    }

    pub(super) fn record_change(&mut self, now: Timestamp, added: i32) {
        self.changes.retain(|(at, _)| time::age(*at, now) < PERIOD_MAX);
        self.changes.push((now, added));
        self.size = self.size.map(|size| size.saturating_add(added));
    }

    fn recommend(&mut self, now: Timestamp, replicas: i32) {
        if self.recommendations.len() >= RECOMMENDATIONS_MAX {
            self.recommendations.remove(0);
        }
        self.recommendations.push((now, replicas));
    }

    /// Records a recommendation. Returns the size nearest to the current one that is neither below
    /// all recommendations in the window for scaling up, nor above all in that for scaling down.
    pub(super) fn stabilize(
        &mut self,
        now: Timestamp,
        behavior: &Behavior,
        current: i32,
        recommended: i32,
    ) -> i32 {
        let longest = behavior.up.window.max(behavior.down.window);
        self.recommendations.retain(|(at, _)| time::age(*at, now) < longest);
        let within = |window: SignedDuration| {
            let all = self.recommendations.iter();
            all.filter(move |(at, _)| time::age(*at, now) < window).map(|(_, size)| *size)
        };
        let least = within(behavior.up.window).fold(recommended, i32::min);
        let most = within(behavior.down.window).fold(recommended, i32::max);
        self.recommend(now, recommended);
        current.clamp(least, most)
    }

    /// The size that the policies and bounds allow, and which of them has prevented `wanted`.
    pub(super) fn limit(
        &self,
        now: Timestamp,
        behavior: &Behavior,
        current: i32,
        wanted: i32,
    ) -> (i32, Option<Limit>) {
        let most = current.saturating_add(self.allowance(now, &behavior.up, current, 1));
        let least = current.saturating_sub(self.allowance(now, &behavior.down, current, -1));
        if wanted > behavior.max && behavior.max <= most {
            (behavior.max, Some(("TooManyReplicas", "more replicas are wanted than maxReplicas")))
        } else if wanted > most {
            (most, Some(("ScaleUpLimit", "more replicas are wanted than the policies allow now")))
        } else if wanted < behavior.min && behavior.min >= least {
            (behavior.min, Some(("TooFewReplicas", "fewer replicas are wanted than minReplicas")))
        } else if wanted < least {
            let message = "fewer replicas are wanted than the policies allow now";
            (least, Some(("ScaleDownLimit", message)))
        } else {
            (wanted, None)
        }
    }

    /// How many replicas the policies allow to add, or with the `sign` -1 to remove.
    fn allowance(&self, now: Timestamp, rules: &ScalingRules, current: i32, sign: i64) -> i32 {
        let allowances = rules.policies.iter().map(|policy| {
            let is_recent = |at: Timestamp| time::age(at, now) < seconds(policy.period_seconds);
            // Of the two mistakes, too many pods hurt less.
            if sign < 0 && self.earlier_change.is_some_and(is_recent) {
                return 0;
            }
            let recent = self.changes.iter().filter(|(at, _)| is_recent(*at));
            let added: i64 = recent.map(|(_, added)| i64::from(*added)).sum();
            let at_start = (i64::from(current) - added).max(1);
            let step = match policy.type_.as_str() {
                "Percent" => at_start.saturating_mul(policy.value.into()).saturating_add(99) / 100,
                _ => policy.value.into(),
            };
            i32::try_from((step - sign * added).max(0)).unwrap_or(i32::MAX)
        });
        let allowance = match rules.select.as_str() {
            "Disabled" => None,
            "Min" => allowances.min(),
            _ => allowances.max(),
        };
        allowance.unwrap_or(0)
    }
}
