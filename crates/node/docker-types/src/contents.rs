//! Secrets and configs: the request for one, and where a Secret or ConfigMap has its content. Pure.

use base64::engine::general_purpose::STANDARD;
use base64::{DecodeError, Engine};
use pontoon_go_compat::json as go_json;
use pontoon_model::names::ANNOTATION_TEMPLATING;
use pontoon_model::task_templates;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::error::{DockerError, DockerResult, invalid};
use crate::names::{Labels, new_metadata, set_annotation};
use crate::spec::{CONTENT_KEY, ReferenceKind};

/// The longest name.
const NAME_MAX: usize = 64;
/// The sizes from which secrets and configs are refused.
const SECRET_BYTES_MAX: usize = 500 * 1024;
const CONFIG_BYTES_MAX: usize = 1000 * 1024;

/// The content of an object, in base64.
pub fn content(kind: ReferenceKind, object: &Value) -> Option<String> {
    if kind == ReferenceKind::Secret {
        return object["data"][CONTENT_KEY].as_str().map(str::to_owned);
    }
    let text = || object["data"][CONTENT_KEY].as_str().map(|text| STANDARD.encode(text));
    object["binaryData"][CONTENT_KEY].as_str().map(str::to_owned).or_else(text)
}

/// Sets the content of an object, given in base64.
pub fn set_content(kind: ReferenceKind, object: &mut Value, content: &str) {
    if kind == ReferenceKind::Secret {
        object["data"][CONTENT_KEY] = json!(content);
        return;
    }
    // Text stays readable for `kubectl`. Other control characters would take six bytes in JSON.
    let is_text = |text: &String| text.chars().all(|c| !c.is_control() || "\n\r\t".contains(c));
    let text = STANDARD.decode(content).ok().and_then(|bytes| String::from_utf8(bytes).ok());
    let (field, other, value) = match text.filter(is_text) {
        Some(text) => ("data", "binaryData", text),
        None => ("binaryData", "data", content.to_owned()),
    };
    // A ConfigMap can have the key in only one of them.
    if let Some(others) = object.get_mut(other).and_then(Value::as_object_mut) {
        others.remove(CONTENT_KEY);
    }
    object[field][CONTENT_KEY] = json!(value);
}

/// The specification that clients send, for a new object or an update.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ContentBody {
    pub name: String,
    pub labels: Option<Labels>,
    data: Option<String>,
    templating: Option<Value>,
    driver: Option<Value>,
}

impl ContentBody {
    pub fn new(name: &str, labels: &Labels, data: &[u8], templating: Option<&str>) -> Self {
        Self {
            name: name.to_owned(),
            labels: Some(labels.clone()),
            data: Some(STANDARD.encode(data)),
            templating: templating.map(|driver| json!({"Name": driver})),
            driver: None,
        }
    }

    pub fn check_supported(&self, kind: ReferenceKind) -> DockerResult<()> {
        let name = kind.name();
        if let Some(other) = self.templating().filter(|driver| *driver != task_templates::DRIVER) {
            return Err(DockerError::unsupported(format!(
                "the driver {other:?} in the option Templating is not supported: use golang"
            )));
        }
        if driver_name(self.driver.as_ref()).is_some() {
            return Err(DockerError::unsupported(format!(
                "the option Driver is not supported: the cluster stores each {name} itself"
            )));
        }
        Ok(())
    }

    /// The template driver, if the content is a template.
    pub fn templating(&self) -> Option<&str> {
        driver_name(self.templating.as_ref())
    }

    /// The content in canonical base64; `None` without one.
    pub fn content(&self, kind: ReferenceKind) -> DockerResult<Option<String>> {
        let Some(data) = self.data.as_ref().filter(|data| !data.is_empty()) else {
            return Ok(None);
        };
        let bytes = STANDARD.decode(data).map_err(|error| {
            let at = match error {
                DecodeError::InvalidByte(at, _)
                | DecodeError::InvalidLastSymbol { offset: at, .. } => at,
                DecodeError::InvalidLength(_) | DecodeError::InvalidPadding => data.len(),
            };
            DockerError::bad_request(format!("illegal base64 data at input byte {at}"))
        })?;
        if bytes.len() >= bytes_max(kind) {
            return Err(wrong_size(kind));
        }
        Ok(Some(STANDARD.encode(bytes)))
    }
}

