//! The endpoint with its tasks, on a clock that stands still while they work.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::{BoxFuture, ready};
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use http::Request;
use http_body_util::BodyExt;
use pontoon_cache::Key;
use pontoon_diagnosis::cause::Topic;
use pontoon_diagnosis::routes::{Responses, RouteHistory};
use pontoon_http::Body;
use pontoon_index::host_errors::{self, Counters};
use pontoon_index::problem::{self, Problem};
use pontoon_index::route_errors::RouteSamples;
use pontoon_index::{Need, Observer, Reports, SharedIndex};
use pontoon_manager::view::View;
use pontoon_metrics::usage::{History, PodUsage, Subject, Usage, UsageSource};
use pontoon_model::resource::INGRESSES;
use pontoon_model::status::Status;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::objects::{
    NOW, bound_claim, cart, created, endpoints, ingress, node, object, pod, service, unready,
    warning, without_image,
};
use super::{Cluster, everything};
use crate::endpoint::{Action, DashboardUser, Endpoint};
use crate::live::hub::{LINGER, STREAMS_MAX, STREAMS_PER_USER_MAX};
use crate::live::{CopyOfVolume, Live, Manager, Managers, Source};

const USAGE: Usage = Usage { at_ms: 0, window_ms: 0, cpu_nanocores: 250_000_000, memory_bytes: 7 };

struct Fixed(Arc<View>);

impl pontoon_index::Source for Fixed {
    fn view(&self) -> &View {
        &self.0
    }

    fn synced(&self) -> BoxFuture<'_, ()> {
        ready(()).boxed()
    }

    fn warnings(&self) -> BoxStream<'_, Bytes> {
        let mut event = warning(&unready("probed"), "Unhealthy", "Readiness probe failed: 500");
        event["lastTimestamp"] = json!(jiff::Timestamp::now());
        stream::iter([Bytes::from(event.to_string())]).chain(stream::pending()).boxed()
    }

    fn usage(&self) -> &dyn UsageSource {
        self
    }

    /// `/checkout` fails on the Ingress `routes`.
    fn route_samples(&self) -> BoxFuture<'_, RouteSamples> {
        let route = RouteHistory {
            path: "/checkout".to_owned(),
            first_minute: jiff::Timestamp::now().as_second() / 60 - 4,
            minutes: vec![Responses { successes: 0, errors: 5 }; 5],
            earlier_successes: 100,
        };
        let site = (Key::new(INGRESSES, Some("shop"), "routes"), "routes.example".to_owned());
        ready(RouteSamples { sites: [(site, vec![route])].into(), is_partial: false }).boxed()
    }

    fn reports(&self) -> BoxFuture<'_, Reports> {
        ready(Reports::default()).boxed()
    }
}

impl Source for Fixed {
    fn managers(&self) -> Managers {
        let all = vec![Manager { name: "a".to_owned(), is_up: true, is_leader: true }];
        Managers { all, ..Managers::default() }
    }

    fn copies(&self) -> BoxFuture<'_, Vec<CopyOfVolume>> {
        let [namespace, claim, node] = ["shop", "data", "b"].map(str::to_owned);
        ready(vec![CopyOfVolume {
            namespace,
            claim,
            node,
            name: "c".to_owned(),
            is_former: false,
            at: 5,
        }])
        .boxed()
    }
}

impl UsageSource for Fixed {
    fn nodes(&self) -> BoxFuture<'_, BTreeMap<String, Usage>> {
        ready(BTreeMap::from([("a".to_owned(), USAGE)])).boxed()
    }

    fn pods(&self, _: Vec<String>) -> BoxFuture<'_, Vec<PodUsage>> {
        let (uid, containers) =
            ("Pod-shop-p".to_owned(), BTreeMap::from([("web".to_owned(), USAGE)]));
        ready(vec![PodUsage { uid, containers, ..PodUsage::default() }]).boxed()
    }

    /// All requests for `down.example` fail. No node answers for `unread.example`, and only some
    /// for `partial.example`.
    fn history(&self, subject: Subject) -> BoxFuture<'_, Result<History, String>> {
        if subject == Subject::Host("unread.example".to_owned()) {
            return ready(Err("no answer".to_owned())).boxed();
        }

        let errors = if subject == Subject::Host("down.example".to_owned()) { 1.0 } else { 0.0 };
        let series = [("requests", 1.0), ("errors", errors)];
        let series = series.map(|(name, rate)| (name.to_owned(), vec![Some(rate)])).into();
        let is_partial = subject == Subject::Host("partial.example".to_owned());
        ready(Ok(History { start: NOW, step: 10, series, is_partial })).boxed()
    }
}

