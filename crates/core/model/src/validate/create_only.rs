//! Validates the kinds that clients send but that are never stored: reviews, bindings, evictions,
//! scales, token requests.

use k8s_openapi::Resource;
use k8s_openapi::api::authentication::v1::{SelfSubjectReview, TokenRequest, TokenReview};
use k8s_openapi::api::authorization::v1::{
    LocalSubjectAccessReview, SelfSubjectAccessReview, SelfSubjectRulesReview, SubjectAccessReview,
};
use k8s_openapi::api::autoscaling::v1::Scale;
use k8s_openapi::api::core::v1::Binding;
use k8s_openapi::api::policy::v1::Eviction;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{BadValue, WrongType, read_with};

/// Decodes an object as its kind.
type KindCheck = fn(&Value) -> Result<(), BadValue>;

/// Validates the field types of an object that is not stored. Unknown kinds pass.
pub fn create_only(kind_name: &str, object: &Value) -> Result<(), WrongType> {
    /// The name and version of a kind, and its check.
    const fn kind<K: Resource + DeserializeOwned>() -> (&'static str, &'static str, KindCheck) {
        (K::KIND, K::VERSION, |value| read_with(value, |value| K::deserialize(value)).map(drop))
    }
    const KINDS: &[(&str, &str, KindCheck)] = &[
        kind::<Binding>(),
        kind::<Eviction>(),
        kind::<LocalSubjectAccessReview>(),
        kind::<Scale>(),
        kind::<SelfSubjectAccessReview>(),
        kind::<SelfSubjectReview>(),
        kind::<SelfSubjectRulesReview>(),
        kind::<SubjectAccessReview>(),
        kind::<TokenRequest>(),
        kind::<TokenReview>(),
    ];
    let Some(&(kind, version, check)) = KINDS.iter().find(|(name, ..)| *name == kind_name) else {
        return Ok(());
    };
    check(object).map_err(|BadValue(reason)| WrongType { kind, version, reason })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::create_only;

    #[test]
    fn the_error_names_the_field_with_the_wrong_type() {
        let error_of = |kind: &str, object| create_only(kind, &object).unwrap_err().to_string();
        let scale = error_of("Scale", json!({"spec": {"replicas": "3"}}));
        let wanted = "Scale in version \"v1\" cannot be handled as a Scale: spec.replicas: invalid type: string \"3\", expected i32";
        assert_eq!(scale, wanted);
        let review = json!({"spec": {"resourceAttributes": {"verb": 1}}});
        assert!(
            error_of("SelfSubjectAccessReview", review).contains("spec.resourceAttributes.verb: ")
        );
        let eviction = json!({"deleteOptions": {"gracePeriodSeconds": "soon"}});
        assert!(error_of("Eviction", eviction).contains("deleteOptions.gracePeriodSeconds: "));
        assert_eq!(create_only("Binding", &json!({"target": {"name": "n"}})), Ok(()));
    }
}
