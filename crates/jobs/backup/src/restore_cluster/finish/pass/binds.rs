//! Brings each saved bind back at its path, on the node that takes the place of its own.

use std::collections::BTreeMap;

use pontoon_cache::Cache;
use pontoon_controllers::volumes::binds::BindRecord;
use pontoon_restic::Repository;
use pontoon_volumes::restore::awaited::AwaitedVolume;
use pontoon_volumes::{AwaitedBind, BindRestorer};

use super::{Pass, Problems};

/// The binds that await their files.
pub(super) fn awaited_binds(cache: &Cache) -> Vec<(AwaitedVolume, BindRecord)> {
    let volumes = AwaitedVolume::all(cache).into_iter();
    volumes.filter_map(|(name, volume)| Some((volume, BindRecord::named(cache, &name)?))).collect()
}

/// The other volumes that await their data. Those that were saved with a bind go where it goes.
pub(super) fn awaited_volumes(cache: &Cache) -> BTreeMap<String, AwaitedVolume> {
    let mut volumes = AwaitedVolume::all(cache);
    for (bind, _) in awaited_binds(cache) {
        volumes.remove(&bind.volume);
        let Some((snapshot, _)) = bind.backup() else { continue };
        for volume in volumes.values_mut() {
            volume.has_containers |= volume.backup().is_some_and(|(own, _)| own == snapshot);
        }
    }
    volumes
}

impl Pass<'_> {
    pub(super) async fn restore_binds(
        &self,
        heirs: &BTreeMap<String, String>,
        repository: &Repository,
        problems: &mut Problems,
    ) {
        let binds = awaited_binds(&self.volumes.view.read());
        for (volume, record) in &binds {
            let name = format!("{}@{}", record.bind.path, record.node);
            let command = format!("pontoon volume restore {name}");
            let Some(node) = heirs.get(&record.node) else {
                problems.add(format!(
                    "{name} needs a destination node; choose one with `{command} --node NODE`"
                ));
                continue;
            };

            let report = |step: String| {
                self.change(|progress| progress.step = format!("restoring {name}, {step}"))
            };
            let (bind, accepts_any) = ((volume, record), self.plan.allow_empty);
            let restored = BindRestorer::new(self.volumes).restore_awaited_bind(
                bind,
                node,
                repository,
                accepts_any,
                &report,
            );
            match (restored.await, volume.backup()) {
                (Ok(AwaitedBind::Restored), _) => {
                    self.change(|progress| progress.volumes += 1);
                    self.note(format!("restored {name} on node {node}{}", volume.as_of()));
                }
                (Ok(AwaitedBind::Kept), _) => {
                    self.note(format!(
                        "{name} is not restored; the existing files on node {node} were kept"
                    ));
                }
                (Ok(AwaitedBind::Undecided), Some((snapshot, _))) => problems.add(format!(
                    "{name} is not restored, because node {node} already has files at that path. \
                     To keep the existing files, add --allow-empty. To move them aside and \
                     restore the backup, run `{command} --backup {snapshot:.8} --node {node} \
                     --overwrite`"
                )),
                (Ok(AwaitedBind::ConfiguresHost), Some((snapshot, _))) => problems.add(format!(
                    "{name} is not restored, because its files could change the server's \
                     configuration; if you trust this backup, run `{command} --backup \
                     {snapshot:.8} --node {node}`"
                )),
                (Ok(_), None) => problems.add(format!(
                    "{name} has no backup, so the services that use it can't start. To start them \
                     with the files that are now on node {node}, add --allow-empty"
                )),
                (Err(error), _) => {
                    problems.add_failure(format!("cannot restore {name}: {}", error.message));
                }
            }
        }
    }
}
