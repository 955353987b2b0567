# Fields of a service, and what they become. Each case has the fields, and one or more of these:
#   container, task, service: members that ContainerSpec, TaskTemplate or the specification then have
#   notice, error: a part of the message
# The project is `p` in /srv/p, and the service is `web`.

- fields: {entrypoint: /run.sh --now, command: [a, "b c"], working_dir: /app, user: "1000:1000"}
  container: {Command: [/run.sh, --now], Args: [a, "b c"], Dir: /app, User: "1000:1000"}
- fields: {command: "echo 'open"}
  error: a quote that is not closed
- fields: {entrypoint: [], command: [a, b]}
  container: {Command: [a, b]}
- fields: {entrypoint: ""}
  container: {Command: [""]}
- fields: {command: a && b}
  container: {Args: [a]}
  notice: the command doesn't run in a shell
- fields: {command: []}
  notice: the image's command stays
- fields: {tty: true, stdin_open: true, read_only: true, init: true, hostname: h, group_add: [5]}
  container: {TTY: true, OpenStdin: true, ReadOnly: true, Init: true, Hostname: h, Groups: ["5"]}
- fields: {stop_grace_period: 1m30s, stop_signal: SIGINT}
  container: {StopGracePeriod: 90000000000, StopSignal: SIGINT}
- fields: {stop_grace_period: 10}
  error: "services.web.stop_grace_period: \"10\" must be a duration with units"
- fields: {environment: {B: 1.10, A: "", FROM_SHELL: , UNKNOWN: , C: true}}
  container: {Env: [A=, B=1.10, C=true, FROM_SHELL=s, UNKNOWN]}
- fields: {env_file: [a.env, {path: missing.env, required: false}], environment: [ONE=own]}
  container: {Env: [ONE=own, TWO=2 and own]}
- fields: {env_file: [{path: a.env, format: raw}]}
  container: {Env: [ONE=1, 'TWO="2 and ${ONE}"']}
- fields: {env_file: [a.env, c.env], environment: {OWN: o}}
  container: {Env: [ONE=1, OWN=o, THREE=1o, TWO=2 and 1]}
- fields: {environment: ["A={{.Task.Slot}} {{.Name}}"]}
  container: {Env: ['A={{.Task.Slot}} {{"{{"}}.Name}}']}
- fields: {label_file: a.env, labels: [ONE=own]}
  container: {Labels: {ONE: own, TWO: 2 and 1}}
- fields: {restart: "", network_mode: "", platform: "", dns: "", networks: [], tty: "y"}
  task: {Networks: [{Target: p_default}], ContainerSpec: {TTY: true}}
- fields: {env_file: missing.env}
  error: /srv/p/missing.env
- fields: {env_file: b.env}
  container: {Env: [PASSWORD=pa]}
  notice: "services.web.env_file: the variable word is not set"
- fields: {environment: [{A: b}]}
  error: "services.web.environment[0]: must be a string such as NAME=VALUE"
- fields: {labels: [a=b, c], deploy: {labels: {d: 1}}}
  container: {Labels: {a: b, c: "", com.docker.stack.namespace: p}}
  service: {Labels: {d: "1", com.docker.stack.namespace: p, com.docker.stack.image: "web:1"}}

- fields: {healthcheck: {test: curl -f localhost, interval: 5s, retries: 3}}
  container: {Healthcheck: {Test: [CMD-SHELL, curl -f localhost], Interval: 5000000000, Retries: 3}}
- fields: {healthcheck: {disable: true}}
  container: {Healthcheck: {Test: [NONE]}}

- fields: {secrets: [key], configs: [{source: page, target: /page, uid: "5", mode: 0440}]}
  container:
    Secrets: [{File: {Name: key, UID: "0", GID: "0", Mode: 292}, SecretName: p_key}]
    Configs: [{File: {Name: /page, UID: "5", GID: "0", Mode: 288}, ConfigName: other}]
- fields: {secrets: [nope]}
  error: nope is not declared in the section `secrets`

