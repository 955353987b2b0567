// What the manager and the dashboard say to each other below /ui. Objects themselves are read and
// written through the Kubernetes API, and the catalog through Consul's, on the same origin.
// Times are seconds since 1970, CPU is in cores and memory in bytes. Absent values are left out.

/**
 * GET /ui/oidc, without a session: the cluster's OpenID Connect issuer, if it has one.
 * @typedef {{issuer?: string}} Issuer
 */

/**
 * POST /ui/oidc begins a sign-in at `url`. The issuer sends the browser back to /ui/signed-in with
 * `code` and `state`. POST /ui/session with those and `verifier` then signs in.
 * @typedef {{url: string, verifier: string}} Departure
 */

/**
 * GET /ui/session. Without a session it is 401. POST /ui/session with `{"once": SECRET}` signs in
 * and adds `key`; DELETE signs out. Each request has the cookie, and the key in the header
 * `X-Pontoon-Key`; a WebSocket has the key in the subprotocol `pontoon.key.KEY`.
 * Errors below /ui are a Kubernetes `Status`.
 * @typedef {object} Session
 * @property {string} user
 * @property {string[]} groups
 * @property {number} expires
 * @property {string} [key] A new key, which replaces the former one.
 * @property {string} manager The node that responds.
 * @property {{name: string, url: string}[]} others The other managers. Each link signs in there.
 * @property {{read: boolean, readKeys: boolean, writeKeys: boolean}} consul Permissions below /v1.
 */

/** @typedef {'failing' | 'warning' | 'pending' | 'unknown' | 'fine'} State */

/**
 * An object. `namespace` is empty for those of the whole cluster; `title` is as in a row. A custom
 * kind has its group, as in `Certificate.cert-manager.io`, and its rows have `version` and `plural`.
 * @typedef {{kind: string, namespace: string, name: string, title?: string, version?: string, plural?: string}} Ref
 */

/**
 * POST /ui/live with `{"queries": {NAME: Query}}` responds with a Line of JSON at least once a
 * second. To change its queries, a tab ends the request and makes another. At most 16 queries,
 * and one of `fit`.
 * @typedef {object} Query
 * @property {keyof Lists} list
 * @property {string} [namespace] Otherwise all that the user may list. Nodes are in each.
 * @property {string} [filter] Words that must all occur in a row's texts, in any case.
 * @property {State} [state]
 * @property {string} [sort] A field of the rows. Otherwise the worst first, then by name; changes
 *   the newest first.
 * @property {boolean} [descending]
 * @property {number} [offset]
 * @property {number} [limit] At most 500, which is the default.
 * @property {Ref} [of] Only the rows of this object: its own row, or what belongs to it. Pods and
 *   changes of an app or node; hosts, services and volumes of an app; `fit` of a pod; nodes of
 *   the kind `Zone`; apps, pods, hosts, volumes, changes and previews of a stack. `custom` needs it: a row of
 *   `kinds`, or an object for itself and what it owns.
 * @property {boolean} [internal] Also the configs and services that the cluster makes for itself.
 *   A query with `filter` or `of` has them anyway.
 * @property {boolean} [topLevel] Without the previews and services of the stacks that the user can see.
 */

/**
 * @typedef {object} Line
 * @property {number} at The manager's time.
 * @property {Cluster} [cluster] In the first line, and when it has changed.
 * @property {Record<string, Result>} [results] All in the first line, then those that have changed.
 */

/**
 * @typedef {object} Result
 * @property {number} total The rows that match.
 * @property {Partial<Record<State, number>>} counts The same by state, whatever the query's state.
 * @property {string[]} [ids] The window, if it is not the same as before.
 * @property {Row[]} rows Those that are new to the window, or have changed.
 * @property {string} [error] Why the list is not given, such as missing permissions.
 */

/**
 * Sums are of what the user may list.
 * @typedef {object} Cluster
 * @property {{name: string, isUp: boolean, isLeader: boolean}[]} managers
 * @property {string} [noQuorum] Why nothing can be written, and what to do.
 * @property {string} [rehearsal] If the cluster is a rehearsal, what it does not allow.
 * @property {string[]} namespaces
 * @property {string[]} [stackNamespaces] Those of them in which the user may list stacks.
 * @property {{ready: number, total: number}} [nodes]
 * @property {{ready: number, total: number}} pods Those that have not finished.
 * @property {Amount} [cpu]
 * @property {Amount} [memory]
 * @property {number} problems
 * @property {{schedule?: {target: string, isOff: boolean, at?: number}, note?: string}} [backups]
 */

/** @typedef {{capacity: number, requested: number, used?: number}} Amount */

