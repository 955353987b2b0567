//! The checks of the server itself.

use std::fs;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::path::Path;

use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::rpc::error_chain;
use pontoon_container::{apparmor, host};
use pontoon_network::HostAddress;
use pontoon_plugins::{KUBELET_DIR, has_kubelet};

use super::firewall::{self, FirewallNeeds};
use super::{DoctorOptions, Finding, Verdict};
use crate::host::{default_address, host_network};

/// The kernel modules that every node needs.
const MODULES: [&str; 6] = ["overlay", "bridge", "veth", "vxlan", "nf_tables", "nf_nat"];
/// What VXLAN adds to a packet.
const OVERLAY_BYTES: u32 = 50;
/// The smallest MTU with which QUIC and IPv6 work in pods.
const LEAST_POD_MTU: u32 = 1280;

pub(super) async fn examine(options: &DoctorOptions, role: NodeRole) -> Vec<Finding> {
    let cgroups = host::check_controllers().map(|version| format!("version {version}"));
    let mut findings =
        vec![Finding::of("kernel", kernel()), Finding::of("cgroups", cgroups), confinement()];
    findings.push(match options.is_member {
        true => Finding::new("ports", Verdict::Skipped, "this server's daemon has them"),
        false => Finding::of("ports", free_ports(options, role)),
    });
    findings.push(replication());
    findings.extend(foreign_kubelet().filter(|_| !options.is_member));
    let address = match host_network() {
        Ok(network) => network.default_address().await.map_err(|e| error_chain(&e)),
        Err(error) => Err(error.message),
    };
    match address {
        Ok(Some(address)) => findings.push(device(&address)),
        Ok(None) => findings.push(without_ipv4().await),
        Err(why) => findings.push(Finding::new("address", Verdict::Failed, why)),
    }
    // Other checks try the ports between nodes.
    let needs = FirewallNeeds { cluster_cidr: options.cluster_cidr, ..FirewallNeeds::default() };
    findings.push(firewall::examine(&needs).await);
    findings
}

async fn without_ipv4() -> Finding {
    match default_address().await {
        Ok(Some((address, link))) => {
            Finding::new("address", Verdict::Ok, format!("{address} on {link}, without IPv4"))
        }
        _ => Finding::new(
            "address",
            Verdict::Warning,
            "no default route found: set the node's address with --advertise-addr",
        ),
    }
}

fn kernel() -> Result<String, String> {
    host::check_kernel()?;
    let release = host::kernel_release();
    let list = |name: &str| fs::read_to_string(format!("/lib/modules/{release}/{name}")).ok();
    // A kernel without modules has no lists.
    let Some(installed) = list("modules.dep") else { return Ok(format!("Linux {release}")) };
    let mut missing = missing_modules(&(installed + &list("modules.builtin").unwrap_or_default()));
    missing.retain(|module| !Path::new("/sys/module").join(module).exists());
    match missing.is_empty() {
        true => Ok(format!("Linux {release}")),
        false => Err(format!(
            "Linux {release} lacks the modules {}: install all of its modules (Ubuntu: linux-modules-extra)",
            missing.join(", ")
        )),
    }
}

/// The required modules that are not in a list with the paths of modules.
fn missing_modules(list: &str) -> Vec<&'static str> {
    MODULES.into_iter().filter(|module| !list.contains(&format!("/{module}.ko"))).collect()
}

fn confinement() -> Finding {
    let (result, detail) = match apparmor::is_enabled().then(apparmor::check) {
        None => (Verdict::Skipped, "this kernel does not use it".to_owned()),
        Some(Ok(())) => (Verdict::Ok, format!("containers get the profile {}", apparmor::PROFILE)),
        Some(Err(why)) => (Verdict::Warning, format!("containers would have no profile: {why}")),
    };
    Finding::new("AppArmor", result, detail)
}

fn replication() -> Finding {
    if let Some(warning) = pontoon_drbd::module_warning() {
        return Finding::new("DRBD", Verdict::Warning, warning);
    }

    let ports = pontoon_drbd::PORTS;
    let (result, detail) = match pontoon_drbd::check_host() {
        Ok(()) => {
            let ports = format!("{}-{}/tcp", ports.start, ports.end - 1);
            (Verdict::Ok, format!("replicated volumes need {ports} between the nodes"))
        }
        Err(why) => (Verdict::Skipped, format!("no replicated volumes here: {why}")),
    };
    Finding::new("DRBD", result, detail)
}

/// A warning if a new node could not have the kubelet's directory. A member reports that itself.
fn foreign_kubelet() -> Option<Finding> {
    let detail = format!(
        "a kubelet or k3s uses {KUBELET_DIR}: plugins would get another directory in its place, \
         and CSI drivers that enter the host's mount namespace would not work"
    );
    has_kubelet(Path::new(KUBELET_DIR)).then(|| Finding::new("kubelet", Verdict::Warning, detail))
}

fn free_ports(options: &DoctorOptions, role: NodeRole) -> Result<String, String> {
    let DoctorOptions { ports, cluster_ports, .. } = options;
    let any = Ipv4Addr::UNSPECIFIED;
    let tcp = |port, flag| (format!("{port}/tcp"), flag, TcpListener::bind((any, port)).is_ok());
    let udp = |port, flag| (format!("{port}/udp"), flag, UdpSocket::bind((any, port)).is_ok());
    let mut all = vec![
        tcp(ports.node_api, "--node-api-port"),
        tcp(ports.gossip, "--gossip-port"),
        udp(ports.gossip, "--gossip-port"),
        udp(cluster_ports.vxlan, "--vxlan-port"),
    ];
    if role == NodeRole::Manager {
        all.extend([tcp(ports.manager, "--manager-port"), tcp(cluster_ports.kube, "--kube-port")]);
    }
    let names: Vec<&str> = all.iter().map(|(port, ..)| port.as_str()).collect();
    let taken = all.iter().filter(|(_, _, is_free)| !is_free);
    let taken: Vec<String> = taken.map(|(port, flag, _)| format!("{port} ({flag})")).collect();
    match taken.is_empty() {
        true => Ok(format!("{} are free", names.join(", "))),
        false => {
            Err(format!("in use: {}; stop the program, or choose another port", taken.join(", ")))
        }
    }
}

fn device(address: &HostAddress) -> Finding {
    let pod_mtu = address.mtu.saturating_sub(OVERLAY_BYTES);
    let found = format!(
        "{} on {}; pods get an MTU of up to {pod_mtu}",
        address.address.addr(),
        address.link
    );
    match pod_mtu < LEAST_POD_MTU {
        true => Finding::new("address", Verdict::Warning, format!("{found}, too little for QUIC")),
        false => Finding::new("address", Verdict::Ok, found),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modules_are_found_by_their_whole_name() {
        let list = "kernel/fs/overlayfs/overlay.ko.zst:\nkernel/net/bridge/bridge.ko: a/stp.ko\n\
                    kernel/drivers/net/veth.ko\nnet/nf_tables.ko\nnet/nf_nat.ko\nnet/vport-vxlan.ko";
        assert_eq!(missing_modules(list), ["vxlan"]);
    }
}
