//! CSIDrivers: how the cluster treats the volumes of a driver.

use std::collections::BTreeSet;

use k8s_openapi::api::storage::v1::CSIDriver;
use serde_json::{Value, json};

use crate::defaults::{set_default, with};
use crate::patch::{MergeField, MergeType, OBJECT_META};
use crate::printer::value::{flag, list, or_none, scalar, text};
use crate::printer::{AGE, NAME, Printer, age, boolean, name, string};
use crate::resource::{Resource, Typed, resource, typed};
use crate::unsupported::{NO_SELINUX, When, warn};
use crate::validate::{ErrorList, SPEC, token_lifetime_fault};

/// The resource `csidrivers`.
pub const CSI_DRIVERS: &Resource = &RESOURCE;

static RESOURCE: Resource = Resource {
    namespaced: false,
    returns_deleted: true,
    merge: &MergeType {
        name: "CSIDriver",
        fields: &[
            MergeField::of("metadata", &OBJECT_META),
            MergeField::of(
                "spec",
                &MergeType {
                    name: "CSIDriverSpec",
                    fields: &[MergeField::applied_set("volumeLifecycleModes")],
                },
            ),
        ],
    },
    ignored_fields: &[warn(&["seLinuxMount"], When::True, NO_SELINUX)],
    printer: Printer {
        columns: &[
            NAME,
            boolean("AttachRequired", "Whether volumes are attached to nodes."),
            boolean("PodInfoOnMount", "Whether the driver gets information on pods."),
            boolean("StorageCapacity", "Whether the driver publishes its capacity."),
            string("TokenRequests", "Audiences of the tokens that the driver gets."),
            boolean("RequiresRepublish", "Whether the driver is called periodically."),
            string("Modes", "Kinds of volumes that the driver supports."),
            AGE,
        ],
        cells: |driver, now| {
            let requests = driver.pointer("/spec/tokenRequests").and_then(Value::as_array);
            let audiences = requests.map_or_else(
                || "<unset>".to_owned(),
                |requests| {
                    let audiences = requests.iter().map(|request| text(request, "/audience"));
                    audiences.collect::<Vec<_>>().join(",")
                },
            );
            let modes = list(driver, "/spec/volumeLifecycleModes").iter().map(scalar);
            vec![
                name(driver),
                flag(driver, "/spec/attachRequired").into(),
                flag(driver, "/spec/podInfoOnMount").into(),
                flag(driver, "/spec/storageCapacity").into(),
                audiences.into(),
                flag(driver, "/spec/requiresRepublish").into(),
                or_none(modes.collect::<Vec<_>>().join(",")).into(),
                age(driver, now),
            ]
        },
        row_conditions: |_| None,
    },
    strategy: typed::<CSIDriver>(),
    ..resource!("storage.k8s.io", "v1", "CSIDriver", "csidriver", "csidrivers")
};

impl Typed for CSIDriver {
    const RESOURCE: &'static Resource = CSI_DRIVERS;

    fn set_defaults(object: &mut Value) {
        with(Some(&mut *object), |driver| set_default(driver, "spec", json!({})));
        with(object.get_mut("spec"), |spec| {
            set_default(spec, "attachRequired", json!(true));
            set_default(spec, "fsGroupPolicy", json!("ReadWriteOnceWithFSType"));
            for field in ["podInfoOnMount", "requiresRepublish", "seLinuxMount", "storageCapacity"]
            {
                set_default(spec, field, json!(false));
            }
            set_default(spec, "volumeLifecycleModes", json!(["Persistent"]));
        });
    }

    fn validate(&self, errors: &mut ErrorList) {
        let policy = self.spec.fs_group_policy.as_deref().unwrap_or_default();
        let policies = &["File", "None", "ReadWriteOnceWithFSType"];
        errors.one_of(&SPEC.child("fsGroupPolicy"), policy, policies);
        for mode in self.spec.volume_lifecycle_modes.iter().flatten() {
            let at = SPEC.child("volumeLifecycleModes");
            errors.one_of(&at, mode, &["Ephemeral", "Persistent"]);
        }
        if let Some(period) = self.spec.node_allocatable_update_period_seconds.filter(|s| *s < 10) {
            let at = SPEC.child("nodeAllocatableUpdatePeriodSeconds");
            errors.invalid(&at, period, "must be greater than or equal to 10 seconds");
        }

        let (list, mut audiences) = (SPEC.child("tokenRequests"), BTreeSet::new());
        for (i, (audience, seconds)) in crate::csi::token_requests(self).enumerate() {
            let at = list.index(i);
            if !audiences.insert(audience) {
                errors.duplicate(&at.child("audience"), audience);
            } else if let Some(why) = token_lifetime_fault(seconds) {
                errors.invalid(&at.child("expirationSeconds"), seconds, why);
            }
        }
        let in_secrets = self.spec.service_account_token_in_secrets;
        if let Some(in_secrets) = in_secrets.filter(|_| audiences.is_empty()) {
            let why = "serviceAccountTokenInSecrets is set but no tokenRequests are specified";
            errors.invalid(&SPEC.child("serviceAccountTokenInSecrets"), in_secrets, why);
        }
    }

    fn validate_update(&self, old: &Self, errors: &mut ErrorList) {
        let (new, old) = (&self.spec, &old.spec);
        errors.immutable(&SPEC.child("attachRequired"), &new.attach_required, &old.attach_required);
        let at = SPEC.child("volumeLifecycleModes");
        errors.immutable(&at, &new.volume_lifecycle_modes, &old.volume_lifecycle_modes);
    }
}
