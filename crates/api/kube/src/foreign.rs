//! Warnings about configuration for components that Pontoon replaces. The objects are valid, so
//! they are accepted, but they won't do what their author expects. A new object that is meant to
//! restrict access is refused instead.
//!
//! This is part of the Kubernetes API rather than of admission, so stacks don't get these warnings.

mod events;
mod host_paths;
mod kinds;
mod metallb;
mod services;
pub(crate) mod traefik;

use pontoon_apiserver::Objects;
use pontoon_model::load_balancer::foreign::SERVICE_LB_PREFIX;
use pontoon_model::names::{LABEL_DOCKER_SERVICE, LABEL_DOCKER_STACK, NAMESPACE_SYSTEM};
use pontoon_model::object::Object;
use pontoon_model::resource::{CONFIG_MAPS, DEPLOYMENTS, NODES, Resource};
use pontoon_model::status::Status;

pub use kinds::k3s_definitions;
use kinds::{ADDON, HELM_CHART, HELM_CHART_CONFIG, L2_ADVERTISEMENT, ProvidedKind};
use metallb::PoolProblem;

/// What a warning is about. Some triggers provide the text for `{}` in the warning.
enum Trigger {
    /// The ConfigMap with this name in `kube-system`.
    ConfigMap(&'static str),
    /// A pod or a pod template with a `hostPath` volume at or below one of these paths.
    HostPath(&'static [&'static str]),
    /// Longhorn's driver deployer, unless it is given the kubelet directory.
    LonghornDeployer,
    /// An object of this kind, while its controller's CustomResourceDefinition isn't installed.
    /// For a HelmChart, provides the equivalent command.
    WithoutController(&'static ProvidedKind),
    /// An object of one of these kinds of Cilium.
    Cilium(&'static [&'static str]),
    /// An IPAddressPool with this problem. Provides the value for the setting that fixes it.
    AddressPool(PoolProblem),
    /// An IPAddressPool that is reserved for certain Services. Provides the field.
    ReservedPool,
    /// A Node with a label of ServiceLB. Provides the label.
    ServiceLbNode,
    /// A pending load balancer with the class of MetalLB, kube-vip or Cilium. Provides the class.
    LoadBalancerClass,
}

