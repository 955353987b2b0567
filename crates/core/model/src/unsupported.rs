//! Kubernetes' fields that this cluster does not support. They are rejected, or accepted with a
//! warning where the object works without them; none is silently ignored. `docs/reference/kubernetes.md`
//! lists them for users.
//!
//! The tables for pod specifications are in this file, the others in the files of their kinds.

use serde_json::Value;

use crate::resource::Resource;
use crate::validate::{ErrorList, FieldPath, SPEC};

/// Which values of a field are not supported.
#[derive(Clone, Copy, Debug)]
pub enum When {
    /// Any value but null, an empty string and an empty list.
    Set,
    /// Any string but these and the empty one.
    Not(&'static [&'static str]),
    /// This string.
    Is(&'static str),
    /// Any number but 0.
    NotZero,
    /// `true`.
    True,
    /// `false`.
    False,
}

/// A field below `spec` with its unsupported values; `*` means all items of a list. Rules for
/// containers apply to init containers and ephemeral ones, too.
#[derive(Clone, Copy, Debug)]
pub struct UnsupportedField {
    pub path: &'static [&'static str],
    pub when: When,
}

pub(crate) const fn reject(path: &'static [&'static str], when: When) -> UnsupportedField {
    UnsupportedField { path, when }
}

/// A field that is accepted with a warning if it has one of these unsupported values, which then
/// has no effect.
#[derive(Clone, Copy, Debug)]
pub struct IgnoredField {
    pub field: UnsupportedField,
    pub warning: &'static str,
}

pub(crate) const fn warn(
    path: &'static [&'static str],
    when: When,
    warning: &'static str,
) -> IgnoredField {
    IgnoredField { field: UnsupportedField { path, when }, warning }
}

