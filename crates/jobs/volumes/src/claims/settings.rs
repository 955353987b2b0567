//! `pontoon volume set`: changes a volume's options, which are annotations of its claim. A later
//! deploy only overrides an option whose label has changed.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use pontoon_admin_types::data::volumes::VolumeSettings;
use pontoon_apiserver::{Patch, WriteOptions, WrittenPart};
use pontoon_backup_types::ClaimOptions;
use pontoon_cluster::rpc::RpcError;
use pontoon_controllers::volumes::binds::BindRecord;
use pontoon_data_wire::ClaimName;
use pontoon_model::mounted_paths::MountedPath;
use pontoon_model::names::{
    ANNOTATION_BACKUP, ANNOTATION_BACKUP_EXCLUDE, ANNOTATION_COPIES, NAMESPACE_SYSTEM,
};
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource::PERSISTENT_VOLUME_CLAIMS;
use serde_json::{Map, Value, json};

use super::Claims;
use crate::bind_records::BindClaims;
use crate::coordinator::named::user_name;
use crate::locks::{LockedVolume, VolumeLocks};
use crate::sets;
use crate::snapshots::health::has_one_node;
use crate::snapshots::rules::CopySchedule;

const OFF: &str = "off";

/// The options to change, as the user has typed them.
#[derive(Clone, Debug, Default)]
pub struct SettingsChange {
    /// A schedule, only its interval, or `off`.
    pub snapshots: Option<String>,
    /// `on`, `off`, or a value of `pontoon.io/backup`.
    pub backup: Option<String>,
}

impl SettingsChange {
    /// The annotations to write. Null removes one.
    fn annotations(&self) -> Result<Map<String, Value>, RpcError> {
        let mut annotations = Map::new();
        if let Some(text) = &self.snapshots {
            annotations.insert(ANNOTATION_COPIES.to_owned(), json!(schedule(text)?));
        }
        if let Some(text) = &self.backup {
            annotations.insert(ANNOTATION_BACKUP.to_owned(), json!(backup_option(text)?));
        }
        Ok(annotations)
    }
}

fn schedule(text: &str) -> Result<Option<String>, RpcError> {
    if text == OFF {
        return Ok(None);
    }
    let is_interval = text.starts_with(|first: char| first.is_ascii_digit());
    let text = if is_interval { format!("every={text}") } else { text.to_owned() };
    text.parse::<CopySchedule>()
        .map_err(|why| RpcError::bad_request(format!("invalid snapshot schedule: {why}")))?;
    Ok(Some(text))
}

fn backup_option(text: &str) -> Result<&str, RpcError> {
    let text = match text {
        "on" => "true",
        OFF => "false",
        other => other,
    };
    let mut claim = PersistentVolumeClaim::default();
    claim.metadata.annotations = Some([(ANNOTATION_BACKUP.to_owned(), text.to_owned())].into());
    ClaimOptions::of(&claim).mistake.map_or(Ok(text), |why| Err(RpcError::bad_request(why)))
}

