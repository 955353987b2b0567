//! Members that only answer others, for simulated nodes in benchmarks: thousands of them share one
//! socket. They say that they are alive, but probe nobody.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use foca::{Codec, Header, Message, PostcardCodec};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::time::timeout;

use crate::exchange::{FullState, PeerState, SwimState};
use crate::identity::Id;
use crate::member::MemberMeta;
use crate::record::GossipRecord;
use crate::runtime::MonotonicClock;
use crate::seal::{Keyring, MAX_DATAGRAM, SealPurpose};
use crate::stream::{self, FrameQuota};

/// Timeout of a state exchange that another member has started.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// The members, and what is needed to answer for them.
pub struct SimulatedMembers {
    state: FullState,
    keyring: Keyring,
    quota: FrameQuota,
    /// The incarnation in the next answer. It rises with each, which refutes all suspicions.
    incarnation: AtomicU16,
}

impl SimulatedMembers {
    /// Members with these names and addresses, and the cluster's gossip key.
    ///
    /// # Panics
    /// Without any member.
    #[must_use]
    pub fn new(members: &[(String, SocketAddr)], meta: &MemberMeta, key: &[u8; 32]) -> Arc<Self> {
        let generation =
            u64::try_from(MonotonicClock::start().now().as_millis()).unwrap_or(u64::MAX);
        let id = |(name, address): &(String, SocketAddr)| Id {
            name: name.as_str().into(),
            generation,
            address: *address,
        };
        let peer = |member: &(String, SocketAddr)| PeerState {
            id: id(member),
            incarnation: 0,
            state: SwimState::Alive,
            age_ms: 0,
        };
        let record = |(name, _): &(String, SocketAddr)| GossipRecord {
            name: name.clone(),
            generation,
            version: 1,
            left: false,
            meta: meta.clone(),
        };
        let state = FullState {
            from: members.first().map(id).expect("there is a member"),
            members: members.iter().map(peer).collect(),
            records: members.iter().map(record).collect(),
        };
        Arc::new(Self {
            state,
            keyring: Keyring::new(key),
            quota: FrameQuota::default(),
            incarnation: AtomicU16::new(1),
        })
    }

    /// Introduces the members to the one with the address `seed`, and answers for them at the port
    /// of `bind` until the future is dropped. All their addresses must lead there.
    ///
    /// # Errors
    /// When the port is taken, or the seed does not respond.
    pub async fn run(self: Arc<Self>, bind: SocketAddr, seed: SocketAddr) -> io::Result<()> {
        let udp = UdpSocket::bind(bind).await?;
        let tcp = TcpListener::bind(udp.local_addr()?).await?;
        let mut connection = TcpStream::connect(seed).await?;
        stream::send(&mut connection, &self.keyring, &self.state).await?;
        stream::receive(&mut connection, &self.keyring, &self.quota).await?;
        let mut buffer = [0; MAX_DATAGRAM + 1];
        loop {
            tokio::select! {
                received = udp.recv_from(&mut buffer) => {
                    let (length, from) = received?;
                    if let Some(answer) = self.answer(&mut buffer[..length]) {
                        udp.send_to(&answer, from).await?;
                    }
                }
                accepted = tcp.accept() => {
                    let (connection, _) = accepted?;
                    tokio::spawn(timeout(EXCHANGE_TIMEOUT, Arc::clone(&self).exchange(connection)));
                }
            }
        }
    }

    /// The answer to a ping of one of the members, or of another member through one of them.
    fn answer(&self, datagram: &mut [u8]) -> Option<Vec<u8>> {
        let plain = self.keyring.open(SealPurpose::Datagram, datagram)?;
        let header: Header<Id> = PostcardCodec.decode_header(plain).ok()?;
        let message = match header.message {
            Message::Ping(probe_number) => Message::Ack(probe_number),
            Message::PingReq { target, probe_number } => {
                Message::ForwardedAck { origin: target, probe_number }
            }
            _ => return None,
        };
        let src_incarnation = self.incarnation.fetch_add(1, Ordering::Relaxed);
        let answer = Header { src: header.dst, src_incarnation, dst: header.src, message };
        let mut data = Vec::new();
        PostcardCodec.encode_header(&answer, &mut data).ok()?;
        self.keyring.seal(SealPurpose::Datagram, &data)
    }

    /// Exchanges states with a member that has connected.
    async fn exchange(self: Arc<Self>, mut connection: TcpStream) -> io::Result<()> {
        stream::receive(&mut connection, &self.keyring, &self.quota).await?;
        stream::send(&mut connection, &self.keyring, &self.state).await
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::{Gossip, GossipConfig, GossipMember, GossipStatus};

    /// The number of workers with this status.
    fn count(members: &[GossipMember], status: GossipStatus) -> usize {
        members.iter().filter(|m| m.status == status && m.meta.role == "worker").count()
    }

    #[tokio::test]
    async fn simulated_members_stay_alive_until_they_stop() {
        let stop = CancellationToken::new();
        let loopback = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let (key, meta) = ([7; 32], MemberMeta { role: "worker".into(), ..MemberMeta::default() });
        let config = GossipConfig {
            name: "real".into(),
            advertise: loopback,
            bind: loopback,
            key,
            meta: meta.clone(),
            slowdown: 1,
        };
        let gossip = Gossip::start(config, stop.clone()).await.unwrap();
        // A free port, of which the members have to know.
        let port = pontoon_test_support::free_address();
        let members: Vec<_> = (0..40).map(|n| (format!("n{n}"), port)).collect();
        let simulated = SimulatedMembers::new(&members, &meta, &key);
        let answering = tokio::spawn(Arc::clone(&simulated).run(port, gossip.local_addr()));
        let mut seen = gossip.members();
        let probed = async {
            seen.wait_for(|members| count(members, GossipStatus::Alive) == 41).await.unwrap();
            // The real member probes one after the other. Each answer has raised the incarnation.
            while simulated.incarnation.load(Ordering::Relaxed) < 4 {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        let limit = Duration::from_secs(120);
        timeout(limit, probed).await.expect("the members are seen and probed");
        assert_eq!(count(&seen.borrow(), GossipStatus::Failed), 0);
        answering.abort();
        let failed = seen.wait_for(|members| count(members, GossipStatus::Failed) > 0);
        timeout(limit, failed).await.expect("a failure is detected").unwrap();
        stop.cancel();
    }
}
