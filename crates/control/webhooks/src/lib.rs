//! Calls webhooks.
