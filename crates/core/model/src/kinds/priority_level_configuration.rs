//! PriorityLevelConfigurations, which share the seats of an API server among its requests.

use k8s_openapi::api::flowcontrol::v1::{
    LimitedPriorityLevelConfiguration, PriorityLevelConfiguration, QueuingConfiguration,
};
use serde_json::{Value, json};

use crate::defaults::{set, set_default, set_default_number, with};
use crate::flow_control::{CATCH_ALL, EXEMPT, mandatory_level};
use crate::patch::{CONDITIONS, MergeField, MergeType, OBJECT_META};
use crate::printer::value::{NONE, text};
use crate::printer::{AGE, NAME, Printer, age, name, string};
use crate::resource::{Resource, Typed, resource, status, typed};
use crate::validate::{ErrorList, FieldPath, SPEC};

const MAX_QUEUES: i32 = 10_000_000;
/// How many bits of a flow's hash can choose its queues.
const MAX_HASH_BITS: f64 = 60.0;

/// The resource `prioritylevelconfigurations`.
pub const PRIORITY_LEVEL_CONFIGURATIONS: &Resource = &RESOURCE;

static RESOURCE: Resource = Resource {
    namespaced: false,
    subresources: &[status("flowcontrol.apiserver.k8s.io", "v1", "PriorityLevelConfiguration")],
    has_generation: true,
    protected_names: &[CATCH_ALL, EXEMPT],
    status_metadata: &[],
    merge: &MergeType {
        name: "PriorityLevelConfiguration",
        fields: &[
            MergeField::of("metadata", &OBJECT_META),
            MergeField::of(
                "status",
                &MergeType { name: "PriorityLevelConfigurationStatus", fields: CONDITIONS },
            ),
        ],
    },
    printer: Printer {
        columns: &[
            NAME,
            string("Type", "Limited or Exempt."),
            string("NominalConcurrencyShares", "Its share of the seats."),
            string("Queues", "How many queues it has."),
            string("HandSize", "How many of them a flow can use."),
            string("QueueLengthLimit", "How many requests can wait in each."),
            AGE,
        ],
        cells: |level, now| {
            let limited = &level["spec"]["limited"];
            let queuing = &limited["limitResponse"]["queuing"];
            let cell = |value: &Value| if value.is_null() { NONE.into() } else { value.clone() };
            vec![
                name(level),
                text(level, "/spec/type").into(),
                cell(&limited["nominalConcurrencyShares"]),
                cell(&queuing["queues"]),
                cell(&queuing["handSize"]),
                cell(&queuing["queueLengthLimit"]),
                age(level, now),
            ]
        },
        row_conditions: |_| None,
    },
    strategy: typed::<PriorityLevelConfiguration>(),
    ..resource!(
        "flowcontrol.apiserver.k8s.io",
        "v1",
        "PriorityLevelConfiguration",
        "prioritylevelconfiguration",
        "prioritylevelconfigurations"
    )
};

impl Typed for PriorityLevelConfiguration {
    const RESOURCE: &'static Resource = PRIORITY_LEVEL_CONFIGURATIONS;

    fn set_defaults(object: &mut Value) {
        for (pointer, shares) in [("/spec/exempt", 0), ("/spec/limited", 30)] {
            with(object.pointer_mut(pointer), |level| {
                set_default(level, "nominalConcurrencyShares", json!(shares));
                set_default(level, "lendablePercent", json!(0));
            });
        }
        with(object.pointer_mut("/spec/limited/limitResponse/queuing"), |queuing| {
            for (field, number) in [("handSize", 8), ("queueLengthLimit", 50), ("queues", 64)] {
                set_default_number(queuing, field, number);
            }
        });
    }

    fn prepare_for_create(object: &mut Value) {
        set(object, "status", json!({}));
    }

