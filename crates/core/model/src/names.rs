//! Well-known names of Kubernetes and Pontoon: labels, annotations, taints, finalizers; and the
//! default address and port ranges.

use std::net::Ipv4Addr;

/// The cluster domain of services and pods.
pub const CLUSTER_DOMAIN: &str = "cluster.local";
/// The default range of cluster IPs.
pub const SERVICE_CIDR: &str = "10.96.0.0/16";
/// The default range of pod addresses.
pub const CLUSTER_CIDR: &str = "10.244.0.0/16";
/// The prefix length of a node's pod range.
pub const NODE_SUBNET_PREFIX: u8 = 24;
/// The cluster IP of the DNS server, in the default range.
pub const DNS_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 96, 0, 10);
/// The Service of the API server, in the namespace `default`.
pub const API_SERVICE: &str = "kubernetes";
/// The Service of the cluster's DNS, in the namespace `kube-system`.
pub const DNS_SERVICE: &str = "kube-dns";
/// The first and the last node port.
pub const NODE_PORTS: (u16, u16) = (30_000, 32_767);

pub const NAMESPACE_DEFAULT: &str = "default";
pub const NAMESPACE_SYSTEM: &str = "kube-system";
pub const NAMESPACE_PUBLIC: &str = "kube-public";
/// The namespace of node Leases.
pub const NAMESPACE_NODE_LEASE: &str = "kube-node-lease";
/// The built-in namespaces, which cannot be deleted.
pub const NAMESPACES_BUILT_IN: &[&str] =
    &[NAMESPACE_DEFAULT, NAMESPACE_SYSTEM, NAMESPACE_PUBLIC, NAMESPACE_NODE_LEASE];

/// The default service account of pods, which every namespace has.
pub const SERVICE_ACCOUNT_DEFAULT: &str = "default";
/// The user names of service accounts begin with this, and continue with `NAMESPACE:NAME`.
pub const SERVICE_ACCOUNT_USER_PREFIX: &str = "system:serviceaccount:";
/// The ConfigMap with the CA of the API server's certificate, which every namespace has.
pub const CONFIG_MAP_ROOT_CA: &str = "kube-root-ca.crt";
/// The ConfigMap in `kube-system` from which aggregated API servers learn whom to trust.
pub const CONFIG_MAP_EXTENSION_TRUST: &str = "extension-apiserver-authentication";
/// Marks the APIServices that the leader keeps for local group versions.
pub const LABEL_AUTOMANAGED: &str = "kube-aggregator.kubernetes.io/automanaged";

/// The field managers of the cluster's own writes. Many tools know Kubernetes' names, and leave the
/// fields of these managers alone.
pub const MANAGER_API_SERVER: &str = "kube-apiserver";
pub const MANAGER_CONTROLLERS: &str = "kube-controller-manager";
pub const MANAGER_SCHEDULER: &str = "kube-scheduler";
pub const MANAGER_NODE: &str = "kubelet";

/// Keeps a namespace until its objects are deleted. It is in `spec.finalizers`.
pub const FINALIZER_KUBERNETES: &str = "kubernetes";
/// Keeps an object until the garbage collector has deleted its dependents.
pub const FINALIZER_FOREGROUND: &str = "foregroundDeletion";
/// Keeps an object until the garbage collector has orphaned its dependents.
pub const FINALIZER_ORPHAN: &str = "orphan";
/// Keeps a PersistentVolumeClaim as long as a pod uses it.
pub const FINALIZER_CLAIM_PROTECTION: &str = "kubernetes.io/pvc-protection";
/// Keeps a PersistentVolume as long as it is bound.
pub const FINALIZER_VOLUME_PROTECTION: &str = "kubernetes.io/pv-protection";
/// Keeps a provisioned PersistentVolume until its data is deleted.
pub const FINALIZER_PROVISIONER: &str = "external-provisioner.volume.kubernetes.io/finalizer";
/// Keeps a pod until its Job has counted it.
pub const FINALIZER_JOB_TRACKING: &str = "batch.kubernetes.io/job-tracking";
/// Keeps a pod of a Docker service until its `TaskRecord` is written.
pub const FINALIZER_TASK_HISTORY: &str = "pontoon.io/task-history";

