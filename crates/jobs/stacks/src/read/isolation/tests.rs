//! What becomes of a Compose file in a preview.

use pontoon_compose::DeploymentInputs;
use pontoon_model::ingress_label::LABEL_ROUTES;
use pontoon_model::stack::StackName;
use pontoon_routes::ingress::own::names::{BASIC_AUTH, RESPONSE_HEADERS};
use pontoon_services::mounted::{Mounted, Storage};
use pontoon_stack_types::StackVersion;

use super::*;
use crate::read::needs::tests::cache_with;
use crate::read::needs::{ImageNames, Scope};

/// The objects of the preview `shop-a`.
pub(crate) fn isolated(file: &str) -> DesiredStack {
    let [parent, label, domain, password] = ["shop", "a", "p.test", "password"].map(str::to_owned);
    let preview = Preview { parent, label, domain, password, ..Preview::default() };
    let files = [("compose.yaml".to_owned(), file.to_owned())].into();
    let version = StackVersion { files, preview: Some(preview.clone()), ..StackVersion::default() };

    let inputs = DeploymentInputs::default();
    let mut desired =
        DesiredStack::of(&StackName::new("default", "shop-a"), &version, &inputs).unwrap();
    isolate(&mut desired, &preview).unwrap();
    desired
}

fn needs(desired: &DesiredStack) -> Grants {
    let cache = cache_with(&[]);
    let scope = Scope::new(desired, ImageNames::default(), &cache);
    desired.services.iter().flat_map(|service| scope.of_service(service, &cache)).collect()
}

#[test]
fn a_file_for_production_needs_only_the_sites_of_the_preview() {
    let desired = isolated(
        "services:
  web:
    image: a
    ports: ['8080:80']
    x-ports: ['shop.test:80/https']
    labels: {traefik.http.routers.a.rule: 'Host(`shop.test`)'}
    volumes: ['data:/data']
    configs: [settings]
    deploy: {replicas: 3}
  agent: {image: a, deploy: {mode: global}}
  report: {image: a, deploy: {mode: replicated-job, labels: {pontoon.schedule: '* * * * *'}}}
volumes: {data: {name: shop_data, labels: {pontoon.io/backup: 'true', pontoon.preview-size: 5Gi}}}
configs: {settings: {name: settings, content: x}}
networks: {default: {name: shop_default, ipam: {config: [{subnet: 10.9.0.0/24}]}}}",
    );
    assert_eq!(grant::texts(&needs(&desired)), ["domain=a-web.p.test"]);

    let specs = Vec::from_iter(desired.services.iter().map(|service| &service.spec));
    assert_eq!(Vec::from_iter(specs.iter().map(|spec| spec.mode.tasks_at_once())), [Some(1); 2]);
    let volume = &Mounted::by_id(specs)[&("shop-a_data".to_owned(), Storage::Claim)];
    assert!(!volume.mount.volume_options.labels.contains_key(ANNOTATION_BACKUP));
    assert_eq!(volume.mount.volume_options.driver_config.options["size"], "5Gi");
    for object in &desired.objects {
        assert!(object.name.starts_with("shop-a_"), "{}", object.name);
        assert!(!object.manifest.to_string().contains("10.9.0.0"));
    }
}

#[test]
fn whatever_leads_out_of_the_preview_is_refused() {
    let bind = "volumes: {x: {driver_opts: {type: none, o: bind, device: /srv}}}";
    let share = "volumes: {x: {driver_opts: {type: nfs, o: addr=nas, device: ':/x'}}}";
    for (fields, rest, need) in [
        ("volumes: ['x:/x']", "volumes: {x: {external: true}}", "volume=x"),
        ("volumes: ['x:/x']", bind, "host-path=/srv"),
        ("volumes: ['x:/x']", share, "volume=nas:/x"),
        ("volumes: ['/srv:/x']", "", "host-path=/srv"),
        ("networks: [x]", "networks: {x: {external: true}}", "network=x"),
        ("secrets: [x]", "secrets: {x: {external: true}}", "secret=x"),
        ("network_mode: host", "", "privilege=host-network"),
        ("privileged: true", "", "privilege=privileged"),
    ] {
        let desired = isolated(&format!("services: {{web: {{image: a, {fields}}}}}\n{rest}"));
        let error = check_needs(&needs(&desired)).expect_err(need);
        assert!(error.contains(need), "{error}");
    }
}

#[test]
fn services_that_share_a_host_still_do() {
    let desired = isolated(
        "services:
  api: {image: a, x-ports: ['shop.test/api:81/https', 'www.shop.test/api:81/https']}
  web: {image: a, x-ports: ['shop.test:80/http', 'www.shop.test:80/https', 'x.test:90/https']}",
    );
    let [api, web] = [0, 1].map(|position| &desired.services[position].spec);

    assert_eq!(api.to_docker().labels[LABEL_ROUTES], "a-web.p.test/api:81/https");
    assert_eq!(
        web.to_docker().labels[LABEL_ROUTES],
        "a-web-2.p.test:90/https,a-web.p.test:80/https"
    );
    assert_eq!(api.to_docker().labels[BASIC_AUTH], "preview:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g=");
    assert_eq!(api.to_docker().labels[RESPONSE_HEADERS], "X-Robots-Tag: noindex");
    assert_eq!(
        api.container.config.env,
        ["PONTOON_URL_API=https://a-web.p.test/api", "PONTOON_URL_WEB=https://a-web.p.test"]
    );
}