fn live(cluster: &Cluster, stop: &CancellationToken) -> Arc<Live> {
    let source = Arc::new(Fixed(Arc::clone(&cluster.view)));
    Arc::new(Live::new(SharedIndex::new(source.clone(), stop.clone()), source, stop.clone()))
}

async fn open(live: &Arc<Live>, user: &str, queries: Value) -> Result<Body, Status> {
    let body = Bytes::from(json!({"queries": queries}).to_string());
    let request = Request::post("/ui/live").body(body).unwrap();
    let is_admin = user == "admin";
    let permissions = Arc::new(move |action: &Action<'_>| is_admin || action.verb == "list");
    let user = DashboardUser { name: user.into(), permissions };
    Ok(Arc::clone(live).handle(user, request).await?.into_body())
}

/// Reads lines until all of these texts have occurred.
async fn wait_for(body: &mut Body, texts: &[&str]) {
    let mut lines = String::new();
    for _ in 0..100 {
        let line = body.frame().await.unwrap().unwrap().into_data().unwrap();
        lines += std::str::from_utf8(&line).unwrap();
        if texts.iter().all(|text| lines.contains(text)) {
            return;
        }
    }
    panic!("not all of {texts:?} in {lines}");
}

#[tokio::test(start_paused = true)]
async fn a_stream_has_changes_warnings_and_samples_until_the_manager_stops() {
    let objects = [node("a"), pod("p"), unready("probed")];
    let (mut cluster, stop) =
        (Cluster::of(objects.into_iter().chain(bound_claim("a"))), CancellationToken::new());
    let queries = json!({"p": {"list": "pods"}, "n": {"list": "nodes"}, "v": {"list": "volumes"}});
    let mut body = open(&live(&cluster, &stop), "kim", queries).await.unwrap();
    let expected = [
        r#""cpu":0.25,"memory":7"#,
        r#""role":"leader""#,
        r#""used":0.25"#,
        r#""copies":[{"name":"c","node":"b","at":5}]"#,
        "readiness probe failed: 500",
    ];
    wait_for(&mut body, &expected).await;
    cluster.put(without_image("p"));
    wait_for(&mut body, &["The registry has no image"]).await;

    // More changes than the view keeps for the index.
    let (busy, last) = (node("busy"), node("last"));
    cluster.put(last);
    (0..8_200).for_each(|_| cluster.put(busy.clone()));
    wait_for(&mut body, &[r#""name":"last""#]).await;
    stop.cancel();
    while body.frame().await.is_some() {}
}

#[tokio::test(start_paused = true)]
async fn streams_are_limited_and_the_index_goes_after_the_last() {
    let live = live(&Cluster::of([]), &CancellationToken::new());
    let mut bodies = Vec::new();
    for user in ["kim", "lee"] {
        for _ in 0..STREAMS_PER_USER_MAX {
            bodies.push(open(&live, user, json!({})).await.unwrap());
        }
        assert!(open(&live, user, json!({})).await.unwrap_err().message.contains("close a tab"));
    }
    assert_eq!(bodies.len(), STREAMS_MAX);
    assert_eq!(open(&live, "max", json!({})).await.unwrap_err().code, 429);
    drop(open(&live, "admin", json!({})).await.unwrap());
    bodies.truncate(1);
    drop(open(&live, "max", json!({})).await.unwrap());
    tokio::time::sleep(2 * LINGER).await;
    assert!(live.hub.index.is_running());
    bodies.clear();
    tokio::time::sleep(2 * LINGER).await;
    assert!(!live.hub.index.is_running());
    wait_for(&mut open(&live, "kim", json!({})).await.unwrap(), &["shop"]).await;
}

#[tokio::test(start_paused = true)]
async fn queries_beyond_the_limits_are_refused() {
    let cluster = Cluster::of([]);
    let live = live(&cluster, &CancellationToken::new());
    let many = Value::from_iter((0..17).map(|n| (n.to_string(), json!({"list": "pods"}))));
    for queries in [
        many,
        json!({"a": {"list": "fit"}, "b": {"list": "fit"}}),
        json!({"q": {"list": "cats"}}),
        json!({"q": {"list": "pods", "offset": -1}}),
    ] {
        assert_eq!(open(&live, "kim", queries).await.unwrap_err().code, 400);
    }
    for (query, error) in [
        (json!({"list": "pods", "limit": 501}), "A window has at most 500 rows"),
        (
            json!({"list": "pods", "filter": "x".repeat(257)}),
            "A filter can have at most 16 words and 256 bytes",
        ),
        (json!({"list": "pods", "sort": "colour"}), "Rows cannot be sorted by colour"),
        (json!({"list": "fit"}), "The list `fit` is of a pod"),
    ] {
        assert_eq!(cluster.result(query, &everything)["error"], error);
    }
}

#[test]
fn rows_and_lines_are_limited() {
    let data = Value::from_iter((0..60).map(|number| (format!("{number:0250}"), "")));
    let maps =
        (0..300).map(|number| object("ConfigMap", &format!("c{number}"), json!({"data": data})));
    let mut hosts = ingress("i", "", "");
    hosts["spec"]["rules"] = (0..300).map(|number| json!({"host": format!("h{number}")})).collect();
    let cluster = Cluster::of(maps.chain([hosts]));
    assert_eq!(cluster.result(json!({"list": "hosts"}), &everything)["total"], 200);
    let mut twice = super::tab(json!({"a": {"list": "configs"}, "b": {"list": "configs"}}));
    let results = cluster.line(&mut twice, &everything)["results"].take();
    assert_eq!(results["a"]["rows"][299]["keys"].as_array().unwrap().len(), 16);
    assert_eq!(results["b"]["error"], "The rows are too large; ask for fewer");
}

#[tokio::test(start_paused = true)]
async fn failing_requests_are_a_problem_of_the_ingress_that_has_the_host() {
    let mut cluster = Cluster::of([
        ingress("down", "down.example", "s"),
        ingress("up", "up.example", "s"),
        created(ingress("bank/rival", "down.example", "s"), 5),
        service("s", "cart"),
        endpoints("s"),
    ]);
    let source = Fixed(Arc::clone(&cluster.view));
    let tables = watch::Sender::new(cluster.index.tables.clone());
    let counters = watch::Sender::new(Counters::default());
    let following = host_errors::follow(&source, &tables, &counters);
    tokio::time::timeout(std::time::Duration::from_secs(60), following).await.unwrap_err();
    let counters = counters.borrow().clone();
    for (counters, expected) in [(counters, &["down | errors"][..]), (Counters::default(), &[])] {
        cluster.index.note_counters(&counters);
        cluster.settle();
        assert_eq!(cluster.show(json!({"list": "problems"}), &["name", "remark"]), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_failing_route_is_a_problem_without_a_channel() {
    let site = ingress("routes", "routes.example", "s");
    // The samples go by the real clock, and must be newer than their namespace.
    let namespace = created(super::objects::namespace("shop"), NOW);
    let cluster = Cluster::of([namespace, site, service("s", "cart"), endpoints("s")]);
    let live = live(&cluster, &CancellationToken::new());
    let mut observer = Observer::new(&live.hub.index, Need::Objects);

    tokio::time::sleep(std::time::Duration::from_secs(30)).await;
    let mut present = observer.problems().unwrap().present;
    present.retain(|problem| problem.subject.title == "routes.example");
    let [problem] = &present[..] else { panic!("{present:?}") };
    assert_eq!(problem.routes, ["/checkout"]);
    assert!(problem.cause.starts_with("100% of the requests to /checkout"), "{problem:?}");

    // A new leader doesn't resolve such a problem before it has had time to find it again.
    assert!(observer.is_undecided(problem));
    tokio::time::sleep(std::time::Duration::from_secs(300)).await;
    assert!(!observer.is_undecided(problem));
}

#[tokio::test(start_paused = true)]
async fn an_observer_awaits_the_counters_of_all_hosts() {
    let many = Vec::from_iter((0..300).map(|number| format!("a{number}")));
    // The other hosts, and a second of the simulated clock in which the observer still waits.
    let [unread, partial] = ["unread", "partial"].map(|name| vec![name.to_owned()]);
    for (others, early) in [(Vec::new(), 100), (many, 150), (unread, 290), (partial, 290)] {
        let names = others.iter().map(String::as_str).chain(["down"]);
        let hosts = names.map(|name| ingress(name, &format!("{name}.example"), "s"));
        let cluster = Cluster::of(hosts.chain([service("s", "cart"), endpoints("s")]));
        let live = live(&cluster, &CancellationToken::new());
        let (mut of_history, mut observer) = (
            Observer::new(&live.hub.index, Need::Objects),
            Observer::new(&live.hub.index, Need::Counters),
        );
        let absent = Problem { is_sampled: true, ..Problem::default() };
        assert!(!of_history.is_undecided(&absent));

        for (seconds, awaits) in [(early, true), (60, false)] {
            tokio::time::sleep(std::time::Duration::from_secs(seconds)).await;
            assert_eq!(observer.is_undecided(&absent), awaits, "{} other hosts", others.len());
        }

        let sampled =
            observer.problems().unwrap().present.into_iter().filter(|problem| problem.is_sampled);
        assert_eq!(Vec::from_iter(sampled.map(|it| it.subject.title)), ["down.example"]);
        assert!(of_history.problems().unwrap().present.iter().all(|problem| !problem.is_sampled));
    }
}

#[tokio::test(start_paused = true)]
async fn an_app_has_not_recovered_until_its_pods_are_ready() {
    let [kind, namespace, name, title] = ["Deployment", "shop", "cart", "cart"].map(str::to_owned);
    let subject = problem::Subject { kind, namespace, name, title };
    let absent = Problem { subject, topic: Topic::Health, ..Problem::default() };

    for (app, is_undecided) in [(cart(0, 1, []), true), (cart(1, 1, [pod("p")]), false)] {
        let live = live(&Cluster::of(app), &CancellationToken::new());
        let mut observer = Observer::new(&live.hub.index, Need::Objects);
        tokio::time::sleep(std::time::Duration::from_secs(5)).await;

        assert!(
            observer
                .problems()
                .unwrap()
                .present
                .iter()
                .all(|problem| problem.subject != absent.subject)
        );
        assert_eq!(observer.is_undecided(&absent), is_undecided);
    }
}

#[tokio::test(start_paused = true)]
async fn a_command_sees_the_change_that_came_before_it() {
    let mut cluster = Cluster::of([pod("p")]);
    let live = live(&cluster, &CancellationToken::new());
    assert_eq!(live.hub.index.problems().await.unwrap(), []);

    cluster.put(without_image("p"));
    let problems = live.hub.index.problems().await.unwrap();
    assert_eq!(Vec::from_iter(problems.iter().map(|problem| &problem.verdict)), ["No image"]);
}

#[tokio::test(start_paused = true)]
async fn the_history_hears_only_of_problems_that_have_changed() {
    let mut cluster = Cluster::of([without_image("p")]);
    let live = live(&cluster, &CancellationToken::new());
    let mut observer = Observer::new(&live.hub.index, Need::Objects);
    let mut former_and_present = async || {
        live.hub.index.problems().await.unwrap();
        let update = observer.problems().unwrap();
        (update.former.len(), update.present.len())
    };
    assert_eq!(former_and_present().await, (0, 1));
    assert_eq!(former_and_present().await, (0, 0));

    cluster.put(pod("p"));
    assert_eq!(former_and_present().await, (1, 0));
}
