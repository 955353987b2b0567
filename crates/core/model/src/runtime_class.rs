//! What a pod gets from its RuntimeClass: overhead, node selector, tolerations, and the name of the
//! handler. The pod keeps these when the class changes or goes.

use serde_json::{Value, json};

use crate::defaults::{JsonObject, set_default, with};
use crate::names::ANNOTATION_RUNTIME_HANDLER;
use crate::printer::value::{list, scalar, text};
use crate::quantity;

/// The handlers that nodes know. All mean an ordinary container.
pub const HANDLERS: [&str; 3] = ["crun", "pontoon", "runc"];

/// Applies its class to a new pod; `None` if it names none. A second call changes nothing.
///
/// # Errors
/// Why the pod contradicts the class.
pub fn apply(class: Option<&Value>, pod: &mut Value) -> Result<(), String> {
    set_handler(pod, class.map(|class| text(class, "/handler")));
    let Some(Value::Object(spec)) = pod.get_mut("spec") else { return Ok(()) };
    let class = class.unwrap_or(&Value::Null);
    set_overhead(spec, &class["overhead"]["podFixed"])?;
    for (key, wanted) in class["scheduling"]["nodeSelector"].as_object().into_iter().flatten() {
        set_default(spec, "nodeSelector", json!({}));
        with(spec.get_mut("nodeSelector"), |selector| set_default(selector, key, wanted.clone()));
        if let Some(own) = spec["nodeSelector"].get(key).filter(|own| *own != wanted) {
            let (wanted, own) = (scalar(wanted), scalar(own));
            return Err(format!(
                "conflict: runtimeClass.scheduling.nodeSelector[{key}] = {wanted}; \
                 pod.spec.nodeSelector[{key}] = {own}"
            ));
        }
    }
    for toleration in list(class, "/scheduling/tolerations") {
        set_default(spec, "tolerations", json!([]));
        if let Some(Value::Array(own)) = spec.get_mut("tolerations")
            && !own.contains(toleration)
        {
            own.push(toleration.clone());
        }
    }
    Ok(())
}

/// Gives the new version of a pod the handler of the old one. Otherwise whoever may change a pod
/// could have it run outside the sandbox that its class promises.
pub fn keep_handler(new: &mut Value, old: &Value) {
    set_handler(new, old["metadata"]["annotations"][ANNOTATION_RUNTIME_HANDLER].as_str());
}

fn set_handler(pod: &mut Value, handler: Option<&str>) {
    with(pod.get_mut("metadata"), |metadata| {
        if handler.is_some() {
            set_default(metadata, "annotations", json!({}));
        }
        with(metadata.get_mut("annotations"), |annotations| {
            annotations.remove(ANNOTATION_RUNTIME_HANDLER);
            if let Some(handler) = handler {
                annotations.insert(ANNOTATION_RUNTIME_HANDLER.to_owned(), json!(handler));
            }
        });
    });
}

fn set_overhead(spec: &mut JsonObject, wanted: &Value) -> Result<(), String> {
    let amounts = |list: &Value| -> Vec<(String, Option<i128>)> {
        let list = list.as_object().into_iter().flatten();
        list.map(|(name, amount)| (name.clone(), quantity::nanos(&scalar(amount)).ok())).collect()
    };
    let (own, of_class) = (spec.get("overhead").map(amounts).unwrap_or_default(), amounts(wanted));
    let why = match (own.is_empty(), of_class.is_empty()) {
        (true, true) => return Ok(()),
        (false, true) => "Pod Overhead set without corresponding RuntimeClass defined Overhead",
        (false, false) if own != of_class => {
            "Pod's Overhead doesn't match RuntimeClass's defined Overhead"
        }
        (_, false) => {
            spec.insert("overhead".to_owned(), wanted.clone());
            return Ok(());
        }
    };
    Err(format!("pod rejected: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn class() -> Value {
        json!({
            "handler": "gvisor",
            "overhead": {"podFixed": {"cpu": "100m"}},
            "scheduling": {"nodeSelector": {"a": "b"}, "tolerations": [{"key": "k"}]},
        })
    }

    fn pod(handler: &str, spec: Value) -> Value {
        json!({"metadata": {"annotations": {ANNOTATION_RUNTIME_HANDLER: handler}}, "spec": spec})
    }

    #[test]
    fn a_pod_gets_what_its_class_has_once() {
        let mut new = pod("runc", json!({"nodeSelector": {"c": "d"}, "overhead": {"cpu": 0.1}}));
        let spec = json!({
            "nodeSelector": {"a": "b", "c": "d"},
            "overhead": {"cpu": "100m"},
            "tolerations": [{"key": "k"}],
        });
        for _ in 0..2 {
            assert_eq!(apply(Some(&class()), &mut new), Ok(()));
            assert_eq!(new, pod("gvisor", spec.clone()));
        }
    }

    #[test]
    fn a_pod_cannot_contradict_its_class() {
        for (class, spec, why) in [
            (Some(class()), json!({"nodeSelector": {"a": "c"}}), "nodeSelector[a] = c"),
            (Some(class()), json!({"overhead": {"cpu": "1"}}), "doesn't match"),
            (None, json!({"overhead": {"cpu": "1"}}), "without corresponding"),
        ] {
            assert!(apply(class.as_ref(), &mut pod("", spec)).unwrap_err().contains(why), "{why}");
        }
    }

    #[test]
    fn an_update_cannot_change_the_handler() {
        let old = pod("gvisor", json!({}));
        for mut new in [pod("runc", json!({})), json!({"metadata": {}, "spec": {}})] {
            keep_handler(&mut new, &old);
            assert_eq!(new, old);
        }
    }
}
