//! `pontoon backup setup` and `off`. New settings replace the present ones only after the target
//! has proved to work.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use pontoon_admin_types::data::backups::{self, SetupResult, TurnedOff};
use pontoon_admin_types::data::volumes::Preview;
use pontoon_backup_types::{BackupSettings, EVERY_SECONDS, VERIFY_SECONDS};
use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::backup::requests::client;
use pontoon_restic::{Credentials, Reason, Repository, Secret, Target};
use pontoon_volumes::ReportStep;
use pontoon_volumes::backup_access::{
    read_former_password, read_repository, read_settings, write_password, write_repository,
    write_settings,
};
use pontoon_volumes::backup_sets::BackupVolumes;
use rand::seq::IndexedRandom;
use serde::Deserialize;
use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::commands::REHEARSAL_REFUSAL;
use super::coordinator::BackupCoordinator;
use super::isolation::{is_directory, isolation_of};
use super::paths;
use crate::restore_cluster::original_repository;

const DAY_SECONDS: i64 = 86_400;
/// How long a target that has answered may take to write. It may have to set a new bucket up.
const FIRST_WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// The API's request, with a validated target and with secrets that `Debug` hides.
#[derive(Debug, Deserialize)]
#[serde(transparent)]
pub struct SetupRequest(backups::SetupRequest<Target, Secret, Credentials>);

impl Deref for SetupRequest {
    type Target = backups::SetupRequest<Target, Secret, Credentials>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

/// Who has requested a setup.
#[derive(Debug, Default)]
pub struct SetupClient {
    /// Advice names the fields of the dashboard's form, instead of options.
    pub is_form: bool,
    /// Cancelled when the client no longer waits for the result.
    pub left: CancellationToken,
}

impl SetupClient {
    pub(super) fn force_option(&self) -> &'static str {
        if self.is_form { "selecting \"Skip the checks\"" } else { "--force" }
    }

    /// Backups can't be restored without their password, so they stay off if nobody would get it.
    fn check_delivery(&self, shows_password: bool) -> Result<(), RpcError> {
        if shows_password && self.left.is_cancelled() {
            return Err(RpcError::conflict(
                "the client disconnected before it got the password, so backups stay off",
            ));
        }
        Ok(())
    }
}

/// Whether a setup has ended, and so has delivered the password. One that failed may have stored it.
fn was_finished(present: Option<&Repository>, has_settings: bool) -> bool {
    has_settings && present.is_some_and(|it| it.id.is_some())
}

impl SetupRequest {
    /// The repository, and whether its password is a new random one.
    fn repository(&self, present: Option<Repository>) -> Result<(Repository, bool), RpcError> {
        let target = self.target.clone().or_else(|| Some(present.as_ref()?.target.clone()));
        let target = target.ok_or_else(|| {
            RpcError::bad_request("name a target, such as s3:https://HOST/BUCKET or /mnt/backups")
        })?;
        let password = self.password.clone().or_else(|| Some(present.as_ref()?.password.clone()));
        let is_random = password.is_none();
        let upload_limit = self.upload_limit.or_else(|| present.as_ref()?.upload_limit);
        // Only a target that the user has named can get a new repository. The former one may be
        // missing because its disk is not mounted.
        let id = present.as_ref().and_then(|it| it.id.clone()).filter(|_| self.target.is_none());

        // The keys of one server are not for another.
        let same = present.filter(|present| match (&present.target, &target) {
            (Target::S3(old), Target::S3(new)) => old.endpoint() == new.endpoint(),
            _ => false,
        });
        let is_bucket = matches!(target, Target::S3(_));
        let credentials = self.credentials.clone().or_else(|| same.as_ref()?.credentials.clone());
        let repository = Repository {
            credentials: credentials.filter(|_| is_bucket),
            region: self.region.clone().or_else(|| same.as_ref()?.region.clone()),
            ca_certificate: self.ca_certificate.clone().or_else(|| same?.ca_certificate),
            upload_limit: upload_limit.filter(|limit| *limit > 0),
            id,
            ..Repository::new(target, password.unwrap_or_else(random_password))
        };
        Ok((repository, is_random))
    }

    /// Whether the user has yet to see the password.
    fn shows_password(&self, present: Option<&Repository>, has_settings: bool) -> bool {
        self.password.is_none() && !was_finished(present, has_settings)
    }

