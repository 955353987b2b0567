//! Removes line breaks from base64 fields. Go's decoder skips them, and both Ruby's encoder and the
//! `base64` command write them.

use pontoon_model::resource::Resource;
use serde_json::Value;

/// The base64 fields of a kind. `*` means all items of a list or members of a map.
fn fields(resource: &Resource) -> &'static [&'static [&'static str]] {
    match resource.plural {
        _ if resource.is_custom => &[],
        "secrets" => &[&["data", "*"]],
        "configmaps" => &[&["binaryData", "*"]],
        "certificatesigningrequests" => &[&["spec", "request"], &["status", "certificate"]],
        "apiservices" => &[&["spec", "caBundle"]],
        "mutatingwebhookconfigurations" | "validatingwebhookconfigurations" => {
            &[&["webhooks", "*", "clientConfig", "caBundle"]]
        }
        "customresourcedefinitions" => {
            &[&["spec", "conversion", "webhook", "clientConfig", "caBundle"]]
        }
        _ => &[],
    }
}

/// Joins the lines in an object, a partial object or a JSON patch.
pub(crate) fn join(resource: &Resource, body: &mut Value) {
    for field in fields(resource) {
        let Value::Array(operations) = &mut *body else {
            join_at(body, field);
            continue;
        };
        for operation in operations {
            let rest = operation["path"].as_str().and_then(|pointer| below(field, pointer));
            if let (Some(rest), Some(value)) = (rest, operation.get_mut("value")) {
                join_at(value, rest);
            }
        }
    }
}

/// The rest of a field's path after a JSON pointer; `None` if the pointer leads elsewhere.
fn below(field: &'static [&'static str], pointer: &str) -> Option<&'static [&'static str]> {
    pointer.split('/').skip(1).try_fold(field, |rest, segment| {
        let (name, rest) = rest.split_first()?;
        (*name == "*" || *name == segment).then_some(rest)
    })
}

fn join_at(value: &mut Value, path: &[&str]) {
    match (path, value) {
        ([], Value::String(text)) if text.contains(['\r', '\n']) => {
            text.retain(|character| !matches!(character, '\r' | '\n'));
        }
        (["*", rest @ ..], Value::Array(items)) => {
            items.iter_mut().for_each(|item| join_at(item, rest));
        }
        (["*", rest @ ..], Value::Object(members)) => {
            members.values_mut().for_each(|member| join_at(member, rest));
        }
        ([name, rest @ ..], Value::Object(members)) => {
            if let Some(member) = members.get_mut(*name) {
                join_at(member, rest);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use pontoon_model::resource::{CONFIG_MAPS, SECRETS};
    use serde_json::json;

    use super::*;

    #[test]
    fn only_base64_fields_are_joined() {
        let (wrapped, joined) = ("YWJj\r\nZGVm\n", "YWJjZGVm");
        let mut map = json!({"data": {"a": wrapped}, "binaryData": {"b": wrapped}});
        join(CONFIG_MAPS, &mut map);
        assert_eq!(map, json!({"data": {"a": wrapped}, "binaryData": {"b": joined}}));

        let patch = |data: &str| {
            json!([
                {"op": "add", "path": "/data/a", "value": data},
                {"op": "add", "path": "/data", "value": {"a": data}},
                {"op": "add", "path": "/stringData/a", "value": wrapped},
                {"op": "remove", "path": "/data/b"},
                5,
            ])
        };
        let mut sent = patch(wrapped);
        join(SECRETS, &mut sent);
        assert_eq!(sent, patch(joined));
    }
}
