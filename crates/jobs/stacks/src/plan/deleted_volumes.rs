//! Warns of new volumes that have the names of deleted ones.

use std::collections::BTreeSet;
use std::time::Duration;

use pontoon_model::names::NAMESPACE_DEFAULT;
use pontoon_stack_types::plan::{DeploymentPlan, PlannedAction, PlannedKind};
use pontoon_volumes::DeletedVolumes;

use crate::read::host::StackHost;

/// How long all nodes together may take to answer. A warning is not worth a longer delay.
const LIST_TIMEOUT: Duration = Duration::from_millis(500);

/// Asks the nodes only if the plan adds a volume.
pub(crate) async fn undelete_warnings(
    host: &StackHost,
    namespace: &str,
    plan: &DeploymentPlan,
) -> Vec<String> {
    let added = added_volumes(plan);
    if added.is_empty() {
        return Vec::new();
    }

    let deleted = DeletedVolumes::new(&host.volumes).deleted_names(namespace, LIST_TIMEOUT).await;
    added.intersection(&deleted).map(|name| warning(namespace, name)).collect()
}

fn added_volumes(plan: &DeploymentPlan) -> BTreeSet<String> {
    let volumes = plan.changes.iter().filter(|change| change.kind == PlannedKind::Volume);
    let added = volumes.filter(|change| {
        change.action == PlannedAction::Add && !change.detail.starts_with("copied")
    });
    added.map(|change| change.name.clone()).collect()
}

fn warning(namespace: &str, name: &str) -> String {
    let scope =
        if namespace == NAMESPACE_DEFAULT { String::new() } else { format!(" -n {namespace}") };
    format!(
        "{name} starts empty, but a deleted volume with this name can still be recovered; to \
         restore its data, run `pontoon volume undelete {name}{scope} --replace`"
    )
}

#[cfg(test)]
mod tests {
    use pontoon_stack_types::plan::PlannedChange;

    use super::*;

    #[test]
    fn only_new_volumes_are_looked_up() {
        let changes = vec![
            PlannedChange::new(PlannedAction::Add, PlannedKind::Service, "shop_db", ""),
            PlannedChange::new(PlannedAction::Add, PlannedKind::Volume, "shop_data", ""),
            PlannedChange::new(PlannedAction::Keep, PlannedKind::Volume, "shop_uploads", ""),
        ];
        let plan = DeploymentPlan { changes, ..DeploymentPlan::default() };

        assert_eq!(Vec::from_iter(added_volumes(&plan)), ["shop_data"]);
    }

    #[test]
    fn the_command_names_another_namespace() {
        assert!(warning("default", "db").contains("undelete db --replace"));
        assert!(warning("team", "db").contains("undelete db -n team --replace"));
    }
}
