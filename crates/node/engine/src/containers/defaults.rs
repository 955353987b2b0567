//! Merges the defaults in an image's config into a container's. `docker inspect` shows the result.

use std::collections::BTreeMap;

use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_model::docker::Healthcheck;
use serde_json::{Map, Value, json};

use super::request::ContainerConfig;

/// The number of digits of the ID that are the default host name.
const HOSTNAME_DIGITS: usize = 12;

impl ContainerConfig {
    /// Adds the image's defaults for the fields that the client has not set.
    ///
    /// # Errors
    /// 400 if neither names a program.
    pub fn with_image(mut self, image: Self, id: &str) -> DockerResult<Self> {
        if self.entrypoint.is_empty() {
            if self.cmd.is_empty() {
                self.cmd = image.cmd;
            }
            self.entrypoint = image.entrypoint;
        }
        // With an empty string, clients remove the entrypoint of the image.
        if self.entrypoint == [""] {
            self.entrypoint.clear();
        }
        if self.entrypoint.is_empty() && self.cmd.is_empty() {
            return Err(DockerError::bad_request("No command specified"));
        }
        for (own, other) in [
            (&mut self.user, image.user),
            (&mut self.working_dir, image.working_dir),
            (&mut self.stop_signal, image.stop_signal),
        ] {
            if own.is_empty() {
                *own = other;
            }
        }
        let name = |variable: &str| variable.split('=').next().unwrap_or_default().to_owned();
        let own: Vec<String> = self.env.iter().map(|variable| name(variable)).collect();
        self.env.extend(image.env.into_iter().filter(|variable| !own.contains(&name(variable))));
        self.healthcheck = merged_check(self.healthcheck, image.healthcheck);
        add_missing(&mut self.labels, image.labels);
        add_missing(&mut self.volumes, image.volumes);
        add_missing(&mut self.exposed_ports, image.exposed_ports);
        if self.hostname.is_empty() {
            id[..HOSTNAME_DIGITS.min(id.len())].clone_into(&mut self.hostname);
        }
        Ok(self)
    }

    /// The program with its arguments.
    pub fn command(&self) -> Vec<String> {
        [self.entrypoint.as_slice(), &self.cmd].concat()
    }

    /// Docker's JSON.
    pub fn view(&self) -> Value {
        let list = |list: &[String]| if list.is_empty() { Value::Null } else { json!(list) };
        let mut view = json!({
            "Hostname": self.hostname,
            "Domainname": self.domainname,
            "User": self.user,
            "AttachStdin": self.attach_stdin,
            "AttachStdout": self.attach_stdout,
            "AttachStderr": self.attach_stderr,
            "Tty": self.tty,
            "OpenStdin": self.open_stdin,
            "StdinOnce": self.stdin_once,
            "Env": self.env,
            "Cmd": list(&self.cmd),
            "Image": self.image,
            "Volumes": if self.volumes.is_empty() { Value::Null } else { json!(self.volumes) },
            "WorkingDir": self.working_dir,
            "Entrypoint": list(&self.entrypoint),
            "OnBuild": null,
            "Labels": self.labels,
        });
        let optional = [
            ("ExposedPorts", (!self.exposed_ports.is_empty()).then(|| json!(self.exposed_ports))),
            ("Healthcheck", self.healthcheck.as_ref().map(|check| json!(check))),
            ("StopSignal", (!self.stop_signal.is_empty()).then(|| json!(self.stop_signal))),
            ("StopTimeout", self.stop_timeout.map(|seconds| json!(seconds))),
            ("NetworkDisabled", self.network_disabled.then_some(json!(true))),
        ];
        let set = optional.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
        view.as_object_mut().unwrap_or(&mut Map::new()).extend(set);
        view
    }
}

fn add_missing<T>(own: &mut BTreeMap<String, T>, others: BTreeMap<String, T>) {
    for (name, value) in others {
        own.entry(name).or_insert(value);
    }
}

/// The health check of the container. The image's health check provides the settings that it does
/// not have.
fn merged_check(own: Option<Healthcheck>, image: Option<Healthcheck>) -> Option<Healthcheck> {
    let (Some(own), Some(image)) = (&own, &image) else { return own.or(image) };
    let or = |own: i64, image: i64| if own == 0 { image } else { own };
    Some(Healthcheck {
        test: if own.test.is_empty() { image.test.clone() } else { own.test.clone() },
        interval: or(own.interval, image.interval),
        timeout: or(own.timeout, image.timeout),
        start_period: or(own.start_period, image.start_period),
        start_interval: or(own.start_interval, image.start_interval),
        retries: or(own.retries, image.retries),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(value: Value) -> ContainerConfig {
        serde_json::from_value(value).unwrap()
    }

    /// The command of a container of an image with both.
    fn command(own: Value) -> String {
        let image = config(json!({"Entrypoint": ["/entry"], "Cmd": ["default"]}));
        config(own).with_image(image, "0123456789abcdef").unwrap().command().join(" ")
    }

    #[test]
    fn entrypoint_and_command_replace_those_of_the_image() {
        assert_eq!(command(json!({})), "/entry default");
        assert_eq!(command(json!({"Cmd": ["own"]})), "/entry own");
        assert_eq!(command(json!({"Entrypoint": ["sh"]})), "sh");
        assert_eq!(command(json!({"Entrypoint": [""], "Cmd": ["own"]})), "own");
        let error = config(json!({})).with_image(config(json!({})), "0").unwrap_err();
        assert_eq!(error.message, "No command specified");
    }

    #[test]
    fn the_rest_is_merged() {
        let image = json!({
            "Cmd": ["a"], "Env": ["A=1", "B=2"], "Labels": {"x": "image", "y": "image"},
            "User": "web", "Healthcheck": {"Test": ["CMD", "true"], "Retries": 2},
        });
        let own = json!({
            "AttachStdout": true, "Env": ["A=own"], "Labels": {"x": "own"},
            "Healthcheck": {"Retries": 5},
        });
        let merged = config(own).with_image(config(image), "0123456789abcdef").unwrap();
        let view = merged.view();
        for (name, value) in [
            ("Env", json!(["A=own", "B=2"])),
            ("Labels", json!({"x": "own", "y": "image"})),
            ("User", json!("web")),
            ("Healthcheck", json!({"Test": ["CMD", "true"], "Retries": 5})),
            ("Hostname", json!("0123456789ab")),
            ("Entrypoint", Value::Null),
            ("AttachStdout", json!(true)),
        ] {
            assert_eq!(view[name], value, "{name}");
        }
    }
}
