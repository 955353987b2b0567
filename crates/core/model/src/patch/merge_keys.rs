//! How lists and maps are merged: by strategic merge patches (Kubernetes' `patchMergeKey` and
//! `patchStrategy`) and by server-side apply (`listType`, `listMapKey` and `mapType`). The OpenAPI
//! schemas get both from here, too; clients make their patches by them.

/// How a field is merged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MergeStrategy {
    /// Maps are merged; lists are replaced.
    Plain,
    /// A list of objects with this merge key.
    By(&'static str),
    /// A list of strings that is merged as a set.
    Set,
    /// A map that is replaced as a whole.
    Replace,
}

/// What server-side apply replaces as a whole, so that it has one set of owners. Everything else is
/// divided: maps into their fields, lists into their items if these have keys or are a set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Atomic {
    Nothing,
    /// The map; in a list each item, not the list: `x-kubernetes-map-type: atomic`.
    Map,
    /// The list, although strategic merge patches merge it.
    List,
}

/// How server-side apply merges a list: `x-kubernetes-list-type`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListType<'k> {
    Atomic,
    /// Strings or numbers, each with its own owners.
    Set,
    /// Objects that these keys identify (`x-kubernetes-list-map-keys`), in alphabetical order.
    Map(&'k [&'static str]),
}

/// The values of keys that are omitted from an item: Kubernetes' defaults, which apply to the key
/// before they are written to the object.
pub const KEY_DEFAULTS: &[(&str, &str)] = &[("protocol", "TCP")];

/// An object type, with those of its fields that are merged in a special way, or contain such a
/// field.
#[derive(Debug)]
pub struct MergeType {
    /// The name in the OpenAPI schemas, such as `PodSpec`. Empty if the fields are those that every
    /// kind has, or if none has a strategy.
    pub name: &'static str,
    pub fields: &'static [MergeField],
}

/// A field of a [`MergeType`].
#[derive(Debug)]
pub struct MergeField {
    pub name: &'static str,
    pub strategy: MergeStrategy,
    /// Whether the schema tells clients to send `$retainKeys`: a list of the members that stay.
    pub retain_keys: bool,
    /// The keys of the list's items for server-side apply; empty if the merge key is the only one.
    pub map_keys: &'static [&'static str],
    /// Whether server-side apply merges the list as a set, although patches replace it.
    pub is_applied_set: bool,
    pub atomic: Atomic,
    /// The type of the field's value; for a list, that of its items.
    pub of: &'static MergeType,
}

impl MergeField {
    const fn new(name: &'static str, strategy: MergeStrategy) -> Self {
        Self {
            name,
            strategy,
            retain_keys: false,
            map_keys: &[],
            is_applied_set: false,
            atomic: Atomic::Nothing,
            of: &PLAIN,
        }
    }

    /// A field of type `of`, which has fields with strategies. As a list it is replaced.
    pub const fn of(name: &'static str, of: &'static MergeType) -> Self {
        Self { of, ..Self::new(name, MergeStrategy::Plain) }
    }

    /// A list of objects with a merge key.
    pub const fn by(name: &'static str, key: &'static str) -> Self {
        Self::new(name, MergeStrategy::By(key))
    }

    /// A list of strings that is merged as a set.
    pub const fn set(name: &'static str) -> Self {
        Self::new(name, MergeStrategy::Set)
    }

    /// A list of strings that server-side apply merges as a set, and patches replace.
    pub const fn applied_set(name: &'static str) -> Self {
        Self { is_applied_set: true, ..Self::new(name, MergeStrategy::Plain) }
    }

