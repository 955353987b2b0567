//! The form in which a stack runs until its takeover is committed. No outside request reaches it,
//! so a failure can return to the originals without losing an acknowledged write. Pure.

use std::collections::BTreeSet;

use pontoon_compose::{DesiredService, DesiredStack};
use pontoon_docker_types::app::{AppService, Routes};
use pontoon_docker_types::spec::ReferenceKind;
use pontoon_routes::ingress::own::names::PREFIX as SITE_OPTION_PREFIX;
use pontoon_stack_types::Takeover;

const TRAEFIK_PREFIX: &str = "traefik.";

/// Removes the published ports and the routes. Only a port on the replica's own node is part of its
/// pod, so adding any other back doesn't restart the replica.
pub(crate) fn close(service: &mut AppService) {
    service.endpoint.ports.clear();
    service.container.compose.iter_mut().for_each(|compose| compose.bound_ports.clear());
    service.routes = Routes::default();

    let mut labels = service.labels.keys().chain(service.container.config.labels.keys());
    let has_traefik = labels.any(|name| name.starts_with(TRAEFIK_PREFIX));
    service.labels.retain(|name, _| {
        !name.starts_with(TRAEFIK_PREFIX) && !name.starts_with(SITE_OPTION_PREFIX)
    });
    // The labels of the service hide those of its containers.
    if has_traefik {
        service.labels.insert(format!("{TRAEFIK_PREFIX}enable"), "false".to_owned());
    }
}

/// Whether requests can reach a service as soon as it starts: on the host's network, or from a
/// reverse proxy on a network that isn't the stack's.
fn cannot_be_closed(service: &AppService, desired: &DesiredStack) -> bool {
    let is_own = |name: &String| {
        desired.objects.iter().any(|it| it.kind == ReferenceKind::Network && it.name == *name)
    };
    service.network_owner().is_some() || !service.networks.iter().all(|it| is_own(&it.target))
}

/// Whether a health check requests one of the stack's domains or published ports.
fn needs_public_address(service: &AppService, desired: &DesiredStack) -> bool {
    let specs = || desired.services.iter().map(|service| &service.spec);
    let checks = service.configs().filter_map(|config| config.healthcheck.as_ref());
    let mut arguments = checks.flat_map(|check| &check.test);
    arguments.any(|argument| {
        let has_host = |host: &str| argument.contains(&format!("://{host}"));
        let has_port = |port: u16| {
            let mut after_colons = argument.split(':').skip(1);
            let digits =
                |text: &str| text.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok();
            after_colons.any(|text| digits(text) == Some(port))
        };
        let ports = || specs().flat_map(|spec| &spec.endpoint.ports);
        // A number that a container also listens on is an internal address.
        let is_internal = |port: u16| ports().any(|it| it.target_port == port);
        specs().flat_map(|spec| spec.routes.iter()).any(|route| has_host(&route.host))
            || ports().any(|it| has_port(it.published_port) && !is_internal(it.published_port))
    })
}

/// The stack without its ports and routes, and without the services that only start after the
/// commit. `None` if the takeover is committed before anything starts.
pub(crate) fn closed(desired: &DesiredStack, takeover: &Takeover) -> Option<DesiredStack> {
    let mut late = BTreeSet::new();
    let needs_late = |service: &DesiredService, late: &BTreeSet<&str>| {
        service.dependencies.iter().any(|needed| late.contains(needed.service.as_str()))
    };
    // Each service comes after those that it depends on.
    for service in &desired.services {
        let spec = &service.spec;
        if cannot_be_closed(spec, desired)
            || needs_public_address(spec, desired)
            || needs_late(service, &late)
        {
            late.insert(service.name.as_str());
        }
    }

    // A Swarm service without copied data keeps running, and may pass requests on.
    let stays_open = |service: &DesiredService| {
        let name = &service.spec.name;
        cannot_be_closed(&service.spec, desired)
            && takeover.services.contains_key(name)
            && takeover.containers.iter().all(|stopped| stopped.name != *name)
    };
    let has_original = takeover.containers.iter().any(|container| container.is_running);
    if !has_original
        || desired.services.iter().any(stays_open)
        || desired.steps.iter().any(|step| needs_late(step, &late))
    {
        return None;
    }

    let mut closed = desired.clone();
    closed.services.retain(|it| !late.contains(it.name.as_str()) && !it.spec.is_scheduled());
    closed.services.iter_mut().for_each(|service| close(&mut service.spec));
    Some(closed)
}

