//! Tests of the tracker together with an outbox: what a channel hears of a course of events.

use pontoon_index::deployment::Deployment;
use proptest::prelude::{any, prop, prop_assert, prop_assert_eq, proptest};

use super::*;
use crate::outbox::{Audience, Outbox};
use crate::silence::Silence;

pub(crate) fn at(second: i64) -> Timestamp {
    Timestamp::from_second(1_800_000_000 + second).unwrap()
}

/// A failure of `NAMESPACE/NAME`, or of the node `/NAME`.
pub(crate) fn problem(name: &str) -> Problem {
    let (namespace, name) = name.split_once('/').unwrap();
    let kind = if namespace.is_empty() { "Node" } else { "Deployment" };
    let [kind, namespace, name, title] = [kind, namespace, name, name].map(str::to_owned);
    let (subject, severity) = (Subject { kind, namespace, name, title }, Severity::Failing);
    Problem { subject, severity, ..Problem::default() }
}

fn caused(name: &str, origin: Origin) -> Problem {
    Problem { origin, ..problem(name) }
}

struct World {
    tracker: Tracker,
    outbox: Outbox,
    namespace: Option<&'static str>,
    silences: Vec<Silence>,
    is_channel_up: bool,
    pairs_ids: bool,
    /// Of the problems that are absent.
    outcome: Option<Outcome>,
    now: i64,
}

impl World {
    fn new(namespace: Option<&'static str>) -> Self {
        let (tracker, outbox) = (Tracker::new(Incidents::new(), 1, at(0)), Outbox::default());
        Self {
            tracker,
            outbox,
            namespace,
            silences: Vec::new(),
            is_channel_up: true,
            pairs_ids: false,
            outcome: Some(Outcome::Resolved),
            now: 0,
        }
    }

    /// Lets the problems last. Returns the messages: `+` or `-` for an all-clear, and the names.
    fn run(&mut self, seconds: i64, problems: &[Problem]) -> Vec<String> {
        let mut messages = Vec::new();
        for _ in 0..seconds {
            self.now += 1;
            self.tracker.step(problems.iter(), |_| self.outcome, at(self.now));

            let audience =
                Audience { namespace: self.namespace, secret: "", pairs_ids: self.pairs_ids };
            let all = &self.tracker.incidents;
            let batch = self.outbox.next_batch(all, audience, &self.silences, at(self.now));
            if let Some(first) = batch.first().filter(|_| self.is_channel_up) {
                let names = Vec::from_iter(batch.iter().map(|it| it.problem.subject.name.as_str()));
                messages.push(format!(
                    "{}{}",
                    if first.is_open() { '+' } else { '-' },
                    names.join(",")
                ));
                self.outbox.record_delivery(&batch, at(self.now));
            }
        }
        messages
    }

    fn change_leader(&mut self) {
        let Tracker { incidents, next_id, .. } = &self.tracker;
        let stored = serde_json::to_string(&(incidents, &self.outbox)).unwrap();
        let (incidents, outbox) = serde_json::from_str(&stored).unwrap();
        (self.tracker, self.outbox) = (Tracker::new(incidents, *next_id, at(self.now)), outbox);
    }
}

const NOTHING: [&str; 0] = [];

#[test]
fn a_problem_is_one_message_and_a_blip_is_none() {
    let (mut world, web) = (World::new(None), [problem("shop/web")]);
    assert_eq!([world.run(HOLD, &web), world.run(60, &[])].concat(), NOTHING);

    assert_eq!(world.run(HOLD + 1, &web), ["+web"]);
    assert_eq!([world.run(CLEAR, &[]), world.run(600, &web)].concat(), NOTHING);
    assert_eq!(world.run(CLEAR + 1, &[]), ["-web"]);
}

