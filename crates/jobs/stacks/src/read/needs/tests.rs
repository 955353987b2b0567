//! Each way in which a Compose file can name something outside its stack.

use pontoon_cache::ClusterSettings;
use pontoon_compose::DeploymentInputs;
use pontoon_docker_types::id;
use pontoon_model::resource::{PERSISTENT_VOLUME_CLAIMS, STACKS};
use pontoon_stack_types::{StackVersion, VersionFormat};
use serde_json::json;

use super::*;

pub(crate) fn desired(namespace: &str, name: &str, file: &str) -> DesiredStack {
    let files = [("compose.yaml".to_owned(), file.to_owned())].into();
    let version = StackVersion { files, ..StackVersion::default() };
    let inputs = DeploymentInputs::default();
    DesiredStack::of(&StackName::new(namespace, name), &version, &inputs).unwrap()
}

/// The stack `shop`, as an earlier release deployed it with Swarm semantics.
pub(crate) fn with_swarm_form(file: &str) -> DesiredStack {
    let files = [("compose.yaml".to_owned(), file.to_owned())].into();
    let version = StackVersion { files, format: VersionFormat::Swarm, ..StackVersion::default() };
    let inputs = DeploymentInputs::default();
    DesiredStack::of(&StackName::new("default", "shop"), &version, &inputs).unwrap()
}

/// Returns the object's ID in Docker.
pub(crate) fn insert(cache: &mut Cache, resource: &'static Resource, mut value: Value) -> String {
    let digest =
        pontoon_image::Digest::of(format!("{}{}", resource.kind, value["metadata"]).as_bytes())
            .short();
    let uid = format!("00000000-0000-4000-8000-{digest:.12}");
    value["metadata"]["uid"] = json!(uid);

    let object = Object::from_value(resource, value, 1).unwrap();
    let key = Key::new(resource, object.meta.namespace.as_deref(), &object.meta.name);
    cache.insert(key.clone(), CachedObject::read(&key, object).unwrap());
    id::from_uid(&uid).unwrap()
}

/// A cluster in which these stacks run.
pub(crate) fn cache_with(stacks: &[&DesiredStack]) -> Cache {
    let mut cache = Cache::new(ClusterSettings::default());
    for stack in stacks {
        let StackName { namespace, name } = &stack.name;
        insert(&mut cache, STACKS, json!({"metadata": {"namespace": namespace, "name": name}}));
        for object in &stack.objects {
            insert(&mut cache, object.kind.resource(), object.manifest.clone());
        }
        for service in &stack.services {
            let target = ServiceTarget::new(namespace, &service.spec.name);
            let mut objects = spec::render(&service.spec, &target, &AssumedReferences).unwrap();
            set_labels(&mut objects.workload, &objects.labels);
            insert(&mut cache, objects.kind.resource(), objects.workload);
            if let Some(endpoint) = objects.service {
                insert(&mut cache, pontoon_model::resource::SERVICES, endpoint);
            }
        }
    }
    cache
}

fn needs_in(cache: &Cache, desired: &DesiredStack) -> String {
    let names = ImageNames { api_port: 6443, ..ImageNames::default() };
    let scope = Scope::new(desired, names, cache);
    let services = desired.services.iter().chain(&desired.steps);
    grant::texts(&services.flat_map(|service| scope.of_service(service, cache)).collect()).join(" ")
}

/// The needs of the stack `flyer` with these fields in a service, and these sections.
fn needs(cache: &Cache, fields: &str, sections: &str) -> String {
    let file = format!("services: {{web: {{image: a, {fields}}}}}\n{sections}");
    needs_in(cache, &desired("default", "flyer", &file))
}

fn shop() -> DesiredStack {
    let file =
        "services: {db: {image: a, volumes: ['data:/data'], secrets: [key], configs: [page]}}
volumes: {data: {}}
secrets: {key: {content: a, name: payment_key}}
configs: {page: {content: a, name: shop.page}}";
    desired("default", "shop", file)
}

#[test]
fn its_own_objects_need_no_grant() {
    let fields = "volumes: ['data:/a', 'slot:/b', /anonymous], tmpfs: /tmp, secrets: [key], configs: [page], \
                  networks: [default, back], cap_add: [CHOWN], user: '1000'";
    let sections = "volumes: {data: {}, slot: {name: 'flyer_{{.Task.Slot}}'}}
secrets: {key: {content: a}}
configs: {page: {content: a, name: any_name}}
networks: {back: {name: proxy}}";
    assert_eq!(needs(&cache_with(&[&shop()]), fields, sections), "");
}

