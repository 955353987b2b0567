//! The addresses of a name.

use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use pontoon_text::decode_lossy;

use crate::resolver::upstream::{DnsTransport, ForwardError, Upstream};

/// How often the DNS servers are asked, because packets get lost.
const ATTEMPTS: u32 = 2;

/// Why a name could not be looked up.
#[derive(Debug, thiserror::Error)]
pub enum LookupError {
    #[error("read /etc/resolv.conf")]
    Configuration(#[source] io::Error),
    #[error("the name has no address")]
    NoSuchName,
    #[error("no name server responds")]
    Lookup(#[source] ForwardError),
    #[error("the name server fails to look it up: {0}")]
    Refused(ResponseCode),
}

/// The addresses of a name, first those for IPv4. That of an address is the address itself.
///
/// # Errors
/// When the name has no address, or no name server answers.
pub async fn addresses(name: &str) -> Result<Vec<IpAddr>, LookupError> {
    if let Ok(address) = name.parse() {
        return Ok(vec![address]);
    }
    let hosts = fs::read("/etc/hosts").unwrap_or_default();
    let listed = in_hosts_file(&decode_lossy(&hosts), name);
    if !listed.is_empty() {
        return Ok(listed);
    }
    let text = fs::read("/etc/resolv.conf").map_err(LookupError::Configuration)?;
    let host_name = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let configuration = ResolvConf::parse(&decode_lossy(&text), host_name.trim());
    configuration.addresses(name).await
}

/// The same by these servers alone, without the machine's files.
///
/// # Errors
/// When the name has no address, or no name server answers.
pub async fn addresses_at(
    servers: Vec<SocketAddr>,
    name: &str,
) -> Result<Vec<IpAddr>, LookupError> {
    if let Ok(address) = name.parse() {
        return Ok(vec![address]);
    }
    ResolvConf { servers: Upstream::new(servers), search: Vec::new(), dots: 1 }
        .addresses(name)
        .await
}

/// The addresses of a name in the text of `/etc/hosts`. `localhost` and the names in this domain
/// need no entry.
fn in_hosts_file(text: &str, name: &str) -> Vec<IpAddr> {
    let name = name.trim_end_matches('.');
    let mut addresses = Vec::new();
    for line in text.lines() {
        let entry = line.split('#').next().unwrap_or_default();
        let mut words = entry.split_whitespace();
        if let Some(Ok(address)) = words.next().map(str::parse::<IpAddr>)
            && words.any(|other| other.eq_ignore_ascii_case(name))
        {
            addresses.push(address);
        }
    }
    let top_domain = name.rsplit('.').next().unwrap_or_default();
    if addresses.is_empty() && top_domain.eq_ignore_ascii_case("localhost") {
        addresses = vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
    }
    addresses.sort_by_key(IpAddr::is_ipv6);
    addresses
}

/// The content of `/etc/resolv.conf`.
struct ResolvConf {
    servers: Upstream,
    /// The domains that may have a short name.
    search: Vec<String>,
    /// A name with fewer dots is short: these domains come first.
    dots: usize,
}

impl ResolvConf {
    /// Without a `search` line, the domain of the machine's own name is searched.
    fn parse(text: &str, host_name: &str) -> Self {
        let own_domain = host_name.split_once('.').map(|(_, domain)| domain.to_owned());
        let (mut search, mut dots) = (Vec::from_iter(own_domain), 1);
        for line in text.lines() {
            let mut words = line.split_whitespace();
            match words.next() {
                // The last of these lines counts.
                Some("search" | "domain") => {
                    let domains = words.map(|domain| domain.trim_end_matches('.').to_owned());
                    search = domains.filter(|domain| !domain.is_empty()).collect();
                }
                Some("options") => {
                    let given = words.find_map(|word| word.strip_prefix("ndots:")?.parse().ok());
                    dots = given.unwrap_or(dots);
                }
                _ => {}
            }
        }
        Self { servers: Upstream::from_resolv_conf(text, &[]), search, dots }
    }

    /// The full names for which a name can stand, in the order in which they are tried.
    fn full_names(&self, name: &str) -> Vec<String> {
        if name.ends_with('.') {
            return vec![name.to_owned()];
        }
        let mut names: Vec<String> =
            self.search.iter().map(|domain| format!("{name}.{domain}.")).collect();
        let is_short = name.matches('.').count() < self.dots;
        names.insert(if is_short { names.len() } else { 0 }, format!("{name}."));
        names
    }

    async fn addresses(&self, name: &str) -> Result<Vec<IpAddr>, LookupError> {
        let mut failure = LookupError::NoSuchName;
        for full_name in self.full_names(name) {
            match self.addresses_of(&full_name).await {
                Ok(addresses) if addresses.is_empty() => {}
                // Another domain may have the name.
                Err(error @ LookupError::Refused(_)) => failure = error,
                result => return result,
            }
        }
        Err(failure)
    }

    /// The addresses of a full name.
    async fn addresses_of(&self, full_name: &str) -> Result<Vec<IpAddr>, LookupError> {
        let Ok(name) = Name::from_str_relaxed(full_name) else { return Ok(Vec::new()) };
        match tokio::join!(self.ask(&name, RecordType::A), self.ask(&name, RecordType::AAAA)) {
            (Ok(v4), Ok(v6)) => Ok([v4, v6].concat()),
            // Some name servers do not know IPv6.
            (Ok(v4), Err(_)) => Ok(v4),
            (Err(_), Ok(v6)) if !v6.is_empty() => Ok(v6),
            (Err(error), _) => Err(error),
        }
    }

    /// Asks the servers for the addresses in the records of a type.
    async fn ask(&self, name: &Name, record_type: RecordType) -> Result<Vec<IpAddr>, LookupError> {
        let mut question = Message::query();
        question.metadata.recursion_desired = true;
        question.add_query(Query::query(name.clone(), record_type));
        let question = question
            .to_vec()
            .map_err(|error| LookupError::Lookup(ForwardError::Encode(error.to_string())))?;
        let mut attempt = 1;
        let reply = loop {
            // A reply that is too long for a packet comes over TCP.
            match self.servers.forward(&question, DnsTransport::Tcp).await {
                Ok(reply) => break reply,
                Err(error) if attempt == ATTEMPTS => return Err(LookupError::Lookup(error)),
                Err(_) => attempt += 1,
            }
        };
        let Ok(reply) = Message::from_vec(&reply) else {
            return Err(LookupError::Refused(ResponseCode::FormErr));
        };
        match reply.metadata.response_code {
            ResponseCode::NoError | ResponseCode::NXDomain => {
                Ok(reply.answers.iter().filter_map(|record| record.data.ip_addr()).collect())
            }
            code => Err(LookupError::Refused(code)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use hickory_proto::rr::{RData, Record};
    use tokio::net::UdpSocket;

    use super::*;

    #[test]
    fn hosts_have_several_names_and_addresses() {
        let text = "127.0.0.1 localhost\n# 10.0.0.1 web\nfd00::2 db\n\
                    10.0.0.2\tdb DB.example # web\nnonsense db\n\n10.0.0.3";
        let addresses = |name: &str| -> Vec<String> {
            in_hosts_file(text, name).iter().map(ToString::to_string).collect()
        };
        assert_eq!(addresses("Db."), ["10.0.0.2", "fd00::2"]);
        assert_eq!(addresses("db.example"), ["10.0.0.2"]);
        assert!(addresses("web").is_empty());
        assert_eq!(addresses("localhost"), ["127.0.0.1"]);
        assert_eq!(in_hosts_file("", "localhost").len(), 2);
        assert_eq!(in_hosts_file("", "registry.localhost").len(), 2);
    }

    #[test]
    fn short_names_are_searched_in_domains_first() {
        let conf = |text: &str| ResolvConf::parse(text, "host.example.org");
        let pod = conf("search a.svc b.\nnameserver 10.0.0.1\noptions timeout:1 ndots:5");
        assert_eq!(pod.full_names("db"), ["db.a.svc.", "db.b.", "db."]);
        assert_eq!(pod.full_names("db."), ["db."]);
        assert_eq!(conf("").full_names("db"), ["db.example.org.", "db."]);
        assert_eq!(conf("").full_names("db.example"), ["db.example.", "db.example.example.org."]);
        assert_eq!(conf("domain x\nsearch .").full_names("db"), ["db."]);
    }

    /// A DNS server that knows these records. It fails for names in the domain `broken`, and for
    /// IPv4 in `half`.
    async fn server(records: &'static [(&'static str, &'static str)]) -> SocketAddr {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        tokio::spawn(async move {
            let mut buffer = [0; 512];
            while let Ok((length, client)) = socket.recv_from(&mut buffer).await {
                let mut reply = Message::from_vec(&buffer[..length]).unwrap().into_response();
                let query = reply.queries[0].clone();
                let name = query.name().to_ascii();
                let is_v4 = query.query_type() == RecordType::A;
                if name.ends_with("broken.") || name.ends_with("half.") && is_v4 {
                    reply.metadata.response_code = ResponseCode::ServFail;
                }
                for (_, address) in records.iter().filter(|(known, _)| *known == name) {
                    let data = RData::from(address.parse::<IpAddr>().unwrap());
                    if data.record_type() == query.query_type() {
                        reply.add_answer(Record::from_rdata(query.name().clone(), 1, data));
                    }
                }
                socket.send_to(&reply.to_vec().unwrap(), client).await.unwrap();
            }
        });
        address
    }

    #[tokio::test]
    async fn the_first_domain_with_the_name_counts() {
        let records =
            &[("db.b.", "fd00::1"), ("db.b.", "10.0.0.1"), ("db.", "10.0.0.2"), ("x.", "::1")];
        let servers = Upstream::new(vec![server(records).await]);
        let search = ["broken", "a", "b"].map(str::to_owned).to_vec();
        let conf = ResolvConf { servers, search, dots: 1 };
        let addresses = async |name: &str| -> Vec<String> {
            conf.addresses(name).await.unwrap().iter().map(ToString::to_string).collect()
        };
        assert_eq!(addresses("db").await, ["10.0.0.1", "fd00::1"]);
        assert_eq!(addresses("x").await, ["::1"]);
        assert!(matches!(conf.addresses("none.").await, Err(LookupError::NoSuchName)));
        assert!(matches!(conf.addresses("none").await, Err(LookupError::Refused(_))));
        assert!(matches!(conf.addresses("x.half.").await, Err(LookupError::Refused(_))));
    }

    #[tokio::test]
    async fn another_server_is_asked_when_one_fails() {
        let working = server(&[("x.", "10.0.0.1")]).await;
        let unused = UdpSocket::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
        let servers = Upstream::new(vec![unused, working]);
        let conf = ResolvConf { servers, search: Vec::new(), dots: 1 };
        assert_eq!(conf.addresses("x").await.unwrap().len(), 1);
        let conf = ResolvConf { servers: Upstream::default(), ..conf };
        assert!(matches!(conf.addresses("x").await, Err(LookupError::Lookup(_))));
    }
}
