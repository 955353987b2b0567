//! The segments of this node in the kernel: the blocking implementation of [`super::Segments`].

use super::{SegmentPort, SegmentSpec, mounts};
use crate::links::{Links, SEGMENT_VXLAN};
use crate::netlink::{NetlinkFamily, NetlinkSocket};
use crate::nft::{CheckedVniGuard, GuardedSegment, MemberGuard, SegmentGuard};
use crate::{Netns, NetworkError, PeerPaths, PolicyGuard, Result, ServiceRules};
use ipnet::Ipv4Net;
use std::collections::BTreeSet;
use std::collections::btree_map::{BTreeMap, Entry};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

/// The names of the nftables tables in a segment's namespace.
const OVERLAY: &str = "overlay";
const SERVICES: &str = "services";
const MEMBERS: &str = "members";
const POLICIES: &str = "policies";

/// All segments of this node.
#[derive(Debug)]
pub(super) struct SegmentTable {
    owner: String,
    /// The directory with the mounts of the namespaces.
    dir: PathBuf,
    /// A socket in the host's namespace, from which the VXLAN devices are created.
    host: NetlinkSocket,
    guard: SegmentGuard,
    segments: BTreeMap<String, OpenSegment>,
}

impl SegmentTable {
    /// Opens the calling thread's namespace as that of the host, and the segments in `dir`.
    pub(super) fn open(owner: &str, dir: &Path) -> Result<Self> {
        let mut table = Self {
            owner: owner.to_owned(),
            dir: dir.to_owned(),
            host: NetlinkSocket::open(NetlinkFamily::Route)?,
            guard: SegmentGuard::new(&format!("{owner}-segments"))?,
            segments: BTreeMap::new(),
        };
        for id in mounts::list(dir)? {
            let adopted = match table.adopt(&id) {
                // The namespace was lost in a reboot, and its file is left.
                Ok(false) => mounts::release(&dir.join(&id)),
                adopted => adopted,
            };
            if let Err(error) = adopted {
                tracing::warn!(%error, id, "cannot open the segment of an earlier process");
            }
        }
        Ok(table)
    }

    /// Opens a segment that an earlier process has created; false if there is none.
    fn adopt(&mut self, id: &str) -> Result<bool> {
        let Some(netns) = mounts::find(&self.dir.join(id))? else { return Ok(false) };
        self.segments.insert(id.to_owned(), OpenSegment::open(&self.owner, &netns)?);
        self.guard.invalidate();
        Ok(true)
    }

    pub(super) fn find(&mut self, id: &str) -> Option<&mut OpenSegment> {
        self.segments.get_mut(id)
    }

    pub(super) fn segment(&mut self, id: &str) -> Result<&mut OpenSegment> {
        self.find(id).ok_or_else(|| NetworkError::NoSuchSegment(id.to_owned()))
    }

    pub(super) fn ensure(&mut self, id: &str, spec: &SegmentSpec) -> Result<()> {
        let overlay = (spec.vni != 0).then_some((spec.port, spec.vni));
        self.free_vni(id, overlay)?;
        let path = self.dir.join(id);
        let segment = match self.segments.entry(id.to_owned()) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let netns = mounts::find(&path)?.map_or_else(Netns::create, Ok)?;
                self.guard.invalidate();
                entry.insert(OpenSegment::open(&self.owner, &netns)?)
            }
        };
        // The namespace is new, or another program has unmounted it.
        if !segment.is_mounted_at(&path)? {
            mounts::keep(segment.links.netns(), &self.dir, &path)?;
        }
        if std::mem::replace(&mut segment.overlay, overlay) != overlay {
            self.guard.invalidate();
        }
        if overlay.is_none() {
            segment.remote.clear();
        }
        // Create the filter before the device.
        self.sync_guard()?;
        match self.segments.get_mut(id) {
            Some(segment) => segment.ensure(spec, &mut self.host),
            None => Err(NetworkError::NoSuchSegment(id.to_owned())),
        }
    }

    /// Removes another segment that has the VNI: its network was deleted, and the VNI given to this
    /// one. Fails if that segment still has pods.
    fn free_vni(&mut self, id: &str, overlay: Option<(u16, u32)>) -> Result<()> {
        let Some((_, vni)) = overlay else { return Ok(()) };
        let mut segments = self.segments.iter();
        let same = segments.find(|(other, segment)| *other != id && segment.overlay == overlay);
        let Some((other, segment)) = same else { return Ok(()) };
        if segment.attachments()?.is_empty() {
            let other = other.clone();
            return self.remove(&other).map(drop);
        }
        let problem = format!("{vni} still belongs to the segment {other}; remove that first");
        Err(NetworkError::Invalid { field: "vni", problem })
    }

    /// Sets the members on other nodes; returns the addresses of those that have left since the
    /// services were last written.
    pub(super) fn set_members(
        &mut self,
        id: &str,
        remote: BTreeMap<Ipv4Addr, Ipv4Addr>,
    ) -> Result<BTreeSet<Ipv4Net>> {
        let segment = self.segment(id)?;
        if segment.overlay.is_none() && !remote.is_empty() {
            let problem = format!("the segment {id} is of this node alone (VNI 0)");
            return Err(NetworkError::Invalid { field: "remote", problem });
        }
        segment.left.extend(segment.remote.keys().copied().map(Ipv4Net::from));
        segment.left.retain(|member| !remote.contains_key(&member.addr()));
        if segment.remote != remote {
            segment.remote = remote;
            self.guard.invalidate();
        }
        self.sync_guard()?;
        let segment = self.segment(id)?;
        segment.links.set_remote_members(&segment.remote, &segment.paths)?;
        Ok(segment.left.clone())
    }

    /// Accepts VXLAN packets of the segments only from nodes with members.
    fn sync_guard(&mut self) -> Result<()> {
        let segments = self.segments.values().filter_map(|segment| {
            let (port, vni) = segment.overlay?;
            Some(GuardedSegment { port, vni, members: &segment.remote })
        });
        self.guard.set(segments)
    }

    pub(super) fn list(&self) -> Vec<String> {
        self.segments.keys().cloned().collect()
    }

    pub(super) fn remove(&mut self, id: &str) -> Result<bool> {
        if !self.segments.contains_key(id) {
            self.adopt(id)?;
        }
        if let Some(segment) = self.find(id) {
            // Containers may have copies of the mount, and would keep the namespace alive.
            segment.links.cleanup()?;
        }
        let had_file = mounts::release(&self.dir.join(id))?;
        let was_open = self.segments.remove(id).is_some();
        if was_open {
            self.guard.invalidate();
            self.sync_guard()?;
        }
        Ok(had_file || was_open)
    }

    pub(super) fn cleanup(&mut self) -> Result<usize> {
        let mut ids: BTreeSet<String> = mounts::list(&self.dir)?.into_iter().collect();
        ids.extend(self.list());
        let mut removed = 0;
        for id in ids {
            removed += usize::from(self.remove(&id)?);
        }
        self.guard.remove()?;
        mounts::remove_directory(&self.dir);
        Ok(removed)
    }
}

