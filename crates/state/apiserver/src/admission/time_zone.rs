//! Time zones, from the files of this machine. The binary has none of its own: governments change
//! their rules more often than clusters are updated.

use std::path::Path;

use jiff::tz::TimeZone;
use pontoon_model::cron_schedule::is_time_zone_name;
use pontoon_model::resource::{Admission, Resource};
use pontoon_model::status::Status;
use serde_json::Value;

use crate::error::{invalid_value, reject_invalid};

/// Where distributions have the files, by the names of the zones.
const DIRECTORIES: [&str; 3] = ["/usr/share/zoneinfo", "/usr/lib/zoneinfo", "/etc/zoneinfo"];

/// Loads the rules of a time zone, such as `Europe/Paris`.
///
/// # Errors
/// Why the zone is not known.
pub async fn load_time_zone(name: &str) -> Result<TimeZone, String> {
    if matches!(name, "UTC" | "Etc/UTC") {
        return Ok(TimeZone::UTC);
    }
    for directory in DIRECTORIES.iter().filter(|_| is_time_zone_name(name)) {
        if let Ok(data) = tokio::fs::read(Path::new(directory).join(name)).await {
            return TimeZone::tzif(name, &data)
                .map_err(|error| format!("unknown time zone {name}: {error}"));
        }
    }
    let has_files = DIRECTORIES.iter().any(|directory| Path::new(directory).is_dir());
    let hint = if has_files { "" } else { " (install the package tzdata on the managers)" };
    Err(format!("unknown time zone {name}{hint}"))
}

/// Rejects an object with a time zone that does not exist. An old one may stay.
pub(crate) async fn admit(
    resource: &Resource,
    name: &str,
    new: &Value,
    old: Option<&Value>,
) -> Result<(), Status> {
    let zone = |value: &Value| value["spec"]["timeZone"].as_str().map(str::to_owned);
    let Some(new_zone) = zone(new).filter(|_| resource.admits(Admission::TimeZone)) else {
        return Ok(());
    };
    if old.and_then(zone).as_ref() == Some(&new_zone) {
        return Ok(());
    }
    match load_time_zone(&new_zone).await {
        Ok(_) => Ok(()),
        Err(why) => {
            let error = invalid_value("spec.timeZone", &format!("{new_zone:?}"), &why);
            reject_invalid(resource, name, vec![error])
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn zones_have_the_rules_in_this_machines_files() {
        let name = "Europe/Berlin";
        if !DIRECTORIES.iter().any(|directory| Path::new(directory).join(name).exists()) {
            return pontoon_test_support::skip_or_fail("the package tzdata is not installed");
        }
        let zone = load_time_zone(name).await.unwrap();
        let offset_at = |time: &str| zone.to_offset(time.parse().unwrap()).seconds();
        let offsets = ["2026-01-01T00:00:00Z", "2026-07-01T00:00:00Z"].map(offset_at);
        assert_eq!(offsets, [3600, 7200]);
    }
}
