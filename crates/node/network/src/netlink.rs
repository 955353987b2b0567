//! Netlink: requests, dumps and batches over one socket.

// One blocking encoder serves rtnetlink, nftables and conntrack. The `rtnetlink` crate is
// asynchronous, and its connection stays in the namespace of the thread that opened it, while much
// of our work runs on short-lived threads in a pod's namespace. nftables needs an encoder anyway.
// Attributes that we don't use aren't decoded.

mod attribute;
mod message;
pub(crate) mod nfta;
mod socket;

pub(crate) use attribute::{Attribute, attributes, be_u16, be_u32, be_u64, ip, ipv4, ne_u32, text};
pub(crate) use message::NetlinkMessage;
pub(crate) use socket::{NetlinkFamily, NetlinkResponse, NetlinkSocket, responses};
