//! The settings of a cluster that administrators can change while it runs. Each is an annotation of
//! the namespace `kube-system`, so that all managers have the same value.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Span, SpanRelativeTo};

/// The prefix of the annotations.
pub const ANNOTATION_PREFIX: &str = "settings.pontoon.io/";

const HOUR: i64 = 3_600;
const DAY: i64 = 24 * HOUR;

/// How long stateless pods stay on a lost node before others are started.
pub const FAILOVER_DELAY: Setting = Setting {
    name: "failover-delay",
    help: "wait before stateless pods of a lost node are replaced",
    unit: Unit::Seconds,
    default: "0s",
    range: (0, DAY),
};
/// How long a node that does not respond keeps the pods whose work would be lost.
pub const FAILOVER_GRACE_PERIOD: Setting = Setting {
    name: "failover-grace-period",
    help: "wait before other pods of a lost node are deleted",
    unit: Unit::Seconds,
    default: "5m",
    range: (0, 30 * DAY),
};
/// The time between two snapshots of the store on each manager; 0 for none.
pub const SNAPSHOT_INTERVAL: Setting = Setting {
    name: "snapshot-interval",
    help: "time between automatic snapshots; 0 disables them",
    unit: Unit::Seconds,
    default: "12h",
    range: (0, 365 * DAY),
};
/// How many of these snapshots each manager keeps.
pub const SNAPSHOT_RETENTION: Setting = Setting {
    name: "snapshot-retention",
    help: "automatic snapshots that each manager keeps",
    unit: Unit::Count,
    default: "5",
    range: (1, 1_000),
};

/// All settings.
pub const ALL: [Setting; 4] =
    [FAILOVER_DELAY, FAILOVER_GRACE_PERIOD, SNAPSHOT_INTERVAL, SNAPSHOT_RETENTION];

/// A setting of the cluster.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    pub name: &'static str,
    pub help: &'static str,
    /// The default, as a user would write it.
    pub default: &'static str,
    unit: Unit,
    /// The least and the greatest value.
    range: (i64, i64),
}

#[derive(Clone, Copy, Debug)]
enum Unit {
    Seconds,
    Count,
}

impl Setting {
    /// The setting with this name.
    ///
    /// # Errors
    /// When there is none, with the names of all.
    pub fn named(name: &str) -> Result<Self, String> {
        ALL.into_iter().find(|setting| setting.name == name).ok_or_else(|| {
            let names = ALL.map(|setting| setting.name).join(", ");
            format!("unknown setting {name:?}; valid settings are {names}")
        })
    }

    /// The name of the annotation.
    #[must_use]
    pub fn annotation(&self) -> String {
        format!("{ANNOTATION_PREFIX}{}", self.name)
    }

    /// The value in these annotations of `kube-system`, or the default. Times are in seconds.
    #[must_use]
    pub fn value(&self, annotations: Option<&BTreeMap<String, String>>) -> i64 {
        let text = annotations.and_then(|all| all.get(&self.annotation()));
        let value = text.and_then(|text| self.parse(text).ok());
        value.unwrap_or_else(|| self.parse(self.default).expect("the default is valid"))
    }

    /// Parses a value. Times are in seconds.
    ///
    /// # Errors
    /// When it is malformed or out of range, with what is allowed.
    pub fn parse(&self, text: &str) -> Result<i64, String> {
        let (least, most) = self.range;
        let value = match self.unit {
            Unit::Seconds => seconds(text),
            Unit::Count => text.parse().ok(),
        };
        value.filter(|value| (least..=most).contains(value)).ok_or_else(|| match self.unit {
            Unit::Seconds => {
                format!("must be a time in whole seconds up to {}d, such as 90s or 5m", most / DAY)
            }
            Unit::Count => format!("must be a number from {least} to {most}"),
        })
    }
}

/// Parses a time with units, such as `90s` or `1h30m`; `0` needs none.
fn seconds(text: &str) -> Option<i64> {
    if text == "0" {
        return Some(0);
    }
    let span: Span = text.parse().ok()?;
    let time: SignedDuration = span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?;
    (time.subsec_nanos() == 0).then(|| time.as_secs())
}

/// What is wrong with the annotation of a setting; `None` for other annotations.
pub(crate) fn fault(annotation: &str, value: &str) -> Option<String> {
    let name = annotation.strip_prefix(ANNOTATION_PREFIX)?;
    Setting::named(name).and_then(|setting| setting.parse(value)).err()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_parsed_and_checked() {
        assert_eq!(ALL.map(|setting| setting.value(None)), [0, 300, 43_200, 5]);
        for (text, seconds) in [("0", 0), ("90s", 90), ("1h30m", 5_400), ("2d", 172_800)] {
            assert_eq!(FAILOVER_GRACE_PERIOD.parse(text), Ok(seconds));
        }
        for text in ["", "5", "-1s", "500ms", "31d", "1 month", "soon"] {
            assert!(fault("settings.pontoon.io/failover-grace-period", text).is_some(), "{text}");
        }
        assert!(fault("settings.pontoon.io/snapshot-retention", "0").is_some());
        assert!(fault("settings.pontoon.io/failover", "1s").unwrap().contains("failover-delay"));
        assert_eq!(fault("example.com/failover", "soon"), None);
    }
}