/// The reason for which a node is not ready while its firewall drops pods' packets. It gets no new
/// pods, but keeps those that it has.
pub const FIREWALL_BLOCKS_PODS: &str = "FirewallBlocksPods";
/// The condition of a node that cannot start a test pod. It is not ready, but its pods stay.
pub const SELF_TEST_FAILED: &str = "SelfTestFailed";
/// The reason for which a node is not ready while its version is [too old](crate::version). It gets
/// no new pods, but keeps those that it has.
pub const VERSION_TOO_OLD: &str = "VersionTooOld";
/// What the Ready condition of a node or pod will say after the grace period of a node that does
/// not respond. Only the node lifecycle controller writes it, and it is never true.
pub const CONDITION_NODE_RESPONDING: &str = "pontoon.io/NodeResponding";
/// The condition of a manager whose copy of the store does not follow the leader's.
pub const CONDITION_STORE_STALLED: &str = "StoreStalled";
/// The condition of a node that gives its pods no IPv6, in a cluster with dual stack.
pub const CONDITION_IPV6_UNAVAILABLE: &str = "IPv6Unavailable";
/// The condition of a node whose data directory takes no writes.
pub const CONDITION_DISK_UNWRITABLE: &str = "DiskUnwritable";
/// The condition of a node whose DNS server does not run.
pub const CONDITION_NAMES_UNAVAILABLE: &str = "NamesUnavailable";
/// The condition of a node on which programs of the host or pods have ports of Services.
pub const CONDITION_PUBLISHED_PORTS_IN_USE: &str = "PublishedPortsInUse";
/// How often a node was lost lately, and when last. The node lifecycle controller writes it.
pub const ANNOTATION_OUTAGES: &str = "pontoon.io/outages";

/// A node that is not ready counts as having this taint even before a controller adds it.
pub const TAINT_NOT_READY: &str = "node.kubernetes.io/not-ready";
pub const TAINT_UNREACHABLE: &str = "node.kubernetes.io/unreachable";
/// The taint that corresponds to `spec.unschedulable`.
pub const TAINT_UNSCHEDULABLE: &str = "node.kubernetes.io/unschedulable";
pub const TAINT_DISK_PRESSURE: &str = "node.kubernetes.io/disk-pressure";
pub const TAINT_MEMORY_PRESSURE: &str = "node.kubernetes.io/memory-pressure";
pub const TAINT_PID_PRESSURE: &str = "node.kubernetes.io/pid-pressure";
pub const TAINT_NETWORK_UNAVAILABLE: &str = "node.kubernetes.io/network-unavailable";
pub const TAINT_OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";
/// Docker's availability `drain`: evicts all tasks, those of global services too.
pub const TAINT_DRAINED: &str = "pontoon.io/drained";

/// The label and its value on a Service that the cluster has made for itself.
pub const MANAGED_BY: (&str, &str) = ("app.kubernetes.io/managed-by", "pontoon");
pub const LABEL_HOSTNAME: &str = "kubernetes.io/hostname";
pub const LABEL_OS: &str = "kubernetes.io/os";
pub const LABEL_ARCH: &str = "kubernetes.io/arch";
pub const LABEL_ZONE: &str = "topology.kubernetes.io/zone";
/// The prefix of role labels: `node-role.kubernetes.io/control-plane`.
pub const LABEL_NODE_ROLE_PREFIX: &str = "node-role.kubernetes.io/";
pub const LABEL_CONTROL_PLANE: &str = "node-role.kubernetes.io/control-plane";
/// The namespace's own name.
pub const LABEL_METADATA_NAME: &str = "kubernetes.io/metadata.name";
/// The Service of an EndpointSlice.
pub const LABEL_SERVICE_NAME: &str = "kubernetes.io/service-name";
/// The label of the EndpointSlices of a headless Service, with an empty value.
pub const LABEL_HEADLESS: &str = "service.kubernetes.io/headless";
/// Names another proxy that serves a Service instead of the nodes.
pub const LABEL_SERVICE_PROXY_NAME: &str = "service.kubernetes.io/service-proxy-name";
/// The hash of the pod template, on ReplicaSets and their pods.
pub const LABEL_POD_TEMPLATE_HASH: &str = "pod-template-hash";
pub const LABEL_CONTROLLER_REVISION_HASH: &str = "controller-revision-hash";
/// The name and the ordinal of a StatefulSet's pod.
pub const LABEL_STATEFUL_SET_POD_NAME: &str = "statefulset.kubernetes.io/pod-name";
pub const LABEL_POD_INDEX: &str = "apps.kubernetes.io/pod-index";

/// The revision number of a ReplicaSet. The Deployment has that of the new one.
pub const ANNOTATION_REVISION: &str = "deployment.kubernetes.io/revision";
/// The configuration of the last client-side `kubectl apply`.
pub const ANNOTATION_LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// The Job of a pod: its name and its uid. Both labels also exist without the prefix.
pub const LABEL_JOB_NAME: &str = "batch.kubernetes.io/job-name";
pub const LABEL_JOB_UID: &str = "batch.kubernetes.io/controller-uid";
pub const LABEL_JOB_NAME_UNPREFIXED: &str = "job-name";
pub const LABEL_JOB_UID_UNPREFIXED: &str = "controller-uid";
/// The label and the annotation with the completion index of an Indexed Job's pod.
pub const JOB_COMPLETION_INDEX: &str = "batch.kubernetes.io/job-completion-index";
/// How often pods with the same completion index have failed before, and how many of the failures
/// `podFailurePolicy` ignores. The first number is without them.
pub const ANNOTATION_JOB_INDEX_FAILURES: &str = "batch.kubernetes.io/job-index-failure-count";
pub const ANNOTATION_JOB_INDEX_IGNORED_FAILURES: &str =
    "batch.kubernetes.io/job-index-ignored-failure-count";