/// Fields of pod specifications that are rejected. To support a field, remove its line.
pub const FIELDS: &[UnsupportedField] = &[
    reject(&["resourceClaims"], When::Set),
    reject(&["resources"], When::Set),
    reject(&["schedulingGates"], When::Set),
    reject(&["schedulingGroup"], When::Set),
    reject(&["evictionResponders"], When::Set),
    reject(&["hostUsers"], When::False),
    reject(&["hostnameOverride"], When::Set),
    reject(&["setHostnameAsFQDN"], When::True),
    reject(&["os", "name"], When::Not(&["linux"])),
    reject(&["securityContext", "windowsOptions"], When::Set),
    reject(
        &["securityContext", "appArmorProfile", "type"],
        When::Not(&["RuntimeDefault", "Unconfined"]),
    ),
    reject(&["securityContext", "seccompProfile", "type"], When::Is("Localhost")),
    reject(&["securityContext", "supplementalGroupsPolicy"], When::Not(&["Merge"])),
    reject(&["containers", "*", "restartPolicyRules"], When::Set),
    reject(&["containers", "*", "resources", "claims"], When::Set),
    reject(&["containers", "*", "livenessProbe", "httpGet", "protocol"], When::Not(&["HTTP1"])),
    reject(&["containers", "*", "readinessProbe", "httpGet", "protocol"], When::Not(&["HTTP1"])),
    reject(&["containers", "*", "startupProbe", "httpGet", "protocol"], When::Not(&["HTTP1"])),
    reject(&["containers", "*", "livenessProbe", "grpc", "mode"], When::Not(&["Plaintext"])),
    reject(&["containers", "*", "readinessProbe", "grpc", "mode"], When::Not(&["Plaintext"])),
    reject(&["containers", "*", "startupProbe", "grpc", "mode"], When::Not(&["Plaintext"])),
    reject(&["containers", "*", "securityContext", "windowsOptions"], When::Set),
    reject(&["containers", "*", "securityContext", "procMount"], When::Not(&["Default"])),
    reject(
        &["containers", "*", "securityContext", "seccompProfile", "type"],
        When::Is("Localhost"),
    ),
    reject(
        &["containers", "*", "securityContext", "appArmorProfile", "type"],
        When::Not(&["RuntimeDefault", "Unconfined"]),
    ),
    reject(&["containers", "*", "env", "*", "valueFrom", "fileKeyRef"], When::Set),
    reject(
        &["containers", "*", "volumeMounts", "*", "recursiveReadOnly"],
        When::Not(&["Disabled"]),
    ),
    reject(&["containers", "*", "volumeMounts", "*", "bindMountOptions"], When::Set),
    reject(&["volumes", "*", "emptyDir", "mode"], When::Set),
    reject(&["volumes", "*", "configMap", "defaultUser"], When::Set),
    reject(&["volumes", "*", "configMap", "items", "*", "user"], When::Set),
    reject(&["volumes", "*", "secret", "defaultUser"], When::Set),
    reject(&["volumes", "*", "secret", "items", "*", "user"], When::Set),
    reject(&["volumes", "*", "downwardAPI", "defaultUser"], When::Set),
    reject(&["volumes", "*", "downwardAPI", "items", "*", "user"], When::Set),
    reject(&["volumes", "*", "projected", "defaultUser"], When::Set),
    reject(
        &["volumes", "*", "projected", "sources", "*", "configMap", "items", "*", "user"],
        When::Set,
    ),
    reject(
        &["volumes", "*", "projected", "sources", "*", "secret", "items", "*", "user"],
        When::Set,
    ),
    reject(
        &["volumes", "*", "projected", "sources", "*", "downwardAPI", "items", "*", "user"],
        When::Set,
    ),
    reject(&["volumes", "*", "emptyDir", "medium"], When::Not(&["", "Memory"])),
    reject(&["volumes", "*", "projected", "sources", "*", "clusterTrustBundle"], When::Set),
    reject(&["volumes", "*", "projected", "sources", "*", "podCertificate"], When::Set),
    reject(
        &["volumes", "*", "projected", "sources", "*", "serviceAccountToken", "user"],
        When::Set,
    ),
    reject(&["volumes", "*", "awsElasticBlockStore"], When::Set),
    reject(&["volumes", "*", "azureDisk"], When::Set),
    reject(&["volumes", "*", "azureFile"], When::Set),
    reject(&["volumes", "*", "cephfs"], When::Set),
    reject(&["volumes", "*", "cinder"], When::Set),
    reject(
        &["volumes", "*", "ephemeral", "volumeClaimTemplate", "spec", "dataSourceRef", "namespace"],
        When::Set,
    ),
    reject(&["volumes", "*", "fc"], When::Set),
    reject(&["volumes", "*", "flexVolume"], When::Set),
    reject(&["volumes", "*", "flocker"], When::Set),
    reject(&["volumes", "*", "gcePersistentDisk"], When::Set),
    reject(&["volumes", "*", "gitRepo"], When::Set),
    reject(&["volumes", "*", "glusterfs"], When::Set),
    reject(&["volumes", "*", "iscsi"], When::Set),
    reject(&["volumes", "*", "photonPersistentDisk"], When::Set),
    reject(&["volumes", "*", "portworxVolume"], When::Set),
    reject(&["volumes", "*", "quobyte"], When::Set),
    reject(&["volumes", "*", "rbd"], When::Set),
    reject(&["volumes", "*", "scaleIO"], When::Set),
    reject(&["volumes", "*", "storageos"], When::Set),
    reject(&["volumes", "*", "vsphereVolume"], When::Set),
];

const NO_APP_ARMOR: &str = "the profile is applied only on nodes with AppArmor";
pub(crate) const NO_SELINUX: &str = "this cluster gives containers no SELinux label";

