//! Labels of services that are options of Pontoon, because Swarm's API has no fields for them. They
//! are not stored as labels: each sets a field of the workload, and is read back from there.

use pontoon_model::autoscale_label::{AutoscaleLabel, LABEL_AUTOSCALE, UsageTarget};
use pontoon_model::cron_schedule::CronSchedule;
use pontoon_model::docker::DeviceMapping;
use pontoon_model::drain;
use pontoon_model::ingress_label::{self, LABEL_ROUTES};
use pontoon_model::names::LABEL_LEAVE_VOLUMES;
use pontoon_model::stack::LABEL_PREVIEW_OF;
use pontoon_routes::ingress::own::{self as site_options, names as option_names};

use super::service::{DockerServiceSpec, ServiceMode};
use crate::error::{DockerError, DockerResult, invalid};
use crate::names::Labels;

const PREFIX: &str = "pontoon.";
pub const LABEL_SCHEDULE: &str = "pontoon.schedule";
const TIME_ZONE: &str = "pontoon.timezone";
pub const LABEL_PRIVILEGED: &str = "pontoon.privileged";
pub const LABEL_DEVICES: &str = "pontoon.devices";
pub const LABEL_READY_PORT: &str = "pontoon.ready-port";
pub const LABEL_EXPECTED_PORT: &str = "pontoon.expected-port";
pub const LABEL_DIRECTORIES: &str = "pontoon.directories";
pub const LABEL_SIDECARS: &str = "pontoon.sidecars";
pub const LABEL_VARIABLES: &str = "pontoon.variables";
pub const LABEL_RESTART_ON_CHANGE: &str = "pontoon.restart-on-change";
const DRAIN_TIMEOUT: &str = "pontoon.drain-timeout";
pub const LABEL_WAIT_FOR_NODE: &str = "pontoon.wait-for-node";
const KNOWN: &[&str] = &[
    LABEL_SCHEDULE,
    TIME_ZONE,
    LABEL_PRIVILEGED,
    LABEL_DEVICES,
    LABEL_RESTART_ON_CHANGE,
    LABEL_WAIT_FOR_NODE,
    LABEL_LEAVE_VOLUMES,
    LABEL_ROUTES,
    LABEL_AUTOSCALE,
    LABEL_READY_PORT,
    LABEL_EXPECTED_PORT,
    LABEL_DIRECTORIES,
    DRAIN_TIMEOUT,
    LABEL_SIDECARS,
    LABEL_VARIABLES,
];
/// The default access to a device: read, write and mknod.
const ACCESS: &str = "rwm";

/// The values of these labels.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct OwnLabels {
    /// When a job runs, as in cron.
    pub(super) schedule: Option<String>,
    pub(super) time_zone: Option<String>,
    pub(super) privileged: bool,
    pub(super) devices: Vec<DeviceMapping>,
    /// Whether tasks are replaced when the content of their secrets and configs changes, which is
    /// the default.
    pub(super) restarts_on_change: Option<bool>,
    /// Whether a task stays with a lost node that has its volumes, which is the default.
    pub(super) waits_for_node: Option<bool>,
    /// The host names and paths by which the nodes' proxies reach the tasks.
    pub(super) routes: Option<String>,
    /// The bounds and targets of the service's autoscaler.
    pub(super) autoscale: Option<String>,
    /// The port at which a task must accept connections before it counts as running; 0 for none.
    pub(super) ready_port: Option<u16>,
    /// How long a task may finish its requests before it gets its stop signal.
    pub(super) drain_timeout: Option<String>,
    /// A ready port that a task may never open, and which is awaited only for a while.
    pub(super) expected_port: Option<u16>,
    pub(super) directories: Option<String>,
    pub(super) sidecars: Option<String>,
    /// The name in Kubernetes of a Secret whose keys are further variables.
    pub(super) variables: Option<String>,
}

