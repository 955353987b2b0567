//! The cluster's settings of backups, and the Secret that opens their repository. The Secret's
//! entries have the names of restic's variables, so that a pod with restic can use it as it is.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pontoon_apiserver::Objects;
use pontoon_backup_types::{BackupSettings, SETTINGS_KEY};
use pontoon_cluster::rpc::RpcError;
use pontoon_model::names::{BACKUP_SETTINGS_NAME, NAMESPACE_SYSTEM};
use pontoon_model::resource::CONFIG_MAPS;
use pontoon_model::status::Status;
use pontoon_restic::{Credentials, Repository};

const TARGET: &str = "RESTIC_REPOSITORY";
const PASSWORD: &str = "RESTIC_PASSWORD";
const ACCESS_KEY_ID: &str = "AWS_ACCESS_KEY_ID";
const SECRET_ACCESS_KEY: &str = "AWS_SECRET_ACCESS_KEY";
const SESSION_TOKEN: &str = "AWS_SESSION_TOKEN";
const REGION: &str = "AWS_DEFAULT_REGION";
const CA_CERTIFICATE: &str = "ca.crt";
const UPLOAD_LIMIT: &str = "upload-limit";
const ID: &str = "repository-id";
/// Present if the repository is a root with nested ones.
const NESTED: &str = "nested-repositories";
/// Present from a change of the password until the former one opens nothing.
const FORMER_PASSWORD: &str = "former-password";

/// The ConfigMap with the snapshots that checks have found damaged.
pub const DAMAGE_NAME: &str = "pontoon-backup-damaged";
/// The entry of that ConfigMap and of similar ones: a JSON object with a time for each ID.
pub const TIMES_KEY: &str = "since.json";

/// The snapshot IDs in the entry [`TIMES_KEY`] of [`DAMAGE_NAME`].
#[must_use]
pub fn parse_damage(entry: &str) -> BTreeSet<String> {
    let times: BTreeMap<String, String> = serde_json::from_str(entry).unwrap_or_default();
    times.into_keys().collect()
}

/// The IDs of the snapshots that are known to be damaged.
pub(crate) async fn read_damage(objects: &Objects) -> Result<BTreeSet<String>, RpcError> {
    let data = match objects.get_as::<ConfigMap>(Some(NAMESPACE_SYSTEM), DAMAGE_NAME).await {
        Err(status) if status.is_not_found() => None,
        found => found?.data,
    };
    Ok(parse_damage(&data.and_then(|mut data| data.remove(TIMES_KEY)).unwrap_or_default()))
}

/// The settings; `None` if backups were never set up.
///
/// # Errors
/// When they cannot be read, or are invalid.
pub async fn read_settings(objects: &Objects) -> Result<Option<BackupSettings>, RpcError> {
    let found = match objects.get(CONFIG_MAPS, Some(NAMESPACE_SYSTEM), BACKUP_SETTINGS_NAME).await {
        Err(status) if status.is_not_found() => return Ok(None),
        found => found?,
    };
    BackupSettings::read(&found).map(Some).map_err(|why| invalid("ConfigMap", &why))
}

/// Replaces the settings.
///
/// # Errors
/// When the store cannot be written.
pub async fn write_settings(objects: &Objects, settings: &BackupSettings) -> Result<(), RpcError> {
    let text = serde_json::to_string_pretty(settings).expect("plain data becomes JSON");
    let data = Some([(SETTINGS_KEY.to_owned(), text)].into());
    let config_map = ConfigMap { metadata: metadata(), data, ..ConfigMap::default() };

    match objects.update_as(&config_map).await {
        Err(status) if status.is_not_found() => objects.create_as(&config_map).await?,
        updated => updated?,
    };
    Ok(())
}

/// The repository of the cluster's backups, with all that opens it.
///
/// # Errors
/// 404 if backups were never set up.
pub async fn read_repository(objects: &Objects) -> Result<Repository, RpcError> {
    let found = objects.get_as::<Secret>(Some(NAMESPACE_SYSTEM), BACKUP_SETTINGS_NAME).await;
    let secret = found.map_err(|status: Status| match status.is_not_found() {
        true => RpcError::not_found(format!(
            "backups are not set up (the Secret {NAMESPACE_SYSTEM}/{BACKUP_SETTINGS_NAME} is \
             missing); run `pontoon backup setup TARGET`"
        )),
        false => RpcError::from(status),
    })?;
    from_entries(&secret.data.unwrap_or_default()).map_err(|why| invalid("Secret", &why))
}

/// Replaces the Secret.
///
/// # Errors
/// When the store cannot be written.
pub async fn write_repository(objects: &Objects, repository: &Repository) -> Result<(), RpcError> {
    write_entries(objects, to_entries(repository)).await
}

/// Replaces the Secret, and notes the password that has yet to be removed from the target.
///
/// # Errors
/// When the store cannot be written.
pub async fn write_password(
    objects: &Objects,
    repository: &Repository,
    former: &pontoon_restic::Secret,
) -> Result<(), RpcError> {
    let mut entries = to_entries(repository);
    entries.insert(FORMER_PASSWORD.to_owned(), ByteString(former.expose().into()));
    write_entries(objects, entries).await
}

