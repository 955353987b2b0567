//! Pontoon's options of a named volume, such as `pontoon.io/copies`, and the claim of a volume
//! whose driver is a StorageClass.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use pontoon_backup_types::ClaimOptions;
use pontoon_model::copy_schedule::CopySchedule;
use pontoon_model::docker_volumes::{OPTION_PREFIX, is_option, options};
use pontoon_model::names::{
    ANNOTATION_COPIES, ANNOTATION_DOCKER_NAME, ANNOTATION_ERASE_ON_DELETE,
    ANNOTATION_PRE_DEPLOY_COPY, STORAGE_CLASS_LOCAL,
};
use pontoon_model::names::{LABEL_DOCKER_STACK, LABEL_PROJECT_PATH};
use pontoon_model::quantity;
use pontoon_model::validate::name::label_value;
use pontoon_model::volume_undo::parse_pre_deploy_copy;
use serde_json::{Value, json};

use super::container::TaskMount;
use crate::names::{Labels, object_name};

/// The driver of the volumes on a node.
pub(super) const DRIVER: &str = "local";
/// The driver that stands for the class of the volume's claim, or for the default class. No
/// StorageClass can have this name.
pub const DRIVER_DEFAULT_CLASS: &str = "pontoon.io/default";
/// The options of a StorageClass as a driver, with their defaults.
const SIZE: (&str, &str) = ("size", "1Gi");
const ACCESS_MODE: (&str, &str) = ("access-mode", ACCESS_MODES[0]);
const ACCESS_MODES: [&str; 4] =
    ["ReadWriteOnce", "ReadWriteOncePod", "ReadWriteMany", "ReadOnlyMany"];
/// A smaller size is a mistake, such as `200m`, which is a fifth of a byte.
const SIZE_BYTES_MIN: i64 = 1 << 20;
/// The longest value of an option.
const VALUE_BYTES_MAX: usize = 256;

/// Turns Pontoon's options among those of the driver into labels, which nodes of all versions
/// accept, and checks them. An empty value is valid, and means none.
///
/// # Errors
/// What is wrong with an option.
pub fn take_volume_options(
    driver: &str,
    driver_options: &mut Labels,
    labels: &mut Labels,
) -> Result<(), String> {
    labels.extend(driver_options.extract_if(.., |key, _| key.starts_with(OPTION_PREFIX)));
    let own = labels.iter().filter(|(key, _)| key.starts_with(OPTION_PREFIX));
    for (key, value) in own {
        if !is_option(key) {
            return Err(format!(
                "unknown option {key:?}; a volume has {}",
                pontoon_model::docker_volumes::OPTIONS.join(", ")
            ));
        }
        if let Some(mistake) = mistake(key, value) {
            return Err(mistake);
        }

        let is_mount = ["", DRIVER].contains(&driver) && !driver_options.is_empty();
        if is_mount && !["", "false"].contains(&value.as_str()) {
            return Err(format!(
                "{key} needs a volume without `type`, `device` and `o`: the files of this one are \
                 not kept by Pontoon; the label pontoon.io/backup-paths of its service saves a bind"
            ));
        }
    }
    Ok(())
}

fn mistake(key: &str, value: &str) -> Option<String> {
    if value.is_empty() {
        None
    } else if value.len() > VALUE_BYTES_MAX {
        Some(format!("{key} has more than {VALUE_BYTES_MAX} bytes"))
    } else if key == ANNOTATION_ERASE_ON_DELETE {
        value.parse::<bool>().err().map(|_| format!("{key} must be true or false"))
    } else if key == ANNOTATION_PRE_DEPLOY_COPY {
        parse_pre_deploy_copy(value).err()
    } else if key == ANNOTATION_COPIES {
        value.parse::<CopySchedule>().err().map(|why| format!("{key}: {why}"))
    } else {
        let mut claim = PersistentVolumeClaim::default();
        claim.metadata.annotations = Some([(key.to_owned(), value.to_owned())].into());
        ClaimOptions::of(&claim).mistake
    }
}

impl TaskMount {
    /// See [`take_volume_options`].
    ///
    /// # Errors
    /// What is wrong with an option, after the name of the volume.
    pub fn take_volume_options(&mut self) -> Result<(), String> {
        let (labels, driver) =
            (&mut self.volume_options.labels, &mut self.volume_options.driver_config);
        take_volume_options(&driver.name, &mut driver.options, labels)
            .map_err(|why| format!("volume {:?}: {why}", self.source))?;
        labels.retain(|key, value| !(is_option(key) && value.is_empty()));
        Ok(())
    }

    /// The StorageClass that is the driver of this volume; `None` for the driver `local`.
    #[must_use]
    pub fn storage_class(&self) -> Option<&str> {
        let driver = self.volume_options.driver_config.name.as_str();
        (!["", DRIVER].contains(&driver)).then_some(driver)
    }

