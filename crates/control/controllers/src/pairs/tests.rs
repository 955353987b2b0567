//! Tests of the controller: each gives it a pair on the nodes a and b, and looks at it afterwards.

use pontoon_cache::Liveness;
use pontoon_model::postgres_pair::{
    Backend, Candidate, Dissolution, Note, Point, Recalled, Report, ServerReport, Status,
};
use pontoon_model::resource::PODS;
use serde_json::json;

use super::*;
use crate::cases::{add_object, now};

const EPOCH: u64 = 7;
const STANDBY: Candidate = Candidate { run: 2, copy: Point { term: EPOCH, position: 10 } };

struct Cluster {
    pair: PostgresPair,
    liveness: Vec<(&'static str, Liveness)>,
    /// The nodes whose pods are being deleted.
    terminating: Vec<&'static str>,
    /// The node whose volume has no data.
    empty: Option<&'static str>,
}

impl Cluster {
    fn unformed() -> Self {
        let mut pair = PostgresPair::default();
        pair.metadata.namespace = Some("default".to_owned());
        pair.metadata.name = Some("db".to_owned());
        pair.metadata.uid = Some("db".to_owned());
        pair.spec.home.node = "a".to_owned();
        pair.spec.peer.node = "b".to_owned();
        pair.spec.first_epoch = EPOCH;
        Self { pair, liveness: Vec::new(), terminating: Vec::new(), empty: None }
    }

    fn syncing() -> Self {
        let mut cluster = Self::unformed();
        cluster.server("a").prepared_run = Some(1);
        cluster.server("a").accepts_clients = true;
        cluster.settle();
        cluster.report("b", Status::Disconnected(STANDBY));
        cluster
    }

    fn promotable() -> Self {
        let mut cluster = Self::syncing();
        cluster.confirm();
        cluster
    }

    /// The first report makes the standby promotable, and the second is about that record.
    fn confirm(&mut self) {
        self.report("a", Status::Confirmed { position: 10 });
        self.report("a", Status::Confirmed { position: 10 });
        self.report("b", Status::Streaming(STANDBY));
    }

    fn server(&mut self, node: &str) -> &mut ServerReport {
        let server = self.pair.status.reports.entry(node.to_owned()).or_default();
        server.pod_uid = Some(format!("pod-{node}"));
        server
    }

    fn record(&self) -> &Record {
        self.pair.status.record.as_ref().unwrap()
    }

    fn primary(&self) -> &str {
        &self.record().primary.node
    }

    fn report(&mut self, node: &str, status: Status) {
        let epoch = self.record().epoch;
        self.server(node).report = Some(Report { epoch, status });
        self.settle();
    }

    fn request(&mut self, request: Request) {
        self.pair.status.request = Some(request);
        self.settle();
    }

    fn recall(&mut self, node: &str, record: Option<&Record>) {
        let note = record.map(|record| Note { record: record.clone(), mark: None });
        self.server(node).recalled =
            Some(Recalled { id: "id".to_owned(), note, candidate: None, is_ordinary: false });
        self.settle();
    }

    /// The node has no note, and its server runs on data with this term.
    fn recall_data(&mut self, node: &str, term: Option<u64>) {
        let candidate = term.map(|term| Candidate { run: 2, copy: Point { term, position: 10 } });
        let is_ordinary = term.is_none();
        self.server(node).recalled =
            Some(Recalled { id: "id".to_owned(), note: None, candidate, is_ordinary });
        self.settle();
    }

