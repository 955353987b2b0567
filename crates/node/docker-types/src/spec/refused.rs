//! The unsupported options of services. The error names the option and, if possible, says what to
//! use instead.

use pontoon_go_compat::json as go_json;
use serde_json::Value;

use crate::error::{DockerError, DockerResult};

/// Which values of an option are refused.
#[derive(Clone, Copy, Debug)]
pub enum Refused {
    /// All but empty values: null, false, 0, and an empty string, list or object.
    Any,
    /// All strings but these and the empty one.
    Except(&'static [&'static str]),
    /// These strings. Others are supported, or unknown to Docker.
    These(&'static [&'static str]),
}

/// An option by its path in the request; `*` matches all items of a list.
pub struct RefusedOption {
    path: &'static [&'static str],
    values: Refused,
    /// What is not supported, and what to use instead.
    why: &'static str,
}

pub const fn refuse(
    path: &'static [&'static str],
    values: Refused,
    why: &'static str,
) -> RefusedOption {
    RefusedOption { path, values, why }
}

const CONTAINER: &str = "ContainerSpec";
const TASK: &str = "TaskTemplate";
const NO_SELINUX: &str = "containers have no SELinux labels here";

/// The refused options. To support one, remove its line.
const OPTIONS: &[RefusedOption] = &[
    refuse(&[TASK, "PluginSpec"], Refused::Any, "plugins cannot be run as services"),
    refuse(
        &[TASK, "NetworkAttachmentSpec"],
        Refused::Any,
        "attach a container with `docker run --network`",
    ),
    refuse(&[TASK, "Runtime"], Refused::Except(&["container"]), "services run containers"),
    refuse(
        &[TASK, "Resources", "Reservations", "GenericResources", "*", "NamedResourceSpec"],
        Refused::Any,
        "ask for a number of devices, such as nvidia.com/gpu=1",
    ),
    refuse(
        &[TASK, "Resources", "MemorySwappiness"],
        Refused::Any,
        "swappiness cannot be set for single containers; limit the swap instead",
    ),
    refuse(
        &[TASK, "Networks", "*", "DriverOpts"],
        Refused::Any,
        "networks have no options for each service",
    ),
    refuse(
        &[TASK, "LogDriver", "Name"],
        Refused::Except(&["json-file", "local", "none"]),
        "use json-file, local or none, and read the logs with `docker service logs`",
    ),
    refuse(
        &[TASK, CONTAINER, "Isolation"],
        Refused::Except(&["default"]),
        "other isolation modes exist only on Windows",
    ),
    refuse(
        &[TASK, CONTAINER, "Privileges", "CredentialSpec"],
        Refused::Any,
        "credential specs exist only on Windows",
    ),
    refuse(&[TASK, CONTAINER, "Privileges", "SELinuxContext", "User"], Refused::Any, NO_SELINUX),
    refuse(&[TASK, CONTAINER, "Privileges", "SELinuxContext", "Role"], Refused::Any, NO_SELINUX),
    refuse(&[TASK, CONTAINER, "Privileges", "SELinuxContext", "Type"], Refused::Any, NO_SELINUX),
    refuse(&[TASK, CONTAINER, "Privileges", "SELinuxContext", "Level"], Refused::Any, NO_SELINUX),
    refuse(
        &[TASK, CONTAINER, "Privileges", "Seccomp", "Mode"],
        Refused::Except(&["default", "unconfined"]),
        "use the default profile or none",
    ),
    refuse(
        &[TASK, CONTAINER, "Privileges", "AppArmor", "Mode"],
        Refused::Except(&["default", "disabled"]),
        "use the default profile or none",
    ),
    refuse(
        &[TASK, CONTAINER, "Mounts", "*", "Type"],
        Refused::These(&["cluster", "image", "npipe"]),
        "mount a volume, a bind or a tmpfs",
    ),
    refuse(
        &[TASK, CONTAINER, "Mounts", "*", "BindOptions", "NonRecursive"],
        Refused::Any,
        "submounts of the source are always included",
    ),
    refuse(
        &[TASK, CONTAINER, "Mounts", "*", "BindOptions", "ReadOnlyNonRecursive"],
        Refused::Any,
        "submounts of a read-only mount are read-only, too",
    ),
    refuse(
        &[TASK, CONTAINER, "Mounts", "*", "BindOptions", "Propagation"],
        Refused::Except(&["rprivate", "rslave", "rshared"]),
        "use rprivate, rslave or rshared",
    ),
    refuse(
        &[TASK, CONTAINER, "Configs", "*", "Runtime"],
        Refused::Any,
        "a config is a file; name it in File",
    ),
];

