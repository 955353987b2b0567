//! Streams between two real devices, with nothing in the place of WireGuard. They need root.

use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use gotatun::packet::PacketBufPool;
use gotatun::tun::{IpRecv, IpSend};
use pontoon_network::Netns;
use pontoon_test_support::{find_program, is_root};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpSocket;

use super::{Offload, Tun, TunReader, TunWriter};

const MTU: usize = 1_420;
const STREAM_BYTES: usize = 1 << 20;
const DEADLINE: Duration = Duration::from_secs(60);

fn shell(netns: &Netns, script: &str) -> Vec<u8> {
    let output = netns.run(|| Command::new("sh").args(["-ec", script]).output()).unwrap().unwrap();
    assert!(output.status.success(), "{output:?}");
    output.stdout
}

/// A namespace with a tun device, and VXLAN above it.
fn node(own: u8, other: u8, limit: Offload) -> (Netns, Tun) {
    let netns = Netns::create().unwrap();
    let mut tun = netns.run(|| Tun::open("tun")).unwrap().unwrap();
    tun.limit = tun.limit.min(limit);

    let script = format!(
        "ip link set tun up mtu {MTU}
         ip address add 10.0.0.{own}/24 dev tun
         ip link add overlay up type vxlan id 1 dstport 4789 remote 10.0.0.{other} dev tun
         ip address add 10.1.0.{own}/24 dev overlay
         ip address add fd00::{own}/64 dev overlay nodad"
    );
    shell(&netns, &script);
    (netns, tun)
}

async fn forward(mut reader: TunReader, mut writer: TunWriter) {
    let mut pool = PacketBufPool::new(0);
    while let Ok(packets) = reader.recv(&mut pool).await {
        for packet in packets {
            writer.send(packet).await.unwrap();
        }
    }
}

fn written_frames(netns: &Netns) -> u64 {
    let links = shell(netns, "ip -json -stats link show tun");
    let links: serde_json::Value = serde_json::from_slice(&links).unwrap();
    links[0]["stats64"]["rx"]["packets"].as_u64().unwrap()
}

/// Returns what the server has received.
async fn transfer(client: &Netns, server: &Netns, address: SocketAddr, data: &[u8]) -> Vec<u8> {
    let open = if address.is_ipv4() { TcpSocket::new_v4 } else { TcpSocket::new_v6 };
    let [client, server] = [client, server].map(|netns| netns.run(open).unwrap().unwrap());
    server.bind(address).unwrap();
    let listener = server.listen(1).unwrap();

    let mut received = Vec::new();
    let send = async { client.connect(address).await?.write_all(data).await };
    let receive = async { listener.accept().await?.0.read_to_end(&mut received).await };
    tokio::try_join!(send, receive).unwrap();
    received
}

#[tokio::test]
async fn streams_arrive_intact_and_merged_with_each_offload() {
    if !is_root() || find_program("ip").is_none() {
        return;
    }
    let mut data = vec![0_u8; STREAM_BYTES];
    rand::fill(data.as_mut_slice());

    for limit in [Offload::Tcp, Offload::Udp, Offload::TcpInVxlan] {
        let ((client, client_tun), (server, server_tun)) = (node(1, 2, limit), node(2, 1, limit));
        let merges_vxlan = server_tun.limit > Offload::Tcp;
        let (client_writer, client_reader) = client_tun.split().unwrap();
        let (server_writer, server_reader) = server_tun.split().unwrap();
        tokio::spawn(forward(client_reader, server_writer));
        tokio::spawn(forward(server_reader, client_writer));

        for (address, is_merged) in
            [("10.0.0.2:80", true), ("10.1.0.2:80", merges_vxlan), ("[fd00::2]:80", merges_vxlan)]
        {
            let before = written_frames(&server);
            let received = transfer(&client, &server, address.parse().unwrap(), &data);
            let received = tokio::time::timeout(DEADLINE, received).await.unwrap();
            assert!(received == data, "{limit:?} {address}");

            let frames = written_frames(&server) - before;
            let has_fewer_frames = frames < (STREAM_BYTES / MTU) as u64;
            assert_eq!(has_fewer_frames, is_merged, "{limit:?} {address}: {frames}");
        }
    }
}
