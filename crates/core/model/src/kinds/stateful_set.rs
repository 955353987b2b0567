//! StatefulSets.

use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetSpec};
use serde_json::{Value, json};

use crate::defaults::{set, set_default, set_default_text, with, workload};
use crate::patch::{CONDITIONS, MergeField, MergeType, OBJECT_META, POD_TEMPLATE_SPEC};
use crate::printer::value::integer;
use crate::printer::workload::{CONTAINERS, IMAGES, containers_and_images, replicas};
use crate::printer::{AGE, NAME, Printer, age, name, string};
use crate::resource::{
    PERSISTENT_VOLUME_CLAIMS, Resource, RoleAccess, SCALE, Typed, resource, status, typed,
};
use crate::validate::name::dns_label;
use crate::validate::workload::{check_selector_and_template, check_stateful_set_rolling_update};
use crate::validate::{ErrorList, SPEC, claim_template};

/// The resource `statefulsets`.
pub const STATEFUL_SETS: &Resource = &RESOURCE;

static RESOURCE: Resource = Resource {
    short_names: &["sts"],
    categories: &["all"],
    subresources: &[SCALE, status("apps", "v1", "StatefulSet")],
    has_generation: true,
    merge: &MergeType {
        name: "StatefulSet",
        fields: &[
            MergeField::of("metadata", &OBJECT_META),
            MergeField::of(
                "spec",
                &MergeType {
                    name: "StatefulSetSpec",
                    fields: &[
                        MergeField::atomic("selector"),
                        MergeField::of("template", &POD_TEMPLATE_SPEC),
                    ],
                },
            ),
            MergeField::of("status", &MergeType { name: "StatefulSetStatus", fields: CONDITIONS }),
        ],
    },
    pod_spec: Some("spec.template.spec"),
    quantities: &[&["spec", "volumeClaimTemplates", "*", "spec", "resources", "*", "*"]],
    role_access: RoleAccess::ViewAndEdit,
    printer: Printer {
        columns: &[
            NAME,
            string("Ready", "How many of the wanted pods are ready."),
            AGE,
            CONTAINERS,
            IMAGES,
        ],
        cells: |object, now| {
            let ready = integer(object, "/status/readyReplicas");
            let ready = format!("{ready}/{}", replicas(object));
            let [containers, images] = containers_and_images(object, "/spec/template");
            vec![name(object), ready.into(), age(object, now), containers, images]
        },
        row_conditions: |_| None,
    },
    // The names of the pods are host names.
    validate_name: dns_label,
    strategy: typed::<StatefulSet>(),
    ..resource!("apps", "v1", "StatefulSet", "statefulset", "statefulsets")
};

impl Typed for StatefulSet {
    const RESOURCE: &'static Resource = STATEFUL_SETS;

    fn set_defaults(object: &mut Value) {
        with(object.get_mut("spec"), |spec| {
            set_default(spec, "replicas", json!(1));
            set_default(spec, "revisionHistoryLimit", json!(10));
            set_default_text(spec, "podManagementPolicy", "OrderedReady");
            set_default(spec, "updateStrategy", json!({}));
            with(spec.get_mut("updateStrategy"), |strategy| {
                // With the type alone it stays without settings, which another type would forbid.
                if crate::defaults::text(strategy, "type").is_empty()
                    || strategy.contains_key("rollingUpdate")
                {
                    workload::set_strategy_defaults(strategy, &[("partition", json!(0))]);
                }
            });
            set_default(spec, "persistentVolumeClaimRetentionPolicy", json!({}));
            with(spec.get_mut("persistentVolumeClaimRetentionPolicy"), |policy| {
                set_default_text(policy, "whenDeleted", "Retain");
                set_default_text(policy, "whenScaled", "Retain");
            });
            if let Some(Value::Array(templates)) = spec.get_mut("volumeClaimTemplates") {
                templates.iter_mut().for_each(set_claim_defaults);
            }
            workload::set_template_defaults(spec);
        });
    }

    fn prepare_for_create(object: &mut Value) {
        set(object, "status", json!({"availableReplicas": 0, "replicas": 0}));
    }

