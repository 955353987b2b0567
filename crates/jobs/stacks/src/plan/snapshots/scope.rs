//! Which services get a snapshot of their volumes before a deployment. Pure.

use pontoon_cache::Cache;
use pontoon_compose::{DesiredService, DesiredStack};
use pontoon_docker_types::app::AppService;
use pontoon_services::mounted::Mounted;
use pontoon_stack_types::{StackDeployment, StackVersion};

use crate::plan::host_needs::HostNeeds;
use crate::plan::images::choice::follows_another;
use crate::plan::images::digest_of;
use crate::read::history;
use crate::shared::workloads::present_spec;

pub(crate) struct SnapshotScope<'s> {
    pub desired: &'s DesiredStack,
    /// The services with data that get another registry image, or a build on another base image.
    pub upgraded: Vec<&'s DesiredService>,
}

impl<'s> SnapshotScope<'s> {
    /// `desired` has the pinned images of `version`.
    pub(crate) fn new(
        desired: &'s DesiredStack,
        version: &StackVersion,
        earlier: &[StackDeployment],
        cache: &Cache,
    ) -> Self {
        let old = history::current(earlier).map(|current| &current.spec.version);
        let is_upgraded = |service: &&DesiredService| {
            let present = present_spec(&desired.name.namespace, &service.spec.name, cache);
            let Some(present) = present else { return false };
            service.images().iter().zip(present.configs()).any(|((name, new), running)| {
                // A new tag has no digest if its registry didn't respond.
                digest_of(new) != digest_of(&running.image)
                    || old.is_some_and(|old| has_other_base(name, old, version))
            })
        };
        if version.is_database_change() {
            let retagged = old.map(|old| retagged_databases(old, version)).unwrap_or_default();
            let services = desired.services.iter().filter(|it| retagged.contains(&&it.name));
            return Self { desired, upgraded: services.collect() };
        }
        let services = desired.services.iter().filter(|_| !desired.is_rollback);
        let with_data = services.filter(|service| has_data(desired, service, &service.spec));
        Self { desired, upgraded: with_data.filter(is_upgraded).collect() }
    }

    /// Whether the deployment runs a pre-deploy command or a migration job.
    pub(crate) fn has_migration(&self) -> bool {
        !self.desired.steps.is_empty()
            || self.upgraded.iter().any(|service| has_job(self.desired, service))
    }

    /// A migration can change the data of any service.
    pub(crate) fn services(&self) -> Vec<&'s DesiredService> {
        match self.has_migration() {
            true => self.desired.services.iter().chain(&self.desired.steps).collect(),
            false => self.upgraded.clone(),
        }
    }
}

/// The added databases that get another image on the same volume.
fn retagged_databases<'v>(old: &StackVersion, new: &'v StackVersion) -> Vec<&'v String> {
    let added = new.controls.databases.iter().filter(|(_, record)| record.added.is_some());
    let retagged = added.filter(|(name, record)| {
        let before = old.controls.databases.get(*name).and_then(|it| it.data.as_ref());
        let data = before.zip(record.data.as_ref());
        data.is_some_and(|(old, new)| old.volume == new.volume && old.image != new.image)
    });
    retagged.map(|(name, _)| name).collect()
}

/// Whether an update of a service with this specification can change data.
pub(crate) fn has_data(
    desired: &DesiredStack,
    service: &DesiredService,
    spec: &AppService,
) -> bool {
    Mounted::all(spec).iter().any(holds_data)
        || !HostNeeds::of(spec).written.is_empty()
        || desired.steps.iter().any(|step| step.name == service.name)
        || has_job(desired, service)
}

/// Whether a job, such as a migration, runs this service's image and is updated with it.
fn has_job(desired: &DesiredStack, service: &DesiredService) -> bool {
    let image = &service.spec.container.config.image;
    let mut same = desired.services.iter().filter(|it| it.spec.container.config.image == *image);
    same.any(|other| follows_another(desired, other))
}

pub(crate) fn holds_data(volume: &Mounted) -> bool {
    let kind = volume.mount.volume_options.driver_config.options.get("type");
    !volume.mount.read_only && kind.is_none_or(|kind| kind != "tmpfs")
}

fn has_other_base(service: &str, old: &StackVersion, new: &StackVersion) -> bool {
    let Some(((_, old), (_, new))) = old.build_of(service).zip(new.build_of(service)) else {
        return false;
    };
    !old.base_images.is_empty() && old.base_images != new.base_images
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::read::needs::tests::{cache_with, desired};

    fn stack(digits: [char; 3], web: &str) -> DesiredStack {
        let [db, files, app] =
            digits.map(|digit| format!("a@sha256:{}", digit.to_string().repeat(64)));
        let file = format!(
            "services:
  db: {{image: '{db}', volumes: ['db:/data']}}
  files: {{image: '{files}', volumes: ['files:/data']}}
  web: {{image: '{app}', volumes: ['files:/data:ro'], {web}}}
volumes: {{db: {{}}, files: {{}}}}"
        );
        desired("default", "shop", &file)
    }

    fn snapshotted(new: &DesiredStack) -> Vec<&str> {
        let cache = cache_with(&[&stack(['1'; 3], "")]);
        let scope = SnapshotScope::new(new, &StackVersion::default(), &[], &cache);
        scope.services().into_iter().map(|service| service.name.as_str()).collect()
    }

    #[test]
    fn only_upgraded_services_with_data_get_a_snapshot() {
        assert!(snapshotted(&stack(['1'; 3], "")).is_empty());
        assert_eq!(snapshotted(&stack(['2', '1', '2'], "")), ["db"]);
        assert!(snapshotted(&DesiredStack { is_rollback: true, ..stack(['2'; 3], "") }).is_empty());

        let migrating = stack(['1'; 3], "x-pre_deploy: {command: migrate}");
        assert_eq!(snapshotted(&migrating), ["db", "files", "web", "web"]);
    }

    #[test]
    fn a_migration_job_and_an_unresolved_tag_get_snapshots_too() {
        let shop = |app: char, db: &str| {
            let app = format!("app@sha256:{}", app.to_string().repeat(64));
            let file = format!(
                "services:
  db: {{image: '{db}', volumes: ['db:/data']}}
  migrate: {{image: '{app}'}}
  web: {{image: '{app}', depends_on: {{migrate: {{condition: service_completed_successfully}}}}}}
volumes: {{db: {{}}}}"
            );
            desired("default", "shop", &file)
        };
        let db = format!("db:16@sha256:{}", "0".repeat(64));
        let cache = cache_with(&[&shop('1', &db)]);
        let covers_db = |new: DesiredStack| {
            let scope = SnapshotScope::new(&new, &StackVersion::default(), &[], &cache);
            scope.services().iter().any(|service| service.name == "db")
        };

        assert!(!covers_db(shop('1', &db)));
        assert!(covers_db(shop('2', &db)));
        assert!(covers_db(shop('1', "db:17")));
    }
}
