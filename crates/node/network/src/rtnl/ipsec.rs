//! The host's IPsec policies (`ip xfrm policy`).

use ipnet::Ipv4Net;

use super::{DUMP, INET};
use crate::netlink::{NetlinkFamily, NetlinkMessage, NetlinkSocket, attributes, ipv4};
use crate::{NetworkError, Result};

/// `XFRM_MSG_GETPOLICY`
const GET_POLICY: u16 = 0x15;
/// Bytes of `xfrm_userpolicy_info`, which begins with the destination, and offsets in it.
const INFO: usize = 168;
const FAMILY: usize = 40;
const DESTINATION_PREFIX: usize = 42;
const DIRECTION: usize = 160;
/// `XFRM_POLICY_OUT`
const OUTGOING: u8 = 1;
/// `XFRMA_TMPL`. A policy without a template lets packets bypass IPsec.
const TEMPLATE: u16 = 5;

/// The destinations to which the calling thread's namespace encrypts some packets.
pub(crate) fn protected_ranges() -> Result<Vec<Ipv4Net>> {
    let mut socket = match NetlinkSocket::open(NetlinkFamily::Ipsec) {
        Err(NetworkError::Socket(error)) if error.raw_os_error() == Some(libc::EPROTONOSUPPORT) => {
            return Ok(Vec::new());
        }
        socket => socket?,
    };

    let request = NetlinkMessage::new(GET_POLICY, DUMP, &[], "list the IPsec policies");
    socket.dump(request, |response| {
        let (info, rest) = response.payload.split_at_checked(INFO)?;
        let protects = u16::from_ne_bytes([info[FAMILY], info[FAMILY + 1]]) == u16::from(INET)
            && info[DIRECTION] == OUTGOING
            && attributes(rest).any(|attribute| attribute.kind == TEMPLATE);
        Ipv4Net::new(ipv4(info)?, info[DESTINATION_PREFIX]).ok().filter(|_| protects)
    })
}