impl Claims<'_> {
    /// # Errors
    /// If an option is invalid or doesn't apply to the volume, or the volume doesn't exist.
    pub async fn change_settings(
        self,
        name: &ClaimName,
        change: &SettingsChange,
    ) -> Result<VolumeSettings, RpcError> {
        let annotations = change.annotations()?;
        let Some(claim) = self.coordinator.claim(name).await? else {
            return Err(RpcError::not_found(format!(
                "volume {:?} not found; see `pontoon volume ls -A`",
                name.name
            )));
        };
        let bind = BindRecord::named(&self.coordinator.view.read(), &name.name);
        if let Some(record) = bind.filter(|_| name.namespace == NAMESPACE_SYSTEM) {
            return self.end_bind_backups(&claim, &record, &annotations).await;
        }

        let is_scheduled = annotations.get(ANNOTATION_COPIES).is_some_and(Value::is_string);
        if is_scheduled && self.coordinator.has_volume(name).await? {
            // Refuses the storage that has no snapshots.
            self.coordinator.find(name).await?;
        }

        let metadata = json!({"uid": claim.metadata.uid, "annotations": annotations});
        let patch = Patch::Merge(json!({ "metadata": metadata }));
        let options = WriteOptions::default();
        let written = self.coordinator.objects.patch(
            PERSISTENT_VOLUME_CLAIMS,
            Some(&name.namespace),
            &name.name,
            &patch,
            WrittenPart::None,
            &options,
        );
        self.coordinator.view.apply_written(written.await?);

        let value = |key: &str| match annotations.get(key) {
            Some(new) => new.as_str().map(str::to_owned),
            None => claim.metadata.annotations.as_ref()?.get(key).cloned(),
        };
        Ok(VolumeSettings {
            schedule: value(ANNOTATION_COPIES),
            backup: value(ANNOTATION_BACKUP),
            warning: is_scheduled.then(|| self.schedule_warning(name)).flatten(),
        })
    }

    /// Why a valid schedule may not protect the app.
    fn schedule_warning(self, name: &ClaimName) -> Option<String> {
        if has_one_node(&self.coordinator.view.read()) {
            return Some(
                "the cluster has one node, so the snapshots are on the same disk as the volume; \
                 only backups protect your data if that disk fails"
                    .to_owned(),
            );
        }
        if self.coordinator.live_nodes().len() < 2 {
            return Some(
                "scheduled snapshots are stored on other nodes, so none are taken until another \
                 node is up"
                    .to_owned(),
            );
        }

        let unscheduled = {
            let cache = self.coordinator.view.read();
            sets::other_claims(&cache, name).into_iter().find(|other| {
                let other = cache.get::<PersistentVolumeClaim>(Some(&name.namespace), other);
                let annotations = other.and_then(|it| it.metadata.annotations.as_ref());
                annotations.is_none_or(|all| !all.contains_key(ANNOTATION_COPIES))
            })?
        };
        let other = self.coordinator.shown(&ClaimName { name: unscheduled, ..name.clone() });
        Some(format!("your app also uses {other}; give it a schedule too, so the snapshots match"))
    }

    /// A bind mount's options are labels of its service, so only a removed service's bind mount can
    /// be changed here. No file is deleted.
    async fn end_bind_backups(
        self,
        claim: &PersistentVolumeClaim,
        record: &BindRecord,
        annotations: &Map<String, Value>,
    ) -> Result<VolumeSettings, RpcError> {
        let path = &record.bind.path;
        if Value::Object(annotations.clone()) != json!({ANNOTATION_BACKUP: "false"}) {
            return Err(RpcError::bad_request(format!(
                "{path} is a bind mount, so it only supports `--backup off`"
            )));
        }

        let user = self.coordinator.view.read().pods_on(&record.node).find_map(|pod| {
            let mounts = MountedPath::of_pod(pod);
            let is_user = mounts.iter().any(|mount| record.is_used_by(mount));
            (is_user && !pod.is_finished()).then(|| user_name(pod))
        });
        if let Some(user) = user {
            return Err(RpcError::conflict(format!(
                "{user} still mounts {path}; to stop backing it up, add its container path to the \
                 label {ANNOTATION_BACKUP_EXCLUDE}, and deploy"
            )));
        }

        let locked = LockedVolume::of_claim(claim);
        VolumeLocks::new(&self.coordinator.objects).check_free(&locked).await?;
        BindClaims::new(self.coordinator).delete_bind(&record.name).await?;
        Ok(VolumeSettings { backup: Some("false".to_owned()), ..VolumeSettings::default() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_become_valid_annotations() {
        let annotations = |snapshots: Option<&str>, backup: Option<&str>| {
            let [snapshots, backup] = [snapshots, backup].map(|text| text.map(str::to_owned));
            SettingsChange { snapshots, backup }.annotations().ok().map(Value::Object)
        };

        let hourly = json!({ANNOTATION_COPIES: "every=1h,keep=2"});
        assert_eq!(annotations(Some("1h,keep=2"), None), Some(hourly.clone()));
        assert_eq!(annotations(Some("every=1h,keep=2"), None), Some(hourly));
        let off = json!({ANNOTATION_COPIES: null, ANNOTATION_BACKUP: "false"});
        assert_eq!(annotations(Some("off"), Some("off")), Some(off));
        assert_eq!(annotations(Some("1s"), None), None);
        assert_eq!(annotations(Some(""), None), None);
        assert_eq!(annotations(None, Some("never")), None);
    }
}
