//! What an expression may refer to, and its compilation.

use crate::check::{Checker, Declarations, LAZY};
use crate::error::CompileError;
use crate::evaluate::{AUTHORIZER, Program, REQUEST_RESOURCE};
use crate::parser::parse;
use crate::types::Type;
use crate::value::names;

/// The language with all of Kubernetes' libraries, and some variables.
#[derive(Clone, Debug, Default)]
pub struct Environment(Declarations);

impl Environment {
    pub fn new() -> Environment {
        Environment::default()
    }

    #[must_use]
    pub fn variable(mut self, name: &str, variable_type: Type) -> Environment {
        self.0.variables.insert(name.to_owned(), variable_type);
        self
    }

    /// Declares `variables.NAME`, with the result type of its program.
    #[must_use]
    pub fn lazy_variable(self, name: &str, result_type: Type) -> Environment {
        // Kubernetes keeps only the types that a schema could have.
        let kept = result_type.erase(|part| {
            matches!(part, Type::Optional(_) | Type::Type | Type::Opaque(_) | Type::Message(_))
        });
        self.variable(LAZY, Type::object::<String>([])).variable(&format!("{LAZY}.{name}"), kept)
    }

    /// Declares `authorizer` and `authorizer.requestResource`.
    #[must_use]
    pub fn authorizer(self) -> Environment {
        self.variable(AUTHORIZER, Type::Opaque(names::AUTHORIZER))
            .variable(REQUEST_RESOURCE, Type::Opaque(names::RESOURCE_CHECK))
    }

    /// Allows `Object{}`, `Object.spec{}` and the like, `JSONPatch{}` and `jsonpatch.escapeKey`.
    #[must_use]
    pub fn mutations(mut self) -> Environment {
        self.0.has_mutations = true;
        self
    }

    pub fn compile(&self, text: &str) -> Result<Program, CompileError> {
        let mut checker = Checker::new(&self.0);
        let checked = parse(text).and_then(|expr| checker.check(&expr));
        let (root, result_type) = checked.map_err(|fault| CompileError::new(text, fault))?;
        let result_type = result_type.erase(|part| *part == Type::Free);
        let Checker { used, pattern_states, .. } = checker;
        Ok(Program { root, result_type, used: used.into_iter().collect(), pattern_states })
    }
}