#[test]
fn a_problem_that_returns_does_not_date_from_before_its_last_end() {
    let mut world = World::new(None);
    let web = [Problem { since: Some(at(-100)), ..problem("shop/web") }];
    world.run(60, &web);
    world.run(60, &[]);
    world.run(60, &web);
    let starts = Vec::from_iter(world.tracker.incidents.values().map(|it| it.began()));
    assert_eq!(starts, [at(-100), at(121)]);
}

#[test]
fn an_attempt_is_neither_a_problem_nor_its_end() {
    let (mut world, failed) = (World::new(None), [problem("shop/web")]);
    world.outcome = None;
    assert_eq!([world.run(60, &[]), world.run(60, &failed)].concat(), ["+web"]);

    world.change_leader();
    assert_eq!([world.run(600, &[]), world.run(60, &failed)].concat(), NOTHING);

    world.outcome = Some(Outcome::Resolved);
    assert_eq!(world.run(CLEAR + 1, &[]), ["-web"]);
}

#[test]
fn flapping_is_damped() {
    let (mut world, web) = (World::new(None), [problem("shop/web")]);
    let flaps = (0..100).flat_map(|_| [world.run(30, &web), world.run(200, &[])].concat());
    assert_eq!(Vec::from_iter(flaps), ["+web", "-web", "+web", "-web", "+web"]);
    assert_eq!(world.run(240, &[]), ["-web"]);
}

fn dead_node() -> Vec<Problem> {
    let stranded = (0..40).map(|n| caused(&format!("bank/{n}"), Origin::Node("b".to_owned())));
    let site = caused("shop/site", Origin::Apps(vec![problem("shop/db").subject]));
    let db = caused("shop/db", Origin::Node("b".to_owned()));
    stranded.chain([site, db, problem("/b")]).collect()
}

#[test]
fn a_dead_node_is_one_message() {
    let (mut world, all) = (World::new(None), dead_node());
    let (_, without_node) = all.split_last().unwrap();

    assert_eq!([world.run(2, without_node), world.run(7_200, &all)].concat(), ["+b"]);
    assert_eq!([world.run(60, without_node), world.run(600, &[])].concat(), ["-b"]);
}

#[test]
fn the_loss_of_another_node_replaces_the_cause_at_once() {
    let lost_with = |node: &str, cause: &str| {
        [Problem { cause: cause.to_owned(), ..caused("shop/db", Origin::Node(node.to_owned())) }]
    };
    let mut world = World::new(None);
    world.run(HOLD + 1, &lost_with("b", "recover b"));
    let mut cause_after = |problems: &[Problem]| {
        world.run(1, problems);
        world.tracker.incidents.values().next().unwrap().problem.cause.clone()
    };

    assert_eq!(cause_after(&lost_with("b", "other words")), "recover b");
    assert_eq!(cause_after(&lost_with("c", "recover c")), "recover c");
}

#[test]
fn a_namespace_hears_only_of_itself() {
    let mut world = World::new(Some("shop"));
    assert_eq!(world.run(600, &dead_node()), ["+db"]);
    assert_eq!(world.run(600, &[]), ["-db"]);
}

#[test]
fn a_dead_node_hides_no_other_problem_for_good() {
    let (mut world, node) = (World::new(None), problem("/b"));
    let db = caused("shop/db", Origin::Node("b".to_owned()));
    let all = [node.clone(), db.clone(), problem("shop/soon"), problem("shop/late")];

    assert_eq!([world.run(60, &all[..2]), world.run(600, &all[..3])].concat(), ["+b"]);
    assert_eq!(world.run(10, &all), ["+late"]);
    assert_eq!(world.run(GUESS_LIFETIME, &all), ["+soon"]);
    assert_eq!(world.run(RECOVERY + 5, &all[1..]), ["-b", "+db"]);
}

fn warning_of(failure: &Problem) -> Problem {
    Problem { severity: Severity::Warning, ..failure.clone() }
}

