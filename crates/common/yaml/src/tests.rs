//! Tests of the options, and of what the tree has beyond JSON.

use serde_json::json;

use crate::{Options, Value, documents, to_json};

#[test]
fn words_and_octal_numbers_depend_on_the_yaml_version() {
    let text = "a: [yes, 'yes', Off, yess]\non: 0o14\nmode: 0644\nblock: |-\n  on\n";
    let expected = json!({"a": [true, "yes", false, "yess"], "on": 12, "mode": 420, "block": "on"});
    assert_eq!(to_json(text).unwrap(), expected);

    let current = documents(text, Options::default()).unwrap()[0].to_json();
    assert_eq!(current["a"], json!(["yes", "yes", "Off", "yess"]));
}

#[test]
fn numbers_that_json_lacks_are_words() {
    let parsed = to_json("\u{feff}[é, infinity, nan, 12e4567, .inf, 1e3]").unwrap();
    assert_eq!(parsed, json!(["é", "infinity", "nan", "12e4567", ".inf", 1000.0]));
}

#[test]
fn repeated_keys_are_kept_or_refused() {
    let text = "a: 1\nb: 2\na: 3\n";
    assert_eq!(documents(text, Options::default()).unwrap_err().line, 3);

    let options = Options { allows_duplicate_keys: true, ..Options::default() };
    let parsed = documents(text, options).unwrap();
    assert_eq!(serde_json::to_string(&parsed[0]).unwrap(), r#"{"a":1,"b":2,"a":3}"#);
    assert_eq!(parsed[0].to_json(), json!({"a": 3, "b": 2}));
}

#[test]
fn a_comment_needs_no_space_after_a_quote_or_bracket() {
    let parsed = documents("a: 'é'#c\nb: [\"#\"]#c\nc: 1.10\n", Options::default()).unwrap();
    assert_eq!(parsed[0].to_json(), json!({"a": "é", "b": ["#"], "c": 1.1}));

    let Value::Map(entries) = &parsed[0].value else { panic!("not a mapping") };
    assert!(matches!(&entries[2].1.value, Value::Number { written, .. } if written == "1.10"));
}

#[test]
fn nesting_is_allowed_up_to_the_limit() {
    let options = Options { depth_max: 100, ..Options::default() };
    let nested = |depth: usize| format!("{}1{}", "{a: ".repeat(depth), "}".repeat(depth));
    assert!(documents(&nested(100), options).is_ok());
    assert!(documents(&nested(101), options).is_err());
}

#[test]
fn a_long_tag_is_refused_before_its_anchor_copies_it() {
    let parse = |directive: &str, tag: &str| {
        let text = format!("{directive}---\na: 'x'#c\nb: &b {tag} 1\nc: {{<<: {{d: [*b, *b]}}}}\n");
        documents(&text, Options::default())
    };
    assert!(parse("", "!short").is_ok());

    let long = "x".repeat(200);
    for error in [parse("", &format!("!{long}")), parse(&format!("%TAG !e! !{long}\n"), "!e!a")] {
        assert_eq!(error.unwrap_err().message, "a tag is longer than 128 bytes");
    }
}

#[test]
fn a_configuration_file_has_at_most_one_document() {
    assert_eq!(to_json("# empty\n").unwrap(), json!(null));
    assert_eq!(to_json("---\na: 1\n---\n").unwrap(), json!({"a": 1}));
    assert_eq!(to_json("a: 1\n---\nb: 2\n").unwrap_err().line, 3);
}
