//! What the labels of one service take from those of others. In Traefik all services share the
//! names of middlewares, so a site often names one that its auth server defines.

use std::collections::BTreeSet;

use super::middleware::{LIST_MAX, list, local_name};
use crate::label_routes::Labels;

/// Finds the names and labels of the workloads that may define something of this name.
pub(in crate::label_routes) type Definers<'f> = &'f dyn Fn(&str) -> Vec<(String, Labels)>;

/// The section, the name and the option of a label for HTTP. Only the name keeps its case.
fn split(label: &str) -> Option<(String, &str, String)> {
    let [traefik, http, section, name, option] = label.splitn(5, '.').collect::<Vec<_>>()[..]
    else {
        return None;
    };
    (traefik == "traefik" && http.eq_ignore_ascii_case("http"))
        .then(|| (section.to_ascii_lowercase(), name, option.to_ascii_lowercase()))
}

/// The labels that define a middleware or a service, with their options in lower case.
fn definition(labels: &Labels, section: &str, name: &str) -> Labels {
    let option = |(label, value): (&String, &String)| {
        let (_, _, option) = split(label).filter(|(own, of, _)| own == section && *of == name)?;
        Some((option, value.clone()))
    };
    labels.iter().filter_map(option).collect()
}

/// The middlewares that routers and chains name.
fn named_middlewares(labels: &Labels) -> BTreeSet<String> {
    let lists = labels.iter().filter(|(label, _)| {
        split(label)
            .is_some_and(|(.., option)| option == "middlewares" || option == "chain.middlewares")
    });
    lists.flat_map(|(_, names)| list(names)).map(|name| local_name(name).to_owned()).collect()
}

/// The labels, with the middlewares that they name and others define. As in Traefik, one with
/// several different definitions has none. The service of error pages becomes its URL.
pub(in crate::label_routes) fn complete(
    own: &str,
    mut labels: Labels,
    definers: Definers<'_>,
) -> Labels {
    let mut seen = BTreeSet::new();
    while seen.len() < LIST_MAX {
        let new =
            Vec::from_iter(named_middlewares(&labels).difference(&seen).take(LIST_MAX).cloned());
        if new.is_empty() {
            break;
        }
        for name in new.iter().filter(|name| !name.contains('.')) {
            if !definition(&labels, "middlewares", name).is_empty() {
                continue;
            }
            let found =
                definers(name).into_iter().map(|(_, all)| definition(&all, "middlewares", name));
            let options = only(found.filter(|options| !options.is_empty())).unwrap_or_default();
            let label =
                |(option, value)| (format!("traefik.http.middlewares.{name}.{option}"), value);
            labels.extend(options.into_iter().map(label));
        }
        seen.extend(new);
    }

    let is_service =
        |label: &str| split(label).is_some_and(|(.., option)| option == "errors.service");
    let services = labels.iter().filter(|(label, _)| is_service(label)).take(LIST_MAX);
    let urls = services.filter_map(|(label, service)| {
        let name = local_name(service.trim());
        let url = |workload: &str, labels: &Labels| {
            let port = definition(labels, "services", name).remove("loadbalancer.server.port")?;
            Some(format!("http://{workload}:{}", port.trim()))
        };
        let of_others = || only(definers(name).iter().filter_map(|(other, all)| url(other, all)));
        Some((label.clone(), url(own, &labels).or_else(of_others)?))
    });
    let urls = Vec::from_iter(urls);
    labels.extend(urls);
    labels
}

/// The first item, if all are equal.
fn only<T: PartialEq>(mut items: impl Iterator<Item = T>) -> Option<T> {
    let first = items.next()?;
    items.all(|other| other == first).then_some(first)
}