/// Fields of pod specifications that are accepted with a warning.
pub const WARNINGS: &[IgnoredField] = &[
    warn(&["securityContext", "appArmorProfile", "type"], When::Is("RuntimeDefault"), NO_APP_ARMOR),
    warn(
        &["containers", "*", "securityContext", "appArmorProfile", "type"],
        When::Is("RuntimeDefault"),
        NO_APP_ARMOR,
    ),
    warn(&["securityContext", "seLinuxOptions"], When::Set, NO_SELINUX),
    warn(&["securityContext", "seLinuxChangePolicy"], When::Set, NO_SELINUX),
    warn(&["containers", "*", "securityContext", "seLinuxOptions"], When::Set, NO_SELINUX),
];

/// Adds an error for each field with an unsupported value.
pub fn check(resource: &Resource, object: &Value, errors: &mut ErrorList) {
    each_spec(resource, object, |at, spec, fields, _| {
        visit_unsupported(at, spec, fields, 0, |field| field, &mut |field, at, value| {
            errors.forbidden(at, &rejection(value, field.when));
        });
    });
}

/// The warnings for fields without effect.
#[must_use]
pub fn warnings(resource: &Resource, object: &Value) -> Vec<String> {
    let mut warnings = Vec::new();
    each_spec(resource, object, |at, spec, _, ignored_fields| {
        visit_unsupported(at, spec, ignored_fields, 0, |rule| &rule.field, &mut |rule, at, _| {
            warnings.push(format!("{at}: {}", rule.warning));
        });
    });
    warnings
}

/// Whether objects of the resource can have warnings.
#[must_use]
pub fn may_warn(resource: &Resource) -> bool {
    !resource.ignored_fields.is_empty() || resource.pod_spec.is_some()
}

/// Calls `visit` with the object's `spec` and then with its pod specification, which for a Pod is
/// the same: the path, the value, and the tables that apply to it.
fn each_spec(
    resource: &Resource,
    object: &Value,
    mut visit: impl FnMut(&FieldPath<'_>, &Value, &[UnsupportedField], &[IgnoredField]),
) {
    if let Some(spec) = object.get("spec") {
        visit(&SPEC, spec, resource.unsupported_fields, resource.ignored_fields);
    }
    if let Some(path) = resource.pod_spec
        && let Some(spec) = path.split('.').try_fold(object, |value, field| value.get(field))
    {
        visit(&FieldPath::root(path), spec, FIELDS, WARNINGS);
    }
}

/// The lists of containers, to which the same rules apply.
const CONTAINER_LISTS: [&str; 3] = ["containers", "initContainers", "ephemeralContainers"];

/// Is called with a rule, and with the path and the value of its field.
type RuleVisitor<'f, R> = dyn FnMut(&R, &FieldPath<'_>, &Value) + 'f;

/// Calls `visit` for each unsupported value below `value`, to which the first `depth` elements of
/// the rules' paths have led.
fn visit_unsupported<R>(
    at: &FieldPath<'_>,
    value: &Value,
    rules: &[R],
    depth: usize,
    field: fn(&R) -> &UnsupportedField,
    visit: &mut RuleVisitor<'_, R>,
) {
    let element = |rule: &R| field(rule).path.get(depth).copied();
    // Many rules are for parts of the same field, which most objects do not have.
    for rules in rules.chunk_by(|a, b| element(a) == element(b)) {
        let mut visit_below = |at: &FieldPath<'_>, value: &Value| {
            visit_unsupported(at, value, rules, depth + 1, field, visit);
        };
        match rules.first().and_then(element) {
            None => {
                for rule in rules.iter().filter(|rule| is_unsupported(value, field(rule).when)) {
                    visit(rule, at, value);
                }
            }
            Some("*") => {
                for (i, item) in value.as_array().into_iter().flatten().enumerate() {
                    visit_below(&at.index(i), item);
                }
            }
            Some(name) => {
                let is_containers = depth == 0 && name == "containers";
                let names = if is_containers { &CONTAINER_LISTS[..] } else { &[name] };
                for name in names {
                    if let Some(value) = value.get(*name) {
                        visit_below(&at.child(name), value);
                    }
                }
            }
        }
    }
}

