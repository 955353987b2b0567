//! `GET /ui/history`: whose history a request asks for, and whether the user may have it.

use k8s_openapi::api::core::v1::Pod;
use pontoon_cache::Cache;
use pontoon_controllers::ingress;
use pontoon_diagnosis::words::{cut, text};
use pontoon_http::UrlQuery;
use pontoon_metrics::usage::Subject;
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource::{INGRESSES, NODES, PODS, Resource};
use pontoon_model::status::Status;

use super::sight::may_list;
use crate::endpoint::Permissions;

const USAGE: &str = "ask with no parameter, with node, with namespace and pod and perhaps \
                     container, or with namespace and host";

pub(super) fn subject(
    cache: &Cache,
    permissions: &dyn Permissions,
    query: &str,
) -> Result<Subject, Status> {
    let query: UrlQuery = UrlQuery::parse(query).ok_or_else(|| Status::bad_request(USAGE))?;
    let values = ["node", "namespace", "pod", "container", "host"]
        .map(|name| query.first(name).map(|one| cut(one)));
    if values.iter().flatten().filter(|value| !value.is_empty()).count() != query.pairs().len() {
        return Err(Status::bad_request(USAGE));
    }
    let check = |resource: &Resource, namespace: &str, name: &str| {
        let why = format!("to see its history, you need permission to list {}", resource.plural);
        let is_allowed = may_list(permissions, resource, namespace);
        if is_allowed { Ok(()) } else { Err(Status::forbidden(resource, name, &why)) }
    };
    match values {
        [None, None, None, None, None] => check(NODES, "", "").map(|()| Subject::Cluster),
        [Some(node), None, None, None, None] => {
            check(NODES, "", &node)?;
            cache.node(&node).ok_or_else(|| Status::not_found(NODES, &node))?;
            Ok(Subject::Node(node))
        }
        [None, Some(namespace), Some(name), container, None] => {
            check(PODS, &namespace, &name)?;
            let pod = cache.get::<Pod>(Some(&namespace), &name);
            let pod = pod.ok_or_else(|| Status::not_found(PODS, &name))?;
            let unscheduled = || {
                Status::conflict(
                    PODS,
                    &name,
                    "it isn't scheduled on a node yet, so it has no history",
                )
            };
            let node = pod.node_name().ok_or_else(unscheduled)?.to_owned();
            Ok(Subject::Pod { node, uid: text(&pod.metadata.uid).to_owned(), container })
        }
        [None, Some(namespace), None, None, Some(host)] => {
            // All namespaces share the requests for other hosts.
            check(INGRESSES, if host == "*" { "" } else { &namespace }, &host)?;
            // To name a host that another namespace has must not show its traffic.
            match ingress::is_admitted(cache, &namespace, &host) {
                true => Ok(Subject::Host(host)),
                false => Err(Status::not_found(INGRESSES, &host)),
            }
        }
        _ => Err(Status::bad_request(USAGE)),
    }
}