    /// A list of objects that server-side apply merges by these keys, and patches replace.
    pub const fn applied_by(name: &'static str, keys: &'static [&'static str]) -> Self {
        Self { map_keys: keys, ..Self::new(name, MergeStrategy::Plain) }
    }

    /// A map for which clients send `$retainKeys`.
    pub const fn retained(name: &'static str) -> Self {
        Self { retain_keys: true, ..Self::new(name, MergeStrategy::Plain) }
    }

    /// A map that server-side apply replaces as a whole.
    pub const fn atomic(name: &'static str) -> Self {
        Self { atomic: Atomic::Map, ..Self::new(name, MergeStrategy::Plain) }
    }

    /// A map that patches and server-side apply replace as a whole.
    pub const fn replaced(name: &'static str) -> Self {
        Self { atomic: Atomic::Map, ..Self::new(name, MergeStrategy::Replace) }
    }

    /// How server-side apply merges the value if it is a list.
    pub fn list_type(&self) -> ListType<'_> {
        match &self.strategy {
            _ if self.atomic == Atomic::List => ListType::Atomic,
            _ if self.is_applied_set => ListType::Set,
            _ if !self.map_keys.is_empty() => ListType::Map(self.map_keys),
            MergeStrategy::By(key) => ListType::Map(std::slice::from_ref(key)),
            MergeStrategy::Set => ListType::Set,
            MergeStrategy::Plain | MergeStrategy::Replace => ListType::Atomic,
        }
    }
}

impl MergeType {
    /// The rule for a field; fields that are not listed are merged plainly.
    pub(crate) fn field(&self, name: &str) -> &'static MergeField {
        static UNLISTED: MergeField = MergeField::new("", MergeStrategy::Plain);
        self.fields.iter().find(|field| field.name == name).unwrap_or(&UNLISTED)
    }
}

/// A type whose fields are all merged plainly.
static PLAIN: MergeType = MergeType { name: "", fields: &[] };

/// A kind in which only fields of the metadata have merge strategies.
pub static OBJECT: MergeType =
    MergeType { name: "", fields: &[MergeField::of("metadata", &OBJECT_META)] };

pub static OBJECT_META: MergeType = MergeType {
    name: "ObjectMeta",
    fields: &[
        MergeField { atomic: Atomic::Map, ..MergeField::by("ownerReferences", "uid") },
        MergeField::set("finalizers"),
    ],
};

/// The fields of a status with conditions.
pub const CONDITIONS: &[MergeField] = &[MergeField::by("conditions", "type")];

pub static POD_TEMPLATE_SPEC: MergeType = MergeType {
    name: "PodTemplateSpec",
    fields: &[MergeField::of("metadata", &OBJECT_META), MergeField::of("spec", &POD_SPEC)],
};

pub static POD_SPEC: MergeType = MergeType {
    name: "PodSpec",
    fields: &[
        MergeField { of: &CONTAINER, ..MergeField::by("containers", "name") },
        MergeField { of: &CONTAINER, ..MergeField::by("initContainers", "name") },
        MergeField { of: &EPHEMERAL_CONTAINER, ..MergeField::by("ephemeralContainers", "name") },
        MergeField { retain_keys: true, of: &VOLUME, ..MergeField::by("volumes", "name") },
        MergeField { atomic: Atomic::Map, ..MergeField::by("imagePullSecrets", "name") },
        MergeField::by("hostAliases", "ip"),
        MergeField {
            map_keys: &["topologyKey", "whenUnsatisfiable"],
            of: &TOPOLOGY_SPREAD_CONSTRAINT,
            ..MergeField::by("topologySpreadConstraints", "topologyKey")
        },
        MergeField { retain_keys: true, ..MergeField::by("resourceClaims", "name") },
        MergeField::by("schedulingGates", "name"),
        MergeField::atomic("nodeSelector"),
        MergeField::of("affinity", &AFFINITY),
        MergeField::of("resources", &RESOURCE_REQUIREMENTS),
    ],
};

static TOPOLOGY_SPREAD_CONSTRAINT: MergeType =
    MergeType { name: "TopologySpreadConstraint", fields: &[MergeField::atomic("labelSelector")] };

