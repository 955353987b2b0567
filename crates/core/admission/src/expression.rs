//! The expressions of webhooks and policies: what they see, and what they may cost.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::{Arc, LazyLock};

use pontoon_cel::{Bindings, Budget, Environment, Error, Program, ResourceAttributes, Type};
use pontoon_model::validate::{ErrorList, FieldPath};
use serde_json::Value;

use crate::authorizer::{RoleAuthorizer, SharedRoles};
use crate::request::Request;

/// The most states of all regular expressions in one object. Each takes about 40 bytes.
const MAX_PATTERN_STATES: usize = 4_000_000;

static REQUEST: LazyLock<Type> = LazyLock::new(|| {
    let texts = |names: [&str; 3]| Type::object(names.map(|name| (name, Type::String)));
    let user = Type::object([
        ("username", Type::String),
        ("uid", Type::String),
        ("groups", Type::list(Type::String)),
        ("extra", Type::map(Type::list(Type::String))),
    ]);
    Type::object([
        ("kind", texts(["group", "version", "kind"])),
        ("resource", texts(["group", "version", "resource"])),
        ("subResource", Type::String),
        ("requestKind", texts(["group", "version", "kind"])),
        ("requestResource", texts(["group", "version", "resource"])),
        ("requestSubResource", Type::String),
        ("name", Type::String),
        ("namespace", Type::String),
        ("operation", Type::String),
        ("userInfo", user),
        ("dryRun", Type::Bool),
        ("options", Type::Dyn),
    ])
});

/// What expressions see. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Input {
    pub request: Request,
    pub params: Option<Arc<Value>>,
    /// The Namespace that the object is in.
    pub namespace: Option<Arc<Value>>,
    pub roles: SharedRoles,
}

/// Lowers the budgets of an evaluation, so that a caller can try one where it must be quick.
#[derive(Debug)]
pub struct Meter {
    max_cost: u64,
    ran_out: Cell<bool>,
}

impl Meter {
    /// No budget is higher than this.
    pub fn new(max_cost: u64) -> Self {
        Self { max_cost, ran_out: Cell::new(false) }
    }

    /// Only Kubernetes' budgets apply.
    pub fn full() -> Self {
        Self::new(u64::MAX)
    }

    /// Whether a budget was used up. The result may then be another with a full meter.
    pub fn ran_out(&self) -> bool {
        self.ran_out.get()
    }
}

/// Compiles the expressions of one object. Clones share its limit on patterns.
#[derive(Clone)]
pub(crate) struct Compiler {
    environment: Environment,
    pattern_states: Rc<Cell<usize>>,
}

impl Compiler {
    /// With the variables that all expressions have, and `params` for a policy with parameters.
    pub(crate) fn new(has_params: bool) -> Self {
        let mut environment = Environment::new()
            .variable("object", Type::Dyn)
            .variable("oldObject", Type::Dyn)
            .variable("namespaceObject", Type::Dyn)
            .variable("request", REQUEST.clone());
        if has_params {
            environment = environment.variable("params", Type::Dyn);
        }
        Self { environment, pattern_states: Rc::default() }
    }

    /// The same with further declarations.
    pub(crate) fn with(&self, declare: impl FnOnce(Environment) -> Environment) -> Self {
        let Self { environment, pattern_states } = self.clone();
        Self { environment: declare(environment), pattern_states }
    }

    fn compile(&self, text: &str) -> Result<Program, String> {
        let check_states = || match self.pattern_states.get() {
            ..=MAX_PATTERN_STATES => Ok(()),
            _ => Err(format!(
                "the patterns of this object have more than {MAX_PATTERN_STATES} states in all"
            )),
        };
        check_states()?;
        let program = self.environment.compile(text).map_err(|error| error.to_string())?;
        self.pattern_states.update(|states| states + program.pattern_states());
        check_states().map(|()| program)
    }
}

/// An expression, compiled if it can be.
#[derive(Debug)]
pub(crate) struct Expression {
    pub(crate) text: String,
    program: Result<Program, String>,
}

