//! PostgresPairs: the two servers of a database that has a standby. The rules of the record are
//! those of [`pontoon_failover`], and its members are the nodes of the seats.
//!
//! Only Pontoon writes a pair. The record, the reports and the requests are all in the status, so
//! one `resourceVersion` guards them.

mod report;

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::{Metadata, NamespaceResourceScope, Resource};
use pontoon_failover::authority::EPOCH_LEAP;
pub use pontoon_failover::{Candidate, Phase, Point, Report, Status};
use serde::ser::SerializeStruct;
use serde::{Deserialize, Serialize, Serializer};

use crate::docker_volumes::recorded_name;
use crate::names::{LABEL_DOCKER_SERVICE, NAMESPACE_DEFAULT};
use crate::pod_state::PodExt;
use crate::volumes::only_node;
pub use report::{Progress, Recalled, ServerProblem, ServerReport};

pub type Record = pontoon_failover::Record<String>;
pub type Note = pontoon_failover::node::Note<String>;

/// The protocol version from which all members know pairs.
pub const PAIRS_PROTOCOL: u32 = 11;
/// The key of the replication role's password in [`PairSpec::secret`].
pub const PASSWORD_KEY: &str = "password";

/// A database's two servers. Everything that it names is in its own namespace.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct PostgresPair {
    pub metadata: ObjectMeta,
    pub spec: PairSpec,
    pub status: PairStatus,
}

/// The stack's deployment writes this.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PairSpec {
    pub stack: String,
    /// The database's service in the stack.
    pub database: String,
    /// The Service by which clients reach the primary.
    pub client_service: String,
    /// The Secret with the replication role's password.
    pub secret: String,
    /// The port of both servers.
    pub port: u16,
    /// The seat of the database's own service. It has the data when the pair is created.
    pub home: Seat,
    pub peer: Seat,
    /// Above every epoch of the database's earlier pairs. See [`PostgresPair::next_first_epoch`].
    pub first_epoch: u64,
    /// Set if the store was restored to before the pair, and the home seat's node has brought it back.
    /// This is the UID that the nodes know it by. Such a pair has no peer service and no password,
    /// and only exists until one of its copies is [chosen](PostgresPair::end_forgotten).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub forgotten_uid: Option<String>,
}

/// A place for a server. The roles move between the seats, but a seat never leaves its node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Seat {
    /// The name of its workload, which its pods have as their [`LABEL_DOCKER_SERVICE`].
    pub service: String,
    pub node: String,
    /// Docker's name of the volume with its data.
    pub volume: String,
    /// The claim of that volume, if it has a storage class. Otherwise it is one of the node's named
    /// volumes, which all belong to the namespace `default`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub claim: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PairStatus {
    /// The controller writes it, first when the [founder](PostgresPair::founder) is prepared.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub record: Option<Record>,
    /// By node. The manager writes what each seat's node sends.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub reports: BTreeMap<String, ServerReport>,
    /// A command sets it. The controller removes it when it acts on it, or if it can't.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request: Option<Request>,
    /// A command sets it, and the controller advances its stage.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dissolution: Option<Dissolution>,
    /// A restore of the store sets it to a new ID, and the controller removes it. Until then the
    /// record may be outdated: nodes don't adopt it, and answer with [`Recalled`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recovery: Option<String>,
    /// Set in place of a record that no node knows any more, so that the pair forms again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refounding: Option<Refounding>,
    /// When the other seat last became the primary. The controller writes it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub moved: Option<Timestamp>,
    /// Since when a standby that had been promotable isn't. The controller writes it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub alone_since: Option<Timestamp>,
    /// When the controller last began a switchover by itself, unless that has succeeded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub switch_attempted: Option<Timestamp>,
    /// Whether a restore on new servers has [ended](PostgresPair::end_for_restore) the pair.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_restored: bool,
}

/// A change of the primary that someone has asked for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Request {
    /// Dropped unless that node's standby is promotable. It has ended, either way, once
    /// [`PostgresPair::is_switching`] is false.
    Switchover { node: String },
    /// Makes that node's copy the primary, whatever it lacks. Dropped unless it
    /// [can be forced](PostgresPair::can_be_forced).
    Force { node: String },
}

