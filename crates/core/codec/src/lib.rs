//! Converts the kinds between their Rust types and JSON, with one copy of the code in the binary.
//!
//! Serde's decoders are generic. They are compiled once for each source (text, bytes, `Value`,
//! `&Value`), and again in each crate that calls them, and that of a pod is hundreds of kilobytes.
//! The functions of [`Codec`] are neither generic nor inlined, so they are compiled only once.
//! Other crates call them in place of `serde_json`'s. A struct with an object in a field uses
//! [`Embedded`], [`pointer`](mod@pointer) or [`list`], because its derived code would be another
//! copy.
//!
//! This crate takes minutes to compile, so it depends on no other crate of the workspace.

mod kubernetes;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;
use serde_json::value::RawValue;

#[doc(hidden)]
pub const ENCODABLE: &str = "API types have string keys and finite numbers";

/// A kind, or a large part of one, whose conversions are compiled only once.
pub trait Codec: Sized {
    fn from_json_text(text: &str) -> serde_json::Result<Self>;

    /// The error does not name the field; that of the model's `validate::read` does.
    fn from_json_value(value: &Value) -> serde_json::Result<Self>;

    fn to_json_text(&self) -> Box<RawValue>;

    fn to_json_value(&self) -> Value;
}

/// Implements [`Codec`] for the types of each module. The caller needs `serde` and `serde_json`.
#[macro_export]
macro_rules! codecs {
    ($($($module:ident)::+ => $types:tt)*) => {
        $($crate::codecs!(@module [$($module)::+] $types);)*
    };
    (@module $module:tt { $($name:ident),* $(,)? }) => {
        $($crate::codecs!(@type $module $name);)*
    };
    (@type [$($module:tt)*] $name:ident) => {
        impl $crate::Codec for $($module)*::$name {
            #[inline(never)]
            fn from_json_text(text: &str) -> serde_json::Result<Self> {
                serde_json::from_str(text)
            }

            #[inline(never)]
            fn from_json_value(value: &serde_json::Value) -> serde_json::Result<Self> {
                serde::Deserialize::deserialize(value)
            }

            #[inline(never)]
            fn to_json_text(&self) -> Box<serde_json::value::RawValue> {
                serde_json::value::to_raw_value(self).expect($crate::ENCODABLE)
            }

            #[inline(never)]
            fn to_json_value(&self) -> serde_json::Value {
                serde_json::to_value(self).expect($crate::ENCODABLE)
            }
        }
    };
}

/// Decodes JSON. It checks once that the text is UTF-8, where `from_slice` checks each string.
pub fn from_bytes<K: Codec>(text: &[u8]) -> serde_json::Result<K> {
    K::from_json_text(str::from_utf8(text).map_err(serde::de::Error::custom)?)
}

/// An object inside other JSON. It is written and read as the object itself would be.
///
/// It does not work in other formats than JSON, and it cannot be read through serde's `flatten`,
/// `tag` or `untagged`, which do not keep the text.
#[derive(Debug)]
pub struct Embedded<K>(pub K);

impl<K: Codec> Serialize for Embedded<K> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.to_json_text().serialize(serializer)
    }
}

impl<'de, K: Codec> Deserialize<'de> for Embedded<K> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = Box::<RawValue>::deserialize(deserializer)?;
        K::from_json_text(text.get()).map(Self).map_err(serde::de::Error::custom)
    }
}

/// For `#[serde(with)]`: a `Box` or an `Arc` of an [`Embedded`] object.
pub mod pointer {
    use std::ops::Deref;

    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use super::{Codec, Embedded};

    pub fn serialize<P, S>(object: &P, serializer: S) -> Result<S::Ok, S::Error>
    where
        P: Deref<Target: Codec>,
        S: Serializer,
    {
        object.to_json_text().serialize(serializer)
    }

    pub fn deserialize<'de, K, P, D>(deserializer: D) -> Result<P, D::Error>
    where
        K: Codec,
        P: Deref<Target = K> + From<K>,
        D: Deserializer<'de>,
    {
        Embedded::<K>::deserialize(deserializer).map(|Embedded(object)| P::from(object))
    }
}

/// For `#[serde(with)]`: a list of shared [`Embedded`] objects.
pub mod list {
    use std::sync::Arc;

    use serde::{Deserialize, Deserializer, Serializer};

    use super::{Codec, Embedded};

    pub fn serialize<K: Codec, S: Serializer>(
        objects: &[Arc<K>],
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(objects.iter().map(|object| object.to_json_text()))
    }

    pub fn deserialize<'de, K: Codec, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Vec<Arc<K>>, D::Error> {
        let objects = Vec::<Embedded<K>>::deserialize(deserializer)?;
        Ok(objects.into_iter().map(|Embedded(object)| Arc::new(object)).collect())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use k8s_openapi::api::core::v1::Pod;

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Derived {
        pod: Box<Pod>,
        others: Vec<Pod>,
    }

    #[derive(Debug, Serialize, Deserialize)]
    struct WithCodec {
        #[serde(with = "pointer")]
        pod: Box<Pod>,
        #[serde(with = "list")]
        others: Vec<Arc<Pod>>,
    }

    #[test]
    fn embedded_objects_have_the_json_of_derived_code() {
        let pod = r#"{"metadata": {"name": "a\"ü"}, "spec": {"containers": [{"name": "c"}]}}"#;
        let given = format!(r#"{{"pod": {pod}, "others": [{{}}, {pod}]}}"#);

        let derived: Derived = serde_json::from_str(&given).unwrap();
        let embedded: WithCodec = serde_json::from_slice(given.as_bytes()).unwrap();
        assert_eq!(embedded.pod, derived.pod);
        assert_eq!(
            serde_json::to_string(&embedded).unwrap(),
            serde_json::to_string(&derived).unwrap()
        );

        let wrong = given.replace(r#""c""#, "7");
        let error = serde_json::from_str::<WithCodec>(&wrong).unwrap_err().to_string();
        assert!(error.starts_with("invalid type: integer `7`, expected a string"), "{error}");
    }
}
