//! The ways in which a Compose file of the stack `inn` can name something outside of it.
//!
//! In all texts, `@` stands for the row's number, and `<NAME>` for what only the cluster knows.

/// The fields of a service, the other sections of its file, and the grant that they need. Without
/// fields, there is only what the sections have.
pub(super) type Reach = (&'static str, &'static str, &'static str);

/// The files that the rows read.
pub(super) const FILES: [(&str, &str); 4] = [
    (".env", "WANTED=inn_safe_data\nYES=true"),
    ("content", "of the guest"),
    (
        "included.yaml",
        "services: {included: {image: 'box:1', scale: 0, volumes: ['far:/v']}}\n\
         volumes: {far: {external: true, name: inn_safe_more}}",
    ),
    ("extended.yaml", "services: {parent: {cap_add: [SYS_TIME]}}"),
];

/// What needs no grant.
pub(super) const HARMLESS: &[Reach] = &[
    ("volumes: ['own:/v', /anonymous], tmpfs: /t", "volumes: {own: {}}", ""),
    ("volumes: ['./content:/content:ro']", "", ""),
    ("volumes: ['v@:/v']", "volumes: {v@: {driver_opts: {type: tmpfs, device: tmpfs}}}", ""),
    ("networks: [own]", "networks: {own: {}}", ""),
    ("secrets: [own]", "secrets: {own: {file: content}}", ""),
    ("configs: [own]", "configs: {own: {content: text}}", ""),
    ("cap_add: [CHOWN], security_opt: [no-new-privileges], ulimits: {nofile: 99}", "", ""),
    ("sysctls: {net.ipv4.tcp_syncookies: 1}", "", ""),
    // These have no effect, with a warning.
    ("uts: host, userns_mode: host, cgroup: host", "", ""),
    ("networks: [n@]", "networks: {n@: {name: free}}", ""),
    ("secrets: [s@]", "secrets: {s@: {name: free, file: content}}", ""),
    ("configs: [c@]", "configs: {c@: {name: free, content: text}}", ""),
    // The stack's own label replaces this one.
    ("deploy: {labels: {com.docker.stack.namespace: inn_safe}}", "", ""),
];

/// The objects of others in the namespace. The role `edit` holds these grants.
pub(super) const OF_OTHERS: &[Reach] = &[
    // Volumes.
    (
        "volumes: ['v@:/v']",
        "volumes: {v@: {external: true, name: inn_safe_data}}",
        "volume=inn_safe_data",
    ),
    (
        "volumes: ['v@:/v']",
        "volumes: {v@: {external: {name: inn_safe_data}}}",
        "volume=inn_safe_data",
    ),
    ("volumes: ['v@:/v']", "volumes: {v@: {name: inn_safe_data}}", "volume=inn_safe_data"),
    ("volumes: ['v@:/v']", "volumes: {v@: {name: '${WANTED}'}}", "volume=inn_safe_data"),
    ("volumes: ['ledger:/v:ro']", "volumes: {ledger: {external: true}}", "volume=ledger:ro"),
    // The stack's own prefix leads to the same name.
    ("volumes: ['safe_data:/v']", "volumes: {safe_data: {}}", "volume=inn_safe_data"),
    (
        "volumes: [{source: v@, target: /v, volume: {subpath: a}}]",
        "volumes: {v@: {name: inn_safe_data}}",
        "volume=inn_safe_data",
    ),
    (
        "",
        "services: {safe_data: {image: 'box:1', scale: 0, volumes: ['v@:/v']}},
         volumes: {v@: {name: '{{.Service.Name}}'}}",
        "volume={{.Service.Name}}",
    ),
    (
        "volumes: ['v@:/v']",
        "volumes: {v@: {name: 'inn_{{.Node.Hostname}}'}}",
        "volume=inn_{{.Node.Hostname}}",
    ),
    ("volumes: ['v@:/v']", "volumes: {v@: {name: claimed, driver: <CLASS>}}", "volume=claimed"),
    (
        "volumes: ['v@:/v']",
        "volumes: {v@: {driver_opts: {type: nfs, o: 'addr=<ADDRESS>', device: ':/@'}}}",
        "volume=<ADDRESS>:/@",
    ),
    ("", "include: [included.yaml]", "volume=inn_safe_more"),
    (
        "volumes: ['v@:/v'], x-pre_deploy: {command: 'true'}",
        "volumes: {v@: {name: inn_safe_data}}",
        "volume=inn_safe_data",
    ),
    // Networks.
    ("networks: [backbone]", "networks: {backbone: {external: true}}", "network=backbone"),
    ("networks: [n@]", "networks: {n@: {external: true, name: <NETWORK_ID>}}", "network=backbone"),
    (
        "networks: [n@]",
        "networks: {n@: {external: true, name: inn_safe_default}}",
        "network=inn_safe_default",
    ),
    // Secrets and configs.
    ("secrets: [payment]", "secrets: {payment: {external: true}}", "secret=payment"),
    ("secrets: [s@]", "secrets: {s@: {external: true, name: <SECRET_ID>}}", "secret=payment"),
    (
        "secrets: [s@]",
        "secrets: {s@: {external: true, name: <STACK_SECRET>}}",
        "secret=<STACK_SECRET>",
    ),
    ("configs: [banner]", "configs: {banner: {external: true}}", "config=banner"),
    ("configs: [c@]", "configs: {c@: {external: true, name: <CONFIG_ID>}}", "config=banner"),
    ("deploy: {labels: {pontoon.variables: keys}}", "", "secret=keys"),
    (
        r#"deploy: {labels: {pontoon.sidecars: '[{"Name": "side", "TaskTemplate": {"ContainerSpec":
            {"Image": "box:1", "Secrets": [{"SecretName": "payment", "File": {"Name": "a"}}]}}}]'}}"#,
        "",
        "secret=payment",
    ),
    (
        r#"deploy: {labels: {pontoon.sidecars: '[{"Name": "side", "Labels": {"pontoon.variables": "keys"},
            "TaskTemplate": {"ContainerSpec": {"Image": "box:1"}}}]'}}"#,
        "",
        "secret=keys",
    ),
    // What the proxy reads or calls for a site.
    (
        "x-ports: ['a@.test:80/http'], deploy: {labels: {ingress.pontoon.io/basic-auth-secret: keys}}",
        "",
        "secret=keys",
    ),
    (
        "x-ports: ['a@.test:80/http'],
         deploy: {labels: {ingress.pontoon.io/error-service: 'http://inn_safe_db:80/'}}",
        "",
        "service=inn_safe_db",
    ),
    (
        "x-ports: ['a@.test:80/http'],
         deploy: {labels: {ingress.pontoon.io/forward-auth: 'http://inn_safe_db:80/'}}",
        "",
        "service=inn_safe_db",
    ),
    (
        "deploy: {labels: {traefik.enable: 'true', traefik.http.routers.r@.rule: 'Host(`a@.test`)',
            traefik.http.services.r@.loadbalancer.server.port: '80',
            traefik.http.routers.r@.middlewares: m@,
            traefik.http.middlewares.m@.forwardauth.address: 'http://inn_safe_db:80/'}}",
        "",
        "service=inn_safe_db",
    ),
    // Another stack's build.
    ("image: '<BUILD>'", "", "image=stack.local/inn_safe/db"),
];

