//! What the workers of a proxy share: the table with its keys, the listeners, and a few counters.

use std::collections::HashSet;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use imbl::{OrdMap, OrdSet};
use parking_lot::{Mutex, MutexGuard};
use pontoon_routes::certificate::{CertificateInfo, describe};
use pontoon_routes::table::{
    self, ANY_HOST, Certificate, HTTPS_PORT, Host, RouteTable, TableUpdate, split_host_key,
};
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, ServerConfig};
use tokio::sync::{mpsc, watch};

use crate::Listeners;
use crate::access_log::LogWriter;
use crate::counts::SharedCounts;
use crate::filters::{PasswordChecker, RateLimiter};
use crate::hold::HeldRequests;
use crate::usage::SharedUsage;
use crate::worker::Accepted;

/// Where a connection has arrived: a Gateway's own address, or else any other, and the port.
pub(crate) type Entrance = (Option<IpAddr>, u16);
/// Where Ingresses have TLS.
pub(crate) const OF_INGRESSES: Entrance = (None, HTTPS_PORT);

/// The state that the daemon sets. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Served {
    /// Its certificates are in `keys`.
    pub table: RouteTable,
    keys: OrdMap<String, Arc<LoadedKey>>,
    /// The keys of the hosts at the own addresses of Gateways, by these.
    own_hosts: OrdSet<(IpAddr, String)>,
    /// The hosts whose backends terminate TLS.
    pub passthrough: OrdSet<String>,
    pub listeners: Listeners,
    pub is_draining: bool,
}

impl Served {
    /// The address, if it is a Gateway's own.
    pub(crate) fn own_address(&self, address: IpAddr) -> Option<IpAddr> {
        let next = self.own_hosts.get_next(&(address, String::new()));
        next.map(|(own, _)| *own).filter(|own| *own == address)
    }
}

/// A certificate with its key, and what it says if that can be read.
#[derive(Debug)]
struct LoadedKey {
    key: Arc<CertifiedKey>,
    info: Option<CertificateInfo>,
}

/// A worker, as the others see it.
pub(crate) struct WorkerSlot {
    pub connections: AtomicUsize,
    /// Takes connections that another worker has accepted.
    pub inbox: mpsc::UnboundedSender<Accepted>,
    /// Shows that it does not hang.
    pub swept_at: Mutex<Instant>,
}

impl WorkerSlot {
    pub(crate) fn swept_at(&self) -> MutexGuard<'_, Instant> {
        self.swept_at.lock()
    }
}

pub(crate) struct Shared {
    pub served: watch::Sender<Served>,
    pub workers: Vec<WorkerSlot>,
    /// That for [`OF_INGRESSES`], and the certificate of names without one.
    server_tls: Arc<ServerConfig>,
    default_key: Arc<CertifiedKey>,
    /// For backends with HTTP/1.1, and for those with HTTP/2.
    pub backend_tls: [Arc<ClientConfig>; 2],
    pub rate_limiter: RateLimiter,
    pub passwords: PasswordChecker,
    /// The beginnings of the TLS hellos that are being passed through.
    pub hellos: Mutex<HashSet<Vec<u8>>>,
    pub held: HeldRequests,
    pub usage: SharedUsage,
    pub log: LogWriter,
    pub counts: SharedCounts,
}

impl Shared {
    pub(crate) fn new(workers: Vec<WorkerSlot>, log: LogWriter) -> io::Result<Self> {
        let served = watch::Sender::default();
        let default_key = default_key()?;
        let certificates = Certificates {
            served: served.subscribe(),
            default: default_key.clone(),
            entrance: OF_INGRESSES,
        };
        let server_tls = server_tls(certificates).map_err(io::Error::other)?;
        // Pods have certificates for their own use, which nothing could verify.
        let backend_tls = |protocol: &[u8]| {
            let mut config = pontoon_dial::tls::client_config(pontoon_dial::tls::Trust::Any)
                .map_err(io::Error::other)?;
            config.alpn_protocols = vec![protocol.to_vec()];
            io::Result::Ok(Arc::new(config))
        };
        Ok(Self {
            served,
            workers,
            server_tls: Arc::new(server_tls),
            default_key,
            backend_tls: [backend_tls(b"http/1.1")?, backend_tls(b"h2")?],
            rate_limiter: RateLimiter::default(),
            passwords: PasswordChecker::default(),
            hellos: Mutex::default(),
            held: HeldRequests::default(),
            usage: SharedUsage::default(),
            log,
            counts: SharedCounts::new(),
        })
    }

