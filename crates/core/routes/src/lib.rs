//! The routes of the proxy: the route table ([`table`]), how a request finds its route there
//! ([`path`], [`table::RouteTable::find`]), and the translation of Ingresses ([`ingress`]) and of
//! Gateway API ([`gateway`]) into one table ([`compiler`]). Pure, so that managers report the same
//! problems that nodes meet.

pub mod certificate;
mod challenge;
pub mod claim;
pub mod compiler;
pub mod gateway;
pub mod ingress;
pub mod path;
pub mod table;
pub mod template;
