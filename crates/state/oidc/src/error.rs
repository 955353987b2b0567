//! Why nobody is signed in.

/// Why a token or a code names no user.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OidcError {
    /// What the client has sent is wrong.
    #[error("{0}")]
    Invalid(String),
    /// The issuer does not respond, or not as it should. The text may name its addresses.
    #[error("{0}")]
    Issuer(String),
}

pub(crate) fn invalid(why: impl Into<String>) -> OidcError {
    OidcError::Invalid(why.into())
}
