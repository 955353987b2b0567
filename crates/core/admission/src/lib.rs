//! The rules of admission webhooks and policies: their six kinds, which requests they match, the
//! reviews that webhooks get, and the evaluation of policies. Pure: `pontoon-webhooks` reads the
//! cluster and makes the calls.
//!
//! Each kind is read in one pass that both compiles and validates it. A write reports the errors;
//! for a stored object, an expression that no longer compiles fails when it is evaluated.

mod authorizer;
mod conditions;
mod configurations;
mod defaults;
mod endpoint;
mod expression;
mod matcher;
mod mutating;
mod parameters;
mod patching;
mod policy;
mod request;
mod review;
mod rule;
mod validating;
mod webhook;

pub use authorizer::SharedRoles;
pub use conditions::MatchConditions;
pub use configurations::{BoundPolicy, Configuration, Configurations, RESOURCES, validate};
pub use defaults::set_defaults;
pub use endpoint::{Endpoint, ServicePort};
pub use expression::{Input, Meter};
pub use matcher::Matcher;
pub use mutating::{Mutations, mutation_failed, mutation_misconfigured};
pub use parameters::{ParamKind, ParamQuery, check_access_to_parameters};
pub use patching::{Reinvocation, apply_webhook_patch, with_go_members};
pub use policy::{Binding, Policy};
pub use request::{Attributes, Notes, Operation, Request};
pub use review::{Answer, ReviewVersion};
pub use validating::{Findings, Validations, Verdict};
pub use webhook::Webhook;

#[cfg(test)]
mod tests;
