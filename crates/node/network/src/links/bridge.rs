//! The bridge whose ports are the pods' veths.

use super::{Links, check_mtu, check_name, ipv6};
use crate::netlink::NetlinkSocket;
use crate::rtnl::{address, link};
use crate::sysctl::Setting;
use crate::{Bridge, LinkKind, NetworkError, Result, mac};

/// The values of `rp_filter`. With the strict one, pods cannot spoof their source address.
pub(super) const STRICT_REVERSE_PATH: &str = "1";
pub(super) const LOOSE_REVERSE_PATH: &str = "2";

impl Links {
    /// Creates or updates the bridge. Only differences are written, since every write sends a
    /// notification.
    pub(crate) fn ensure_bridge(&self, bridge: &Bridge) -> Result<()> {
        check_name(&bridge.name)?;
        check_mtu(bridge.mtu)?;
        // A bridge without a fixed MAC takes the lowest one of its ports, and so changes with them.
        let mac = mac::of(bridge.address.addr());
        let mut socket = self.socket();
        let existing = link::find(&mut socket, &bridge.name)?;
        // A new bridge learns MACs from link-local frames, and so does one that an earlier version
        // created.
        let learns_link_local = existing.as_ref().is_none_or(link::LinkDetails::learns_link_local);
        match existing {
            None => link::add_bridge(&mut socket, &bridge.name, mac, bridge.mtu)?,
            Some(existing) if existing.link.kind != LinkKind::Bridge => {
                let problem = format!("{:?} exists and is not a bridge", bridge.name);
                return Err(NetworkError::Invalid { field: "bridge", problem });
            }
            Some(existing) => link::correct(&mut socket, &existing.link, mac, bridge.mtu)?,
        }
        let index = self.claim(&mut socket, &bridge.name)?;
        if learns_link_local {
            link::disable_link_local_learning(&mut socket, index)?;
        }
        address::set(&mut socket, index, &[bridge.address])?;
        drop(socket);
        self.set_sysctls(&bridge.name, STRICT_REVERSE_PATH)
    }

    /// Marks a link as ours and sets it up, unless that was done before. Returns its index.
    pub(super) fn claim(&self, socket: &mut NetlinkSocket, name: &str) -> Result<u32> {
        let details = link::find(socket, name)?;
        let link = details.ok_or_else(|| NetworkError::NoSuchLink(name.to_owned()))?.link;
        let alias = self.alias("");
        if link.alias.as_ref() != Some(&alias) {
            link::set_alias(socket, link.index, &alias)?;
        }
        if !link.up {
            link::set_up(socket, link.index)?;
        }
        Ok(link.index)
    }

    /// Attaches pods' veths that have lost their bridge to this one.
    pub(crate) fn reattach_ports(&self, bridge: &str) -> Result<usize> {
        let links = self.links()?;
        let mut socket = self.socket();
        let bridge = link::index(&mut socket, bridge)?;
        // The links of pods have a tag, and no others.
        let is_pod = |alias: &str| self.tag(alias).is_some_and(|tag| !tag.is_empty());
        let mut count = 0;
        for link in links.iter().filter(|link| link.kind == LinkKind::Veth && link.master.is_none())
        {
            if link.alias.as_deref().is_some_and(is_pod) {
                let attached = link::set_master(&mut socket, link.index, bridge)
                    .and_then(|()| link::set_hairpin(&mut socket, link.index));
                match attached {
                    Ok(()) => count += 1,
                    // Its pod was removed in the meantime.
                    Err(error) if error.is_missing() => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(count)
    }

    /// Sets `route_localnet` on these links, so that 127.0.0.1 can reach pods. The services' table
    /// must exist first: without its rules, pods could reach services on the host's loopback.
    pub(crate) fn route_loopback(&self, links: &[String]) -> Result<()> {
        self.run_inside(|| {
            for name in links {
                Setting::new(format!("ipv4/conf/{name}/route_localnet"), "1").try_set();
            }
        })
    }

    /// Sets the sysctls of our links: no ICMP redirects, no IPv6 without dual stack, and reverse path filtering.
    pub(super) fn set_sysctls(&self, name: &str, reverse_path_filter: &'static str) -> Result<()> {
        self.run_inside(|| {
            Setting::new(format!("ipv4/conf/{name}/send_redirects"), "0").try_set();
            Setting::new(format!("ipv4/conf/{name}/rp_filter"), reverse_path_filter).try_set();
            ipv6::keep_off(name);
        })
    }
}