#[test]
fn a_warning_that_becomes_a_failure_is_told_again() {
    for (pairs_ids, expected) in [(false, &["+web"][..]), (true, &["-web", "+web"])] {
        let (mut world, failure) = (World { pairs_ids, ..World::new(None) }, [problem("shop/web")]);
        let warning = [warning_of(&failure[0])];

        assert_eq!(world.run(30, &warning), ["+web"]);
        assert_eq!([world.run(HOLD, &failure), world.run(30, &warning)].concat(), NOTHING);
        assert_eq!([world.run(HOLD + 2, &failure), world.run(60, &warning)].concat(), expected);
        assert_eq!(world.run(60, &[]), ["-web"]);
    }
}

#[test]
fn failing_routes_are_one_alert_even_on_a_site_with_another_warning() {
    let mut world = World::new(None);
    let misconfigured = warning_of(&problem("shop/site"));
    let failing = |paths: &[&str]| {
        let routes = paths.iter().map(|path| (*path).to_owned()).collect();
        [Problem { routes, cause: paths.join(" and "), ..misconfigured.clone() }]
    };
    assert_eq!(world.run(60, std::slice::from_ref(&misconfigured)), ["+site"]);
    assert_eq!(world.run(60, &failing(&["/checkout"])), ["+site"]);

    world.change_leader();
    assert_eq!(world.run(600, &failing(&["/checkout", "/cart"])), NOTHING);
    assert_eq!(world.run(60, &[]), ["-site"]);
}

#[test]
fn a_crash_that_becomes_a_loop_is_one_message() {
    let (mut world, crash) =
        (World::new(None), Problem { pod: Some("p".into()), ..problem("a/web") });
    assert_eq!(world.run(30, &[warning_of(&crash)]), ["+web"]);
    assert_eq!(world.run(2 * CRASH_WINDOW, &[crash]), NOTHING);
    assert!(world.tracker.incidents[&1].is_escalated);
    assert_eq!(world.run(60, &[]), ["-web"]);
}

#[test]
fn a_warning_gets_its_all_clear_even_if_a_dead_node_has_hidden_its_failure() {
    let (mut world, db) = (World::new(None), caused("shop/db", Origin::Node("b".to_owned())));
    assert_eq!(world.run(30, &[warning_of(&problem("shop/db"))]), ["+db"]);
    assert_eq!(world.run(60, &[problem("/b"), db]), ["+b"]);
    assert_eq!(world.run(60, &[]), ["-b,db"]);
}

#[test]
fn a_parent_hides_only_what_it_explains() {
    let (mut world, node) = (World::new(None), problem("/b"));
    let db = caused("shop/db", Origin::Node("b".to_owned()));
    assert_eq!(world.run(2 * GUESS_LIFETIME, &[node.clone(), db]), ["+b"]);
    assert_eq!(world.run(5, &[node, problem("shop/db")]), ["+db"], "it has moved, and crashes");

    let (mut world, app) = (World::new(None), warning_of(&problem("shop/web")));
    let site = caused("shop/site", Origin::Apps(vec![app.subject.clone()]));
    assert_eq!(world.run(60, &[app, site]), ["+web", "+site"]);
}

#[test]
fn what_a_dead_node_has_stranded_opens_with_it() {
    let (mut world, all) = (World::new(None), dead_node());
    assert_eq!([world.run(3, &all[all.len() - 1..]), world.run(3, &all)].concat(), ["+b"]);
    assert_eq!(world.tracker.incidents.len(), 42, "all but the site");
}

#[test]
fn failed_jobs_leave_room_for_other_problems() {
    let job = |number| {
        let mut job = problem(&format!("shop/{number}"));
        JOBS.kind.clone_into(&mut job.subject.kind);
        job
    };
    let (mut world, mut all) = (World::new(None), Vec::from_iter((0..NAMESPACE_OPEN_MAX).map(job)));
    world.run(10, &all);
    assert_eq!(world.tracker.incidents.len(), NAMESPACE_OPEN_MAX / 2);

    all.push(problem("shop/web"));
    assert_eq!(world.run(10, &all), ["+web"]);
}

