//! The names of a stack, its account and its builds.

use crate::names::NAMESPACE_DEFAULT;

/// The length of a stack's name, which leaves room for the name of a service.
pub const STACK_NAME_MAX: usize = 40;
/// The registry in the names of builds. It does not exist, so no pull can replace them.
const BUILD_REGISTRY: &str = "stack.local";

/// The namespace and the name of a stack.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StackName {
    pub namespace: String,
    pub name: String,
}

impl StackName {
    #[must_use]
    pub fn new(namespace: &str, name: &str) -> Self {
        Self { namespace: namespace.to_owned(), name: name.to_owned() }
    }

    /// The stack of an object in this namespace, from Docker's label of stacks.
    #[must_use]
    pub fn of_label(namespace: &str, label: &str) -> Option<Self> {
        let name = match namespace {
            NAMESPACE_DEFAULT => label,
            _ => label.strip_prefix(namespace)?.strip_prefix('_')?,
        };
        Some(Self::new(namespace, name))
    }

    /// The value of Docker's label on its objects. Docker's clients know no namespaces, so it
    /// begins with the namespace, as the names of services do.
    #[must_use]
    pub fn label(&self) -> String {
        match self.namespace.as_str() {
            NAMESPACE_DEFAULT => self.name.clone(),
            namespace => format!("{namespace}_{}", self.name),
        }
    }

    /// The user as whom the stack writes its objects.
    #[must_use]
    pub fn account(&self) -> String {
        format!("system:stack:{}:{}", self.namespace, self.name)
    }

    /// How a command names it.
    #[must_use]
    pub fn argument(&self) -> String {
        match self.namespace.as_str() {
            NAMESPACE_DEFAULT => self.name.clone(),
            namespace => format!("{} -n {namespace}", self.name),
        }
    }
}

/// What the names of a stack's builds begin with. Those of two stacks never do with the same.
#[must_use]
pub fn build_prefix(namespace: &str, stack: &str) -> String {
    let is_plain = !["_-", "-_", "___"].iter().any(|signs| stack.contains(signs));
    // No name of a stack has a dot.
    let stack = if is_plain { stack.to_owned() } else { stack.replace('_', "0.0") };
    match namespace {
        NAMESPACE_DEFAULT => format!("{BUILD_REGISTRY}/{stack}/"),
        _ => format!("{namespace}.{BUILD_REGISTRY}/{stack}/"),
    }
}

/// The namespace of a stack's build; `None` for other images.
#[must_use]
pub fn build_namespace(image: &str) -> Option<&str> {
    match image.split_once('/')?.0.strip_suffix(BUILD_REGISTRY)? {
        "" => Some(NAMESPACE_DEFAULT),
        prefix => prefix.strip_suffix('.'),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stacks_of_two_namespaces_share_no_name() {
        for namespace in ["default", "team"] {
            let stack = StackName::new(namespace, "a_-b");
            let image = build_prefix(namespace, &stack.name) + "web:1";

            assert_eq!(build_namespace(&image), Some(namespace));
            assert_eq!(StackName::of_label(namespace, &stack.label()), Some(stack));
        }
        assert_eq!(build_prefix("default", "shop"), "stack.local/shop/");
        assert_eq!(StackName::of_label("team", "shop"), None);
        assert_eq!(build_namespace("haystack.local/shop/web"), None);
    }
}
