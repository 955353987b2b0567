//! Makes the requests that write objects.

use http::Method;
use serde_json::{Value, json};

use super::changes::{add_members, any_part, damage, damage_bytes, json_patch, mixed, thin};
use super::client::{Call, JSON, LAST_VERSION};
use super::dice::Dice;
use super::kind::{Source, Version};
use super::protobuf;
use crate::content::{APPLY, JSON_PATCH, STRATEGIC_PATCH};

pub(super) const MERGE_PATCH: &str = "application/merge-patch+json";
const YAML: &str = "application/yaml";
const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";

/// A request that creates an object. That of a built-in kind may be protobuf.
pub(super) fn create(dice: &mut Dice, collection: &str, object: Value, is_custom: bool) -> Call {
    let types = [JSON, JSON, JSON, YAML, PROTOBUF];
    let media_type = *dice.pick(&types[..types.len() - usize::from(is_custom)]);
    call(dice, Method::POST, collection, media_type, object)
}

/// Any write to the object with this name.
pub(super) fn any(dice: &mut Dice, version: &Version, name: &str, stored: Option<Value>) -> Call {
    let mut path = format!("{}/{name}", version.collection);
    let mut new = version.object(dice);
    version.identify(&mut new, name);
    let Some(stored) = stored else {
        return match dice.chance(60) {
            true => create(dice, &version.collection, new, version.is_custom()),
            false => call(dice, Method::PATCH, &path, APPLY, new),
        };
    };
    let mut old = without_chosen(stored);
    if let Source::Example(example) = &version.source {
        // The server has chosen more of it, such as addresses.
        old = example.clone();
    }
    if !version.subresources.is_empty() && dice.chance(30) {
        path = format!("{path}/{}", dice.pick(&version.subresources));
    }
    let is_scale = path.ends_with("/scale");
    if is_scale {
        (old, new) = (dice.json("scale"), dice.json("scale"));
    }
    let mut body = mixed(dice, &old, &new);
    let (method, media_type) = match dice.below(25) {
        0 if path.ends_with(name) => {
            let options = dice.json("delete_options");
            return call(dice, Method::DELETE, &path, JSON, options);
        }
        ..4 => {
            let patch = json_patch(dice, &old, &new);
            return call(dice, Method::PATCH, &path, JSON_PATCH, patch);
        }
        4..9 => {
            thin(dice, &mut body, 10);
            if version.is_custom() || dice.chance(30) {
                return call(dice, Method::PATCH, &path, MERGE_PATCH, body);
            }
            (0..dice.below(3)).for_each(|_| add_members(dice, &mut body, "directive"));
            return call(dice, Method::PATCH, &path, STRATEGIC_PATCH, body);
        }
        9..19 => {
            thin(dice, &mut body, 2);
            (Method::PATCH, APPLY)
        }
        _ => (Method::PUT, *dice.pick(&[JSON, JSON, YAML])),
    };
    match is_scale {
        true => {
            body = json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "metadata": {"name": name}, "spec": body["spec"]})
        }
        false => version.identify(&mut body, name),
    }
    if method == Method::PUT {
        body["metadata"]["resourceVersion"] = json!(LAST_VERSION);
    }
    call(dice, method, &path, media_type, body)
}

/// The object without the metadata that differs from one run of a seed to the next.
fn without_chosen(mut object: Value) -> Value {
    let kept = ["name", "labels", "annotations", "finalizers", "ownerReferences"];
    object["metadata"].as_object_mut().unwrap().retain(|name, _| kept.contains(&name.as_str()));
    object
}

/// A request with this body, which is sometimes damaged.
pub(super) fn call(
    dice: &mut Dice,
    method: Method,
    path: &str,
    media_type: &'static str,
    mut body: Value,
) -> Call {
    const TOKEN: &str = "ANY_TOKEN";
    let head =
        ["apiVersion", "kind"].map(|name| body[name].as_str().unwrap_or_default().to_owned());
    let harm = dice.below(100);
    match harm {
        ..15 => damage(dice, &mut body),
        15..18 => *any_part(dice, &mut body, |part| !part.is_object()) = json!(TOKEN),
        _ => {}
    }
    let with_token = |text: String, token: String| {
        text.replace(&format!("\"{TOKEN}\""), TOKEN).replace(TOKEN, &token).into_bytes()
    };
    let is_yaml = media_type == YAML || (media_type == APPLY && dice.chance(20));
    let yaml = is_yaml.then(|| serde_saphyr::to_string(&body).unwrap());
    let mut bytes = match media_type {
        PROTOBUF => protobuf::encode(&head[0], &head[1], &body),
        _ => with_token(yaml.unwrap_or_else(|| body.to_string()), dice.text("token")),
    };
    if (18..22).contains(&harm) {
        damage_bytes(dice, &mut bytes);
    }
    let force = if media_type == APPLY && dice.chance(60) { "&force=true" } else { "" };
    let path = format!("{path}?{}{force}", dice.text("write_query"));
    Call { method, path, media_type, body: bytes }
}
