//! Every setting, with its help text, its default and its range.

use super::{DAY, HOUR, Setting, Unit};

/// How long stateless pods stay on a lost node before others are started.
pub const FAILOVER_DELAY: Setting = Setting {
    name: "failover-delay",
    help: "wait before stateless pods of a lost node are replaced",
    unit: Unit::Seconds,
    default: "0s",
    range: (0, DAY),
};
/// How long a node that does not respond keeps the pods whose work would be lost.
pub const FAILOVER_GRACE_PERIOD: Setting = Setting {
    name: "failover-grace-period",
    help: "wait before other pods of a lost node are deleted",
    unit: Unit::Seconds,
    default: "5m",
    range: (0, 30 * DAY),
};
/// How long a replicated volume waits for the node of its stale copy.
pub const REPLICA_REBUILD_DELAY: Setting = Setting {
    name: "replica-rebuild-delay",
    help: "wait before a lost node's copy of a volume is rebuilt",
    unit: Unit::Seconds,
    default: "10m",
    range: (0, 365 * DAY),
};
/// The time between two comparisons of a replicated volume's copies; 0 for none.
pub const REPLICA_VERIFY_INTERVAL: Setting = Setting {
    name: "replica-verify-interval",
    help: "time between comparisons of copies; 0 disables them",
    unit: Unit::Seconds,
    default: "168h",
    range: (0, 365 * DAY),
};
/// The time between two snapshots of the store on each manager; 0 for none.
pub const SNAPSHOT_INTERVAL: Setting = Setting {
    name: "snapshot-interval",
    help: "time between automatic snapshots; 0 disables them",
    unit: Unit::Seconds,
    default: "12h",
    range: (0, 365 * DAY),
};
/// How many of these snapshots each manager keeps.
pub const SNAPSHOT_RETENTION: Setting = Setting {
    name: "snapshot-retention",
    help: "automatic snapshots that each manager keeps",
    unit: Unit::Count,
    default: "5",
    range: (1, 1_000),
};

/// Whether an installed cert-manager gets the certificates that name it.
pub const DEFER_TO_CERT_MANAGER: Setting =
    flag("defer-to-cert-manager", "leave its Secrets to cert-manager if its CRDs exist", "true");

/// Whether an installed MetalLB gets the load balancers without a class.
pub const DEFER_TO_METALLB: Setting =
    flag("defer-to-metallb", "leave load balancers to MetalLB if its CRDs exist", "true");

/// Whether Traefik counts as installed while its CustomResourceDefinitions exist.
pub const DEFER_TO_TRAEFIK: Setting =
    flag("defer-to-traefik", "leave routes to Traefik if its CRDs exist", "true");

/// The size of keys and values at which the store refuses to grow; 0 for no limit. The default is
/// that of etcd.
pub const STORE_QUOTA: Setting = Setting {
    name: "store-quota",
    help: "size at which the store refuses new data; 0 disables it",
    unit: Unit::Bytes,
    default: "2Gi",
    range: (1 << 20, 1 << 40),
};

/// Whether packets between pods skip VXLAN where their nodes share a link that carries them.
pub const DIRECT_ROUTES: Setting =
    flag("direct-routes", "route pods without VXLAN between nodes on one link", "true");

/// Whether the traffic of pods and replicated volumes goes through the [tunnel](crate::tunnel).
pub const ENCRYPTION: Setting =
    flag("encryption", "encrypt traffic between nodes with WireGuard", "false");

/// The age at which a node replaces its key for the tunnel.
pub const ENCRYPTION_KEY_LIFETIME: Setting = Setting {
    name: "encryption-key-lifetime",
    help: "age at which a node replaces its WireGuard key",
    unit: Unit::Seconds,
    default: "720h",
    range: (10, 3_650 * DAY),
};

/// Whether two nodes without NAT may use a relay in the tunnel, which can read their traffic.
pub const RELAYS: Setting = flag("relays", "relay between nodes whose tunnel is cut", "true");

/// How many ports of plain Services a node balances by round robin. Each makes changes dearer.
pub const ROUND_ROBIN_SERVICES: Setting = Setting {
    name: "round-robin-services",
    help: "Service ports with round robin; others choose at random",
    unit: Unit::Count,
    default: "256",
    range: (0, 1_000_000),
};

/// Whether the cluster keeps a Service `kube-dns`.
pub const KUBE_DNS: Setting =
    flag("kube-dns", "keep the Service kube-dns; false if a chart has its own", "true");

/// The zones that the cluster's DNS forwards to other servers than the node's.
pub const DNS_FORWARD: Setting =
    text("dns-forward", "ZONE=SERVER entries for cluster DNS to forward", Unit::DnsZones, "");

