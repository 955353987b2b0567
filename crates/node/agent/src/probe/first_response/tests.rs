//! Tests of the first request, against servers on loopback.

use std::pin::pin;

use serde_json::json;
use tokio::net::TcpListener;

use super::*;

async fn listen() -> (TcpListener, FirstRequest) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let request = FirstRequest::new(listener.local_addr().unwrap(), "shop.test");
    (listener, request)
}

/// Accepts a connection, and returns it with the request's head.
async fn accept(listener: &TcpListener) -> (TcpStream, String) {
    let (mut stream, _) = listener.accept().await.unwrap();
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(char::from(stream.read_u8().await.unwrap()));
    }
    (stream, head)
}

#[test]
fn only_the_routed_port_of_the_service_has_a_domain() {
    let pod = |namespace: &str, workload: &str| -> Pod {
        let labels = json!({LABEL_DOCKER_SERVICE: workload});
        serde_json::from_value(json!({"metadata": {"namespace": namespace, "labels": labels}}))
            .unwrap()
    };
    let mut assignments = Assignments::default();
    for (name, label, port) in [("web-ingress", LABEL_FROM_LABELS, 80), ("web", "other", 81)] {
        let service = json!({
            "metadata": {"labels": {label: "true"}},
            "spec": {"selector": {LABEL_DOCKER_SERVICE: "web"}, "ports": [{"port": port}]},
        });
        let service = Arc::new(serde_json::from_value(service).unwrap());
        assignments.services.insert(("d".into(), name.into()), service);
    }
    assert_eq!(domain(&pod("d", "web"), 80, &assignments).as_deref(), Some(FALLBACK_HOST));

    let rule = |host: &str, service: &str| {
        let backend = json!({"service": {"name": service, "port": {"number": 80}}});
        json!({"host": host, "http": {"paths": [{"pathType": "Prefix", "backend": backend}]}})
    };
    let rules = [rule("blog.test", "blog-ingress"), rule("*.shop.test", "web-ingress")];
    let ingress = serde_json::from_value(json!({"metadata": {}, "spec": {"rules": rules}}));
    assignments.ingresses.insert(("d".into(), "web".into()), Arc::new(ingress.unwrap()));
    assert_eq!(domain(&pod("d", "web"), 80, &assignments).as_deref(), Some("www.shop.test"));

    for (namespace, workload, port) in [("d", "web", 81), ("d", "db", 80), ("e", "web", 80)] {
        assert_eq!(domain(&pod(namespace, workload), port, &assignments), None);
    }
}

#[tokio::test]
async fn any_reply_ends_the_wait() {
    let tls_alert = b"\x15\x03\x03\x00\x02\x02\x32";
    let http2_settings = b"\0\0\0\x04\0\0\0\0\0";
    for reply in [&b"HTTP/1.1 500 Error\r\n\r\n"[..], &tls_alert[..], &http2_settings[..]] {
        let (listener, request) = listen().await;
        let mut sending = pin!(request.send());
        let (mut stream, head) = tokio::select! {
            outcome = &mut sending => panic!("{outcome:?} without a reply"),
            accepted = accept(&listener) => accepted,
        };
        assert!(head.starts_with("GET /robots.txt HTTP/1.1\r\nHost: shop.test\r\n"), "{head}");
        assert!(futures::poll!(&mut sending).is_pending());

        stream.write_all(reply).await.unwrap();
        assert_eq!(sending.await, Ok(()));
    }
}

#[tokio::test]
async fn a_closed_connection_only_counts_if_the_server_still_listens() {
    let (listener, request) = listen().await;
    let rejecting = async {
        drop(accept(&listener).await);
        drop(accept(&listener).await);
    };
    assert_eq!(tokio::join!(request.send(), rejecting).0, Ok(()));

    let exiting = async move {
        let connection = accept(&listener).await;
        drop(listener);
        drop(connection);
    };
    let error = tokio::join!(request.send(), exiting).0.unwrap_err();
    assert!(error.to_string().ends_with("connection refused"), "{error}");
}
