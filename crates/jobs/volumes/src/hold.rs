//! Keeps the pods of a volume from starting while its data is moved or replaced. The hold is in the
//! PersistentVolume: no node matches its affinity then, so that pods wait for a node. Nodes refuse
//! held volumes as well, in case the scheduler has not seen the hold yet.
//!
//! The manager that holds a volume renews the hold. If that manager fails, the leader ends it, and
//! the application continues with the data that it had. A volume that awaits its data after the
//! restore of a cluster has none, so it stays held until it gets some.

pub(crate) mod operations;

use std::collections::BTreeMap;
use std::time::Duration;

use futures::FutureExt;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolume;
use pontoon_apiserver::Objects;
use pontoon_data_wire::requests::VolumeData;
use pontoon_manager::view::View;
use pontoon_model::names::{
    ANNOTATION_AWAITS_RESTORE, ANNOTATION_RESTORED_AT, ANNOTATION_VOLUME_HOLD as ANNOTATION,
    LABEL_HOSTNAME,
};
use pontoon_model::replicated::{Replication, is_data_path};
use pontoon_model::resource::PERSISTENT_VOLUMES;
use pontoon_model::status::Status;
use pontoon_model::volumes;
use serde_json::{Value, json};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use uuid::Uuid;

use crate::coordinator::VolumeCoordinator;

/// How often a hold is renewed, how often the leader checks that, and when an unrenewed hold
/// expires.
const RENEW_INTERVAL: Duration = Duration::from_secs(10);
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
const EXPIRES_AFTER: Duration = Duration::from_secs(60);
/// The pause between two tries to end a hold.
const RELEASE_PAUSE: Duration = Duration::from_secs(1);

/// The hold of a volume that awaits its data, while no command has taken it over.
const AWAITING: &str = "awaits-restore";
/// The start of the hold of a job that the leader runs.
const LEADER: &str = "leader-";

/// The location of a volume's data.
#[derive(Clone)]
pub(crate) struct VolumeLocation {
    pub node: String,
    /// The directory on that node.
    pub path: String,
    /// Whether a user has chosen this data in place of what the volume had.
    pub is_restored: bool,
}

/// A held volume.
pub(crate) struct VolumeHold {
    objects: Objects,
    volume: String,
    id: String,
    _renewal: AbortOnDropHandle<()>,
}

impl VolumeHold {
    /// Holds a volume that has this data. A stored operation can replace the data only once. Without
    /// an operation, this is for a job of the leader: it ends the hold of an earlier leader, which
    /// then cannot finish.
    ///
    /// # Errors
    /// When it is held already, or has other data by now.
    pub(crate) async fn take(
        coordinator: &VolumeCoordinator,
        data: &VolumeData,
    ) -> Result<Self, Status> {
        let objects = &coordinator.objects;
        let id = match &coordinator.operation {
            Some(operation) => operations::new_holder(operation),
            None => format!("{LEADER}{}", Uuid::new_v4().simple()),
        };
        let (holder, expected) = (id.clone(), data.clone());
        let hold = move |volume: &mut Value| {
            check_free(volume, &holder, &expected)?;
            set_hold(volume, &holder);
            Ok(())
        };
        let volume = data.volume.as_str();
        objects.relocate_volume(volume, hold).await?;
        let renewal = tokio::spawn(renew(objects.clone(), volume.to_owned(), id.clone()).boxed());
        Ok(Self {
            objects: objects.clone(),
            volume: volume.to_owned(),
            id,
            _renewal: AbortOnDropHandle::new(renewal),
        })
    }

    /// Ends holds, all at once. `locations` has the new location of each volume's data, or is empty
    /// if they stay. Tries again as long as it is unknown whether the store has made the change:
    /// its response may be lost.
    ///
    /// # Errors
    /// When a hold has expired: then the application may have started again with its former data.
    pub(crate) async fn release(
        holds: &[Self],
        locations: &[VolumeLocation],
    ) -> Result<(), Status> {
        let Some(Self { objects, .. }) = holds.first() else { return Ok(()) };
        let names: Vec<&str> = holds.iter().map(|hold| hold.volume.as_str()).collect();
        let release = |index: usize, volume: &mut Value| {
            end_hold(volume, names[index], &holds[index].id, locations.get(index))
        };
        let started = Instant::now();
        loop {
            match objects.relocate_volumes(&names, &release).await {
                Err(status) if status.code >= 500 && started.elapsed() < EXPIRES_AFTER => {
                    let error = status.message;
                    tracing::warn!(volumes = ?names, error, "cannot end a volume's hold; retrying");
                    tokio::time::sleep(RELEASE_PAUSE).await;
                }
                released => return released,
            }
        }
    }
}

