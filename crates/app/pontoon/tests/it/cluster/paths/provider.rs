//! A router between all machines, whose firewall and links no machine can see.

use std::net::Ipv4Addr;
use std::process::Command;

use pontoon_network::Netns;

use crate::harness::require;
use crate::world::{CommandOutput, World};

pub(super) struct Provider(Netns);

impl Provider {
    /// Takes the first machine's link to the host. Each machine keeps its address, on a link of its
    /// own, which packets cross one by one, as on a wire.
    pub(super) fn between(world: &World, machines: &[&str]) -> Self {
        let provider = Self(Netns::create().unwrap());
        let namespace = |machine: &str| format!("/proc/{}/ns/net", world.pid(machine));
        let [first, second, third, _] = world.address(machines[0]).octets();
        let gateway = Ipv4Addr::new(first, second, third, 254);
        provider.run(&format!(
            "nsenter --net={machine} ip link set eth0 netns {own}
             ip link set eth0 up
             ip address add {gateway}/24 dev eth0
             echo 1 > /proc/sys/net/ipv4/ip_forward
             echo 1 > /proc/sys/net/ipv4/conf/all/proxy_arp
             nft 'table ip provider {{
                 chain passing {{ type filter hook forward priority 0; }}
                 chain own {{ type filter hook output priority 0; }}; }}'",
            machine = namespace(machines[0]),
            own = provider.0.path_for_others().display(),
        ));

        for machine in &machines[1..] {
            world.run_inside(machine, &["ip", "link", "delete", "eth0"]).expect_ok();
        }
        for machine in machines {
            let (namespace, address) = (namespace(machine), world.address(machine));
            provider.run(&format!(
                "ip link add to-{machine} up type veth peer name line netns {namespace}
                 ip address add {gateway} peer {address} dev to-{machine}
                 echo 0 > /proc/sys/net/ipv4/neigh/to-{machine}/proxy_delay
                 nsenter --net={namespace} sh -ec 'ip link set line name eth0 gso_max_segs 1 up
                     ip address add {address}/32 dev eth0
                     ip route add default via {gateway} dev eth0 onlink'"
            ));
        }
        provider
    }

    /// Drops the packets that match, in the language of nftables.
    pub(super) fn drop_packets(&self, matching: &str) {
        self.run(&format!("nft 'add rule ip provider passing {matching} drop'"));
    }

    /// Lowers the MTU from and to a machine.
    pub(super) fn narrow(&self, machine: &str, mtu: u32, sends_icmp: bool, passes_fragments: bool) {
        self.run(&format!(
            "ip -oneline route | grep ' dev to-' | while read -r address _ link _; do
                 ip route add $address dev $link mtu lock {mtu} table 1
                 [ $link != to-{machine} ] || ip rule add to $address table 1
             done
             ip rule add iif to-{machine} table 1"
        ));
        if !sends_icmp {
            self.run("nft add rule ip provider own icmp type destination-unreachable drop");
        }

        // This router makes its own fragments after the filter.
        for link in ["iifname", "oifname"].into_iter().filter(|_| !passes_fragments) {
            self.drop_packets(&format!("{link} to-{machine} ip frag-off & 0x3fff != 0"));
            self.drop_packets(&format!("{link} to-{machine} ip length > {mtu}"));
        }
    }

    fn run(&self, script: &str) {
        let mut command = Command::new(require("nsenter"));
        command.arg(format!("--net={}", self.0.path_for_others().display()));
        CommandOutput::from(command.args(["sh", "-ec", script]).output().unwrap()).expect_ok();
    }
}
