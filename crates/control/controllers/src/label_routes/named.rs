//! What the labels of a workload name outside of it.

use std::collections::BTreeSet;

use pontoon_cache::CachedObject;
use pontoon_model::ingress_label::LABEL_ROUTES;
use pontoon_routes::ingress::own::names::{BASIC_AUTH_SECRET, WITH_SERVICES};
use pontoon_routes::ingress::own::service_in;

use super::workload::{own_labels, traefik_labels};
use super::{label, options, traefik};

#[derive(Debug, Default)]
pub struct NamedByLabels {
    /// The host names of its sites. The empty one stands for all.
    pub hosts: BTreeSet<String>,
    /// The Secrets with the users of its sites.
    pub secrets: BTreeSet<String>,
    /// The services that the proxy calls for its sites.
    pub services: BTreeSet<String>,
}

/// Traefik's labels count even if the cluster does not read them: a Traefik in it may.
#[must_use]
pub fn named_by_labels(workload: &CachedObject) -> NamedByLabels {
    let mut of_traefik = traefik_labels(workload);
    of_traefik.entry("traefik.enable".to_owned()).or_insert_with(|| "true".to_owned());
    let mut all = traefik::sites(&of_traefik);

    let labels = own_labels(workload);
    all.sites.extend(
        labels.get(LABEL_ROUTES).and_then(|value| label::sites(value).ok()).into_iter().flatten(),
    );
    options::add(&labels, &mut all);

    let mut named = NamedByLabels::default();
    for site in all.sites {
        named.hosts.extend(site.routes.into_iter().map(|route| route.host));
        named
            .secrets
            .extend(site.options.get(BASIC_AUTH_SECRET).map(|name| name.trim().to_owned()));

        let urls = WITH_SERVICES.iter().filter_map(|option| site.options.get(option));
        named.services.extend(urls.filter_map(|url| Some(service_in(url)?.0.to_owned())));
    }
    named
}
