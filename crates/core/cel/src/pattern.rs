//! Regular expressions in Go's syntax, translated for the crate `regex`.
//!
//! In Go, `\d`, `\s`, `\w` and `\b` know only ASCII; `[`, `&&` and `--` in a class are plain, and
//! so is a `{` that begins no count; and `\Q`, `\<` and `\123` quote. The translation writes each
//! character as its number, so that nothing in it has a second meaning.

use std::fmt::Write;

use regex::{Regex, RegexBuilder};

use crate::error::excerpt;

/// The highest count of a repetition, and of the product of nested ones, as in Go.
const MAX_COUNT: usize = 1_000;
/// In a debug build, `regex` needs over 20 kB of stack for each level.
const MAX_GROUP_DEPTH: usize = 20;
/// The most states of one pattern, as [`Size`] estimates them.
const MAX_STATES: usize = 500_000;
/// The most memory of one pattern.
const MAX_BYTES: usize = 32 << 20;
/// Even the smallest pattern takes as much memory and time as so many states.
const BASE_STATES: usize = 64;
/// The states that read any character in UTF-8, and those for a class such as `\pL`.
const ANY_STATES: usize = 10;
const PROPERTY_STATES: usize = 400;
/// To ignore case, `regex` visits each character of a class. So many take as long as a state.
const FOLDED_PER_STATE: usize = 128;
const ALL_CHARACTERS: usize = 0x11_0000;
/// A class without characters.
const NOTHING: &str = "[a&&b]";
const POSIX_CLASSES: &str =
    "alnum alpha ascii blank cntrl digit graph lower print punct space upper word xdigit";

/// A regular expression in Go's syntax. It matches anywhere, unless it has anchors.
#[derive(Clone, Debug)]
pub struct Pattern {
    source: Box<str>,
    regex: Regex,
    size: Size,
}

/// Why a regular expression is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("error parsing regexp: {reason}: `{part}`")]
pub struct PatternError {
    reason: &'static str,
    part: String,
}

fn refuse<T>(reason: &'static str, part: &str) -> Result<T, PatternError> {
    Err(PatternError { reason, part: excerpt(part).to_owned() })
}

impl Pattern {
    pub fn new(source: &str) -> Result<Pattern, PatternError> {
        Translation::of(source)?.compile()
    }

    pub fn is_match(&self, text: &str) -> bool {
        self.regex.is_match(text)
    }

    /// The text that it was made from.
    pub fn as_str(&self) -> &str {
        &self.source
    }

    /// An estimate of its size, and of the time to compile it. A state takes some 40 bytes.
    pub fn states(&self) -> usize {
        self.size.states
    }

    /// The steps of a search in so many bytes. At worst, each byte is tried at each position.
    pub fn steps(&self, bytes: usize) -> usize {
        (bytes + 1).saturating_mul(self.size.positions + 1) / 8
    }

    pub(crate) fn regex(&self) -> &Regex {
        &self.regex
    }
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Pattern) -> bool {
        self.source == other.source
    }
}

/// The size of a part of a pattern, with its repetitions written out.
#[derive(Clone, Copy, Debug, Default)]
struct Size {
    /// Its characters, classes and operators.
    positions: usize,
    states: usize,
    /// The highest product of nested counts.
    count: usize,
}

impl Size {
    fn atom(states: usize) -> Size {
        Size { positions: 1, states, count: 1 }
    }

    fn add(&mut self, other: Size) {
        self.positions = self.positions.saturating_add(other.positions);
        self.states = self.states.saturating_add(other.states);
        self.count = self.count.max(other.count);
    }
}

/// A valid pattern that is not compiled yet.
pub(crate) struct Translation<'p> {
    source: &'p str,
    rest: &'p str,
    output: String,
    /// The size of the innermost open group, without `last`.
    size: Size,
    /// The sizes of the groups around that.
    outer: Vec<Size>,
    /// What a repetition would apply to.
    last: Option<Size>,
    /// The pattern from the operator on, if `last` is a repetition itself.
    repeated: Option<&'p str>,
    /// Whether the flag `i` has occurred.
    ignores_case: bool,
    /// The time that its classes take to build, in states. Repetitions don't multiply it.
    class_work: usize,
}

