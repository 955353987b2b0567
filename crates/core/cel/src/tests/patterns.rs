//! Go's syntax of regular expressions, where it differs from that of the crate `regex`.

use crate::Pattern;

#[test]
fn patterns_match_as_in_go() {
    let expected = [
        (r"^\d\w\s$", "1_ ", "٣_ "),
        (r"^[\D][^\W]\S$", "éaé", "éé1"),
        (r"a\b", "aé", "ab"),
        (r"a\B", "ab", "aé"),
        ("^[a[]+$", "a[", "]"),
        ("^[a&&b~~]+$", "a&b~", "c"),
        ("^[+--]$", ",", "a"),
        ("^[a-]$", "-", "b"),
        ("^[^]a]$", "b", "]"),
        ("^[[:alpha:][:^ascii:]]$", "é", "1"),
        ("^a{$", "a{", "a"),
        ("^a{01}}$", "a{01}}", "a}"),
        ("^(ab){2,}?$", "abab", "ab"),
        (r"^\Q.*\E+$", ".**", ".*.*"),
        (r"^\<\_\ #$", "<_ #", "a"),
        (r"^\0\12\x41\x{e9}$", "\0\nAé", "0"),
        (r"^[\x{D800}-\x{E000}]|\x{DFFF}", "\u{e000}", "a"),
        (r"^\p{^Greek}\PL\pN$", "a-1", "α-1"),
        ("^(?ii)a(?-i:b)(?)$", "Ab", "AB"),
        ("(?s)^.(?P<x>a)(?<y>)$", "\na", "\n"),
        ("^a$", "a", "a\n"),
        ("^*(|a)$", "a", ""),
    ];
    for (source, matching, other) in expected {
        let pattern = Pattern::new(source).unwrap_or_else(|error| panic!("{source}: {error}"));
        assert!(pattern.is_match(matching), "{source} on {matching:?}");
        assert!(other.is_empty() || !pattern.is_match(other), "{source} on {other:?}");
    }
}

#[test]
fn invalid_patterns_have_gos_messages() {
    let expected = [
        ("(a", "missing closing ): `(a`"),
        ("a)", "unexpected ): `a)`"),
        ("x[a", "missing closing ]: `[a`"),
        ("[z-a]", "invalid character class range: `z-a`"),
        ("[[:word ish:]]", "invalid character class range: `[:word ish:]`"),
        (r"\p{Nope}", r"invalid character class range: `\p{Nope}`"),
        ("a|*", "missing argument to repetition operator: `*`"),
        ("a*+", "invalid nested repetition operator: `*+`"),
        ("a{2,1}", "invalid repeat count: `{2,1}`"),
        ("(a{100}){11}", "invalid repeat count: `{11}`"),
        ("(?!a)", "invalid or unsupported Perl syntax: `(?!`"),
        ("(?x)a", "invalid or unsupported Perl syntax: `(?x`"),
        (r"\1", r"invalid escape sequence: `\1`"),
        (r"\u0041", r"invalid escape sequence: `\u`"),
        ("a\\", "trailing backslash at end of expression: ``"),
    ];
    for (source, message) in expected {
        let error = Pattern::new(source).unwrap_err().to_string();
        assert_eq!(error, format!("error parsing regexp: {message}"));
    }
}

#[test]
fn patterns_that_are_slow_to_compile_are_refused() {
    let is_too_large = |source: String| match Pattern::new(&source) {
        Ok(_) => false,
        Err(error) => error.to_string().contains("too large"),
    };
    for wide in [r"[a\D]", r"[\x00-\x{10FFFF}]", r"[a[:^digit:]]", r"\p{Any}"] {
        assert!(!is_too_large(wide.repeat(100)), "{wide}");
        assert!(is_too_large(format!("(?i){}", wide.repeat(100))), "{wide}");
    }
    assert!(!is_too_large(r"(?i)[a\D]{1,1000}".to_owned()));
    assert!(is_too_large(format!("[{}]", "a".repeat(10_000))));
}
