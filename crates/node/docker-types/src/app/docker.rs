//! Converts a service from and to its specification in Docker's API.

use k8s_openapi::api::core::v1::Service;
use pontoon_cache::CachedObject;

use super::service::{AppContainer, AppService};
use crate::error::DockerResult;
use crate::names::Labels;
use crate::spec::{self, DockerServiceSpec, DockerTaskSpec, References, is_default};

impl AppService {
    /// The service that a client asks for.
    ///
    /// # Errors
    /// 400 if an option is malformed, or would have no effect.
    pub fn from_docker(spec: DockerServiceSpec) -> DockerResult<Self> {
        let (mut service, labels) = Self::without_labels(spec);
        for (name, value) in &labels {
            service.set_label(name, value)?;
        }
        service.validate()?;
        Ok(service)
    }

    /// The service that these objects are; `None` unless the workload has containers.
    pub fn read(
        workload: &CachedObject,
        endpoint: Option<&Service>,
        references: &dyn References,
    ) -> Option<Self> {
        let (mut service, labels) =
            Self::without_labels(spec::read(workload, endpoint, references)?);
        for (name, value) in labels {
            // `kubectl` can store anything, and a plan must still see the service's volumes.
            if service.set_label(&name, &value).is_err() {
                service.labels.insert(name, value);
            }
        }
        Some(service)
    }

    fn without_labels(spec: DockerServiceSpec) -> (Self, Labels) {
        let task = spec.task_template;
        let container = AppContainer {
            config: task.container_spec,
            resources: task.resources,
            log_driver: task.log_driver,
            ..AppContainer::default()
        };
        let service = Self {
            name: spec.name,
            container,
            mode: spec.mode,
            placement: task.placement,
            restart_policy: task.restart_policy,
            update_config: spec.update_config,
            rollback_config: spec.rollback_config,
            force_update: task.force_update,
            networks: if task.networks.is_empty() { spec.networks } else { task.networks },
            endpoint: spec.endpoint_spec.unwrap_or_default(),
            ..Self::default()
        };
        (service, spec.labels)
    }

    /// The request that creates this service.
    #[must_use]
    pub fn to_docker(&self) -> DockerServiceSpec {
        let mut labels = self.plain_labels();
        labels.extend(self.option_labels());
        let service = self.clone();
        let task_template = DockerTaskSpec {
            container_spec: service.container.config,
            resources: service.container.resources,
            log_driver: service.container.log_driver,
            restart_policy: service.restart_policy,
            placement: service.placement,
            networks: service.networks,
            force_update: service.force_update,
            runtime: String::new(),
        };
        DockerServiceSpec {
            name: service.name,
            labels,
            task_template,
            mode: service.mode,
            update_config: service.update_config,
            rollback_config: service.rollback_config,
            networks: Vec::new(),
            endpoint_spec: Some(service.endpoint).filter(|endpoint| !is_default(endpoint)),
        }
    }
}

#[cfg(test)]
mod tests {
    use pontoon_model::ingress_label::LABEL_ROUTES;
    use pontoon_routes::ingress::own::names::{ALLOWLIST, RATE_LIMIT};

    use super::*;
    use crate::AssumedReferences;
    use crate::spec::ServiceTarget;

    fn request(labels: &[(&str, &str)]) -> DockerServiceSpec {
        let mut spec = DockerServiceSpec::default();
        spec.labels
            .extend(labels.iter().map(|(name, value)| (name.to_string(), value.to_string())));
        spec.task_template.container_spec.image = "a".to_owned();
        spec
    }

    fn refusal(spec: DockerServiceSpec) -> String {
        AppService::from_docker(spec).unwrap_err().message
    }

    #[test]
    fn labels_become_fields_and_are_read_back_as_written() {
        let spec = request(&[
            ("tier", "front"),
            ("com.docker.stack.deployment", "3"),
            ("pontoon.schedule", "*/5 * * * *"),
            ("pontoon.timezone", "Europe/Berlin"),
            ("pontoon.privileged", "true"),
            ("pontoon.drain-timeout", "2m"),
            ("pontoon.devices", "/dev/fuse,/dev/sda:/dev/xvda:r,nvidia.com/gpu=0:1"),
            ("pontoon.restart-on-change", "false"),
            ("pontoon.sidecars", r#"[ {"TaskTemplate": {}, "Name": "side"} ]"#),
            (LABEL_ROUTES, "Blog.example.com:8080, example.com/blog:8080/http"),
        ]);
        let mut service = AppService::from_docker(spec.clone()).unwrap();
        assert_eq!(Vec::from_iter(service.labels.keys()), ["tier"]);
        assert_eq!(service.to_docker(), spec);

        service.sidecars[0].config.image = "changed".to_owned();
        assert!(service.to_docker().labels["pontoon.sidecars"].contains("changed"));
    }

    #[test]
    fn the_routes_of_a_guarded_site_are_stored_with_its_labels() {
        let spec = request(&[(LABEL_ROUTES, "a.test:80"), (ALLOWLIST, "192.0.2.1")]);
        let service = AppService::from_docker(spec.clone()).unwrap();
        let target = ServiceTarget::new("default", "web");
        let objects = spec::render(&service, &target, &AssumedReferences).unwrap();
        assert!(objects.workload["metadata"]["annotations"][LABEL_ROUTES].is_null());
        assert_eq!(objects.labels, spec.labels);
    }

    #[test]
    fn options_of_sites_are_checked() {
        assert!(refusal(request(&[(RATE_LIMIT, "often")])).contains("rate-limit is invalid"));
        assert!(refusal(request(&[(RATE_LIMIT, "5/s")])).contains("annotate ingress"));
        for routes in [(LABEL_ROUTES, "a.test:80"), ("traefik.enable", "true")] {
            let mut spec = request(&[(RATE_LIMIT, "5/s"), routes]);
            AppService::from_docker(spec.clone()).unwrap();
            spec.task_template.container_spec.labels = std::mem::take(&mut spec.labels);
            assert!(refusal(spec).contains("`deploy.labels`"));
        }
    }

    #[test]
    fn malformed_and_unknown_labels_are_refused_by_name() {
        for (name, value) in [
            ("pontoon.schedule", "often"),
            ("pontoon.timezone", "UTC"),
            ("pontoon.privileged", "yes"),
            ("pontoon.drain-timeout", "2h"),
            ("pontoon.devices", "fuse"),
            ("pontoon.devices", "/dev/../etc"),
            ("pontoon.devices", "/dev/a:/dev/b:x"),
            ("pontoon.restart-on-change", ""),
            (LABEL_ROUTES, "blog.example.com"),
            ("pontoon.privilaged", "true"),
        ] {
            let message = refusal(request(&[(name, value)]));
            assert!(message.contains(name), "{message}");
        }
    }
}