fn is_unsupported(value: &Value, when: When) -> bool {
    let text = value.as_str();
    match when {
        When::Set => match value {
            Value::Null => false,
            Value::String(text) => !text.is_empty(),
            Value::Array(items) => !items.is_empty(),
            _ => true,
        },
        When::Not(supported) => text.is_some_and(|t| !t.is_empty() && !supported.contains(&t)),
        When::Is(word) => text == Some(word),
        When::NotZero => value.as_i64().is_some_and(|n| n != 0),
        When::True => value == &Value::Bool(true),
        When::False => value == &Value::Bool(false),
    }
}

/// The error message for an unsupported value.
fn rejection(value: &Value, when: When) -> String {
    match when {
        When::Set => "this cluster does not support the field yet".to_owned(),
        _ => format!("this cluster does not support the value {value} yet"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::resource::{self, ALL};

    const PAGE: &str = include_str!("../../../../docs/reference/kubernetes.md");

    /// The kinds in the page's first list, whose items are like `- **Workloads:** Pod, Job`.
    fn listed_kinds() -> Vec<&'static str> {
        let list = PAGE.split("\n\n").find(|paragraph| paragraph.starts_with("- ")).unwrap();
        let items = list.split("- **").skip(1).map(|item| item.split_once(":**").unwrap().1);
        items.flat_map(|kinds| kinds.split(',')).map(str::trim).collect()
    }

    #[test]
    fn the_documentation_lists_every_kind_and_subresource() {
        let mut listed = listed_kinds();
        listed.sort_unstable();
        let mut kinds: Vec<&str> = ALL.iter().map(|r| r.kind).collect();
        kinds.sort_unstable();
        // Events are in two groups, and autoscalers in two versions.
        kinds.dedup();
        assert_eq!(listed, kinds);
        for subresource in ALL.iter().flat_map(|r| r.subresources) {
            let name = format!("`{}`", subresource.name);
            assert!(PAGE.contains(&name), "docs/reference/kubernetes.md does not name {name}");
        }
    }

    #[test]
    fn the_documentation_lists_every_unsupported_field() {
        let unsupported = ALL.iter().flat_map(|r| r.unsupported_fields).chain(FIELDS);
        let ignored_fields =
            ALL.iter().flat_map(|r| r.ignored_fields).chain(WARNINGS).map(|w| &w.field);
        for field in unsupported.chain(ignored_fields) {
            // The page lists `seccompProfile` for `["securityContext", "seccompProfile", "type"]`.
            let listed = field.path.iter().rfind(|name| !["*", "type", "name"].contains(name));
            let name = format!("`{}`", listed.expect("a field has a name"));
            assert!(PAGE.contains(&name), "docs/reference/kubernetes.md does not name {name}");
        }
    }

    #[test]
    fn ignored_fields_cause_warnings() {
        let spec = json!({
            "securityContext": {
                "appArmorProfile": {"type": "RuntimeDefault"},
                "seLinuxOptions": {"level": "s0"},
            },
            "initContainers": [{"securityContext": {"appArmorProfile": {"type": "RuntimeDefault"}}}],
        });
        let deployment = json!({"spec": {"template": {"spec": spec}}});
        let messages = warnings(resource::DEPLOYMENTS, &deployment);
        let fields: Vec<&str> =
            messages.iter().filter_map(|w| Some(w.split_once(": ")?.0)).collect();
        assert_eq!(
            fields,
            [
                "spec.template.spec.securityContext.appArmorProfile.type",
                "spec.template.spec.initContainers[0].securityContext.appArmorProfile.type",
                "spec.template.spec.securityContext.seLinuxOptions",
            ]
        );
        let service =
            json!({"spec": {"trafficDistribution": "PreferClose", "loadBalancerIP": "1.2.3.4"}});
        assert_eq!(warnings(resource::SERVICES, &service).len(), 1);
        let plain = json!({"spec": {"automountServiceAccountToken": true, "containers": [{}]}});
        assert!(warnings(resource::PODS, &plain).is_empty());
    }
}
