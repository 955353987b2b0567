//! What holds for any text, and for any call with any values.

use std::collections::BTreeSet;

use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::RngSeed;

use super::{SUBJECT, cases, run};
use crate::functions::LIBRARIES;
use crate::{Bindings, Budget, Environment, Error, Pattern, Type, Value, format};

/// Values of every type, and those at the ends of their ranges.
const VALUES: &str = "null true 0 -1 2 9223372036854775807 -9223372036854775808 0u \
    18446744073709551615u -0.5 1e308 0.0/0.0 '' 'é' '%s%.3f%' '-128:255' 'Asia/Tokyo' 'a|' \
    '1.2.3-a' '/%é' b'' b'\\xff' [] [[]] [1,2] ['é',''] [0.0/0.0,1.0] {} {'a':1} self self.set \
    self.ports[0] self.text duration('-9223372036854775808ns') timestamp('0001-01-01T00:00:00Z') \
    timestamp('9999-12-31T23:59:59.999999999Z') optional.none() optional.of([1]) int ip('::') \
    cidr('0.0.0.0/0') url('/') quantity('-1e99') semver('1.0.0') format.uri()";
const MACROS: [&str; 8] = [
    "all(x,",
    "exists(x,y,",
    "filter(x,",
    "map(x,",
    "optMap(x,",
    "sortBy(x,",
    "transformMap(x,y,",
    "transformMapEntry(x,y,",
];

fn value() -> impl Strategy<Value = String> {
    select(VALUES.split(' ').collect::<Vec<_>>()).prop_map(|value| format!("dyn({value})"))
}

/// An expression that uses operators, lookups and macros without regard to types.
fn expression() -> impl Strategy<Value = String> {
    value().prop_recursive(3, 12, 2, |inner| {
        let operator = select(&["+", "-", "*", "/", "%", "==", "<", "in", "&&", "||"][..]);
        prop_oneof![
            (inner.clone(), operator, inner.clone())
                .prop_map(|(a, o, b)| format!("dyn({a} {o} {b})")),
            (inner.clone(), inner.clone())
                .prop_map(|(a, b)| format!("dyn({{{a}: [{b}]}})[?{a}][0]")),
            (inner.clone(), select(&MACROS[..]), prop_oneof![inner, Just("dyn(x)".to_owned())])
                .prop_map(|(a, name, b)| format!("dyn({a}.{name}{b}))")),
        ]
    })
}

/// Each function gets every value, and every pair of values, whatever its signatures say.
#[test]
fn no_function_panics() {
    let environment = Environment::new().variable("self", SUBJECT.1.clone());
    let programs: Vec<_> =
        VALUES.split(' ').map(|text| environment.compile(text).unwrap()).collect();
    let bindings = Bindings::new().variable("self", Value::typed(&SUBJECT.0, &SUBJECT.1));
    let evaluate = |program| crate::Program::evaluate(program, &bindings, &Budget::new(100));
    let values: Vec<Value> = programs.iter().map(|program| evaluate(program).unwrap()).collect();
    let mut successes = 0;
    for function in LIBRARIES.into_iter().flatten() {
        let signatures = function.signatures.split(';');
        let counts = signatures.map(|text| text.split_whitespace().count() - 2);
        for count in counts.collect::<BTreeSet<_>>() {
            // With more than two arguments, every seventh combination or so.
            let stride = [1, 1, 1, 7, 307][count];
            for number in (0..values.len().pow(count as u32)).step_by(stride) {
                let pick = |position| &values[number / values.len().pow(position) % values.len()];
                let arguments: Vec<Value> = (0..count as u32).map(pick).cloned().collect();
                let budget = Budget::new(1_000);
                let meter = crate::meter::Meter::new(&budget);
                successes += usize::from(function.apply(&arguments, function.cost, &meter).is_ok());
            }
        }
    }
    assert!(successes > 5_000, "only {successes} calls had fitting arguments");
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        cases: 1_000,
        ..ProptestConfig::default()
    })]

    #[test]
    fn no_damaged_expression_panics(
        (text, _) in select(cases().collect::<Vec<_>>()),
        (start, length) in (any::<Index>(), 0..4_usize),
        inserted in "[-!?.:,(){}\\[\\]'\"\\\\`0-9a-z é\n]{0,3}",
    ) {
        let start = text.floor_char_boundary(start.index(text.len()));
        let end = text.ceil_char_boundary(start + length);
        drop(run(&format!("{}{inserted}{}", &text[..start], &text[end..]), &SUBJECT.0, &SUBJECT.1));
    }

    /// An expression has the same result under any budget that covers its cost, and none under less.
    #[test]
    fn the_budget_holds(text in expression()) {
        let Ok((expected, cost)) = run(&text, &SUBJECT.0, &SUBJECT.1) else { return Ok(()) };
        let program = Environment::new().variable("self", SUBJECT.1.clone()).compile(&text).unwrap();
        let bindings = Bindings::new().variable("self", Value::typed(&SUBJECT.0, &SUBJECT.1));
        let under = |cost| program.evaluate(&bindings, &Budget::new(cost))?.to_json();
        prop_assert_eq!(under(cost), expected);
        if cost > 0 {
            prop_assert_eq!(under(cost - 1), Err(Error::Budget));
        }
    }

    /// The crate `regex` accepts whatever the translation does.
    #[test]
    fn patterns_are_translated_or_refused(source in "[-^$.*+?|(){}\\[\\]\\\\:,&~iQEdWxb01aé]{0,10}") {
        match Pattern::new(&source) {
            Ok(pattern) => prop_assert_eq!(pattern.as_str(), &source),
            Err(_) => prop_assert!(crate::pattern::Translation::of(&source).is_err()),
        }
    }

    #[test]
    fn no_format_panics(text in "(2024-02-29T01:02:03|http://|/)?[-+:.,%\\[\\]@?#0-9Zzdé ]{0,12}") {
        let checks = [format::is_uri, format::is_uuid, format::is_byte, format::is_date_time];
        prop_assert!(checks.iter().filter(|check| check(&text)).count() <= 2);
        let json = text.as_str().into();
        let is_duration = run("self", &json, &Type::Duration).unwrap().0.is_ok();
        prop_assert_eq!(is_duration, format::is_duration(&text));
        drop(run("self", &json, &Type::Timestamp));
        drop(run("[url(self)].map(u, u.getEscapedPath() + u.getPort())", &json, &Type::String));
    }
}
