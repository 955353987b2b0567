//! Metrics of the types Pods, Object and External, which an adapter serves as an aggregated API:
//! what it is asked, and what its answers say.

use std::collections::BTreeMap;

use k8s_openapi::api::autoscaling::v2::{
    ExternalMetricStatus, MetricIdentifier, MetricSpec, MetricStatus, MetricTarget,
    MetricValueStatus, ObjectMetricStatus, PodsMetricStatus,
};
use pontoon_cache::Cache;
use pontoon_model::resource::NAMESPACES;
use pontoon_model::selector::ParsedLabelSelector;
use serde_json::Value;

use super::amount::thousandths_of;
use super::target::ScaleTarget;

const CUSTOM_GROUP: &str = "custom.metrics.k8s.io";
const EXTERNAL_GROUP: &str = "external.metrics.k8s.io";

/// A request to an adapter. Nothing in it is percent-encoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MetricQuery {
    pub group: &'static str,
    /// The path after the version.
    pub segments: Vec<String>,
    pub parameters: Vec<(&'static str, String)>,
}

/// The adapters' responses, or why there are none, by the index of the metric.
pub type MetricAnswers = BTreeMap<usize, Result<Value, String>>;

/// The name and the target of a metric that an adapter serves.
pub(super) fn source(spec: &MetricSpec) -> Option<(&MetricIdentifier, &MetricTarget)> {
    (spec.pods.as_ref().map(|source| (&source.metric, &source.target)))
        .or(spec.object.as_ref().map(|source| (&source.metric, &source.target)))
        .or(spec.external.as_ref().map(|source| (&source.metric, &source.target)))
}

/// What to ask about this metric of `spec`. It never leads out of the target's namespace.
pub(super) fn query(
    spec: &MetricSpec,
    metric: &MetricIdentifier,
    target: &ScaleTarget<'_>,
    cache: &Cache,
) -> Result<MetricQuery, String> {
    let selector = metric.selector.as_ref().map(ParsedLabelSelector::of_typed).transpose();
    let selector = selector.map_err(|e| e.to_string())?.unwrap_or_default().to_string();
    let (group, subject, mut parameters) = if let Some(source) = &spec.object {
        let object = &source.described_object;
        let version = object.api_version.as_deref().filter(|version| !version.is_empty());
        let resource = cache.registry.stored_of_kind(version.unwrap_or("v1"), &object.kind);
        let subject = match resource.ok_or_else(|| format!("no kind {} is served", object.kind))? {
            resource if resource == NAMESPACES => vec!["metrics".to_owned()],
            resource => vec![resource.qualified(), object.name.clone()],
        };
        (CUSTOM_GROUP, subject, vec![("metricLabelSelector", selector)])
    } else if spec.pods.is_some() {
        let pods = ("labelSelector", target.selector().to_string());
        let subject = vec!["pods".to_owned(), "*".to_owned()];
        (CUSTOM_GROUP, subject, vec![pods, ("metricLabelSelector", selector)])
    } else {
        (EXTERNAL_GROUP, Vec::new(), vec![("labelSelector", selector)])
    };
    parameters.retain(|(_, value)| !value.is_empty());
    let namespace = ["namespaces", target.key.namespace()].map(str::to_owned);
    let segments = namespace.into_iter().chain(subject).chain([metric.name.clone()]).collect();
    Ok(MetricQuery { group, segments, parameters })
}

/// The amounts in a response, each with the name of the object that it describes, if any.
pub(super) fn amounts(response: &Value) -> Result<Vec<(&str, i128)>, String> {
    let items = response["items"].as_array().filter(|items| !items.is_empty());
    let items = items.ok_or("the adapter has returned no value")?;
    let mut amounts = Vec::new();
    for item in items {
        let value = &item["value"];
        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let amount = thousandths_of(&text).ok_or("the adapter has returned an invalid value")?;
        amounts.push((item["describedObject"]["name"].as_str().unwrap_or_default(), amount));
    }
    Ok(amounts)
}

/// The entry of the metric of `spec` in `currentMetrics`.
pub(super) fn status(
    spec: &MetricSpec,
    metric: &MetricIdentifier,
    current: MetricValueStatus,
) -> MetricStatus {
    let mut status = MetricStatus { type_: spec.type_.clone(), ..MetricStatus::default() };
    let metric = metric.clone();
    if let Some(source) = &spec.object {
        let described_object = source.described_object.clone();
        status.object = Some(ObjectMetricStatus { current, described_object, metric });
    } else if spec.pods.is_some() {
        status.pods = Some(PodsMetricStatus { current, metric });
    } else {
        status.external = Some(ExternalMetricStatus { current, metric });
    }
    status
}
