//! `pontoon backup setup`.

use jiff::Timestamp;
use jiff::tz::TimeZone;
use pontoon_admin_types::data::backups::{SetupRequest, SetupResult};
use serde_json::json;

use super::access::{BucketKeys, GivenAccess, variable};
use super::status::{retention, schedule};
use super::{exposure, work};
use crate::cli::{BackupSetup, OutputFormat};
use crate::client::DaemonClient;
use crate::output;

pub(super) async fn run(
    client: &DaemonClient,
    output: OutputFormat,
    options: &BackupSetup,
) -> anyhow::Result<()> {
    let access = match client.is_remote() {
        true => remote_access(options)?,
        false => GivenAccess::read(&options.access, variable)?,
    };

    let result = work(client, "setup", &request(options, access)?).await?;
    output::print_result(output, result.document(), &setup_message(&result.known))
}

/// Reads the access for another computer's backups, and says what becomes of each variable.
fn remote_access(options: &BackupSetup) -> anyhow::Result<GivenAccess> {
    let target = options.target.as_deref();
    if let Some(directory) = target.filter(|target| target.starts_with('/')) {
        output::note(&format!(
            "{directory} refers to a directory on your servers, not on this computer"
        ));
    }

    GivenAccess::read(&options.access, |name| {
        let value = variable(name)?;
        let is_used = is_meant_for(target, name);
        output::note(&match is_used {
            true => format!("using ${name} from your local environment"),
            false => format!(
                "ignoring ${name} because you didn't specify a backup target that \
                uses this variable"
            ),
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

fn request(
    options: &BackupSetup,
    access: GivenAccess,
) -> anyhow::Result<SetupRequest<String, String, BucketKeys>> {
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

    Ok(SetupRequest {
        target: options.target.clone(),
        password: access.password,
        credentials: access.credentials,
        region: access.region,
        ca_certificate: access.ca_certificate,
        upload_limit: options.rate,
        every_seconds: options.every.map(i64::from),
        verify_seconds: options.verify_every.map(i64::from),
        start: start.transpose()?,
        keep: keep.collect(),
        force: options.force,
        single_repository: options.single_repository,
    })
}

fn setup_message(result: &SetupResult) -> String {
    let settings = &result.settings;
    let volumes = match result.volumes {
        1 => "1 volume".to_owned(),
        count => format!("{count} volumes"),
    };
    let mut message = format!(
        "The cluster's state, loaded images and {volumes} are backed up to {}.\nSchedule: {}. Kept: {}.\nA backup has started. Run `pontoon backup status` to check its progress.",
        settings.target,
        schedule(settings.every_seconds),
        retention(settings.keep)
    );

    for offer in &result.offers {
        message += &format!("\n{offer}");
    }
    message += &exposure(&result.exposure);
    if let Some(password) = &result.password {
        message += &format!(
            "\n\nThe backups are encrypted with this password:\n\n    {password}\n\nStore it outside the cluster now. It won't be shown again, and NOTHING CAN BE RESTORED WITHOUT IT."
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
