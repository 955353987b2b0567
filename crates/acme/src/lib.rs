//! Certificates from ACME servers.