static VOLUME: MergeType =
    MergeType { name: "Volume", fields: &[MergeField::of("ephemeral", &EPHEMERAL_VOLUME_SOURCE)] };

static EPHEMERAL_VOLUME_SOURCE: MergeType = MergeType {
    name: "EphemeralVolumeSource",
    fields: &[MergeField::of(
        "volumeClaimTemplate",
        &MergeType {
            name: "PersistentVolumeClaimTemplate",
            fields: &[
                MergeField::of("metadata", &OBJECT_META),
                MergeField::of("spec", &PERSISTENT_VOLUME_CLAIM_SPEC),
            ],
        },
    )],
};

pub static PERSISTENT_VOLUME_CLAIM_SPEC: MergeType = MergeType {
    name: "PersistentVolumeClaimSpec",
    fields: &[MergeField::atomic("dataSource"), MergeField::atomic("selector")],
};

static AFFINITY: MergeType =
    MergeType { name: "Affinity", fields: &[MergeField::of("nodeAffinity", &NODE_AFFINITY)] };

static NODE_AFFINITY: MergeType = MergeType {
    name: "NodeAffinity",
    fields: &[MergeField::atomic("requiredDuringSchedulingIgnoredDuringExecution")],
};

static CONTAINER: MergeType = MergeType { name: "Container", fields: CONTAINER_FIELDS };

static EPHEMERAL_CONTAINER: MergeType =
    MergeType { name: "EphemeralContainer", fields: CONTAINER_FIELDS };

const CONTAINER_FIELDS: &[MergeField] = &[
    MergeField { of: &ENV_VAR, ..MergeField::by("env", "name") },
    MergeField {
        map_keys: &["containerPort", "protocol"],
        ..MergeField::by("ports", "containerPort")
    },
    MergeField::by("volumeMounts", "mountPath"),
    MergeField::by("volumeDevices", "devicePath"),
    MergeField::of("resources", &RESOURCE_REQUIREMENTS),
];

static ENV_VAR: MergeType =
    MergeType { name: "EnvVar", fields: &[MergeField::of("valueFrom", &ENV_VAR_SOURCE)] };

static ENV_VAR_SOURCE: MergeType = MergeType {
    name: "EnvVarSource",
    fields: &[
        MergeField::atomic("configMapKeyRef"),
        MergeField::atomic("fieldRef"),
        MergeField::atomic("fileKeyRef"),
        MergeField::atomic("resourceFieldRef"),
        MergeField::atomic("secretKeyRef"),
    ],
};

static RESOURCE_REQUIREMENTS: MergeType = MergeType {
    name: "ResourceRequirements",
    fields: &[MergeField {
        map_keys: &["name"],
        ..MergeField::new("claims", MergeStrategy::Plain)
    }],
};

pub static POD_STATUS: MergeType = MergeType {
    name: "PodStatus",
    fields: &[
        MergeField::by("conditions", "type"),
        MergeField::by("podIPs", "ip"),
        MergeField { atomic: Atomic::List, ..MergeField::by("hostIPs", "ip") },
        MergeField::by("resourceClaimStatuses", "name"),
        MergeField::of("resources", &RESOURCE_REQUIREMENTS),
        MergeField::of("containerStatuses", &CONTAINER_STATUS),
    ],
};

static CONTAINER_STATUS: MergeType =
    MergeType { name: "ContainerStatus", fields: &[MergeField::by("volumeMounts", "mountPath")] };

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resource::ALL;

    fn check_keys(merge_type: &MergeType) {
        for field in merge_type.fields {
            if let ListType::Map(keys) = field.list_type() {
                assert!(keys.is_sorted(), "{}: the keys of {}", merge_type.name, field.name);
            }
            check_keys(field.of);
        }
    }

    #[test]
    fn the_keys_of_lists_are_sorted() {
        ALL.iter().for_each(|resource| check_keys(resource.merge));
    }
}
