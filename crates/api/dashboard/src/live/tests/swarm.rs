//! What the rows of Swarm's services have of their own.

use pontoon_model::names::{
    ANNOTATION_AWAITS_SUCCESSOR, ANNOTATION_CONTAINER, ANNOTATION_DOCKER_NAME, ANNOTATION_SLOT,
};
use serde_json::{Value, json};

use super::objects::{
    NOW, ago, cart, created, endpoints, ingress, object, of_swarm, owned, pod, pod_with, service,
    waiting, warning, with, without_image,
};
use super::{Cluster, show};
use crate::endpoint::Action;

fn annotated(object: Value, annotations: Value) -> Value {
    with(object, json!({"metadata": {"annotations": annotations}}))
}

fn named(object: Value) -> Value {
    annotated(of_swarm(object), json!({ANNOTATION_DOCKER_NAME: "Web_shop"}))
}

/// The service `Web_shop`, whose Deployment is `cart`, with one task that is not ready.
fn web_shop(task: Value) -> Vec<Value> {
    let task = annotated(task, json!({ANNOTATION_SLOT: "1"}));
    cart(0, 1, [task]).into_iter().map(named).collect()
}

#[test]
fn all_lists_have_the_names_of_docker() {
    let mut objects = web_shop(without_image("cart-a"));
    let site = owned(ingress("cart-x7", "shop.example", "s"), &objects[0]);
    objects[0] = created(objects[0].clone(), 100);
    objects.extend([site, named(service("s", "cart")), endpoints("s")]);
    let cluster = Cluster::of(objects);
    let list = |list: &str, fields: &[&str]| cluster.show(json!({"list": list}), fields);
    assert_eq!(list("problems", &["title", "swarm/stack"]), ["Web_shop | shop"]);
    assert_eq!(list("pods", &["title", "app/title"]), ["Web_shop.1 | Web_shop"]);
    assert_eq!(list("services", &["title", "apps/0/title"]), ["Web_shop | Web_shop"]);
    assert_eq!(list("hosts", &["title"]), ["shop.example"]);
    let search = |word: &str| cluster.show(json!({"list": "search", "filter": word}), &["name"]);
    assert_eq!(search("web_shop"), ["cart", "s", "cart-a"]);
    assert_eq!(search("cart")[0], "cart");
}

#[test]
fn the_site_of_a_stopped_stack_is_no_problem() {
    let labels = json!({"metadata": {"labels": {"com.docker.stack.namespace": "shop_till"}}});
    let app = with(named(cart(0, 0, []).remove(0)), labels);
    let site = owned(ingress("cart-x7", "shop.example", "s"), &app);
    let mut cluster = Cluster::of([app, site, named(service("s", "cart"))]);

    for (is_stopped, of_stack, of_site) in
        [(true, "Stopped", "fine | Stopped"), (false, "Running", "failing | HTTP")]
    {
        let status = json!({"latest": 1, "current": 1, "phase": "Succeeded"});
        let fields = json!({"spec": {"version": {"stopped": is_stopped}}, "status": status});
        cluster.put(object("Stack", "till", fields));
        cluster.settle();

        assert_eq!(cluster.show(json!({"list": "stacks"}), &["status"]), [of_stack]);
        assert_eq!(cluster.show(json!({"list": "hosts"}), &["state", "status"]), [of_site]);
    }
}

#[test]
fn a_site_is_down_only_when_its_requests_are_no_longer_held() {
    let backend = service("s", "cart");
    let fields = json!({"addressType": "IPv4", "endpoints": []});
    let slice = owned(object("EndpointSlice", "s-1", fields), &backend);
    let held = annotated(slice.clone(), json!({ANNOTATION_AWAITS_SUCCESSOR: "{}"}));
    let mut cluster = Cluster::of([ingress("cart", "shop.example", "s"), backend]);

    for (slice, state) in [(held, "pending"), (slice, "failing")] {
        cluster.put(slice);
        cluster.settle();
        assert_eq!(cluster.show(json!({"list": "hosts"}), &["state"]), [state]);
    }
}

