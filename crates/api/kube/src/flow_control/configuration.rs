//! What the stored FlowSchemas and priority levels mean: the schemas in their order, and the seats
//! of each level.

use std::collections::BTreeMap;
use std::sync::Arc;

use http::HeaderValue;
use pontoon_model::flow_control::{
    CATCH_ALL, EXEMPT, FlowSchema, FlowSchemaSpec, PriorityLevelConfiguration,
    PriorityLevelConfigurationSpec, mandatory_level, mandatory_schema,
};
use pontoon_model::object::Object;
use pontoon_model::resource::FLOW_SCHEMAS;

use super::queues::LevelLimits;

/// How many requests the levels of a manager share, as in kube-apiserver.
const SEATS: u64 = 600;

/// The `spec` of objects by name, each with its UID.
type Specs<S> = BTreeMap<Arc<str>, (S, Option<HeaderValue>)>;

/// The stored objects.
#[derive(Default)]
pub(super) struct Configuration {
    schemas: Specs<FlowSchemaSpec>,
    levels: Specs<PriorityLevelConfigurationSpec>,
}

/// A schema whose level exists.
pub(super) struct Schema {
    pub name: Arc<str>,
    pub spec: FlowSchemaSpec,
    pub level: Arc<str>,
    /// The UIDs of the schema and its level, once both are stored.
    pub uids: Option<[HeaderValue; 2]>,
}

impl Configuration {
    /// Stores a schema or level. One that cannot be decoded counts as deleted.
    pub(super) fn insert(&mut self, object: &Object) {
        let name: Arc<str> = object.meta.name.as_str().into();
        let uid = HeaderValue::from_str(&object.meta.uid).ok();
        let is_schema = object.resource == FLOW_SCHEMAS;
        self.remove(is_schema, &name);
        if is_schema {
            let schema = object.typed::<FlowSchema>().ok();
            self.schemas.extend(schema.map(|schema| (name, (schema.spec, uid))));
        } else {
            let level = object.typed::<PriorityLevelConfiguration>().ok();
            self.levels.extend(level.map(|level| (name, (level.spec, uid))));
        }
    }

    pub(super) fn remove(&mut self, is_schema: bool, name: &str) {
        if is_schema {
            self.schemas.remove(name);
        } else {
            self.levels.remove(name);
        }
    }

    /// The schemas, the one that wins first.
    pub(super) fn schemas(&self) -> Vec<Arc<Schema>> {
        let levels = with_mandatory(&self.levels, mandatory_level);
        let schemas = with_mandatory(&self.schemas, mandatory_schema).into_iter();
        let schemas = schemas.filter_map(|(name, (spec, uid))| {
            let level = spec.priority_level_configuration.name.as_str();
            let (level, (_, level_uid)) = levels.get_key_value(level)?;
            let uids = uid.zip(level_uid.clone()).map(<[HeaderValue; 2]>::from);
            Some(Arc::new(Schema { name, spec, level: Arc::clone(level), uids }))
        });
        let mut schemas: Vec<_> = schemas.collect();
        // The sort is stable, so names decide between equal numbers.
        schemas.sort_by_key(|schema| schema.spec.matching_precedence);
        schemas
    }

    /// The limits of the levels. The exempt one uses no seats, but can have some to lend.
    pub(super) fn limits(&self) -> BTreeMap<Arc<str>, LevelLimits> {
        let levels = with_mandatory(&self.levels, mandatory_level);
        let total: u64 = levels.values().map(|(spec, _)| shares(spec).0).sum();
        levels.into_iter().map(|(name, (spec, _))| (name, limits(&spec, total))).collect()
    }
}

/// The mandatory objects apply before they are stored, too.
fn with_mandatory<S: Clone>(stored: &Specs<S>, mandatory: fn(&str) -> Option<S>) -> Specs<S> {
    let fixed = [EXEMPT, CATCH_ALL].into_iter();
    let fixed = fixed.filter_map(|name| Some((name.into(), (mandatory(name)?, None))));
    let mut all: Specs<S> = fixed.collect();
    all.extend(stored.clone());
    all
}

fn number(field: Option<i32>) -> u64 {
    field.and_then(|number| u64::try_from(number).ok()).unwrap_or(0)
}

/// The shares of a level, and the percentage that it lends.
fn shares(spec: &PriorityLevelConfigurationSpec) -> (u64, u64) {
    let (shares, lendable) = match (&spec.limited, &spec.exempt) {
        (Some(own), _) => (own.nominal_concurrency_shares, own.lendable_percent),
        (None, Some(own)) => (own.nominal_concurrency_shares, own.lendable_percent),
        (None, None) => (None, None),
    };
    (number(shares), number(lendable))
}

fn limits(spec: &PriorityLevelConfigurationSpec, total_shares: u64) -> LevelLimits {
    let (shares, lendable) = shares(spec);
    let nominal = (SEATS * shares).div_ceil(total_shares.max(1));
    let part = |percent: u64| (nominal * percent + 50) / 100;
    let limited = spec.limited.clone().unwrap_or_default();
    let queuing = limited.limit_response.queuing.unwrap_or_default();
    LevelLimits {
        nominal,
        lendable: part(lendable),
        borrowable: limited.borrowing_limit_percent.map_or(SEATS, |own| part(number(Some(own)))),
        queues: number(queuing.queues),
        hand_size: number(queuing.hand_size),
        queue_length: number(queuing.queue_length_limit),
    }
}
