//! The TXT records of DNS-01, by dynamic updates (RFC 2136) that are signed with TSIG, or at
//! [Cloudflare](cloudflare).

mod cloudflare;
#[cfg(test)]
mod tests;

use std::time::Duration;

use hickory_proto::op::{Message, Query, ResponseCode, update_message};
use hickory_proto::rr::rdata::TXT;
use hickory_proto::rr::{Name, RData, RecordSet, RecordType};
use jiff::Timestamp;
use pontoon_acme_state::config::{CloudflareLogin, DnsConfig, DnsLogin, host_and_port};
use pontoon_acme_state::failure::Failure;
pub use pontoon_acme_state::state::TxtRecord;
pub use pontoon_acme_state::tsig::TsigKey;
use pontoon_dial::resolver::{DnsTransport, Upstream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use cloudflare::Cloudflare;

const TIMEOUT: Duration = Duration::from_secs(15);
/// The time to live of a record, in seconds.
const TTL: u32 = 10;
/// The most CNAMEs that are followed.
const ALIASES_MAX: usize = 8;

/// Adds and removes records on one server.
pub struct DnsUpdater<'a> {
    config: &'a DnsConfig,
    /// For CNAMEs in zones that the server does not have.
    resolvers: Upstream,
}

impl<'a> DnsUpdater<'a> {
    /// An updater that finds CNAMEs with the machine's resolvers.
    #[must_use]
    pub fn new(config: &'a DnsConfig) -> Self {
        let text = std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
        Self { config, resolvers: Upstream::from_resolv_conf(&text, &[]) }
    }

    /// Checks the login, as far as that changes no record.
    pub(crate) async fn check_login(&self) -> Result<(), Failure> {
        match &self.config.login {
            DnsLogin::Key(_) => Ok(()),
            DnsLogin::Cloudflare(login) => self.cloudflare(login).await?.check_token().await,
        }
    }

