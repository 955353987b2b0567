//! The device of the tunnel between nodes: the kernel's WireGuard, or the tun device of a process.

use ipnet::Ipv4Net;

use super::bridge::LOOSE_REVERSE_PATH;
use super::{Links, check_mtu, check_name};
use crate::rtnl::{address, link};
use crate::wireguard::KernelWireGuard;
use crate::{LinkKind, Result};

impl Links {
    pub(crate) fn ensure_wireguard(&self, name: &str) -> Result<bool> {
        check_name(name)?;
        let mut socket = self.socket();
        if let Some(existing) = link::find(&mut socket, name)? {
            return Ok(existing.link.kind == LinkKind::Other(link::WIREGUARD.to_owned()));
        }

        match link::add_wireguard(&mut socket, name) {
            Err(error) if error.is_unsupported() => Ok(false),
            result => result.map(|()| true),
        }
    }

    pub(crate) fn set_up_tunnel(&self, name: &str, addresses: &[Ipv4Net], mtu: u32) -> Result<()> {
        check_mtu(mtu)?;
        self.set_sysctls(name, LOOSE_REVERSE_PATH)?;

        let mut socket = self.socket();
        let index = self.claim(&mut socket, name)?;
        if let Some(details) = link::find(&mut socket, name)? {
            link::correct_mtu(&mut socket, &details.link, mtu)?;
        }
        address::set(&mut socket, index, addresses)
    }

    /// Runs `f` with the kernel's WireGuard, which the first call opens in this namespace.
    pub(crate) fn with_wireguard<T>(
        &self,
        f: impl FnOnce(&mut KernelWireGuard) -> Result<T>,
    ) -> Result<T> {
        let mut slot = self.wireguard.lock();
        let mut kernel = match slot.take() {
            Some(kernel) => kernel,
            None => self.run_inside(KernelWireGuard::open)??,
        };

        // A module that is loaded again has another family, so an error closes the socket.
        let result = f(&mut kernel)?;
        *slot = Some(kernel);
        Ok(result)
    }
}