impl OwnLabels {
    /// Removes them from `labels`, and parses them.
    ///
    /// # Errors
    /// 400 for a malformed or unknown one.
    pub(super) fn take(labels: &mut Labels) -> DockerResult<Self> {
        let mut own = Self::default();
        let (taken, rest): (Labels, Labels) =
            std::mem::take(labels).into_iter().partition(|(name, _)| name.starts_with(PREFIX));
        *labels = rest;
        for (name, value) in taken {
            match name.as_str() {
                LABEL_SCHEDULE => {
                    if let Err(why) = CronSchedule::parse(&value) {
                        return Err(malformed(LABEL_SCHEDULE, &value, &why));
                    }
                    own.schedule = Some(value);
                }
                TIME_ZONE => own.time_zone = Some(value),
                LABEL_PRIVILEGED => own.privileged = boolean(LABEL_PRIVILEGED, &value)?,
                LABEL_DEVICES => {
                    let devices = value.split(',').filter(|device| !device.is_empty());
                    own.devices = devices.map(device).collect::<DockerResult<_>>()?;
                }
                LABEL_RESTART_ON_CHANGE => {
                    own.restarts_on_change = Some(boolean(LABEL_RESTART_ON_CHANGE, &value)?);
                }
                LABEL_WAIT_FOR_NODE => {
                    own.waits_for_node = Some(boolean(LABEL_WAIT_FOR_NODE, &value)?)
                }
                LABEL_ROUTES => {
                    ingress_label::parse(&value)
                        .map_err(|why| invalid(format!("the label {LABEL_ROUTES}: {why}")))?;
                    own.routes = Some(value);
                }
                // These have no field, and stay labels.
                LABEL_LEAVE_VOLUMES | LABEL_PREVIEW_OF => drop(labels.insert(name, value)),
                LABEL_AUTOSCALE => own.autoscale = Some(value),
                LABEL_READY_PORT => own.ready_port = Some(port(LABEL_READY_PORT, &value)?),
                LABEL_EXPECTED_PORT => own.expected_port = Some(port(LABEL_EXPECTED_PORT, &value)?),
                LABEL_DIRECTORIES => own.directories = Some(value),
                DRAIN_TIMEOUT => {
                    drain::parse_timeout(&value)
                        .map_err(|why| malformed(DRAIN_TIMEOUT, &value, &format!("it {why}")))?;
                    own.drain_timeout = Some(value);
                }
                LABEL_SIDECARS => own.sidecars = Some(value),
                LABEL_VARIABLES => own.variables = Some(value),
                unknown => {
                    let known = KNOWN.join(", ");
                    return Err(invalid(format!(
                        "the label {unknown} is unknown; labels that begin with {PREFIX} are {known}"
                    )));
                }
            }
        }
        // Older managers know no guards, and would publish the site without them. Among the
        // ordinary labels they don't find its routes.
        if option_names::GUARDS.iter().any(|guard| labels.contains_key(*guard)) {
            labels.extend(own.routes.take().map(|routes| (LABEL_ROUTES.to_owned(), routes)));
        }
        if own.time_zone.is_some() && own.schedule.is_none() {
            return Err(invalid(format!("the label {TIME_ZONE} needs {LABEL_SCHEDULE}")));
        }
        Ok(own)
    }

    /// Adds them to `labels`.
    pub(super) fn add_to(self, labels: &mut Labels) {
        let devices: Vec<String> = self.devices.iter().map(device_text).collect();
        let texts = [
            (LABEL_SCHEDULE, self.schedule),
            (TIME_ZONE, self.time_zone),
            (LABEL_PRIVILEGED, self.privileged.then(|| "true".to_owned())),
            (LABEL_DEVICES, (!devices.is_empty()).then(|| devices.join(","))),
            (LABEL_RESTART_ON_CHANGE, self.restarts_on_change.map(|restarts| restarts.to_string())),
            (LABEL_WAIT_FOR_NODE, self.waits_for_node.map(|waits| waits.to_string())),
            (LABEL_ROUTES, self.routes),
            (LABEL_AUTOSCALE, self.autoscale),
            (LABEL_READY_PORT, self.ready_port.map(|port| port.to_string())),
            (DRAIN_TIMEOUT, self.drain_timeout),
            (LABEL_EXPECTED_PORT, self.expected_port.map(|port| port.to_string())),
            (LABEL_DIRECTORIES, self.directories),
            (LABEL_SIDECARS, self.sidecars),
            (LABEL_VARIABLES, self.variables),
        ];
        labels.extend(texts.into_iter().filter_map(|(name, text)| Some((name.to_owned(), text?))));
    }
}

