//! Creates the built-in IngressClass.

use pontoon_apiserver::Objects;
use pontoon_model::names::{ANNOTATION_UNSERVED_INGRESSES, INGRESS_CLASS, INGRESS_CONTROLLER};
use pontoon_model::resource::INGRESS_CLASSES;
use pontoon_model::status::Status;
use serde_json::json;

pub(super) async fn ensure(objects: &Objects) -> Result<(), Status> {
    let class = json!({
        "metadata": {"name": INGRESS_CLASS, "annotations": {ANNOTATION_UNSERVED_INGRESSES: ""}},
        "spec": {"controller": INGRESS_CONTROLLER},
    });
    objects.ensure(&[(INGRESS_CLASSES, class)], |_, _| None).await
}