- fields: {volumes: [data:/data:ro, "/anonymous", external:/x]}
  container:
    Mounts:
      - {Type: volume, Source: p_data, Target: /data, ReadOnly: true,
         VolumeOptions: {Labels: {com.docker.stack.namespace: p}}}
      - {Type: volume, Target: /anonymous}
      - {Type: volume, Source: external, Target: /x}
- fields: {volumes: [{type: volume, source: nfs, target: /x, volume: {nocopy: true}}]}
  container:
    Mounts:
      - {Source: p_nfs, VolumeOptions: {NoCopy: true, DriverConfig: {Name: local, Options: {type: nfs}}}}
- fields: {volumes: [./html:/html]}
  container: {Mounts: [{Type: bind, Source: /srv/p/html, Target: /html}]}
  notice: /srv/p/html is read from each node's own disk
- fields: {volumes: [{type: bind, source: /a, target: /b, bind: {create_host_path: true}}]}
  container: {Mounts: [{Type: bind, Source: /a, Target: /b, BindOptions: {CreateMountpoint: true}}]}
- fields: {volumes: [nope:/x]}
  error: nope is not declared in the section `volumes`
- fields: {volumes: [{type: bind, target: /x}]}
  error: needs the field `source`
- fields: {volumes: ["data:/x:nonsense"]}
  notice: the option "nonsense" has no effect
- fields: {volumes: ["/a:/x", "/b:/y/../x:slave", "/dev/shm:/dev/shm"], shm_size: 1g}
  container: {Mounts: [{Source: /b, Target: /x, BindOptions: {Propagation: rslave}}, {Type: bind}]}
- fields: {tmpfs: "/run:size=64m,mode=1770", shm_size: 1g}
  container:
    Mounts:
      - {Type: tmpfs, Target: /run, TmpfsOptions: {SizeBytes: 67108864, Mode: 1016}}
      - {Type: tmpfs, Target: /dev/shm, TmpfsOptions: {SizeBytes: 1073741824, Mode: 1023}}
- fields: {tmpfs: ["/run:rw,nosuid,nodev,size=1k,exec"]}
  container: {Mounts: [{Type: tmpfs, Target: /run, TmpfsOptions: {SizeBytes: 1024, Options: [[exec]]}}]}
- fields: {tmpfs: "/run:uid=5,gid=6,exec"}
  container: {Mounts: [{TmpfsOptions: {Options: [[uid, "5"], [gid, "6"], [exec]]}}]}
- fields: {tmpfs: "/run:nonsense"}
  error: "services.web.tmpfs: invalid mount config"

- fields: {ports: ["8080:80", "53:53/udp", "90"]}
  service:
    EndpointSpec:
      Ports:
        - {TargetPort: 90, Protocol: tcp, PublishMode: ingress}
        - {TargetPort: 53, PublishedPort: 53, Protocol: udp}
        - {TargetPort: 80, PublishedPort: 8080}
- fields: {ports: [{target: 80-82, published: 8080-8081}]}
  error: do not have the same number
- fields: {ports: [{target: 80, published: 8080, mode: host, name: web}]}
  service: {EndpointSpec: {Ports: [{TargetPort: 80, PublishedPort: 8080, PublishMode: host, Name: web}]}}
- fields: {ports: ["127.0.0.1:5432:5432"]}
  notice: is not published
- fields: {ports: ["192.0.2.1:80:80"]}
  error: remove 192.0.2.1
- fields: {ports: [{target: 80, published: 80, name: Web UI}, "0.0.0.0:80:80", "[::]:80:80/TCP"]}
  service: {EndpointSpec: {Ports: [{TargetPort: 80, PublishedPort: 80, Name: web-ui}]}}
- fields: {ports: [http]}
  error: neither a port nor a range

- fields: {}
  task: {Networks: [{Target: p_default, Aliases: [web]}]}