    fn settings(
        &self,
        present: Option<&BackupSettings>,
        target: &Target,
        now: Timestamp,
    ) -> Result<BackupSettings, RpcError> {
        let every_seconds = self.every_seconds.or(present.map(|it| it.every_seconds));
        let every_seconds = every_seconds.unwrap_or(DAY_SECONDS);
        if !(EVERY_SECONDS.0..=EVERY_SECONDS.1).contains(&every_seconds) {
            return Err(RpcError::bad_request("the backup interval must be between 1m and 365d"));
        }

        let verify_seconds = self.verify_seconds.or(present.map(|old| old.verify_seconds));
        let verify_seconds = verify_seconds.unwrap_or(VERIFY_SECONDS);
        if verify_seconds != 0 && !(EVERY_SECONDS.0..=EVERY_SECONDS.1).contains(&verify_seconds) {
            return Err(RpcError::bad_request(
                "the test restore interval must be between 1m and 365d",
            ));
        }

        let mut keep = json!(present.map(|it| it.keep).unwrap_or_default());
        for (rule, count) in &self.keep {
            let unknown = || {
                RpcError::bad_request(format!("there is no rule named {rule} for backup retention"))
            };
            *keep.get_mut(rule).ok_or_else(unknown)? = count.clone();
        }
        Ok(BackupSettings {
            target: target.to_string(),
            every_seconds,
            start: self.start.or(present.map(|it| it.start)).unwrap_or(now),
            since: now,
            keep: serde_json::from_value(keep).map_err(|e| RpcError::bad_request(e.to_string()))?,
            verify_seconds,
            is_off: false,
            isolation: None,
            same_disk_node: None,
        })
    }
}

/// 150 random bits, in groups that can be copied by hand.
fn random_password() -> Secret {
    const LETTERS: &[u8] = b"abcdefghijkmnpqrstuvwxyz23456789";
    let letter = |_| char::from(*LETTERS.choose(&mut rand::rng()).expect("there are letters"));
    let groups: Vec<String> = (0..6).map(|_| (0..5).map(letter).collect()).collect();
    groups.join("-").into()
}

