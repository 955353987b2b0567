//! The services that an app gets from its Procfile.

use pontoon_recipe::worker_entrypoint;
use pontoon_stack_types::{AppProcesses, AppSettings};
use serde_json::{Map, Value, json};

use super::settings::APP_SERVICE;

/// Apps that come from Heroku expect its grace period.
const PROCFILE_GRACE_SECONDS: u32 = 30;
/// The fields of `web` that the other processes have too.
const SHARED_FIELDS: [&str; 8] = [
    "build",
    "environment",
    "env_file",
    "volumes",
    "networks",
    "stop_grace_period",
    "mem_limit",
    "cpus",
];

/// All services of an app, given its `web` service.
pub(super) fn services(mut web: Value, app: &AppSettings, processes: &AppProcesses) -> Value {
    let by_default = processes.has_procfile.then_some(PROCFILE_GRACE_SECONDS);
    if let Some(seconds) = app.stop_grace_seconds.or(by_default) {
        web["stop_grace_period"] = json!(format!("{seconds}s"));
    }

    let mut services = Map::new();
    for (name, process) in &processes.services {
        let mut service = json!({
            "entrypoint": worker_entrypoint(name, &process.command),
            // The entrypoint handles only this signal, and an image may name another.
            "stop_signal": "SIGTERM",
            // The image's health check is for the web server.
            "healthcheck": {"disable": true},
            // Two copies of a scheduler or a chat bot must not overlap.
            "deploy": {
                "replicas": process.replicas,
                "update_config": {"order": "stop-first", "parallelism": 0},
                "rollback_config": {"order": "stop-first", "parallelism": 0},
            },
        });
        for field in SHARED_FIELDS {
            if let Some(value) = web.get(field) {
                service[field] = value.clone();
            }
        }
        services.insert(name.clone(), service);
    }
    if !processes.omits_web {
        services.insert(APP_SERVICE.to_owned(), web);
    }

    let command = if app.pre_deploy.is_empty() { &processes.release } else { &app.pre_deploy };
    let worker = processes.services.iter().find(|(_, process)| process.replicas > 0);
    let owner = worker.filter(|_| processes.omits_web).map_or(APP_SERVICE, |(name, _)| name);
    if let Some(service) = services.get_mut(owner).filter(|_| !command.is_empty()) {
        service["x-pre_deploy"] = json!({"entrypoint": ["/bin/sh", "-c", command]});
    }
    Value::Object(services)
}

#[cfg(test)]
mod tests {
    use pontoon_model::stack::StackName;
    use pontoon_stack_types::{AppProcess, LimitOptions, ServiceImage, StackVersion};

    use super::*;
    use crate::kept::{DeploymentInputs, DesiredStack, kept_builds};

    const SECOND: u64 = 1_000_000_000;

    fn shop() -> StackName {
        StackName::new("default", "shop")
    }

    fn version(app: AppSettings, omits_web: bool) -> StackVersion {
        let worker = AppProcess { command: "work $QUEUE".to_owned(), replicas: 1 };
        let processes = AppProcesses {
            has_procfile: true,
            omits_web,
            release: "migrate".to_owned(),
            services: [("worker".to_owned(), worker)].into(),
        };
        let build = ServiceImage {
            image: "built:1".to_owned(),
            ports: vec![8000],
            processes: Some(processes),
            ..ServiceImage::default()
        };
        StackVersion {
            app: Some(app),
            builds: [(APP_SERVICE.to_owned(), build)].into(),
            variables: [("QUEUE".to_owned(), "mail".to_owned())].into(),
            ..StackVersion::default()
        }
    }

    fn desired(version: &StackVersion) -> DesiredStack {
        DesiredStack::of(&shop(), version, &DeploymentInputs::default()).unwrap()
    }

    #[test]
    fn a_worker_shares_the_build_variables_volumes_and_networks_but_no_port() {
        let volumes = [("/data".to_owned(), "data".to_owned())].into();
        let networks = vec!["db_default".to_owned()];
        let version = version(AppSettings { volumes, networks, ..AppSettings::default() }, false);
        assert_eq!(kept_builds(&shop(), &version).unwrap().len(), 1);

        let stack = desired(&version);
        let [web, worker] = ["web", "worker"]
            .map(|name| &stack.services.iter().find(|service| service.name == name).unwrap().spec);
        let config = &worker.container.config;
        assert_eq!(config.image, "built:1");
        let secret = worker.container.variables_secret.as_deref().unwrap();
        let secret = stack.objects.iter().find(|object| object.object_name() == secret).unwrap();
        assert_eq!(secret.manifest["stringData"]["QUEUE"], "mail");
        assert_eq!(config.mounts, web.container.config.mounts);
        for service in [web, worker, &stack.steps[0].spec] {
            assert!(service.networks.iter().any(|network| network.target == "db_default"));
        }
        assert_eq!(config.command.last().unwrap(), "exec work $QUEUE");
        assert_eq!(config.stop_signal, "SIGTERM");
        assert_eq!(web.container.config.stop_signal, "");
        assert_eq!(config.stop_grace_period, Some(30 * SECOND));
        assert_eq!((web.endpoint.ports.len(), worker.endpoint.ports.len()), (1, 0));
        assert_eq!(stack.steps[0].spec.container.config.command, ["/bin/sh", "-c", "migrate"]);
    }

    #[test]
    fn options_win_even_without_a_web_service() {
        let app = AppSettings {
            pre_deploy: "seed".to_owned(),
            stop_grace_seconds: Some(90),
            limits: LimitOptions { memory: Some("1Gi".to_owned()), cpus: Some("0.5".to_owned()) },
            ..AppSettings::default()
        };
        let stack = desired(&version(app, true));

        let [worker] = &stack.services[..] else { panic!("expected one service") };
        assert_eq!(worker.name, "worker");
        let limits = &worker.spec.container.resources.limits;
        assert_eq!((limits.memory_bytes, limits.nano_cpus), (1 << 30, 500_000_000));
        assert_eq!(worker.spec.container.config.stop_grace_period, Some(90 * SECOND));
        assert_eq!(stack.steps[0].spec.container.config.command, ["/bin/sh", "-c", "seed"]);
    }
}