/// When a CronJob's schedule has started a Job.
pub const ANNOTATION_CRON_JOB_TIME: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";
/// The `spec.managedBy` of Jobs that this cluster runs itself, which is the default.
pub const JOB_CONTROLLER: &str = "kubernetes.io/job-controller";
/// When everything that a ResourceQuota limits was last counted. It is counted again periodically,
/// because earlier versions and clients of the etcd API change objects without their quotas.
pub const ANNOTATION_QUOTA_COUNTED: &str = "pontoon.io/quota-counted";
/// `false` keeps a pod where it is, and `true` lets it move although it has local data. The cluster
/// autoscaler made the annotation common.
pub const ANNOTATION_SAFE_TO_EVICT: &str = "cluster-autoscaler.kubernetes.io/safe-to-evict";

/// What the name of a notification channel's Secret begins with.
pub const CHANNEL_SECRET_PREFIX: &str = "pontoon-notify-";
/// The type of a Secret that a controller fills in with a token of a service account.
pub const SECRET_TYPE_TOKEN: &str = "kubernetes.io/service-account-token";
/// The types of Secrets with credentials for registries: Docker's current format, and its old one.
pub const SECRET_TYPE_DOCKER_CONFIG: &str = "kubernetes.io/dockerconfigjson";
pub const SECRET_TYPE_DOCKERCFG: &str = "kubernetes.io/dockercfg";
/// The service account of a Secret with a token.
pub const ANNOTATION_ACCOUNT_NAME: &str = "kubernetes.io/service-account.name";
pub const ANNOTATION_ACCOUNT_UID: &str = "kubernetes.io/service-account.uid";

/// On a pod, by the server: the handler of its RuntimeClass.
pub const ANNOTATION_RUNTIME_HANDLER: &str = "pontoon.io/runtime-handler";
/// The ServiceCIDR that shows the cluster's range of Services.
pub const SERVICE_CIDR_NAME: &str = "kubernetes";

/// The provisioner of volumes that are directories on a node's disk.
pub const PROVISIONER_LOCAL: &str = "pontoon.io/local";
/// The provisioner of classes whose volumes are created by hand.
pub const PROVISIONER_NONE: &str = "kubernetes.io/no-provisioner";
/// The StorageClass that every cluster has, with [`PROVISIONER_LOCAL`].
pub const STORAGE_CLASS_LOCAL: &str = "local";
/// The StorageClass of k3s. It means [`STORAGE_CLASS_LOCAL`] while no class has this name.
pub const STORAGE_CLASS_K3S: &str = "local-path";
/// The StorageClass whose volumes have copies on two nodes, and the parameter that says so.
pub const STORAGE_CLASS_REPLICATED: &str = "replicated";
pub const PARAMETER_REPLICATED: &str = "replicated";
/// Marks the StorageClass of claims that name none, and its former name.
pub const ANNOTATIONS_DEFAULT_CLASS: [&str; 2] = [
    "storageclass.kubernetes.io/is-default-class",
    "storageclass.beta.kubernetes.io/is-default-class",
];
/// Marks the IngressClass of Ingresses that name none.
pub const ANNOTATION_DEFAULT_INGRESS_CLASS: &str = "ingressclass.kubernetes.io/is-default-class";
/// The former place of the class of an Ingress, which many manifests still use.
pub const ANNOTATION_INGRESS_CLASS: &str = "kubernetes.io/ingress.class";
/// The IngressClass that every cluster has, and the controller of classes that nodes serve.
pub const INGRESS_CLASS: &str = "pontoon";
/// On that IngressClass: the Ingresses written for Traefik that existed before the cluster could
/// serve them, as `UID=GENERATION` with commas, or `*` if there were too many.
pub const ANNOTATION_UNSERVED_INGRESSES: &str = "pontoon.io/unserved-ingresses";
/// The Ingress in `kube-system` that publishes the dashboard, and its Service.
pub const DASHBOARD_INGRESS: &str = "pontoon-ui";
pub const INGRESS_CONTROLLER: &str = "pontoon.io/ingress";
/// On a node: whether it serves Ingresses, and gets their Secrets. Once any has `true`, no other
/// does.
pub const LABEL_INGRESS: &str = "pontoon.io/ingress";
/// `true` on the objects that controllers write for the labels of a workload.
pub const LABEL_FROM_LABELS: &str = "pontoon.io/from-labels";
/// The condition of a node whose proxy does not run, or lacks a port.
pub const CONDITION_INGRESS_UNAVAILABLE: &str = "IngressUnavailable";
/// The condition of a node whose proxy lacks a listener's port other than 80 and 443.
pub const CONDITION_GATEWAY_PORTS_IN_USE: &str = "GatewayPortsInUse";
/// What is wrong with an Ingress, a sentence a line. The ingress controller writes it.
pub const ANNOTATION_INGRESS_PROBLEMS: &str = "pontoon.io/ingress-problems";
/// The kind of each of these lines.
pub const ANNOTATION_INGRESS_PROBLEM_KINDS: &str = "pontoon.io/ingress-problem-kinds";
/// On an Ingress: why its routes refuse all requests.
pub const ANNOTATION_CLOSED: &str = "pontoon.io/closed";
/// On an Ingress, by the server: when updates have added hosts, as `HOST=TIME` with commas.
pub const ANNOTATION_ADDED_HOSTS: &str = "pontoon.io/added-hosts";
/// On the oldest Ingress of a host: the other namespaces that may have routes there, or `*`.
pub const ANNOTATION_SHARE_HOSTS: &str = "pontoon.io/share-hosts";
/// `true` on a Secret whose certificate the leader orders and renews: label.
pub const LABEL_MANAGED_CERTIFICATE: &str = "pontoon.io/managed-certificate";
/// On such a Secret: why it has no certificate from the CA, or no new one.
pub const ANNOTATION_CERTIFICATE_PROBLEM: &str = "pontoon.io/certificate-problem";
/// On such a Secret: the kind of that problem.
pub const ANNOTATION_CERTIFICATE_PROBLEM_KIND: &str = "pontoon.io/certificate-problem-kind";
/// The thumbprint of the ACME account's key, on the namespace `kube-system`.
pub const ANNOTATION_ACME_THUMBPRINT: &str = "pontoon.io/acme-thumbprint";
/// `true` on that namespace while DNS-01 is set up, so that the cluster can order wildcards.
pub const ANNOTATION_ACME_WILDCARDS: &str = "pontoon.io/acme-wildcards";
/// `true` on a node that runs Pontoon, rather than one that a user has created as an object.
pub const ANNOTATION_SERVES_TRAFFIC: &str = "pontoon.io/serves-traffic";
/// `true` on every node. Only managers of 0.6.0 read it.
pub const ANNOTATION_SERVES_TUNNEL: &str = "pontoon.io/serves-tunnel";
/// On a node: its host's [addresses and routes](crate::host_networks::HostNetworks).
pub const ANNOTATION_HOST_NETWORKS: &str = "pontoon.io/host-networks";
/// On a node: its [offer](crate::paths::PathOffer) and its [report](crate::paths::PathReport).
pub const ANNOTATION_PATH_OFFER: &str = "pontoon.io/path-offer";
pub const ANNOTATION_PATH_REPORT: &str = "pontoon.io/path-report";
/// On a node: the labels that it has set itself, so that those that it no longer reports can be
/// removed.
pub const ANNOTATION_OWN_LABELS: &str = "pontoon.io/own-labels";
/// On a node: the images that it has found to be only for other platforms, separated by spaces.
pub const ANNOTATION_FOREIGN_IMAGES: &str = "pontoon.io/foreign-images";

