//! A long-lived TCP connection between the pods of two machines.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};

use pontoon_network::Netns;

use super::wait::WAIT_TIMEOUT;
use super::{World, text};

/// Fills several packets, so a wrong MTU shows.
const MESSAGE_BYTES: usize = 8000;

/// Both ends of the connection.
pub(crate) struct PodConnection([TcpStream; 2]);

impl PodConnection {
    /// Connects the pods of two machines, each of which runs one pod of the built-in image.
    pub(crate) fn open(world: &World, from: &str, to: &str) -> Self {
        let pod = |machine: &str| {
            let (init, process) = (world.pid(machine), &world.pod_processes(machine)[0]);
            Netns::open(format!("/proc/{init}/root/proc/{process}/ns/net").as_ref()).unwrap()
        };
        let on_node = format!("/api/v1/namespaces/default/pods?fieldSelector=spec.nodeName={to}");
        let pods = world.api_get(&world.names[0], &on_node).unwrap();
        let address: Ipv4Addr = text(&pods["items"][0]["status"]["podIP"]).parse().unwrap();

        let listener = pod(to).run(|| TcpListener::bind((address, 0)).unwrap()).unwrap();
        let server = listener.local_addr().unwrap();
        let client = pod(from).run(|| TcpStream::connect_timeout(&server, WAIT_TIMEOUT).unwrap());
        let ends = [client.unwrap(), listener.accept().unwrap().0];
        for end in &ends {
            end.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        }
        Self(ends)
    }

    fn server(&self) -> SocketAddr {
        self.0[1].local_addr().unwrap()
    }

    /// Sends a message in each direction. Both must arrive.
    #[track_caller]
    pub(crate) fn exchange(&self) {
        let [client, server] = &self.0;
        for (mut sender, mut receiver) in [(client, server), (server, client)] {
            sender.write_all(&[1; MESSAGE_BYTES]).expect("the connection is open");
            receiver.read_exact(&mut [0; MESSAGE_BYTES]).expect("the message arrives");
        }
    }

    /// Whether messages cross the link of one end's machine without VXLAN, in both directions.
    pub(crate) fn is_direct(&self, world: &World, machine: &str) -> bool {
        let nft = |script: &str| world.run_inside(machine, &["nft", script]).expect_ok().out;
        let count = format!("ct original proto-dst {} counter", self.server().port());
        nft(&format!(
            "add table seen; add chain seen pods {{ type filter hook postrouting priority 400; }}
             add rule seen pods meta l4proto tcp iifname eth0 {count}
             add rule seen pods meta l4proto tcp oifname eth0 {count}"
        ));
        self.exchange();

        let counters = nft("list table seen");
        nft("delete table seen");
        !counters.contains("packets 0 ")
    }
}
