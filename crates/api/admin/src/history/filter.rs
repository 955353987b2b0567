//! Which entries of the history a request asks for. Pure.

use pontoon_apiserver::history::HistoryEntry;
use pontoon_index::problem::Subject;

#[derive(Default)]
pub(super) struct ChangeFilter<'q> {
    pub namespace: Option<&'q str>,
    pub stack: Option<&'q str>,
    /// An object, a stack, or a service or volume within `stack`.
    pub name: Option<&'q str>,
}

/// `web` in `shop_web`.
fn short_name<'t>(stack: &str, title: &'t str) -> Option<&'t str> {
    title.strip_prefix(stack)?.strip_prefix('_')
}

/// Whether a problem is about this object or stack, or about a service or volume with this short
/// name in any stack.
pub(super) fn has_name(subject: &Subject, name: &str) -> bool {
    subject.is_called(name)
        || subject.title.strip_suffix(name).is_some_and(|stack| stack.ends_with('_'))
}

/// Volumes, and the entries of release 0.6.0, only have their stack in their title.
fn is_in_stack(entry: &HistoryEntry, stack: &str) -> bool {
    match entry.stack.as_str() {
        _ if entry.is_of_stack() => entry.name == stack,
        "" => short_name(stack, &entry.title).is_some(),
        own => own == stack,
    }
}

impl ChangeFilter<'_> {
    pub(super) fn has(&self, entry: &HistoryEntry) -> bool {
        self.namespace.is_none_or(|namespace| namespace == entry.namespace)
            && self.stack.is_none_or(|stack| is_in_stack(entry, stack))
            && self.name.is_none_or(|name| self.is_about(entry, name))
    }

    fn is_about(&self, entry: &HistoryEntry, name: &str) -> bool {
        let stack = self.stack.unwrap_or(&entry.stack);
        let is_named = |title: &String| title == name || short_name(stack, title) == Some(name);
        // A deployment that is still running, for example, may concern any service.
        let may_concern = entry.is_of_stack()
            && entry.services.is_empty()
            && (self.stack.is_some() || short_name(&entry.name, name).is_some());
        entry.name == name
            || is_named(&entry.title)
            || is_in_stack(entry, name)
            || entry.services.iter().any(is_named)
            || entry.nodes.iter().any(|node| node == name)
            || may_concern
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_is_found_by_its_short_name() {
        let subject = Subject { title: "shop_web".to_owned(), ..Subject::default() };
        let found = ["web", "shop", "shop_web", "eb"].map(|name| has_name(&subject, name));
        assert_eq!(found, [true, true, true, false]);
    }

    #[test]
    fn a_service_has_its_own_changes_and_the_deployments_that_concern_it() {
        let entry = |kind: &str, title: &str, stack: &str, services: &[&str]| HistoryEntry {
            kind: kind.to_owned(),
            name: title.to_owned(),
            title: title.to_owned(),
            stack: stack.to_owned(),
            services: services.iter().map(ToString::to_string).collect(),
            ..HistoryEntry::default()
        };
        let all = [
            entry("Stack", "shop", "shop", &["shop_web"]),
            entry("Stack", "shop", "shop", &["shop_db"]),
            entry("Deployment", "shop_web", "shop", &[]),
            entry("PersistentVolumeClaim", "shop_data", "", &[]),
            entry("Stack", "shop_old", "shop_old", &[]),
            entry("Node", "a", "", &[]),
            HistoryEntry { nodes: vec!["a".to_owned()], ..entry("Deployment", "moved", "", &[]) },
        ];
        for (stack, name, expected) in [
            (None, None, &[0, 1, 2, 3, 4, 5, 6][..]),
            (Some("shop"), None, &[0, 1, 2, 3]),
            (Some("shop"), Some("shop"), &[0, 1, 2, 3]),
            (None, Some("shop"), &[0, 1, 2, 3]),
            (Some("shop"), Some("web"), &[0, 2]),
            (None, Some("shop_web"), &[0, 2]),
            (Some("shop"), Some("data"), &[3]),
            (None, Some("a"), &[5, 6]),
        ] {
            let filter = ChangeFilter { stack, name, ..ChangeFilter::default() };
            let found = Vec::from_iter((0..all.len()).filter(|at| filter.has(&all[*at])));
            assert_eq!(found, expected, "{stack:?} {name:?}");
        }
    }
}
