//! Compresses responses while they stream. Whenever the backend pauses, the client gets all that
//! has arrived, so compression delays nothing.

use std::io::{self, Write};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;

use bytes::Bytes;
use http::header::{
    ACCEPT_ENCODING, ACCEPT_RANGES, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE,
    CONTENT_TYPE, ETAG, IF_NONE_MATCH, VARY,
};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use hyper::body::Frame;
use pontoon_routes::table::{Compression, Encoding};

/// The most responses that are compressed at once. An encoder needs up to a few megabytes, so
/// further responses are sent as they are.
const ENCODERS_MAX: usize = 128;
/// Levels at which compression is faster than most networks, and the bits of the window.
const GZIP_LEVEL: u32 = 4;
const ZSTD_LEVEL: i32 = 3;
const BROTLI_LEVEL: u32 = 4;
const WINDOW_BITS: u32 = 18;
const BROTLI_BUFFER_BYTES: usize = 16 << 10;
/// The headers that hold only for the bytes that the backend has sent.
const DIGESTS: [&str; 4] = ["content-digest", "content-md5", "digest", "repr-digest"];

static ENCODERS: AtomicUsize = AtomicUsize::new(0);

type Polled = Poll<Option<io::Result<Frame<Bytes>>>>;

/// The compression of a route, and what a request accepts of it.
pub(crate) struct Offer<'t> {
    options: &'t Compression,
    encoding: Option<Encoding>,
    /// Whether the client revalidates what may be a compressed copy.
    has_weak_tag: bool,
}

fn items(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    let values = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).map(str::trim)
}

fn forbids_changes(headers: &HeaderMap) -> bool {
    items(headers, CACHE_CONTROL).any(|item| item.eq_ignore_ascii_case("no-transform"))
}

/// The encoding that a client likes best, unless it prefers none.
fn negotiate(offered: &[Encoding], headers: &HeaderMap) -> Option<Encoding> {
    let weight = |wanted: &str| {
        items(headers, ACCEPT_ENCODING).find_map(|item| {
            let (name, weight) = item.split_once(';').unwrap_or((item, "q=1"));
            let weight = weight.trim().strip_prefix(['q', 'Q']).and_then(|q| q.strip_prefix('='));
            let weight = weight.and_then(|q| q.parse::<f32>().ok()).unwrap_or(0.0);
            name.trim().eq_ignore_ascii_case(wanted).then_some(weight)
        })
    };
    let weighted = offered.iter().rev().filter_map(|encoding| {
        Some((*encoding, weight(encoding.name()).or_else(|| weight("*")).filter(|q| *q > 0.0)?))
    });
    let (best, most) = weighted.max_by(|one, other| one.1.total_cmp(&other.1))?;
    weight("identity").is_none_or(|plain| plain <= most).then_some(best)
}

impl<'t> Offer<'t> {
    pub(crate) fn new(options: &'t Compression, method: &Method, headers: &HeaderMap) -> Self {
        let encoding = negotiate(&options.encodings, headers)
            .filter(|_| method != Method::HEAD && !forbids_changes(headers));
        let has_weak_tag = items(headers, IF_NONE_MATCH).any(|tag| tag.starts_with("W/"));
        Self { options, encoding, has_weak_tag }
    }

    /// Decides on a response whose body has this length, and changes its headers to match.
    pub(crate) fn choose(
        &self,
        status: StatusCode,
        headers: &mut HeaderMap,
        length: Option<u64>,
    ) -> Option<Box<Encoder>> {
        if headers.contains_key(CONTENT_ENCODING) || forbids_changes(headers) {
            return None;
        }
        let kind = headers.get(CONTENT_TYPE).and_then(|kind| kind.to_str().ok());
        let is_unchanged = status == StatusCode::NOT_MODIFIED;
        if !kind.map_or(is_unchanged, |kind| self.options.covers(kind)) {
            return None;
        }

        // Caches must know, also from the responses that stay as they are.
        if !items(headers, VARY)
            .any(|name| name == "*" || name.eq_ignore_ascii_case("accept-encoding"))
        {
            headers.append(VARY, HeaderValue::from_static("Accept-Encoding"));
        }
        let encoding = self.encoding?;
        if is_unchanged && self.has_weak_tag {
            weaken_tag(headers);
        }
        // A range counts the backend's bytes.
        if matches!(status.as_u16(), 100..=199 | 204..=206 | 304)
            || headers.contains_key(CONTENT_RANGE)
            || length.is_some_and(|length| length < self.options.min_bytes.max(1))
        {
            return None;
        }

        let encoder = Encoder::new(encoding)?;
        for name in DIGESTS.into_iter().chain([CONTENT_LENGTH.as_str(), ACCEPT_RANGES.as_str()]) {
            headers.remove(name);
        }
        headers.insert(CONTENT_ENCODING, HeaderValue::from_static(encoding.name()));
        weaken_tag(headers);
        Some(Box::new(encoder))
    }
}

/// A strong tag promises the same bytes. The weak one still lets the backend answer with 304.
fn weaken_tag(headers: &mut HeaderMap) {
    let strong = headers.get(ETAG).filter(|tag| !tag.as_bytes().starts_with(b"W/"));
    if let Some(Ok(weak)) =
        strong.map(|tag| HeaderValue::try_from([b"W/", tag.as_bytes()].concat()))
    {
        headers.insert(ETAG, weak);
    }
}

