//! The argument of `--chmod`: an octal number, or changes such as `u=rwX,go-w`.

use serde::Serialize;

const ALL_BITS: u32 = 0o7777;

/// A checked argument of `--chmod`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ModeChange(String);

impl ModeChange {
    pub(crate) fn parse(text: String) -> Result<Self, String> {
        match changed(&text, 0, false) {
            Some(_) => Ok(Self(text)),
            None => {
                Err(format!("--chmod={text} is invalid; write a mode such as 755 or u=rwX,go=rX"))
            }
        }
    }

    /// The mode, if the argument is a number.
    #[must_use]
    pub fn number(&self) -> Option<u32> {
        octal(&self.0)
    }

    /// The mode that a file gets which has `mode`.
    #[must_use]
    pub fn apply(&self, mode: u32, is_directory: bool) -> u32 {
        changed(&self.0, mode, is_directory).unwrap_or(mode)
    }
}

pub(crate) fn octal(text: &str) -> Option<u32> {
    let is_number = text.bytes().all(|byte| byte.is_ascii_digit());
    u32::from_str_radix(text, 8).ok().filter(|mode| is_number && *mode <= ALL_BITS)
}

fn changed(text: &str, mut mode: u32, is_directory: bool) -> Option<u32> {
    if let Some(number) = octal(text) {
        return Some(number);
    }

    for clause in text.split(',') {
        let (classes, mut actions) = clause.split_at(clause.find(['+', '-', '='])?);
        let mut mask = if classes.is_empty() { ALL_BITS } else { 0 };
        for class in classes.chars() {
            mask |= [0o4700, 0o2070, 0o1007, ALL_BITS]["ugoa".find(class)?];
        }

        while let Some(operator) = actions.chars().next() {
            let end = actions[1..].find(['+', '-', '=']).map_or(actions.len(), |at| at + 1);
            let bits = permissions(&actions[1..end], mode, is_directory)? & mask;
            mode = match operator {
                '+' => mode | bits,
                '-' => mode & !bits,
                _ => (mode & !mask) | bits,
            };
            actions = &actions[end..];
        }
    }
    Some(mode)
}

/// The bits that letters stand for, in all classes.
fn permissions(letters: &str, mode: u32, is_directory: bool) -> Option<u32> {
    letters.chars().try_fold(0, |bits, letter| {
        let more = match letter {
            'r' => 0o444,
            'w' => 0o222,
            'x' => 0o111,
            'X' => 0o111 * u32::from(is_directory || mode & 0o111 != 0),
            's' => 0o6000,
            't' => 0o1000,
            'u' => 0o111 * (mode >> 6 & 7),
            'g' => 0o111 * (mode >> 3 & 7),
            'o' => 0o111 * (mode & 7),
            _ => return None,
        };
        Some(bits | more)
    })
}
