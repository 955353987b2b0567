//! What `docker logs --details` shows before each line: a tag, labels and variables.

use std::collections::BTreeMap;

use pontoon_http::percent;
use regex::Regex;
use serde_json::Value;

use crate::error::{DockerResult, invalid};
use crate::spec::service::LogDriver;

/// The log options that choose them.
pub(super) const OPTIONS: [&str; 5] = ["tag", "labels", "labels-regex", "env", "env-regex"];
/// The number of digits of a short ID.
const ID_DIGITS: usize = 12;

/// Checks the value of one of [`OPTIONS`].
pub(super) fn check(name: &str, value: &str) -> DockerResult<()> {
    let checked = match name {
        "tag" => tag(value, &Value::Null).map(drop),
        _ if name.ends_with("-regex") => Regex::new(value).map(drop).map_err(|e| e.to_string()),
        _ => Ok(()),
    };
    checked.map_err(|why| invalid(format!("LogDriver: invalid {name} {value:?}: {why}")))
}

impl LogDriver {
    /// The details of a container, which is in the form of `docker inspect`: `NAME=VALUE,…`.
    pub fn details(&self, container: &Value) -> String {
        let encode =
            |(name, value): (String, String)| [&*name, &*value].map(percent::encode).join("=");
        self.attributes(container).into_iter().map(encode).collect::<Vec<_>>().join(",")
    }

    /// The same by name, as in the entries of a log file.
    pub fn attributes(&self, container: &Value) -> BTreeMap<String, String> {
        let option = |name: &str| self.options.get(name).filter(|value| !value.is_empty());
        let labels = container["Config"]["Labels"].as_object().into_iter().flatten();
        let labels = labels.filter_map(|(name, value)| Some((name.as_str(), value.as_str()?)));
        let variables = container["Config"]["Env"].as_array().into_iter().flatten();
        let variables = variables.filter_map(|variable| variable.as_str()?.split_once('='));
        let tag = option("tag").and_then(|template| tag(template, container).ok());
        let mut details = BTreeMap::new();
        for (kind, pairs) in [("labels", labels.collect::<Vec<_>>()), ("env", variables.collect())]
        {
            let regex = option(&format!("{kind}-regex")).and_then(|text| Regex::new(text).ok());
            details.extend(pairs.into_iter().filter(|(name, _)| {
                option(kind).is_some_and(|names| names.split(',').any(|wanted| wanted == *name))
                    || regex.as_ref().is_some_and(|regex| regex.is_match(name))
            }));
        }
        details.extend(tag.as_deref().map(|tag| ("tag", tag)));
        details.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }
}

/// Replaces the placeholders in a tag.
fn tag(template: &str, container: &Value) -> Result<String, String> {
    let text = |pointer| container.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
    let short = |id: &str| id.trim_start_matches("sha256:").chars().take(ID_DIGITS).collect();
    let (mut tag, mut rest) = (String::new(), template);
    while let Some((before, after)) = rest.split_once("{{") {
        let (field, after) = after.split_once("}}").ok_or("it has no }} after {{")?;
        let value: String = match field.trim() {
            ".ID" => short(text("/Id")),
            ".FullID" | ".ContainerID" => text("/Id").to_owned(),
            ".Name" => text("/Name").trim_start_matches('/').to_owned(),
            ".ContainerName" => text("/Name").to_owned(),
            ".ImageID" => short(text("/Image")),
            ".ImageFullID" | ".ContainerImageID" => text("/Image").to_owned(),
            ".ImageName" | ".ContainerImageName" => text("/Config/Image").to_owned(),
            ".DaemonName" => "docker".to_owned(),
            other => {
                return Err(format!(
                    "{{{{{other}}}}} is not supported; use .ID, .FullID, .Name, .ImageID, \
                     .ImageFullID, .ImageName or .DaemonName"
                ));
            }
        };
        tag.extend([before, &value]);
        rest = after;
    }
    Ok(tag + rest)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn details_are_the_tag_and_the_chosen_labels_and_variables() {
        let config = json!({"Labels": {"a": "1", "b": "2"}, "Env": ["X1=x,y", "Y=2"]});
        let container = json!({"Id": "0123456789abcdef", "Name": "/web", "Config": config});
        let options = json!({"tag": "{{.Name}}-{{.ID}}!", "labels": "b,c", "env-regex": "^X"});
        let driver: LogDriver = serde_json::from_value(json!({"Options": options})).unwrap();
        assert_eq!(driver.details(&container), "X1=x%2Cy,b=2,tag=web-0123456789ab%21");
        assert_eq!(LogDriver::default().details(&container), "");
    }
}