/// The former place of the StorageClass of a claim or a PersistentVolume, which is still read.
pub const ANNOTATION_STORAGE_CLASS: &str = "volume.beta.kubernetes.io/storage-class";
/// The provisioner that created a PersistentVolume.
pub const ANNOTATION_PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
/// The binding of a claim is complete.
pub const ANNOTATION_BIND_COMPLETED: &str = "pv.kubernetes.io/bind-completed";
/// The cluster has chosen the volume of a claim, or the claim of a volume, and not a user.
pub const ANNOTATION_BOUND_BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";
/// The node on which the first pod of a claim will run.
pub const ANNOTATION_SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
/// On a claim whose CSI driver has expanded the volume without the help of nodes.
pub const ANNOTATION_NO_NODE_EXPANSION: &str = "volume.kubernetes.io/node-expansion-not-required";
/// The provisioner that has to create a claim's volume, and its former name.
pub const ANNOTATIONS_STORAGE_PROVISIONER: [&str; 2] =
    ["volume.kubernetes.io/storage-provisioner", "volume.beta.kubernetes.io/storage-provisioner"];

/// `true` on every node. Only managers of 0.6.0 read it.
pub const ANNOTATION_SERVES_CSI: &str = "pontoon.io/serves-csi";
/// On a node: the names by which its CSI drivers know it, as a JSON object by driver.
pub const ANNOTATION_CSI_NODE_IDS: &str = "csi.volume.kubernetes.io/nodeid";
/// On a node: which of its reports `status.volumesInUse` is from.
pub const ANNOTATION_VOLUMES_REPORT: &str = "pontoon.io/volumes-report";
/// The condition of a claim whose volume cannot be attached to the node of one of its pods.
pub const CONDITION_ATTACH_ERROR: &str = "AttachError";
/// Keeps a VolumeAttributesClass as long as a claim or a volume has it.
pub const FINALIZER_ATTRIBUTES_PROTECTION: &str = "kubernetes.io/vac-protection";

