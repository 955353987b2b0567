//! The rules of admission webhooks and policies.
