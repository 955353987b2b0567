//! Adds the node's network devices to firewalld's trusted zone over D-Bus, with a minimal D-Bus
//! client.

use std::io;
use std::path::Path;
use std::time::Duration;

use data_encoding::HEXLOWER;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tracing::debug;

/// The socket of the system bus.
pub(crate) const BUS: &str = "/run/dbus/system_bus_socket";
/// The timeout for connecting and all calls. firewalld applies a change before it replies, and does
/// not reply while it reloads.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum length of a received message, in bytes.
const MESSAGE_BYTES_MAX: usize = 64 << 10;

const SERVICE: &str = "org.fedoraproject.FirewallD1";
/// The zone that accepts all packets.
const ZONE: &str = "trusted";

// Message types.
const CALL: u8 = 1;
const RETURN: u8 = 2;
const ERROR: u8 = 3;
// Codes of header fields.
const PATH: u8 = 1;
const INTERFACE: u8 = 2;
const MEMBER: u8 = 3;
const REPLY_SERIAL: u8 = 5;
const DESTINATION: u8 = 6;
const SIGNATURE: u8 = 8;
/// A message flag: the bus must not start a firewalld that the administrator has stopped.
const NO_AUTO_START: u8 = 2;

/// Adds devices to the trusted zone, until firewalld is reloaded. A device that the administrator
/// has put into another zone stays there.
pub(crate) async fn trust(bus: &Path, devices: &[String]) -> io::Result<()> {
    change(bus, "addInterface", devices).await
}

/// Removes devices from the trusted zone.
pub(crate) async fn untrust(bus: &Path, devices: &[String]) -> io::Result<()> {
    change(bus, "removeInterface", devices).await
}

/// Calls a method of firewalld's zone interface for each device, within [`TIMEOUT`].
async fn change(bus: &Path, method: &str, devices: &[String]) -> io::Result<()> {
    tokio::time::timeout(TIMEOUT, call_for_each(bus, method, devices)).await?
}

/// Calls a method for each device. Error replies are only logged: the device is already as
/// requested, or the administrator has configured another zone for it.
async fn call_for_each(bus: &Path, method: &str, devices: &[String]) -> io::Result<()> {
    let mut bus = Bus::connect(bus).await?;
    let call = DbusCall {
        destination: SERVICE,
        path: "/org/fedoraproject/FirewallD1",
        interface: "org.fedoraproject.FirewallD1.zone",
        method,
    };
    for device in devices {
        if let Err(reason) = bus.call(&call, &[ZONE, device]).await? {
            debug!(device, reason, "firewalld did not change the zone of a device");
        }
    }
    Ok(())
}

/// A method call without its arguments.
struct DbusCall<'a> {
    destination: &'a str,
    path: &'a str,
    interface: &'a str,
    method: &'a str,
}

/// A connection to the bus.
struct Bus {
    stream: BufReader<UnixStream>,
    /// The serial number of the last call.
    serial: u32,
}

impl Bus {
    /// Connects, authenticates as this process's user, and registers with the bus.
    async fn connect(path: &Path) -> io::Result<Self> {
        let stream = UnixStream::connect(path).await?;
        let mut bus = Self { stream: BufReader::new(stream), serial: 0 };
        // The uid in decimal digits, hex-encoded.
        let user = rustix::process::geteuid().as_raw().to_string();
        let user = HEXLOWER.encode(user.as_bytes());
        bus.stream.write_all(format!("\0AUTH EXTERNAL {user}\r\n").as_bytes()).await?;
        let mut reply = String::new();
        (&mut bus.stream).take(MESSAGE_BYTES_MAX as u64).read_line(&mut reply).await?;
        if !reply.starts_with("OK ") {
            return Err(io::Error::other(format!("the bus refuses this user: {}", reply.trim())));
        }
        bus.stream.write_all(b"BEGIN\r\n").await?;
        let name = "org.freedesktop.DBus";
        let path = "/org/freedesktop/DBus";
        let hello = DbusCall { destination: name, path, interface: name, method: "Hello" };
        bus.call(&hello, &[]).await?.map_err(io::Error::other)?;
        Ok(bus)
    }

    /// Calls a method. The inner error is the message of an error reply.
    async fn call(
        &mut self,
        call: &DbusCall<'_>,
        arguments: &[&str],
    ) -> io::Result<Result<(), String>> {
        self.serial += 1;
        self.stream.write_all(&message(self.serial, call, arguments)).await?;
        loop {
            let (kind, reply_to, body) = self.read().await?;
            match kind {
                RETURN if reply_to == self.serial => return Ok(Ok(())),
                ERROR if reply_to == self.serial => {
                    // A string: length, text, NUL.
                    let text = body.get(4..).unwrap_or_default();
                    let text = text.split(|byte| *byte == 0).next().unwrap_or_default();
                    return Ok(Err(String::from_utf8_lossy(text).into_owned()));
                }
                // Signals are ignored.
                _ => {}
            }
        }
    }

    /// Reads the next message: its type, reply serial and body. A message begins with 16 bytes:
    /// byte order (`l` for little endian), type, flags and version in one byte each, then the
    /// length of the body, the serial number, and the length of the header fields. The fields
    /// follow, padded to a multiple of eight bytes, and then the body.
    async fn read(&mut self) -> io::Result<(u8, u32, Vec<u8>)> {
        let mut head = [0; 16];
        self.stream.read_exact(&mut head).await?;
        let is_little_endian = head[0] == b'l';
        let number = |at: usize| -> usize {
            let bytes = [head[at], head[at + 1], head[at + 2], head[at + 3]];
            let number = if is_little_endian {
                u32::from_le_bytes(bytes)
            } else {
                u32::from_be_bytes(bytes)
            };
            number as usize
        };
        let (body_length, fields_length) = (number(4), number(12));
        if body_length > MESSAGE_BYTES_MAX || fields_length > MESSAGE_BYTES_MAX {
            return Err(io::Error::other("a message on the bus is too long"));
        }
        let body_start = fields_length.next_multiple_of(8);
        let mut fields_and_body = vec![0; body_start + body_length];
        self.stream.read_exact(&mut fields_and_body).await?;
        let reply_to = reply_serial(&fields_and_body[..fields_length], is_little_endian);
        let message_type = head[1];
        Ok((message_type, reply_to, fields_and_body.split_off(body_start)))
    }
}