#[test]
fn a_silence_holds_back_what_is_still_open_at_its_end() {
    let (mut world, all) = (World::new(None), [problem("shop/web"), problem("shop/db")]);
    let namespace = Some("shop".to_owned());
    world.silences = vec![Silence { namespace, until: at(100), ..Silence::default() }];
    assert_eq!(world.run(30, &[problem("shop/cart")]), ["+cart"], "it is only the namespace's");

    world.silences[0].is_of_cluster = true;
    assert_eq!([world.run(20, &all), world.run(49, &all[..1])].concat(), ["-cart"]);
    assert_eq!(world.run(60, &all[..1]), ["+web"]);
}

#[test]
fn a_channel_that_was_down_ends_with_the_present_state() {
    let (mut world, all) = (World::new(None), [problem("shop/web"), problem("shop/db")]);
    world.is_channel_up = false;
    for problems in [&all[..], &[], &all[..1]] {
        assert_eq!(world.run(60, problems), NOTHING);
    }

    world.is_channel_up = true;
    assert_eq!(world.run(60, &all[..1]), ["-db,web", "+web"]);
}

fn outage(verdict: &str, origin: Origin) -> Problem {
    let mut site = Problem { verdict: verdict.to_owned(), ..caused("shop/site", origin) };
    "Ingress".clone_into(&mut site.subject.kind);
    site
}

fn failed_deployment(number: u32) -> Problem {
    let deployment = Some(Deployment { number, ..Deployment::default() });
    let since = Some(at(number.into()));
    Problem { topic: Topic::Deployment, deployment, since, ..warning_of(&problem("shop/stack")) }
}

#[test]
fn each_failed_deployment_is_one_message() {
    let mut world = World::new(None);
    let unready = [warning_of(&caused("shop/app", Origin::Rollout))];
    assert_eq!(
        [world.run(300, &unready), world.run(600, &[failed_deployment(2)])].concat(),
        ["+stack"]
    );
    assert_eq!(world.run(600, &[failed_deployment(3)]), ["+stack"]);
    assert_eq!(world.run(60, &[]), ["-stack"]);
}

#[test]
fn a_first_deployment_explains_its_apps_and_sites() {
    let origin = Origin::Deployment(failed_deployment(1).subject);
    let all = [caused("shop/app", origin.clone()), outage("", origin), failed_deployment(1)];
    assert_eq!(World::new(None).run(7_200, &all), ["+stack"]);

    let mut world = World::new(None);
    assert_eq!(world.run(600, &all[2..]), ["+stack"]);
    assert_eq!(world.run(60, &all[1..]), ["+site"], "it has served since then");
}

#[test]
fn no_older_incident_hides_an_outage() {
    let app = problem("shop/web");
    let site = outage("No backend", Origin::Apps(vec![app.subject.clone()]));
    assert_eq!(World::new(None).run(7_200, &[app.clone(), site.clone()]), ["+web"]);

    for older in [app, problem("/b")] {
        let (mut world, all) = (World::new(None), [older, site.clone()]);
        world.run(2 * OUTAGE_WINDOW, &all[..1]);
        assert_eq!(world.run(60, &all), ["+site"]);
    }
}

#[test]
fn a_site_that_is_down_again_for_another_reason_is_told_again() {
    for (verdict, expected) in [("No backend", &[][..]), ("Server errors", &["+site"][..])] {
        let mut world = World::new(None);
        assert_eq!(world.run(90, &[outage("No backend", Origin::Unknown)]), ["+site"]);
        assert_eq!(world.run(CLEAR - 1, &[]), NOTHING);
        assert_eq!(world.run(60, &[outage(verdict, Origin::Unknown)]), expected);
    }
}

