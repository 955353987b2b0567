//! Users from an OpenID Connect provider: its ID tokens, its keys, and the exchange with which a
//! browser gets a token. The caller gives the time, in seconds since the epoch.

mod claims;
mod code_flow;
mod error;
#[cfg(any(test, feature = "fake-issuer"))]
mod fake_issuer;
mod https;
mod keys;
mod provider;
mod settings;
#[cfg(test)]
mod tests;
mod token;

pub use claims::OidcUser;
pub use code_flow::CodeFlow;
pub use error::OidcError;
#[cfg(any(test, feature = "fake-issuer"))]
pub use fake_issuer::FakeIssuer;
pub use provider::{CurrentProvider, Provider};
pub use settings::OidcSettings;
pub use token::IdToken;
