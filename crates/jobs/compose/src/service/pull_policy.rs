//! Reads `pull_policy`, which says when a deploy looks for a newer image.

use serde::{Deserialize, Serialize};

use crate::fields::{ComposeField, FieldReader};
use crate::units;

const DAY_SECONDS: u64 = 24 * 3_600;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum PullPolicy {
    /// Each deploy resolves the tag.
    #[default]
    Always,
    /// A deploy resolves the tag if the last lookup is at least this many seconds old.
    After(u64),
    /// Only a tag that the stack doesn't run yet is resolved.
    Missing,
    /// The cluster must already have the image.
    Never,
}

/// An unknown value only gets a notice, because stacks with one were deployed before.
pub(super) fn read(fields: &mut FieldReader<'_>, notices: &mut Vec<String>) -> PullPolicy {
    let refresh_after = fields.take_filled("pull_refresh_after");
    let Some(field) = fields.take_filled("pull_policy") else {
        notices.extend(refresh_after.as_ref().map(needs_refresh));
        return PullPolicy::Always;
    };
    let text = field.text().unwrap_or_default();
    if text != "refresh" {
        notices.extend(refresh_after.as_ref().map(needs_refresh));
    }

    let policy = match text.as_str() {
        "always" => Some(PullPolicy::Always),
        "missing" | "if_not_present" | "build" => Some(PullPolicy::Missing),
        "never" => Some(PullPolicy::Never),
        "daily" => Some(PullPolicy::After(DAY_SECONDS)),
        "weekly" => Some(PullPolicy::After(7 * DAY_SECONDS)),
        "refresh" => refresh_after.and_then(|field| after(&field.text().ok()?)),
        other => other.strip_prefix("every_").and_then(after),
    };
    policy.unwrap_or_else(|| {
        notices.push(field.message(
            "has no effect: use always, missing, never, daily, weekly, or an interval such as \
             every_12h",
        ));
        PullPolicy::Always
    })
}

fn needs_refresh(field: &ComposeField<'_>) -> String {
    field.message("has no effect without `pull_policy: refresh`")
}

fn after(duration: &str) -> Option<PullPolicy> {
    let nanoseconds = u64::try_from(units::duration(duration)?).ok()?;
    Some(PullPolicy::After(nanoseconds / 1_000_000_000))
}

#[cfg(test)]
mod tests {
    use pontoon_model::stack::StackName;
    use pontoon_stack_types::StackVersion;

    use super::*;

    #[test]
    fn a_stack_reads_each_policy_of_compose() {
        for (fields, expected, notices) in [
            ("", PullPolicy::Always, 0),
            ("pull_policy: if_not_present", PullPolicy::Missing, 0),
            ("pull_policy: never", PullPolicy::Never, 0),
            ("pull_policy: weekly", PullPolicy::After(604_800), 0),
            ("pull_policy: every_1d2h", PullPolicy::After(93_600), 0),
            ("pull_policy: refresh, pull_refresh_after: 5m", PullPolicy::After(300), 0),
            ("pull_refresh_after: 5m", PullPolicy::Always, 1),
            ("pull_policy: sometimes", PullPolicy::Always, 1),
        ] {
            let mut version = StackVersion::default();
            let file = format!("services: {{web: {{image: a, {fields}}}}}");
            version.files.insert("compose.yaml".to_owned(), file);

            let app = crate::load_kept(&StackName::new("default", "shop"), &version).unwrap();
            assert_eq!(app.services[0].pull_policy, expected, "{fields}");
            assert_eq!(app.notices.len(), notices, "{fields}");
        }
    }
}
