//! No expression takes much time, memory or stack.

use serde_json::{Value as Json, json};

use super::{SUBJECT, run};
use crate::parser::{MAX_DEPTH, MAX_LENGTH};
use crate::{Bindings, Budget, EXPRESSION_COST, Environment, Error, Pattern, Type, Value};

/// Half of the stack that the runtime's threads have.
const STACK_BYTES: usize = 1 << 20;

fn on_a_small_stack(test: fn()) {
    std::thread::Builder::new().stack_size(STACK_BYTES).spawn(test).unwrap().join().unwrap();
}

fn result(text: &str, json: &Json) -> Result<Json, Error> {
    run(text, json, &Type::Dyn).unwrap().0
}

#[test]
fn costs_follow_the_rules_of_kubernetes() {
    let expected = [
        ("true", 0),
        ("self.int", 2),
        ("has(self.inner.a)", 2),
        ("self.int == 7", 3),
        ("self.int in [1, 2, 7]", 2),
        ("7 in self.list", 5),
        ("[self.int]", 12),
        ("self.text + self.text", 7),
        ("self.text.matches('^[a-z]+$')", 6),
        ("self.flag ? self.int : 0", 3),
        ("self.list.all(x, x > 0)", 17),
        ("self.list.map(x, x)", 41),
        ("duration('1h') > self.duration", 3),
    ];
    for (text, cost) in expected {
        assert_eq!(run(text, &SUBJECT.0, &SUBJECT.1).unwrap().1, cost, "{text}");
    }
}

#[test]
fn the_cost_limit_ends_nested_loops_and_is_not_absorbed() {
    let text = "self.all(x, self.all(y, y == x)) || true";
    assert_eq!(result(text, &json!(vec![20; 100])), Ok(true.into()));
    assert_eq!(result(text, &json!(vec![20; 725])), Err(Error::CostLimit));
}

#[test]
fn a_budget_is_shared() {
    let program = Environment::new().compile("lists.range(89).size() > 0").unwrap();
    let budget = Budget::new(250);
    let evaluate = || program.evaluate(&Bindings::new(), &budget).map(|value| value.as_bool());
    assert_eq!([evaluate(), evaluate()], [Ok(Some(true)), Ok(Some(true))]);
    assert_eq!(budget.remaining(), 46);
    assert_eq!(evaluate(), Err(Error::Budget));
    assert_eq!(budget.remaining(), 0);
}

#[test]
fn steps_end_what_costs_little() {
    let json = json!({"text": "a".repeat(100_000), "list": vec![0; 1_000]});
    let doubled =
        |body: &str| format!("[self.list]{}.size()", format!(".map(x, {body})").repeat(40));
    let expressions = [
        doubled("x + x"),
        doubled("[x, x]").replace(".size()", ".flatten(50).size()"),
        "self.text.replace('a', self.text)".into(),
        "self.list.map(x, '').join(self.text)".into(),
        "self.list.map(x, self.text)".into(),
        "'%s'.format([self.list.map(x, self.text)])".into(),
        "self.text.matches('a{1,1000}b')".into(),
        "self.text.findAll('.*b|a')".into(),
        "self.list.all(x, self.list.all(y, self.text.size() > 0))".into(),
        "self.list.all(x, !''.matches(self.text.substring(0, 2).replace('a', '.{1000}')))".into(),
        "lists.range(9223372036854775807)".into(),
    ];
    for text in expressions {
        let outcome = result(&text, &json).map(drop);
        assert!(matches!(outcome, Err(Error::CostLimit | Error::Budget)), "{text}: {outcome:?}");
    }
}

#[test]
fn a_small_budget_has_few_steps() {
    let program = Environment::new().variable("self", Type::Dyn).compile("self + self").unwrap();
    let json = json!(vec![0; 100_000]);
    let bindings = Bindings::new().variable("self", Value::json(&json));
    let evaluate = |cost| program.evaluate(&bindings, &Budget::new(cost)).map(drop);
    assert_eq!([evaluate(20_000), evaluate(EXPRESSION_COST)], [Err(Error::Budget), Ok(())]);
}

