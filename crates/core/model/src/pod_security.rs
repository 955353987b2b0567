//! Kubernetes' Pod Security Standards: which level the labels of a namespace ask for, and what a
//! pod violates of it. The messages are those of Kubernetes.

mod baseline;
mod docker;
mod pod;
mod privileges;
mod restricted;

use std::collections::BTreeMap;
use std::fmt;

use serde_json::Value;

use crate::names::ANNOTATION_CONTAINER;
use crate::status::StatusCause;
use crate::validate::{ErrorList, FieldPath};
use crate::version::KUBERNETES_MINOR;

pub use pod::CheckedPod;
pub use privileges::{beyond_baseline, with_access};

/// The prefix of the labels of namespaces.
const PREFIX: &str = "pod-security.kubernetes.io/";
/// The annotation of an audit event with the standard that a pod had to meet.
pub const AUDIT_ENFORCED: &str = "pod-security.kubernetes.io/enforce-policy";
/// The annotation of an audit event with the violations of the standard of the mode `audit`.
pub const AUDIT_VIOLATIONS: &str = "pod-security.kubernetes.io/audit-violations";

/// How much is forbidden.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Level {
    #[default]
    Privileged,
    Baseline,
    Restricted,
}

const LEVELS: [(&str, Level); 3] = [
    ("privileged", Level::Privileged),
    ("baseline", Level::Baseline),
    ("restricted", Level::Restricted),
];

/// A level as a version of Kubernetes defines it: `baseline:v1.30`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Standard {
    level: Level,
    /// `None` is `latest`.
    minor: Option<u64>,
}

/// A rule that a pod breaks.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Violation {
    reason: &'static str,
    detail: String,
}

impl Standard {
    /// `PodSecurity "baseline:latest": privileged (container "a" must not …)`; `None` if the pod
    /// meets the standard.
    #[must_use]
    pub fn violated_by(self, pod: &CheckedPod<'_>) -> Option<String> {
        let describe = |found: &Violation| format!("{} ({})", found.reason, found.detail);
        let all: Vec<String> = self.violations(pod).iter().map(describe).collect();
        (!all.is_empty()).then(|| format!("PodSecurity \"{self}\": {}", all.join(", ")))
    }

    fn violations(self, pod: &CheckedPod<'_>) -> Vec<Violation> {
        let minor = self.minor.unwrap_or(KUBERNETES_MINOR).min(KUBERNETES_MINOR);
        let is_restricted = match self.level {
            Level::Privileged => return Vec::new(),
            level => level == Level::Restricted,
        };
        let mut found = baseline::check(pod, minor, is_restricted);
        if is_restricted {
            found.extend(restricted::check(pod, minor));
        }
        found.extend(docker::check(pod, is_restricted));
        found
    }

    /// Whether it may forbid pods that `old` allowed.
    #[must_use]
    pub fn may_be_stricter_than(self, old: Self) -> bool {
        self.level != Level::Privileged && (self.level > old.level || self.minor != old.minor)
    }

    /// The warnings for whoever enforces the standard in a namespace with these pods, which come in
    /// the order of their names.
    pub fn warnings_about(self, namespace: &str, pods: impl Iterator<Item = Value>) -> Vec<String> {
        // The first pod with these reasons, and the number of the others.
        let mut by_reasons: BTreeMap<String, (String, usize)> = BTreeMap::new();
        for pod in pods {
            let violations = self.violations(&CheckedPod::new(&pod, namespace));
            let reasons: Vec<&str> = violations.iter().map(|found| found.reason).collect();
            if !reasons.is_empty() {
                let name = pod["metadata"]["name"].as_str().unwrap_or_default().to_owned();
                let entry = by_reasons.entry(reasons.join(", "));
                entry.and_modify(|(_, others)| *others += 1).or_insert((name, 0));
            }
        }
        let describe = |(reasons, (name, others))| match others {
            0 => format!("{name}: {reasons}"),
            1 => format!("{name} (and 1 other pod): {reasons}"),
            _ => format!("{name} (and {others} other pods): {reasons}"),
        };
        let mut warnings: Vec<String> = by_reasons.into_iter().map(describe).collect();
        warnings.sort();
        if !warnings.is_empty() {
            let what = format!("violate the new PodSecurity enforce level \"{self}\"");
            warnings.insert(0, format!("existing pods in namespace \"{namespace}\" {what}"));
        }
        warnings
    }
}

