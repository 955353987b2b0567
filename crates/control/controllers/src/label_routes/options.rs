//! Gives the sites of a workload the options that its labels and annotations have.

use pontoon_model::ingress_label::quoted;
use pontoon_model::names::ANNOTATION_CLOSED;
use pontoon_routes::ingress::own::names;

use super::Labels;
use super::site::Sites;

/// Adds the options among `labels` to every site. The Ingresses report on their values.
pub(super) fn add(labels: &Labels, all: &mut Sites) {
    for (label, value) in labels.iter().filter(|(label, _)| label.starts_with(names::PREFIX)) {
        if all.sites.is_empty() {
            all.problems.push(format!(
                "{} has no effect: no label gives this workload a site; annotate its Ingress",
                quoted(label)
            ));
        }
        let name = names::ALL.iter().find(|name| **name == label.as_str());
        for options in all.sites.iter_mut().map(|site| &mut site.options) {
            let why = match name {
                Some(name) if options.entry(name).or_insert_with(|| value.clone()) == value => {
                    continue;
                }
                Some(name) => format!("a middleware of Traefik also sets {name}; remove one"),
                None => format!("the label {} is unknown", quoted(label)),
            };
            options.entry(ANNOTATION_CLOSED).or_insert(why);
        }
    }
}
