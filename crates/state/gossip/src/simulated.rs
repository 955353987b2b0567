//! The members of simulated nodes in benchmarks: thousands of them share one socket.
//!
//! Real members get the real datagrams and exchanges. What the simulated members would say to each
//! other is computed instead: a member without power is suspected after its first probe, is down
//! after the suspicion timeout, and each rumour needs the rounds of gossip that reach everybody.
//! A join is announced once instead of many times, and real members are never suspected.

mod crowd;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::Notify;
use tokio::time::{MissedTickBehavior, interval, timeout};

use self::crowd::Crowd;
use crate::exchange::SwimState;
use crate::identity::Id;
use crate::member::MemberMeta;
use crate::runtime::{MonotonicClock, NICENESS};
use crate::seal::{Keyring, MAX_DATAGRAM, SealPurpose};
use crate::stream::{self, FrameQuota};

/// Timeout of a state exchange.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// The members, and what is needed to answer for them.
pub struct SimulatedMembers {
    crowd: Mutex<Crowd>,
    /// Notified when a join has left datagrams to send.
    announced: Notify,
    clock: MonotonicClock,
    keyring: Keyring,
    quota: FrameQuota,
}

impl SimulatedMembers {
    /// No members yet. All will have this metadata, and the cluster's gossip key.
    #[must_use]
    pub fn new(meta: MemberMeta, key: &[u8; 32]) -> Arc<Self> {
        Arc::new(Self {
            crowd: Mutex::new(Crowd::new(meta, rand::random())),
            announced: Notify::new(),
            clock: MonotonicClock::start(),
            keyring: Keyring::new(key),
            quota: FrameQuota::default(),
        })
    }

    /// Adds a member, which exchanges states with the real member at `seed`.
    ///
    /// # Errors
    /// When the seed does not respond. The member is announced all the same.
    pub async fn join(&self, name: &str, address: SocketAddr, seed: SocketAddr) -> io::Result<()> {
        let id = Id { name: name.into(), generation: self.now(), address };
        let state = self.crowd.lock().add(id.clone());

        let exchange = async {
            let mut connection = TcpStream::connect(seed).await?;
            stream::send(&mut connection, &self.keyring, &state).await?;
            if self.crowd.lock().knows_real_members() {
                // A real node decodes the state with its own CPU.
                return tokio::io::copy(&mut connection, &mut tokio::io::sink()).await.map(drop);
            }
            self.receive_state(&mut connection).await
        };
        let result = timeout(EXCHANGE_TIMEOUT, exchange).await;

        self.crowd.lock().announce(&id.name);
        self.announced.notify_one();
        result?
    }

    /// Makes a member ignore all datagrams. The caller must drop the connections to its address.
    pub fn power_off(&self, name: &str) {
        self.crowd.lock().power_off(&name.into(), self.now());
    }

    /// Answers for the members at the port of `bind` until the future is dropped. All their
    /// addresses must lead there. The calling thread gets the priority of real gossip.
    ///
    /// # Errors
    /// When the port is taken, or its sockets fail.
    pub async fn run(self: Arc<Self>, bind: SocketAddr) -> io::Result<()> {
        rustix::process::setpriority_process(None, NICENESS).ok();
        let udp = UdpSocket::bind(bind).await?;
        let tcp = TcpListener::bind(udp.local_addr()?).await?;
        let tuning = self.crowd.lock().tuning;
        let [mut probes, mut rounds] = [tuning.probe_ms, tuning.gossip_ms].map(|period| {
            let mut timer = interval(Duration::from_millis(period));
            timer.set_missed_tick_behavior(MissedTickBehavior::Skip);
            timer
        });

        let mut buffer = [0; MAX_DATAGRAM + 1];
        loop {
            tokio::select! {
                length = udp.recv(&mut buffer) => {
                    let sealed = &mut buffer[..length?];
                    if let Some(datagram) = self.keyring.open(SealPurpose::Datagram, sealed) {
                        self.crowd.lock().receive(datagram);
                    }
                }
                accepted = tcp.accept() => {
                    let (connection, _) = accepted?;
                    tokio::spawn(timeout(EXCHANGE_TIMEOUT, Arc::clone(&self).exchange(connection)));
                }
                _ = probes.tick() => self.crowd.lock().probe(),
                _ = rounds.tick() => self.crowd.lock().gossip(self.now()),
                () = self.announced.notified() => {}
            }
            self.send_datagrams(&udp);
        }
    }

    /// The protocol tolerates losses.
    fn send_datagrams(&self, udp: &UdpSocket) {
        let outbox = std::mem::take(&mut self.crowd.lock().outbox);
        for (to, datagram) in outbox {
            if let Some(sealed) = self.keyring.seal(SealPurpose::Datagram, &datagram) {
                udp.try_send_to(&sealed, to).ok();
            }
        }
    }

    /// Exchanges states with a member that has connected.
    async fn exchange(self: Arc<Self>, mut connection: TcpStream) -> io::Result<()> {
        self.receive_state(&mut connection).await?;
        let state = self.crowd.lock().full_state().ok_or(io::ErrorKind::NotFound)?;
        stream::send(&mut connection, &self.keyring, &state).await
    }

    /// Learns of real members from the state of one of them.
    async fn receive_state(&self, connection: &mut TcpStream) -> io::Result<()> {
        let state = stream::receive(connection, &self.keyring, &self.quota).await?;

        let mut crowd = self.crowd.lock();
        for peer in state.members.iter().filter(|peer| peer.state != SwimState::Down) {
            crowd.meet(&peer.id);
        }
        Ok(())
    }

    fn now(&self) -> u64 {
        u64::try_from(self.clock.now().as_millis()).unwrap_or(u64::MAX)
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
    async fn simulated_members_stay_alive_until_they_lose_power() {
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
        let simulated = SimulatedMembers::new(meta, &key);
        tokio::spawn(Arc::clone(&simulated).run(port));
        for number in 0..40 {
            simulated.join(&format!("n{number}"), port, gossip.local_addr()).await.unwrap();
        }

        for name in ["n3", "n30"] {
            simulated.power_off(name);
        }

        let mut seen = gossip.members();
        let settled = seen.wait_for(|members| {
            count(members, GossipStatus::Alive) == 39 && count(members, GossipStatus::Failed) == 2
        });
        timeout(Duration::from_secs(120), settled).await.expect("both have failed").unwrap();
        stop.cancel();
    }
}