    async fn cloudflare(&self, login: &'a CloudflareLogin) -> Result<Cloudflare<'a>, Failure> {
        Cloudflare::connect(&self.config.server, login).await
    }

    /// Finds the place of a host's record: `_acme-challenge.HOST`, or where its CNAMEs lead.
    pub(crate) async fn locate(&self, host: &str, text: String) -> Result<TxtRecord, Failure> {
        let first = parse(&format!("_acme-challenge.{}.", host.trim_start_matches("*.")))?;
        let mut last = first.clone();
        for _ in 0..ALIASES_MAX {
            let Some(target) = self.alias(&last).await? else { break };
            last = target;
        }
        // A wildcard's CNAME may lead elsewhere. A record at the first name goes before it.
        for name in [&last, &first] {
            if let Some(zone) = self.zone(name).await? {
                return Ok(TxtRecord { zone: zone.to_ascii(), name: name.to_ascii(), text });
            }
        }
        Err(Failure::refused(format!(
            "the DNS server {} has no zone for {last}; a CNAME can delegate that name to one of \
             its zones",
            self.config.server
        )))
    }

    /// Adds records. Those that exist stay as they are.
    pub(crate) async fn add(&self, records: &[TxtRecord]) -> Result<(), Failure> {
        let message = |set, zone| update_message::append(set, zone, false, false);
        match &self.config.login {
            DnsLogin::Key(key) => self.update(key, records, "add", message).await,
            DnsLogin::Cloudflare(login) => self.cloudflare(login).await?.add(records).await,
        }
    }

    /// Removes these records, and no others of their names.
    ///
    /// # Errors
    /// When the server refuses that, or does not answer.
    pub async fn remove(&self, records: &[TxtRecord]) -> Result<(), Failure> {
        let message = |set, zone| update_message::delete_by_rdata(set, zone, false);
        match &self.config.login {
            DnsLogin::Key(key) => self.update(key, records, "remove", message).await,
            DnsLogin::Cloudflare(login) => self.cloudflare(login).await?.remove(records).await,
        }
    }

    async fn update(
        &self,
        key: &TsigKey,
        records: &[TxtRecord],
        verb: &str,
        message: fn(RecordSet, Name) -> Message,
    ) -> Result<(), Failure> {
        for record in records {
            let (zone, name) = (parse(&record.zone)?, parse(&record.name)?);
            if !zone.zone_of(&name) {
                return Err(Failure::refused(format!("{name} is not in the zone {zone}")));
            }
            let mut set = RecordSet::with_ttl(name, RecordType::TXT, TTL);
            let text = TXT::try_from(record.text.clone());
            set.add_rdata(RData::TXT(text.map_err(|error| Failure::refused(error.to_string()))?));
            self.send_signed(key, message(set, zone)).await.map_err(|why| {
                let (name, server) = (&record.name, &self.config.server);
                Failure::unavailable(format!(
                    "cannot {verb} the TXT record {name} at {server}: {why}"
                ))
            })?;
        }
        Ok(())
    }

    async fn send_signed(&self, key: &TsigKey, mut update: Message) -> Result<(), String> {
        let (signer, now) = (key.signer()?, Timestamp::now().as_second());
        let verifier = update.finalize(&signer, now.unsigned_abs()).map_err(|e| e.to_string())?;
        let (reply, bytes) = self.exchange(&update).await?;
        let key = &key.name;
        match reply.metadata.response_code {
            ResponseCode::NoError => {}
            code @ (ResponseCode::NotAuth | ResponseCode::Refused) => {
                return Err(format!(
                    "{code}; check the key {key}, its permissions, and the clocks"
                ));
            }
            code => return Err(code.to_string()),
        }
        let is_signed = verifier.is_some_and(|mut verifier| verifier.verify(&bytes).is_ok());
        if is_signed { Ok(()) } else { Err(format!("the answer is not signed with the key {key}")) }
    }

    /// The target of a name's CNAME. The server is asked first, since the machine's resolvers may
    /// see other zones than the CA, or old answers.
    async fn alias(&self, name: &Name) -> Result<Option<Name>, Failure> {
        let mut reply = None;
        if let DnsLogin::Cloudflare(login) = &self.config.login {
            if let Some((_, alias)) =
                self.cloudflare(login).await?.look_up(&name.to_ascii()).await?
            {
                return alias.as_deref().map(parse).transpose();
            }
        } else {
            reply = Some(self.ask(name, RecordType::CNAME).await?);
        }
        if reply.as_ref().is_none_or(|reply| !reply.metadata.authoritative) {
            reply = self.resolve_alias(name).await.or(reply);
        }

        let mut answers = reply.iter().flat_map(|reply| &reply.answers);
        Ok(answers.find_map(|record| match &record.data {
            RData::CNAME(target) if record.name == *name => Some(target.0.clone()),
            _ => None,
        }))
    }

    async fn resolve_alias(&self, name: &Name) -> Option<Message> {
        let mut query = query(name, RecordType::CNAME);
        query.metadata.recursion_desired = true;
        let query = query.to_vec().ok()?;
        Message::from_vec(&self.resolvers.forward(&query, DnsTransport::Tcp).await.ok()?).ok()
    }

    /// The server's zone that has this name.
    async fn zone(&self, name: &Name) -> Result<Option<Name>, Failure> {
        if let DnsLogin::Cloudflare(login) = &self.config.login {
            let found = self.cloudflare(login).await?.look_up(&name.to_ascii()).await?;
            return found.map(|(zone, _)| parse(&zone)).transpose();
        }

        let mut candidate = name.clone();
        while !candidate.is_root() {
            let reply = self.ask(&candidate, RecordType::SOA).await?;
            if !reply.metadata.authoritative {
                break;
            }
            let is_apex = |record: &hickory_proto::rr::Record| {
                record.record_type() == RecordType::SOA && record.name == candidate
            };
            if reply.answers.iter().any(is_apex) {
                return Ok(Some(candidate));
            }
            candidate = candidate.base_name();
        }
        Ok(None)
    }

    async fn ask(&self, name: &Name, record_type: RecordType) -> Result<Message, Failure> {
        let answer = self.exchange(&query(name, record_type)).await;
        answer.map(|(reply, _)| reply).map_err(|why| {
            Failure::unavailable(format!("cannot ask the DNS server {}: {why}", self.config.server))
        })
    }

    /// Sends a message over TCP, and returns the reply, also as it was sent.
    async fn exchange(&self, message: &Message) -> Result<(Message, Vec<u8>), String> {
        let (host, port) = host_and_port(&self.config.server)?;
        let bytes = message.to_vec().map_err(|error| error.to_string())?;
        let length = u16::try_from(bytes.len()).map_err(|error| error.to_string())?;
        let stream = pontoon_egress::connect_directly(&host, port).await;
        let mut stream = stream.map_err(|error| error.to_string())?;
        let exchange = async {
            stream.write_all(&[&length.to_be_bytes(), &bytes[..]].concat()).await?;
            let mut reply = vec![0; usize::from(stream.read_u16().await?)];
            stream.read_exact(&mut reply).await.map(|_| reply)
        };
        let reply = tokio::time::timeout(TIMEOUT, exchange).await;
        let reply = reply.map_err(|_| format!("no answer in {} s", TIMEOUT.as_secs()))?;
        let reply = reply.map_err(|error| error.to_string())?;
        Ok((Message::from_vec(&reply).map_err(|error| error.to_string())?, reply))
    }
}

fn query(name: &Name, record_type: RecordType) -> Message {
    let mut message = Message::query();
    message.add_query(Query::query(name.clone(), record_type));
    message
}

fn parse(name: &str) -> Result<Name, Failure> {
    Name::from_ascii(name).map_err(|error| Failure::refused(format!("the name {name}: {error}")))
}