/// One of [`ENCODERS_MAX`].
struct Permit;

impl Permit {
    fn take() -> Option<Self> {
        let (before, permit) = (ENCODERS.fetch_add(1, Ordering::Relaxed), Self);
        (before < ENCODERS_MAX).then_some(permit)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        ENCODERS.fetch_sub(1, Ordering::Relaxed);
    }
}

enum Codec {
    Gzip(Box<flate2::write::GzEncoder<Vec<u8>>>),
    Zstd(Box<zstd::Encoder<'static, Vec<u8>>>),
    Brotli(Box<brotli::CompressorWriter<Vec<u8>>>),
}

impl Codec {
    fn new(encoding: Encoding) -> io::Result<Self> {
        let output = Vec::new();
        Ok(match encoding {
            Encoding::Gzip => {
                let level = flate2::Compression::new(GZIP_LEVEL);
                Self::Gzip(Box::new(flate2::write::GzEncoder::new(output, level)))
            }
            Encoding::Zstd => {
                let mut encoder = zstd::Encoder::new(output, ZSTD_LEVEL)?;
                encoder.window_log(WINDOW_BITS)?;
                Self::Zstd(Box::new(encoder))
            }
            Encoding::Brotli => Self::Brotli(Box::new(brotli::CompressorWriter::new(
                output,
                BROTLI_BUFFER_BYTES,
                BROTLI_LEVEL,
                WINDOW_BITS,
            ))),
        })
    }

    fn input(&mut self) -> &mut dyn Write {
        match self {
            Self::Gzip(encoder) => encoder,
            Self::Zstd(encoder) => encoder,
            Self::Brotli(encoder) => encoder,
        }
    }

    fn take_output(&mut self) -> Vec<u8> {
        std::mem::take(match self {
            Self::Gzip(encoder) => encoder.get_mut(),
            Self::Zstd(encoder) => encoder.get_mut(),
            Self::Brotli(encoder) => encoder.get_mut(),
        })
    }

    fn finish(self) -> io::Result<Vec<u8>> {
        match self {
            Self::Gzip(encoder) => encoder.finish(),
            Self::Zstd(encoder) => encoder.finish(),
            Self::Brotli(encoder) => encoder.finish(),
        }
    }
}

/// Compresses one body.
pub(crate) struct Encoder {
    /// `None` once the body has ended.
    codec: Option<(Codec, Permit)>,
    /// Whether the codec has input that the client cannot read yet.
    is_holding: bool,
    trailers: Option<Frame<Bytes>>,
}

impl Encoder {
    fn new(encoding: Encoding) -> Option<Self> {
        let permit = Permit::take()?;
        let codec = Some((Codec::new(encoding).ok()?, permit));
        Some(Self { codec, is_holding: false, trailers: None })
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.codec.is_none() && self.trailers.is_none()
    }

    /// The next frame of the compressed body. `poll` gives the frames of the original one. A body
    /// that breaks off gets no proper end, so that the client notices.
    pub(crate) fn poll(&mut self, mut poll: impl FnMut() -> Polled) -> Polled {
        while let Some((codec, _)) = &mut self.codec {
            let output = match poll()? {
                Poll::Pending if !self.is_holding => return Poll::Pending,
                Poll::Pending => {
                    self.is_holding = false;
                    codec.input().flush()?;
                    codec.take_output()
                }
                Poll::Ready(frame) => match frame.map(Frame::into_data) {
                    Some(Ok(data)) => {
                        self.is_holding = true;
                        codec.input().write_all(&data)?;
                        codec.take_output()
                    }
                    last => {
                        self.trailers = last.and_then(Result::err);
                        self.codec.take().map_or(Ok(Vec::new()), |(codec, _)| codec.finish())?
                    }
                },
            };
            if !output.is_empty() {
                return Poll::Ready(Some(Ok(Frame::data(output.into()))));
            }
        }
        Poll::Ready(self.trailers.take().map(Ok))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clients_weights_come_before_the_order_of_the_route() {
        for (accepted, expected) in [
            ("gzip, deflate, br, zstd", Some("zstd")),
            ("GZIP, br", Some("br")),
            ("gzip;q=1.0, br; q=0.5", Some("gzip")),
            ("*, zstd;q=0", Some("br")),
            ("gzip;q=0", None),
            ("gzip;q=NaN", None),
            ("gzip;q=0.5, identity", None),
            ("deflate", None),
            ("", None),
        ] {
            let headers = HeaderMap::from_iter([(ACCEPT_ENCODING, accepted.parse().unwrap())]);
            assert_eq!(
                negotiate(&Encoding::ALL, &headers).map(Encoding::name),
                expected,
                "{accepted}"
            );
        }
    }

    #[test]
    fn trailers_follow_the_end_of_the_compressed_data() {
        let mut frames =
            [Frame::data(Bytes::from("text")), Frame::trailers(HeaderMap::new())].into_iter();
        let mut encoder = Encoder::new(Encoding::Zstd).unwrap();
        let mut next = || match encoder.poll(|| Poll::Ready(frames.next().map(Ok))) {
            Poll::Ready(frame) => frame.map(Result::unwrap),
            Poll::Pending => panic!("all frames are ready"),
        };
        assert_eq!(zstd::decode_all(&next().unwrap().into_data().unwrap()[..]).unwrap(), b"text");
        assert!(next().unwrap().is_trailers() && next().is_none());
    }
}
