//! The sentence of each row that is not fine.

use pontoon_cache::Key;
use pontoon_index::host_errors::{Counters, Errors};
use pontoon_model::certificate_problem::{CertificateProblem, CertificateProblemKind};
use pontoon_model::ingress_problem::{self, ProblemKind};
use pontoon_model::resource::INGRESSES;
use serde_json::{Value, json};

use super::Cluster;
use super::objects::{
    ago, bound_claim, cart, certificate, condition, crashing, created, ended, endpoints, ingress,
    job, lost_node, node, object, of_swarm, owned, pod, pod_with, service, stranded, unready,
    unschedulable, waiting, waiting_claim, warning, with, with_conditions, with_tls, without_image,
    without_room, workload,
};

const NO_CPU: &str = "0/3 nodes are available: 3 Insufficient cpu.";

#[track_caller]
fn check(list: &str, cases: impl IntoIterator<Item = (Vec<Value>, &'static str)>) {
    for (objects, expected) in cases {
        let fields = ["state", "status", "cause", "evidence/show"];
        assert_eq!(Cluster::of(objects).show(json!({"list": list}), &fields), [expected]);
    }
}

#[test]
fn pods_name_what_their_status_shows() {
    let evicted =
        json!({"status": {"reason": "Evicted", "message": "The node was low on memory."}});
    let deleted = |age| with(pod("p"), json!({"metadata": {"deletionTimestamp": ago(age)}}));
    let restarted = json!({"ready": true, "restartCount": 1, "state": {"running": {"startedAt": ago(5)}},
        "lastState": {"terminated": {"exitCode": 2}}});
    let cases = [
        (pod("p"), "fine | Running"),
        (ended("p", 0), "fine | Completed"),
        (ended("p", 3), "failing | Error | Container web exited with code 3 | log"),
        (
            without_image("p"),
            "failing | ImagePullBackOff | The registry has no image cart:7 | image",
        ),
        (
            waiting("p", "ErrImagePull", "no route"),
            "failing | ErrImagePull | The image cart:7 cannot be pulled: no route | image",
        ),
        (
            waiting("p", "ErrImagePull", "cannot pull `cart:7`: no route"),
            "failing | ErrImagePull | The image cart:7 cannot be pulled: no route | image",
        ),
        (
            waiting("p", "CreateContainerConfigError", "secret \"db\" not found"),
            "failing | CreateContainerConfigError | Container web cannot start: secret \"db\" not found | yaml",
        ),
        (
            crashing("p", "Error", 1),
            "failing | CrashLoopBackOff | Container web has exited 5 times, most recently with code 1 | log",
        ),
        (
            crashing("p", "OOMKilled", 137),
            "failing | CrashLoopBackOff | Container web was killed for exceeding its memory limit of 64 MiB | log",
        ),
        (pod_with("p", restarted), "warning | Running | Container web exited with code 2 | log"),
        (unready("p"), "warning | Running | Container web is running, but is not ready | events"),
        (
            waiting("p", "ContainerCreating", ""),
            "pending | ContainerCreating | The pod is starting on node a | events",
        ),
        (
            without_room("p", NO_CPU),
            "pending | Pending | No node has enough capacity: each pod requests 8 CPU | fit",
        ),
        (
            unschedulable("p", "0/1 nodes are available: 1 node(s) were unschedulable."),
            "pending | Pending | No node can run the pod: 1 node(s) were unschedulable | fit",
        ),
        (stranded("p", 9), "unknown | Running | Node a is not responding | events"),
        (
            with(ended("p", 137), evicted),
            "failing | Error | The pod was evicted: the node was low on memory | events",
        ),
        (deleted(0), "pending | Terminating | The pod is being stopped | events"),
        (
            deleted(99),
            "warning | Terminating | The node has not confirmed that the deleted pod has stopped | yaml",
        ),
        (
            of_swarm(without_image("p")),
            "failing | Rejected | The task was rejected: the registry has no image cart:7 | image",
        ),
        (
            of_swarm(without_room("p", "no suitable node (insufficient resources on 3 nodes)")),
            "pending | Pending | No suitable node (insufficient resources on 3 nodes): each \
             replica reserves 8 CPU | fit",
        ),
    ];
    check("pods", cases.map(|(pod, expected)| (vec![pod], expected)));
}

#[test]
fn pods_name_what_only_events_show() {
    let warned = |pod: Value, reason, message| vec![warning(&pod, reason, message), pod];
    let creating = waiting("p", "ContainerCreating", "");
    let earlier = with(creating.clone(), json!({"metadata": {"uid": "earlier"}}));
    check(
        "pods",
        [
            (
                warned(unready("p"), "Unhealthy", "Readiness probe failed: status 500"),
                "warning | Running | Container web is not ready: readiness probe failed: status 500 | events",
            ),
            (warned(pod("p"), "Unhealthy", "Readiness probe failed: status 500"), "fine | Running"),
            (
                warned(crashing("p", "Error", 137), "Unhealthy", "Liveness probe failed: timeout"),
                "failing | CrashLoopBackOff | Container web is restarted: liveness probe failed: timeout | events",
            ),
            (
                warned(creating.clone(), "FailedMount", "configmap \"c\" not found"),
                "failing | ContainerCreating | A volume cannot be mounted: configmap \"c\" not found | events",
            ),
            (
                vec![warning(&earlier, "FailedMount", "x"), creating],
                "pending | ContainerCreating | The pod is starting on node a | events",
            ),
        ],
    );
}

#[test]
fn an_app_takes_the_cause_of_its_worst_pod() {
    let quota = "pods \"x\" is forbidden: exceeded quota: small, requested: pods=1, used: pods=2";
    let refused = json!([condition("ReplicaFailure", "True", "FailedCreate", quota, 5)]);
    let set = workload("StatefulSet", "db", 0, 1);
    let failed = job("report", "Failed");
    let starting = waiting("cart-b", "ContainerCreating", "");
    check(
        "apps",
        [
            (
                cart(1, 3, [pod("cart-a"), starting.clone(), without_image("cart-c")]),
                "failing | 1/3 ready | The registry has no image cart:7 | image",
            ),
            (
                cart(0, 1, [without_room("cart-a", NO_CPU)]),
                "failing | 0/1 ready | No node has enough capacity: each pod requests 8 CPU | fit",
            ),
            (
                cart(1, 2, [pod("cart-a"), unready("cart-b")]),
                "warning | 1/2 ready | Container web is running, but is not ready | events",
            ),
            (
                cart(0, 1, [stranded("cart-a", 5)]),
                "failing | 0/1 ready | Node a is not responding | events",
            ),
            (
                vec![with_conditions(workload("Deployment", "cart", 2, 3), refused)],
                "failing | 2/3 ready | The quota small allows no more pods: requested: pods=1, used: pods=2 | events",
            ),
            (
                vec![
                    warning(
                        &set,
                        "FailedCreate",
                        "pods \"db-0\" is forbidden: violates PodSecurity",
                    ),
                    set,
                ],
                "failing | 0/1 ready | Pods cannot be created: violates PodSecurity | events",
            ),
            (
                vec![owned(ended("report-a", 3), &failed), failed.clone()],
                "failing | Failed | Container web exited with code 3 | log",
            ),
            (
                vec![failed],
                "failing | Failed | The job has failed: job has reached the backoff limit | pods",
            ),
            (
                Vec::from_iter(cart(0, 1, [ended("cart-a", 3)]).into_iter().map(of_swarm)),
                "failing | 0/1 running | The task exited with code 3 | log",
            ),
            (
                cart(1, 2, [starting]),
                "pending | 1/2 ready | The pod is starting on node a | events",
            ),
        ],
    );
}

#[test]
fn what_is_normal_is_no_problem() {
    let done = job("report", "Complete");
    let normal = [
        cart(1, 2, [pod("cart-a"), waiting("cart-b", "ContainerCreating", "")]),
        cart(1, 1, [pod("cart-a"), ended("cart-b", 137), stranded("cart-c", 5)]),
        [cart(0, 0, []), vec![service("cart", "cart")]].concat(),
        Vec::from_iter(cart(0, 1, [ended("cart-a", 0)]).into_iter().map(of_swarm)),
        vec![owned(ended("report-a", 1), &done), owned(ended("report-b", 0), &done), done],
        vec![waiting_claim("data", "WaitForFirstConsumer", ""), created(service("new", "new"), 1)],
        vec![with(node("a"), json!({"spec": {"unschedulable": true}}))],
    ];
    for objects in normal {
        assert_eq!(Cluster::of(objects).show(json!({"list": "problems"}), &["cause"]), [""; 0]);
    }
}

#[test]
fn what_stays_pending_becomes_a_problem_by_time_alone() {
    let mut cluster = Cluster::of(cart(0, 1, [waiting("cart-a", "ContainerCreating", "")]));
    for (seconds, expected) in [(199, &[][..]), (1, &["apps | cart | pending"])] {
        cluster.now += seconds;
        cluster.settle();
        assert_eq!(cluster.show(json!({"list": "problems"}), &["list", "name", "state"]), expected);
    }
}

#[test]
fn nodes_services_and_volumes_name_their_causes() {
    let pressure = json!([
        condition("Ready", "True", "", "", 9),
        condition("DiskPressure", "True", "", "2% free", 9)
    ]);
    check(
        "nodes",
        [
            (
                vec![lost_node("a", 5)],
                "failing | NotReady | The node is not responding. If it is powered off for good, Recover \
                 restores its data on the other nodes | moved",
            ),
            (
                vec![with_conditions(node("a"), pressure)],
                "warning | Ready | The disk is almost full: 2% free | events",
            ),
        ],
    );
    let with_cart = |others: Vec<Value>| [cart(0, 1, []), others].concat();
    check(
        "services",
        [
            (with_cart(vec![service("s", "cart"), endpoints("s")]), "fine | ClusterIP"),
            (
                with_cart(vec![service("s", "cart")]),
                "pending | ClusterIP | None of the selected pods are ready | pods",
            ),
            (
                with_cart(vec![service("s", "crat")]),
                "warning | ClusterIP | The selector app=crat matches no pod: Deployment cart has app=cart | yaml",
            ),
            (
                with_cart(vec![service("s", "other")]),
                "warning | ClusterIP | The selector app=other matches no pod | yaml",
            ),
        ],
    );
    check(
        "volumes",
        [
            (
                vec![waiting_claim("data", "ProvisioningFailed", "no class fast")],
                "warning | Pending | The claim is waiting for a volume: no class fast | events",
            ),
            ([&bound_claim("a")[..], &[node("a")]].concat(), "fine | Bound"),
            (
                [&bound_claim("a")[..], &[lost_node("a", 5)]].concat(),
                "failing | Unreachable | The data is on node a, which is not responding. If it is powered off for good, Recover \
                 restores its data on the other nodes | pods",
            ),
        ],
    );
}

#[test]
fn hosts_name_their_causes() {
    let plain = ingress("cart", "cart.example", "cart");
    let secure =
        |secret| vec![with_tls(plain.clone()), service("cart", "cart"), endpoints("cart"), secret];
    check(
        "hosts",
        [
            (
                vec![plain.clone(), service("cart", "cart")],
                "failing | HTTP | cart:80 has no ready endpoint | pods",
            ),
            (secure(certificate(100)), "fine | HTTPS"),
            (
                secure(certificate(3)),
                "warning | HTTPS | The certificate expires on 2027-01-18: replace it with \
                 `pontoon domain cert DOMAIN --cert FILE --key FILE` | events",
            ),
            (
                secure(certificate(-3)),
                "failing | HTTPS | The certificate expired on 2027-01-12: replace it with \
                 `pontoon domain cert DOMAIN --cert FILE --key FILE` | events",
            ),
            (
                secure(object("Secret", "other", json!({}))),
                "warning | HTTPS | The Secret tls has no certificate yet | events",
            ),
        ],
    );
}

#[test]
fn a_closed_route_is_the_cause_with_and_without_requests() {
    let problem = ProblemKind::AllRoutesClosed.with("the routes are closed: Back at noon");
    let problems = ingress_problem::annotations(&[problem]);
    let closed = ingress("closed", "cart.example", "cart");
    let closed = with(closed, json!({"metadata": {"annotations": problems}}));
    let open = ingress("open", "cart.example", "cart");
    let mut cluster = Cluster::of([closed, open, service("cart", "cart"), endpoints("cart")]);
    let rows = |cluster: &Cluster| cluster.show(json!({"list": "hosts"}), &["state", "cause"]);
    let cause = "failing | The routes are closed: Back at noon";
    assert_eq!(rows(&cluster), [cause, "fine"]);

    let errors = ["closed", "open"].map(|name| {
        let key = Key::new(INGRESSES, Some("shop"), name);
        ((key, "cart.example".to_owned()), Errors { percent: 100, since: 0, last: 0 })
    });
    cluster.index.note_counters(&Counters { errors: errors.into(), is_complete: true });
    cluster.settle();
    let of_neighbour = "failing | 100% of the requests get a server error (5xx): on this host, the \
                        routes are closed: Back at noon";
    assert_eq!(rows(&cluster), [cause, of_neighbour]);

    let maintenance =
        json!({"metadata": {"annotations": {"ingress.pontoon.io/maintenance": "true"}}});
    cluster.put(with(ingress("closed", "cart.example", "cart"), maintenance));
    cluster.settle();
    assert!(rows(&cluster)[0].ends_with("on this host, maintenance is on"));
}

#[test]
fn a_self_signed_certificate_is_a_problem_only_if_a_ca_has_failed() {
    for (kind, expected) in [
        (CertificateProblemKind::NotRequested, "fine | The certificate is self-signed: why"),
        (CertificateProblemKind::NotIssued, "warning | The CA has not issued a certificate: why"),
    ] {
        let problem = CertificateProblem { kind, text: "why".to_owned() };
        let annotations = CertificateProblem::annotations(Some(&problem));
        let meta = json!({"metadata": {"annotations": annotations}});
        let site = with_tls(ingress("cart", "cart.example", "cart"));
        let secret = with(certificate(100), meta);
        let cluster = Cluster::of([site, service("cart", "cart"), endpoints("cart"), secret]);
        let shown = cluster.show(json!({"list": "hosts"}), &["state", "cause"]);
        assert_eq!(shown, [expected]);
        let problems = cluster.show(json!({"list": "problems"}), &["name"]);
        assert_eq!(problems.is_empty(), expected.starts_with("fine"), "{kind}");
    }
}

#[test]
fn a_status_that_looks_fine_has_a_remark() {
    let restarted = json!({"ready": true, "restartCount": 3, "state": {"running": {"startedAt": ago(5)}},
        "lastState": {"terminated": {"exitCode": 137, "reason": "OOMKilled"}}});
    let mut surge = cart(1, 1, [pod("cart-a"), without_room("cart-b", NO_CPU)]);
    surge[0]["status"]["replicas"] = json!(2);
    for (objects, expected) in [
        (cart(1, 1, [pod_with("cart-a", restarted)]), "warning | 1/1 ready | restarting"),
        (surge, "warning | 1/1 ready | updating"),
        (cart(1, 1, [pod("cart-a")]), "fine | 1/1 ready"),
    ] {
        let fields = ["state", "status", "remark"];
        assert_eq!(Cluster::of(objects).show(json!({"list": "apps"}), &fields), [expected]);
    }
}

#[test]
fn an_autoscaler_that_keeps_failing_is_a_problem() {
    let problems = |reason: &str, age: i64| {
        let spec =
            json!({"scaleTargetRef": {"kind": "Deployment", "name": "cart"}, "maxReplicas": 3});
        let failed = condition("ScalingActive", "False", reason, "missing request for cpu", age);
        let autoscaler = object("HorizontalPodAutoscaler", "cart", json!({"spec": spec}));
        let objects = [cart(1, 1, []), vec![with_conditions(autoscaler, json!([failed]))]];
        Cluster::of(objects.concat()).show(json!({"list": "problems"}), &["name", "cause"])
    };
    let expected = ["cart | The autoscaler cannot scale: missing request for cpu"];
    assert_eq!(problems("FailedGetResourceMetric", 60), expected);
    assert_eq!(problems("FailedGetResourceMetric", 59), [""; 0]);
    assert_eq!(problems("ScalingDisabled", 60), [""; 0]);
}

#[test]
fn each_node_has_its_own_reason() {
    let spec = |name, spec| {
        with(node(name), json!({"spec": spec, "status": {"allocatable": {"cpu": "16"}}}))
    };
    let taint = json!({"taints": [{"key": "disk", "value": "slow", "effect": "NoSchedule"}]});
    let nodes = [
        node("a"),
        spec("b", taint),
        spec("c", json!({"unschedulable": true})),
        spec("d", json!({})),
    ];
    let cluster = Cluster::of(nodes.into_iter().chain([pod("other"), without_room("p", NO_CPU)]));
    let query = |name: &str| json!({"list": "fit", "of": {"kind": "Pod", "namespace": "shop", "name": name}});
    let expected = [
        "a | The pod requests 8 CPU, but the node has 3.5 CPU free | it requests at most 3.5 CPU",
        "b | The node has the taint disk=slow:NoSchedule | it tolerates that taint",
        "c | The node is cordoned | the node is uncordoned",
        "d",
    ];
    assert_eq!(cluster.show(query("p"), &["name", "cause", "fitsIf"]), expected);
    assert_eq!(cluster.show(query("other"), &["name"]), [""; 0]);
}

#[test]
fn long_texts_are_cut() {
    let cluster = Cluster::of([waiting("p", "ErrImagePull", &"ä".repeat(100_000))]);
    assert_eq!(cluster.show(json!({"list": "pods"}), &["cause"])[0].chars().count(), 1_000);
}