/// Refuses the labels of a site where they would have no effect, and malformed options.
pub(super) fn check_place_of_routes(spec: &DockerServiceSpec) -> DockerResult<()> {
    if let Some(fault) = site_options::faults(&spec.labels).first() {
        return Err(invalid(format!("the label {}", fault.text)));
    }
    let is_of_site =
        |name: &&String| *name == LABEL_ROUTES || name.starts_with(option_names::PREFIX);
    if let Some(name) = spec.task_template.container_spec.labels.keys().find(is_of_site) {
        return Err(invalid(format!(
            "{name} must be a label of the service, not of its containers: use `--label`, \
             or `deploy.labels` in a Compose file"
        )));
    }

    let has_routes =
        spec.labels.keys().any(|name| name == LABEL_ROUTES || name.starts_with("traefik."));
    if !has_routes && let Some(name) = spec.labels.keys().find(is_of_site) {
        return Err(invalid(format!(
            "the label {name} has no effect without the label {LABEL_ROUTES}; for a site from \
             `pontoon run --host` or an Ingress, run `kubectl annotate ingress NAME {name}=VALUE`"
        )));
    }

    if spec.labels.contains_key(LABEL_ROUTES) && is_job(&spec.mode) {
        return Err(invalid(format!(
            "a service with the label {LABEL_ROUTES} needs the mode replicated or global: the \
             tasks of a job end"
        )));
    }
    Ok(())
}

/// Refuses a label for autoscaling that is malformed, or would have no effect.
pub(super) fn check_autoscale(spec: &DockerServiceSpec) -> DockerResult<()> {
    if spec.task_template.container_spec.labels.contains_key(LABEL_AUTOSCALE) {
        return Err(invalid(format!(
            "{LABEL_AUTOSCALE} must be a label of the service, not of its containers: use \
             `--label`, or `deploy.labels` in a Compose file"
        )));
    }
    let Some(value) = spec.labels.get(LABEL_AUTOSCALE) else { return Ok(()) };
    let refused = |why: &str| malformed(LABEL_AUTOSCALE, value, why);
    let label = AutoscaleLabel::parse(value).map_err(|why| refused(&why))?;
    if spec.mode.global.is_some() || is_job(&spec.mode) {
        return Err(refused("only a service in the mode replicated has replicas to scale"));
    }
    let reserved = &spec.task_template.resources.reservations;
    for (name, target) in label.targets {
        let (reservation, amount) = match name {
            "cpu" => (reserved.nano_cpus, "200m"),
            _ => (reserved.memory_bytes, "512Mi"),
        };
        if matches!(target, UsageTarget::Percent(_)) && reservation == 0 {
            return Err(refused(&format!(
                "a percentage is a share of the reservation, and the service has none; add \
                 --reserve-{name}, or write an amount such as {name}={amount}"
            )));
        }
    }
    Ok(())
}

/// The routes of a workload. An annotation that Docker's API would refuse is not shown, since
/// clients send back what they read.
pub(super) fn read_routes(annotations: &Labels, mode: &ServiceMode) -> Option<String> {
    let routes = annotations.get(LABEL_ROUTES).filter(|_| !is_job(mode))?;
    ingress_label::parse(routes).is_ok().then(|| routes.clone())
}

fn is_job(mode: &ServiceMode) -> bool {
    mode.replicated_job.is_some() || mode.global_job.is_some()
}

fn malformed(label: &str, value: &str, why: &str) -> DockerError {
    invalid(format!("the label {label} is {value:?}: {why}"))
}

fn boolean(label: &str, value: &str) -> DockerResult<bool> {
    value.parse().map_err(|_| malformed(label, value, "it must be true or false"))
}

/// Parses `DEVICE[:PATH[:ACCESS]]`, or the name of a device of CDI.
fn device(text: &str) -> DockerResult<DeviceMapping> {
    if DeviceMapping::is_cdi_name(text) {
        return Ok(DeviceMapping::cdi(text));
    }

    let mut parts = text.split(':');
    let on_host = parts.next().unwrap_or_default();
    let in_container = parts.next().unwrap_or(on_host);
    let access = parts.next().unwrap_or(ACCESS);
    let is_path = |path: &str| path.starts_with('/') && !path.split('/').any(|part| part == "..");
    let is_access = !access.is_empty() && access.chars().all(|letter| ACCESS.contains(letter));
    if !is_path(on_host) || !is_path(in_container) || !is_access || parts.next().is_some() {
        return Err(malformed(
            LABEL_DEVICES,
            text,
            "a device is written /dev/NAME[:PATH[:rwm]] or VENDOR/CLASS=NAME",
        ));
    }
    Ok(DeviceMapping {
        path_on_host: on_host.to_owned(),
        path_in_container: in_container.to_owned(),
        cgroup_permissions: access.to_owned(),
    })
}