/// Checks that a request has only supported options.
///
/// # Errors
/// 501 that names the option and its value.
pub(crate) fn check(request: &Value) -> DockerResult<()> {
    check_options(request, OPTIONS)
}

/// Like [`check`], for these options.
pub fn check_options(request: &Value, options: &[RefusedOption]) -> DockerResult<()> {
    options.iter().try_for_each(|option| option.check(request, option.path))
}

impl RefusedOption {
    /// Checks the values of the option at the rest of its path.
    fn check(&self, value: &Value, path: &[&str]) -> DockerResult<()> {
        match path {
            [] if is_refused(value, self.values) => Err(self.refusal(value)),
            [] => Ok(()),
            ["*", rest @ ..] => {
                let mut items = value.as_array().into_iter().flatten();
                items.try_for_each(|item| self.check(item, rest))
            }
            [name, rest @ ..] => {
                go_json::member(value, name).map_or(Ok(()), |value| self.check(value, rest))
            }
        }
    }

    fn refusal(&self, value: &Value) -> DockerError {
        let names: Vec<&str> =
            self.path.iter().copied().filter(|name| ![TASK, "*"].contains(name)).collect();
        let shown = match value {
            Value::String(_) | Value::Number(_) => format!(" {value}"),
            _ => String::new(),
        };
        let (option, why) = (names.join("."), self.why);
        DockerError::unsupported(format!("{option}{shown} is not supported: {why}"))
    }
}

fn is_refused(value: &Value, values: Refused) -> bool {
    match (values, value) {
        (Refused::Any, Value::Null | Value::Bool(false)) => false,
        (Refused::Any, Value::Number(number)) => number.as_f64() != Some(0.0),
        (Refused::Any, Value::String(text)) => !text.is_empty(),
        (Refused::Any, Value::Array(items)) => !items.is_empty(),
        (Refused::Any, Value::Object(members)) => !members.is_empty(),
        (Refused::Any, Value::Bool(true)) => true,
        (Refused::Except(served), Value::String(text)) => {
            !text.is_empty() && !served.contains(&text.as_str())
        }
        (Refused::These(refused), Value::String(text)) => refused.contains(&text.as_str()),
        // Values of other types are refused when the request is decoded.
        (Refused::Except(_) | Refused::These(_), _) => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// A request with one option.
    fn request(path: &[&str], value: Value) -> Value {
        path.iter().rev().fold(value, |value, name| match *name {
            "*" => json!([value]),
            name => json!({name: value}),
        })
    }

    #[test]
    fn each_option_that_is_not_served_is_refused_by_name() {
        for option in OPTIONS {
            let refused = match option.values {
                Refused::Any => json!({"some": "value"}),
                Refused::Except(_) => json!("nonsense"),
                Refused::These(texts) => json!(texts[0]),
            };
            let error = check(&request(option.path, refused)).unwrap_err();
            assert_eq!(error.status, http::StatusCode::NOT_IMPLEMENTED);
            let name = option.path.last().unwrap();
            assert!(error.message.contains(name), "{name}: {}", error.message);
            assert!(error.message.ends_with(option.why));
            let nothing = [json!(null), json!(""), json!(false), json!(0), json!([]), json!({})];
            for value in nothing {
                check(&request(option.path, value)).unwrap();
            }
        }
    }

    #[test]
    fn served_values_and_unknown_options_pass() {
        let request = json!({"Unknown": 1, "TaskTemplate": {
            "Runtime": "container", "LogDriver": {"Name": "json-file"},
            "ContainerSpec": {"Isolation": "default", "Mounts": [{"Type": "bind"}, {"Type": "tmpfs"}]},
        }});
        check(&request).unwrap();
    }
}