- fields: {networks: {back: {aliases: [api], ipv4_address: 10.0.0.5}, proxy: }}
  task: {Networks: [{Target: p_back, Aliases: [api, web]}, {Target: public, Aliases: [web]}]}
  notice: services.web.networks.back.ipv4_address
- fields: {networks: [nope]}
  error: nope is not declared in the section `networks`
- fields: {network_mode: host, ports: ["80:80"]}
  task: {Networks: [{Target: host}]}
  notice: "services.web.ports: has no effect"
- fields: {network_mode: host, networks: [back]}
  error: cannot be combined with `networks`
- fields: {network_mode: "container:vpn"}
  error: no service in the file has this container
- fields: {dns: 1.1.1.1, dns_search: [a.example], extra_hosts: ["db:10.0.0.1", "host.docker.internal:host-gateway"]}
  container:
    DNSConfig: {Nameservers: [1.1.1.1], Search: [a.example]}
    Hosts: [10.0.0.1 db, host-gateway host.docker.internal]
- fields: {extra_hosts: {DB: [10.0.0.1, "[::1]"], web: "10.0.0.2,10.0.0.3"}}
  container: {Hosts: [10.0.0.1 db, "::1 db", 10.0.0.2 web, 10.0.0.3 web]}

- fields: {cap_add: [net_admin, CHOWN], cap_drop: [ALL, CHOWN], sysctls: [net.core.somaxconn=1]}
  container:
    CapabilityAdd: [CAP_CHOWN, CAP_NET_ADMIN]
    CapabilityDrop: [ALL]
    Sysctls: {net.core.somaxconn: "1"}
- fields: {ulimits: {nproc: 10, nofile: {soft: 1, hard: 2}}, oom_score_adj: 5}
  container:
    Ulimits: [{Name: nofile, Soft: 1, Hard: 2}, {Name: nproc, Soft: 10, Hard: 10}]
    OomScoreAdj: 5
- fields: {security_opt: ["no-new-privileges:true", "seccomp=unconfined", "label:disable"]}
  container: {Privileges: {NoNewPrivileges: true, Seccomp: {Mode: unconfined}}}
- fields: {security_opt: ["seccomp:./profile.json"]}
  error: seccomp:./profile.json is not supported
- fields: {devices: ["nvidia.com/gpu=0:1", {source: a.io/b=c}], gpus: all}
  service: {Labels: {pontoon.devices: "nvidia.com/gpu=0:1,a.io/b=c,gpu=all"}}
- fields: {gpus: [{count: 2}], deploy: {resources: {reservations: {devices: [{driver: nvidia, capabilities: [gpu]}]}}}}
  service: {Labels: {pontoon.devices: "gpu=0,gpu=1,nvidia.com/gpu=all"}}
- fields: {deploy: {resources: {reservations: {generic_resources: [{discrete_resource_spec: {kind: a.io/b, value: 2}}]}}}}
  service: {TaskTemplate: {Resources: {Reservations: {GenericResources: [{DiscreteResourceSpec: {Kind: a.io/b, Value: 2}}]}}}}
- fields: {devices: ["/dev/a:r"]}
  service: {Labels: {pontoon.devices: "/dev/a:/dev/a:r"}}
- fields: {privileged: true, devices: [/dev/fuse, {source: /dev/a, target: /dev/b, permissions: r}]}
  service: {Labels: {pontoon.privileged: "true", pontoon.devices: "/dev/fuse,/dev/a:/dev/b:r"}}

- fields: {deploy: {replicas: 3, endpoint_mode: dnsrr}}
  service: {Mode: {Replicated: {Replicas: 3}}, EndpointSpec: {Mode: dnsrr}}
- fields: {scale: 2}
  service: {Mode: {Replicated: {Replicas: 2}}}
- fields: {deploy: {mode: global}}
  service: {Mode: {Global: {}}}
- fields: {deploy: {mode: global, replicas: 2}}
  error: a service with the mode global has no replicas