fn driver_name(driver: Option<&Value>) -> Option<&str> {
    go_json::member(driver?, "Name")?.as_str().filter(|name| !name.is_empty())
}

/// Checks the content of an object that is a template.
///
/// # Errors
/// 501 that names the first action that is not supported.
pub fn check_template(kind: ReferenceKind, object: &Value) -> DockerResult<()> {
    if object["metadata"]["annotations"][ANNOTATION_TEMPLATING].is_null() {
        return Ok(());
    }
    let template = content(kind, object).and_then(|content| STANDARD.decode(content).ok());
    task_templates::check(&template.unwrap_or_default())
        .map_err(|why| DockerError::unsupported(format!("Templating: {why}")))
}

fn bytes_max(kind: ReferenceKind) -> usize {
    if kind == ReferenceKind::Secret { SECRET_BYTES_MAX } else { CONFIG_BYTES_MAX }
}

fn wrong_size(kind: ReferenceKind) -> DockerError {
    let (name, max) = (kind.name(), bytes_max(kind));
    invalid(format!("{name} data must be larger than 0 and less than {max} bytes"))
}

fn check_name(name: &str) -> DockerResult<()> {
    if name.is_empty() {
        return Err(invalid("name must be provided"));
    }
    let is_edge = |c: char| c.is_ascii_alphanumeric();
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    let is_valid = name.len() <= NAME_MAX
        && name.starts_with(is_edge)
        && name.ends_with(is_edge)
        && name.chars().all(is_allowed);
    if is_valid {
        return Ok(());
    }
    Err(invalid(format!(
        "invalid name, only {NAME_MAX} [a-zA-Z0-9-_.] characters allowed, and the start and end character must be [a-zA-Z0-9]"
    )))
}

/// Checks a request, and returns the Secret or ConfigMap that it creates.
pub fn new_object(kind: ReferenceKind, body: &ContentBody) -> DockerResult<Value> {
    let content = body.content(kind)?;
    check_name(&body.name)?;
    body.check_supported(kind)?;
    let content = content.ok_or_else(|| wrong_size(kind))?;
    let labels = body.labels.clone().unwrap_or_default();
    let mut object = json!({"metadata": new_metadata(&body.name, &labels)});
    if kind == ReferenceKind::Secret {
        object["type"] = json!("Opaque");
    }
    set_content(kind, &mut object, &content);
    set_annotation(&mut object, ANNOTATION_TEMPLATING, body.templating().map(str::to_owned));
    check_template(kind, &object)?;
    Ok(object)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_those_of_swarm() {
        for name in ["a", "A.b_c-1", &"a".repeat(64)] {
            check_name(name).unwrap();
        }
        for name in ["", ".dot", "a-", "bad name", &"a".repeat(65)] {
            assert!(check_name(name).is_err(), "{name}");
        }
    }

    #[test]
    fn contents_are_bounded_and_in_base64() {
        let data =
            |data: &str| ContentBody { data: Some(data.to_owned()), ..ContentBody::default() };
        let message = |text: &str, kind| data(text).content(kind).unwrap_err().message;
        let large = STANDARD.encode(vec![0_u8; SECRET_BYTES_MAX]);
        assert_eq!(data("aGk=").content(ReferenceKind::Secret), Ok(Some("aGk=".to_owned())));
        assert_eq!(data("").content(ReferenceKind::Secret), Ok(None));
        assert!(data(&large).content(ReferenceKind::Config).is_ok());
        assert!(message(&large, ReferenceKind::Secret).ends_with("less than 512000 bytes"));
        let wrong = "illegal base64 data at input byte 0";
        assert_eq!(message("%%", ReferenceKind::Config), wrong);
    }

    #[test]
    fn config_maps_of_kubectl_are_configs_and_can_be_changed() {
        let kind = ReferenceKind::Config;
        let mut object = json!({"data": {"data": "hi", "other": "x"}});
        assert_eq!(content(kind, &object).as_deref(), Some("aGk="));
        set_content(kind, &mut object, "AA==");
        assert_eq!(object, json!({"data": {"other": "x"}, "binaryData": {"data": "AA=="}}));
        set_content(kind, &mut object, "aG8=");
        assert_eq!(object, json!({"data": {"data": "ho", "other": "x"}, "binaryData": {}}));
        assert_eq!(content(kind, &object).as_deref(), Some("aG8="));
        assert_eq!(content(kind, &json!({"data": {"other": "x"}})), None);
    }
}