impl BackupCoordinator {
    /// The password for the user to store before a first setup. `None` once backups are set up.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn propose_password(&self) -> Result<Option<String>, RpcError> {
        let present = self.present_repository().await?;
        let settings = read_settings(&self.volumes.objects).await.ok().flatten();
        if was_finished(present.as_ref(), settings.is_some()) {
            return Ok(None);
        }
        let password = present.map_or_else(random_password, |repository| repository.password);
        Ok(Some(password.expose().to_owned()))
    }

    /// Setup replaces missing or invalid objects. A lost quorum must not make it replace a password.
    async fn present_repository(&self) -> Result<Option<Repository>, RpcError> {
        match read_repository(&self.volumes.objects).await {
            Err(error) if error.status >= 500 => Err(error),
            read => Ok(read.ok()),
        }
    }

    /// Tests the target, creates its repository if there is none, and starts the schedule.
    ///
    /// # Errors
    /// When the target does not work, or is that of a rehearsal's original. The settings stay.
    pub async fn set_up(
        &self,
        request: SetupRequest,
        requester: SetupClient,
        report: Arc<ReportStep>,
    ) -> Result<SetupResult, RpcError> {
        let objects = &self.volumes.objects;
        let present = self.present_repository().await?;
        let former_id = present.as_ref().and_then(|it| it.id.clone());
        let before = read_settings(objects).await.ok().flatten();
        let shows_password = request.shows_password(present.as_ref(), before.is_some());
        let (mut repository, is_random) = request.repository(present.clone())?;
        request.settings(before.as_ref(), &repository.target, Timestamp::now())?;

        repository.is_root = self.choose_layout(&request, &requester, &repository, &report).await?;
        report("checking that the nodes can reach the backup target".to_owned());
        let mut warnings = self.try_from_nodes(&repository, request.force, &requester).await?;

        // Stored first, so that no failure leaves a repository whose password nobody has.
        if is_random {
            write_repository(objects, &repository).await?;
        }
        let client = client(&repository, true, &report).retry_timeout(FIRST_WRITE_TIMEOUT);
        let opened = client.init().await;
        let opened = opened.map_err(|error| refusal(error, &request, &requester, &repository))?;
        check_expiration(opened.expiration.as_deref(), request.force, &requester)?;
        (repository.id, repository.is_root) = (Some(opened.id), opened.is_root);
        let reports = self.record_paths(&repository.target.to_string()).await;

        let mut settings =
            request.settings(before.as_ref(), &repository.target, Timestamp::now())?;
        settings.isolation = isolation_of(&repository, present.as_ref().zip(before.as_ref()));
        settings.same_disk_node = self.same_disk_node(&repository.target).await;
        let replaced = read_former_password(objects).await.ok().flatten();
        requester.check_delivery(shows_password)?;
        match replaced.filter(|_| former_id == repository.id) {
            Some(replaced) => write_password(objects, &repository, &replaced).await?,
            None => write_repository(objects, &repository).await?,
        }
        write_settings(objects, &settings).await?;
        if former_id.is_some() && former_id != repository.id {
            self.forget_former_repository().await;
        }

        let volumes = BackupVolumes::of(&self.volumes.view.read());
        warnings.extend(settings.same_disk_node.as_ref().map(|node| {
            format!(
                "{} is on the same file system as the data of node {node}, so these backups don't \
                 count as a second copy of that data",
                settings.target
            )
        }));
        warnings.extend(volumes.unreachable.first().map(|(volume, why)| {
            let count = volumes.unreachable.len();
            format!(
                "{count} of the volumes cannot be backed up right now, for example {}: {why}",
                volume.saved.claim
            )
        }));
        warnings.extend(paths::warning(&paths::list(&self.volumes.view.read(), &reports)));
        Ok(SetupResult {
            exposure: settings.exposure(),
            settings,
            created: opened.created,
            password: shows_password.then(|| repository.password.expose().to_owned()),
            offers: pontoon_diagnosis::backup::dump_offers(&self.volumes.view.read()),
            volumes: volumes.sets.iter().map(|set| set.volumes.len()).sum(),
            warning: (!warnings.is_empty()).then(|| warnings.join("; ")),
        })
    }

    /// Opens the target, and returns whether it has, or is to get, nested repositories.
    async fn choose_layout(
        &self,
        request: &SetupRequest,
        requester: &SetupClient,
        repository: &Repository,
        report: &Arc<ReportStep>,
    ) -> Result<bool, RpcError> {
        let original = original_repository(&self.volumes.objects).await?;
        match client(repository, true, report).open().await {
            Ok(opened) if original.as_ref() == Some(&opened.id) => {
                Err(RpcError::conflict(REHEARSAL_REFUSAL))
            }
            Ok(opened) if opened.is_root && request.single_repository => Err(RpcError::conflict(
                "this backup target already stores volumes in separate repositories; to use \
                 --single-repository, choose an empty prefix or directory",
            )),
            Ok(opened) => Ok(opened.is_root),
            Err(error) if error.reason == Reason::NoRepository && repository.id.is_none() => {
                let can_be_lent = repository.credentials.is_some() || is_directory(repository);
                Ok(can_be_lent && !request.single_repository)
            }
            Err(error) => Err(refusal(error, request, requester, repository)),
        }
    }

    /// Stops the schedule. The backups and the way to them stay.
    ///
    /// # Errors
    /// When backups are not set up.
    pub async fn turn_off(&self) -> Result<TurnedOff, RpcError> {
        let settings = BackupSettings { is_off: true, ..self.settings().await? };
        write_settings(&self.volumes.objects, &settings).await?;
        self.remove_caches().await;
        Ok(TurnedOff { settings })
    }

    /// What [`Self::turn_off`] would do.
    ///
    /// # Errors
    /// When backups are not set up.
    pub async fn preview_off(&self) -> Result<Preview, RpcError> {
        let action = format!(
            "turns off backups for the whole cluster. Existing backups in {} are kept",
            self.settings().await?.target
        );
        Ok(Preview { action, ..Preview::default() })
    }
}

/// Every backup depends on old objects, so a bucket that expires them loses new backups too.
fn check_expiration(
    expiration: Option<&str>,
    force: bool,
    requester: &SetupClient,
) -> Result<(), RpcError> {
    let Some(expiration) = expiration.filter(|_| !force) else { return Ok(()) };
    Err(RpcError::conflict(format!(
        "a lifecycle rule of the bucket deletes the objects at this target ({expiration}), which \
         would destroy all backups. Limit the rule to noncurrent versions, or choose another \
         bucket or prefix. If you have just changed the rule, {} accepts the target anyway",
        requester.force_option()
    )))
}

