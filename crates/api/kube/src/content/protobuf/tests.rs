//! Tests with bodies that are encoded as Go does it, with empty strings and zeros for unset fields.
//! The fields have the numbers of `field_numbers.txt`: `bytes(1, "s")` in the metadata is the name.

use serde_json::json;

use super::*;

fn varint(mut number: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    while number >= 0x80 {
        bytes.push((number & 0x7f) as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
    bytes
}

/// A field with a string or a message.
fn bytes(number: u64, content: impl AsRef<[u8]>) -> Vec<u8> {
    let content = content.as_ref();
    [varint(number << 3 | 2), varint(content.len() as u64), content.to_vec()].concat()
}

/// A field with a number or a boolean.
fn number(field: u64, value: u64) -> Vec<u8> {
    [varint(field << 3), varint(value)].concat()
}

/// An encoded object in the envelope in which clients send it.
fn body(version: &str, kind: &str, raw: &[u8]) -> Vec<u8> {
    let meta = [bytes(1, version), bytes(2, kind)].concat();
    [MAGIC.to_vec(), bytes(1, meta), bytes(2, raw), bytes(3, ""), bytes(4, "")].concat()
}

/// Clients have no messages for the kinds that only Pontoon has, and send JSON.
#[test]
fn every_kind_of_kubernetes_has_a_message() {
    let messages = MessageSchemas::get().unwrap();
    let all = pontoon_model::resource::ALL.iter();
    for resource in all.filter(|resource| resource.group != "pontoon.io") {
        let found = messages.of_kind(&resource.api_version(), resource.kind);
        assert!(found.is_some_and(|fields| !fields.is_empty()), "{resource}");
    }
    for review in crate::review_kinds::ALL {
        assert!(messages.of_kind(&review.api_version(), review.kind).is_some());
    }
    for (version, kind) in [
        ("v1", "DeleteOptions"),
        ("policy/v1", "Eviction"),
        ("autoscaling/v1", "Scale"),
        ("v1", "Binding"),
    ] {
        assert!(messages.of_kind(version, kind).is_some(), "{kind}");
    }
}

#[test]
fn a_secret_is_decoded() {
    let entry = |key: &str, value: &str| [bytes(1, key), bytes(2, value)].concat();
    let (name, generate_name, creation_timestamp) = (bytes(1, "s"), bytes(2, ""), bytes(8, ""));
    let labels = bytes(11, entry("l", ""));
    let meta = [name, generate_name, creation_timestamp, labels].concat();
    let (data, secret_type) = (bytes(2, entry("k", "v")), bytes(3, "Opaque"));
    let raw = [bytes(1, meta), data, secret_type].concat();
    let wanted = json!({"apiVersion": "v1", "kind": "Secret", "type": "Opaque", "data": {"k": "dg=="},
        "metadata": {"name": "s", "labels": {"l": ""}}});
    assert_eq!(decode(&body("v1", "Secret", &raw)).unwrap(), wanted);
}

#[test]
fn unset_fields_that_go_sends_are_dropped() {
    let port =
        [bytes(1, "http"), number(2, 0), number(3, 8080), bytes(4, "TCP"), bytes(5, "")].concat();
    let limits = bytes(1, [bytes(1, "cpu"), bytes(2, bytes(1, "500m"))].concat());
    let http =
        [bytes(1, "/"), bytes(2, [number(1, 1), number(2, 0), bytes(3, "http")].concat())].concat();
    let probe = [bytes(1, bytes(2, http)), number(2, 0), number(3, 0), number(4, 5)].concat();
    let container = [
        bytes(1, "c"),
        bytes(2, "i"),
        // A command of two words, the second one empty.
        bytes(3, "sh"),
        bytes(3, ""),
        bytes(6, port),
        bytes(8, limits),
        bytes(11, probe),
        // `stdin` and `stdinOnce`.
        number(16, 0),
        number(17, 1),
    ]
    .concat();
    let volume = [bytes(1, "v"), bytes(2, bytes(2, bytes(1, "Memory")))].concat();
    let pod =
        [bytes(1, volume), bytes(2, container), bytes(3, ""), number(4, 0), number(11, 0)].concat();
    let selector = bytes(1, [bytes(1, "a"), bytes(2, "b")].concat());
    let rolling = bytes(1, [number(1, 0), number(2, 0), bytes(3, "")].concat());
    let strategy = [bytes(1, ""), bytes(2, rolling)].concat();
    let spec = [
        number(1, 0),
        bytes(2, selector),
        bytes(3, [bytes(1, ""), bytes(2, pod)].concat()),
        bytes(4, strategy),
        number(5, 0),
    ]
    .concat();
    let raw = [bytes(1, bytes(1, "d")), bytes(2, spec), bytes(3, number(1, 0))].concat();
    let decoded = decode(&body("apps/v1", "Deployment", &raw)).unwrap();
    assert_eq!(
        decoded["spec"],
        json!({
            "replicas": 0,
            "selector": {"matchLabels": {"a": "b"}},
            "strategy": {"rollingUpdate": {"maxUnavailable": 0}},
            "template": {"metadata": {}, "spec": {
                "terminationGracePeriodSeconds": 0,
                "volumes": [{"name": "v", "emptyDir": {"medium": "Memory"}}],
                "containers": [{"name": "c", "image": "i", "command": ["sh", ""], "stdinOnce": true,
                    "ports": [{"name": "http", "containerPort": 8080, "protocol": "TCP"}],
                    "resources": {"limits": {"cpu": "500m"}},
                    "readinessProbe": {"httpGet": {"path": "/", "port": "http"}, "periodSeconds": 5}}]}},
        })
    );
}

#[test]
fn times_and_maps_of_lists_are_decoded() {
    let micro = [number(1, 1_700_000_000), number(2, 5_000)].concat();
    let raw = bytes(2, [bytes(1, "me"), bytes(4, micro)].concat());
    let lease = decode(&body("coordination.k8s.io/v1", "Lease", &raw)).unwrap();
    assert_eq!(
        lease["spec"],
        json!({"holderIdentity": "me", "renewTime": "2023-11-14T22:13:20.000005Z"})
    );
    let extra = [bytes(1, "k"), bytes(2, [bytes(1, "a"), bytes(1, "b")].concat())].concat();
    let raw = bytes(2, bytes(5, extra));
    let review = decode(&body("authorization.k8s.io/v1", "SubjectAccessReview", &raw)).unwrap();
    assert_eq!(review["spec"]["extra"], json!({"k": ["a", "b"]}));
    let raw = [number(1, 5), bytes(4, "Background")].concat();
    let options = decode(&body("apps/v1", "DeleteOptions", &raw)).unwrap();
    assert_eq!(
        (&options["gracePeriodSeconds"], &options["propagationPolicy"]),
        (&json!(5), &json!("Background"))
    );
}

/// The schema of a definition whose only version has this encoded one.
fn decode_schema(schema: &[u8]) -> Result<Value, Status> {
    let version = [bytes(1, "v1"), bytes(4, bytes(1, schema))].concat();
    let raw = bytes(2, bytes(7, version));
    let mut decoded = decode(&body("apiextensions.k8s.io/v1", "CustomResourceDefinition", &raw))?;
    Ok(decoded["spec"]["versions"][0]["schema"]["openAPIV3Schema"].take())
}

#[test]
fn the_wrappers_of_schemas_are_decoded() {
    let double =
        |field: u64, value: f64| [varint(field << 3 | 1), value.to_le_bytes().to_vec()].concat();
    let property = |name: &str, schema: &[Vec<u8>]| {
        bytes(29, [bytes(1, name), bytes(2, schema.concat())].concat())
    };
    let (raw, text) = (|json: &str| bytes(1, json), bytes(5, "string"));
    let schema = [
        property("list", &[bytes(24, bytes(1, &text)), number(17, 0), number(37, 0)]),
        property("tuple", &[bytes(24, bytes(2, &text))]),
        property("map", &[bytes(30, [number(1, 1), bytes(2, &text)].concat())]),
        property("closed", &[bytes(30, number(1, 0)), number(38, 0)]),
        property("ratio", &[double(9, 2.5), double(11, 0.0), bytes(8, raw("0"))]),
        property("flag", &[bytes(8, raw("false")), bytes(20, raw("\"\"")), bytes(20, "")]),
        bytes(32, [bytes(1, "map"), bytes(2, bytes(2, "list"))].concat()),
    ];
    let expected = json!({
        "properties": {
            "list": {"items": {"type": "string"}, "minItems": 0},
            "tuple": {"items": [{"type": "string"}]},
            "map": {"additionalProperties": {"type": "string"}},
            "closed": {"additionalProperties": false, "x-kubernetes-preserve-unknown-fields": false},
            "ratio": {"maximum": 2.5, "minimum": 0, "default": 0},
            "flag": {"default": false, "enum": ["", null]},
        },
        "dependencies": {"map": ["list"]},
    });
    assert_eq!(decode_schema(&schema.concat()).unwrap(), expected);
}

#[test]
fn a_version_keeps_the_values_that_json_always_has() {
    let column = [bytes(1, "Size"), bytes(3, ""), number(5, 0)].concat();
    let (served, storage, deprecated) = (number(2, 0), number(3, 0), number(7, 0));
    let version = [served, storage, deprecated, bytes(5, bytes(1, "")), bytes(6, column)].concat();
    let raw = bytes(2, bytes(7, version));
    let decoded = decode(&body("apiextensions.k8s.io/v1", "CustomResourceDefinition", &raw));
    let expected = json!({"served": false, "storage": false, "subresources": {"status": {}},
        "additionalPrinterColumns": [{"name": "Size"}]});
    assert_eq!(decoded.unwrap()["spec"]["versions"][0], expected);
}

#[test]
fn schemas_and_their_json_share_one_limit_of_depth() {
    let nested = |schemas: usize, lists: usize| {
        let default = bytes(8, bytes(1, "[".repeat(lists) + &"]".repeat(lists)));
        decode_schema(&(0..schemas).fold(default, |inner, _| bytes(24, bytes(1, inner))))
    };
    assert!(nested(60, 1).is_ok() && nested(1, 60).is_ok());
    for (schemas, lists) in [(60, 60), (500, 1), (1, 500)] {
        assert!(nested(schemas, lists).unwrap_err().message.contains("nested"));
    }
}

#[test]
fn invalid_messages_are_rejected() {
    let code = |bytes: &[u8]| decode(bytes).unwrap_err().code;
    assert_eq!(code(b"{}"), 400);
    assert_eq!(code(&body("example.com/v1", "Thing", b"")), 415);
    assert_eq!(code(&body("v1", "Secret", &[0x0a, 0x7f, 1])), 400);
    assert_eq!(code(&body("v1", "Secret", &number(1, 5))), 400);
    assert_eq!(code(&body("v1", "Secret", &bytes(3, [0xff]))), 400);
    assert_eq!(code(&body("v1", "Secret", &[0xff; 20])), 400);
}

#[test]
fn the_error_names_the_field_with_the_wrong_type() {
    let env = [bytes(7, bytes(1, "A")), bytes(7, number(2, 5))].concat();
    let raw = bytes(2, bytes(2, env));
    let message = decode(&body("v1", "Pod", &raw)).unwrap_err().message;
    assert!(
        message.contains("protobuf: spec.containers[0].env[1].value: a field has"),
        "{message}"
    );
}

proptest::proptest! {
    #[test]
    fn arbitrary_bytes_do_not_panic(raw: Vec<u8>) {
        drop(decode(&body("v1", "Pod", &raw)));
        drop(decode_schema(&raw));
        drop(decode(&[MAGIC.to_vec(), raw].concat()));
    }
}
