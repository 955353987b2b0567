//! Creates the claim of a pair's second seat, with the class and the size of the first one's. The
//! seat's service would ask for what the stack's files say. But the cluster's default class may
//! have changed since the database got its volume, and that volume may have grown.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use pontoon_apiserver::WriteOptions;
use pontoon_compose::{DesiredService, plain_message};
use pontoon_docker_types::error::{DockerResult, invalid};
use pontoon_docker_types::spec::TaskMount;
use pontoon_model::postgres_pair::PostgresPair;
use pontoon_model::resource::PERSISTENT_VOLUME_CLAIMS;
use pontoon_model::volumes::class_of_claim;
use serde_json::json;

use crate::apply::account::Account;
use crate::apply::pairs::PairError;

/// Does nothing for named volumes. The claim gets no volume until the seat has a pod.
pub(super) async fn create_for_peer(
    account: &Account<'_>,
    pair: &PostgresPair,
    peer: &DesiredService,
) -> Result<(), PairError> {
    let spec = &pair.spec;
    let mount = peer.spec.mounts().find(|mount| mount.source == spec.peer.volume);
    let (Some(home), Some(name), Some(mount)) = (&spec.home.claim, &spec.peer.claim, mount) else {
        return Ok(());
    };
    let attempt = || create(account, home, mount);
    let written = account.write("create", "persistentvolumeclaim", name, attempt).await;
    written.map(drop).map_err(|why| PairError::Claim {
        database: spec.database.clone(),
        cause: plain_message(&why.message).to_string(),
    })
}

async fn create(account: &Account<'_>, home: &str, mount: &TaskMount) -> DockerResult<bool> {
    let access = &account.access;
    let namespace = Some(account.stack.namespace.as_str());
    let home = access.objects.get_as::<PersistentVolumeClaim>(namespace, home).await?;
    let mut claim = mount.claim().map_err(invalid)?;
    claim["spec"]["storageClassName"] = json!(class_of_claim(&home));
    claim["spec"]["resources"] = json!(home.spec.and_then(|spec| spec.resources));

    let options = WriteOptions::by("docker");
    match access.objects.create(PERSISTENT_VOLUME_CLAIMS, namespace, claim, &options).await {
        Ok(written) => access.view.apply_written(written),
        Err(status) if status.is_already_exists() => return Ok(false),
        Err(status) => return Err(status.into()),
    }
    Ok(true)
}
