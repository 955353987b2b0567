//! HorizontalPodAutoscalers, in `autoscaling/v2`.

use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use serde_json::{Value, json};

use crate::defaults::{JsonObject, set, set_default, with};
use crate::patch::{CONDITIONS, MergeField, MergeType, OBJECT_META};
use crate::printer::value::{UNKNOWN, integer, list, or_none, scalar, text};
use crate::printer::{AGE, NAME, Printer, age, name, number, string};
use crate::resource::{Resource, RoleAccess, Typed, resource, status, typed};
use crate::validate::{ErrorList, autoscaler};

/// The resource `horizontalpodautoscalers`.
pub const AUTOSCALERS: &Resource = &RESOURCE;

static RESOURCE: Resource = Resource {
    short_names: &["hpa"],
    categories: &["all"],
    subresources: &[status("autoscaling", "v2", "HorizontalPodAutoscaler")],
    merge: &MergeType {
        name: "HorizontalPodAutoscaler",
        fields: &[
            MergeField::of("metadata", &OBJECT_META),
            MergeField::of(
                "status",
                &MergeType { name: "HorizontalPodAutoscalerStatus", fields: CONDITIONS },
            ),
        ],
    },
    quantities: &[
        &["spec", "behavior", "*", "tolerance"],
        &["spec", "metrics", "*", "*", "target", "averageValue"],
        &["spec", "metrics", "*", "*", "target", "value"],
    ],
    role_access: RoleAccess::ViewAndEdit,
    printer: PRINTER,
    strategy: typed::<HorizontalPodAutoscaler>(),
    ..resource!(
        "autoscaling",
        "v2",
        "HorizontalPodAutoscaler",
        "horizontalpodautoscaler",
        "horizontalpodautoscalers"
    )
};

/// The target of an autoscaler without metrics, in percent of the requested CPU.
pub(super) const DEFAULT_UTILIZATION: i64 = 80;
/// The most metrics that a row shows.
const METRICS_SHOWN: usize = 2;

pub(super) const PRINTER: Printer = Printer {
    columns: &[
        NAME,
        string("Reference", "The workload that is scaled."),
        string("Targets", "The present value and the target of each metric."),
        string("MinPods", "The least number of replicas."),
        number("MaxPods", "The greatest number of replicas."),
        number("Replicas", "How many replicas the workload has."),
        AGE,
    ],
    cells: |autoscaler, now| {
        let kind = text(autoscaler, "/spec/scaleTargetRef/kind");
        vec![
            name(autoscaler),
            format!("{kind}/{}", text(autoscaler, "/spec/scaleTargetRef/name")).into(),
            targets(autoscaler).into(),
            integer(autoscaler, "/spec/minReplicas").to_string().into(),
            integer(autoscaler, "/spec/maxReplicas").into(),
            integer(autoscaler, "/status/currentReplicas").into(),
            age(autoscaler, now),
        ]
    },
    row_conditions: |_| None,
};

/// As in `cpu: 12%/80%, memory: <unknown>/1Gi + 1 more...`.
fn targets(autoscaler: &Value) -> String {
    let metrics = list(autoscaler, "/spec/metrics");
    let shown = metrics.iter().take(METRICS_SHOWN).enumerate();
    let statuses = &autoscaler["status"]["currentMetrics"];
    let shown: Vec<String> = shown.map(|(at, metric)| target(metric, &statuses[at])).collect();
    match metrics.len() - shown.len() {
        0 => or_none(shown.join(", ")),
        more => format!("{} + {more} more...", shown.join(", ")),
    }
}

fn target(metric: &Value, status: &Value) -> String {
    let Some(field) = autoscaler::source_field(text(metric, "/type")) else {
        return "<unknown type>".to_owned();
    };
    let (source, current) = (&metric[field], &status[field]["current"]);
    let is_set = |name: &&str| !source["target"][*name].is_null();
    let name = ["averageValue", "averageUtilization"].into_iter().find(is_set).unwrap_or("value");
    let unit = if name == "averageUtilization" { "%" } else { "" };
    let amount = |amounts: &Value| match &amounts[name] {
        Value::Null => UNKNOWN.to_owned(),
        amount => format!("{}{unit}", scalar(amount)),
    };
    let amounts = format!("{}/{}", amount(current), amount(&source["target"]));
    match field {
        "resource" | "containerResource" => format!("{}: {amounts}", text(source, "/name")),
        "object" | "external" if name == "averageValue" => format!("{amounts} (avg)"),
        _ => amounts,
    }
}

/// The metric for a share of the requested CPU.
pub(super) fn cpu_utilization(percent: Value) -> Value {
    let target = json!({"type": "Utilization", "averageUtilization": percent});
    json!({"type": "Resource", "resource": {"name": "cpu", "target": target}})
}

fn set_rule_defaults(behavior: &mut JsonObject, direction: &str, policies: &[(&str, i64)]) {
    set_default(behavior, direction, json!({}));
    with(behavior.get_mut(direction), |rules| {
        let policy =
            |(kind, n): &(&str, i64)| json!({"type": kind, "value": n, "periodSeconds": 15});
        set_default(rules, "policies", policies.iter().map(policy).collect());
        set_default(rules, "selectPolicy", json!("Max"));
    });
}

impl Typed for HorizontalPodAutoscaler {
    const RESOURCE: &'static Resource = AUTOSCALERS;

    fn set_defaults(object: &mut Value) {
        with(object.get_mut("spec"), |spec| {
            set_default(spec, "minReplicas", json!(1));
            if spec.get("metrics").is_some_and(|metrics| *metrics == json!([])) {
                spec.remove("metrics");
            }
            set_default(spec, "metrics", json!([cpu_utilization(json!(DEFAULT_UTILIZATION))]));
            with(spec.get_mut("behavior"), |behavior| {
                set_rule_defaults(behavior, "scaleUp", &[("Pods", 4), ("Percent", 100)]);
                set_rule_defaults(behavior, "scaleDown", &[("Percent", 100)]);
                with(behavior.get_mut("scaleUp"), |rules| {
                    set_default(rules, "stabilizationWindowSeconds", json!(0));
                });
            });
        });
    }

    fn prepare_for_create(object: &mut Value) {
        set(object, "status", json!({"desiredReplicas": 0}));
    }

    fn validate(&self, errors: &mut ErrorList) {
        autoscaler::check(&self.spec, errors);
    }
}
