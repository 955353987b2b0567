//! `pontoon backup setup`.

use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde_json::{Map, Value, json};

use super::access::{GivenAccess, variable};
use super::status::{retention, schedule};
use super::{exposure, work};
use crate::cli::{BackupSetup, OutputFormat};
use crate::client::DaemonClient;
use crate::output::{self, text};

pub(super) async fn run(
    client: &DaemonClient,
    output: OutputFormat,
    options: &BackupSetup,
) -> anyhow::Result<()> {
    let access = match client.is_remote() {
        true => remote_access(options)?,
        false => GivenAccess::read(&options.access, variable)?,
    };

    let result = work(client, "setup", &request(options, &access)?).await?;
    output::print_result(output, &result, &setup_message(&result))
}

/// Reads the access for another computer's backups, and says what becomes of each variable.
fn remote_access(options: &BackupSetup) -> anyhow::Result<GivenAccess> {
    let target = options.target.as_deref();
    if let Some(directory) = target.filter(|target| target.starts_with('/')) {
        output::note(&format!("{directory} is a directory of the servers, not of this computer"));
    }

    GivenAccess::read(&options.access, |name| {
        let value = variable(name)?;
        let is_used = is_meant_for(target, name);
        output::note(&match is_used {
            true => format!("using ${name} of this computer"),
            false => format!("ignoring ${name}: the command names no target that needs it"),
        });
        is_used.then_some(value)
    })
}

/// A laptop's variables may have its owner's own keys, which a new schedule must not send along.
fn is_meant_for(target: Option<&str>, variable: &str) -> bool {
    variable == "AWS_PROFILE"
        || target.is_some_and(|target| {
            target.starts_with("s3:") || variable.starts_with("RESTIC_PASSWORD")
        })
}

fn request(options: &BackupSetup, access: &GivenAccess) -> anyhow::Result<Value> {
    let keep = [
        ("last", options.keep_last),
        ("hourly", options.keep_hourly),
        ("daily", options.keep_daily),
        ("weekly", options.keep_weekly),
        ("monthly", options.keep_monthly),
        ("deletedDays", options.keep_deleted),
    ];
    let keep = keep.into_iter().filter_map(|(rule, count)| Some((rule.to_owned(), json!(count?))));
    let today = TimeZone::UTC.to_datetime(Timestamp::now()).date();
    let start = options.at.map(|time| TimeZone::UTC.to_timestamp(today.to_datetime(time)));

    let mut request = json!({
        "target": options.target,
        "password": access.password,
        "credentials": access.credentials,
        "region": access.region,
        "caCertificate": access.ca_certificate,
        "uploadLimit": options.rate,
        "everySeconds": options.every,
        "start": start.transpose()?,
        "keep": keep.collect::<Map<_, _>>(),
        "force": options.force,
    });

    // An older manager refuses these fields.
    if let Some(seconds) = options.verify_every {
        request["verifySeconds"] = json!(seconds);
    }
    if options.single_repository {
        request["singleRepository"] = json!(true);
    }
    Ok(request)
}

fn setup_message(result: &Value) -> String {
    let settings = &result["settings"];
    let volumes = match result["volumes"].as_u64() {
        Some(1) => "1 volume".to_owned(),
        count => format!("{} volumes", count.unwrap_or(0)),
    };
    let mut message = format!(
        "The cluster's state, loaded images and {volumes} are backed up to {}.\nSchedule: {}. Kept: {}.\nA backup has begun; `pontoon backup status` shows how it goes.",
        text(&settings["target"]),
        schedule(settings),
        retention(&settings["keep"])
    );

    for offer in result["offers"].as_array().into_iter().flatten() {
        message += &format!("\n{}", text(offer));
    }
    message += &exposure(result);
    if let Some(password) = result["password"].as_str() {
        message += &format!(
            "\n\nThe backups are encrypted with this password:\n\n    {password}\n\nKeep it outside of the cluster, now. It is not shown again, and NOTHING CAN BE RESTORED WITHOUT IT."
        );
    }
    message
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_go_to_a_remote_cluster_only_with_a_target_that_needs_them() {
        let sent = |target| {
            ["RESTIC_PASSWORD", "AWS_ACCESS_KEY_ID"].map(|name| is_meant_for(target, name))
        };

        assert_eq!(sent(Some("s3://backups")), [true, true]);
        assert_eq!(sent(Some("/mnt/backups")), [true, false]);
        assert_eq!(sent(None), [false, false]);
    }
}
