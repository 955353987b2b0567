//! Lists and deletes claims, and binds them to volumes that already have data.

mod list;
mod names;
mod removal;
mod settings;

use std::time::Duration;

use pontoon_apiserver::{DeleteOptions, WriteOptions};
use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::ClaimName;
use pontoon_model::resource::{PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES};
use pontoon_model::volumes::volume_name;
use serde_json::{Value, json};

pub use self::names::{NameScope, TypedVolume};
pub use self::settings::SettingsChange;
use crate::coordinator::VolumeCoordinator;

/// How long the new volume may take to get its claim, and how often that is checked.
const BINDING_TIMEOUT: Duration = Duration::from_secs(60);
const BINDING_INTERVAL: Duration = Duration::from_millis(100);

/// Lists, binds and deletes claims.
#[derive(Clone, Copy)]
pub struct Claims<'a> {
    coordinator: &'a VolumeCoordinator,
}

impl<'a> Claims<'a> {
    #[must_use]
    pub fn new(coordinator: &'a VolumeCoordinator) -> Self {
        Self { coordinator }
    }

    /// Creates the claim if that is given, and waits until the claim has the volume. If another
    /// volume was faster, this one is deleted.
    pub(crate) async fn bind(
        self,
        claim: &ClaimName,
        volume: &str,
        new: Option<Value>,
    ) -> Result<(), RpcError> {
        let (namespace, options) = (Some(claim.namespace.as_str()), WriteOptions::default());
        let created = match new {
            Some(new) => {
                let created = self.coordinator.objects.create(
                    PERSISTENT_VOLUME_CLAIMS,
                    namespace,
                    new,
                    &options,
                );
                created.await.map(drop).map_err(RpcError::from)
            }
            None => Ok(()),
        };

        let is_bound = async {
            loop {
                let found = self.coordinator.claim(claim).await?;
                let phase = found.as_ref().and_then(|it| it.status.as_ref()?.phase.as_deref());
                if phase == Some("Bound") {
                    return Ok::<_, RpcError>(found.as_ref().and_then(volume_name) == Some(volume));
                }
                tokio::time::sleep(BINDING_INTERVAL).await;
            }
        };
        let refusal = match created {
            Err(refusal) => refusal,
            Ok(()) => match tokio::time::timeout(BINDING_TIMEOUT, is_bound).await {
                Ok(Ok(false)) => RpcError::conflict(format!(
                    "{claim} was bound to another volume during the restore; run the command \
                     again to replace that volume's data"
                )),
                Ok(bound) => return bound.map(drop),
                Err(_) => {
                    return Err(RpcError::unavailable(format!(
                        "the data is in the PersistentVolume {volume}, but {claim} is not bound to it yet; see `pontoon status`"
                    )));
                }
            },
        };

        self.coordinator
            .objects
            .delete(PERSISTENT_VOLUMES, None, volume, &DeleteOptions::default())
            .await?;
        Err(refusal)
    }
}

pub(crate) fn reference(claim: &ClaimName) -> Value {
    json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "namespace": claim.namespace, "name": claim.name,
    })
}