/// The custom records of the cluster's DNS.
pub const DNS_RECORDS: Setting =
    text("dns-records", "NAME=ADDRESS, NAME=NAME or NAME=@proxy entries", Unit::DnsRecords, "");

/// Whether nodes serve Ingresses.
pub const INGRESS: Setting = flag("ingress", "serve Ingresses on ports 80 and 443", "true");

/// Whether the proxies write a line for each request.
pub const INGRESS_ACCESS_LOG: Setting =
    flag("ingress-access-log", "log each request on its node", "true");

/// The address of the pool at which a proxy answers, too.
pub const INGRESS_ADDRESS: Setting =
    addresses("ingress-address", "address of the pool for Ingresses", Unit::Address);

/// Whether the trusted proxies may begin their connections with the PROXY protocol.
pub const INGRESS_PROXY_PROTOCOL: Setting =
    flag("ingress-proxy-protocol", "read the PROXY protocol from trusted proxies", "false");

/// Whether Traefik's labels on Swarm services become Ingresses.
pub const INGRESS_TRAEFIK_LABELS: Setting =
    flag("ingress-traefik-labels", "route by Traefik's labels on Swarm services", "false");

/// The peers whose word on a client's address counts.
pub const INGRESS_TRUSTED_PROXIES: Setting =
    addresses("ingress-trusted-proxies", "proxies in front of the nodes", Unit::Ranges);

/// Turns dual stack on. The IPv6 addresses of pods and Services begin with it.
pub const IPV6_PREFIX: Setting =
    addresses("ipv6-prefix", "IPv6 range of new pods and Services; set once", Unit::Ipv6Prefix);

/// Whether nodes relay IPv6 clients to the published ports of Services that have only IPv4.
pub const IPV6_RELAY: Setting =
    flag("ipv6-relay", "open the ports of IPv4 Services on IPv6, too", "false");

/// Whether a node's Services and proxy skip the pods of nodes that it cannot reach, and whether a
/// node that reaches no other is tainted.
pub const SKIP_UNREACHABLE_NODES: Setting =
    flag("skip-unreachable-nodes", "avoid unreachable nodes; false for standalone nodes", "true");

/// Whether Services of the type LoadBalancer get addresses.
pub const LOAD_BALANCER: Setting =
    flag("load-balancer", "give LoadBalancer Services addresses", "true");

/// The addresses for such Services, which nodes announce by ARP.
pub const LOAD_BALANCER_POOL: Setting =
    addresses("load-balancer-pool", "their addresses; empty: those of the nodes", Unit::Ipv4Ranges);

/// The addresses that Services may have in `externalIPs`, or from another controller.
pub const EXTERNAL_IP_RANGES: Setting = addresses(
    "external-ip-ranges",
    "addresses of externalIPs and other controllers",
    Unit::Ipv4Ranges,
);

/// The issuer whose ID tokens name users.
pub const OIDC_ISSUER_URL: Setting =
    text("oidc-issuer-url", "OpenID Connect issuer of users", Unit::HttpsUrl, "");

/// The audience of those tokens.
pub const OIDC_CLIENT_ID: Setting =
    text("oidc-client-id", "the cluster's client at that issuer", Unit::Text, "");

/// The certificates that the issuer's own is verified with.
pub const OIDC_CA: Setting =
    text("oidc-ca", "the issuer's CA; empty: those of the machine", Unit::Certificates, "");

/// The claim with the user's name.
pub const OIDC_USERNAME_CLAIM: Setting =
    text("oidc-username-claim", "claim with the user's name", Unit::Name, "sub");

/// What the names of the issuer's users begin with.
pub const OIDC_USERNAME_PREFIX: Setting =
    text("oidc-username-prefix", "prefix of the users' names", Unit::Prefix, "oidc:");

/// The claim with the user's groups.
pub const OIDC_GROUPS_CLAIM: Setting =
    text("oidc-groups-claim", "claim with the user's groups", Unit::Text, "groups");

/// What the names of the issuer's groups begin with.
pub const OIDC_GROUPS_PREFIX: Setting =
    text("oidc-groups-prefix", "prefix of the groups' names", Unit::Prefix, "oidc:");

/// The claims that a token must have, with their values.
pub const OIDC_REQUIRED_CLAIMS: Setting =
    text("oidc-required-claims", "CLAIM=VALUE that each token must have", Unit::Pairs, "");

/// The scopes that the dashboard asks for, besides `openid`.
pub const OIDC_SCOPES: Setting =
    text("oidc-scopes", "scopes that the dashboard asks for", Unit::Text, "email,profile");

/// Whether managers serve a registry on the port of the Kubernetes API.
pub const REGISTRY: Setting = flag("registry", "let clients push images to the managers", "false");