    fn cache(&self) -> Cache {
        let mut cache = Cache::default();
        add_object(&mut cache, POSTGRES_PAIRS, json!(self.pair));
        for node in ["a", "b"] {
            add_object(&mut cache, NODES, json!({"metadata": {"name": node, "uid": node}}));
            let name = format!("pod-{node}");
            let mut pod = json!({
                "metadata": {"name": name, "namespace": "default", "uid": name},
                "spec": {"nodeName": node, "containers": []},
            });
            if self.terminating.contains(&node) {
                pod["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
            }
            if self.empty == Some(node) {
                let container = json!({
                    "name": "db", "image": "", "imageID": "", "ready": false, "restartCount": 0,
                    "state": {"waiting": {"reason": recovery::AWAITS_COPY}},
                });
                pod["status"] = json!({"containerStatuses": [container]});
            }
            add_object(&mut cache, PODS, pod);
        }
        self.liveness.iter().for_each(|(node, state)| drop(cache.set_liveness(node, *state)));
        cache
    }

    fn settle(&mut self) {
        for _ in 0..10 {
            let actions = reconcile(now(), &key_of(&self.pair), &self.cache()).actions;
            let Some(PlanAction::Patch { patch, .. }) = actions.first() else { return };
            let mut value = json!(self.pair);
            pontoon_model::patch::merge(&mut value, patch).unwrap();
            self.pair.status = serde_json::from_value(value["status"].take()).unwrap();
        }
        panic!("the pair does not settle: {:?}", self.pair.status);
    }
}

fn switchover() -> Request {
    Request::Switchover { node: "b".to_owned() }
}

#[test]
fn clients_keep_their_server_while_the_pair_forms() {
    let mut cluster = Cluster::unformed();
    cluster.settle();
    assert_eq!(cluster.pair.backend(), Backend::Seat(&cluster.pair.spec.home));
    assert_eq!(["a", "b"].map(|node| cluster.pair.is_member(node)), [false, true]);

    for cluster in [Cluster::syncing(), Cluster::promotable()] {
        assert_eq!(cluster.pair.backend(), Backend::Pod("pod-a"));
        assert!(cluster.pair.is_member("a"));
    }
}

#[test]
fn the_primary_moves_only_when_the_standby_has_lost_it_too() {
    for liveness in [Liveness::Lost, Liveness::DaemonDown] {
        let mut cluster = Cluster::promotable();
        cluster.liveness.push(("a", liveness));
        cluster.settle();
        assert_eq!(cluster.pair.backend(), Backend::Pod("pod-a"));

        cluster.report("b", Status::Disconnected(STANDBY));
        assert_eq!(cluster.primary(), "b");
        assert_eq!(cluster.pair.backend(), Backend::Nowhere);
        assert_eq!(cluster.pair.status.alone_since, Some(now()));
    }
}

#[test]
fn only_a_stall_of_the_recorded_run_is_a_failure() {
    for (run, primary) in [(1, "b"), (9, "a")] {
        let mut cluster = Cluster::promotable();
        cluster.server("b").stalled_run = Some(run);
        cluster.settle();
        assert_eq!(cluster.primary(), primary);
    }
}

#[test]
fn a_standby_that_may_lack_commits_needs_force_and_then_gets_a_standby() {
    let mut cluster = Cluster::syncing();
    cluster.liveness.push(("a", Liveness::Lost));
    cluster.report("b", Status::Disconnected(STANDBY));
    assert_eq!(cluster.primary(), "a");

    cluster.request(Request::Force { node: "b".to_owned() });
    cluster.report("b", Status::Unconfirmed { position: 10 });
    assert_eq!(Vec::from_iter(cluster.record().nodes()), ["b", "a"]);
}

#[test]
fn a_switchover_is_dropped_unless_both_nodes_can_act() {
    let mut without_daemon = Cluster::promotable();
    without_daemon.liveness.push(("b", Liveness::DaemonDown));
    for (mut cluster, begins) in
        [(Cluster::promotable(), true), (Cluster::syncing(), false), (without_daemon, false)]
    {
        cluster.request(switchover());
        assert_eq!(cluster.pair.status.request, None);
        assert_eq!(cluster.pair.is_switching(), begins);
    }
}

#[test]
fn the_primary_moves_when_only_its_pod_is_deleted() {
    for (terminating, begins) in [(vec!["a"], true), (vec!["b"], false), (vec!["a", "b"], false)] {
        let mut cluster = Cluster { terminating, ..Cluster::promotable() };
        cluster.settle();
        assert_eq!(cluster.pair.is_switching(), begins);
    }
}

#[test]
fn a_failed_switchover_is_not_repeated_at_once() {
    let mut cluster = Cluster { terminating: vec!["a"], ..Cluster::promotable() };
    cluster.pair.status.switch_attempted = Some(now());

    let plan = reconcile(now(), &key_of(&cluster.pair), &cluster.cache());

    assert!(plan.is_empty() && plan.requeue_after.is_some());
}

#[test]
fn a_pair_dissolves_on_the_seat_that_is_kept() {
    let mut cluster = Cluster::promotable();
    let keep = "b".to_owned();
    cluster.pair.status.dissolution = Some(Dissolution { keep, stage: Stage::Requested });
    cluster.settle();
    cluster.report("a", Status::Disconnected(Candidate { run: 3, ..STANDBY }));
    cluster.report("b", Status::Disconnected(STANDBY));
    assert_eq!(cluster.primary(), "b");

    cluster.report("b", Status::Unconfirmed { position: 10 });
    assert!(cluster.record().standby.is_none() && !cluster.pair.is_released());
    let epoch = cluster.record().epoch;
    cluster.report("a", Status::Disconnected(STANDBY));
    assert_eq!(cluster.record().epoch, epoch, "the dropped server has no say");
    cluster.report("b", Status::Unconfirmed { position: 10 });
    assert!(cluster.pair.is_released() && !cluster.pair.is_dissolved());
    assert_eq!(["a", "b"].map(|node| cluster.pair.is_member(node)), [true, false]);

    cluster.server("b").is_released = true;
    cluster.settle();
    assert!(cluster.pair.is_dissolved());
}

#[test]
fn a_restored_store_learns_of_a_failover_from_the_notes() {
    let mut later = Cluster::promotable();
    later.liveness.push(("a", Liveness::Lost));
    later.report("b", Status::Disconnected(STANDBY));

    for mut cluster in [Cluster::promotable(), Cluster::unformed()] {
        cluster.pair.doubt("id".to_owned());
        assert!(cluster.pair.is_member("a"));
        cluster.recall("a", Some(Cluster::promotable().record()));
        assert!(cluster.pair.status.recovery.is_some());

        cluster.recall("b", Some(later.record()));
        assert_eq!(cluster.pair.status.recovery, None);
        assert_eq!((cluster.primary(), cluster.record().phase), ("b", Phase::Syncing));
    }
}

#[test]
fn force_ends_a_recovery_that_a_node_never_answers() {
    let mut cluster = Cluster::promotable();
    let noted = cluster.record().clone();
    cluster.pair.doubt("id".to_owned());
    cluster.recall("a", Some(&noted));

    cluster.request(Request::Force { node: "a".to_owned() });

    assert_eq!(cluster.pair.status.recovery, None);
    assert_eq!(cluster.record().primary, noted.primary);
    assert!(cluster.record().link > noted.epoch);
}

#[test]
fn a_pair_that_no_node_remembers_forms_again_if_only_one_seat_has_data() {
    for (empty, founder) in [(Some("a"), Some("b")), (Some("b"), Some("a")), (None, None)] {
        let mut cluster = Cluster { empty, ..Cluster::promotable() };
        cluster.pair.doubt("id".to_owned());

        cluster.recall("a", None);
        assert!(cluster.pair.is_member("a"));
        cluster.recall("b", None);

        let status = &cluster.pair.status;
        assert_eq!(status.refounding.as_ref().map(|again| again.node.as_str()), founder);
        assert_eq!(status.recovery.is_some(), founder.is_none());
    }
}

#[test]
fn of_two_copies_without_a_note_the_one_that_left_the_pair_is_kept() {
    let later = Cluster::promotable().pair.next_first_epoch() + 1;
    for (home, peer, founder) in [
        (Some(EPOCH), None, Some("b")),
        (None, Some(EPOCH), Some("a")),
        (None, Some(later), None),
        (Some(EPOCH), Some(EPOCH), None),
        (None, None, None),
    ] {
        let mut cluster = Cluster::promotable();
        cluster.pair.doubt("id".to_owned());
        cluster.recall_data("a", home);
        cluster.recall_data("b", peer);
        let again = cluster.pair.status.refounding.as_ref();
        assert_eq!(again.map(|again| again.node.as_str()), founder);

        if founder.is_none() {
            assert_eq!(cluster.pair.backend(), Backend::Nowhere);
            cluster.request(Request::Force { node: "b".to_owned() });
            assert_eq!(cluster.pair.status.recovery, None);
            assert_eq!(cluster.pair.primary_seat().node, "b");
        }
    }
}

#[test]
fn a_forgotten_pair_only_ends_by_itself_if_both_notes_name_the_home_seat() {
    let at_home = Cluster::promotable().record().clone();
    let moved = Record::new(at_home.epoch + 1, "b".to_owned(), 2, "a".to_owned());
    for (of_peer, ends) in [(Some(&at_home), true), (Some(&moved), false), (None, false)] {
        let mut cluster = Cluster::unformed();
        cluster.pair.spec.forgotten_uid = Some("id".to_owned());
        assert!(cluster.pair.is_member("a"));
        cluster.settle();
        cluster.server("a").accepts_clients = true;
        cluster.recall("a", Some(&at_home));
        assert_eq!(cluster.pair.backend(), Backend::Nowhere);

        cluster.recall("b", of_peer);
        assert_eq!(cluster.pair.is_released(), ends);
        assert_eq!(["a", "b"].map(|node| cluster.pair.can_be_forced(node)), [!ends; 2]);

        cluster.server("a").is_released = true;
        cluster.settle();
        let actions = reconcile(now(), &key_of(&cluster.pair), &cluster.cache()).actions;
        assert_eq!(matches!(actions.first(), Some(PlanAction::Delete { .. })), ends);
    }
}

#[test]
fn the_address_of_a_pod_that_is_gone_is_withdrawn() {
    let mut cluster = Cluster::promotable();
    for node in ["a", "b"] {
        cluster.server(node).address = Some([10, 244, 1, 2].into());
    }
    cluster.server("b").pod_uid = Some("gone".to_owned());

    cluster.settle();

    assert_eq!(["a", "b"].map(|node| cluster.server(node).address.is_some()), [true, false]);
}
