//! Floating-point numbers as text.

/// A number as Go's `%v` and `%g` write it: `0.5`, `1e+06`, `-Inf`.
pub fn format(number: f64) -> String {
    if number.is_infinite() {
        return if number > 0.0 { "+Inf" } else { "-Inf" }.to_owned();
    }
    let scientific = format!("{number:e}");
    match scientific.split_once('e').map(|(digits, power)| (digits, power.parse::<i32>())) {
        Some((digits, Ok(power @ (..-4 | 6..)))) => format!("{digits}e{power:+03}"),
        _ => number.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_and_small_numbers_have_an_exponent() {
        let numbers = [0.0001, 0.000_015, 999_999.5, 1e6, -1e100, f64::INFINITY, f64::NAN];
        let texts = ["0.0001", "1.5e-05", "999999.5", "1e+06", "-1e+100", "+Inf", "NaN"];
        assert_eq!(numbers.map(format), texts);
    }
}
