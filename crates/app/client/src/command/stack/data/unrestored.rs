//! The volumes and host paths that a rollback with data leaves as they are, and their backups.

use std::collections::BTreeSet;
use std::time::Duration;

use jiff::Timestamp;
use pontoon_admin_types::data::backups::{Backup, BackupList};
use pontoon_http::percent::encode;
use pontoon_model::grant::arguments;
use pontoon_stack_types::StackDeployment;
use pontoon_stack_types::plan::{DestructiveChange, PlannedAction};
use tokio::time::{Instant, timeout_at};

use super::copies;
use crate::command::stack::client::StackClient;
use crate::command::volume::cells::age;

/// A backup target that doesn't respond must not hold up a rollback for long.
const LIST_TIMEOUT: Duration = Duration::from_secs(10);

/// Asks for consent if some data has no snapshot, and so would stay newer than the rest.
pub(super) async fn review(
    client: StackClient<'_>,
    history: &[StackDeployment],
    target: u32,
    migration: &StackDeployment,
) -> Option<DestructiveChange> {
    let names = Vec::from_iter(without_snapshot(history, target, migration));
    let until = copies(migration).first().filter(|_| !names.is_empty())?.created;
    let mut sentences = vec![format!(
        "there is no snapshot of {} from before deployment {}, so that data would be newer than \
         the restored volumes",
        names.join(", "),
        migration.spec.number
    )];

    let deadline = Instant::now() + LIST_TIMEOUT;
    for name in names {
        let query = format!("namespace={}&volume={}", encode(client.namespace), encode(name));
        let path = format!("/pontoon/v1/backups/snapshots?{query}");
        let listing = client.cluster.get_as::<BackupList>(&path);
        // Backups may be off, or hidden from this user.
        if let Ok(Ok(listed)) = timeout_at(deadline, listing).await {
            sentences.extend(advice(name, client.namespace, &listed.known.snapshots, until));
        }
    }
    Some(DestructiveChange::new("data=partial".to_owned(), sentences.join(". ")))
}

/// The data that a deployment since the target has changed without a snapshot.
fn without_snapshot<'h>(
    history: &'h [StackDeployment],
    target: u32,
    migration: &StackDeployment,
) -> BTreeSet<&'h str> {
    let restored = BTreeSet::from_iter(copies(migration).iter().flat_map(|copy| &copy.volumes));
    let first = migration.spec.number.min(target.saturating_add(1));
    let undone = history.iter().filter(|deployment| deployment.spec.number >= first);
    let changes = undone.filter_map(|it| it.status.plan.as_ref()).flat_map(|plan| &plan.changes);
    let skipped = changes.filter(|it| it.action == PlannedAction::Skip).map(|it| &it.name);
    skipped.filter(|name| !restored.contains(name)).map(String::as_str).collect()
}

/// Names the command that restores the last backup from before `until`, if there is one.
fn advice(name: &str, namespace: &str, backups: &[Backup], until: Timestamp) -> Option<String> {
    let earlier = backups.iter().filter(|backup| backup.time <= until && !backup.damaged);
    let Backup { id, time, .. } = earlier.max_by_key(|backup| backup.time)?;
    let options = match name.starts_with('/') {
        true => "--overwrite".to_owned(),
        false => format!("--only -n {namespace}"),
    };
    Some(format!(
        "To restore {name} from its backup of {} ago, run `pontoon volume restore {} --backup \
         {id:.8} {options}` after the rollback",
        age(*time),
        arguments([name])
    ))
}

#[cfg(test)]
mod tests {
    use pontoon_stack_types::DataCopy;
    use pontoon_stack_types::plan::{DeploymentPlan, PlannedChange, PlannedKind};

    use super::*;

    #[test]
    fn all_data_that_was_skipped_since_the_target_is_left_out() {
        let skipped = [(1, "gone"), (2, "/srv/early"), (3, "files"), (4, "/srv/late"), (5, "db")];
        let mut history = skipped.map(|(number, name)| {
            let line = PlannedChange::new(PlannedAction::Skip, PlannedKind::Copy, name, "");
            let mut deployment = StackDeployment::default();
            deployment.spec.number = number;
            deployment.status.plan =
                Some(DeploymentPlan { changes: vec![line], ..DeploymentPlan::default() });
            deployment
        });
        let snapshot = DataCopy { volumes: vec!["db".to_owned()], ..DataCopy::default() };
        history[2].status.copies = Some(vec![snapshot]);

        let left = |target| Vec::from_iter(without_snapshot(&history, target, &history[2]));
        assert_eq!(left(1), ["/srv/early", "/srv/late", "files"]);
        assert_eq!(left(4), ["/srv/late", "files"]);
    }

    #[test]
    fn the_advice_names_the_last_intact_backup_before_the_migration() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let backups = [10, 20, 30, 40].map(|second| Backup {
            id: format!("{second:08}abc"),
            time: at(second),
            damaged: second == 30,
            ..Backup::default()
        });
        let text = |name, second| advice(name, "shop", &backups, at(second)).unwrap_or_default();

        assert!(text("/srv/a", 35).contains("restore /srv/a --backup 00000020 --overwrite`"));
        assert!(text("files", 15).contains("restore files --backup 00000010 --only -n shop`"));
        assert_eq!(text("/srv/a", 5), "");
    }
}