- fields: {deploy: {mode: replicated-job, replicas: 5}}
  service: {Mode: {ReplicatedJob: {MaxConcurrent: 5, TotalCompletions: 5}}}
- fields: {deploy: {mode: nonsense}}
  error: nonsense must be one of
- fields: {deploy: {resources: {limits: {cpus: 0.50, memory: 50M, pids: 9}, reservations: {cpus: "0.25"}}}}
  task:
    Resources:
      Limits: {NanoCPUs: 500000000, MemoryBytes: 52428800, Pids: 9}
      Reservations: {NanoCPUs: 250000000}
- fields: {mem_limit: 1g, memswap_limit: 2g, mem_reservation: 512m, cpus: 2, pids_limit: -1}
  task:
    Resources:
      Limits: {NanoCPUs: 2000000000, MemoryBytes: 1073741824}
      Reservations: {MemoryBytes: 536870912}
      SwapBytes: 1073741824
- fields:
    platform: linux/arm64
    deploy: {placement: {constraints: [node.labels.zone == a], preferences: [{spread: node.labels.rack}], max_replicas_per_node: 1}}
  task:
    Placement:
      Constraints: [node.labels.zone == a]
      Preferences: [{Spread: {SpreadDescriptor: node.labels.rack}}]
      MaxReplicas: 1
      Platforms: [{OS: linux, Architecture: arm64}]
- fields: {deploy: {update_config: {delay: 10s, order: start-first, max_failure_ratio: 0.3}}}
  service: {UpdateConfig: {Parallelism: 1, Delay: 10000000000, Order: start-first, MaxFailureRatio: 0.3}}
- fields: {deploy: {restart_policy: {condition: on-failure, max_attempts: 3, window: 2m}}, restart: always}
  task: {RestartPolicy: {Condition: on-failure, MaxAttempts: 3, Window: 120000000000}}
- fields: {deploy: {restart_policy: {condition: unless-stopped}}}
  task: {RestartPolicy: {Condition: any}}
- fields: {restart: "no"}
  task: {RestartPolicy: {Condition: none}}
- fields: {restart: "on-failure:5"}
  task: {RestartPolicy: {Condition: on-failure, MaxAttempts: 5}}
- fields: {restart: sometimes}
  error: must be one of no, always
- fields: {logging: {driver: json-file, options: {max-size: 10m}}}
  task: {LogDriver: {Name: json-file, Options: {max-size: 10m}}}

- fields: {cpu_shares: 5}
  notice: Swarm services don't support it
- fields: {cpu_quota: 5}
  notice: use `deploy.resources`
- fields: {image: , build: .}
  container: {Image: p-web}
- fields: {logging: {driver: none}}
  task: {LogDriver: {Name: none}}
- fields: {image: }
  error: needs the field `image`
- fields: {imgae: web, image: }
  error: "services.web.imgae: is unknown to Compose"
- fields: {ports: [{traget: 80}]}
  error: "services.web.ports[0].traget: is unknown to Compose"
- fields: {volumes: [{type: bind, sorce: /a, target: /b}]}
  error: "services.web.volumes[0].sorce: is unknown to Compose"
- fields: {devices: [{sorce: /dev/fuse}]}
  error: "services.web.devices[0].sorce: is unknown to Compose"
- fields: {volumes_from: [db]}
  error: "services.web.volumes_from: is not supported: mount the same named volumes"
- fields: {imgae: web}
  error: "services.web.imgae: is unknown to Compose"
- fields: {deploy: {replica: 2}}
  error: "services.web.deploy.replica: is unknown to Compose"
- fields: {ports: 80}
  error: must be a list
- fields: {tty: maybe}
  error: "\"maybe\" must be true or false"
- fields: {ipc: private, oom_kill_disable: false, pull_policy: always, userns_mode: host}
- fields: {ipc: host}
  notice: has no effect
- fields: {logging: {options: {mode: non-blocking, max-buffer-size: 4m}}}
  task: {LogDriver: {Options: {max-buffer-size: 4m}}}