/// The directory in which a node keeps volumes.
pub const ANNOTATION_VOLUMES_DIRECTORY: &str = "pontoon.io/volumes-directory";
/// Who holds a PersistentVolume whose data is being moved or restored, and when that was renewed.
/// No pod may use the volume meanwhile.
pub const ANNOTATION_VOLUME_HOLD: &str = "pontoon.io/volume-hold";
/// On a PersistentVolume: the IDs of the last operations that moved or replaced its data.
pub const ANNOTATION_VOLUME_OPERATIONS: &str = "pontoon.io/volume-operations";
/// On a PersistentVolume: its [copies](crate::replicated::Replication), and the node that is to
/// take it over from the writer.
pub const ANNOTATION_REPLICATION: &str = "pontoon.io/replication";
pub const ANNOTATION_MOVE_TO: &str = "pontoon.io/move-to";
/// On a node: `true` if it can keep copies of replicated volumes, and otherwise why not.
pub const ANNOTATION_REPLICATION_SUPPORT: &str = "pontoon.io/replication-support";
/// Marks a PersistentVolume whose data has yet to come back from a backup, and says from which. The
/// volume is held meanwhile, and is not backed up.
pub const ANNOTATION_AWAITS_RESTORE: &str = "pontoon.io/awaits-restore";
/// On a claim: when a restore last replaced its data.
pub const ANNOTATION_RESTORED_AT: &str = "pontoon.io/restored-at";
/// The ConfigMap in `kube-system` that describes the restore of the whole cluster. Until that is
/// settled, nothing is backed up or pruned.
pub const RESTORE_STATUS_NAME: &str = "pontoon-restore";
/// A resource of nodes: the bytes that all their volumes of [`PROVISIONER_LOCAL`] can have.
pub const RESOURCE_VOLUMES: &str = "pontoon.io/volumes";
/// The schedule by which a claim's volume is copied to other nodes, such as `every=1h`.
pub const ANNOTATION_COPIES: &str = "pontoon.io/copies";
/// With `true` on a claim or its volume, the data is not kept after the volume's deletion.
pub const ANNOTATION_ERASE_ON_DELETE: &str = "pontoon.io/erase-on-delete";
/// The labels and annotations that the claim of a PersistentVolume had when it was deleted.
pub const ANNOTATION_DELETED_CLAIM: &str = "pontoon.io/deleted-claim";
/// Whether a stack's volume is copied before the steps of a deployment, and with which pause.
pub const ANNOTATION_PRE_DEPLOY_COPY: &str = "pontoon.io/pre-deploy-copy";
/// Docker's label of a volume that was created without a name.
pub const LABEL_ANONYMOUS_VOLUME: &str = "com.docker.volume.anonymous";
/// How the scheduled copies of a PersistentVolume have fared. The leader writes it.
pub const ANNOTATION_COPIES_STATUS: &str = "pontoon.io/copies-status";
/// How the daily snapshots of a PersistentVolume without backups have fared. The leader writes it.
pub const ANNOTATION_DAILY_SNAPSHOT_STATUS: &str = "pontoon.io/daily-snapshot-status";
/// On `kube-system`: why the leader can't turn on encryption for a node with a public address.
pub const ANNOTATION_ENCRYPTION_OBSTACLE: &str = "pontoon.io/encryption-obstacle";
/// `false` on a claim keeps its volume out of backups. Or options, such as `pause=30s`.
pub const ANNOTATION_BACKUP: &str = "pontoon.io/backup";
/// How the backups of a PersistentVolume have fared. The leader writes it.
pub const ANNOTATION_BACKUP_STATUS: &str = "pontoon.io/backup-status";
/// The state of the WAL archive of the database on a PersistentVolume. The leader writes it.
pub const ANNOTATION_ARCHIVE_STATUS: &str = "pontoon.io/archive-status";
/// A command that runs in a pod before each backup of its volumes.
pub const ANNOTATION_BACKUP_HOOK: &str = "pontoon.io/backup-hook";
/// The container in which that command runs.
pub const ANNOTATION_BACKUP_HOOK_CONTAINER: &str = "pontoon.io/backup-hook-container";
/// How long that command may take.
pub const ANNOTATION_BACKUP_HOOK_TIMEOUT: &str = "pontoon.io/backup-hook-timeout";
/// A command whose output is saved in place of one of a pod's volumes, or the name of a preset.
pub const ANNOTATION_BACKUP_DUMP: &str = "pontoon.io/backup-dump";
/// The path of that volume in the container.
pub const ANNOTATION_BACKUP_DUMP_VOLUME: &str = "pontoon.io/backup-dump-volume";
/// The command that reads a dump from its standard input.
pub const ANNOTATION_BACKUP_LOAD: &str = "pontoon.io/backup-load";
/// Marks the objects through which a backup reads the snapshots of a CSI driver. A pod with this
/// label gets its volumes, and starts no container.
pub const LABEL_BACKUP_CLONE: &str = "pontoon.io/backup-clone";
/// `false` on a claim or a VolumeSnapshotClass keeps backups from taking such snapshots.
pub const ANNOTATION_BACKUP_SNAPSHOTS: &str = "pontoon.io/backup-snapshots";
/// When such a snapshot of a PersistentVolume last failed.
pub const ANNOTATION_SNAPSHOT_FAILED: &str = "pontoon.io/snapshot-failed-at";
/// `true` on the VolumeSnapshotClass that is its driver's default.
pub const ANNOTATION_DEFAULT_SNAPSHOT_CLASS: &str =
    "snapshot.storage.kubernetes.io/is-default-class";
