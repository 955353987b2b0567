//! A prune of 0.5.0 noted the newest snapshot of each repository in a ConfigMap, to notice if it
//! vanished. Those snapshots replace the inventory, which 0.5.0 didn't keep up to date.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::ConfigMap;
use pontoon_apiserver::{DeleteOptions, Objects};
use pontoon_backup::offsite::Inventory;
use pontoon_cluster::rpc::RpcError;
use pontoon_distribution::records::ImageRecords;
use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_model::resource::CONFIG_MAPS;
use pontoon_model::status::Status;
use pontoon_volumes::backup_access::{read_repository, read_settings};

use crate::{Context, Migration};

pub(crate) const MIGRATION: Migration =
    Migration { name: "backup-inventory", protocol: 10, run: |context| Box::pin(run(context)) };

const RECORD_NAME: &str = "pontoon-backup-kept";
/// Its value is a JSON map from `WRITER/SNAPSHOT` to the time of the prune.
const RECORD_KEY: &str = "since.json";

async fn run(context: &Context) -> Result<(), Status> {
    let objects = context.objects();
    let namespace = Some(NAMESPACE_SYSTEM);
    let record = match objects.get_as::<ConfigMap>(namespace, RECORD_NAME).await {
        Err(status) if status.is_not_found() => return Ok(()),
        record => record?,
    };
    let text = record.data.and_then(|mut data| data.remove(RECORD_KEY)).unwrap_or_default();
    // 0.5.0 ignored an unreadable record, too.
    let noted = serde_json::from_str(&text).unwrap_or_default();

    if let Err(error) = import(objects, noted).await {
        context.report(&CONFIG_MAPS.key(namespace, RECORD_NAME), &error.message);
        return Ok(());
    }
    objects.delete(CONFIG_MAPS, namespace, RECORD_NAME, &DeleteOptions::default()).await.map(drop)
}

async fn import(objects: &Objects, noted: BTreeMap<String, Timestamp>) -> Result<(), RpcError> {
    let Some(settings) = read_settings(objects).await? else { return Ok(()) };
    let target = read_repository(objects).await?;
    let writer = ImageRecords(objects.store().clone()).restored().await?;

    // Earlier settings may have had another target.
    let current = noted.iter().filter(|(_, time)| **time >= settings.since);
    let own = current.filter_map(|(key, _)| key.strip_prefix(&writer)?.strip_prefix('/'));
    let own = Vec::from_iter(own.map(str::to_owned));

    let target_id = target.id.as_deref().unwrap_or_default();
    let inventory = Inventory::new(objects.store().clone(), &writer, target_id);
    let outdated = Vec::from_iter(inventory.snapshots().await?);
    inventory.remove_snapshots(&outdated).await?;
    inventory.add_snapshots(&own).await
}

#[cfg(test)]
mod tests {
    use pontoon_restic::Repository;
    use pontoon_volumes::backup_access::{write_repository, write_settings};
    use serde_json::json;

    use super::*;
    use crate::testing::TestStore;

    #[tokio::test]
    async fn the_noted_snapshots_of_this_writer_and_target_replace_the_inventory() {
        let store = TestStore::new().await;
        let objects = &store.objects;
        objects.bootstrap().await.unwrap();
        let since = "2026-02-01T00:00:00Z";
        let settings =
            json!({"target": "/b", "everySeconds": 60, "start": since, "since": since, "keep": {}});
        write_settings(objects, &serde_json::from_value(settings).unwrap()).await.unwrap();
        let mut target = Repository::new("/b".parse().unwrap(), "password");
        target.id = Some("target".to_owned());
        write_repository(objects, &target).await.unwrap();

        let inventory = Inventory::new(objects.store().clone(), "0", "target");
        inventory.add_snapshots(&["outdated".to_owned()]).await.unwrap();
        let noted =
            json!({"0/newest": since, "0/earlier": "2026-01-01T00:00:00Z", "1/other": since});
        let metadata = json!({"namespace": NAMESPACE_SYSTEM, "name": RECORD_NAME});
        let record = json!({"metadata": metadata, "data": {RECORD_KEY: noted.to_string()}});
        store.put(CONFIG_MAPS, record).await;

        assert_eq!(store.migrate(&MIGRATION).await, []);

        assert_eq!(Vec::from_iter(inventory.snapshots().await.unwrap()), ["newest"]);
        let record = objects.get(CONFIG_MAPS, Some(NAMESPACE_SYSTEM), RECORD_NAME).await;
        assert!(record.unwrap_err().is_not_found());
    }
}
