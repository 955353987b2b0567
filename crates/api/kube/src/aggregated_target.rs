//! What a path of an aggregated API names. Its resources are unknown here, so the path alone
//! decides, by the rules with which the server behind it reads the path.

use http::Method;

use crate::query::KubeQuery;

/// The subresources whose responses may take any time.
const LONG_RUNNING: [&str; 5] = ["attach", "exec", "log", "portforward", "proxy"];

/// The parts of a path. Those that it does not have are empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AggregatedTarget {
    pub group: String,
    pub version: String,
    pub namespace: String,
    pub resource: String,
    pub name: String,
    pub subresource: String,
    /// The verb of the old paths that begin with one.
    path_verb: Option<&'static str>,
}

impl AggregatedTarget {
    /// `rest` has the segments after the version.
    pub(crate) fn parse(group: &str, version: &str, rest: &[&str]) -> Option<Self> {
        let path_verb = ["proxy", "watch"].into_iter().find(|verb| rest.first() == Some(verb));
        let rest = &rest[usize::from(path_verb.is_some())..];
        if rest.contains(&"") || (path_verb.is_some() && rest.is_empty()) {
            return None;
        }
        let (namespace, rest) = match rest {
            ["namespaces", namespace] | ["namespaces", namespace, "status" | "finalize", ..] => {
                (*namespace, rest)
            }
            ["namespaces", namespace, rest @ ..] => (*namespace, rest),
            _ => ("", rest),
        };
        let part = |index: usize| rest.get(index).copied().unwrap_or_default().to_owned();
        Some(Self {
            group: group.to_owned(),
            version: version.to_owned(),
            namespace: namespace.to_owned(),
            resource: part(0),
            name: part(1),
            subresource: if path_verb == Some("proxy") { String::new() } else { part(2) },
            path_verb,
        })
    }

    /// Whether it is the discovery or the schema of the group version.
    pub(crate) fn is_document(&self) -> bool {
        self.resource.is_empty()
    }

    /// Kubernetes' verb; `None` for a method that is not passed on.
    pub(crate) fn verb(&self, method: &Method, query: &KubeQuery) -> Option<&'static str> {
        let verb = match *method {
            Method::GET | Method::HEAD if self.is_document() || !self.name.is_empty() => "get",
            _ if self.is_document() => return None,
            Method::GET | Method::HEAD if query.flag("watch") => "watch",
            Method::GET | Method::HEAD => "list",
            Method::OPTIONS => "get",
            Method::POST => "create",
            Method::PUT => "update",
            Method::PATCH => "patch",
            Method::DELETE if self.name.is_empty() => "deletecollection",
            Method::DELETE => "delete",
            _ => return None,
        };
        match self.path_verb {
            Some("watch") if !matches!(verb, "get" | "list" | "watch") => None,
            path_verb => path_verb.or(Some(verb)),
        }
    }

    pub(crate) fn is_long_running(&self, verb: &str) -> bool {
        matches!(verb, "proxy" | "watch") || LONG_RUNNING.contains(&self.subresource.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_and_methods_give_the_attributes() {
        for (request, expected) in [
            ("GET a", Some("list  a  ")),
            ("GET namespaces/n/a?watch=1", Some("watch n a  ")),
            ("GET namespaces/n/a/x?watch=1", Some("get n a x ")),
            ("PUT namespaces/n/a/x/scale/more", Some("update n a x scale")),
            ("DELETE namespaces/n/a", Some("deletecollection n a  ")),
            ("DELETE namespaces/n", Some("delete n namespaces n ")),
            ("PATCH namespaces/n/status", Some("patch n namespaces n status")),
            ("GET watch/namespaces/n/a/x", Some("watch n a x ")),
            ("POST proxy/a/x/y", Some("proxy  a x ")),
            ("DELETE watch/a/x", None),
            ("GET watch", None),
            ("GET namespaces//a", None),
            ("CONNECT a/x", None),
        ] {
            let (method, uri) = request.split_once(' ').unwrap();
            let (path, query) = uri.split_once('?').unwrap_or((uri, ""));
            let target = AggregatedTarget::parse("g", "v", &Vec::from_iter(path.split('/')));
            let found = target.and_then(|t| {
                let verb = t.verb(&method.parse().unwrap(), &KubeQuery::parse(query).unwrap())?;
                Some([verb.to_owned(), t.namespace, t.resource, t.name, t.subresource].join(" "))
            });
            assert_eq!(found.as_deref(), expected, "{request}");
        }
    }
}