/// On `kube-system`: the cluster is a [rehearsal](crate::rehearsal), which allows what is listed.
pub const ANNOTATION_REHEARSAL: &str = "pontoon.io/rehearsal";
/// On `kube-system`: automatic deletions are on hold, because a node's disk was restored.
pub const ANNOTATION_DELETIONS_HELD: &str = "pontoon.io/deletions-held";
/// The paths in a pod's containers whose binds are backed up, separated by commas.
pub const ANNOTATION_BACKUP_PATHS: &str = "pontoon.io/backup-paths";
/// The paths in a pod's containers that need no backup.
pub const ANNOTATION_BACKUP_EXCLUDE: &str = "pontoon.io/backup-exclude";
/// The [`crate::binds::SavedBind`] that a PersistentVolume records.
pub const ANNOTATION_BIND: &str = "pontoon.io/bind";
/// With a node's name, the ConfigMap in `kube-system` that has its writable paths without a claim.
pub const BACKUP_PATHS_PREFIX: &str = "pontoon-backup-paths.";
/// A command that must succeed in a pod's verification container on the restored data of its
/// volumes.
pub const ANNOTATION_BACKUP_VERIFY: &str = "pontoon.io/backup-verify";
/// How long that container may take to pass.
pub const ANNOTATION_BACKUP_VERIFY_TIMEOUT: &str = "pontoon.io/backup-verify-timeout";
/// How the test restores of a PersistentVolume have fared. Managers write it.
pub const ANNOTATION_RESTORE_STATUS: &str = "pontoon.io/restore-status";
/// The ConfigMap with the settings of backups, and the Secret with their password and credentials.
/// Both are in `kube-system`.
pub const BACKUP_SETTINGS_NAME: &str = "pontoon-backup";
/// The ConfigMap in `kube-system` that says how backups have fared. The leader writes it.
pub const BACKUP_STATUS_NAME: &str = "pontoon-backup-status";
/// `true` on a workload replaces its pods when a ConfigMap or Secret that they use changes.
pub const ANNOTATION_RESTART_ON_CHANGE: &str = "pontoon.io/restart-on-change";
/// The hash of these ConfigMaps and Secrets.
pub const ANNOTATION_CONFIG_HASH: &str = "pontoon.io/config-hash";
/// The API of a request in the audit log: `kubernetes`, `etcd`, `consul`, `docker` or `socket`.
pub const ANNOTATION_AUDIT_API: &str = "pontoon.io/api";
/// The number of requests that a line of the audit log stands for.
pub const ANNOTATION_AUDIT_COUNT: &str = "pontoon.io/count";
/// The id of the key that has signed the token in a Secret.
pub const ANNOTATION_TOKEN_KEY: &str = "pontoon.io/token-key";

/// The additional networks that a pod requests, as with Multus. On a Service: the networks in which
/// it has a virtual IP.
pub const ANNOTATION_NETWORKS: &str = "k8s.v1.cni.cncf.io/networks";
/// The addresses that a pod or Service has there: [`crate::networks::NetworkAttachment`]s. Only the
/// API server writes it.
pub const ANNOTATION_ATTACHMENTS: &str = "pontoon.io/network-attachments";
/// `true` on a pod refuses connections from other pods over the pod network. Connections over its
/// additional networks, published ports and probes still reach it.
pub const ANNOTATION_ISOLATED: &str = "pontoon.io/isolated";
/// `true` on a Service with node ports: its pods see the addresses of external clients, whichever
/// node these connect to.
pub const ANNOTATION_CLIENT_ADDRESS: &str = "pontoon.io/preserve-client-address";
/// `true` on a Service: its node ports can be any port that is free, such as 80.
pub const ANNOTATION_ANY_PORT: &str = "pontoon.io/any-port";
/// The `Network` whose members an EndpointSlice lists: label.
pub const LABEL_NETWORK: &str = "pontoon.io/network";
/// Names of a network's members, on its EndpointSlices: a JSON object from address to names.
pub const ANNOTATION_ALIASES: &str = "pontoon.io/aliases";
/// `true` on a `Network` of the namespace `default` lets pods of all namespaces join.
pub const ANNOTATION_SHARED: &str = "pontoon.io/shared";
/// Keeps a `Network` until its last member has left.
pub const FINALIZER_NETWORK: &str = "pontoon.io/network-members";