/// The end of a pair.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dissolution {
    /// The node whose server remains. If that is the standby, the controller waits until it is
    /// promotable, and switches over. It can be changed while the stage is `Requested`.
    pub keep: String,
    pub stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Stage {
    /// The protocol still runs, until the primary has acted on a record without a standby.
    Requested,
    /// The remaining server is no longer a member. Its node removes the replication settings, and
    /// reports [`ServerReport::is_released`].
    Releasing,
    /// The remaining server is an ordinary one. The pair and the other seat can be deleted.
    Done,
}

/// Where a pair forms again, in place of its home seat and its first epoch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refounding {
    pub node: String,
    pub epoch: u64,
}

/// Where the clients' connections go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backend<'p> {
    /// To this seat's pod while it is ready, as without a pair. No record is in force.
    Seat(&'p Seat),
    /// To the pod with this UID, whether or not it is ready.
    Pod(&'p str),
    Nowhere,
}

impl PostgresPair {
    pub fn seats(&self) -> [&Seat; 2] {
        [&self.spec.home, &self.spec.peer]
    }

    pub fn seat_of_node(&self, node: &str) -> Option<&Seat> {
        self.seats().into_iter().find(|seat| seat.node == node)
    }

    pub fn seat_of_service(&self, service: &str) -> Option<&Seat> {
        self.seats().into_iter().find(|seat| seat.service == service)
    }

    /// The seat whose server this pod runs: one of the seat's service, on the seat's node.
    pub fn seat_of_pod(&self, pod: &Pod) -> Option<&Seat> {
        let seat =
            self.seat_of_service(pod.metadata.labels.as_ref()?.get(LABEL_DOCKER_SERVICE)?)?;
        let is_in_namespace = pod.metadata.namespace == self.metadata.namespace;
        (is_in_namespace && pod.node_name() == Some(seat.node.as_str())).then_some(seat)
    }

    /// The seat whose data is in this volume.
    pub fn seat_of_volume(&self, volume: &PersistentVolume) -> Option<&Seat> {
        self.seat_of_node(only_node(volume)?).filter(|seat| self.names_volume(seat, volume))
    }

    /// Whether a seat's name for its volume fits this one, which may be on another node.
    pub fn names_volume(&self, seat: &Seat, volume: &PersistentVolume) -> bool {
        let namespace = self.metadata.namespace.as_deref();
        if seat.claim.is_none() {
            return namespace == Some(NAMESPACE_DEFAULT)
                && recorded_name(volume) == Some(seat.volume.as_str());
        }
        // A retained volume still names its deleted claim.
        let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref());
        let owner = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
        phase != Some("Released")
            && owner.is_some_and(|it| it.namespace.as_deref() == namespace && it.name == seat.claim)
    }

    /// The seat that isn't on this node.
    pub fn other_seat(&self, node: &str) -> &Seat {
        if self.spec.home.node == node { &self.spec.peer } else { &self.spec.home }
    }

    /// The seat whose data the pair forms from, and the epoch and term of its first record.
    pub fn founder(&self) -> (&Seat, u64) {
        let Some(again) = &self.status.refounding else {
            return (&self.spec.home, self.spec.first_epoch);
        };
        (self.seat_of_node(&again.node).unwrap_or(&self.spec.home), again.epoch)
    }

    /// The seat of the recorded primary, or the founder while there is no record.
    pub fn primary_seat(&self) -> &Seat {
        let recorded = self.status.record.as_ref().map(|record| &record.primary.node);
        recorded.and_then(|node| self.seat_of_node(node)).unwrap_or_else(|| self.founder().0)
    }

    /// The seat that isn't the primary's, whatever state its server is in.
    pub fn standby_seat(&self) -> &Seat {
        self.other_seat(&self.primary_seat().node)
    }

    /// Whether the dissolution has passed the point at which the protocol ends.
    pub fn is_released(&self) -> bool {
        self.status.dissolution.as_ref().is_some_and(|it| it.stage != Stage::Requested)
    }

    pub fn is_dissolved(&self) -> bool {
        self.status.dissolution.as_ref().is_some_and(|it| it.stage == Stage::Done)
    }

    pub fn is_forgotten(&self) -> bool {
        self.spec.forgotten_uid.is_some()
    }

    /// The UID under which the nodes keep their notes.
    pub fn noted_uid(&self) -> Option<&String> {
        self.spec.forgotten_uid.as_ref().or(self.metadata.uid.as_ref())
    }

    /// Whether the pair is forgotten, and neither copy is chosen yet.
    pub fn is_undecided(&self) -> bool {
        self.is_forgotten() && !self.is_released()
    }

    /// The record, from the forming of the pair until its release. It may be in doubt.
    pub fn active_record(&self) -> Option<&Record> {
        self.status.record.as_ref().filter(|_| !self.is_released())
    }

    /// Whether a record decides the roles, or may do so without a restored store knowing it.
    fn is_in_force(&self) -> bool {
        self.active_record().is_some() || self.status.recovery.is_some() || self.is_undecided()
    }

    /// Whether this node's server must start read-only. Only the primary's is ever an ordinary
    /// one: before it is prepared, and after its release.
    pub fn is_member(&self, node: &str) -> bool {
        let is_ordinary = !self.is_in_force() && self.primary_seat().node == node;
        self.seat_of_node(node).is_some() && !is_ordinary
    }

    /// Whether the standby could take over with every acknowledged commit.
    pub fn is_promotable(&self) -> bool {
        let is_recorded = self.active_record().is_some_and(|it| it.phase == Phase::Promotable);
        is_recorded && self.status.recovery.is_none()
    }

    /// Whether a change of the primary is requested, or the servers are being compared.
    pub fn is_switching(&self) -> bool {
        let phase = self.active_record().map(|record| record.phase);
        self.status.request.is_some() || matches!(phase, Some(Phase::Comparing { .. }))
    }

    pub fn backend(&self) -> Backend<'_> {
        if !self.is_in_force() {
            return Backend::Seat(self.primary_seat());
        }
        self.serving_pod().map_or(Backend::Nowhere, Backend::Pod)
    }

    /// The UID of the primary's pod, while its node reports that it accepts clients.
    pub fn serving_pod(&self) -> Option<&str> {
        let report = self.primary_report().filter(|report| report.accepts_clients)?;
        let term = self.status.record.as_ref().map_or(0, |record| record.term);
        let is_of_term = report.report.is_none_or(|report| report.epoch >= term);
        report.pod_uid.as_deref().filter(|_| is_of_term && !self.is_undecided())
    }

    pub fn primary_report(&self) -> Option<&ServerReport> {
        self.status.reports.get(&self.primary_seat().node)
    }

    /// The status of the node's server, if it is about the present record.
    pub fn status_of(&self, node: &str) -> Option<Status> {
        let report = self.status.reports.get(node)?.report?;
        (report.epoch == self.status.record.as_ref()?.epoch).then_some(report.status)
    }

    /// The node's answer to the present recovery.
    pub fn recalled(&self, node: &str) -> Option<&Recalled> {
        let id = self.status.recovery.as_ref()?;
        self.status.reports.get(node)?.recalled.as_ref().filter(|recalled| recalled.id == *id)
    }

    /// The last primary, if both nodes have answered the recovery with a note. One note proves
    /// nothing, because the other node may have taken over since.
    pub fn noted_primary(&self) -> Option<&str> {
        let noted = |seat: &Seat| Some(&self.recalled(&seat.node)?.note.as_ref()?.record);
        let [home, peer] = self.seats().map(noted);
        Some(&std::cmp::max_by_key(home?, peer?, |record| record.epoch).primary.node)
    }

    /// The node's read-only server, which [`Request::Force`] would make the primary.
    pub fn candidate(&self, node: &str) -> Option<Candidate> {
        if self.status.recovery.is_some() {
            return self.recalled(node)?.candidate;
        }
        match self.status_of(node)? {
            Status::Disconnected(candidate) | Status::Streaming(candidate) => Some(candidate),
            _ => None,
        }
    }

    /// Whether [`Request::Force`] can choose this node. During a recovery, that is also a node whose
    /// server still accepts writes.
    pub fn can_be_forced(&self, node: &str) -> bool {
        let is_writable = self.status.reports.get(node).is_some_and(|it| it.accepts_clients);
        let has_data = self.recalled(node).is_some_and(|recalled| match &recalled.note {
            _ if self.is_forgotten() => true,
            Some(note) => note.record.primary.node == node,
            None => is_writable || recalled.is_ordinary,
        });
        !self.is_released() && (has_data || self.candidate(node).is_some())
    }

    /// The bytes of WAL that the standby has yet to replay, while it is connected.
    pub fn lag_bytes(&self) -> Option<u64> {
        self.primary_report()?.lag_bytes
    }

    /// An epoch above all that this pair has used, also in a store that was rolled back since.
    pub fn next_first_epoch(&self) -> u64 {
        let recorded = self.status.record.as_ref().map_or(0, |record| record.epoch);
        recorded.max(self.founder().1) + EPOCH_LEAP
    }

    /// Notes that the store was restored, and may have forgotten records.
    pub fn doubt(&mut self, id: String) {
        self.status.request = None;
        self.status.reports.clear();
        self.status.recovery = (!self.is_released()).then_some(id);
    }

    /// Forgets the record, so that the pair forms again from the data on this node.
    pub fn refound(&mut self, node: &str) {
        self.status = PairStatus {
            refounding: Some(Refounding { node: node.to_owned(), epoch: self.next_first_epoch() }),
            dissolution: self.status.dissolution.take(),
            ..PairStatus::default()
        };
    }

    /// Ends a forgotten pair with this node's copy. The peer has no server that could be released.
    pub fn end_forgotten(&mut self, node: &str) {
        let stage = if node == self.spec.home.node { Stage::Releasing } else { Stage::Done };
        self.status = PairStatus {
            refounding: Some(Refounding { node: node.to_owned(), epoch: self.founder().1 }),
            dissolution: Some(Dissolution { keep: node.to_owned(), stage }),
            ..PairStatus::default()
        };
    }

    /// Ends the pair in a cluster that has lost all of its nodes. The volume of this node's seat
    /// gets the data, and the database goes on without a standby.
    pub fn end_for_restore(&mut self, node: &str) {
        self.refound(node);
        self.status.dissolution = Some(Dissolution { keep: node.to_owned(), stage: Stage::Done });
        self.status.is_restored = true;
    }
}