#[test]
fn the_node_needs_grants() {
    let bound = "volumes: {v: {driver_opts: {type: none, o: bind, device: /etc}}}";
    for (fields, sections, expected) in [
        ("volumes: ['/srv:/a', '/etc:/b:ro']", "", "host-path=/etc:ro host-path=/srv"),
        ("volumes: [{type: bind, source: '/srv:ro', target: /a}]", "", "host-path=/srv:ro/"),
        ("volumes: ['v:/a']", bound, "host-path=/etc"),
        ("x-ports: ['53:53/udp@host']", "", "host-port=53/udp"),
        ("ports: ['192.0.2.1:81:80']", "", "host-port=81"),
        ("ports: ['127.0.0.1:81:80']", "", "port=81"),
        ("ports: [{target: 80, mode: host}]", "", "privilege=any-host-port"),
        ("network_mode: host", "", "privilege=host-network"),
        ("networks: [h]", "networks: {h: {external: true, name: host}}", "privilege=host-network"),
        ("privileged: true", "", "privilege=privileged"),
        ("deploy: {labels: {pontoon.privileged: 'true'}}", "", "privilege=privileged"),
        ("cap_add: [NET_ADMIN]", "", "capability=NET_ADMIN"),
        ("devices: [/dev/fuse]", "", "device=/dev/fuse"),
        ("security_opt: [seccomp=unconfined]", "", "privilege=unconfined-seccomp"),
        ("sysctls: {net.core.somaxconn: 9}", "", "privilege=sysctls"),
        ("ulimits: {rtprio: 99}", "", "privilege=ulimit-rtprio"),
        ("oom_score_adj: -5", "", "privilege=oom-score"),
    ] {
        assert_eq!(needs(&cache_with(&[]), fields, sections), expected, "{fields}");
    }
}

