//! Offers a dump to the databases that backups pause.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Container, PersistentVolumeClaim, Pod};
use pontoon_backup_types::ClaimOptions;
use pontoon_backup_types::hooks::{DumpMethod, DumpOptions, option};
use pontoon_cache::Cache;
use pontoon_controllers::volumes::pods_using_claim;
use pontoon_database_engines::{DumpPreset, Engine};
use pontoon_model::docker_volumes::docker_name;
use pontoon_model::names::{ANNOTATION_BACKUP_DUMP, ANNOTATION_CONTAINER};
use pontoon_model::pod_state::PodExt;

/// One sentence for each volume of a known image for which a preset would work.
pub fn dump_offers(cache: &Cache) -> Vec<String> {
    let claims = cache.list::<PersistentVolumeClaim>(None);
    let saved = claims.filter(|claim| !ClaimOptions::of(claim).is_opted_out);
    let offers = saved.filter_map(|claim| {
        let meta = &claim.metadata;
        let pods = pods_using_claim(cache, meta.namespace.as_deref()?, meta.name.as_deref()?);
        pods.iter().filter(|pod| !pod.is_finished()).find_map(|pod| offer(pod, claim))
    });
    offers.collect::<BTreeSet<_>>().into_iter().collect()
}

fn offer(pod: &Pod, claim: &PersistentVolumeClaim) -> Option<String> {
    let mut containers =
        pod.spec.as_ref()?.containers.iter().filter(|container| starts_server(container));
    let preset =
        containers.find_map(|container| DumpPreset::of_image(container.image.as_deref()?))?;
    let dump = DumpOptions::with_method(pod, DumpMethod::Preset(preset)).ok()?;

    let meta = &claim.metadata;
    let (namespace, name) = (meta.namespace.as_deref()?, meta.name.as_deref()?);
    let has_dump = option(pod, ANNOTATION_BACKUP_DUMP).is_some();
    if has_dump || !dump.replaces(pod, None, name, docker_name(meta)) {
        return None;
    }

    let volume = docker_name(meta).map_or_else(|| format!("{namespace}/{name}"), str::to_owned);
    let place = match option(pod, ANNOTATION_CONTAINER) {
        Some(_) => "label on the service or container",
        None => "annotation on the pod template",
    };
    Some(format!(
        "Backups pause the database in {volume}. To back it up without a pause, set the \
         `{ANNOTATION_BACKUP_DUMP}: {}` {place}.",
        preset.name
    ))
}

/// Whether the command is that of a database's server. The same images also serve as clients.
fn starts_server(container: &Container) -> bool {
    let mut words = container.command.iter().chain(&container.args).flatten();
    words.find(|word| !word.ends_with("docker-entrypoint.sh")).is_none_or(|first| {
        let program = first.rsplit('/').next();
        first.starts_with('-') || program.and_then(Engine::of_program).is_some()
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn offered(image: &str, annotations: &Value) -> Option<String> {
        let mount = json!({"name": "data", "mountPath": "/var/lib/mysql"});
        let pod = json!({
            "metadata": {"name": "db", "annotations": annotations},
            "spec": {
                "containers": [{"name": "db", "image": image, "volumeMounts": [mount]}],
                "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "rows"}}],
            },
        });
        let claim = json!({"metadata": {"namespace": "shop", "name": "rows"}});
        offer(&serde_json::from_value(pod).unwrap(), &serde_json::from_value(claim).unwrap())
    }

    #[test]
    fn a_client_is_not_taken_for_a_server() {
        for (container, expected) in [
            (json!({"name": "db", "args": ["-c", "fsync=on"]}), true),
            (json!({"name": "db", "command": ["docker-entrypoint.sh"], "args": ["mysqld"]}), true),
            (json!({"name": "db", "command": ["/usr/bin/postgres"]}), true),
            (json!({"name": "db", "command": ["sleep", "9"]}), false),
            (json!({"name": "db", "args": ["psql", "-U", "postgres"]}), false),
        ] {
            let container: Container = serde_json::from_value(container).unwrap();
            assert_eq!(starts_server(&container), expected, "{container:?}");
        }
    }

    #[test]
    fn a_known_image_without_a_dump_gets_the_offer() {
        let offer = offered("mariadb:11", &json!({})).unwrap();
        assert!(offer.contains("shop/rows") && offer.contains("backup-dump: mariadb`"), "{offer}");

        assert_eq!(offered("mariadb:11", &json!({ANNOTATION_BACKUP_DUMP: "mariadb"})), None);
        assert_eq!(offered("shop:1", &json!({})), None);
    }
}
