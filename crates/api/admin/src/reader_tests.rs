//! Walks every cause of the diagnosis through the index to each reader: `pontoon status`, `pontoon
//! problems`, the dashboard, the metrics and a message.

mod causes;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::{BoxFuture, ready};
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use http::Request;
use http_body_util::BodyExt;
use jiff::Timestamp;
use pontoon_admin_types::cluster::status::Status;
use pontoon_admin_types::services::history::ListedProblem;
use pontoon_cache::{ClusterSettings, Key};
use pontoon_dashboard::live::{CopyOfVolume, Live, Managers};
use pontoon_dashboard::{Action, DashboardUser, Endpoint};
use pontoon_diagnosis::cause::{ConditionKind, Reach};
use pontoon_diagnosis::node::{Conditions, of_condition};
use pontoon_diagnosis::words::clause;
use pontoon_diagnosis::{Cause, Finding, Show, State};
use pontoon_index::{Need, Observer, Reports, SharedIndex};
use pontoon_manager::view::View;
use pontoon_metrics::usage::{History, PodUsage, Subject, Usage, UsageSource};
use pontoon_model::object::Object;
use pontoon_model::resource::NODES;
use pontoon_notify::incident::{Incident, Incidents};
use pontoon_notify::message::{Entry, Message};
use pontoon_notify::outbox::Audience;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use crate::{history, status};

const WHY: &str = "for a reason";

/// A manager that sees the ready node `b`.
struct Manager {
    view: Arc<View>,
    reports: Reports,
}

impl Manager {
    fn new(condition: Option<ConditionKind>, reports: Reports) -> Arc<Self> {
        let types = ["Ready"].into_iter().chain(condition.map(ConditionKind::condition));
        let conditions = Value::from_iter(
            types.map(|kind| json!({"type": kind, "status": "True", "message": WHY})),
        );
        let node =
            json!({"metadata": {"name": "b", "uid": "b"}, "status": {"conditions": conditions}});

        let view = View::new(ClusterSettings::default());
        let node = Object::from_value(NODES, node, 1).unwrap();
        view.change(|cache| cache.apply(NODES, None, "b", Some(node)).unwrap());
        Arc::new(Self { view, reports })
    }
}

#[tokio::test(start_paused = true)]
async fn every_reader_shows_every_cause() {
    for cause in causes::all() {
        let finding = Finding::new(State::Failing, Show::Events, cause.clone());
        let objects = BTreeMap::from([(Key::new(NODES, None, "b"), vec![finding])]);
        assert_shown(Manager::new(None, Reports { objects, ..Reports::default() }), &cause).await;
    }
}

#[tokio::test(start_paused = true)]
async fn every_condition_reaches_its_readers() {
    for condition_kind in ConditionKind::ALL.iter().copied() {
        let mut conditions = Conditions::default();
        conditions.add(condition_kind, [WHY.to_owned()]);
        let mut own = Status::default();
        status::add_diagnosis(&mut own, &conditions, Some(Vec::new()));
        let field =
            if condition_kind.state() == State::Failing { own.problem } else { own.warning };
        assert_eq!(field.as_deref(), Some(WHY), "{condition_kind:?}");

        if !matches!(condition_kind.reach(), Reach::Local | Reach::Advice) {
            let cluster = conditions.findings(Reach::Cluster);
            let manager =
                Manager::new(Some(condition_kind), Reports { cluster, ..Reports::default() });
            assert_shown(manager, &of_condition(condition_kind, WHY).cause).await;
        }
    }
}

async fn assert_shown(manager: Arc<Manager>, cause: &Cause) {
    let stop = CancellationToken::new();
    let index = SharedIndex::new(manager.clone(), stop.clone());
    let problems = index.problems().await;
    let sentence = cause.sentence();

    let mut listed =
        history::merge(&Incidents::new(), problems.as_deref(), false, Timestamp::UNIX_EPOCH);
    let listed = ListedProblem::from(listed.remove(0));
    assert_eq!(listed.cause, sentence, "`problems` lacks {cause:?}");

    let mut shown = Status { node: Some("a".to_owned()), ..Status::default() };
    status::add_diagnosis(&mut shown, &Conditions::default(), problems);
    let line = shown.warning.or(shown.problem).unwrap_or_default();
    assert!(line.ends_with(&clause(&sentence)), "`status` lacks {cause:?}: {line}");

    let rows = rows_of_dashboard(Live::new(Arc::clone(&index), manager, stop.clone())).await;
    assert_eq!(rows[0]["cause"], json!(cause), "the dashboard lacks {cause:?}");

    // A message is made from the stored incident.
    let problem = Observer::new(&index, Need::Counters).problems().unwrap().present.remove(0);
    let incident: Incident =
        serde_json::from_value(json!(Incident { problem, ..Incident::default() })).unwrap();
    let entry = Entry::of(&incident, &Incidents::new(), Audience::default(), None);
    let message = Message::of(vec![entry], "channel", None);
    assert!(message.text.starts_with(&sentence), "a message lacks {cause:?}: {message:?}");

    let metrics =
        pontoon_metrics::series::text(move |out| pontoon_index::write_metrics(&index, out));
    let labels = format!("topic={:?},severity={:?}", listed.topic, listed.severity);
    assert!(
        metrics.contains(&format!("pontoon_problems{{{labels}}} 1")),
        "the metrics lack {cause:?}: {metrics}"
    );
    stop.cancel();
}

async fn rows_of_dashboard(live: Live) -> Value {
    let query = json!({"queries": {"q": {"list": "problems"}}}).to_string();
    let request = Request::post("/ui/live").body(Bytes::from(query)).unwrap();
    let user = DashboardUser { name: "admin".into(), permissions: Arc::new(|_: &Action<'_>| true) };

    let mut lines = Arc::new(live).handle(user, request).await.unwrap().into_body();
    let line = lines.frame().await.unwrap().unwrap().into_data().unwrap();
    serde_json::from_slice::<Value>(&line).unwrap()["results"]["q"]["rows"].take()
}

impl pontoon_index::Source for Manager {
    fn view(&self) -> &View {
        &self.view
    }

    fn synced(&self) -> BoxFuture<'_, ()> {
        ready(()).boxed()
    }

    fn warnings(&self) -> BoxStream<'_, Bytes> {
        stream::pending().boxed()
    }

    fn usage(&self) -> &dyn UsageSource {
        self
    }

    fn reports(&self) -> BoxFuture<'_, Reports> {
        ready(self.reports.clone()).boxed()
    }
}

impl pontoon_dashboard::live::Source for Manager {
    fn managers(&self) -> Managers {
        Managers::default()
    }

    fn copies(&self) -> BoxFuture<'_, Vec<CopyOfVolume>> {
        ready(Vec::new()).boxed()
    }
}

impl UsageSource for Manager {
    fn nodes(&self) -> BoxFuture<'_, BTreeMap<String, Usage>> {
        ready(BTreeMap::new()).boxed()
    }

    fn pods(&self, _: Vec<String>) -> BoxFuture<'_, Vec<PodUsage>> {
        ready(Vec::new()).boxed()
    }

    fn history(&self, _: Subject) -> BoxFuture<'_, Result<History, String>> {
        ready(Ok(History::default())).boxed()
    }
}
