//! Adds the domains of a kept stack to the sites that its files have.

use std::collections::BTreeMap;

use pontoon_stack_types::{DomainTarget, StackVersion};

use crate::app::App;
use crate::error::{ComposeError, ComposeResult};
use crate::service::StackService;

pub(super) fn add(stack: &mut App, domains: &BTreeMap<String, DomainTarget>) -> ComposeResult<()> {
    for (host, DomainTarget { service, port }) in domains {
        let wrong = |why: &str| {
            let undo = format!("remove it with `pontoon domain rm --stack {} {host}`", stack.name);
            ComposeError::new(format!(
                "the domain {host} points to the service {service}, {why}; if you already added \
                 this domain, {undo}"
            ))
        };
        let has_site = |other: &&StackService| {
            other.name != *service
                && other.spec.routes.iter().any(|it| it.host == *host && it.path == "/")
        };
        if let Some(other) = stack.services.iter().find(has_site) {
            return Err(wrong(&format!("but the Compose file assigns it to {}", other.name)));
        }

        // A sidecar has the network of its host.
        let sidecar = stack.sidecars.iter().find(|sidecar| sidecar.name == *service);
        let name =
            sidecar.and_then(|it| it.host.as_ref()).map_or(service, |host| &host.service).clone();
        let Some(target) = stack.services.iter_mut().find(|one| one.name == name) else {
            let names = Vec::from_iter(stack.services.iter().map(|it| it.name.as_str())).join(", ");
            return Err(wrong(&format!(
                "but the stack has no such service (available services: {names})"
            )));
        };

        let added = target.spec.routes.add(&format!("{host}:{port}"));
        added.map_err(|why| wrong(&format!("but {why}")))?;
    }
    Ok(())
}

/// Visitors could use that port to get around the domain's HTTPS and site options.
pub(super) fn close_picked_port(app: &mut App, version: &StackVersion) {
    if version.controls.closes_picked_port && version.picks_port_beside_domain() {
        for service in &mut app.services {
            service.spec.endpoint.ports.retain(|port| port.published_port != 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use pontoon_model::stack::StackName;

    use super::*;

    fn sites(host: &str, service: &str, port: u16) -> Result<String, String> {
        let file = "services: {web: {image: a, x-ports: ['a.test:80/https']}, db: {image: b}}";
        let version = StackVersion {
            files: [("compose.yaml".to_owned(), file.to_owned())].into(),
            domains: [(host.to_owned(), DomainTarget { service: service.to_owned(), port })].into(),
            ..StackVersion::default()
        };
        let stack = crate::load_kept(&StackName::new("default", "shop"), &version)
            .map_err(|error| error.to_string())?;
        let routes = stack
            .services
            .iter()
            .flat_map(|it| it.spec.routes.iter().map(|route| (&it.name, route)));
        Ok(Vec::from_iter(routes.map(|(name, it)| format!("{}→{name}:{}", it.host, it.port)))
            .join(" "))
    }

    #[test]
    fn a_domain_joins_the_sites_of_the_file() {
        assert_eq!(sites("b.test", "web", 81).unwrap(), "a.test→web:80 b.test→web:81");
        assert_eq!(sites("a.test", "web", 80).unwrap(), "a.test→web:80");
        for (host, service, why) in [
            ("b.test", "gone", "the stack has no such service"),
            ("a.test", "db", "but the Compose file assigns it to web"),
            ("a.test", "web", "leads to the ports 80 and 81"),
        ] {
            let error = sites(host, service, 81).unwrap_err();
            assert!(error.contains(why) && error.contains("domain rm"), "{error}");
        }
    }
}