/// Each warning says what happens, and what to do. The Kubernetes reference has the same list.
const TABLE: &[(Trigger, &str)] = &[
    (
        Trigger::ConfigMap("coredns-custom"),
        "the ConfigMap coredns-custom has no effect, because Pontoon's DNS server isn't CoreDNS. \
         Replace its hosts, rewrite and template rules with `pontoon settings set \
         dns-records='nas.lan=192.0.2.5,db.lan=db.default.svc,*.example.com=@proxy'` (@proxy is \
         the built-in Traefik replacement), and its forward rules with `pontoon settings set \
         dns-forward=corp.example=192.0.2.53`. In Git, annotate the namespace kube-system with \
         settings.pontoon.io/dns-records and settings.pontoon.io/dns-forward",
    ),
    (
        Trigger::ConfigMap("coredns"),
        "the ConfigMap coredns doesn't change how pods resolve names, because they use Pontoon's \
         DNS server even if CoreDNS is installed. Add names with `pontoon settings set \
         dns-records=nas.lan=192.0.2.5`, and forward zones with `pontoon settings set \
         dns-forward=corp.example=192.0.2.53`",
    ),
    (
        Trigger::HostPath(&[
            "/etc/cni",
            "/opt/cni",
            "/var/lib/cni",
            "/var/lib/rancher/k3s/agent/etc/cni",
            "/var/lib/rancher/k3s/data/cni",
        ]),
        "a hostPath volume mounts a CNI directory, but Pontoon never calls CNI plugins. If this \
         workload installs one, remove it and use the built-in pod network, which also enforces \
         NetworkPolicies",
    ),
    (
        Trigger::HostPath(&[
            "/run/containerd",
            "/run/k3s/containerd",
            "/run/crio",
            "/run/cri-dockerd.sock",
            "/run/dockershim.sock",
        ]),
        "a hostPath volume mounts a container runtime's socket or directory, but Pontoon doesn't \
         use containerd or CRI-O and has no CRI socket. Turn off the feature that needs this \
         mount, or remove the workload",
    ),
    (
        Trigger::HostPath(&["/run/docker.sock"]),
        "a hostPath volume mounts Docker's socket, which only leads to Pontoon on nodes installed \
         with --docker-symlink. To use Pontoon's Docker API on any node, mount \
         /run/pontoon/docker.sock instead",
    ),
    (
        Trigger::LonghornDeployer,
        "Longhorn won't install its CSI driver, because it looks for a kubelet process and \
         Pontoon has none. Set the Helm value csi.kubeletRootDir=/var/lib/kubelet, or set this \
         Deployment's environment variable KUBELET_ROOT_DIR to that path",
    ),
    (
        Trigger::WithoutController(&HELM_CHART),
        "this HelmChart installs nothing, because Pontoon doesn't include k3s's Helm controller. \
         Merge spec.valuesContent and spec.set into values.yaml and run `{}`, or deploy the chart \
         with Argo CD or Flux",
    ),
    (
        Trigger::WithoutController(&HELM_CHART_CONFIG),
        "this HelmChartConfig configures no chart, because Pontoon doesn't install k3s's packaged \
         charts. The built-in proxy replaces Traefik, and only reads the middlewares, redirects \
         and TLS options of its entry points. Get certificates with `pontoon acme enable`, and see \
         the ingress-* settings in `pontoon settings ls`",
    ),
    (
        Trigger::WithoutController(&ADDON),
        "this Addon has no effect, because Pontoon has no manifests directory. Apply the file in \
         spec.source with `kubectl apply -f`, and remove the Addon",
    ),
    (
        Trigger::WithoutController(&L2_ADVERTISEMENT),
        "this L2Advertisement has no effect, because MetalLB isn't installed. Pontoon announces \
         the addresses in the setting load-balancer-pool by itself, so you can remove it. To keep \
         a node from announcing them, label it with \
         node.kubernetes.io/exclude-from-external-load-balancers",
    ),
    (
        Trigger::AddressPool(PoolProblem::Unused),
        "this IPAddressPool has no effect, because Pontoon assigns load balancer addresses instead \
         of MetalLB. To use its IPv4 addresses, run `pontoon settings set load-balancer-pool={}`",
    ),
    (
        Trigger::AddressPool(PoolProblem::NotForwarded),
        "nodes don't forward traffic for this IPAddressPool's addresses yet, so Services that get \
         one from MetalLB won't respond. Run `pontoon settings set external-ip-ranges={}`",
    ),
    (
        Trigger::AddressPool(PoolProblem::Overlaps),
        "this IPAddressPool overlaps the setting load-balancer-pool ({}), so Services that get \
         such an address from MetalLB won't respond. Remove the overlap from that setting, or \
         uninstall MetalLB and its CRDs",
    ),
    (
        Trigger::ReservedPool,
        "spec.{} has no effect, because Pontoon can give any free address in load-balancer-pool \
         to any Service. Create the Services that request these addresses before the others, or \
         install MetalLB",
    ),
    (
        Trigger::Cilium(&["CiliumLoadBalancerIPPool", "CiliumL2AnnouncementPolicy"]),
        "Cilium can't serve load balancers on Pontoon. Remove this object, and list the addresses \
         with `pontoon settings set load-balancer-pool=FIRST-LAST`; Pontoon announces them itself",
    ),
    (
        Trigger::ServiceLbNode,
        "the label {} has no effect, because load balancers open their ports on every node. To \
         limit that, label the other nodes with \
         node.kubernetes.io/exclude-from-external-load-balancers",
    ),
    (
        Trigger::LoadBalancerClass,
        "this Service stays pending unless a controller for the loadBalancerClass {} is running. \
         To use the built-in load balancer, remove the class and create the Service again",
    ),
];

/// The network policies of CNI plugins, by group and kind.
const FOREIGN_POLICIES: [(&str, &str); 6] = [
    ("cilium.io", "CiliumNetworkPolicy"),
    ("cilium.io", "CiliumClusterwideNetworkPolicy"),
    ("crd.projectcalico.org", "NetworkPolicy"),
    ("crd.projectcalico.org", "GlobalNetworkPolicy"),
    ("crd.antrea.io", "NetworkPolicy"),
    ("crd.antrea.io", "ClusterNetworkPolicy"),
];

