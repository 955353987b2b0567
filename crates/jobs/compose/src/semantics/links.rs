//! Reads `external_links`. As in Docker, a link is only a name: it joins no network.

use crate::fields::FieldReader;
use crate::service::{ServiceContext, StackService};

/// Call this once the service has its networks. For a Swarm service, it leaves the field unread.
pub(crate) fn read_external_links(
    fields: &mut FieldReader<'_>,
    context: &mut ServiceContext<'_>,
    draft: &mut StackService,
) {
    let has_networks = !draft.networks.is_empty() && !draft.spec.uses_host_network();
    let Some(compose) = &mut draft.spec.container.compose else { return };
    let Some(field) = fields.take("external_links") else { return };
    // Stored files can have any value, so none is an error.
    let links = field.texts().unwrap_or_else(|why| {
        context.notices.push(format!("{why}; it has no effect"));
        Vec::new()
    });
    if links.is_empty() {
        return;
    }
    if !has_networks {
        let why = "has no effect: the service has no network of its own";
        return context.notices.push(field.message(why));
    }

    // Without an alias, the container's own name already resolves.
    let aliased = links.iter().filter_map(|link| link.split_once(':'));
    compose.links.extend(aliased.map(|(name, alias)| (alias.to_owned(), name.to_owned())));

    let prefix = context.scope.scoped("");
    if draft.spec.networks.iter().all(|network| network.target.starts_with(&prefix)) {
        context.notices.push(field.message(
            "only reaches containers on a network that this service is on; add their network to \
             `networks` with `external: true`",
        ));
    }
}
