//! Why a stack must stay awake: something that cannot wake it needs it, or its tasks must not be
//! replaced. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{Pod, Service};
use pontoon_cache::relations::Relation;
use pontoon_cache::{Cache, Key};
use pontoon_compose::{DesiredService, DesiredStack, Lifetime};
use pontoon_controllers::ingress::users_of;
use pontoon_docker_types::app::AppService;
use pontoon_docker_types::id;
use pontoon_docker_types::spec::{self, published_ports};
use pontoon_model::names::LABEL_DOCKER_SERVICE;
use pontoon_model::one_off::is_one_off;
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource::SERVICES;
use pontoon_model::stack::StackName;
use pontoon_model::volumes::claim_names;
use pontoon_services::FoundService;
use pontoon_services::mounted::Mounted;
use pontoon_volumes::backup_sets::is_saved_only_in_use;

use super::nodes::services_of;
use super::steps::pods;
use crate::shared::workloads::{present_spec, spec_of, workloads_of};

const PUBLISHES: &str = "publishes a port, and connections to a port can't wake the stack";

pub(super) fn needs_deployment(stack: &StackName, why: &str) -> String {
    format!("{why}; run `pontoon stack redeploy {}`", stack.argument())
}

/// Gives the services the images that they run, to which their tags may no longer lead.
pub(super) fn use_running_images(desired: &mut DesiredStack, cache: &Cache) {
    desired.steps.clear();
    for service in &mut desired.services {
        let present = present_spec(&desired.name.namespace, &service.spec.name, cache);
        let running = present.iter().flat_map(AppService::configs);
        for (container, running) in service.spec.containers_mut().zip(running) {
            container.config.image.clone_from(&running.image);
        }
    }
}

/// `desired` has the volumes that a deployment would give the services now.
pub(super) fn check(desired: &DesiredStack, cache: &Cache) -> Result<(), String> {
    let stack = &desired.name;
    let own = BTreeSet::from_iter(workloads_of(stack, cache).map(|entry| &entry.meta().name));
    for workload in workloads_of(stack, cache) {
        let Some(spec) = spec_of(workload, cache) else { continue };
        let service = RunningService {
            stack,
            cache,
            found: FoundService::of(cache, workload),
            desired: desired.services.iter().find(|service| service.spec.name == spec.name),
            pods: pods(&stack.namespace, &workload.meta().name, cache),
            spec,
        };

        let obstacle = service.other_use().or_else(|| service.unfinished_work());
        let obstacle = obstacle.map(str::to_owned).or_else(|| service.data_at_risk());
        if let Some(what) = obstacle.or_else(|| service.neighbour(&own)) {
            return Err(format!("the service {} {what}", service.spec.name));
        }
    }

    let services = services_of(stack, cache);
    let is_public = |name: &&String| {
        let service = cache.get::<Service>(Some(&stack.namespace), name);
        service.and_then(|service| service.spec.as_ref()).is_some_and(|spec| {
            matches!(spec.type_.as_deref(), Some("NodePort" | "LoadBalancer"))
                || spec.external_ips.as_ref().is_some_and(|addresses| !addresses.is_empty())
        })
    };
    if let Some(name) = services.iter().find(is_public) {
        return Err(format!("the Service {name} {PUBLISHES}"));
    }

    let has_site = |name: &String| {
        !users_of(cache, &Key::new(SERVICES, Some(&stack.namespace), name)).is_empty()
    };
    match services.iter().any(has_site) {
        true => Ok(()),
        false => Err("it has no domain, so no request could wake it".to_owned()),
    }
}

struct RunningService<'s> {
    stack: &'s StackName,
    cache: &'s Cache,
    found: FoundService,
    spec: AppService,
    desired: Option<&'s DesiredService>,
    pods: Vec<Arc<Pod>>,
}

impl RunningService<'_> {
    fn active_pods(&self) -> impl Iterator<Item = &Arc<Pod>> {
        self.pods.iter().filter(|pod| pod.is_active())
    }

    fn other_use(&self) -> Option<&'static str> {
        let pod = spec::pod_template(&self.found.workload)?.spec.as_ref()?;
        let mut ports = pod.containers.iter().flat_map(|container| &container.ports).flatten();
        let has_port = pod.host_network == Some(true)
            || ports.any(|port| port.host_port.is_some())
            || self.found.service().is_some_and(|service| !published_ports(service).is_empty());

        if has_port {
            Some(PUBLISHES)
        } else if self.spec.is_scheduled() {
            Some("runs on a schedule")
        } else {
            self.spec.mode.global.is_some().then_some("runs on each node")
        }
    }

    fn unfinished_work(&self) -> Option<&'static str> {
        let policy = self.spec.restart_policy.as_ref();
        let is_meant_to_end = self.desired.is_some_and(|desired| match desired.lifetime {
            Lifetime::Lasting => false,
            Lifetime::MayEnd => policy.is_some_and(|policy| policy.condition == "none"),
            Lifetime::Ends => true,
        });
        let runs_once = is_meant_to_end
            || self.found.workload.get::<Deployment>().is_none()
            || self.pods.iter().any(|pod| pod.has_ended_for_good());
        if runs_once {
            return self.active_pods().next().map(|_| "is a job that hasn't finished yet");
        }

        // Sleep would hide the problem.
        let ready = self.active_pods().filter(|pod| pod.is_ready()).count() as u64;
        (Some(ready) < self.spec.mode.tasks_at_once()).then_some("has a replica that is not ready")
    }

    fn data_at_risk(&self) -> Option<String> {
        let kept = Mounted::all(&self.spec);
        // Nodes learn from a Service's slices that its volumes are still in use.
        if !kept.is_empty() && self.found.endpoint.is_none() && self.active_pods().next().is_some()
        {
            return Some(
                "has no network, so nodes would treat its volumes as unused while the stack sleeps"
                    .to_owned(),
            );
        }

        let mut wanted = self.desired.into_iter().flat_map(|desired| Mounted::all(&desired.spec));
        let place = |volume: &Mounted| (volume.container, volume.path());
        if let Some(lost) = wanted.find(|new| kept.iter().all(|old| place(old) != place(new))) {
            let why = format!("would lose its data at {}", lost.path());
            return Some(needs_deployment(self.stack, &why));
        }

        let mut claims = self.active_pods().flat_map(|pod| claim_names(pod));
        let claim =
            claims.find(|claim| is_saved_only_in_use(self.cache, &self.stack.namespace, claim))?;
        Some(format!(
            "has the volume {claim}, which can be backed up only while a replica is running"
        ))
    }

    /// `own` has the names of the stack's workloads.
    fn neighbour(&self, own: &BTreeSet<&String>) -> Option<String> {
        let is_foreign = |pod: &Arc<Pod>| {
            let workload =
                pod.metadata.labels.as_ref().and_then(|all| all.get(LABEL_DOCKER_SERVICE));
            pod.is_active()
                && !is_one_off(pod)
                && workload.is_none_or(|workload| !own.contains(workload))
        };
        let is_shared =
            |uid: String| self.cache.related::<Pod>(&Relation::MemberOf(uid)).any(is_foreign);

        let networks = self.spec.networks.iter();
        let why = "shares a network with containers outside the stack, which can't wake the stack \
            by connecting to it";
        networks
            .filter_map(|network| id::to_uid(&network.target))
            .any(is_shared)
            .then(|| why.into())
    }
}