/// Refuses to create a network policy that nothing would enforce. Existing ones can still be
/// changed, so that a sync of the same manifests keeps working.
pub(crate) fn check_new(resource: &Resource) -> Result<(), Status> {
    if !FOREIGN_POLICIES.contains(&(resource.group, resource.kind)) {
        return Ok(());
    }
    Err(Status::bad_request(format!(
        "a {} of {} would not be enforced, because CNI plugins can't manage Pontoon's pod network. \
         Rewrite it as a NetworkPolicy of networking.k8s.io",
        resource.kind, resource.group
    )))
}

/// The warnings for an object that a client has written. Unless that was a dry run, they are also
/// recorded as events, because GitOps tools don't show warnings.
pub(crate) async fn warnings(
    objects: &Objects,
    resource: &Resource,
    object: &Object,
    is_dry_run: bool,
    of_traefik: &traefik::TraefikWarnings,
) -> Vec<String> {
    let labels = &object.meta.labels;
    // In a stack, Docker's socket does lead to Pontoon.
    if labels.contains_key(LABEL_DOCKER_STACK) || labels.contains_key(LABEL_DOCKER_SERVICE) {
        return Vec::new();
    }
    let balancer = services::LoadBalancer::read(objects, resource, object).await;
    let subject = Subject {
        objects,
        resource,
        object,
        host_paths: host_paths::of(resource, object).unwrap_or_default(),
        balancer,
    };
    let mut warnings = of_traefik.of(object);
    for (trigger, warning) in TABLE {
        if let Some(detail) = subject.matches(trigger).await {
            warnings.push(warning.replace("{}", &detail));
        }
    }
    if !is_dry_run {
        events::record(objects, object, &warnings).await;
    }
    // The load balancer controller records its own events about these.
    warnings.extend(subject.balancer.iter().flat_map(services::LoadBalancer::ignored_requests));
    warnings
}

/// A written object, with what several triggers need.
struct Subject<'s> {
    objects: &'s Objects,
    resource: &'s Resource,
    object: &'s Object,
    host_paths: Vec<String>,
    balancer: Option<services::LoadBalancer>,
}

impl Subject<'_> {
    /// The text for `{}` if the trigger applies. `None` also if something can't be read: a warning
    /// is no reason to fail a write that has already happened.
    async fn matches(&self, trigger: &Trigger) -> Option<String> {
        let (resource, meta) = (self.resource, &self.object.meta);
        match trigger {
            Trigger::ConfigMap(name) => {
                let is_in_system = meta.namespace.as_deref() == Some(NAMESPACE_SYSTEM);
                (resource == CONFIG_MAPS && is_in_system && meta.name == *name).then(String::new)
            }
            Trigger::HostPath(roots) => {
                self.host_paths.iter().find(|path| host_paths::is_below(path, roots)).cloned()
            }
            Trigger::LonghornDeployer => {
                let is_deployer =
                    resource == DEPLOYMENTS && meta.name == "longhorn-driver-deployer";
                (is_deployer && !names_kubelet_directory(self.object)).then(String::new)
            }
            Trigger::WithoutController(kind) if kind.is(resource) => {
                let is_installed = kind.is_installed(self.objects).await;
                (!is_installed).then(|| kinds::helm_command(self.object))
            }
            Trigger::Cilium(kinds) => {
                (resource.group == "cilium.io" && kinds.contains(&resource.kind)).then(String::new)
            }
            Trigger::AddressPool(problem) if kinds::IP_ADDRESS_POOL.is(resource) => {
                let (found, value) = metallb::check_pool(self.objects, self.object).await?;
                (found == *problem).then_some(value)
            }
            Trigger::ReservedPool if kinds::IP_ADDRESS_POOL.is(resource) => {
                metallb::ignored_reservation(self.objects, self.object).await
            }
            Trigger::ServiceLbNode if resource == NODES => {
                meta.labels.keys().find(|label| label.starts_with(SERVICE_LB_PREFIX)).cloned()
            }
            Trigger::LoadBalancerClass => self.balancer.as_ref()?.replaced_class(),
            Trigger::WithoutController(_)
            | Trigger::AddressPool(_)
            | Trigger::ReservedPool
            | Trigger::ServiceLbNode => None,
        }
    }
}

/// Whether Longhorn's driver deployer has the environment variable or the flag for that directory.
fn names_kubelet_directory(deployer: &Object) -> bool {
    let stored = deployer.stored();
    let text = String::from_utf8_lossy(&stored);
    text.contains("KUBELET_ROOT_DIR") || text.contains("--kubelet-root-dir")
}