/// The header field `REPLY_SERIAL`: the serial number of the call that this message answers; 0 if
/// there is none. Fields are aligned to eight bytes: the code, the signature `u` with its length
/// and a NUL, and the value.
fn reply_serial(fields: &[u8], is_little_endian: bool) -> u32 {
    let start = [REPLY_SERIAL, 1, b'u', 0];
    let index = fields.chunks(8).position(|chunk| chunk.starts_with(&start));
    let bytes = index.and_then(|at| fields.get(at * 8 + 4..)?.first_chunk());
    bytes.map_or(0, |bytes| {
        if is_little_endian { u32::from_le_bytes(*bytes) } else { u32::from_be_bytes(*bytes) }
    })
}

/// Encodes a method call with string arguments. [`Bus::read`] describes the format.
fn message(serial: u32, call: &DbusCall<'_>, arguments: &[&str]) -> Vec<u8> {
    let mut body = Vec::new();
    arguments.iter().for_each(|text| put_text(&mut body, text));
    let mut fields = Vec::new();
    for (code, kind, text) in [
        (PATH, b'o', call.path),
        (INTERFACE, b's', call.interface),
        (MEMBER, b's', call.method),
        (DESTINATION, b's', call.destination),
    ] {
        pad(&mut fields, 8);
        fields.extend([code, 1, kind, 0]);
        put_text(&mut fields, text);
    }
    if !arguments.is_empty() {
        pad(&mut fields, 8);
        fields.extend([SIGNATURE, 1, b'g', 0, arguments.len() as u8]);
        fields.extend(vec![b's'; arguments.len()]);
        fields.push(0);
    }
    let version = 1;
    let mut message = vec![b'l', CALL, NO_AUTO_START, version];
    for number in [body.len() as u32, serial, fields.len() as u32] {
        message.extend(number.to_le_bytes());
    }
    message.extend(fields);
    pad(&mut message, 8);
    message.extend(body);
    message
}

/// Appends a string: length, text, NUL.
fn put_text(to: &mut Vec<u8>, text: &str) {
    pad(to, 4);
    to.extend((text.len() as u32).to_le_bytes());
    to.extend(text.as_bytes());
    to.push(0);
}

/// Appends zeros up to a multiple of `alignment`.
fn pad(bytes: &mut Vec<u8>, alignment: usize) {
    bytes.resize(bytes.len().next_multiple_of(alignment), 0);
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::UnixListener;

    /// Serves a bus that replies to this number of calls, to the last one with the error `bad`.
    /// Returns the arguments of each call, as they are in the message's body, with blanks for
    /// control characters.
    async fn serve_bus(listener: UnixListener, calls: usize) -> Vec<String> {
        let mut stream = BufReader::new(listener.accept().await.unwrap().0);
        let mut line = String::new();
        stream.read_line(&mut line).await.unwrap();
        // In hexadecimal, all digits of the uid begin with 3: `0` is 30.
        assert!(line.starts_with("\0AUTH EXTERNAL 3"), "{line:?}");
        stream.write_all(b"OK 0123\r\n").await.unwrap();
        line.clear();
        stream.read_line(&mut line).await.unwrap();
        assert_eq!(line, "BEGIN\r\n");
        let mut bus = Bus { stream, serial: 0 };
        let mut arguments = Vec::new();
        for number in 1..=calls {
            let (kind, _, body) = bus.read().await.unwrap();
            assert_eq!(kind, CALL);
            arguments.push(String::from_utf8_lossy(&body).replace(|c: char| c.is_control(), " "));
            let serial = (number as u32).to_le_bytes();
            // First a signal (message type 4), which the client must skip.
            let mut reply = vec![b'l', 4, 0, 1, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0];
            let kind = if number == calls { ERROR } else { RETURN };
            // The body and the header fields have eight bytes each.
            reply.extend([b'l', kind, 0, 1, 8, 0, 0, 0, 1, 0, 0, 0, 8, 0, 0, 0]);
            reply.extend(
                [&[REPLY_SERIAL, 1, b'u', 0][..], &serial, &[3, 0, 0, 0], b"bad\0"].concat(),
            );
            bus.stream.write_all(&reply).await.unwrap();
        }
        arguments
    }

    #[tokio::test]
    async fn devices_are_put_into_the_trusted_zone() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("bus");
        let bus = tokio::spawn(serve_bus(UnixListener::bind(&path).unwrap(), 3));
        trust(&path, &["pontoon0".to_owned(), "pontoon-vx".to_owned()]).await.unwrap();
        let received = bus.await.unwrap();
        let arguments: Vec<Vec<&str>> =
            received.iter().map(|text| text.split_whitespace().collect()).collect();
        // The first call is `Hello`, without arguments.
        assert_eq!(arguments, [vec![], vec!["trusted", "pontoon0"], vec!["trusted", "pontoon-vx"]]);
        assert!(trust(&dir.path().join("none"), &[]).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn calls_to_an_unresponsive_firewalld_time_out() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("bus");
        let _listener = UnixListener::bind(&path).unwrap();
        let error = trust(&path, &[]).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }
}
