//! Encodes and decodes messages, and their prefixes.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::status::{Code, GrpcStatus};

/// The size of the prefix of each message.
pub(crate) const PREFIX_BYTES: usize = 5;

/// Decodes a message without its prefix.
///
/// # Errors
/// If the message is malformed.
pub fn decode<M: prost::Message + Default>(bytes: Bytes) -> Result<M, GrpcStatus> {
    M::decode(bytes).map_err(|e| GrpcStatus::new(Code::Internal, format!("grpc: decode: {e}")))
}

/// Encodes a message with its prefix.
pub fn frame(message: &impl prost::Message) -> Bytes {
    let length = message.encoded_len();
    let mut frame = BytesMut::with_capacity(PREFIX_BYTES + length);
    let uncompressed = 0;
    frame.put_u8(uncompressed);
    frame.put_u32(u32::try_from(length).expect("a message has less than 4 GiB"));
    message.encode(&mut frame).expect("the buffer has the message's length");
    frame.freeze()
}

/// Takes the first message from a buffer, without its prefix; `None` if it is incomplete.
pub(crate) fn take_message(
    buffer: &mut BytesMut,
    bytes_max: usize,
) -> Result<Option<Bytes>, GrpcStatus> {
    match message_length(buffer, bytes_max)? {
        Some(length) if buffer.len() >= PREFIX_BYTES + length => {
            buffer.advance(PREFIX_BYTES);
            Ok(Some(buffer.split_to(length).freeze()))
        }
        _ => Ok(None),
    }
}

/// The only message in the body of a unary call, without its prefix; `None` if it is incomplete.
pub(crate) fn only_message(body: &Bytes, bytes_max: usize) -> Result<Option<Bytes>, GrpcStatus> {
    match message_length(body, bytes_max)? {
        Some(length) if body.len() == PREFIX_BYTES + length => Ok(Some(body.slice(PREFIX_BYTES..))),
        Some(length) if body.len() > PREFIX_BYTES + length => {
            Err(GrpcStatus::new(Code::Internal, "grpc: a unary call has more than one message"))
        }
        _ => Ok(None),
    }
}

/// The length in a message's prefix; `None` if the prefix is incomplete.
pub(crate) fn message_length(start: &[u8], bytes_max: usize) -> Result<Option<usize>, GrpcStatus> {
    let Some((compression_flag, rest)) = start.split_first() else { return Ok(None) };
    if *compression_flag != 0 {
        return Err(GrpcStatus::new(
            Code::Unimplemented,
            "grpc: compression is not supported; send uncompressed messages",
        ));
    }

    let Some(length) = rest.first_chunk::<4>() else { return Ok(None) };
    let length = usize::try_from(u32::from_be_bytes(*length)).unwrap_or(usize::MAX);
    if length > bytes_max { Err(too_large(length, bytes_max)) } else { Ok(Some(length)) }
}

pub(crate) fn too_large(length: usize, bytes_max: usize) -> GrpcStatus {
    GrpcStatus::new(
        Code::ResourceExhausted,
        format!("grpc: received message larger than max ({length} vs. {bytes_max})"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_length_needs_a_complete_prefix() {
        let length = |start: &[u8]| message_length(start, 2 << 20);
        assert_eq!(length(&[]), Ok(None));
        assert_eq!(length(&[0, 0, 0]), Ok(None));
        assert_eq!(length(&[0, 0, 0, 1, 2, 9]), Ok(Some(0x0102)));
        assert_eq!(length(&[1]).unwrap_err().code, Code::Unimplemented);
        assert_eq!(length(&[0, 0xff, 0, 0, 0]).unwrap_err().code, Code::ResourceExhausted);
    }

    #[test]
    fn invalid_messages_are_refused() {
        let number = |body: &'static [u8]| {
            decode::<i32>(only_message(&Bytes::from_static(body), 2).ok()??).ok()
        };
        // A flag (1: compressed), the length in 4 bytes, and field 1 as `8, number`.
        assert_eq!(number(&[0, 0, 0, 0, 0]), Some(0));
        assert_eq!(number(&[0, 0, 0, 0, 2, 8, 3]), Some(3));
        for invalid in [&[][..], &[0, 0, 0, 0], &[1, 0, 0, 0, 2, 8, 1], &[0, 0, 0, 0, 1, 8]] {
            assert_eq!(number(invalid), None, "{invalid:?}");
        }
    }
}
