//! Reads the examples of docs/reference/site-options.md as the cluster does.

use std::sync::Arc;

use pontoon_model::ingress_label::LABEL_ROUTES;
use pontoon_routes::ingress::Site;
use pontoon_routes::ingress::own::{faults, names};
use serde_json::{Value, json};

use super::site::Sites;
use super::{Labels, label, options, traefik};

const GUIDE: &str = include_str!("../../../../../docs/reference/site-options.md");
/// Further examples, including Traefik's labels for the same options.
const MORE: &str = include_str!("examples.yaml");

/// The labels or annotations of each example, or of each service in it.
fn examples() -> Vec<Labels> {
    let mut all = Vec::new();
    for block in GUIDE.split("```yaml\n").skip(1).chain(MORE.split("---\n")) {
        let text = block.split("```").next().unwrap();
        let example: Value = serde_saphyr::from_str(text).unwrap();
        let maps = match example["services"].as_object() {
            Some(services) => Vec::from_iter(services.values().map(|it| &it["deploy"]["labels"])),
            None => vec![example.pointer("/metadata/annotations").unwrap_or(&example)],
        };
        let maps = maps.into_iter().filter(|map| !map.is_null());
        all.extend(maps.map(|map| serde_json::from_value::<Labels>(map.clone()).unwrap()));
    }
    all
}

fn problems(annotations: &Value) -> Vec<String> {
    let ingress = json!({"metadata": {"namespace": "default", "annotations": annotations}});
    let secret = serde_json::from_value(json!({"data": {"auth": ""}})).unwrap();
    let ingress = Arc::new(serde_json::from_value(ingress).unwrap());
    let site = Site::read(&ingress, |_| Some(Arc::new(secret)));
    site.problems.into_iter().map(|problem| problem.text).collect()
}

/// The site of a router that has all middlewares in these labels.
fn traefiks_sites(mut labels: Labels) -> Sites {
    let middlewares =
        labels.keys().filter_map(|label| label.strip_prefix("traefik.http.middlewares."));
    let middlewares =
        Vec::from_iter(middlewares.filter_map(|rest| rest.split('.').next())).join(",");
    for (label, value) in [
        ("enable", "true"),
        ("http.routers.web.rule", "Host(`a.test`)"),
        ("http.routers.web.tls", "true"),
        ("http.routers.web.middlewares", &middlewares),
        ("http.services.web.loadbalancer.server.port", "80"),
    ] {
        labels.entry(format!("traefik.{label}")).or_insert(value.to_owned());
    }
    let port = ("traefik.http.services.pages.loadbalancer.server.port".to_owned(), "80".to_owned());
    let others = |_: &str| vec![("pages".to_owned(), Labels::from([port.clone()]))];
    traefik::sites(&traefik::complete("web", labels, &others))
}

#[test]
fn the_examples_of_the_guide_are_served() {
    let examples = examples();
    assert!(examples.len() >= 20, "this test no longer finds the examples");
    for labels in examples {
        assert_eq!((faults(&labels), problems(&json!(labels))), (vec![], vec![]), "{labels:?}");
        let mut all = Sites::default();
        if labels.keys().any(|label| label.starts_with(traefik::PREFIX)) {
            all = traefiks_sites(labels.clone());
        } else {
            all.sites =
                label::sites(labels.get(LABEL_ROUTES).map_or("a.test:80", |it| it)).unwrap();
            options::add(&labels, &mut all);
        }
        assert!(all.problems.is_empty() && all.sites.len() == 1, "{all:?}");
        assert_eq!(problems(&json!(all.sites[0].options)), [""; 0], "{labels:?}");
    }
}

#[test]
fn the_guide_names_every_option() {
    for name in names::ALL.iter().filter_map(|name| name.strip_prefix(names::PREFIX)) {
        assert!(GUIDE.contains(&format!("`{name}`")), "{name}");
    }
}