impl<'p> Translation<'p> {
    pub(crate) fn of(source: &'p str) -> Result<Translation<'p>, PatternError> {
        let mut translation = Translation {
            source,
            rest: source,
            output: String::new(),
            size: Size::default(),
            outer: Vec::new(),
            last: None,
            repeated: None,
            ignores_case: false,
            class_work: 0,
        };
        while !translation.rest.is_empty() {
            translation.advance()?;
        }
        translation.settle();
        if !translation.outer.is_empty() {
            return refuse("missing closing )", source);
        }
        let states = BASE_STATES + translation.class_work;
        translation.size.add(Size { states, ..Size::default() });
        if translation.size.states > MAX_STATES {
            return refuse("expression too large", source);
        }
        Ok(translation)
    }

    pub(crate) fn states(&self) -> usize {
        self.size.states
    }

    pub(crate) fn compile(self) -> Result<Pattern, PatternError> {
        match RegexBuilder::new(&self.output).size_limit(MAX_BYTES).build() {
            Ok(regex) => Ok(Pattern { source: self.source.into(), regex, size: self.size }),
            Err(regex::Error::CompiledTooBig(_)) => refuse("expression too large", self.source),
            // The names of properties are all that the translation has not checked.
            Err(_) => refuse("invalid character class range", self.source),
        }
    }

    fn next(&mut self) -> Option<char> {
        let mut characters = self.rest.chars();
        let next = characters.next();
        self.rest = characters.as_str();
        next
    }

    fn eat(&mut self, text: &str) -> bool {
        self.rest.strip_prefix(text).map(|rest| self.rest = rest).is_some()
    }

    /// What has been read since `rest` was `start`.
    fn since(&self, start: &'p str) -> &'p str {
        &start[..start.len() - self.rest.len()]
    }

    fn settle(&mut self) {
        self.size.add(self.last.take().unwrap_or_default());
        self.repeated = None;
    }

    fn atom(&mut self, text: &str, states: usize) {
        self.settle();
        self.output.push_str(text);
        self.last = Some(Size::atom(states));
    }

    /// Notes so many characters of a class, whose other cases `regex` may have to find.
    fn fold(&mut self, characters: usize) {
        self.class_work += if self.ignores_case { characters / FOLDED_PER_STATE } else { 0 };
    }

    fn literal(&mut self, code: u32) {
        self.atom(&range(code, code), 2);
    }

    fn advance(&mut self) -> Result<(), PatternError> {
        let start = self.rest;
        match self.next().unwrap_or_default() {
            '(' => self.open_group(start)?,
            ')' => {
                self.settle();
                let Some(outer) = self.outer.pop() else {
                    return refuse("unexpected )", self.source);
                };
                self.size.add(Size::atom(1));
                self.last = Some(std::mem::replace(&mut self.size, outer));
                self.output.push(')');
            }
            '|' => {
                self.atom("|", 1);
                self.settle();
            }
            '^' | '$' => self.atom(self.since(start), 1),
            '.' => self.atom(".", ANY_STATES),
            '*' | '+' | '?' => self.repeat(start, 1)?,
            '{' => match self.count(start)? {
                Some(count) => self.repeat(start, count)?,
                None => self.literal('{'.into()),
            },
            '[' => self.class(start)?,
            '\\' => self.escape(start)?,
            plain => self.literal(plain.into()),
        }
        Ok(())
    }

    fn open_group(&mut self, start: &'p str) -> Result<(), PatternError> {
        self.settle();
        let mut flags = String::new();
        if self.eat("?P<") || self.eat("?<") {
            let is_name = |name: &str| {
                !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_')
            };
            match self.rest.split_once('>') {
                Some((name, rest)) if is_name(name) => self.rest = rest,
                _ => return refuse("invalid named capture", start),
            }
        } else if self.eat("?") {
            flags = self.flags(start)?;
            if self.since(start).ends_with(')') {
                if !flags.is_empty() {
                    write!(self.output, "(?{flags})").expect("a string takes any text");
                }
                return Ok(());
            }
        }
        if self.outer.len() == MAX_GROUP_DEPTH {
            return refuse("expression nests too deeply", self.source);
        }
        self.outer.push(std::mem::take(&mut self.size));
        write!(self.output, "(?{flags}:").expect("a string takes any text");
        Ok(())
    }

    /// Reads flags and the `:` or `)` after them, and returns each flag once.
    fn flags(&mut self, start: &'p str) -> Result<String, PatternError> {
        let length = self.rest.bytes().take_while(|b| b"imsU-".contains(b)).count();
        let flags;
        (flags, self.rest) = self.rest.split_at(length);
        let (on, off) = flags.split_once('-').unwrap_or((flags, ""));
        if !matches!(self.next(), Some(':' | ')')) || flags.ends_with('-') || off.contains('-') {
            return refuse("invalid or unsupported Perl syntax", self.since(start));
        }
        self.ignores_case |= on.contains('i');
        let on = "imsU".chars().filter(|flag| on.contains(*flag) && !off.contains(*flag));
        let minus = (!off.is_empty()).then_some('-');
        Ok(on.chain(minus).chain("imsU".chars().filter(|flag| off.contains(*flag))).collect())
    }

    /// Reads the rest of `{2,5}` if it follows, and returns the higher number.
    fn count(&mut self, start: &'p str) -> Result<Option<usize>, PatternError> {
        let length = self.rest.bytes().take_while(|b| b.is_ascii_digit() || *b == b',').count();
        let (numbers, rest) = self.rest.split_at(length);
        let number = |digits: &str| {
            let is_number = !digits.is_empty() && !digits.contains(',');
            let is_padded = digits.len() > 1 && digits.starts_with('0');
            (is_number && !is_padded).then(|| digits.parse().unwrap_or(usize::MAX))
        };
        let (min, max) = match numbers.split_once(',') {
            Some((min, "")) => (number(min), number(min)),
            Some((min, max)) => (number(min), number(max)),
            None => (number(numbers), number(numbers)),
        };
        let (Some(min), Some(max), Some(rest)) = (min, max, rest.strip_prefix('}')) else {
            return Ok(None);
        };
        self.rest = rest;
        if min > max || max > MAX_COUNT {
            return refuse("invalid repeat count", self.since(start));
        }
        Ok(Some(max))
    }

    fn repeat(&mut self, start: &'p str, count: usize) -> Result<(), PatternError> {
        self.eat("?");
        let operator = self.since(start);
        if let Some(first) = self.repeated {
            return refuse("invalid nested repetition operator", self.since(first));
        }
        let Some(last) = self.last else {
            return refuse("missing argument to repetition operator", operator);
        };
        if last.count * count > MAX_COUNT {
            return refuse("invalid repeat count", operator);
        }
        self.last = Some(Size {
            positions: last.positions.saturating_mul(count).saturating_add(1),
            states: last.states.saturating_add(1).saturating_mul(count.max(1)),
            count: last.count * count,
        });
        self.repeated = Some(start);
        self.output.push_str(operator);
        Ok(())
    }

    fn escape(&mut self, start: &'p str) -> Result<(), PatternError> {
        if self.eat("Q") {
            let quoted;
            (quoted, self.rest) = self.rest.split_once("\\E").unwrap_or((self.rest, ""));
            quoted.chars().for_each(|plain| self.literal(plain.into()));
        } else if self.eat("A") || self.eat("z") {
            self.atom(self.since(start), 1);
        } else if self.eat("b") || self.eat("B") {
            self.atom(&format!("(?-u:{})", self.since(start)), 1);
        } else if let Some((class, states)) = self.escaped_class(start)? {
            self.atom(&class, states);
        } else {
            let code = self.escaped_character(start)?;
            self.literal(code);
        }
        Ok(())
    }

    /// After a backslash, reads a class such as `d` or `p{Greek}`, and returns it with its states.
    fn escaped_class(&mut self, start: &'p str) -> Result<Option<(String, usize)>, PatternError> {
        let Some(letter) = self.rest.chars().next().filter(|c| "dswpDSWP".contains(*c)) else {
            return Ok(None);
        };
        self.next();
        let mut is_negated = letter.is_ascii_uppercase();
        let (class, states) = match letter.to_ascii_lowercase() {
            'd' => ("0-9".to_owned(), 1),
            's' => (r"\t\n\f\r\x20".to_owned(), 1),
            'w' => ("0-9A-Za-z_".to_owned(), 1),
            _ => {
                let split = match self.rest.strip_prefix('{') {
                    Some(rest) => rest.split_once('}'),
                    None => self.rest.split_at_checked(1),
                };
                let (name, rest) = split.unwrap_or_default();
                self.rest = rest;
                is_negated ^= name.starts_with('^');
                let name = name.strip_prefix('^').unwrap_or(name);
                if name.is_empty() || !name.bytes().all(|b| b.is_ascii_alphabetic() || b == b'_') {
                    return refuse("invalid character class range", self.since(start));
                }
                self.fold(ALL_CHARACTERS);
                (format!(r"\p{{{name}}}"), PROPERTY_STATES)
            }
        };
        Ok(Some(match is_negated {
            true => (format!("[^{class}]"), states + ANY_STATES),
            false => (format!("[{class}]"), states),
        }))
    }

    /// After a backslash, reads what stands for one character, and returns its number.
    fn escaped_character(&mut self, start: &'p str) -> Result<u32, PatternError> {
        let octal = self.rest.bytes().take(3).take_while(|b| (b'0'..=b'7').contains(b)).count();
        // A single digit other than 0 would refer to a group.
        if octal > 1 || self.rest.starts_with('0') {
            let digits;
            (digits, self.rest) = self.rest.split_at(octal);
            return Ok(u32::from_str_radix(digits, 8).unwrap_or_default());
        }
        let code = match self.next() {
            None => return refuse("trailing backslash at end of expression", ""),
            Some('x') => {
                let split = match self.rest.strip_prefix('{') {
                    Some(rest) => rest.split_once('}'),
                    None => self.rest.split_at_checked(2),
                };
                let (hex, rest) = split.unwrap_or(("", self.rest));
                self.rest = rest;
                let code = u32::from_str_radix(hex, 16).ok().filter(|_| !hex.starts_with('+'));
                code.filter(|code| *code <= u32::from(char::MAX))
            }
            Some('a') => Some(7),
            Some('t') => Some(9),
            Some('n') => Some(10),
            Some('v') => Some(11),
            Some('f') => Some(12),
            Some('r') => Some(13),
            Some(other) => (other.is_ascii() && !other.is_alphanumeric()).then_some(other.into()),
        };
        code.map_or_else(|| refuse("invalid escape sequence", self.since(start)), Ok)
    }

    fn class(&mut self, start: &'p str) -> Result<(), PatternError> {
        let is_negated = self.eat("^");
        let mut class = String::from(if is_negated { "[^" } else { "[" });
        let mut states = if is_negated { ANY_STATES } else { 1 };
        // The first item may be a `]`.
        for earlier_items in 0_usize.. {
            let (item, item_states) = self.class_item(start)?;
            // Each item is sorted in among the earlier ones.
            self.class_work += earlier_items / 64;
            if item.starts_with("[^") || item.starts_with("[:^") {
                self.fold(ALL_CHARACTERS);
            }
            class.push_str(&item);
            states += item_states;
            if self.eat("]") {
                break;
            }
        }
        class.push(']');
        self.atom(&class, states);
        Ok(())
    }

    fn class_item(&mut self, class: &'p str) -> Result<(String, usize), PatternError> {
        let start = self.rest;
        let nearby = &start[..start.floor_char_boundary(32)];
        if let Some((name, _)) = nearby.strip_prefix("[:").and_then(|rest| rest.split_once(":]")) {
            self.rest = &start[name.len() + 4..];
            let name = name.strip_prefix('^').unwrap_or(name);
            if !POSIX_CLASSES.split(' ').any(|known| known == name) {
                return refuse("invalid character class range", self.since(start));
            }
            return Ok((self.since(start).to_owned(), ANY_STATES));
        }
        if self.eat("\\") {
            if let Some(class) = self.escaped_class(start)? {
                return Ok(class);
            }
            self.rest = start;
        }
        let low = self.class_character(class)?;
        let is_range = self.rest.len() > 1 && !self.rest.starts_with("-]") && self.eat("-");
        let high = if is_range { self.class_character(class)? } else { low };
        if high < low {
            return refuse("invalid character class range", self.since(start));
        }
        self.fold((high - low) as usize);
        Ok((range(low, high), if high < 0x80 { 1 } else { ANY_STATES }))
    }

    fn class_character(&mut self, class: &'p str) -> Result<u32, PatternError> {
        let start = self.rest;
        match self.next() {
            None => refuse("missing closing ]", class),
            Some('\\') => self.escaped_character(start),
            Some(plain) => Ok(plain.into()),
        }
    }
}

/// One character, or a range for a class. Surrogates are not characters, and match nothing.
fn range(low: u32, high: u32) -> String {
    let low = char::from_u32(low).map_or(0xE000, u32::from);
    let high = char::from_u32(high).map_or(0xD7FF, u32::from);
    match low.cmp(&high) {
        std::cmp::Ordering::Less => format!(r"\x{{{low:X}}}-\x{{{high:X}}}"),
        std::cmp::Ordering::Equal => format!(r"\x{{{low:X}}}"),
        std::cmp::Ordering::Greater => NOTHING.to_owned(),
    }
}