    /// The configuration of TLS for a new connection.
    pub(crate) fn server_tls(&self, entrance: Entrance) -> Arc<ServerConfig> {
        let mut config = self.server_tls.clone();
        if entrance != OF_INGRESSES {
            let (served, default) = (self.served.subscribe(), self.default_key.clone());
            Arc::make_mut(&mut config).cert_resolver =
                Arc::new(Certificates { served, default, entrance });
        }
        config
    }

    /// Changes the table in one step. With `replace` the update is the whole table.
    pub(crate) fn update(&self, update: TableUpdate, replace: bool) {
        let (mut table, mut keys, mut passthrough, mut own_hosts) = match replace {
            true => Default::default(),
            false => {
                let served = self.served.borrow();
                let Served { table, keys, passthrough, own_hosts, .. } = &*served;
                (table.clone(), keys.clone(), passthrough.clone(), own_hosts.clone())
            }
        };
        table.settings = update.settings;
        for (name, host) in &update.hosts {
            match host.as_ref().is_some_and(|host| host.passthrough.is_some()) {
                true => passthrough.insert(name.clone()),
                false => passthrough.remove(name),
            };
            match (split_host_key(name).1, host) {
                (Some(address), Some(_)) => drop(own_hosts.insert((address, name.clone()))),
                (Some(address), None) => drop(own_hosts.remove(&(address, name.clone()))),
                (None, _) => {}
            }
        }
        table::apply(&mut table.hosts, update.hosts);
        table::apply(&mut table.backends, update.backends);
        self.usage.follow(&table);
        // Managers report the certificates that cannot be loaded.
        let load = |(name, certificate): (String, Option<Arc<Certificate>>)| {
            let loaded = certificate.and_then(|certificate| {
                let key = Arc::new(certificate.load().ok()?);
                Some(LoadedKey { key, info: describe(&certificate).ok() })
            });
            (name, loaded.map(Arc::new))
        };
        table::apply(&mut keys, update.certificates.into_iter().map(load).collect());
        self.served.send_modify(|served| {
            (served.table, served.keys) = (table, keys);
            (served.passthrough, served.own_hosts) = (passthrough, own_hosts);
        });
    }

    pub(crate) fn drain(&self) {
        self.served.send_modify(|served| {
            (served.is_draining, served.listeners) = (true, Listeners::new())
        });
    }

    pub(crate) fn connections(&self) -> usize {
        self.workers.iter().map(|worker| worker.connections.load(Ordering::Relaxed)).sum()
    }
}

/// Chooses a certificate by the name that a client asks for.
#[derive(Debug)]
struct Certificates {
    served: watch::Receiver<Served>,
    default: Arc<CertifiedKey>,
    entrance: Entrance,
}

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let served = self.served.borrow();
        let name = hello.server_name().map_or(ANY_HOST, |name| name.trim_end_matches('.'));
        let key = |host: &Host| served.keys.get(host.certificate.as_ref()?);
        let of_ingress = |name: &str| {
            let host = served.table.host(name, |host| key(host).is_some());
            key(host.filter(|_| self.entrance == OF_INGRESSES)?)
        };
        let of_listener = || {
            let (address, port) = self.entrance;
            let (names, is_for_all) = served.table.listener_certificates(name, address, port);
            let mut keys = names.into_iter().filter_map(|name| served.keys.get(name));
            let covering =
                keys.clone().find(|key| key.info.as_ref().is_some_and(|info| info.covers(name)));
            // A listener for all names does not replace the default certificate of Ingresses.
            covering.or_else(|| of_ingress(ANY_HOST).filter(|_| is_for_all)).or_else(|| keys.next())
        };
        let found = of_ingress(name).or_else(of_listener).or_else(|| of_ingress(ANY_HOST));
        Some(found.map_or(&self.default, |loaded| &loaded.key).clone())
    }
}

fn server_tls(certificates: Certificates) -> Result<ServerConfig, rustls::Error> {
    let mut config = ServerConfig::builder_with_provider(pontoon_dial::tls::provider())
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(certificates));
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec(), b"http/1.0".to_vec()];
    // Sessions are resumed by tickets, which need neither memory nor a lock.
    config.ticketer = rustls::crypto::ring::Ticketer::new()?;
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 1;
    Ok(config)
}

/// A self-signed certificate for the names that have no other.
fn default_key() -> io::Result<Arc<CertifiedKey>> {
    let generate = || {
        let (mut parameters, key) = (
            rcgen::CertificateParams::new(["pontoon.invalid".to_owned()])?,
            rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
        );
        parameters
            .distinguished_name
            .push(rcgen::DnType::CommonName, "Pontoon default certificate");
        Ok::<_, rcgen::Error>(Certificate {
            chain: parameters.self_signed(&key)?.pem(),
            key: key.serialize_pem(),
        })
    };
    generate().map_err(io::Error::other)?.load().map(Arc::new).map_err(io::Error::other)
}