/// How long the managers keep problems that are over, and changes; 0 for no history.
pub const HISTORY_RETENTION: Setting = Setting {
    name: "history-retention",
    help: "how long problems and changes are kept; 0 disables it",
    unit: Unit::Seconds,
    default: "720h",
    range: (0, 365 * DAY),
};

/// The size of the logs that each node keeps beyond those of its pods; 0 for none.
pub const LOG_BUDGET: Setting = Setting {
    name: "log-budget",
    help: "size of the old logs on each node; 0 disables them",
    unit: Unit::Bytes,
    default: "1Gi",
    range: (1 << 20, 1 << 40),
};

/// How long a node keeps those logs.
pub const LOG_RETENTION: Setting = Setting {
    name: "log-retention",
    help: "how long nodes keep old logs",
    unit: Unit::Seconds,
    default: "336h",
    range: (1, 3_650 * DAY),
};

/// A wider range of pod addresses than the cluster was created with.
pub const CLUSTER_CIDR: Setting =
    addresses("cluster-cidr", "wider range of pods, for more nodes; only grows", Unit::Network);

/// How long a node that does not respond stays `Ready` for Kubernetes clients, if it has pods that
/// are not replaced at once. The name and the default are those of kube-controller-manager's flag.
pub const NODE_MONITOR_GRACE_PERIOD: Setting = Setting {
    name: "node-monitor-grace-period",
    help: "wait before operators see that a node is lost",
    unit: Unit::Seconds,
    default: "50s",
    range: (0, HOUR),
};

/// How many Leases of nodes the leader renews in a second; 0 for no limit.
pub const NODE_LEASE_RATE: Setting = Setting {
    name: "node-lease-rate",
    help: "node Leases renewed each second; 0: all every 10s",
    unit: Unit::Count,
    default: "10",
    range: (0, 10_000),
};

/// How many normal events of pods a manager writes in a second, after a burst; 0 for no limit.
pub const POD_EVENT_RATE: Setting = Setting {
    name: "pod-event-rate",
    help: "normal events of pods kept each second; 0: all",
    unit: Unit::Count,
    default: "50",
    range: (0, 100_000),
};

/// All settings.
pub const ALL: [Setting; 47] = [
    CLUSTER_CIDR,
    DEFER_TO_CERT_MANAGER,
    DEFER_TO_METALLB,
    DEFER_TO_TRAEFIK,
    DIRECT_ROUTES,
    DNS_FORWARD,
    DNS_RECORDS,
    ENCRYPTION,
    ENCRYPTION_KEY_LIFETIME,
    EXTERNAL_IP_RANGES,
    FAILOVER_DELAY,
    FAILOVER_GRACE_PERIOD,
    HISTORY_RETENTION,
    INGRESS,
    INGRESS_ACCESS_LOG,
    INGRESS_ADDRESS,
    INGRESS_PROXY_PROTOCOL,
    INGRESS_TRAEFIK_LABELS,
    INGRESS_TRUSTED_PROXIES,
    IPV6_PREFIX,
    IPV6_RELAY,
    KUBE_DNS,
    LOAD_BALANCER,
    LOAD_BALANCER_POOL,
    LOG_BUDGET,
    LOG_RETENTION,
    NODE_LEASE_RATE,
    NODE_MONITOR_GRACE_PERIOD,
    OIDC_CA,
    OIDC_CLIENT_ID,
    OIDC_GROUPS_CLAIM,
    OIDC_GROUPS_PREFIX,
    OIDC_ISSUER_URL,
    OIDC_REQUIRED_CLAIMS,
    OIDC_SCOPES,
    OIDC_USERNAME_CLAIM,
    OIDC_USERNAME_PREFIX,
    POD_EVENT_RATE,
    REGISTRY,
    RELAYS,
    REPLICA_REBUILD_DELAY,
    REPLICA_VERIFY_INTERVAL,
    ROUND_ROBIN_SERVICES,
    SKIP_UNREACHABLE_NODES,
    SNAPSHOT_INTERVAL,
    SNAPSHOT_RETENTION,
    STORE_QUOTA,
];

/// The most ranges in a setting.
const RANGES_MAX: i64 = 256;

const fn flag(name: &'static str, help: &'static str, default: &'static str) -> Setting {
    Setting { name, help, unit: Unit::Flag, default, range: (0, 1) }
}

const fn addresses(name: &'static str, help: &'static str, unit: Unit) -> Setting {
    Setting { name, help, unit, default: "", range: (0, RANGES_MAX) }
}

/// A setting whose range is that of its length.
const fn text(
    name: &'static str,
    help: &'static str,
    unit: Unit,
    default: &'static str,
) -> Setting {
    let range = match unit {
        Unit::Certificates => (0, 32 << 10),
        Unit::Prefix => (0, 64),
        Unit::Name => (1, 1024),
        _ => (0, 1024),
    };
    Setting { name, help, unit, default, range }
}
