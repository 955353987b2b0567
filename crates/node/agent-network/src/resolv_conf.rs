//! Reads the node's `resolv.conf`, and follows changes of its name servers.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::time::Duration;

use futures::FutureExt;
use pontoon_discovery::dns::Upstream;
use tokio::sync::watch;
use tracing::info;

use crate::config::NetworkConfig;

/// How often the file is read: DHCP, a VPN or a late network may change it.
const INTERVAL: Duration = Duration::from_secs(2);
/// The addresses of systemd-resolved's stub resolver, which only this machine can reach.
const STUBS: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(127, 0, 0, 53)), IpAddr::V4(Ipv4Addr::new(127, 0, 0, 54))];

/// The text of the node's `resolv.conf`; empty if there is none. systemd-resolved's stub resolver
/// is replaced by its upstream servers: pods cannot reach it, and it does not forward names without
/// a dot.
pub fn read(config: &NetworkConfig) -> String {
    replace_stub(content(&config.resolv_conf), || content(&config.upstream_resolv_conf))
}

/// The IPv4 addresses of the node's name servers.
pub(crate) fn servers(config: &NetworkConfig) -> Vec<Ipv4Addr> {
    let address = |line: &str| line.trim().strip_prefix("nameserver")?.trim().parse().ok();
    read(config).lines().filter_map(address).collect()
}

/// The text of a file; empty if there is none.
pub fn content(file: &Path) -> String {
    pontoon_text::decode_lossy(&std::fs::read(file).unwrap_or_default()).into_owned()
}

/// `text`, or the text of systemd-resolved's `upstream_file` if `text` has no other name servers
/// than the stub resolver. The search domains of `text` are kept.
fn replace_stub(text: String, upstream_file: impl FnOnce() -> String) -> String {
    let has_servers = |text: &str| !Upstream::from_resolv_conf(text, &STUBS).is_empty();
    if has_servers(&text) {
        return text;
    }
    let upstream_file = upstream_file();
    if !has_servers(&upstream_file) {
        return text;
    }
    let is_search = |line: &&str| line.starts_with("search") || line.starts_with("domain");
    let searches = text.lines().filter(is_search);
    // If a file has several search lists, the last one applies. So that of the upstream file, if it
    // has one, takes precedence.
    searches.chain(upstream_file.lines()).flat_map(|line| [line, "\n"]).collect()
}

/// The name servers for names outside the cluster, without the pods' own at `gateway`. They are
/// updated until the receiver is dropped.
pub(crate) fn follow(config: &NetworkConfig, gateway: Ipv4Addr) -> watch::Receiver<Upstream> {
    let config = config.clone();
    let upstream = move || Upstream::from_resolv_conf(&read(&config), &[gateway.into()]);
    let (sender, receiver) = watch::channel(upstream());
    let following = async move {
        loop {
            tokio::select! {
                () = sender.closed() => return,
                () = tokio::time::sleep(INTERVAL) => {}
            }
            let new = upstream();
            sender.send_if_modified(|current| {
                // A file without servers may be incomplete.
                let is_new = *current != new && !new.is_empty();
                if is_new {
                    info!(servers = %new, "the node's name servers have changed");
                    *current = new;
                }
                is_new
            });
        }
    };
    tokio::spawn(following.boxed());
    receiver
}

#[cfg(test)]
mod tests {
    use super::*;

    const STUB: &str = "nameserver 127.0.0.53\noptions edns0 trust-ad\nsearch lan\n";

    #[test]
    fn the_stub_resolver_is_replaced_by_its_upstream_servers() {
        let upstream_file = || "nameserver 192.168.1.1\n".to_owned();
        assert_eq!(
            replace_stub(STUB.into(), upstream_file),
            "search lan\nnameserver 192.168.1.1\n"
        );
        assert_eq!(replace_stub(String::new(), upstream_file), upstream_file());
        let with_server = "nameserver 127.0.0.53\nnameserver 10.0.0.1\n";
        let unused_file = || -> String { panic!("there is another name server") };
        assert_eq!(replace_stub(with_server.into(), unused_file), with_server);
        assert_eq!(
            replace_stub(STUB.into(), String::new),
            STUB,
            "the stub is kept without upstream servers"
        );
    }

    const GATEWAY: Ipv4Addr = Ipv4Addr::new(10, 244, 1, 1);

    /// The configuration of a node whose files are in this directory.
    fn config(dir: &Path) -> NetworkConfig {
        NetworkConfig {
            resolv_conf: dir.join("resolv.conf"),
            upstream_resolv_conf: dir.join("upstream.conf"),
            ..NetworkConfig::new("n1", Ipv4Addr::LOCALHOST, dir, dir)
        }
    }

    fn servers(addresses: &[&str]) -> Upstream {
        Upstream::new(addresses.iter().map(|one| one.parse().unwrap()).collect())
    }

    /// The usual case with systemd-resolved: the node's own file never changes.
    #[tokio::test(start_paused = true)]
    async fn changes_of_the_stub_resolvers_upstream_servers_are_followed() {
        let dir = tempfile::tempdir().unwrap();
        let config = config(dir.path());
        std::fs::write(&config.resolv_conf, STUB).unwrap();
        std::fs::write(&config.upstream_resolv_conf, "nameserver 192.168.1.1\n").unwrap();
        let mut upstream = follow(&config, GATEWAY);
        assert_eq!(*upstream.borrow_and_update(), servers(&["192.168.1.1:53"]));
        std::fs::write(&config.upstream_resolv_conf, "nameserver 10.8.0.1\n").unwrap();
        upstream.changed().await.unwrap();
        assert_eq!(*upstream.borrow(), servers(&["10.8.0.1:53"]));
        // Pods with the node's resolver configuration get this text.
        assert_eq!(read(&config), "search lan\nnameserver 10.8.0.1\n");
    }

    #[tokio::test(start_paused = true)]
    async fn changes_of_name_servers_are_followed() {
        let dir = tempfile::tempdir().unwrap();
        let config = config(dir.path());
        let file = &config.resolv_conf;
        // The file does not exist yet.
        let mut upstream = follow(&config, GATEWAY);
        assert!(upstream.borrow().is_empty());
        // The file names the pods' own DNS server, too, which is left out.
        std::fs::write(file, "\u{feff}nameserver 192.168.1.1\r\nnameserver 10.244.1.1\r\n")
            .unwrap();
        upstream.changed().await.unwrap();
        assert_eq!(*upstream.borrow_and_update(), servers(&["192.168.1.1:53"]));
        std::fs::write(file, "nameserver 10.8.0.1\nnameserver 192.168.1.1\n").unwrap();
        upstream.changed().await.unwrap();
        assert_eq!(*upstream.borrow(), servers(&["10.8.0.1:53", "192.168.1.1:53"]));
    }
}
