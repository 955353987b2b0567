//! What Traefik's labels put in front of a service, whether or not the cluster serves them.

use pontoon_cache::Cache;

use super::Labels;
use super::traefik::{self, SiteGuard};
use super::workload::{WORKLOADS, mentions, traefik_labels};

/// The guards of a service with these labels. Its middlewares may be defined by the services that
/// are deployed with it, or else by any workload of its namespace.
#[must_use]
pub fn traefik_guards(
    labels: &Labels,
    deployed_with: &[Labels],
    namespace: &str,
    cache: &Cache,
) -> Vec<SiteGuard> {
    let definers = |name: &str| {
        let part = format!(".middlewares.{name}.");
        let defines = |labels: &&Labels| labels.keys().any(|label| label.contains(&part));
        let mut found = Vec::from_iter(deployed_with.iter().filter(defines).cloned());
        if found.is_empty() {
            let all = WORKLOADS.into_iter().flat_map(|kind| cache.entries(kind, Some(namespace)));
            let mentioning = all.filter(|(_, workload)| mentions(workload, &part));
            found.extend(mentioning.map(|(_, workload)| traefik_labels(workload)));
        }
        Vec::from_iter(found.into_iter().map(|labels| (String::new(), labels)))
    };
    traefik::guards(&traefik::complete("", labels.clone(), &definers))
}
