//! Certificates from ACME servers, such as Let's Encrypt.
//!
//! [`plan`] is pure, and says what is due for a certificate. [`Client`] takes one step of an order
//! at a time, and keeps nothing between two steps: the caller stores the [`Record`], so that
//! another process can take the next step.

mod budget;
mod client;
mod config;
mod dns;
mod failure;
mod hosts;
mod keys;
mod plan;
mod self_check;
mod state;
mod transport;

pub use budget::{Budget, PREVIEWS_MAX};
pub use client::{Client, Progress, register, terms_of_service};
pub use config::{
    CLOUDFLARE, CloudflareLogin, Config, DnsConfig, DnsLogin, ExternalAccount, LETS_ENCRYPT,
    LETS_ENCRYPT_TERMS, Trial,
};
pub use dns::{DnsUpdater, TsigKey, TxtRecord};
pub use failure::{Failure, FailureKind};
pub use keys::{certificate_id, new_account_key, new_certificate_key, self_signed};
pub use plan::{Certificate, RenewalCheck, SecretState, Situation, Step, plan};
pub use self_check::wait_for_answers;
pub use state::{
    Account, Backoff, Issued, Leftover, Order, PreviewUse, Record, RenewalWindow, Request,
    STATE_KEY, Stored,
};
