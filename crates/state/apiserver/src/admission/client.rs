//! [`ClientRequest`]: what admission has to say to a client, and to the audit log.

use std::collections::BTreeMap;

use parking_lot::{Mutex, MutexGuard};

/// The most warnings of one request, and the most annotations. Further ones are dropped.
const NOTES_MAX: usize = 256;

/// What admission has to say about a write besides its result.
#[derive(Clone, Debug, Default)]
pub struct AdmissionNotes {
    /// For the client.
    pub warnings: Vec<String>,
    /// The annotations of the request's event in the audit log.
    pub audit: BTreeMap<String, String>,
}

/// The request of a client, as opposed to a write of the cluster itself.
#[derive(Debug, Default)]
pub struct ClientRequest {
    pub(crate) refuses_templates: bool,
    notes: Mutex<AdmissionNotes>,
}

impl ClientRequest {
    /// A request in which a new template is refused if its pods would be: for clients that never
    /// learn why a controller creates no pods.
    #[must_use]
    pub fn refusing_templates() -> Self {
        Self { refuses_templates: true, ..Self::default() }
    }

    /// The notes about the request's writes so far.
    pub fn notes(&self) -> AdmissionNotes {
        self.lock().clone()
    }

    /// Adds a warning, unless an earlier attempt has given the same.
    pub fn warn(&self, warning: String) {
        let warnings = &mut self.lock().warnings;
        if warnings.len() < NOTES_MAX && !warnings.contains(&warning) {
            warnings.push(warning);
        }
    }

    /// Drops the warnings after this number, because their write begins again.
    pub(crate) fn keep_warnings(&self, count: usize) {
        self.lock().warnings.truncate(count);
    }

    /// Sets an annotation of the request's event in the audit log.
    pub fn annotate(&self, key: String, value: String) {
        let audit = &mut self.lock().audit;
        if audit.len() < NOTES_MAX || audit.contains_key(&key) {
            audit.insert(key, value);
        }
    }

    fn lock(&self) -> MutexGuard<'_, AdmissionNotes> {
        self.notes.lock()
    }
}
