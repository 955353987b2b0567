//! Whoever may change a stack can read its data and reach its services. So that user also holds the
//! grants that attach another stack to its databases, without a role for them.

use std::collections::BTreeSet;

use pontoon_cache::Cache;
use pontoon_compose::databases::network_name;
use pontoon_model::grant::{Grant, GrantKind, Grants};
use pontoon_model::names::{ANNOTATION_DOCKER_NAME, LABEL_DOCKER_STACK};
use pontoon_model::resource::{NETWORKS, STACKS};
use pontoon_model::stack::StackName;
use pontoon_stack_types::Stack;
use pontoon_stacks::databases::attachment_grants;

/// What a user's roles allow in one namespace.
pub(super) trait Roles {
    fn gives(&self, grant: &Grant) -> bool;

    fn may_update(&self, stack: &str) -> bool;
}

pub(super) struct Attachments<'a> {
    pub cache: &'a Cache,
    pub namespace: &'a str,
}

impl Attachments<'_> {
    /// Whether the grant only opens a stack that the user may change. That needs the stack's own
    /// grants, which can lead to further stacks.
    pub(super) fn are_held(&self, grant: &Grant, roles: &dyn Roles) -> bool {
        let mut pending = vec![grant.clone()];
        let mut checked = BTreeSet::new();
        while let Some(grant) = pending.pop() {
            let Some(owner) = self.owner(&grant) else { return false };
            let name = owner.full_name().name;
            if owner.spec.grants.is_none() || owner.preview().is_some() || !roles.may_update(&name)
            {
                return false;
            }
            if checked.insert(name) {
                pending.extend(owner.spec.granted().into_iter().filter(|own| !roles.gives(own)));
            }
        }
        true
    }

    /// The grants that remain from attachments to removed stacks. They open nothing.
    pub(super) fn left_over(&self, grants: &Grants) -> Grants {
        let databases = grants.iter().filter_map(database_of);
        let removed = databases.filter(|(owner, _)| {
            self.stack(|name| name == *owner).is_none()
                && self.network_label(&network_name(owner)).is_none()
        });
        removed.flat_map(|(owner, database)| attachment_grants(owner, database)).collect()
    }

    /// The stack whose database or default network the grant names.
    fn owner(&self, grant: &Grant) -> Option<Stack> {
        if let Some((owner, _)) = database_of(grant) {
            return self.stack(|name| name == owner);
        }
        if grant.kind != GrantKind::Network {
            return None;
        }
        let owner = StackName::of_label(self.namespace, self.network_label(&grant.value)?)?;
        self.stack(|name| name == owner.name && network_name(name) == grant.value)
    }

    fn stack(&self, is_wanted: impl Fn(&str) -> bool) -> Option<Stack> {
        let mut stacks = self.cache.entries(STACKS, Some(self.namespace));
        stacks.find(|(key, _)| is_wanted(&key.name))?.1.object.typed().ok()
    }

    /// The label that says which stack has created a network. It's empty for any other network, and
    /// `None` if there is none with this name.
    fn network_label(&self, name: &str) -> Option<&str> {
        let networks = self.cache.entries(NETWORKS, Some(self.namespace));
        let meta = networks.map(|(_, network)| network.meta()).find(|meta| {
            meta.annotations.get(ANNOTATION_DOCKER_NAME).unwrap_or(&meta.name) == name
        })?;
        Some(meta.labels.get(LABEL_DOCKER_STACK).map_or("", String::as_str))
    }
}

/// The stack and the service in a `database` grant.
fn database_of(grant: &Grant) -> Option<(&str, &str)> {
    grant.value.split_once('/').filter(|_| grant.kind == GrantKind::Database)
}

#[cfg(test)]
mod tests {
    use pontoon_manager::view::View;
    use pontoon_model::object::Object;
    use serde_json::json;

    use super::*;

    struct Deployer;

    impl Roles for Deployer {
        fn gives(&self, grant: &Grant) -> bool {
            grant.kind.is_held_by_writers()
        }

        fn may_update(&self, stack: &str) -> bool {
            stack != "foreign"
        }
    }

    #[test]
    fn a_deployer_attaches_only_to_stacks_that_they_may_change() {
        let view = View::new(Default::default());
        let put = |resource, value| {
            view.apply_written(Object::from_value(resource, value, 1).unwrap());
        };
        for (name, grants) in [
            ("shop", vec!["port=80", "database=blog/db"]),
            ("blog", vec!["database=shop/db"]),
            ("proxy", vec!["host-path=/"]),
            ("behind", vec!["database=proxy/db"]),
            ("foreign", vec![]),
        ] {
            let metadata = json!({"namespace": "default", "name": name, "uid": name});
            put(STACKS, json!({"metadata": metadata, "spec": {"grants": grants}}));
        }
        for (name, labels) in [("shop", json!({LABEL_DOCKER_STACK: "shop"})), ("blog", json!({}))] {
            let annotations = json!({ANNOTATION_DOCKER_NAME: network_name(name)});
            let metadata = json!({
                "namespace": "default", "name": name, "uid": format!("net-{name}"),
                "labels": labels, "annotations": annotations,
            });
            put(NETWORKS, json!({"metadata": metadata, "spec": {}}));
        }
        let cache = view.read();
        let attachments = Attachments { cache: &cache, namespace: "default" };

        for (grant, is_held) in [
            ("database=shop/db", true),
            ("network=shop_default", true),
            ("network=blog_default", false),
            ("database=proxy/db", false),
            ("database=behind/db", false),
            ("database=foreign/db", false),
            ("database=gone/db", false),
            ("database=*", false),
            ("volume=shop_data", false),
        ] {
            assert_eq!(
                attachments.are_held(&grant.parse().unwrap(), &Deployer),
                is_held,
                "{grant}"
            );
        }
        let grants = &attachment_grants("gone", "db") | &attachment_grants("proxy", "db");
        assert_eq!(attachments.left_over(&grants), attachment_grants("gone", "db"));
    }
}
