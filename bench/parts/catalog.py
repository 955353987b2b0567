"""Which benchmarks there are."""

# The benchmarks, as the table groups them. Each is a module in `parts`.
GROUPS: dict[str, tuple[str, ...]] = {
    "Containers and nodes": (
        "start",
        "replicas",
        "failover",
        "visitors",
        "memory",
        "apps",
        "stacks",
        "plateau",
        "sampler",
        "scheduling",
    ),
    "Beside a Kubernetes cluster, 3 nodes": ("kubernetes",),
    "Large clusters": ("growth", "scale"),
    "Docker's API": ("docker", "build", "seed", "overlay"),
    "Services": ("proxy", "services", "connect", "policies", "tunnel", "takeover"),
    "Kubernetes' API, 1 node": ("api", "operators"),
    "Backups": ("backup", "archiving"),
    "Replicated volumes": ("replication",),
    "PostgreSQL with a standby": ("standby",),
    "Logs and notifications": ("logs",),
    "Everyday operations, small and large": ("wide",),
    "etcd's API": ("etcd",),
    "Consul's API and DNS": ("consul", "parked", "dns"),
}
BENCHMARKS = [name for names in GROUPS.values() for name in names]
# The lines of the chart.
LABELS = {
    "start": "a container's start: crun, runc",
    "replicas": "starting replicas: Swarm",
    "failover": "failover: Swarm",
    "memory": "memory: dockerd",
    "kubernetes": "a whole cluster: Kubernetes",
    "docker": "Docker's API: dockerd",
    "build": "builds: BuildKit",
    "seed": "seeding a volume: cp -a, rsync",
    "overlay": "networks between nodes: Swarm",
    "tunnel": "encryption: WireGuard by hand",
    "proxy": "the proxy: nginx and others",
    "takeover": "moving an address: keepalived",
    "scheduling": "scheduling: kube-scheduler",
    "api": "Kubernetes API: kube-apiserver",
    "operators": "custom resources: kube-apiserver",
    "backup": "backups: restic",
    "archiving": "WAL archiving: none, and pgBackRest",
    "replication": "replicated volumes: DRBD by hand",
    "standby": "a PostgreSQL standby: Patroni",
    "logs": "searching logs: grep",
    "etcd": "etcd's API: etcd",
    "consul": "Consul's API: Consul",
    "parked": "blocking queries: Consul",
    "dns": "DNS: Consul",
}
# Only run if they are named or with --slow.
SLOW = {
    "growth",
    "scale",
    "replication",
    "etcd",
    "consul",
    "seed",
    "archiving",
    "standby",
    "visitors",
    "apps",
    "stacks",
    "plateau",
    "kubernetes",
    "wide",
}
# What the measured programs are made of.
SOURCES = ("crates", ".cargo", "Cargo.toml", "Cargo.lock")
