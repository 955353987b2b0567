//! Admission of the requests that connect a client with a pod, a Service or a node. Webhooks and
//! policies get the request's options as its object.

use pontoon_apiserver::Operation;
use pontoon_model::status::Status;
use serde_json::{Map, Value};

use crate::call::{self, ResourceCall};
use crate::query::KubeQuery;

/// Fails if admission denies a connection. As in Kubernetes, it cannot change the options. Other
/// requests pass.
pub(super) async fn admit(call: &ResourceCall) -> Result<(), Status> {
    if !call::is_connect(&call.target) {
        return Ok(());
    }
    let options = options(call.target.subresource(), &call.query, &call.target.proxied_path);
    let dry_run = false;
    call.admit(Operation::Connect, options, dry_run).await.map(drop)
}

/// `PodExecOptions` and its like, without the fields that are not set.
fn options(subresource: &str, query: &KubeQuery, proxied_path: &str) -> Value {
    let mut options = Map::new();
    let mut set = |name: &str, value: Value| {
        if value != false && value != "" && value.as_array().is_none_or(|items| !items.is_empty()) {
            options.insert(name.to_owned(), value);
        }
    };
    match subresource {
        "proxy" => set("path", proxied_path.into()),
        "portforward" => {
            let ports = query.values("ports").flat_map(|ports| ports.split(','));
            set("ports", ports.filter_map(|port| port.parse::<u16>().ok()).collect());
        }
        _ => {
            for name in ["stdin", "stdout", "stderr", "tty"] {
                set(name, query.flag(name).into());
            }
            set("container", query.get("container").unwrap_or_default().into());
            set("command", query.values("command").filter(|_| subresource == "exec").collect());
        }
    }
    Value::Object(options)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn options_have_what_the_subresource_uses() {
        let query = "command=ls&command=&container=c&stdout=1&tty=false&ports=80,81&ports=90";
        let query = KubeQuery::parse(query).unwrap();
        let attach = json!({"container": "c", "stdout": true});
        let exec = json!({"container": "c", "stdout": true, "command": ["ls", ""]});
        assert_eq!(options("attach", &query, ""), attach);
        assert_eq!(options("exec", &query, ""), exec);
        assert_eq!(options("portforward", &query, ""), json!({"ports": [80, 81, 90]}));
        assert_eq!(options("proxy", &query, "/a/b"), json!({"path": "/a/b"}));
        assert_eq!(options("proxy", &query, ""), json!({}));
    }
}