/**
 * Texts are cut at 1,000 characters, and lists at 50 items. What is read from objects that the user
 * may not list is left out; where a number is required, it is 0.
 * @typedef {object} Common
 * @property {string} id Unique in its list.
 * @property {string} kind
 * @property {string} namespace
 * @property {string} name
 * @property {string} [title] What its users call it: its name in Docker, or a label's host.
 * @property {State} state
 * @property {string} status A few words, those of `kubectl get` where it has some.
 * @property {string} [verdict] A few words for its problem, such as `Crashing`.
 * @property {string} [silenceAs] If it has a problem: the name that silences it, in its namespace.
 * @property {string} [remark] What the status leaves out, such as `updating`.
 * @property {string} [cause] A sentence; if the state is fine, a note or nothing.
 * @property {Evidence} [evidence] Where the cause shows.
 * @property {number} [since] When the state began.
 * @property {number} [created]
 */

/**
 * `fit`: each node's reason; `log`: the end of the container's log, `previous` if it has restarted;
 * `image`: the image and undo; `events`; `moved`: where a node's pods went; `pods`; `yaml`.
 * @typedef {object} Evidence
 * @property {'fit' | 'log' | 'image' | 'events' | 'moved' | 'pods' | 'yaml'} show
 * @property {string} [pod]
 * @property {string} [container]
 * @property {boolean} [previous]
 */

/**
 * A workload or pod that has no controller, or a container of `docker run`.
 * @typedef {object} AppFields
 * @property {number} ready
 * @property {number} desired
 * @property {number} updated
 * @property {string[]} images
 * @property {Commit} [commit] If its stack has built its image.
 * @property {string[]} hosts
 * @property {{replicaSet: string, revision: number, images: string[]}} [undo] Of a Deployment.
 * @property {{min: number, max: number}} [autoscale]
 * @property {{service: string, stack?: string, mode: string}} [swarm]
 * @property {string} [container] Its name in `docker ps`.
 * @property {string} [schedule] Of a CronJob.
 * @property {string[]} [volumes] The named volumes of a Swarm service.
 * @property {string[]} [volumeNodes] Where its tasks have them.
 */

/**
 * `latest` is the number of its newest deployment, and `current` that of the newest good one.
 * `release` is the deployment that its services run. `ready` counts its apps.
 * @typedef {{latest: number, current: number, urls: string[], repository?: string, apps: number, ready: number,
 *   release?: {number: number, at?: number, user: string, commit?: Commit}, preview?: {parent: string, name: string}}} StackFields
 */

/** @typedef {{id: string, message: string, hasUncommittedChanges: boolean}} Commit */

/**
 * @typedef {object} PodFields
 * @property {Ref} app
 * @property {string} [node]
 * @property {number} ready Of its containers.
 * @property {string[]} containers
 * @property {string[]} initContainers
 * @property {number} restarts
 * @property {number} [restarted]
 * @property {string} [ip]
 * @property {number} [cpu] Only in windows whose pods are on at most 64 nodes.
 * @property {number} [memory]
 * @property {number} [memoryLimit]
 */

/**
 * @typedef {object} NodeFields
 * @property {'leader' | 'manager' | 'worker'} role
 * @property {string} [zone]
 * @property {'Active' | 'Cordoned' | 'Drained' | 'OutOfService'} availability
 * @property {number} pods
 * @property {Amount} cpu Sorted by the share that is requested.
 * @property {Amount} memory
 * @property {string} [address]
 * @property {string} [podRange]
 * @property {string} [version]
 */

/**
 * A zone in the map of nodes; its name is empty for nodes without one. `cells` has the first letter
 * of each node's state, the worst first, but `.` for fine.
 * @typedef {{cells: string, cpu: Amount, memory: Amount}} ZoneFields
 */

/**
 * What happened to the object in the last hour; `status` says it, as in `image cart:6 → cart:7`.
 * @typedef {{at: number, user?: string, commit?: string}} ChangeFields
 */

/**
 * A pod that has replaced one of a lost node in the last hour. It belongs to that node.
 * @typedef {{at: number, from: string, to?: string}} MoveFields
 */

/**
 * A node, for a pending pod; `cause` is why it does not take it.
 * @typedef {{fitsIf?: string, cpu: Amount, memory: Amount}} FitFields
 */

/**
 * A claim.
 * @typedef {object} VolumeFields
 * @property {boolean} [docker] A named volume of Docker, whose size is that of its files.
 * @property {string} [volume]
 * @property {string} [node]
 * @property {string} [class]
 * @property {number} [size]
 * @property {Ref[]} apps
 * @property {{node: string, name: string, at?: number, former?: boolean}[]} copies `former` is the
 *   data that a restore or a move has replaced.
 * @property {{node: string, writer: boolean, state: string, progress?: number}[]} [replicas]
 * @property {{protection: 'backups' | 'copies' | 'optedOut' | 'unprotected', at?: number, snapshot?: string}} [backup]
 */

/**
 * A host of an Ingress; the name is the Ingress's.
 * @typedef {object} HostFields
 * @property {string} host
 * @property {string[]} backends As in `/api → cart:80`.
 * @property {number} ready Endpoints.
 * @property {{issuer: string, expires?: number}} [certificate]
 * @property {Ref[]} apps
 */