#[test]
fn a_service_names_its_volumes_and_their_nodes() {
    let settings = json!({"volumes": {"a": {"name": "shop_data"}, "b": {}}}).to_string();
    let annotations = json!({ANNOTATION_CONTAINER: settings});
    let mut objects = web_shop(annotated(pod("cart-a"), annotations.clone()));
    objects[0]["spec"]["template"]["metadata"]["annotations"] = annotations;
    let mut cluster = Cluster::of(objects.clone());
    let (apps, fields) = (json!({"list": "apps"}), ["volumes", "volumeNodes/0"]);
    assert_eq!(cluster.show(apps.clone(), &fields), [r#"["shop_data"] | a"#]);
    let without_pods = |action: &Action<'_>| action.resource != "pods";
    assert_eq!(show(&cluster.result(apps.clone(), &without_pods), &fields), [r#"["shop_data"]"#]);
    cluster.delete(&objects[2]);
    cluster.settle();
    assert_eq!(cluster.show(apps, &fields), [r#"["shop_data"]"#]);
}

#[test]
fn the_first_failure_of_a_task_does_not_move() {
    let crashed = |restarts: i64, age: i64| {
        let end = json!({"exitCode": 3, "startedAt": ago(age + 1), "finishedAt": ago(age)});
        pod_with("cart-a", json!({"restartCount": restarts, "state": {"terminated": end}}))
    };
    let check = |cluster: &Cluster, age: i64| {
        let expected = [(NOW - age).to_string()];
        assert_eq!(cluster.show(json!({"list": "problems"}), &["since"]), expected);
    };
    // It has run for long before.
    let mut cluster = Cluster::of(web_shop(crashed(0, 40)));
    for task in [waiting("cart-a", "ContainerCreating", ""), crashed(1, 34), crashed(2, 28)] {
        cluster.put(web_shop(task).remove(2));
        cluster.settle();
    }
    check(&cluster, 40);
    // The dashboard is opened after the sixth crash of a task that has never worked.
    check(&Cluster::of(web_shop(created(crashed(5, 2), 36))), 36);
}

#[test]
fn a_returning_crash_has_its_own_start() {
    let crashed = |restarts: i64, run: i64, age: i64| {
        let end = json!({"exitCode": 3, "startedAt": ago(age + run), "finishedAt": ago(age)});
        let status = json!({"restartCount": restarts, "state": {"terminated": end}});
        created(pod_with("cart-a", status), 600)
    };
    let running = json!({"running": {"startedAt": ago(60)}});
    let recovered = pod_with("cart-a", json!({"ready": true, "restartCount": 9, "state": running}));
    let of_deployment: fn(Value) -> Vec<Value> = |pod| cart(0, 1, [pod]);
    let expected = [(NOW - 15).to_string()];
    let problems = json!({"list": "problems"});

    for app in [web_shop, of_deployment] {
        let mut cluster = Cluster::of(app(recovered.clone()));
        cluster.put(warning(&recovered, "BackOff", "earlier crashes"));
        for pod in [crashed(9, 45, 15), crashed(10, 1, 5)] {
            cluster.put(app(pod).remove(2));
            cluster.settle();
            assert_eq!(cluster.show(problems.clone(), &["since"]), expected);
        }
    }
    // The dashboard is opened after a long run, which doesn't mean that the task never worked.
    assert_eq!(Cluster::of(web_shop(crashed(9, 240, 15))).show(problems, &["since"]), expected);
}

#[test]
fn a_pod_is_silenced_by_the_name_of_its_app() {
    let objects = web_shop(without_image("cart-a")).into_iter().chain([without_image("solo")]);
    let cluster = Cluster::of(objects.chain([pod("fine")]));
    let names = |list| cluster.show(json!({"list": list, "sort": "name"}), &["name", "silenceAs"]);
    assert_eq!(names("pods"), ["cart-a | Web_shop", "fine", "solo | solo"]);
    assert_eq!(names("problems"), ["cart | Web_shop", "solo | solo"]);
}
