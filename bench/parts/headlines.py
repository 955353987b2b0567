"""The rows that `bench/run --print` shows, besides those in which a peer is ahead. They are chosen
by what a user does most, not by their ratio."""

MEMORY_WITH_APPS = "one server with 10 apps and backups, idle: the daemon's RSS"
# The README's other rows must have a peer.
WITHOUT_PEER = {MEMORY_WITH_APPS}
# The rows of the project's README, with their names there.
README_ROWS = {
    "follower powered off → its pods run elsewhere": "Failover after a power loss, image preloaded",
    "an idle worker's daemons: RSS": "Memory of an idle worker (RSS)",
    MEMORY_WITH_APPS: "Memory of the daemon with ten apps and backups (RSS)",
    "proxy on one core: a browser's headers, with access logs": "Proxy throughput, one core",
}
# The rows of the benchmarks page, besides those in which a peer is ahead.
PAGE_ROWS = {
    *README_ROWS,
    "leader powered off → its pods run elsewhere",
    "a site with 1 replica and a 500 MB image loses a node: downtime",
    "a site with 2 replicas and a 500 MB image loses a node: downtime",
    "50 replicas created → running, 1 node",
    "an idle manager's daemons: RSS",
    "a pod's shim: PSS",
    "a Deployment of 30 pods: changed → rolled out",
    "a worker powered off → its pods are ready elsewhere",
    "5,000 simulated nodes: one powered off → its pods run elsewhere (modelled gossip)",
    "5,000 simulated nodes: a tenth powered off → their pods run elsewhere (modelled gossip)",
    "5,000 simulated nodes: peak RSS of the largest manager",
    "`docker run --rm` of `true`, network bridge",
    "`docker build` of 500 files, first",
    "a changed line → its deployment has succeeded",
    "TCP between two nodes, pod network",
    "TCP between two nodes, overlay network",
    "proxy on one core: TLS",
    "create a pod; 16 clients",
    "get a pod; 16 clients",
    "100,000 small files: first backup",
    "a replicated volume: writer powered off → next commit",
    "PostgreSQL's primary powered off: time without writes, beside Patroni's fastest timings",
    "search 1,000 MB of logs on 3 nodes",
    "from a crash to the webhook's message",
    "puts, 3 nodes; 256 clients",
    "puts, 3 servers; 64 clients",
}
# The benchmarks whose rows are all shown.
SHOWN_WHOLE = {
    "growth",
    "scale",
    "build",
    "replication",
    "standby",
    "visitors",
    "apps",
    "kubernetes",
}
HEADLINES = {
    *README_ROWS,
    # Containers and nodes
    "container, create → running → removed",
    "1 replica created → running, 1 node",
    "50 replicas created → running, 1 node",
    "30 replicas created → running, 3 nodes",
    "a site with 1 replica and a 500 MB image loses a node: downtime",
    "leader powered off → its pods run elsewhere",
    "an idle manager's daemons: RSS",
    "leader, idle, no pods: RSS",
    "worker, idle, no pods: RSS",
    "a pod's shim: PSS",
    "5,000 pods on 1,000 simulated nodes: scheduled",
    # Docker's API
    "`service create` → 50 tasks run, 1 node",
    "`docker run --rm` of `true`, network bridge",
    "daemon after these tests, with 50 tasks: RSS",
    # Services
    "TCP between two nodes, pod network",
    "TCP between two nodes, overlay network",
    "TCP between two nodes, encrypted",
    "proxy on one core: plain",
    "proxy on one core: a browser's headers",
    "proxy on one core: TLS",
    "proxy on one core: a connection each",
    "a new route answers on 3 nodes, beside 3,000 others",
    "leader powered off → its address of the pool responds again",
    # Kubernetes' API
    "get a pod; 16 clients",
    "list 500 pods; 16 clients",
    "create a pod; 16 clients",
    "create a pod; 1 client",
    "a change reaches 10,000 watchers",
    # Backups
    "4 files of 256 MiB: first backup",
    "4 files of 256 MiB: first backup, peak RSS",
    "100,000 small files: first backup",
    "100,000 small files: incremental backup",
    # Logs and notifications
    "search 1,000 MB of logs on 3 nodes",
    "from a crash to the webhook's message",
    # etcd's API
    "puts, 3 nodes; 1 client",
    "puts, 3 nodes; 256 clients",
    "linearizable reads, 3 nodes; 256 clients",
    "leader killed → next put acknowledged, 3 nodes",
    "1,000,000 keys of 256 B: RSS",
    # Consul's API and DNS
    "puts, 3 servers; 64 clients",
    "gets, 3 servers; 64 clients",
    "10,000 blocking queries of one key, 3 servers: put → all answered",
    "DNS, A with 3 instances",
}