/**
 * @typedef {object} ServiceFields
 * @property {string} type
 * @property {string[]} addresses
 * @property {string[]} ports
 * @property {number} ready Endpoints.
 * @property {Ref[]} apps
 */

/** @typedef {{subnet?: string, members: number, internal: boolean}} NetworkFields */

/**
 * A ConfigMap or Secret, never with its values.
 * @typedef {{keys: string[], type?: string}} ConfigFields
 */

/**
 * A custom kind. Its row has the kind `Kind`, and its objects' kind as its name.
 * @typedef {object} KindFields
 * @property {string} definition
 * @property {string} group
 * @property {string} version The one that the dashboard uses.
 * @property {string[]} shortNames
 * @property {boolean} namespaced
 * @property {number} objects
 * @property {KindColumn[]} columns Empty unless the query is of this kind.
 */

/** @typedef {{name: string, type: string, wide: boolean}} KindColumn */
/** @typedef {string | number | null} Cell */

/**
 * A custom object. `problems` has none, and `search` finds them by kind, namespace and name.
 * @typedef {object} CustomFields
 * @property {string} version
 * @property {string} plural
 * @property {Cell[]} cells Those of its kind's columns. They are sorted as `cell0`, `cell1` and so on.
 * @property {{type: string, status: string, reason: string, message: string, parent?: string, since?: number}[]} conditions
 * @property {{kind: string, name: string}} [owner]
 */

/**
 * `problems` has the apps, nodes, volumes, hosts and services that are failing or have a warning,
 * and apps that have been pending for long. `search` has the best matches of all lists for its
 * filter. Both name the list that a row is from. Among problems, a host has its name in `detail`.
 * An app keeps `swarm` and `container`.
 * @typedef {object} Lists
 * @property {Common & {list: keyof Lists, detail?: string}} problems
 * @property {Common & {list: keyof Lists, detail?: string}} search
 * @property {Common & ChangeFields} changes
 * @property {Common & MoveFields} moves
 * @property {Common & AppFields} apps
 * @property {Common & StackFields} stacks
 * @property {Common & PodFields} pods
 * @property {Common & NodeFields} nodes
 * @property {Common & ZoneFields} zones
 * @property {Common & FitFields} fit
 * @property {Common & VolumeFields} volumes
 * @property {Common & HostFields} hosts
 * @property {Common & ServiceFields} services
 * @property {Common & NetworkFields} networks
 * @property {Common & ConfigFields} configs
 * @property {Common & KindFields} kinds
 * @property {Common & CustomFields} custom
 */

/** @typedef {Lists[keyof Lists]} Row */

/**
 * GET /ui/history, with no parameter for the cluster, `node=NAME`, `namespace=NS&pod=NAME` and
 * perhaps `container=NAME`, or `namespace=NS&host=NAME`. The series are `cpu`, `memory`, and where
 * they are known `throttled` (a share), and `received`, `sent`, `read` and `written` (bytes a
 * second). Those of a host are `requests` and `errors` (a second), and `p50` and `p99` (seconds).
 * @typedef {{start: number, step: number, series: Record<string, (number | null)[]>}} History
 */

/**
 * POST /ui/objects with `{"text": FILE, "namespace": NS, "project": NAME, "variables": DOTENV}`
 * converts a manifest or a Compose file, and changes nothing. The dashboard sends each object to its path.
 * @typedef {object} Converted
 * @property {'manifest' | 'compose'} format
 * @property {{path: string, object: Record<string, unknown>}[]} objects
 * @property {string[]} warnings
 */

/**
 * POST /ui/stack?namespace=NS with `{"name": NAME, "version": VERSION}` checks a version of a stack,
 * and changes nothing. A service's `ports` are those of its containers.
 * @typedef {object} StackOutline
 * @property {{name: string, fullName: string, image: string, ports: number[],
 *   sites: {host: string, port: number}[], volumes: string[], isAddedDatabase?: boolean}[]} services
 * @property {string[]} notices
 */

/**
 * GET /ui/templates?namespace=NS has them as `templates`. `text` is a Compose file. In `note`,
 * `STACK` stands for the stack's name.
 * @typedef {{name: string, title: string, project: string, description: string, note?: string, source: string, text: string,
 *   variables: {name: string, kind: 'password' | 'host' | 'text', description: string, default?: string}[]}} Template
 */

/** GET /ui/disks, by node. @typedef {Record<string, {capacity: number, used: number}>} Disks */

/**
 * GET /ui/paths?node=NAME: the worst paths by their other ends, and the number of all.
 * @typedef {{paths: Record<string, PathStatus>, total: number, error?: string}} NodePaths
 * @typedef {{state: 'up' | 'down' | 'unmeasured', route: 'direct' | 'vxlan' | 'wireguard', relay: string | null,
 *   roundTripMs: number | null, mtu: number | null, isNarrow: boolean}} PathStatus
 */

export {};
