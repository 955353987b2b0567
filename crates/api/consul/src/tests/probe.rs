//! Tests of probes over UDP, gRPC and TLS, against local mock servers.

use std::sync::Arc;

use pontoon_test_support::serve_grpc_health;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, UdpSocket};

use crate::agent::probe::run_once;
use crate::cluster::{CheckProbe, CheckStatus};

#[tokio::test]
async fn udp_checks_need_a_response() {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let address = socket.local_addr().unwrap().to_string();
    let probe_length = tokio::spawn(async move {
        let (length, from) = socket.recv_from(&mut [0; 64]).await.unwrap();
        socket.send_to(b"any reply", from).await.unwrap();
        length
    });
    let expected = (CheckStatus::Passing, format!("UDP connect {address}: Success"));
    assert_eq!(run_once(&CheckProbe::Udp(address)).await, expected);
    assert_eq!(probe_length.await.unwrap(), 1, "the probe is a single byte");
    // This port is closed, and the kernel reports that. No other test can get it.
    let closed = CheckProbe::Udp("127.0.0.1:1".to_owned());
    assert_eq!(run_once(&closed).await.0, CheckStatus::Critical);
}

#[tokio::test]
async fn grpc_checks_map_the_serving_status() {
    let address = serve_grpc_health().await.unwrap().to_string();
    let probe = async |target: String| {
        run_once(&CheckProbe::Grpc { target, tls: false, skip_verify: false }).await
    };
    let healthy = probe(address.clone()).await;
    assert_eq!(healthy, (CheckStatus::Passing, format!("gRPC check {address}: success")));
    // The mock server knows a service `bad`, which is not serving, but none with the name `none`.
    let not_found = "code 5";
    for (service, expected_output) in [("bad", "NOT_SERVING"), ("none", not_found)] {
        let (status, output) = probe(format!("{address}/{service}")).await;
        assert_eq!(status, CheckStatus::Critical, "{service}: {output}");
        assert!(output.contains(expected_output), "{service}: {output}");
    }
    let (without_server, _) = probe("127.0.0.1:1".to_owned()).await;
    assert_eq!(without_server, CheckStatus::Critical);
}

#[tokio::test]
async fn https_checks_verify_certificates() {
    let certificate = rcgen::generate_simple_self_signed(vec!["localhost".to_owned()]).unwrap();
    let key = rustls::pki_types::PrivatePkcs8KeyDer::from(certificate.signing_key.serialize_der());
    let provider = pontoon_dial::tls::provider();
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate.cert.der().clone()], key.into())
        .unwrap();
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            if let Ok(mut stream) = acceptor.accept(stream).await
                && stream.read(&mut [0; 1024]).await.is_ok()
            {
                drop(stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok").await);
            }
        }
    });
    let url = format!("https://127.0.0.1:{port}/");
    let probe = async |skip_verify| {
        let (method, header, body) = ("GET".to_owned(), Default::default(), String::new());
        run_once(&CheckProbe::Http { url: url.clone(), method, header, body, skip_verify }).await
    };
    let skip_verify = true;
    let unverified = probe(skip_verify).await;
    assert_eq!(unverified, (CheckStatus::Passing, format!("HTTP GET {url}: 200 OK Output: ok")));
    let (status, output) = probe(!skip_verify).await;
    assert_eq!(status, CheckStatus::Critical, "{output}");
    assert!(output.starts_with("TLS with 127.0.0.1: "), "{output}");
}