/// The password that [`write_password`] has noted.
///
/// # Errors
/// When the Secret cannot be read.
pub async fn read_former_password(
    objects: &Objects,
) -> Result<Option<pontoon_restic::Secret>, RpcError> {
    let secret = objects.get_as::<Secret>(Some(NAMESPACE_SYSTEM), BACKUP_SETTINGS_NAME).await?;
    let entry = secret.data.and_then(|mut entries| entries.remove(FORMER_PASSWORD));
    Ok(entry.and_then(|entry| String::from_utf8(entry.0).ok()).map(Into::into))
}

async fn write_entries(
    objects: &Objects,
    entries: BTreeMap<String, ByteString>,
) -> Result<(), RpcError> {
    let secret = Secret { metadata: metadata(), data: Some(entries), ..Secret::default() };

    match objects.update_as(&secret).await {
        Err(status) if status.is_not_found() => objects.create_as(&secret).await?,
        updated => updated?,
    };
    Ok(())
}

fn metadata() -> ObjectMeta {
    ObjectMeta {
        namespace: Some(NAMESPACE_SYSTEM.to_owned()),
        name: Some(BACKUP_SETTINGS_NAME.to_owned()),
        ..ObjectMeta::default()
    }
}

fn invalid(kind: &str, why: &str) -> RpcError {
    RpcError::conflict(format!(
        "the {kind} {NAMESPACE_SYSTEM}/{BACKUP_SETTINGS_NAME} is invalid: {why}; run `pontoon backup setup TARGET` again"
    ))
}

/// The entries of the Secret.
#[must_use]
pub fn to_entries(repository: &Repository) -> BTreeMap<String, ByteString> {
    let credentials = repository.credentials.as_ref();
    let token = credentials.and_then(|credentials| credentials.session_token.as_ref());
    let entries = [
        (TARGET, Some(repository.target.to_string())),
        (PASSWORD, Some(repository.password.expose().to_owned())),
        (ACCESS_KEY_ID, credentials.map(|keys| keys.access_key_id.clone())),
        (SECRET_ACCESS_KEY, credentials.map(|keys| keys.secret_access_key.expose().to_owned())),
        (SESSION_TOKEN, token.map(|token| token.expose().to_owned())),
        (REGION, repository.region.clone()),
        (CA_CERTIFICATE, repository.ca_certificate.clone()),
        (UPLOAD_LIMIT, repository.upload_limit.map(|limit| limit.to_string())),
        (ID, repository.id.clone()),
        (NESTED, repository.is_root.then(|| "true".to_owned())),
    ];
    let entry = |(name, value): (&str, Option<String>)| {
        Some((name.to_owned(), ByteString(value?.into_bytes())))
    };
    entries.into_iter().filter_map(entry).collect()
}

/// Reads the entries of the Secret.
///
/// # Errors
/// When one is missing or invalid.
pub fn from_entries(entries: &BTreeMap<String, ByteString>) -> Result<Repository, String> {
    let text = |name: &str| String::from_utf8(entries.get(name)?.0.clone()).ok();
    let required = |name: &str| text(name).ok_or_else(|| format!("{name} is missing"));

    let credentials = match text(ACCESS_KEY_ID) {
        None => None,
        Some(access_key_id) => Some(Credentials {
            access_key_id,
            secret_access_key: required(SECRET_ACCESS_KEY)?.into(),
            session_token: text(SESSION_TOKEN).map(Into::into),
        }),
    };
    let upload_limit = text(UPLOAD_LIMIT).map(|limit| limit.parse::<u64>()).transpose();
    let target = required(TARGET)?.parse().map_err(|error: pontoon_restic::Error| error.message)?;

    Ok(Repository {
        credentials,
        region: text(REGION),
        ca_certificate: text(CA_CERTIFICATE),
        upload_limit: upload_limit.map_err(|_| format!("{UPLOAD_LIMIT} is not a number"))?,
        id: text(ID),
        is_root: text(NESTED).is_some(),
        ..Repository::new(target, required(PASSWORD)?)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_secret_has_all_that_opens_a_repository() {
        let plain = Repository::new("s3:https://s3.example/b".parse().unwrap(), "password");
        let full = Repository {
            credentials: Some(Credentials {
                access_key_id: "id".to_owned(),
                secret_access_key: "key".into(),
                session_token: Some("token".into()),
            }),
            region: Some("eu-west-1".to_owned()),
            ca_certificate: Some("PEM".to_owned()),
            upload_limit: Some(1 << 20),
            id: Some("abc".to_owned()),
            is_root: true,
            ..plain.clone()
        };

        for repository in [plain, full] {
            assert_eq!(from_entries(&to_entries(&repository)), Ok(repository));
        }
        assert!(from_entries(&BTreeMap::new()).is_err());
    }
}
