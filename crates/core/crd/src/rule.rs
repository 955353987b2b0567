//! A rule of `x-kubernetes-validations`, and its compiled expressions.

use std::sync::OnceLock;

use pontoon_cel::{Environment, Program, Type};
use serde_json::Value;

use crate::json::text;

pub(crate) const SELF: &str = "self";
pub(crate) const OLD_SELF: &str = "oldSelf";

#[derive(Debug)]
pub(crate) struct Rule {
    rule: String,
    message: String,
    message_expression: String,
    pub(crate) reason: String,
    pub(crate) field_path: String,
    pub(crate) has_optional_old_self: bool,
    compiled: OnceLock<Result<Box<Programs>, BadRule>>,
}

#[derive(Debug)]
pub(crate) struct Programs {
    pub(crate) rule: Program,
    pub(crate) message: Option<Program>,
    /// Whether this is a transition rule.
    pub(crate) reads_old_self: bool,
}

/// Why a rule does not compile.
#[derive(Debug)]
pub(crate) struct BadRule {
    /// `rule` or `messageExpression`.
    pub(crate) field: &'static str,
    pub(crate) why: String,
}

impl Rule {
    pub(crate) fn read(json: &Value) -> Self {
        Self {
            rule: text(&json["rule"]).to_owned(),
            message: text(&json["message"]).trim().to_owned(),
            message_expression: text(&json["messageExpression"]).to_owned(),
            reason: text(&json["reason"]).to_owned(),
            field_path: text(&json["fieldPath"]).to_owned(),
            has_optional_old_self: json["optionalOldSelf"] == true,
            compiled: OnceLock::new(),
        }
    }

    /// What names the rule in an error of its evaluation.
    pub(crate) fn label(&self) -> &str {
        if self.message.is_empty() { self.rule.trim() } else { &self.message }
    }

    /// The message if the rule is false, and no expression gives one.
    pub(crate) fn plain_message(&self) -> String {
        let prefix = if self.message.is_empty() { "failed rule: " } else { "" };
        format!("{prefix}{}", self.label())
    }

    pub(crate) fn message_expression(&self) -> &str {
        &self.message_expression
    }

    pub(crate) fn is_compiled(&self) -> bool {
        self.compiled.get().is_some()
    }

    /// The programs. `own_type` is that of the schema which has the rule.
    pub(crate) fn programs(&self, own_type: &Type) -> Result<&Programs, &BadRule> {
        self.compiled.get_or_init(|| self.compile(own_type)).as_deref()
    }

    fn compile(&self, own_type: &Type) -> Result<Box<Programs>, BadRule> {
        let old_type = own_type.clone();
        let old_type = if self.has_optional_old_self { Type::optional(old_type) } else { old_type };
        let environment =
            Environment::new().variable(SELF, own_type.clone()).variable(OLD_SELF, old_type);
        let bad = |why: String| BadRule { field: "rule", why };
        let rule = environment.compile(&self.rule);
        let rule = rule.map_err(|error| bad(format!("compilation failed: {error}")))?;
        if *rule.result_type() != Type::Bool {
            return Err(bad("cel expression must evaluate to a bool".to_owned()));
        }
        let message = self.compile_message(&environment);
        let message = message.map_err(|why| BadRule { field: "messageExpression", why })?;
        Ok(Box::new(Programs { reads_old_self: rule.uses(OLD_SELF), rule, message }))
    }

    fn compile_message(&self, environment: &Environment) -> Result<Option<Program>, String> {
        if self.message_expression.is_empty() {
            return Ok(None);
        }
        match environment.compile(&self.message_expression) {
            Ok(program) if *program.result_type() == Type::String => Ok(Some(program)),
            Ok(_) => Err("messageExpression must evaluate to a string".to_owned()),
            Err(error) => Err(format!("messageExpression compilation failed: {error}")),
        }
    }
}