/// A segment with its open sockets, which are in its namespace.
#[derive(Debug)]
pub(super) struct OpenSegment {
    links: Links,
    guard: MemberGuard,
    vni_guard: CheckedVniGuard,
    services: ServiceRules,
    /// Its sockets are only open while the segment has filtered members.
    policies: Option<PolicyGuard>,
    /// UDP port and VNI; `None` for a network of this node alone.
    overlay: Option<(u16, u32)>,
    /// The members on other nodes, each with its node's underlay address.
    remote: BTreeMap<Ipv4Addr, Ipv4Addr>,
    paths: PeerPaths,
    /// Former members on other nodes, to which services may still lead. Kept if a change of the
    /// members fails, so that the next try resets the connections to them.
    left: BTreeSet<Ipv4Net>,
}

impl OpenSegment {
    /// Opens a namespace, and reads what an earlier process has configured there.
    fn open(owner: &str, netns: &Netns) -> Result<Self> {
        netns.run(|| {
            let links = Links::new(owner)?;
            Ok(Self {
                overlay: links.segment_vxlan()?.map(|vxlan| (vxlan.port, vxlan.vni)),
                remote: links.remote_members()?,
                paths: PeerPaths::new(),
                left: BTreeSet::new(),
                guard: MemberGuard::new(MEMBERS)?,
                vni_guard: CheckedVniGuard::new(OVERLAY)?,
                services: ServiceRules::new(SERVICES)?,
                policies: None,
                links,
            })
        })?
    }

    fn is_mounted_at(&self, path: &Path) -> Result<bool> {
        match mounts::find(path)? {
            Some(mounted) => mounted.is_same(self.links.netns()),
            None => Ok(false),
        }
    }

    fn ensure(&mut self, spec: &SegmentSpec, host: &mut NetlinkSocket) -> Result<()> {
        if spec.vni != 0 {
            self.vni_guard.set(SEGMENT_VXLAN, spec.vni)?;
        }
        // Each group of sysctls would otherwise enter the namespace on a thread of its own.
        self.links.run_inside(|| self.links.ensure_segment(spec, host))??;
        self.paths.clone_from(&spec.paths);
        self.links.set_remote_members(&self.remote, &self.paths)?;
        self.sync_ports()
    }

    pub(super) fn attach(&mut self, port: &SegmentPort) -> Result<()> {
        self.links.attach_member(port)?;
        self.sync_ports()
    }

    pub(super) fn detach(&mut self, tag: &str) -> Result<bool> {
        let was_attached = self.links.detach_member(tag)?;
        if was_attached {
            self.sync_ports()?;
        }
        Ok(was_attached)
    }

    /// Lets each member send from its own address.
    fn sync_ports(&mut self) -> Result<()> {
        let ports = self.links.member_ports()?;
        self.guard.set(ports.iter().map(|port| (port.index, port.address)).collect())
    }

    pub(super) fn attachments(&self) -> Result<BTreeMap<String, Ipv4Addr>> {
        let ports = self.links.member_ports()?;
        Ok(ports.into_iter().map(|port| (port.tag, port.address)).collect())
    }

    /// Forgets the members that have left, as the services have been written since.
    pub(super) fn forget_left(&mut self) {
        self.left.clear();
    }

    /// The guard of NetworkPolicies. It is kept for the next call if it `is_needed`.
    pub(super) fn policies(&mut self, is_needed: bool) -> Result<PolicyGuard> {
        let guard = match self.policies.take() {
            Some(guard) => guard,
            None => self.links.netns().run(|| PolicyGuard::new(POLICIES))??,
        };
        self.policies = is_needed.then(|| guard.clone());
        Ok(guard)
    }

    pub(super) fn services(&self) -> ServiceRules {
        self.services.clone()
    }
}
