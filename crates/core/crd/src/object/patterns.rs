//! Limits the regular expressions of a CRD, in schemas and in rules. A dozen bytes of one can take
//! megabytes once they are compiled.

use pontoon_model::validate::FieldPath;

use crate::causes::Causes;

/// A state takes about 40 bytes.
const MAX_STATES: usize = 4_000_000;

/// The states of the patterns so far.
#[derive(Default)]
pub(super) struct PatternStates {
    total: usize,
    /// The number of versions that have the current schema. Each compiles its own patterns.
    pub(super) versions: usize,
}

impl PatternStates {
    /// Whether the CRD has been refused. Nothing more should be compiled then.
    pub(super) fn is_exceeded(&self) -> bool {
        self.total > MAX_STATES
    }

    pub(super) fn add(&mut self, states: usize, at: &FieldPath<'_>, causes: &mut Causes) {
        self.total += states * self.versions;
        if self.is_exceeded() {
            let why = format!(
                "the regular expressions of all versions have more than {MAX_STATES} states; replace large counted repetitions by maxLength"
            );
            causes.forbidden(at, &why);
        }
    }
}