impl fmt::Display for Standard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let level = LEVELS.iter().find(|(_, level)| *level == self.level).map_or("", |l| l.0);
        match self.minor {
            None => write!(f, "{level}:latest"),
            Some(minor) => write!(f, "{level}:v1.{minor}"),
        }
    }
}

/// What the labels of a namespace ask for.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Policy {
    /// Pods that violate it are refused.
    pub enforce: Standard,
    /// Violations are noted in the audit log.
    pub audit: Standard,
    /// The client is warned of violations.
    pub warn: Standard,
    /// The labels with invalid values.
    pub invalid_labels: Vec<StatusCause>,
}

impl Policy {
    /// Reads the labels of a namespace. An invalid level of `enforce` counts as `restricted`, and
    /// of the other modes as `privileged`.
    #[must_use]
    pub fn of(labels: &BTreeMap<String, String>) -> Self {
        if !labels.keys().any(|key| key.starts_with(PREFIX)) {
            return Self::default();
        }
        let mut errors = ErrorList::default();
        let mut read = |mode: &str, if_invalid: Level| {
            let at = FieldPath::root("metadata.labels");
            let mut standard = Standard::default();
            if let Some((key, value)) = labels.get_key_value(&format!("{PREFIX}{mode}")) {
                standard.level = parse_level(value).unwrap_or_else(|| {
                    let why = "must be one of privileged, baseline, restricted";
                    errors.invalid(&at.key(key), value, why);
                    if_invalid
                });
            }
            if let Some((key, value)) = labels.get_key_value(&format!("{PREFIX}{mode}-version")) {
                standard.minor = parse_minor(value);
                if standard.minor.is_none() && value != "latest" {
                    errors.invalid(&at.key(key), value, r#"must be "latest" or "v1.x""#);
                }
            }
            standard
        };
        let enforce = read("enforce", Level::Restricted);
        let audit = read("audit", Level::Privileged);
        let mut warn = read("warn", Level::Privileged);
        // Whoever writes a workload is told that its pods will be refused.
        let label = |name: &str| labels.get(&format!("{PREFIX}{name}"));
        if label("warn").is_none() && label("enforce").is_some_and(|l| parse_level(l).is_some()) {
            warn.level = enforce.level;
            if label("warn-version").is_none() {
                warn.minor = enforce.minor;
            }
        }
        Self { enforce, audit, warn, invalid_labels: errors.into_causes() }
    }

    /// Whether there is nothing to check.
    #[must_use]
    pub fn allows_everything(&self) -> bool {
        [self.enforce, self.audit, self.warn].iter().all(|mode| mode.level == Level::Privileged)
    }
}

fn parse_level(text: &str) -> Option<Level> {
    LEVELS.iter().find(|(name, _)| *name == text).map(|(_, level)| *level)
}

/// The 30 of `v1.30`.
fn parse_minor(version: &str) -> Option<u64> {
    let digits = version.strip_prefix("v1.")?;
    digits.parse().ok().filter(|minor: &u64| minor.to_string() == digits)
}

/// Whether an update makes a pod run something else, so that it is checked again. Other updates are
/// allowed: a pod that is older than the level must remain manageable.
#[must_use]
pub fn is_significant_update(new: &Value, old: &Value) -> bool {
    let images = |pod: &Value| -> Vec<Value> {
        pod::containers(&pod["spec"]).map(|container| container["image"].clone()).collect()
    };
    let settings = |pod: &Value| pod["metadata"]["annotations"][ANNOTATION_CONTAINER].clone();
    images(new) != images(old) || settings(new) != settings(old)
}
