//! Values of template expressions and their arithmetic, by the rules of HIL, HashiCorp's expression
//! language, in Consul 1.8.

use std::fmt;

/// The value of an expression.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum TemplateValue {
    Int(i64),
    Float(f64),
    Text(String),
}

impl TemplateValue {
    /// Parses a literal: a float if it has a point; octal with a leading zero.
    pub(super) fn parse_number(digits: &str) -> Option<TemplateValue> {
        if digits.contains('.') {
            return digits.parse().ok().map(TemplateValue::Float);
        }
        let number = match digits.strip_prefix('0') {
            Some(octal) if !octal.is_empty() => i64::from_str_radix(octal, 8),
            _ => digits.parse(),
        };
        number.ok().map(TemplateValue::Int)
    }

    /// Converts to an integer. Fractions are truncated, and a text must be an integer.
    pub(super) fn into_int(self) -> Result<i64, String> {
        let text = match self {
            TemplateValue::Int(number) => return Ok(number),
            TemplateValue::Float(number) => return Ok(number as i64),
            TemplateValue::Text(text) => text,
        };
        let digits = text.strip_prefix(['-', '+']).unwrap_or(&text);
        let is_number = digits.starts_with(|first: char| first.is_ascii_digit());
        match TemplateValue::parse_number(digits).filter(|_| is_number) {
            Some(TemplateValue::Int(number)) if text.starts_with('-') => Ok(-number),
            Some(TemplateValue::Int(number)) => Ok(number),
            _ => Err(format!("parsing \"{text}\": invalid syntax")),
        }
    }

    fn into_float(self) -> Result<f64, String> {
        match self {
            TemplateValue::Int(number) => Ok(number as f64),
            TemplateValue::Float(number) => Ok(number),
            TemplateValue::Text(text) => {
                text.parse().map_err(|_| format!("parsing \"{text}\": invalid syntax"))
            }
        }
    }

    /// Applies an operator. The first operand that is a number determines the type, and the other
    /// is converted to it.
    pub(super) fn calculate(
        self,
        operator: char,
        other: TemplateValue,
    ) -> Result<TemplateValue, String> {
        let is_float = match (&self, &other) {
            (TemplateValue::Float(_), _) => true,
            (TemplateValue::Text(_), other) => matches!(other, TemplateValue::Float(_)),
            _ => false,
        };
        if is_float {
            let (left, right) = (self.into_float()?, other.into_float()?);
            return Ok(TemplateValue::Float(match operator {
                '+' => left + right,
                '-' => left - right,
                '*' => left * right,
                '/' => left / right,
                _ => return Err("modulo cannot be used with floats".to_owned()),
            }));
        }
        let (left, right) = (self.into_int()?, other.into_int()?);
        Ok(TemplateValue::Int(match operator {
            '+' => left.wrapping_add(right),
            '-' => left.wrapping_sub(right),
            '*' => left.wrapping_mul(right),
            // Consul 1.8.7 crashes when it divides by zero.
            _ if right == 0 => return Err("integer divide by zero".to_owned()),
            '/' => left.wrapping_div(right),
            _ => left.wrapping_rem(right),
        }))
    }
}

impl fmt::Display for TemplateValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TemplateValue::Int(number) => write!(f, "{number}"),
            TemplateValue::Text(text) => f.write_str(text),
            TemplateValue::Float(number) => f.write_str(&pontoon_go_compat::float::format(*number)),
        }
    }
}