#[cfg(test)]
mod tests {
    use pontoon_compose::DeploymentInputs;
    use pontoon_model::stack::{OriginalContainer, StackName};
    use pontoon_stack_types::StackVersion;

    use super::*;

    fn stack(services: &str) -> DesiredStack {
        let file = format!("services: {{{services}}}\nnetworks: {{proxy: {{external: true}}}}");
        let files = [("compose.yaml".to_owned(), file)].into();
        let version = StackVersion { files, ..StackVersion::default() };
        DesiredStack::of(&StackName::new("default", "shop"), &version, &DeploymentInputs::default())
            .unwrap()
    }

    fn takeover(is_running: bool) -> Takeover {
        let name = "shop_db".to_owned();
        let original = OriginalContainer { name, is_running, ..OriginalContainer::default() };
        Takeover { containers: vec![original], ..Takeover::default() }
    }

    #[test]
    fn closing_removes_every_entrance_and_keeps_the_containers() {
        let desired = stack(
            "web: {image: a, ports: ['8080:80'], x-ports: ['shop.example.com:80/http'],
                   labels: {traefik.enable: 'true'}}",
        );
        let open = &desired.services[0].spec;

        let mut spec = closed(&desired, &takeover(true)).unwrap().services.remove(0).spec;

        assert!(!open.endpoint.ports.is_empty() && !open.routes.is_empty());
        assert!(spec.endpoint.ports.is_empty() && spec.routes.is_empty());
        assert_eq!(spec.labels["traefik.enable"], "false");
        assert_eq!((&spec.container, &spec.options), (&open.container, &open.options));
        spec.validate().unwrap();

        let mut bound = stack("db: {image: a, ports: ['127.0.0.1:81:80']}").services.remove(0).spec;
        assert_eq!(bound.bound_ports().count(), 1);
        close(&mut bound);
        assert_eq!(bound.bound_ports().count(), 0);
    }

    #[test]
    fn what_cannot_run_closed_starts_after_the_commit_with_its_dependents() {
        for (fields, expected) in [
            ("ports: ['8080:80'], healthcheck: {test: 'curl http://localhost:80'}", "db job web"),
            ("ports: ['80:80'], healthcheck: {test: 'curl http://localhost:80/'}", "db job web"),
            ("ports: ['8080:80'], healthcheck: {test: 'curl http://10.0.0.1:8080/'}", "db"),
            ("x-ports: ['a.test:80/http'], healthcheck: {test: 'curl http://a.test'}", "db"),
            ("network_mode: host", "db"),
            ("networks: [default, proxy]", "db"),
        ] {
            let desired = stack(&format!(
                "db: {{image: a}}, web: {{image: a, {fields}}}, job: {{image: a, depends_on: [web]}}"
            ));

            let closed = closed(&desired, &takeover(true)).unwrap();

            let names = BTreeSet::from_iter(closed.services.iter().map(|it| it.name.as_str()));
            assert_eq!(Vec::from_iter(names).join(" "), expected, "{fields}");
        }
    }

    #[test]
    fn a_takeover_commits_at_once_if_closing_protects_nothing() {
        let desired = stack("db: {image: a}, front: {image: a, network_mode: host}");
        assert!(closed(&desired, &takeover(true)).is_some());
        assert!(closed(&desired, &takeover(false)).is_none());

        let services = [("shop_front".to_owned(), String::new())].into();
        assert!(closed(&desired, &Takeover { services, ..takeover(true) }).is_none());

        let migrating = stack(
            "db: {image: a, network_mode: host},
             web: {image: a, depends_on: [db], x-pre_deploy: {command: migrate}}",
        );
        assert!(closed(&migrating, &takeover(true)).is_none());
    }
}
