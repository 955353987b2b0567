//! Certificates from ACME servers, such as Let's Encrypt.
//!
//! [`plan`] is pure, and says what is due for a certificate. [`Client`] takes one step of an order
//! at a time, and keeps nothing between two steps: the caller stores the [`Record`], so that
//! another process can take the next step.

// Only the leader orders, and never in response to a handshake, so proxies need no lock or shared
// storage. Each step is stored before anything depends on it, in Secrets in `kube-system`, which
// get encryption and backups and which tenants can't read. An HTTP-01 response is the token plus
// the account's thumbprint, so no tokens are distributed. ACME has no idempotency key, so a leader
// that dies while ordering can leave one unused order, or use up a single-use account binding.
// Nothing is ordered without a quorum.

mod client;
mod dns;
mod keys;
mod plan;
mod self_check;
mod transport;

pub use client::{Client, Progress, register};
pub use dns::{DnsUpdater, TsigKey, TxtRecord};
pub use keys::{certificate_id, new_account_key, new_certificate_key, self_signed};
pub use plan::{Certificate, RenewalCheck, SecretState, Situation, Step, plan};
pub use pontoon_acme_state::budget::{Budget, PREVIEWS_MAX};
pub use pontoon_acme_state::config::{
    CLOUDFLARE, CloudflareLogin, Config, DnsConfig, DnsLogin, ExternalAccount, LETS_ENCRYPT,
    LETS_ENCRYPT_TERMS, Trial,
};
pub use pontoon_acme_state::failure::{Failure, FailureKind};
pub use pontoon_acme_state::state::{
    Account, Backoff, Issued, Leftover, Order, PreviewUse, Record, RenewalWindow, Request,
    STATE_KEY, Stored,
};
pub use self_check::wait_for_answers;