impl Resource for PostgresPair {
    const API_VERSION: &'static str = "pontoon.io/v1";
    const GROUP: &'static str = "pontoon.io";
    const KIND: &'static str = "PostgresPair";
    const VERSION: &'static str = "v1";
    const URL_PATH_SEGMENT: &'static str = "postgrespairs";
    type Scope = NamespaceResourceScope;
}

impl Metadata for PostgresPair {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

impl Serialize for PostgresPair {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut object = serializer.serialize_struct(Self::KIND, 5)?;
        object.serialize_field("apiVersion", Self::API_VERSION)?;
        object.serialize_field("kind", Self::KIND)?;
        object.serialize_field("metadata", &self.metadata)?;
        object.serialize_field("spec", &self.spec)?;
        object.serialize_field("status", &self.status)?;
        object.end()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::names::{
        ANNOTATION_DOCKER_VOLUME, ANNOTATION_PROVISIONED_BY, LABEL_HOSTNAME, PROVISIONER_DOCKER,
    };

    fn has_seat(namespace: &str, claim: Option<&str>, mut volume: Value) -> bool {
        let mut pair = PostgresPair::default();
        pair.metadata.namespace = Some(namespace.to_owned());
        pair.spec.home = Seat {
            service: "db".to_owned(),
            node: "a".to_owned(),
            volume: "data".to_owned(),
            claim: claim.map(str::to_owned),
        };
        let host = json!({"key": LABEL_HOSTNAME, "operator": "In", "values": ["a"]});
        volume["spec"]["nodeAffinity"] =
            json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [host]}]}});
        pair.seat_of_volume(&serde_json::from_value(volume).unwrap()).is_some()
    }

    #[test]
    fn a_seat_only_has_a_volume_of_its_own_namespace() {
        let annotations = json!({
            ANNOTATION_PROVISIONED_BY: PROVISIONER_DOCKER, ANNOTATION_DOCKER_VOLUME: "data",
        });
        let named = json!({"metadata": {"annotations": annotations}});
        assert!(has_seat("default", None, named.clone()));
        assert!(!has_seat("shop", None, named.clone()));
        assert!(!has_seat("default", Some("data"), named));

        let claimed = |phase: &str| {
            let owner = json!({"namespace": "shop", "name": "data"});
            json!({"metadata": {}, "spec": {"claimRef": owner}, "status": {"phase": phase}})
        };
        assert!(has_seat("shop", Some("data"), claimed("Bound")));
        assert!(!has_seat("other", Some("data"), claimed("Bound")));
        assert!(!has_seat("shop", Some("data"), claimed("Released")));
    }
}
