//! Decides whether a failed deployment may take a database's new data away again. Pure.
//!
//! Unless it is an upgrade's, the new server accepts writes as soon as it starts. A rollback would
//! hide those from the app, so it only happens if that server has never started.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use pontoon_compose::databases::volume_name;
use pontoon_model::pod_state::PodExt;
use pontoon_stack_types::{CopyOrigin, StackDatabase};

/// A database during a deployment that has failed.
pub(crate) struct SwitchedDatabase<'s> {
    pub stack: &'s str,
    /// Its records in the last successful deployment, and in the failed one.
    pub old: &'s StackDatabase,
    pub new: &'s StackDatabase,
    /// The sources of the mounts that its service has now.
    pub mounts: &'s [String],
    pub pods: &'s [Arc<Pod>],
    pub is_alive: &'s dyn Fn(&str) -> bool,
}

impl SwitchedDatabase<'_> {
    /// Whether the app may be writing to the new data.
    pub(crate) fn is_committed(&self) -> bool {
        self.is_writable_switch() && self.has_new_volume() && self.may_have_served()
    }

    fn is_writable_switch(&self) -> bool {
        let Self { old, new, .. } = self;
        let origin = match (&old.copy, &old.previous) {
            _ if old.data == new.data || old.added != new.added => return false,
            (Some(copy), _) if new.data.as_ref() == Some(&copy.data) => &copy.origin,
            // The data from before an upgrade is still read-only.
            (_, Some(undone)) if new.previous.is_none() => &undone.replaced_by,
            _ => return false,
        };
        *origin != CopyOrigin::Upgrade
    }

    /// A record doesn't name the volume in the stack's files, so one side may be unknown.
    fn has_new_volume(&self) -> bool {
        let is_mounted = |record: &StackDatabase| {
            let data = record.data.as_ref().filter(|data| !data.volume.is_empty())?;
            Some(self.mounts.contains(&volume_name(self.stack, &data.volume)))
        };
        is_mounted(self.new).or(is_mounted(self.old).map(|is_old| !is_old)) == Some(true)
    }

    /// A pod that waits for a node may replace one that has run. An undo can't be undone, so it is
    /// also rolled back if its server crashes. The volume then stays as the undo.
    fn may_have_served(&self) -> bool {
        let is_undo = self.new.previous.is_none();
        let may_have_served = |pod: &Arc<Pod>| {
            let has_crashed = pod.restarts() > 0 || has_exited(pod);
            pod.is_ready()
                || !pod.node_name().is_some_and(self.is_alive)
                || if has_crashed { !is_undo } else { pod.is_running_unready() }
        };
        let mut pods = self.pods.iter().filter(|pod| !pod.is_terminating()).peekable();
        pods.peek().is_none() || pods.any(may_have_served)
    }
}

fn has_exited(pod: &Pod) -> bool {
    let containers = pod.status.iter().flat_map(|it| it.container_statuses.iter().flatten());
    let mut states = containers.flat_map(|it| it.state.iter().chain(&it.last_state));
    states.any(|state| state.terminated.is_some())
}

#[cfg(test)]
mod tests {
    use pontoon_stack_types::{DatabaseCopy, DatabaseData, PreviousData};
    use serde_json::json;

    use super::*;

    fn data(volume: &str) -> DatabaseData {
        DatabaseData { volume: volume.to_owned(), ..DatabaseData::default() }
    }

    /// The records before and after a switch from the volume in the stack's files to `new`.
    fn switch(origin: CopyOrigin) -> (StackDatabase, StackDatabase) {
        let previous = PreviousData { replaced_by: origin.clone(), ..PreviousData::default() };
        let copy = DatabaseCopy { data: data("new"), origin, ..DatabaseCopy::default() };
        let empty = StackDatabase::default;
        (
            StackDatabase { copy: Some(copy), ..empty() },
            StackDatabase { data: Some(data("new")), previous: Some(previous), ..empty() },
        )
    }

    fn unready_pod(node: Option<&str>, state: &str, restarts: i32) -> Arc<Pod> {
        let ready = json!({"type": "Ready", "status": "False", "reason": "ContainersNotReady"});
        let container = json!({
            "name": "db", "image": "", "imageID": "", "ready": false,
            "restartCount": restarts, "state": {state: {"exitCode": 137}},
        });
        let pod = json!({
            "spec": {"nodeName": node, "containers": []},
            "status": {"conditions": [ready], "containerStatuses": [container]},
        });
        Arc::new(serde_json::from_value(pod).unwrap())
    }

    fn is_committed(
        (old, new): (&StackDatabase, &StackDatabase),
        mounted: &str,
        pods: &[Arc<Pod>],
    ) -> bool {
        let mounts = &[format!("shop_{mounted}")];
        let is_alive = &|node: &str| node == "alive";
        SwitchedDatabase { stack: "shop", old, new, mounts, pods, is_alive }.is_committed()
    }

    #[test]
    fn only_a_writable_server_on_the_new_volume_commits_a_switch() {
        let running = [unready_pod(Some("alive"), "running", 0)];
        let (importing, imported) = switch(CopyOrigin::Import);
        let (upgrading, upgraded) = switch(CopyOrigin::Upgrade);
        let plain = StackDatabase::default();

        for (case, records, mounted, expected) in [
            ("import", (&importing, &imported), "new", true),
            ("import that hasn't reached the service", (&importing, &imported), "files", false),
            ("undo of an import", (&imported, &plain), "files", true),
            ("undo that hasn't reached the service", (&imported, &plain), "new", false),
            ("upgrade", (&upgrading, &upgraded), "new", false),
            ("undo of an upgrade", (&upgraded, &plain), "files", false),
            ("new copy", (&plain, &importing), "files", false),
        ] {
            assert_eq!(is_committed(records, mounted, &running), expected, "{case}");
        }
    }

    #[test]
    fn a_switch_is_only_rolled_back_if_its_server_has_never_started() {
        let (old, new) = switch(CopyOrigin::Import);
        let plain = StackDatabase::default();
        for (case, pod, commits_switch, commits_undo) in [
            ("unhealthy", Some(unready_pod(Some("alive"), "running", 0)), true, true),
            ("on a silent node", Some(unready_pod(Some("silent"), "waiting", 0)), true, true),
            ("evicted", Some(unready_pod(None, "waiting", 0)), true, true),
            ("deleted", None, true, true),
            ("killed", Some(unready_pod(Some("alive"), "terminated", 0)), true, false),
            ("crashing", Some(unready_pod(Some("alive"), "waiting", 2)), true, false),
            ("never started", Some(unready_pod(Some("alive"), "waiting", 0)), false, false),
        ] {
            let pods = pod.as_slice();
            assert_eq!(is_committed((&old, &new), "new", pods), commits_switch, "{case}");
            assert_eq!(is_committed((&new, &plain), "files", pods), commits_undo, "{case}");
        }
    }
}
