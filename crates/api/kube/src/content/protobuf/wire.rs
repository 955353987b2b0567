//! Protobuf's wire format: a message is a sequence of numbered fields.

/// Why bytes are not a valid message.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub(super) enum WireError {
    #[error("the prefix of Kubernetes' protobuf is missing")]
    NoMagic,
    #[error("unexpected end of a field")]
    Truncated,
    #[error("a varint has more than 64 bits")]
    LongNumber,
    #[error("a field has the wrong wire type")]
    WrongType,
    #[error("a string is not UTF-8")]
    NotText,
    #[error("it is not valid JSON: {0}")]
    NotJson(String),
    #[error("it is nested too deeply")]
    TooDeep,
    #[error("its content is compressed or encoded")]
    Encoded,
    #[error("it contains an unknown message")]
    UnknownMessage,
    #[error("{path}: {error}")]
    AtPath { path: String, error: Box<WireError> },
}

impl WireError {
    /// Prepends the field, or the item (`[0]`), in which the error occurred to its path.
    pub(super) fn at_path(self, location: &str) -> WireError {
        let (path, error) = match self {
            WireError::AtPath { path, error } if path.starts_with('[') => {
                (format!("{location}{path}"), error)
            }
            WireError::AtPath { path, error } => (format!("{location}.{path}"), error),
            error => (location.to_owned(), Box::new(error)),
        };
        WireError::AtPath { path, error }
    }
}

/// The value of a field.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum WireValue<'b> {
    Varint(u64),
    /// Eight bytes, or four in the low half.
    Fixed(u64),
    Bytes(&'b [u8]),
}

impl<'b> WireValue<'b> {
    pub(super) fn bytes(self) -> Result<&'b [u8], WireError> {
        if let WireValue::Bytes(bytes) = self { Ok(bytes) } else { Err(WireError::WrongType) }
    }

    pub(super) fn varint(self) -> Result<u64, WireError> {
        if let WireValue::Varint(number) = self { Ok(number) } else { Err(WireError::WrongType) }
    }

    pub(super) fn fixed(self) -> Result<u64, WireError> {
        if let WireValue::Fixed(bits) = self { Ok(bits) } else { Err(WireError::WrongType) }
    }
}

/// The fields of a message in wire order. Stops after the first error.
pub(super) struct WireFields<'b> {
    /// The bytes that were not read yet.
    rest: &'b [u8],
}

impl<'b> WireFields<'b> {
    pub(super) fn new(bytes: &'b [u8]) -> WireFields<'b> {
        WireFields { rest: bytes }
    }

    fn varint(&mut self) -> Result<u64, WireError> {
        let mut number = 0_u64;
        for shift in (0..64).step_by(7) {
            let (byte, rest) = self.rest.split_first().ok_or(WireError::Truncated)?;
            self.rest = rest;
            number |= u64::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Ok(number);
            }
        }
        Err(WireError::LongNumber)
    }

    fn take(&mut self, count: u64) -> Result<&'b [u8], WireError> {
        let count = usize::try_from(count).map_err(|_| WireError::Truncated)?;
        let (taken, rest) = self.rest.split_at_checked(count).ok_or(WireError::Truncated)?;
        self.rest = rest;
        Ok(taken)
    }

    fn field(&mut self) -> Result<(u32, WireValue<'b>), WireError> {
        // The low three bits are the wire type.
        let tag = self.varint()?;
        let number = u32::try_from(tag >> 3).map_err(|_| WireError::LongNumber)?;
        let value = match tag & 7 {
            0 => WireValue::Varint(self.varint()?),
            1 => WireValue::Fixed(little_endian(self.take(8)?)),
            2 => {
                let length = self.varint()?;
                WireValue::Bytes(self.take(length)?)
            }
            5 => WireValue::Fixed(little_endian(self.take(4)?)),
            _ => return Err(WireError::WrongType),
        };
        Ok((number, value))
    }
}

impl<'b> Iterator for WireFields<'b> {
    type Item = Result<(u32, WireValue<'b>), WireError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        let field = self.field();
        if field.is_err() {
            self.rest = &[];
        }
        Some(field)
    }
}

fn little_endian(bytes: &[u8]) -> u64 {
    bytes.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

pub(super) fn text(bytes: &[u8]) -> Result<&str, WireError> {
    std::str::from_utf8(bytes).map_err(|_| WireError::NotText)
}
