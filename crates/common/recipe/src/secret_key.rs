//! The secret key that a stack generates for its framework, on its first deploy.

use crate::storage::{Variables, value};

/// How a key's random bytes are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyFormat {
    /// 64 bytes in hexadecimal.
    Hex,
    /// `base64:`, followed by 32 bytes in Base64.
    Laravel,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SecretKey {
    pub variable: String,
    pub format: KeyFormat,
    /// Whether the app also runs without it, with a key that is only fit for development.
    pub replaces_own_key: bool,
    /// The variables from which the app would otherwise get a key.
    pub(crate) other_sources: Vec<String>,
}

impl SecretKey {
    pub(crate) fn new(variable: &str, format: KeyFormat, other_sources: &[&str]) -> Self {
        let other_sources = other_sources.iter().map(|name| (*name).to_owned()).collect();
        Self { variable: variable.to_owned(), format, replaces_own_key: false, other_sources }
    }

    /// Whether a service with these variables has no key.
    #[must_use]
    pub fn is_missing(&self, variables: &Variables) -> bool {
        let mut sources = std::iter::once(&self.variable).chain(&self.other_sources);
        sources.all(|name| value(variables, name).is_none())
    }
}