/// The name of a service, secret, config or network in Docker, if Kubernetes refuses it.
pub const ANNOTATION_DOCKER_NAME: &str = "pontoon.io/docker-name";
/// The labels of such an object in Docker: a JSON object. Their keys and values are free text.
pub const ANNOTATION_DOCKER_LABELS: &str = "pontoon.io/docker-labels";
/// The lines of a Docker container's `/etc/hosts`, if `hostAliases` cannot hold all of them.
pub const ANNOTATION_HOSTS: &str = "pontoon.io/hosts";
/// What stands for the address of the node in these lines.
pub const HOST_GATEWAY: &str = "host-gateway";
/// The settings of a service that a Docker client has stated, though they are the defaults.
pub const ANNOTATION_DOCKER_DEFAULTS: &str = "pontoon.io/docker-defaults";
/// When a Docker client has last changed a service, network, secret or config, or the Swarm itself.
pub const ANNOTATION_DOCKER_UPDATED: &str = "pontoon.io/docker-updated";
/// The workload's Swarm service, as a label of its objects and pods: the name of the workload.
pub const LABEL_DOCKER_SERVICE: &str = "pontoon.io/docker-service";
/// The uid of the workload that is a pod's Swarm service: nodes know only the pod.
pub const ANNOTATION_SERVICE_UID: &str = "pontoon.io/docker-service-uid";
/// `golang` on a Secret or ConfigMap that is a [template](crate::task_templates) for Docker's tasks.
pub const ANNOTATION_TEMPLATING: &str = "pontoon.io/docker-templating";
/// The condition of a task's pod that lists the [ports that its node has added](crate::task_ports).
pub const CONDITION_HOST_PORTS: &str = "pontoon.io/HostPorts";
/// The condition of an unschedulable pod for which nodes lack CPU or memory. Its reason says which.
pub const CONDITION_NO_ROOM: &str = "pontoon.io/NoRoom";
/// On a named volume in a task. The task does not start if its node has the volume with another path
/// or share than the task names, because the task's stack was not granted that one.
pub const LABEL_EXACT_DEVICE: &str = "pontoon.exact-device";
/// The [`crate::stack_volumes::VolumeGroup`] of a stack's service, among its labels in Docker.
pub const LABEL_VOLUME_GROUP: &str = "com.docker.stack.volumes";
/// Among a service's labels in Docker: the data that it may leave, separated by commas. `SOURCE`
/// allows another mount in place of that volume or path, and `VOLUME@NODE` a start on another node.
pub const LABEL_LEAVE_VOLUMES: &str = "pontoon.leave-volumes";
/// On a volume that a stack has named: `image` for a `VOLUME`, or `anonymous`.
pub const LABEL_UNNAMED_VOLUME: &str = "pontoon.unnamed";
/// On a stack's container or its image: the paths of the unnamed volumes that each task gets anew,
/// separated by commas, or `all`.
pub const LABEL_EPHEMERAL_VOLUMES: &str = "pontoon.ephemeral-volumes";
/// The [`crate::stack_volumes::Handover`]s of a task's pod.
pub const ANNOTATION_HANDOVERS: &str = "pontoon.io/handovers";
/// `true` on every node. Only managers of 0.6.0 read it.
pub const ANNOTATION_SERVES_HANDOVERS: &str = "pontoon.io/serves-handovers";
/// On a volume, the path of the project that it stands for. A claim has it as an annotation.
pub const LABEL_PROJECT_PATH: &str = "pontoon.project-path";
/// `true` on every node. Only managers of 0.6.0 read it.
pub const ANNOTATION_SERVES_COMPOSE: &str = "pontoon.io/serves-compose";
/// The nodes to which host paths tie the services of a stack. The leader sets it on the stack.
pub const ANNOTATION_PINS: &str = "pontoon.io/pins";
/// The identities of a stack's volumes. The leader sets it on the stack.
pub const ANNOTATION_RECORDED_VOLUMES: &str = "pontoon.io/recorded-volumes";
/// On a stack: the names of the volumes that could never have a snapshot when the cluster was
/// upgraded, as a JSON array. They count as having [`ANNOTATION_PRE_DEPLOY_COPY`] set to `false`.
pub const ANNOTATION_SNAPSHOT_OPT_OUTS: &str = "pontoon.io/snapshot-opt-outs";
/// On a node, followed by the ID of a failed takeover: its copies may still be there. The value is
/// the name of the stack.
pub const ANNOTATION_ABANDONED_IMPORT_PREFIX: &str = "abandoned-import.pontoon.io/";
/// On a task: the PersistentVolume that each of these named volumes must be, as a JSON object. Its
/// node never creates them.
pub const ANNOTATION_REQUIRED_VOLUMES: &str = "pontoon.io/required-volumes";
/// The stack of a service, network, secret or config.
pub const LABEL_DOCKER_STACK: &str = "com.docker.stack.namespace";
/// `true` on a pod that `docker run` has created: label.
pub const LABEL_DOCKER_CONTAINER: &str = "pontoon.io/docker-container";
/// [`crate::docker::SwarmSettings`] of the cluster, on the namespace `kube-system`.
pub const ANNOTATION_SWARM: &str = "pontoon.io/swarm";
/// [`crate::docker::ContainerSettings`] of a pod.
pub const ANNOTATION_CONTAINER: &str = "pontoon.io/container";
/// The [`crate::docker::TaskPlacement`] of a pod.
pub const ANNOTATION_PLACEMENT: &str = "pontoon.io/placement";
/// The [`crate::docker::TaskRestartPolicy`] of a pod.
pub const ANNOTATION_RESTART: &str = "pontoon.io/restart";
/// The [`crate::docker::UpdatePolicy`] of a workload.
pub const ANNOTATION_UPDATE: &str = "pontoon.io/update";
/// The [`crate::docker::UpdateStatus`] of a workload.
pub const ANNOTATION_UPDATE_STATUS: &str = "pontoon.io/update-status";
/// Counts forced updates of a pod template, as `ForceUpdate` in Docker.
pub const ANNOTATION_FORCE_UPDATE: &str = "pontoon.io/force-update";
/// The number of a pod among the replicas of its workload, from 1: Swarm's slot.
pub const ANNOTATION_SLOT: &str = "pontoon.io/slot";
/// The slots of a ReplicaSet whose Deployment is updated as in Swarm: `1-3,5`. Each has one pod.
pub const ANNOTATION_SLOTS: &str = "pontoon.io/slots";
/// The slots in which the current update has replaced a pod of another ReplicaSet.
pub const ANNOTATION_REPLACED_SLOTS: &str = "pontoon.io/replaced-slots";
/// `true` on such a ReplicaSet: its pods start only after those that they replace have stopped.
/// A task has `true` or `false`, so that its node can enforce this.
pub const ANNOTATION_STOP_FIRST: &str = "pontoon.io/stop-first";
/// How long a deleted pod may [finish its requests](crate::drain) before its grace period begins.
pub const ANNOTATION_DRAIN_TIMEOUT: &str = "pontoon.io/drain-timeout";
/// On an EndpointSlice: the addresses of its pods that are draining, separated by commas.
pub const ANNOTATION_DRAINING: &str = "pontoon.io/draining";
/// On the EndpointSlices of a Service that sleeps, or whose last ready pod is being replaced: nodes
/// let new requests wait. Only the controller reads the value.
pub const ANNOTATION_AWAITS_SUCCESSOR: &str = "pontoon.io/awaits-successor";
/// On the EndpointSlices of a Service that leads to a database's primary: nodes reset connections
/// to pods that aren't listed. The value is a JSON list of more names for the Service in its
/// networks.
pub const ANNOTATION_EXCLUSIVE: &str = "pontoon.io/exclusive";
/// When a pod that an update has created began to run, or `failed` if it ended too soon after that.
pub const ANNOTATION_UPDATE_TASK: &str = "pontoon.io/update-task";
/// `true` on a DaemonSet whose pods run once: a global job of Swarm.
pub const ANNOTATION_RUN_TO_COMPLETION: &str = "pontoon.io/run-to-completion";
/// Counts how often a Job was changed to run again: its template can change only with this number.
pub const ANNOTATION_JOB_ITERATION: &str = "pontoon.io/job-iteration";
/// `true` on a pod without a controller: it is deleted soon after its end.
pub const ANNOTATION_AUTO_REMOVE: &str = "pontoon.io/auto-remove";
/// On the pod of a [one-off task](crate::one_off): when its lease ends.
pub const ANNOTATION_ONE_OFF_UNTIL: &str = "pontoon.io/one-off-until";
/// `false` on a Docker service's workload: its tasks leave a lost node without their volumes.
pub const ANNOTATION_WAIT_FOR_NODE: &str = "pontoon.io/wait-for-node";
/// Docker's name of the volume that a PersistentVolume and its claim record.
pub const ANNOTATION_DOCKER_VOLUME: &str = "pontoon.io/docker-volume";
/// The [`crate::docker_volumes::VolumeUse`] of such a PersistentVolume.
pub const ANNOTATION_DOCKER_VOLUME_USE: &str = "pontoon.io/docker-volume-use";
/// `true` on a node whose named volumes have such records.
pub const ANNOTATION_RECORDS_VOLUMES: &str = "pontoon.io/records-docker-volumes";
/// The provisioner and the class in these records. No StorageClass has this name.
pub const PROVISIONER_DOCKER: &str = "pontoon.io/docker";
pub const STORAGE_CLASS_DOCKER: &str = "docker.pontoon.io";
/// The directory of Docker's named volumes, in the data directory.
pub const DOCKER_VOLUMES_DIRECTORY: &str = "docker-volumes";
/// The directory of the containers of `docker run` in a node's data directory.
pub const DOCKER_CONTAINERS_DIRECTORY: &str = "docker-containers";
/// The directory with the bridge networks of a node, below its data directory.
pub const DOCKER_NETWORKS_DIRECTORY: &str = "docker-networks";

/// The user name of a service account.
pub fn service_account_user(namespace: &str, name: &str) -> String {
    format!("{SERVICE_ACCOUNT_USER_PREFIX}{namespace}:{name}")
}

/// The cluster IP of [`API_SERVICE`] in the range that begins at `network`: the first address after
/// that, which no other service gets.
#[must_use]
pub fn api_address(network: Ipv4Addr) -> Ipv4Addr {
    Ipv4Addr::from(u32::from(network).saturating_add(1))
}
