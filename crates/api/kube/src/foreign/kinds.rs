//! Kinds that repositories for k3s use without installing their definitions. Pontoon stores their
//! objects and warns about them. If it didn't know the kinds, clients would fail with "no matches
//! for kind" before sending a request, and Argo CD wouldn't sync the rest of an application.

use pontoon_apiserver::Objects;
use pontoon_model::object::Object;
use pontoon_model::resource::{CUSTOM_RESOURCE_DEFINITIONS, Resource};
use serde::Deserialize;
use serde_json::{Value, json};

/// A namespaced kind that is served while no CustomResourceDefinition has its name.
pub(super) struct ProvidedKind {
    group: &'static str,
    version: &'static str,
    kind: &'static str,
    plural: &'static str,
}

pub(super) const HELM_CHART: ProvidedKind = ProvidedKind {
    group: "helm.cattle.io",
    version: "v1",
    kind: "HelmChart",
    plural: "helmcharts",
};
pub(super) const HELM_CHART_CONFIG: ProvidedKind =
    ProvidedKind { kind: "HelmChartConfig", plural: "helmchartconfigs", ..HELM_CHART };
pub(super) const ADDON: ProvidedKind =
    ProvidedKind { group: "k3s.cattle.io", version: "v1", kind: "Addon", plural: "addons" };
pub(super) const IP_ADDRESS_POOL: ProvidedKind = ProvidedKind {
    group: "metallb.io",
    version: "v1beta1",
    kind: "IPAddressPool",
    plural: "ipaddresspools",
};
pub(super) const L2_ADVERTISEMENT: ProvidedKind =
    ProvidedKind { kind: "L2Advertisement", plural: "l2advertisements", ..IP_ADDRESS_POOL };

/// The longest value from a HelmChart that a warning repeats.
const ARGUMENT_BYTES_MAX: usize = 160;

/// The definitions of these kinds, for [`Kinds::provide`](pontoon_apiserver::Kinds::provide).
pub fn k3s_definitions() -> impl Iterator<Item = Value> {
    let all = [HELM_CHART, HELM_CHART_CONFIG, ADDON, IP_ADDRESS_POOL, L2_ADVERTISEMENT];
    all.into_iter().map(|kind| kind.definition())
}

impl ProvidedKind {
    pub(super) fn is(&self, resource: &Resource) -> bool {
        (resource.group, resource.plural) == (self.group, self.plural)
    }

    /// Whether the real definition exists, which comes with the kind's controller.
    pub(super) async fn is_installed(&self, objects: &Objects) -> bool {
        objects.get_local(CUSTOM_RESOURCE_DEFINITIONS, None, &self.name()).await.is_ok()
    }

    fn name(&self) -> String {
        format!("{}.{}", self.plural, self.group)
    }

    /// Keeps all fields, because the real controller may read them later.
    fn definition(&self) -> Value {
        let names = json!({
            "kind": self.kind, "listKind": format!("{}List", self.kind),
            "plural": self.plural, "singular": self.kind.to_lowercase(),
        });
        let spec = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
        let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}});
        let version =
            json!({"name": self.version, "served": true, "storage": true, "schema": schema});
        json!({
            "metadata": {"name": self.name()},
            "spec": {"group": self.group, "scope": "Namespaced", "names": names, "versions": [version]},
            "status": {
                "acceptedNames": names, "storedVersions": [self.version],
                "conditions": [{"type": "Established", "status": "True"}],
            },
        })
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct HelmChartSpec {
    chart: String,
    repo: String,
    version: String,
    target_namespace: String,
}

/// The command that installs the chart of a HelmChart.
pub(super) fn helm_command(object: &Object) -> String {
    let value = object.value().unwrap_or_default();
    let spec = HelmChartSpec::deserialize(&value["spec"]).unwrap_or_default();
    command(&object.meta.name, object.meta.namespace.as_deref().unwrap_or_default(), &spec)
}

fn command(release: &str, namespace: &str, spec: &HelmChartSpec) -> String {
    // Users paste the command into a shell, and events are readable by more users than a URL's
    // password should be.
    let argument = |text: &str, placeholder: &str| {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./:+".contains(c);
        let is_short = (1..=ARGUMENT_BYTES_MAX).contains(&text.len());
        let is_usable = is_short && text.chars().all(is_plain) && !text.starts_with('-');
        if is_usable { text.to_owned() } else { placeholder.to_owned() }
    };
    let mut command =
        format!("helm upgrade --install {release} {}", argument(&spec.chart, "CHART"));
    for (flag, value) in [("repo", &spec.repo), ("version", &spec.version)] {
        if !value.is_empty() {
            command += &format!(" --{flag} {}", argument(value, &flag.to_uppercase()));
        }
    }
    let namespace = argument(&spec.target_namespace, namespace);
    format!("{command} --namespace {namespace} --create-namespace --values values.yaml")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_helm_command_repeats_only_plain_values() {
        let spec = json!({"chart": "web", "repo": "https://user:secret@charts.example",
            "version": "1.2.3", "set": {"a": 1}});
        assert_eq!(
            command("blog", "apps", &serde_json::from_value(spec).unwrap()),
            "helm upgrade --install blog web --repo REPO --version 1.2.3 --namespace apps \
             --create-namespace --values values.yaml"
        );
    }
}