#[test]
fn large_sets_are_compared_within_the_limits() {
    let items: Vec<String> = (0..10_000).map(|number| format!("item-{number}")).collect();
    let json = json!([items, items.iter().rev().collect::<Vec<_>>()]);
    let outcome = run("self[0] == self[1]", &json, &Type::list(Type::set(Type::String)));
    assert_eq!(outcome.unwrap().0, Ok(true.into()));
}

#[test]
fn the_deepest_expressions_fit_the_stack() {
    on_a_small_stack(|| {
        let deep = (0..126).fold(json!(1), |inner, _| json!({"a": inner}));
        let shapes = [
            ("(", ")"),
            ("[", "]"),
            ("{1: ", "}"),
            ("dyn(", ")"),
            ("!(", ")"),
            ("self[", "]"),
            ("self.all(x, ", ")"),
            ("self.map(x, ", ")"),
            ("false ? dyn(1) : ", ""),
            ("false || (", ")"),
            ("", " == true"),
        ];
        for (before, after) in shapes {
            let nest = |n| format!("{}dyn(self == self){}", before.repeat(n), after.repeat(n));
            let deepest = (1..=MAX_DEPTH).rev().find(|n| run(&nest(*n), &deep, &Type::Dyn).is_ok());
            assert!(deepest.unwrap() >= MAX_DEPTH / 2 - 4, "{before}{after}: {deepest:?}");
            let error = run(&nest(4_000), &deep, &Type::Dyn).unwrap_err();
            assert!(error.contains("recursion limit exceeded"), "{before}{after}");
        }
    });
}

#[test]
fn the_deepest_pattern_fits_the_stack_of_the_deepest_expression() {
    on_a_small_stack(|| {
        let groups = |n| format!("{}a{}", "(b|c".repeat(n), ")*".repeat(n));
        assert!(Pattern::new(&groups(21)).unwrap_err().to_string().contains("nests too deeply"));
        for pattern in ["self".to_owned(), format!("'{}'", groups(20))] {
            let (before, after) = ("[1].all(x, ".repeat(MAX_DEPTH - 2), ")".repeat(MAX_DEPTH - 2));
            let text = format!("{before}'cca'.matches({pattern}){after}");
            assert_eq!(result(&text, &groups(20).into()), Ok(true.into()));
        }
    });
}

#[test]
fn long_expressions_are_flat_or_refused() {
    on_a_small_stack(|| {
        assert_eq!(
            result(&format!("{}true", "self || ".repeat(10_000)), &false.into()),
            Ok(true.into())
        );
        assert_eq!(result(&format!("{}true", "!".repeat(50_000)), &Json::Null), Ok(true.into()));
        let refusal = |text: &str| run(text, &Json::Null, &Type::Dyn).unwrap_err();
        assert!(refusal(&format!("self{}", ".a".repeat(10_000))).contains("recursion limit"));
        assert!(refusal(&" ".repeat(MAX_LENGTH + 1)).contains("size exceeds limit"));
        assert!(refusal(r"self.matches('\\pL{1000}\\pL{1000}')").contains("too large"));
        let wrapped = format!("[1]{}", ".map(x, {1: [x]})".repeat(40));
        assert!(result(&wrapped, &Json::Null).unwrap_err().to_string().contains("nested more"));
    });
}

#[test]
fn a_long_chain_of_variables_fails() {
    on_a_small_stack(|| {
        let names: Vec<String> = (0..300).map(|number| format!("v{number}")).collect();
        let (mut environment, mut programs) = (Environment::new(), Vec::new());
        let mut text = "true".to_owned();
        for name in &names {
            programs.push(environment.compile(&text).unwrap());
            environment = environment.lazy_variable(name, Type::Bool);
            text = format!("[1].all(x, variables.{name})");
        }
        let evaluate = |index: usize| {
            let pairs = names.iter().zip(&programs);
            let bindings = pairs.fold(Bindings::new(), |all, it| all.lazy_variable(it.0, it.1));
            programs[index].evaluate(&bindings, &Budget::new(10_000)).map(|it| it.as_bool())
        };
        assert_eq!(evaluate(50), Ok(Some(true)));
        assert!(evaluate(299).unwrap_err().to_string().contains("too deeply"));
    });
}