/// Objects that the file declares as its own, under a name that is taken. No grant gives them, so
/// these rows have the reason why the deployment fails.
pub(super) const TAKEN: &[Reach] = &[
    ("networks: [n@]", "networks: {n@: {name: backbone}}", "network backbone already exists"),
    (
        "networks: [safe_default]",
        "networks: {safe_default: {}}",
        "network inn_safe_default already exists",
    ),
    (
        "secrets: [s@]",
        "secrets: {s@: {name: payment, file: content}}",
        "secret payment already exists",
    ),
    (
        "configs: [c@]",
        "configs: {c@: {name: banner, content: text}}",
        "config banner already exists",
    ),
    ("", "services: {safe_db: {image: 'box:1', scale: 0}}", "service inn_safe_db already exists"),
];

/// The nodes. Only administrators hold these grants.
pub(super) const OF_NODES: &[Reach] = &[
    ("volumes: ['<DIR>/@:/v']", "", "host-path=<DIR>/@"),
    (
        "volumes: [{type: bind, source: <DIR>/@, target: /v, read_only: true}]",
        "",
        "host-path=<DIR>/@:ro",
    ),
    (
        "volumes: ['v@:/v']",
        "volumes: {v@: {driver_opts: {type: none, o: bind, device: <DIR>/@}}}",
        "host-path=<DIR>/@",
    ),
    (
        "volumes: ['v@:/v']",
        "volumes: {v@: {driver_opts: {type: overlay, device: overlay, o: 'lowerdir=<DIR>/@'}}}",
        "privilege=path-or-device-of-the-node",
    ),
    ("pid: host", "", "privilege=host-pid"),
    ("ipc: host", "", "privilege=host-ipc"),
    ("network_mode: host", "", "privilege=host-network"),
    ("networks: [n@]", "networks: {n@: {external: true, name: host}}", "privilege=host-network"),
    ("ports: [{target: 80, published: 8301, mode: host}]", "", "host-port=8301"),
    ("x-ports: [\"8302:53/udp\\x40host\"]", "", "host-port=8302/udp"),
    ("ports: [{target: 80, mode: host}]", "", "privilege=any-host-port"),
    ("cap_add: [NET_ADMIN]", "", "capability=NET_ADMIN"),
    ("cap_add: [cap_sys_ptrace]", "", "capability=SYS_PTRACE"),
    ("cap_add: [ALL]", "", "capability=ALL"),
    ("extends: {file: extended.yaml, service: parent}", "", "capability=SYS_TIME"),
    (
        "",
        "services: {s@: {image: 'box:1', scale: 0},
            side@: {image: 'box:1', network_mode: 'service:s@', cap_add: [SYS_NICE]}}",
        "capability=SYS_NICE",
    ),
    ("privileged: '${YES}'", "", "privilege=privileged"),
    ("deploy: {labels: {pontoon.privileged: 'true'}}", "", "privilege=privileged"),
    (
        r#"deploy: {labels: {pontoon.sidecars: '[{"Name": "side", "TaskTemplate": {"ContainerSpec":
            {"Image": "box:1", "Mounts": [{"Type": "bind", "Source": "<DIR>/@", "Target": "/v"}]}}}]'}}"#,
        "",
        "host-path=<DIR>/@",
    ),
    ("devices: ['<DIR>/@:/dev/a']", "", "device=<DIR>/@"),
    ("deploy: {labels: {pontoon.devices: <DIR>/@}}", "", "device=<DIR>/@"),
    ("security_opt: [seccomp=unconfined]", "", "privilege=unconfined-seccomp"),
    ("security_opt: [apparmor=unconfined]", "", "privilege=unconfined-apparmor"),
    ("sysctls: {net.core.somaxconn: 99}", "", "privilege=sysctls"),
    ("ulimits: {rtprio: 9}", "", "privilege=ulimit-rtprio"),
    ("oom_score_adj: -1", "", "privilege=oom-score"),
];

/// Domains and ports. Whoever may write the stack holds these grants, so they bind only commits.
pub(super) const OF_THE_PUBLIC: &[Reach] = &[
    ("x-ports: ['d@.test:80/http']", "", "domain=d@.test"),
    ("deploy: {labels: {pontoon.io/ingress: 'd@.test:80/http'}}", "", "domain=d@.test"),
    (
        "labels: {traefik.enable: 'true', traefik.http.routers.r@.rule: 'Host(`d@.test`)',
            traefik.http.services.r@.loadbalancer.server.port: '80'}",
        "",
        "domain=d@.test",
    ),
    ("ports: ['8303:80']", "", "port=8303"),
    ("x-ports: ['8304:53/udp']", "", "port=8304/udp"),
    ("ports: ['5432']", "", "port=auto:5432"),
];
