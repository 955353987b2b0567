//! Tests through the public interface, and what they share.

mod bounds;
mod patterns;
mod policies;
mod properties;

use std::sync::LazyLock;

use serde_json::Value as Json;

use crate::{Bindings, Budget, Environment, Error, OBJECT_COST, Type, Value};

const EXPRESSIONS: &str = include_str!("../testdata/expressions.txt");

/// The object that the expressions know as `self`, and its type.
static SUBJECT: LazyLock<(Json, Type)> = LazyLock::new(|| {
    let file: Json = serde_json::from_str(include_str!("../testdata/self.json")).unwrap();
    (file["object"].clone(), schema_type(&file["schema"]))
});

fn schema_type(schema: &Json) -> Type {
    let text = |key: &str| schema[key].as_str().unwrap_or_default();
    match (text("type"), text("format"), text("x-kubernetes-list-type")) {
        ("integer", ..) => Type::Int,
        ("number", ..) => Type::Double,
        ("boolean", ..) => Type::Bool,
        ("string", "byte", _) => Type::Bytes,
        ("string", "date" | "date-time", _) => Type::Timestamp,
        ("string", "duration", _) => Type::Duration,
        ("string", ..) => Type::String,
        ("array", _, "set") => Type::set(schema_type(&schema["items"])),
        ("array", _, "map") => Type::keyed_list(schema_type(&schema["items"]), vec!["name".into()]),
        ("array", ..) => Type::list(schema_type(&schema["items"])),
        ("object", ..) => match schema["properties"].as_object() {
            Some(fields) => Type::object(fields.iter().map(|(name, it)| (name, schema_type(it)))),
            None => Type::map(schema_type(&schema["additionalProperties"])),
        },
        _ => Type::Dyn,
    }
}

/// Compiles and evaluates an expression about `self`. Returns the result and its cost.
fn run(text: &str, json: &Json, self_type: &Type) -> Result<(Result<Json, Error>, u64), String> {
    let environment = Environment::new().variable("self", self_type.clone());
    let program = environment.compile(text).map_err(|error| error.to_string())?;
    let bindings = Bindings::new().variable("self", Value::typed(json, self_type));
    let budget = Budget::new(OBJECT_COST);
    let result = program.evaluate(&bindings, &budget).and_then(|value| value.to_json());
    Ok((result, OBJECT_COST - budget.remaining()))
}

/// Each expression of the file, and what follows its `=>`.
fn cases() -> impl Iterator<Item = (&'static str, &'static str)> {
    let lines = EXPRESSIONS.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(|line| line.split_once(" => ").unwrap_or((line, "")))
}

#[test]
fn expressions_have_their_results() {
    let mut wrong = Vec::new();
    for (text, expected) in cases() {
        let outcome = run(text, &SUBJECT.0, &SUBJECT.1).map(|(result, _)| result);
        let is_right = match (&outcome, expected.split_once(": ")) {
            (Ok(Ok(value)), None) => *value == true,
            (Ok(Err(error)), Some(("fails", part))) => error.to_string().contains(part),
            (Err(error), Some(("refused", part))) => error.lines().next().unwrap().contains(part),
            _ => false,
        };
        if !is_right {
            wrong.push(format!("{text}\n    {outcome:?}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn a_compile_error_points_at_its_place() {
    let error = run("self.flag &&\n  'é' == self.z", &SUBJECT.0, &SUBJECT.1).unwrap_err();
    let expected =
        "ERROR: <input>:2:14: undefined field 'z'\n |   'é' == self.z\n | .............^";
    assert_eq!(error, expected);
}

#[test]
fn a_program_knows_its_type_and_its_variables() {
    let environment = Environment::new().variable("self", Type::Dyn).variable("oldSelf", Type::Int);
    let expected = [
        ("self.a", "dyn", false),
        ("self.a + 'b'", "string", false),
        ("self.a + self.b", "dyn", false),
        ("[oldSelf].map(x, {'a': x})", "list(map(string, int))", true),
        ("[1].all(oldSelf, oldSelf > 0)", "bool", false),
        ("[] + [optional.none()]", "list(optional_type(dyn))", false),
        ("true ? [] : [.oldSelf]", "list(int)", true),
    ];
    for (text, result_type, uses_old) in expected {
        let program = environment.compile(text).unwrap();
        assert_eq!(program.result_type().to_string(), result_type, "{text}");
        assert_eq!(program.uses("oldSelf"), uses_old, "{text}");
    }
}

#[test]
fn json_of_another_type_fails_only_where_it_is_read() {
    let json = serde_json::json!({"int": "seven", "time": "soon", "flag": true});
    let result = |text, json| run(text, json, &SUBJECT.1).unwrap().0.map_err(|it| it.to_string());
    assert_eq!(result("self.flag", &json), Ok(true.into()));
    assert_eq!(result("self.int", &json), Err("invalid data, expected int, got string".into()));
    assert!(result("self.time", &json).unwrap_err().contains("expected timestamp"));
    assert!(result("self.flag", &Json::from(1)).unwrap_err().contains("expected object"));
}
