//! What admission policies use: lazy variables, the authorizer, and mutations.

use std::cell::RefCell;

use serde_json::{Value as Json, json};

use crate::{
    AccessCheck, AccessTarget, Authorizer, Bindings, Budget, Decision, Environment, Error,
    OBJECT_COST, Program, ResourceAttributes, Type, Value,
};

/// Allows only `get`, and remembers the questions.
#[derive(Default)]
struct Reader(RefCell<Vec<AccessCheck>>);

impl Authorizer for Reader {
    fn authorize(&self, check: &AccessCheck) -> Decision {
        self.0.borrow_mut().push(check.clone());
        Decision { allowed: check.verb == "get", reason: "a reader".into(), error: None }
    }
}

fn pods() -> ResourceAttributes {
    ResourceAttributes { resource: "pods".into(), ..ResourceAttributes::default() }
}

fn ask(text: &str) -> (Result<Json, Error>, Vec<AccessCheck>) {
    let (program, reader) =
        (Environment::new().authorizer().compile(text).unwrap(), Reader::default());
    let bindings = Bindings::new().authorizer(&reader, pods());
    let result = program.evaluate(&bindings, &Budget::new(OBJECT_COST));
    (result.and_then(|value| value.to_json()), reader.0.take())
}

#[test]
fn programs_can_be_shared_between_threads() {
    fn shareable<T: Send + Sync>() {}
    shareable::<(Program, Environment, crate::Pattern)>();
}

#[test]
fn the_authorizer_gets_the_whole_question() {
    let (result, asked) =
        ask("authorizer.serviceAccount('n', 'a').group('apps').resource('deployments')
            .subresource('scale').namespace('m').name('web').fieldSelector('f=1')
            .labelSelector('l=2').check('get').allowed()");
    let target = AccessTarget::Resource(ResourceAttributes {
        group: "apps".into(),
        resource: "deployments".into(),
        subresource: "scale".into(),
        namespace: "m".into(),
        name: "web".into(),
        field_selector: "f=1".into(),
        label_selector: "l=2".into(),
    });
    let service_account = Some(("n".into(), "a".into()));
    assert_eq!(asked, [AccessCheck { service_account, verb: "get".into(), target }]);
    assert_eq!(result, Ok(true.into()));

    let (result, asked) =
        ask("[authorizer.path('/healthz').check('put'), authorizer.requestResource.check('get')]
            .map(d, '%s %s %s%s'.format([d.allowed(), d.reason(), d.errored(), d.error()]))");
    assert_eq!(result, Ok(json!(["false a reader false", "true a reader false"])));
    let targets: Vec<_> = asked.into_iter().map(|check| check.target).collect();
    assert_eq!(targets, [AccessTarget::Path("/healthz".into()), AccessTarget::Resource(pods())]);
}

#[test]
fn an_expression_asks_twice_at_most() {
    let (result, asked) = ask("[1, 2, 3].all(x, authorizer.path('/').check('get').allowed())");
    assert_eq!((result, asked.len()), (Err(Error::CostLimit), 2));
    let (result, asked) = ask("dyn(authorizer.group('')).check('get').allowed()");
    assert_eq!((result, asked.len()), (Err(Error::new("no such overload")), 0));
}

#[test]
fn a_lazy_variable_runs_once_and_only_if_it_is_used() {
    let environment = Environment::new().authorizer();
    let may = environment.compile("authorizer.requestResource.check('get').allowed()").unwrap();
    let broken = environment.compile("[1][1]").unwrap();
    let environment =
        environment.lazy_variable("may", Type::Bool).lazy_variable("broken", Type::Int);
    let compile = |text| environment.compile(text).map_err(|error| error.to_string());
    assert!(compile("variables.other").unwrap_err().contains("undefined field 'other'"));
    assert!(compile("variables.may + 1").unwrap_err().contains("no matching overload"));
    let unused = compile("has(variables.may) || variables.broken == 1").unwrap();
    let twice = compile("variables.may && variables.?may.value()").unwrap();
    let failing = compile("variables.broken").unwrap();

    let (reader, budget) = (Reader::default(), Budget::new(OBJECT_COST));
    let bindings = Bindings::new().authorizer(&reader, pods());
    let bindings = bindings.lazy_variable("may", &may).lazy_variable("broken", &broken);
    for (program, questions) in [(&unused, 0), (&twice, 1), (&twice, 1)] {
        assert_eq!(program.evaluate(&bindings, &budget).unwrap().as_bool(), Some(true));
        assert_eq!(reader.0.borrow().len(), questions);
    }
    assert_eq!((OBJECT_COST - budget.remaining()) / 1_000, 350);
    assert_eq!(
        failing.evaluate(&bindings, &budget).unwrap_err().to_string(),
        "composited variable \"broken\" fails to evaluate: index out of bounds: 1"
    );
}

fn mutate(text: &str, write: fn(&Value) -> Result<Json, Error>) -> Result<Json, String> {
    let environment = Environment::new().mutations().variable("object", Type::Dyn);
    let program = environment.compile(text).map_err(|error| error.to_string())?;
    let object = json!({"spec": {"replicas": 2, "ports": [{"port": 80}]}});
    let bindings = Bindings::new().variable("object", Value::json(&object));
    let value = program.evaluate(&bindings, &Budget::new(OBJECT_COST));
    value.and_then(|value| write(&value)).map_err(|error| error.to_string())
}

#[test]
fn an_apply_configuration_becomes_json() {
    let apply = |text| mutate(text, |value| value.to_apply_configuration());
    let text = "Object{
        metadata: Object.metadata{labels: {'a': 'b'}, ?name: object.?metadata.name},
        spec: Object.spec{
            replicas: object.spec.replicas + 1,
            ports: object.spec.ports.map(p, Object.spec.ports{port: p.port, key: b'a'}),
        },
    }";
    let spec = json!({"replicas": 3, "ports": [{"port": 80, "key": "YQ=="}]});
    assert_eq!(apply(text), Ok(json!({"metadata": {"labels": {"a": "b"}}, "spec": spec})));
    let error = apply("Object{spec: Object.status{}}").unwrap_err();
    assert!(error.contains(r#"type name "Object.status", expected "Object.spec""#), "{error}");
    assert!(apply("object").unwrap_err().contains("must evaluate to Object"));
    assert!(apply("Object{a: {1: 2}}").unwrap_err().contains("must be a string"));
    assert!(apply("Object{a: 1.0 / 0.0}").unwrap_err().contains("no form in JSON"));
    assert!(apply("Other{}").unwrap_err().contains("undeclared reference to 'Other'"));
}

#[test]
fn a_patch_becomes_json() {
    let patch = |text| mutate(text, |value| value.to_json_patch());
    let text = "[
        JSONPatch{op: 'add', path: '/a/' + jsonpatch.escapeKey('b/~'), value: Object.spec{c: null}},
        JSONPatch{op: 'move', from: '/a', path: '/b'},
    ]";
    let expected = json!([
        {"op": "add", "path": "/a/b~1~0", "value": {"c": null}},
        {"op": "move", "from": "/a", "path": "/b"},
    ]);
    assert_eq!(patch(text), Ok(expected));
    assert_eq!(patch("[]"), Ok(json!([])));
    assert!(patch("[{'op': 'add'}]").unwrap_err().contains("a list of JSONPatch"));
    assert!(patch("[JSONPatch{to: '/a'}]").unwrap_err().contains("undefined field 'to'"));
    assert!(patch("[JSONPatch{op: 1}]").unwrap_err().contains("expected type 'string'"));
}