    fn validate(&self, errors: &mut ErrorList) {
        let has_replicas = true;
        crate::autoscale_label::check(&self.metadata, has_replicas, errors);
        let spec = &self.spec;
        errors.not_negative(&SPEC.child("replicas"), spec.replicas.map(i64::from));
        errors.not_negative(&SPEC.child("minReadySeconds"), spec.min_ready_seconds.map(i64::from));
        let start = spec.ordinals.as_ref().and_then(|o| o.start).map(i64::from);
        errors.not_negative(&SPEC.child("ordinals").child("start"), start);
        if let Some(service) = spec.service_name.as_deref().filter(|name| !name.is_empty()) {
            errors.all_invalid(&SPEC.child("serviceName"), service, dns_label(service));
        }
        let policy = spec.pod_management_policy.as_deref().unwrap_or_default();
        if !["OrderedReady", "Parallel"].contains(&policy) {
            let why = "must be 'OrderedReady' or 'Parallel'";
            errors.invalid(&SPEC.child("podManagementPolicy"), policy, why);
        }
        check_update_strategy(spec, errors);
        if let Some(policy) = &spec.persistent_volume_claim_retention_policy {
            let at = SPEC.child("persistentVolumeClaimRetentionPolicy");
            let fields =
                [("whenDeleted", &policy.when_deleted), ("whenScaled", &policy.when_scaled)];
            for (field, value) in fields {
                let value = value.as_deref().unwrap_or_default();
                errors.one_of(&at.child(field), value, &["Retain", "Delete"]);
            }
        }
        claim_template::check(spec, errors);
        let template = claim_template::with_claim_volumes(spec);
        check_selector_and_template(&spec.selector, &template, errors);
    }

    fn validate_update(&self, old: &Self, errors: &mut ErrorList) {
        let new = &self.spec;
        // The old specification with those changes that are allowed.
        let allowed = StatefulSetSpec {
            min_ready_seconds: new.min_ready_seconds,
            ordinals: new.ordinals.clone(),
            persistent_volume_claim_retention_policy: new
                .persistent_volume_claim_retention_policy
                .clone(),
            replicas: new.replicas,
            revision_history_limit: new.revision_history_limit,
            template: new.template.clone(),
            update_strategy: new.update_strategy.clone(),
            ..old.spec.clone()
        };
        if allowed != *new {
            let why = "updates to statefulset spec for fields other than 'replicas', 'ordinals', 'template', 'updateStrategy', 'revisionHistoryLimit', 'persistentVolumeClaimRetentionPolicy' and 'minReadySeconds' are forbidden";
            errors.forbidden(&SPEC, why);
        }
        // They cannot be changed, so that what an earlier version accepted must stay.
        errors.remove(&SPEC.child("volumeClaimTemplates"));
    }
}

/// Sets the defaults of a claim, and the fields that Kubernetes adds to a template of one.
fn set_claim_defaults(template: &mut Value) {
    PERSISTENT_VOLUME_CLAIMS.strategy.set_defaults(template);
    with(Some(template), |template| {
        set_default(template, "apiVersion", json!("v1"));
        set_default(template, "kind", json!("PersistentVolumeClaim"));
        set_default(template, "status", json!({"phase": "Pending"}));
    });
}

fn check_update_strategy(spec: &StatefulSetSpec, errors: &mut ErrorList) {
    let at = SPEC.child("updateStrategy");
    let Some(strategy) = &spec.update_strategy else { return };
    let update = strategy.rolling_update.as_ref();
    let at_update = at.child("rollingUpdate");
    match strategy.type_.as_deref().unwrap_or_default() {
        "RollingUpdate" => {
            let partition = update.and_then(|u| u.partition).map(i64::from);
            errors.not_negative(&at_update.child("partition"), partition);
            let unavailable = update.and_then(|u| u.max_unavailable.as_ref());
            check_stateful_set_rolling_update(&at_update, unavailable, errors);
        }
        "OnDelete" if update.is_some() => {
            errors.invalid(&at_update, update, "only allowed for updateStrategy 'RollingUpdate'");
        }
        "OnDelete" => {}
        _ => errors.invalid(&at, strategy, "must be 'RollingUpdate' or 'OnDelete'"),
    }
}