#[test]
fn what_others_have_needs_grants() {
    let cache = cache_with(&[&shop()]);
    let key = InNamespace { cache: &cache, namespace: "default" }
        .find(ReferenceKind::Secret, "payment_key")
        .unwrap();
    let by_id = format!("secrets: {{s: {{external: true, name: {}}}}}", key.id);
    let nfs = "volumes: {v: {driver_opts: {type: nfs, o: 'addr=nas,rw', device: ':/all'}}}";
    let label = |name: &str, value: &str| {
        format!("x-ports: ['a.test:80/https'], deploy: {{labels: {{{name}: '{value}'}}}}")
    };

    for (fields, sections, expected) in [
        (
            "volumes: ['v:/a']",
            "volumes: {v: {external: true, name: shop_data}}",
            "volume=shop_data",
        ),
        ("volumes: ['v:/a:ro']", "volumes: {v: {name: shop_data}}", "volume=shop_data:ro"),
        (
            "volumes: ['v:/a']",
            "volumes: {v: {name: '{{.Node.Hostname}}_data'}}",
            "volume={{.Node.Hostname}}_data",
        ),
        (
            "volumes: ['v:/a']",
            "volumes: {v: {external: true, name: flyer_of_root}}",
            "volume=flyer_of_root",
        ),
        ("volumes: ['v:/a']", nfs, "volume=nas:/all"),
        (
            "networks: [n]",
            "networks: {n: {external: true, name: shop_default}}",
            "network=shop_default",
        ),
        (
            "secrets: [payment_key]",
            "secrets: {payment_key: {external: true}}",
            "secret=payment_key",
        ),
        ("secrets: [s]", &by_id, "secret=payment_key"),
        ("configs: [c]", "configs: {c: {external: true, name: shop.page}}", "config=shop.page"),
        (&label("pontoon.variables", &key.object), "", "domain=a.test secret=payment_key"),
        (
            &label(
                "pontoon.directories",
                &format!(r#"[{{"Target": "/a", "Secret": "{}", "Files": {{}}}}]"#, key.object),
            ),
            "",
            "domain=a.test secret=payment_key",
        ),
        (&label("ingress.pontoon.io/basic-auth-secret", "users"), "", "domain=a.test secret=users"),
        (
            &label("ingress.pontoon.io/error-service", "http://db:80/"),
            "",
            "domain=a.test service=db",
        ),
        (&label("ingress.pontoon.io/error-service", "http://web:80/"), "", "domain=a.test"),
    ] {
        assert_eq!(needs(&cache, fields, sections), expected, "{fields} {sections}");
    }
}

#[test]
fn a_sidecar_needs_what_a_service_does() {
    let file = "services:
  web: {image: a}
  side:
    image: stack.local/shop/db:1
    network_mode: 'service:web'
    devices: [/dev/fuse]
    secrets: [payment_key]
    volumes: ['/srv:/a', 'v:/b']
secrets: {payment_key: {external: true}}
volumes: {v: {name: shop_data}}";
    assert_eq!(
        needs_in(&cache_with(&[&shop()]), &desired("default", "flyer", file)),
        "volume=shop_data secret=payment_key image=stack.local/shop/db host-path=/srv device=/dev/fuse"
    );
}

#[test]
fn sites_and_ports_need_grants() {
    let rule = |rule: &str| {
        format!(
            "labels: {{traefik.http.routers.a.rule: '{rule}', traefik.http.services.a.loadbalancer.server.port: '80'}}"
        )
    };
    for (fields, expected) in [
        ("x-ports: ['A.test:80/https']", "domain=a.test"),
        (
            "deploy: {labels: {pontoon.io/ingress: 'a.test/api:80,b.test:80'}}",
            "domain=a.test domain=b.test",
        ),
        (&rule("Host(`a.test`)"), "domain=a.test"),
        (&rule("PathPrefix(`/`)"), "domain=*"),
        (
            "ports: ['80:80', '8000-8002:8000-8002', '53:53/udp', 5432]",
            "port=53/udp port=80 port=8000-8002 port=auto:5432",
        ),
    ] {
        assert_eq!(needs(&cache_with(&[]), fields, ""), expected, "{fields}");
    }
}

#[test]
fn images_of_other_stacks_and_namespaces_need_grants() {
    for (image, expected) in [
        ("team.stack.local/shop/web:1", ""),
        ("team.stack.local/blog/web:1", "image=team.stack.local/blog/web"),
        ("STACK.local/shop/web:1", "image=stack.local/shop/web"),
        ("n1:6443/team/web:1", ""),
        ("n1:6443/other/web:1", "image=n1:6443/other/web"),
    ] {
        let file = format!("services: {{web: {{image: '{image}'}}}}");
        assert_eq!(needs_in(&cache_with(&[]), &desired("team", "shop", &file)), expected);
    }
}

#[test]
fn a_name_with_its_prefix_may_still_be_anothers() {
    let with_volume = |namespace, stack, volume: &str| {
        desired(
            namespace,
            stack,
            &format!(
                "services: {{a: {{image: a, volumes: ['{volume}:/a']}}}}\nvolumes: {{{volume}: {{}}}}"
            ),
        )
    };
    let (shop, other) =
        (with_volume("default", "shop", "db_data"), with_volume("default", "shop_db", "data"));
    assert_eq!(needs_in(&cache_with(&[&other]), &shop), "volume=shop_db_data");
    assert_eq!(needs_in(&cache_with(&[&shop, &other]), &shop), "");

    let shop = with_volume("team", "shop", "data");
    for (labels, expected) in
        [(json!({}), "volume=shop_data"), (json!({LABEL_DOCKER_STACK: "team_shop"}), "")]
    {
        let mut cache = cache_with(&[]);
        let metadata =
            json!({"namespace": "team", "name": object_name("shop_data"), "labels": labels});
        insert(&mut cache, PERSISTENT_VOLUME_CLAIMS, json!({"metadata": metadata}));
        assert_eq!(needs_in(&cache, &shop), expected);
    }
}

#[test]
fn a_new_stack_needs_the_services_of_its_name() {
    let needs = |namespace| {
        grant::texts(&of_takeover(&StackName::new(namespace, "shop"), &cache_with(&[&shop()])))
    };
    assert_eq!((needs("default"), needs("team")), (vec!["service=shop_db".to_owned()], vec![]));
}

#[test]
fn a_missing_object_is_needed_by_the_name_that_it_will_have() {
    let sections = "secrets: {pay_key: {external: true}}";
    assert_eq!(needs(&cache_with(&[]), "secrets: [pay_key]", sections), "secret=pay_key");
}

#[test]
fn existing_services_need_only_what_is_not_their_stacks() {
    let stack = desired("default", "ops", "services: {web: {image: a, volumes: ['/srv:/a']}}");
    let cache = cache_with(&[&shop(), &stack]);
    for (stack, expected) in [(shop(), ""), (stack, "host-path=/srv")] {
        let needs = of_existing(&stack.name, ImageNames::default(), &cache);
        assert_eq!(grant::texts(&needs).join(" "), expected);
    }
}

#[test]
fn reading_the_time_zone_needs_no_grant() {
    let cache = cache_with(&[]);
    for (source, access, expected) in [
        ("/etc/localtime", "ro", ""),
        ("/etc/timezone", "ro", ""),
        ("/usr/share/zoneinfo/Etc/GMT+1", "ro", ""),
        ("/usr/share/zoneinfo", "ro", "host-path=/usr/share/zoneinfo:ro"),
        ("/usr/share/zoneinfo/Etc", "ro", "host-path=/usr/share/zoneinfo/Etc:ro"),
        ("/etc/localtime", "rw", "host-path=/etc/localtime"),
        ("/etc/localtime/a", "ro", "host-path=/etc/localtime/a:ro"),
        ("/usr/share/zoneinfo2", "ro", "host-path=/usr/share/zoneinfo2:ro"),
        ("/usr/share/zoneinfo/../doc", "ro", "host-path=/usr/share/doc:ro"),
    ] {
        let fields = format!("volumes: ['{source}:/etc/localtime:{access}']");
        assert_eq!(needs(&cache, &fields, ""), expected);
    }
}