    /// The claim of a volume with a [`Self::storage_class`].
    ///
    /// # Errors
    /// What is wrong with the volume's name, or with an option of its driver.
    pub fn claim(&self) -> Result<Value, String> {
        let (class, given) = (self.storage_class(), &self.volume_options.driver_config.options);
        let wrong = |why: &str| {
            let class = class.unwrap_or_default();
            Err(format!("volume {:?} of the driver {class:?}: {why}", self.source))
        };
        if self.source.is_empty() || self.source.contains("{{") {
            return wrong("all tasks share one claim, so it needs a name without placeholders");
        }
        if let Some(key) = given.keys().find(|key| ![SIZE.0, ACCESS_MODE.0].contains(&key.as_str()))
        {
            return wrong(&format!(
                "unknown option {key:?}; a driver is a StorageClass, with `size` and `access-mode`"
            ));
        }

        let [size, mode] = [SIZE, ACCESS_MODE]
            .map(|(key, default)| given.get(key).map_or(default, String::as_str));
        if !quantity::bytes(size).is_ok_and(|bytes| bytes >= SIZE_BYTES_MIN) {
            return wrong(&format!("size={size} is not a size such as 500Mi or 10Gi"));
        }
        if !ACCESS_MODES.contains(&mode) {
            return wrong(&format!("access-mode={mode} is none of {}", ACCESS_MODES.join(", ")));
        }

        let (name, mut annotations) =
            (object_name(&self.source), options(&self.volume_options.labels));
        if name != self.source {
            annotations.insert(ANNOTATION_DOCKER_NAME.to_owned(), self.source.clone());
        }
        if let Some(path) = self.volume_options.labels.get(LABEL_PROJECT_PATH) {
            annotations.insert(LABEL_PROJECT_PATH.to_owned(), path.clone());
        }
        let mut claim = json!({
            "apiVersion": "v1", "kind": "PersistentVolumeClaim",
            "metadata": {"name": name, "annotations": annotations},
            "spec": {"accessModes": [mode], "resources": {"requests": {"storage": size}}},
        });
        let stack = self.volume_options.labels.get(LABEL_DOCKER_STACK);
        if let Some(stack) = stack.filter(|stack| label_value(stack).is_empty()) {
            claim["metadata"]["labels"] = json!({ LABEL_DOCKER_STACK: stack });
        }
        if class != Some(DRIVER_DEFAULT_CLASS) {
            claim["spec"]["storageClassName"] = json!(class);
        } else if self.volume_options.labels.contains_key(LABEL_PROJECT_PATH) {
            // Uploads are compared with the files on a node's disk.
            claim["spec"]["storageClassName"] = json!(STORAGE_CLASS_LOCAL);
        }
        Ok(claim)
    }
}

#[cfg(test)]
mod tests {
    use pontoon_model::names::ANNOTATION_BACKUP;

    use super::*;

    fn mount(source: &str, driver: &str, options: &Value) -> TaskMount {
        let driver = json!({"DriverConfig": {"Name": driver, "Options": options}});
        let mount = json!({"Type": "volume", "Source": source, "VolumeOptions": driver});
        serde_json::from_value(mount).unwrap()
    }

    #[test]
    fn options_become_labels_unless_they_are_wrong() {
        let mut valid =
            mount("db", "", &json!({ANNOTATION_COPIES: "every=1h", ANNOTATION_BACKUP: ""}));
        valid.take_volume_options().unwrap();
        assert!(valid.volume_options.driver_config.options.is_empty());
        assert_eq!(json!(valid.volume_options.labels), json!({ANNOTATION_COPIES: "every=1h"}));

        for (options, why) in [
            (json!({"pontoon.io/copys": "every=1h"}), "unknown option"),
            (json!({"pontoon.io/backup-status": "{}"}), "unknown option"),
            (json!({ANNOTATION_ERASE_ON_DELETE: "yes"}), "true or false"),
            (json!({ANNOTATION_PRE_DEPLOY_COPY: "pause=1h"}), "up to 10m"),
            (json!({ANNOTATION_COPIES: "every=1"}), "not a duration"),
            (json!({ANNOTATION_BACKUP: "no"}), "must be true, false"),
            (json!({ANNOTATION_BACKUP: "true", "type": "nfs"}), "without `type`"),
        ] {
            let error = mount("db", "local", &options).take_volume_options().unwrap_err();
            assert!(error.contains(why), "{error}");
        }
    }

    #[test]
    fn a_class_as_the_driver_makes_a_claim() {
        let claim = mount("shop_db", "fast", &json!({"size": "5Gi"})).claim().unwrap();
        assert_eq!(claim["metadata"]["annotations"][ANNOTATION_DOCKER_NAME], "shop_db");
        assert_eq!(claim["spec"]["resources"]["requests"]["storage"], "5Gi");

        for (source, options, why) in [
            ("", json!({}), "needs a name"),
            ("db-{{.Task.Slot}}", json!({}), "without placeholders"),
            ("db", json!({"size": "0"}), "not a size"),
            ("db", json!({"size": "200m"}), "not a size"),
            ("db", json!({"iops": "9"}), "unknown option \"iops\""),
            ("db", json!({"access-mode": "rw"}), "ReadWriteMany"),
        ] {
            let error = mount(source, "fast", &options).claim().unwrap_err();
            assert!(error.contains(why) && error.contains("\"fast\""), "{error}");
        }
    }
}