/// Ends a hold, unless an earlier try has done so: each location has a path of its own.
fn end_hold(
    volume: &mut Value,
    name: &str,
    holder: &str,
    location: Option<&VolumeLocation>,
) -> Result<(), Status> {
    if location.is_some_and(|location| volume["spec"]["local"]["path"] == location.path.as_str()) {
        return Ok(());
    }
    check_holder(volume, name, holder)?;
    if let Some(VolumeLocation { node, path, is_restored }) = location {
        follow_with_copies(volume, name, node, path)?;
        operations::note_done(volume, holder);
        remove_annotation(volume, ANNOTATION_AWAITS_RESTORE);
        volume["spec"]["nodeAffinity"] = affinity(node);
        volume["spec"]["local"]["path"] = json!(path);
        if *is_restored {
            volume["metadata"]["annotations"][ANNOTATION_RESTORED_AT] = json!(Timestamp::now());
        }
    }
    remove_hold(volume);
    Ok(())
}

/// Data that was written into the copies of a replicated volume counts only if their writer is
/// still the same. Data in any other place outdates the copies.
fn follow_with_copies(
    volume: &mut Value,
    name: &str,
    node: &str,
    path: &str,
) -> Result<(), Status> {
    let mut replication = Replication::of_value(volume);
    if is_data_path(path) {
        let is_writer =
            |it: &Replication| it.record.writer == node && it.current_mirror().is_some();
        let changed = || Status::conflict(PERSISTENT_VOLUMES, name, "a copy has failed meanwhile");
        return replication.filter(is_writer).map(drop).ok_or_else(changed);
    }

    if let Some(replication) = &mut replication {
        replication.turn_off();
        replication.write_to(volume);
    }
    Ok(())
}

/// The node affinity of a volume on this node.
pub(crate) fn affinity(node: &str) -> Value {
    let host = json!({"key": LABEL_HOSTNAME, "operator": "In", "values": [node]});
    json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [host]}]}})
}

/// Holds a volume that awaits its data.
pub(crate) fn hold_for_restore(volume: &mut Value) {
    if terms(volume).is_none() {
        volume["spec"]["nodeAffinity"] = no_affinity();
    }
    set_hold(volume, AWAITING);
    volume["metadata"]["annotations"][ANNOTATION] = json!(AWAITING);
}

/// Ends that hold, and leaves the volume where it is.
pub(crate) fn end_wait(volume: &mut Value, name: &str) -> Result<(), Status> {
    if hold_text(volume).is_some_and(|text| text != AWAITING) {
        return Err(Status::conflict(PERSISTENT_VOLUMES, name, "a command restores its data"));
    }

    remove_annotation(volume, ANNOTATION_AWAITS_RESTORE);
    remove_hold(volume);
    if let Some(spec) = volume["spec"].as_object_mut() {
        spec.retain(|_, value| *value != no_affinity());
    }
    Ok(())
}

/// What a volume without an affinity gets, so that it can be held.
fn no_affinity() -> Value {
    json!({"required": {"nodeSelectorTerms": [{"matchExpressions": []}]}})
}

/// Renews a hold until it has ended.
async fn renew(objects: Objects, volume: String, id: String) {
    loop {
        tokio::time::sleep(RENEW_INTERVAL).await;
        let (holder, name) = (id.clone(), volume.clone());
        let renew = move |volume: &mut Value| {
            check_holder(volume, &name, &holder)?;
            set_hold(volume, &holder);
            Ok(())
        };
        match objects.relocate_volume(&volume, renew).await {
            Err(status) if status.is_conflict() || status.is_not_found() => return,
            Err(status) => {
                tracing::warn!(volume, error = status.message, "cannot renew a volume's hold")
            }
            Ok(_) => {}
        }
    }
}

