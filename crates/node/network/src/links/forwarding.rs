//! IPv4 forwarding, for the whole host or per link.
//!
//! The kernel forwards a packet if the sysctl `forwarding` is set on the link by which it arrives.
//! `net.ipv4.ip_forward` sets it on all links. A node leaves that sysctl alone, and sets
//! `forwarding` per link. It marks these links with the sysctl `tag`, which the kernel itself does
//! not use. New links inherit both from `default`. So a node that starts later can tell its own
//! settings from those of the host.

// We enable forwarding per device and leave `ip_forward` alone, because other programs that find it
// on silently come to rely on it, so `leave` couldn't restore it. It also still tells us whether
// anyone else wants a router. Someone who enables forwarding for one device later needs
// `--forward-from`. Local machines do set `ip_forward`, as Docker does, and it stays on.

use super::Links;
use crate::sysctl::{self, Setting};
use crate::{HostForwarding, NetworkError, Result};
use std::collections::BTreeSet;
use std::io;

const HOST: &str = "ipv4/ip_forward";
/// The directory of the links' settings, those of `all`, and the `default` of new links.
const LINKS: &str = "ipv4/conf";
const DEFAULT: &str = "default";
/// The value of `tag` on links where a node has enabled forwarding. Any number would do; this is
/// the managers' port.
const TAG: &str = "2377";

fn forwarding_setting(link: &str, value: &'static str) -> Setting {
    Setting::new(format!("{LINKS}/{link}/forwarding"), value)
}

fn tag_setting(link: &str, value: &'static str) -> Setting {
    Setting::new(format!("{LINKS}/{link}/tag"), value)
}

/// Sets the tag of one link, or the default for new links. The kernel also copies a new default to
/// existing links whose own tag was never written. So these are pinned to their present one first.
fn set_tag(link: &str, value: &'static str) -> Result<()> {
    let tag = tag_setting(link, value);
    if link == DEFAULT && !tag.is_set() {
        for other in sysctl::list(LINKS)?.iter().filter(|other| *other != DEFAULT) {
            // An error means that the link was deleted in the meantime.
            let _link_was_deleted = sysctl::pin(&format!("{LINKS}/{other}/tag"));
        }
    }
    tag.set()
}

/// Whether forwarding is enabled on the whole host.
fn is_router() -> bool {
    forwarding_setting("all", "1").is_set()
}

impl Links {
    /// Where forwarding was enabled by something other than a node.
    pub(crate) fn host_forwarding(&self) -> Result<HostForwarding> {
        let links = self.links()?;
        let mut guard = self.host_forwards_from.lock();
        let known = &mut *guard;
        self.run_inside(|| {
            if is_router() {
                return HostForwarding::All;
            }
            let mut indexes = BTreeSet::new();
            for link in links {
                // When the host creates such a link again, it enables forwarding again. That leaves
                // no trace, because the new link has inherited the node's settings.
                let is_recreated = known.get(&link.name).is_some_and(|index| *index != link.index);
                if is_recreated && tag_setting(&link.name, TAG).is_set() {
                    tag_setting(&link.name, "0").try_set();
                }
                let is_enabled = forwarding_setting(&link.name, "1").is_set();
                if is_enabled && !tag_setting(&link.name, TAG).is_set() {
                    indexes.insert(link.index);
                    known.insert(link.name, link.index);
                } else {
                    known.remove(&link.name);
                }
            }
            HostForwarding::Links(indexes)
        })
    }

    /// Makes the host a router.
    pub(crate) fn ensure_router(&self) -> Result<()> {
        self.run_inside(|| {
            disable_redirects();
            Setting::new(HOST, "1").set()
        })?
    }

    /// Enables forwarding on all links, present and future: replies to pods may arrive by any of
    /// them.
    pub(crate) fn ensure_forwarding(&self) -> Result<()> {
        self.run_inside(|| {
            disable_redirects();
            for_each_link(|link| {
                let forwarding = forwarding_setting(link, "1");
                if forwarding.is_set() {
                    return Ok(());
                }
                set_tag(link, TAG)?;
                forwarding.set()
            })
        })?
    }

    /// Disables forwarding on the links where a node has enabled it, unless the host has become a
    /// router.
    pub(crate) fn stop_forwarding(&self) -> Result<()> {
        self.run_inside(|| {
            for_each_link(|link| {
                if !tag_setting(link, TAG).is_set() {
                    return Ok(());
                }
                if !is_router() {
                    forwarding_setting(link, "0").set()?;
                }
                set_tag(link, "0")
            })
        })?
    }
}

/// The kernel sends ICMP redirects if either this setting or the link's own is on, and pods that
/// follow one bypass NAT on the node. Other links keep their own setting.
fn disable_redirects() {
    Setting::new("ipv4/conf/all/send_redirects", "0").try_set();
}

/// Changes the settings of each link. The `default` comes first, for links that are created in the
/// meantime.
fn for_each_link(change: impl Fn(&str) -> Result<()>) -> Result<()> {
    change(DEFAULT)?;
    for link in sysctl::list(LINKS)?.iter().filter(|link| *link != "all" && *link != DEFAULT) {
        match change(link) {
            // The link was deleted in the meantime.
            Err(NetworkError::Setting { source, .. })
                if source.kind() == io::ErrorKind::NotFound => {}
            result => result?,
        }
    }
    Ok(())
}
