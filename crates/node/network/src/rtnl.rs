//! rtnetlink: links, addresses, routes, routing rules and neighbours, in the socket's namespace.

pub(crate) mod address;
pub(crate) mod ipsec;
pub(crate) mod link;
pub(crate) mod lookup;
pub(crate) mod neighbour;
pub(crate) mod route;
pub(crate) mod rule;

use libc::{NLM_F_CREATE, NLM_F_DUMP, NLM_F_EXCL, NLM_F_REPLACE};
use pontoon_ip_family::IpFamily;

/// Create; fails if the object exists.
const NEW: u16 = (NLM_F_CREATE | NLM_F_EXCL) as u16;
/// Create or replace.
const REPLACE: u16 = (NLM_F_CREATE | NLM_F_REPLACE) as u16;
/// List all objects.
const DUMP: u16 = NLM_F_DUMP as u16;
/// Address families, as a byte of the headers.
const INET: u8 = libc::AF_INET as u8;
const INET6: u8 = libc::AF_INET6 as u8;
const BRIDGE: u8 = libc::AF_BRIDGE as u8;

pub(crate) fn family_number(family: IpFamily) -> u8 {
    match family {
        IpFamily::V4 => INET,
        IpFamily::V6 => INET6,
    }
}