/// The error for a target that does not work.
fn refusal(
    error: pontoon_restic::Error,
    request: &SetupRequest,
    requester: &SetupClient,
    tried: &Repository,
) -> RpcError {
    let advice = match error.reason {
        Reason::WrongPassword if requester.is_form => {
            "; the target already has backups, so enter their password, or choose an empty target"
        }
        Reason::Denied if requester.is_form => {
            "; check the access key ID and the secret access key"
        }
        Reason::WrongPassword if request.password.is_none() => {
            "; the target already has a repository, so give its password in RESTIC_PASSWORD or with --password-file"
        }
        Reason::WrongPassword => ", or choose an empty place for a new repository",
        Reason::Denied if tried.credentials.is_none() => {
            "; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY (if you use sudo, run `sudo -E` to \
             keep these variables)"
        }
        _ => "",
    };
    RpcError::conflict(format!("{}{advice}", error.message))
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    fn request(value: Value) -> SetupRequest {
        serde_json::from_value(value).unwrap()
    }

    #[test]
    fn a_second_setup_keeps_the_password_and_gives_keys_only_to_their_server() {
        let keys = json!({"access_key_id": "id", "secret_access_key": "key"});
        let first = request(json!({"target": "s3:one.example/a", "credentials": keys}));
        let (first, is_random) = first.repository(None).unwrap();
        let first = Repository { id: Some("id".to_owned()), ..first };
        assert!(is_random && first.password.expose().len() == 35);

        let again = |value| request(value).repository(Some(first.clone())).unwrap();
        assert_eq!(again(json!({})), (first.clone(), false));
        let (bucket, _) = again(json!({"target": "s3:one.example/b"}));
        assert_eq!((&bucket.credentials, bucket.id), (&first.credentials, None));
        let (server, _) = again(json!({"target": "s3:two.example/a"}));
        assert_eq!((server.credentials, &server.password), (None, &first.password));
    }

    #[test]
    fn a_bucket_that_expires_objects_is_refused() {
        let expiration = Some(r#"rule-id="old""#);
        let client = SetupClient::default();
        let refusal = check_expiration(expiration, false, &client).unwrap_err();
        assert!(refusal.message.contains(r#"rule-id="old""#), "{}", refusal.message);
        check_expiration(expiration, true, &client).unwrap();
        check_expiration(None, false, &client).unwrap();
    }

    #[test]
    fn backups_stay_off_if_nobody_gets_the_password() {
        let client = SetupClient::default();
        client.check_delivery(true).unwrap();

        client.left.cancel();
        assert_eq!(client.check_delivery(true).unwrap_err().status, 409);
        client.check_delivery(false).unwrap();
    }

    #[test]
    fn only_the_given_settings_change() {
        let (target, now) = ("/mnt/backups".parse().unwrap(), Timestamp::UNIX_EPOCH);
        let change = |present, value| request(value).settings(present, &target, now);

        let first = change(None, json!({"everySeconds": 3_600, "keep": {"daily": 2}})).unwrap();
        let second = change(Some(&first), json!({"keep": {"weekly": 0}})).unwrap();
        assert_eq!((second.every_seconds, second.keep.daily, second.keep.weekly), (3_600, 2, 0));

        for wrong in [json!({"everySeconds": 1}), json!({"keep": {"yearly": 1}})] {
            assert_eq!(change(None, wrong).unwrap_err().status, 400);
        }
    }

    #[test]
    fn a_generated_password_is_shown_until_a_setup_has_finished() {
        let stored = Repository::new("/mnt/backups".parse().unwrap(), "generated");
        let created = Repository { id: Some("id".to_owned()), ..stored.clone() };
        let plain = request(json!({}));

        assert!(plain.shows_password(None, false));
        assert!(plain.shows_password(Some(&stored), true));
        assert!(plain.shows_password(Some(&created), false));
        assert!(!plain.shows_password(Some(&created), true));
        assert!(!request(json!({"password": "own"})).shows_password(None, false));
    }
}
