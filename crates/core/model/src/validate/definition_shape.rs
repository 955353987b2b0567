//! The fields of a CustomResourceDefinition and their types. `metadata` is checked as in all kinds.

use super::shape::Shape::{
    self, Any, Bytes, Fields, Flag, Int32, Integer, List, Map, Number, ObjectOr, Text, Time,
};

pub(crate) static DEFINITION: Shape = Fields(&[
    ("apiVersion", &Text),
    ("kind", &Text),
    ("metadata", &Any),
    ("spec", &SPEC),
    ("status", &STATUS),
]);

static SPEC: Shape = Fields(&[
    ("conversion", &CONVERSION),
    ("group", &Text),
    ("names", &NAMES),
    ("preserveUnknownFields", &Flag),
    ("scope", &Text),
    ("versions", &List(&VERSION)),
]);

static STATUS: Shape = Fields(&[
    ("acceptedNames", &NAMES),
    ("conditions", &List(&CONDITION)),
    ("observedGeneration", &Integer),
    ("storedVersions", &List(&Text)),
]);

static CONVERSION: Shape = Fields(&[("strategy", &Text), ("webhook", &WEBHOOK_CONVERSION)]);

static NAMES: Shape = Fields(&[
    ("categories", &List(&Text)),
    ("kind", &Text),
    ("listKind", &Text),
    ("plural", &Text),
    ("shortNames", &List(&Text)),
    ("singular", &Text),
]);

static VERSION: Shape = Fields(&[
    ("additionalPrinterColumns", &List(&COLUMN_DEFINITION)),
    ("deprecated", &Flag),
    ("deprecationWarning", &Text),
    ("name", &Text),
    ("schema", &VALIDATION),
    ("selectableFields", &List(&SELECTABLE_FIELD)),
    ("served", &Flag),
    ("storage", &Flag),
    ("subresources", &SUBRESOURCES),
]);

static CONDITION: Shape = Fields(&[
    ("lastTransitionTime", &Time),
    ("message", &Text),
    ("observedGeneration", &Integer),
    ("reason", &Text),
    ("status", &Text),
    ("type", &Text),
]);

static WEBHOOK_CONVERSION: Shape =
    Fields(&[("clientConfig", &CLIENT_CONFIG), ("conversionReviewVersions", &List(&Text))]);

static COLUMN_DEFINITION: Shape = Fields(&[
    ("description", &Text),
    ("format", &Text),
    ("jsonPath", &Text),
    ("name", &Text),
    ("priority", &Int32),
    ("type", &Text),
]);

static VALIDATION: Shape = Fields(&[("openAPIV3Schema", &SCHEMA)]);

static SELECTABLE_FIELD: Shape = Fields(&[("jsonPath", &Text)]);

static SUBRESOURCES: Shape =
    Fields(&[("scale", &SCALE_SUBRESOURCE), ("status", &STATUS_SUBRESOURCE)]);

static CLIENT_CONFIG: Shape =
    Fields(&[("caBundle", &Bytes), ("service", &SERVICE_REFERENCE), ("url", &Text)]);

static SCHEMA: Shape = Fields(&[
    ("$ref", &Text),
    ("$schema", &Text),
    ("additionalItems", &ObjectOr(&SCHEMA, &Flag)),
    ("additionalProperties", &ObjectOr(&SCHEMA, &Flag)),
    ("allOf", &List(&SCHEMA)),
    ("anyOf", &List(&SCHEMA)),
    ("default", &Any),
    ("definitions", &Map(&SCHEMA)),
    ("dependencies", &Map(&ObjectOr(&SCHEMA, &List(&Text)))),
    ("description", &Text),
    ("enum", &List(&Any)),
    ("example", &Any),
    ("exclusiveMaximum", &Flag),
    ("exclusiveMinimum", &Flag),
    ("externalDocs", &EXTERNAL_DOCUMENTATION),
    ("format", &Text),
    ("id", &Text),
    ("items", &ObjectOr(&SCHEMA, &List(&SCHEMA))),
    ("maxItems", &Integer),
    ("maxLength", &Integer),
    ("maxProperties", &Integer),
    ("maximum", &Number),
    ("minItems", &Integer),
    ("minLength", &Integer),
    ("minProperties", &Integer),
    ("minimum", &Number),
    ("multipleOf", &Number),
    ("not", &SCHEMA),
    ("nullable", &Flag),
    ("oneOf", &List(&SCHEMA)),
    ("pattern", &Text),
    ("patternProperties", &Map(&SCHEMA)),
    ("properties", &Map(&SCHEMA)),
    ("required", &List(&Text)),
    ("title", &Text),
    ("type", &Text),
    ("uniqueItems", &Flag),
    ("x-kubernetes-embedded-resource", &Flag),
    ("x-kubernetes-int-or-string", &Flag),
    ("x-kubernetes-list-map-keys", &List(&Text)),
    ("x-kubernetes-list-type", &Text),
    ("x-kubernetes-map-type", &Text),
    ("x-kubernetes-preserve-unknown-fields", &Flag),
    ("x-kubernetes-validations", &List(&VALIDATION_RULE)),
]);

static SCALE_SUBRESOURCE: Shape = Fields(&[
    ("labelSelectorPath", &Text),
    ("specReplicasPath", &Text),
    ("statusReplicasPath", &Text),
]);

static STATUS_SUBRESOURCE: Shape = Fields(&[]);

static SERVICE_REFERENCE: Shape =
    Fields(&[("name", &Text), ("namespace", &Text), ("path", &Text), ("port", &Int32)]);

static EXTERNAL_DOCUMENTATION: Shape = Fields(&[("description", &Text), ("url", &Text)]);

static VALIDATION_RULE: Shape = Fields(&[
    ("fieldPath", &Text),
    ("message", &Text),
    ("messageExpression", &Text),
    ("optionalOldSelf", &Flag),
    ("reason", &Text),
    ("rule", &Text),
]);