fn device_text(device: &DeviceMapping) -> String {
    let DeviceMapping { path_on_host, path_in_container, cgroup_permissions } = device;
    match (path_in_container == path_on_host, cgroup_permissions == ACCESS) {
        (true, true) => path_on_host.clone(),
        (false, true) => format!("{path_on_host}:{path_in_container}"),
        _ => format!("{path_on_host}:{path_in_container}:{cgroup_permissions}"),
    }
}

fn port(label: &str, value: &str) -> DockerResult<u16> {
    value.parse().map_err(|_| malformed(label, value, "it must be a port"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(pairs: &[(&str, &str)]) -> Labels {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn own_labels_are_read_back() {
        let all = labels(&[
            ("tier", "front"),
            (LABEL_SCHEDULE, "*/5 * * * *"),
            (TIME_ZONE, "Europe/Berlin"),
            (LABEL_PRIVILEGED, "true"),
            (DRAIN_TIMEOUT, "2m"),
            (LABEL_DEVICES, "/dev/fuse,/dev/sda:/dev/xvda:r,nvidia.com/gpu=0:1"),
            (LABEL_RESTART_ON_CHANGE, "false"),
            (LABEL_ROUTES, "Blog.example.com:8080, example.com/blog:8080/http"),
        ]);
        let mut rest = all.clone();
        let own = OwnLabels::take(&mut rest).unwrap();
        assert_eq!(rest, labels(&[("tier", "front")]));
        own.add_to(&mut rest);
        assert_eq!(rest, all);
    }

    #[test]
    fn the_routes_of_a_guarded_site_are_hidden_from_older_managers() {
        let all = labels(&[(LABEL_ROUTES, "a.test:80"), (option_names::ALLOWLIST, "192.0.2.1")]);
        let mut rest = all.clone();
        assert_eq!(OwnLabels::take(&mut rest).unwrap().routes, None);
        assert_eq!(rest, all);
    }

    #[test]
    fn options_of_sites_are_checked() {
        let mut spec = DockerServiceSpec {
            labels: labels(&[(option_names::RATE_LIMIT, "often")]),
            ..DockerServiceSpec::default()
        };
        assert!(
            check_place_of_routes(&spec).unwrap_err().message.contains("rate-limit is invalid")
        );

        spec.labels = labels(&[(option_names::RATE_LIMIT, "5/s")]);
        assert!(check_place_of_routes(&spec).unwrap_err().message.contains("annotate ingress"));
        for routes in [(LABEL_ROUTES, "a.test:80"), ("traefik.enable", "true")] {
            spec.labels = labels(&[(option_names::RATE_LIMIT, "5/s"), routes]);
            check_place_of_routes(&spec).unwrap();
        }

        spec.task_template.container_spec.labels = std::mem::take(&mut spec.labels);
        assert!(check_place_of_routes(&spec).unwrap_err().message.contains("`deploy.labels`"));
    }

    #[test]
    fn malformed_and_unknown_ones_are_refused_by_name() {
        for (name, value) in [
            (LABEL_SCHEDULE, "often"),
            (TIME_ZONE, "UTC"),
            (LABEL_PRIVILEGED, "yes"),
            (DRAIN_TIMEOUT, "2h"),
            (LABEL_DEVICES, "fuse"),
            (LABEL_DEVICES, "/dev/../etc"),
            (LABEL_DEVICES, "/dev/a:/dev/b:x"),
            (LABEL_RESTART_ON_CHANGE, ""),
            (LABEL_ROUTES, "blog.example.com"),
            ("pontoon.privilaged", "true"),
        ] {
            let error = OwnLabels::take(&mut labels(&[(name, value)])).unwrap_err();
            assert!(error.message.contains(name), "{}", error.message);
        }
    }
}