#[test]
fn a_proxy_without_its_port_is_one_message_until_the_sites_are_down() {
    let node = Problem { topic: Topic::Ingress, ..warning_of(&problem("/a")) };
    let (mut world, site) = (World::new(None), outage("No proxy", Origin::Proxy));
    assert_eq!(world.run(30, &[node.clone(), warning_of(&site)]), ["+a"]);
    assert_eq!(world.run(30, &[node, site]), ["+site"]);
}

fn cut(node: &str) -> Problem {
    Problem { topic: Topic::Paths, nodes: vec!["a".into(), "b".into()], ..problem(node) }
}

#[test]
fn a_cut_is_one_message_whichever_report_is_the_first() {
    let mut world = World::new(None);
    let site = outage("Pods cut off", Origin::Paths(Subject::node("b")));
    assert_eq!(world.run(10, &[outage("Server errors", Origin::Apps(Vec::new()))]), NOTHING);
    assert_eq!(world.run(HOLD, &[cut("/a"), site.clone()]), NOTHING);
    assert_eq!(world.run(600, &[cut("/b"), site]), ["+b"]);
    assert_eq!(world.run(600, &[]), ["-b"]);
}

#[test]
fn the_cause_of_a_cut_follows_only_a_change_that_lasts() {
    let mut world = World::new(None);
    let mut cause_after = |seconds: i64, cause: &str| {
        world.run(seconds, &[Problem { cause: cause.to_owned(), ..cut("/b") }]);
        world.tracker.incidents[&1].problem.cause.clone()
    };

    assert_eq!(cause_after(600, "old"), "old");
    assert_eq!(cause_after(REFRESH_OF_PATHS - 1, "new"), "old");
    assert_eq!(cause_after(1, "new"), "new");
}

#[test]
fn a_cut_that_is_put_down_to_another_node_has_no_all_clear() {
    let mut world = World::new(None);
    assert_eq!(world.run(60, &[cut("/a")]), ["+a"]);
    assert_eq!(world.run(60, &[cut("/b")]), ["+b"]);
    assert_eq!(world.run(60, &[]), ["-b"]);
}

#[test]
fn a_dead_node_hides_no_problem_of_the_cluster() {
    let full = Problem { subject: Subject::cluster(), topic: Topic::Quota, ..Problem::default() };
    let mut world = World::new(None);
    assert_eq!(world.run(30, &[problem("/b")]), ["+b"]);
    assert_eq!(world.run(30, &[problem("/b"), full]), ["+"]);
}

proptest! {
    #[test]
    fn messages_and_all_clears_alternate_whoever_leads(
        course in prop::collection::vec((1..80_i64, any::<bool>(), any::<bool>()), 0..12),
    ) {
        let (mut world, web, mut messages) = (World::new(None), [problem("shop/web")], Vec::new());
        for (seconds, is_broken, has_new_leader) in course {
            if has_new_leader {
                world.change_leader();
            }
            messages.extend(world.run(seconds, &web[..usize::from(is_broken)]));
            let is_told = messages.last().is_some_and(|last| last == "+web");
            prop_assert!(is_told || !is_broken || seconds <= HOLD);
        }

        messages.extend(world.run(CLEAR_MAX + 1, &[]));
        prop_assert_eq!(&messages, &["+web", "-web"].repeat(world.tracker.incidents.len()));
    }
}

#[test]
fn lasting_problems_cost_nothing_until_an_incident_makes_room() {
    let names = (0..NAMESPACE_OPEN_MAX + 5).map(|number| format!("shop/app-{number:03}"));
    let problems = Vec::from_iter(names.map(|name| problem(&name)));
    let mut world = World::new(None);

    for (present, waiting) in [(&problems[..], 5), (&problems[2..], 3)] {
        world.run(30, present);
        let Tracker { open, crowded_out, pending, unsettled, .. } = &world.tracker;
        assert_eq!((open.len(), crowded_out.len()), (NAMESPACE_OPEN_MAX, waiting));
        assert!(pending.is_empty() && unsettled.is_empty());
    }
}