    fn validate(&self, errors: &mut ErrorList) {
        let (name, spec) = (self.metadata.name.as_deref().unwrap_or_default(), &self.spec);
        let is_exempt = spec.type_ == "Exempt";
        errors.one_of(&SPEC.child("type"), &spec.type_, &["Exempt", "Limited"]);
        if is_exempt != (name == EXEMPT) {
            let why = "must be 'Exempt' if and only if `name` is 'exempt'";
            errors.invalid(&SPEC.child("type"), &spec.type_, why);
        }
        let at = SPEC.child("exempt");
        match &spec.exempt {
            Some(exempt) if is_exempt => {
                check_shares(
                    &at,
                    exempt.nominal_concurrency_shares,
                    exempt.lendable_percent,
                    errors,
                );
            }
            Some(_) => errors.forbidden(&at, "must be nil if the type is Limited"),
            None => {}
        }
        let at = SPEC.child("limited");
        match (&spec.limited, is_exempt) {
            (Some(limited), false) => check_limited(&at, limited, errors),
            (Some(_), true) => errors.forbidden(&at, "must be nil if the type is not Limited"),
            (None, false) => errors.required(&at, "must not be empty when type is Limited"),
            (None, true) => {}
        }
        if !is_exempt && mandatory_level(name).is_some_and(|fixed| fixed != *spec) {
            errors.invalid(&SPEC, spec, &format!("spec of '{name}' must equal the fixed value"));
        }
    }
}

fn check_shares(
    at: &FieldPath<'_>,
    shares: Option<i32>,
    lendable: Option<i32>,
    errors: &mut ErrorList,
) {
    errors.not_negative(&at.child("nominalConcurrencyShares"), shares.map(i64::from));
    if let Some(percent) = lendable.filter(|percent| !(0..=100).contains(percent)) {
        errors.invalid(
            &at.child("lendablePercent"),
            percent,
            "must be between 0 and 100, inclusive",
        );
    }
}

fn check_limited(
    at: &FieldPath<'_>,
    limited: &LimitedPriorityLevelConfiguration,
    errors: &mut ErrorList,
) {
    check_shares(at, limited.nominal_concurrency_shares, limited.lendable_percent, errors);
    let borrowing = limited.borrowing_limit_percent.map(i64::from);
    errors.not_negative(&at.child("borrowingLimitPercent"), borrowing);
    let (at, response) = (at.child("limitResponse"), &limited.limit_response);
    errors.one_of(&at.child("type"), &response.type_, &["Queue", "Reject"]);
    let at = at.child("queuing");
    match (&response.queuing, response.type_ == "Queue") {
        (Some(queuing), true) => check_queuing(&at, queuing, errors),
        (Some(_), false) => errors.forbidden(&at, "must be nil if the type is not Queue"),
        (None, true) => errors.required(&at, "must not be empty if the type is Queue"),
        (None, false) => {}
    }
}

fn check_queuing(at: &FieldPath<'_>, queuing: &QueuingConfiguration, errors: &mut ErrorList) {
    let [length, queues, hand] = [queuing.queue_length_limit, queuing.queues, queuing.hand_size]
        .map(Option::unwrap_or_default);
    for (field, number) in [("queueLengthLimit", length), ("queues", queues), ("handSize", hand)] {
        if number <= 0 {
            errors.invalid(&at.child(field), number, "must be positive");
        }
    }
    if queues > MAX_QUEUES {
        let why = format!("must not be greater than {MAX_QUEUES}");
        errors.invalid(&at.child("queues"), queues, &why);
    }
    if hand > queues {
        let why = format!("should not be greater than queues ({queues})");
        errors.invalid(&at.child("handSize"), hand, &why);
    } else if f64::from(queues).log2() * f64::from(hand) > MAX_HASH_BITS {
        let why = format!(
            "required entropy bits of deckSize {queues} and handSize {hand} should not be greater \
             than {MAX_HASH_BITS}"
        );
        errors.invalid(&at.child("handSize"), hand, &why);
    }
}
