//! Admission of pods by their service account, as Kubernetes' ServiceAccount admission controller.

use pontoon_model::account_token;
use pontoon_model::names::{LABEL_DOCKER_CONTAINER, SERVICE_ACCOUNT_DEFAULT};
use pontoon_model::object::{BadObject, Object};
use pontoon_model::resource::{PODS, SERVICE_ACCOUNTS};
use pontoon_model::status::Status;
use pontoon_store::Read;
use serde_json::Value;

use crate::clock;
use crate::error::object_error;
use crate::storage::Storage;

/// What a service account says about its pods.
#[derive(Default)]
struct AccountSettings {
    image_pull_secrets: Vec<Value>,
    automounts_token: Option<bool>,
}

impl AccountSettings {
    /// Decodes nothing else of the account: it is read for each new pod.
    fn read(account: &Object) -> Result<Self, BadObject> {
        let members = account.edit()?;
        Ok(Self {
            image_pull_secrets: members.get(&["imagePullSecrets"])?.unwrap_or_default(),
            automounts_token: members.get(&["automountServiceAccountToken"])?,
        })
    }
}

/// Rejects a pod whose service account does not exist. Gives a pod the volume with the
/// account's token, and the account's `imagePullSecrets` unless it has its own. A pod does not
/// have to wait for the account `default`, which a controller creates shortly after the
/// namespace.
pub(crate) async fn admit_account(
    storage: &Storage,
    name: &str,
    pod: &mut Value,
) -> Result<(), Status> {
    let namespace = pod["metadata"]["namespace"].as_str();
    let account = pod["spec"]["serviceAccountName"].as_str();
    let (Some(namespace), Some(account)) = (namespace, account) else { return Ok(()) };
    let AccountSettings { image_pull_secrets, automounts_token } =
        account_settings(storage, name, namespace, account).await?;
    let pod_secrets = pod["spec"]["imagePullSecrets"].as_array();
    // Each node may create pods for its containers of `docker run`. They get no Secrets.
    let is_docker_container = pod["metadata"]["labels"].get(LABEL_DOCKER_CONTAINER).is_some();
    if !is_docker_container
        && pod_secrets.is_none_or(Vec::is_empty)
        && !image_pull_secrets.is_empty()
    {
        pod["spec"]["imagePullSecrets"] = Value::from(image_pull_secrets);
    }
    if account_token::is_wanted(pod, automounts_token) {
        account_token::mount(pod, &clock::generate_name(account_token::VOLUME_PREFIX));
    }
    Ok(())
}

/// The settings in the service account of a pod. `default` has none until it exists.
async fn account_settings(
    storage: &Storage,
    pod: &str,
    namespace: &str,
    account: &str,
) -> Result<AccountSettings, Status> {
    let load = |read| storage.load(SERVICE_ACCOUNTS, Some(namespace), account, read);
    let result = match load(Read::Local).await {
        // This member's copy of the store may be stale.
        Err(status) if status.is_not_found() && account != SERVICE_ACCOUNT_DEFAULT => {
            load(Read::Linearizable).await
        }
        result => result,
    };
    match result {
        Ok(account) => AccountSettings::read(&account).map_err(|e| object_error(&e)),
        Err(status) if !status.is_not_found() => Err(status),
        Err(_) if account == SERVICE_ACCOUNT_DEFAULT => Ok(AccountSettings::default()),
        Err(status) => {
            let why = format!(
                "error looking up service account {namespace}/{account}: {}",
                status.message
            );
            Err(Status::forbidden(PODS, pod, &why))
        }
    }
}