impl Expression {
    /// Compiles an expression whose result has one of these types; without any, all are right.
    pub(crate) fn compile(compiler: &Compiler, text: String, results: &[Type]) -> Self {
        let compiled = compiler.compile(&text);
        let program =
            compiled.map_err(|e| format!("compilation failed: {e}")).and_then(|program| {
                let found = program.result_type();
                match results {
                    _ if results.is_empty() || results.iter().any(|one| found.fits(one)) => {
                        Ok(program)
                    }
                    [one] => Err(format!("must evaluate to {one} but got {found}")),
                    _ => {
                        let name = |one: &Type| {
                            if *one == Type::Null {
                                "null_type".to_owned()
                            } else {
                                one.to_string()
                            }
                        };
                        let names = Vec::from_iter(results.iter().map(name)).join(" ");
                        Err(format!("must evaluate to one of [{names}] but got {found}"))
                    }
                }
            });
        Self { text, program }
    }

    /// Reports that it is blank, with this explanation, or that it does not compile.
    pub(crate) fn check(&self, at: &FieldPath<'_>, if_blank: &str, errors: &mut ErrorList) {
        if self.text.trim().is_empty() {
            errors.required(at, if_blank);
        } else if let Err(why) = &self.program {
            errors.invalid(at, &self.text, why);
        }
    }

    pub(crate) fn result_type(&self) -> Type {
        self.program.as_ref().map_or(Type::Dyn, |program| program.result_type().clone())
    }

    pub(crate) fn uses(&self, variable: &str) -> bool {
        self.program.as_ref().is_ok_and(|program| program.uses(variable))
    }
}

/// The `variables` of a policy, with their names.
pub(crate) type Variables = [(String, Expression)];

/// Why an expression has no value.
pub(crate) enum Failure {
    /// The budget is used up, so no other expression can run either.
    Budget,
    Expression(String),
}

impl Failure {
    pub(crate) fn message(self) -> String {
        match self {
            Self::Budget => Error::Budget.to_string(),
            Self::Expression(message) => message,
        }
    }
}

/// What the bindings of a [`Scope`] borrow.
pub(crate) struct Context<'a> {
    input: &'a Input,
    request: Value,
    authorizer: RoleAuthorizer<'a>,
    meter: &'a Meter,
}

impl<'a> Context<'a> {
    pub(crate) fn new(input: &'a Input, meter: &'a Meter) -> Self {
        let user = &input.request.attributes.user;
        let authorizer = RoleAuthorizer { user, roles: &input.roles };
        Self { input, request: input.request.members(), authorizer, meter }
    }

    pub(crate) fn budget(&self, cost: u64) -> Budget {
        Budget::new(cost.min(self.meter.max_cost))
    }

    /// A scope in which each of the variables is evaluated at most once.
    pub(crate) fn scope<'s>(&'s self, variables: &'s Variables) -> Scope<'s> {
        let Input { request, params, namespace, .. } = self.input;
        let attributes = &*request.attributes;
        let target = ResourceAttributes {
            group: attributes.resource.group.to_owned(),
            resource: attributes.resource.plural.to_owned(),
            subresource: attributes.subresource.clone(),
            namespace: attributes.path_namespace().to_owned(),
            name: attributes.name.clone(),
            ..ResourceAttributes::default()
        };
        let mut bindings = Bindings::new()
            .variable("request", pontoon_cel::Value::typed(&self.request, &REQUEST))
            .authorizer(&self.authorizer, target);
        let objects = [
            ("object", &request.object),
            ("oldObject", &request.old),
            ("params", params),
            ("namespaceObject", namespace),
        ];
        for (name, object) in objects {
            let value =
                object.as_deref().map_or(pontoon_cel::Value::Null, pontoon_cel::Value::json);
            bindings = bindings.variable(name, value);
        }
        for (name, expression) in variables {
            if let Ok(program) = &expression.program {
                bindings = bindings.lazy_variable(name, program);
            }
        }
        Scope { bindings, meter: self.meter }
    }
}

/// Evaluates expressions for one input.
pub(crate) struct Scope<'s> {
    bindings: Bindings<'s>,
    meter: &'s Meter,
}

impl<'s> Scope<'s> {
    pub(crate) fn evaluate(
        &self,
        expression: &'s Expression,
        budget: &Budget,
    ) -> Result<pontoon_cel::Value<'s>, Failure> {
        let program = (expression.program.as_ref())
            .map_err(|why| Failure::Expression(format!("compilation error: {why}")))?;
        program.evaluate(&self.bindings, budget).map_err(|error| {
            if error == Error::Budget {
                self.meter.ran_out.set(true);
                return Failure::Budget;
            }
            let text = &expression.text;
            Failure::Expression(format!("expression '{text}' resulted in error: {error}"))
        })
    }
}
