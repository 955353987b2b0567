//! Netlink: requests, dumps and batches over one socket.

mod attribute;
mod message;
pub(crate) mod nfta;
mod socket;

pub(crate) use attribute::{Attribute, attributes, be_u16, be_u32, be_u64, ip, ipv4, ne_u32, text};
pub(crate) use message::NetlinkMessage;
pub(crate) use socket::{NetlinkFamily, NetlinkResponse, NetlinkSocket, responses};
