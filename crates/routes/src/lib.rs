//! The route table of the proxy.