/// Ends the holds that nobody renews, while this manager is the leader.
pub(crate) async fn end_expired(objects: &Objects, view: &View) {
    // The value of each hold, and since when it has not changed.
    let mut seen: BTreeMap<String, (String, Instant)> = BTreeMap::new();
    loop {
        let mut holds = held_volumes(view);
        holds.retain(|_, text| text != AWAITING);
        seen.retain(|volume, (text, _)| holds.get(volume) == Some(&*text));
        for (volume, text) in holds {
            let (_, since) =
                seen.entry(volume.clone()).or_insert_with(|| (text.clone(), Instant::now()));
            if since.elapsed() < EXPIRES_AFTER {
                continue;
            }
            tracing::warn!(volume, "the manager that was moving this volume's data has failed");
            let end = move |volume: &mut Value| {
                if hold_text(volume) == Some(text.as_str()) {
                    remove_hold(volume);
                }
                Ok(())
            };
            if let Err(status) = objects.relocate_volume(&volume, end).await {
                tracing::warn!(volume, error = status.message, "cannot end a volume's hold");
            }
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// The held volumes, with the value of each hold.
pub(crate) fn held_volumes(view: &View) -> BTreeMap<String, String> {
    let cache = view.read();
    let held = cache
        .list::<PersistentVolume>(None)
        .filter_map(|volume| Some((volume.metadata.name.clone()?, volumes::hold(volume)?.clone())));
    held.collect()
}

fn hold_text(volume: &Value) -> Option<&str> {
    volume["metadata"]["annotations"][ANNOTATION].as_str()
}

/// Fails if another command holds the volume, or has replaced its data.
fn check_free(volume: &Value, holder: &str, expected: &VolumeData) -> Result<(), Status> {
    let path = volume["spec"]["local"]["path"].as_str().unwrap_or_default();
    let has_data = path.rsplit('/').next() == Some(expected.directory.as_str());
    // The first try may have succeeded although its response was lost.
    let own = if holder.starts_with(LEADER) { LEADER } else { holder };
    let is_free = hold_text(volume).is_none_or(|text| text == AWAITING || text.starts_with(own));
    if has_data && is_free && !operations::is_done_by(volume, holder) {
        return Ok(());
    }
    let why = "another command is moving or restoring this volume, or has just finished";
    Err(Status::conflict(PERSISTENT_VOLUMES, &expected.volume, why))
}

fn set_hold(volume: &mut Value, holder: &str) {
    let text = format!("{holder} {}", Timestamp::now());
    volume["metadata"]["annotations"][ANNOTATION] = json!(text);
    // An expression that excludes the others of its term.
    let never = json!({"key": LABEL_HOSTNAME, "operator": "DoesNotExist"});
    for expressions in terms(volume).into_iter().flatten().filter_map(expressions) {
        expressions.retain(|expression| *expression != never);
        expressions.push(never.clone());
    }
}

fn check_holder(volume: &Value, name: &str, holder: &str) -> Result<(), Status> {
    if hold_text(volume).is_some_and(|text| text.starts_with(holder)) {
        return Ok(());
    }
    let why =
        "this command took too long to reach the cluster, so the application was started again";
    Err(Status::conflict(PERSISTENT_VOLUMES, name, why))
}

fn remove_hold(volume: &mut Value) {
    if volume["metadata"]["annotations"].get(ANNOTATION_AWAITS_RESTORE).is_some() {
        return hold_for_restore(volume);
    }

    remove_annotation(volume, ANNOTATION);
    for expressions in terms(volume).into_iter().flatten().filter_map(expressions) {
        expressions.retain(|expression| {
            expression["key"] != LABEL_HOSTNAME || expression["operator"] != "DoesNotExist"
        });
    }
}

fn remove_annotation(volume: &mut Value, name: &str) {
    if let Some(Value::Object(annotations)) = volume.pointer_mut("/metadata/annotations") {
        annotations.remove(name);
    }
}

/// The terms of the volume's node affinity.
fn terms(volume: &mut Value) -> Option<&mut Vec<Value>> {
    volume.pointer_mut("/spec/nodeAffinity/required/nodeSelectorTerms")?.as_array_mut()
}

fn expressions(term: &mut Value) -> Option<&mut Vec<Value>> {
    term.get_mut("matchExpressions")?.as_array_mut()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn to(path: &str) -> VolumeLocation {
        VolumeLocation { node: "b".to_owned(), path: path.to_owned(), is_restored: false }
    }

    #[test]
    fn a_hold_that_has_ended_can_be_ended_again() {
        let spec = json!({"local": {"path": "/data/volumes/v/x"}});
        let mut volume = json!({"metadata": {"name": "v"}, "spec": spec});
        set_hold(&mut volume, "me");
        let new = to("/data/volumes/v/y");
        end_hold(&mut volume, "v", "me", Some(&new)).unwrap();
        let moved = volume.clone();
        assert_eq!((&moved["spec"]["local"]["path"], hold_text(&moved)), (&json!(new.path), None));
        // The store has made the change, but its response was lost.
        end_hold(&mut volume, "v", "me", Some(&new)).unwrap();
        assert_eq!(volume, moved);
        // The leader has ended the hold before.
        let late = end_hold(&mut volume, "v", "me", Some(&to("/data/volumes/v/z")));
        assert!(late.unwrap_err().is_conflict());
    }

    #[test]
    fn a_volume_that_awaits_its_data_is_held_until_it_has_some() {
        let spec = json!({"local": {"path": "/data/volumes/v/x"}});
        let mut volume = json!({"metadata": {"name": "v"}, "spec": spec});
        crate::restore::awaited::Awaited::Decision.mark(&mut volume);
        let awaiting = volume.clone();
        let data = VolumeData { volume: "v".to_owned(), directory: "x".to_owned() };

        // A command fails, and the manager of another one dies.
        check_free(&volume, "me", &data).unwrap();
        set_hold(&mut volume, "me");
        assert!(check_free(&volume, "you", &data).is_err() && end_wait(&mut volume, "v").is_err());
        end_hold(&mut volume, "v", "me", None).unwrap();
        set_hold(&mut volume, "you");
        remove_hold(&mut volume);
        assert_eq!(volume, awaiting);

        let mut as_it_is = volume.clone();
        end_wait(&mut as_it_is, "v").unwrap();
        assert_eq!((&as_it_is["spec"], hold_text(&as_it_is)), (&spec, None));

        set_hold(&mut volume, "me");
        let new = to("/data/volumes/v/y");
        end_hold(&mut volume, "v", "me", Some(&new)).unwrap();
        assert_eq!(volume["metadata"]["annotations"], json!({}));
        assert_eq!(volume["spec"]["nodeAffinity"], affinity("b"));
    }

    #[test]
    fn a_leader_takes_over_only_from_a_leader() {
        let spec = json!({"local": {"path": "/data/volumes/v/x"}});
        let mut volume = json!({"metadata": {"name": "v"}, "spec": spec});
        let data = VolumeData { volume: "v".to_owned(), directory: "x".to_owned() };

        set_hold(&mut volume, "command");
        assert!(check_free(&volume, "leader-new", &data).is_err());

        set_hold(&mut volume, "leader-old");
        assert!(check_free(&volume, "command", &data).is_err());
        check_free(&volume, "leader-new", &data).unwrap();

        set_hold(&mut volume, "leader-new");
        assert!(end_hold(&mut volume, "v", "leader-old", None).unwrap_err().is_conflict());
    }

    #[test]
    fn no_node_matches_a_held_volume() {
        let affinity = |extra: &[Value]| {
            let host = json!({"key": LABEL_HOSTNAME, "operator": "In", "values": ["a"]});
            let expressions: Vec<&Value> = std::iter::once(&host).chain(extra).collect();
            json!({"required": {"nodeSelectorTerms": [{"matchExpressions": expressions}]}})
        };
        let spec = json!({"nodeAffinity": affinity(&[]), "local": {"path": "/data/volumes/v/x"}});
        let volume = json!({"metadata": {"name": "v"}, "spec": spec});
        let mut held = volume.clone();
        set_hold(&mut held, "me");
        // It is renewed.
        set_hold(&mut held, "me");
        let never = json!({"key": LABEL_HOSTNAME, "operator": "DoesNotExist"});
        assert_eq!(held["spec"]["nodeAffinity"], affinity(&[never]));
        assert!(check_holder(&held, "v", "me").is_ok() && check_holder(&held, "v", "you").is_err());
        assert!(check_holder(&volume, "v", "me").is_err());
        let data = |directory: &str| VolumeData {
            volume: "v".to_owned(),
            directory: directory.to_owned(),
        };
        assert!(check_free(&held, "me", &data("x")).is_ok());
        assert!(check_free(&held, "you", &data("x")).is_err());
        assert!(check_free(&volume, "you", &data("x")).is_ok());
        assert!(check_free(&volume, "you", &data("former")).is_err());
        remove_hold(&mut held);
        assert_eq!(held["spec"], volume["spec"]);
        assert_eq!(hold_text(&held), None);
    }
}
