use super::*;
use real_world::RealWorld;
use std::{future::poll_fn, sync::Mutex};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// An API server on loopback that answers each connection with the next response, and returns the
/// requests.
async fn server(responses: Vec<&'static str>) -> (String, Arc<Mutex<Vec<String>>>) {
    let mut listener = RealWorld::new()
        .listen(([127, 0, 0, 1], 0).into())
        .await
        .expect("a free port");
    let url = format!("http://{}", listener.address());
    let requests = Arc::new(Mutex::new(Vec::new()));
    let seen = requests.clone();
    tokio::spawn(async move {
        for response in responses {
            let (mut stream, _) = poll_fn(|cx| listener.poll_accept(cx))
                .await
                .expect("a connection");
            let mut request = vec![0; 4_096];
            let read = stream.read(&mut request).await.expect("a request");

            seen.lock()
                .expect("no panic")
                .push(String::from_utf8_lossy(&request[..read]).into_owned());
            stream
                .write_all(response.as_bytes())
                .await
                .expect("an open connection");
        }
    });

    (url, requests)
}

async fn api(
    responses: Vec<&'static str>,
) -> (KubernetesApi, Arc<Mutex<Vec<String>>>, tempfile::TempDir) {
    let directory = tempfile::tempdir().expect("a folder");
    let token = directory.path().join("token");
    RealWorld::new()
        .disk()
        .replace(&token, b"first\n")
        .expect("a file");

    let (url, requests) = server(responses).await;
    let server = ApiServer {
        url: url.into(),
        token,
        ca: directory.path().join("ca.crt"),
    };

    (
        KubernetesApi::new(Arc::new(RealWorld::new()), server),
        requests,
        directory,
    )
}

#[tokio::test]
async fn a_replaced_token_is_used_at_once() {
    let ok = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\nconnection: close\r\n\r\n{}";
    let (api, requests, directory) = api(vec![ok, ok]).await;
    api.get("/version").await.expect("an object");
    RealWorld::new()
        .disk()
        .replace(&directory.path().join("token"), b"second")
        .expect("a file");
    api.get("/version").await.expect("an object");

    let requests = requests.lock().expect("no panic");
    assert!(
        requests[0].contains("authorization: Bearer first\r\n")
            && requests[1].contains("authorization: Bearer second\r\n")
    );
}

#[tokio::test]
async fn a_refusal_says_what_the_server_says() {
    let body = r#"{"kind":"Status","reason":"Forbidden","message":"secrets is forbidden"}"#;
    let response = format!(
        "HTTP/1.1 403 Forbidden\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{body}",
        body.len()
    );
    let (api, _, directory) = api(vec![response.leak(), "hello\r\n\r\n"]).await;
    let refused = api.get("/api/v1/secrets").await.expect_err("no permission");
    assert_eq!(
        refused.to_string(),
        "the API server returned 403 Forbidden: secrets is forbidden"
    );

    assert!(
        api.get("/")
            .await
            .expect_err("no HTTP")
            .to_string()
            .starts_with("invalid HTTP response")
    );

    std::fs::remove_file(directory.path().join("token")).expect("it was there");
    assert!(
        api.get("/")
            .await
            .expect_err("no token")
            .to_string()
            .contains("token: No such file")
    );
}

#[tokio::test]
async fn a_watch_returns_events_as_they_come_and_ends_with_the_response() {
    let events =
        "{\"type\":\"ADDED\",\"object\":{\"a\":1}}\n{\"type\":\"BOOKMARK\",\"object\":{}}\n";
    let response = format!(
        "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{events}",
        events.len()
    );
    let (api, _, _directory) = api(vec![response.leak()]).await;

    let slices = Collection {
        path: "/apis/discovery.k8s.io/v1/endpointslices".into(),
        selector: None,
        only_metadata: false,
    };
    let mut watch = api
        .watch(&slices, "5", Duration::from_secs(60))
        .await
        .expect("a watch");

    let within = Duration::from_secs(1);
    assert!(matches!(
        watch.next(within).await,
        Ok(Some(WatchEvent::Present(_)))
    ));
    assert!(matches!(
        watch.next(within).await,
        Ok(Some(WatchEvent::Bookmark))
    ));
    assert!(matches!(watch.next(within).await, Ok(None)));
}

#[tokio::test]
async fn a_version_that_is_too_old_is_followed_by_another_list_of_all_pages() {
    let ok = |body: &str| &*format!("HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n{body}").leak();
    let slice = |name: &str, ip: &str| {
        let metadata = format!(r#"{{"name":"{name}","resourceVersion":"6"}}"#);
        format!(
            r#"{{"metadata":{metadata},"addressType":"IPv4","ports":[{{"port":8080}}],"endpoints":[{{"addresses":["{ip}"]}}]}}"#
        )
    };

    let list = |version: &str, next: &str, items: &str| {
        ok(&format!(
            r#"{{"metadata":{{"resourceVersion":"{version}","continue":"{next}"}},"items":[{items}]}}"#
        ))
    };

    let service = ok(r#"{"spec":{"ports":[{"port":80}]}}"#);
    let gone = r#"{"kind":"Status","code":410,"reason":"Expired"}"#;
    let too_old = format!(
        "HTTP/1.1 410 Gone\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{gone}",
        gone.len()
    );

    let added = format!(r#"{{"type":"ADDED","object":{}}}"#, slice("b", "10.0.0.2"));
    let events = ok(&format!(
        "{added}\n{{\"type\":\"ERROR\",\"object\":{gone}}}\n"
    ));
    let responses = vec![
        service,
        list("5", "", &slice("a", "10.0.0.1")),
        too_old.leak(),
        service,
        list("5", "", &slice("a", "10.0.0.1")),
        events,
        service,
        list("7", "more", &slice("a", "10.0.0.3")),
        list("7", "", &slice("c", "10.0.0.4")),
    ];

    let (api, requests, _directory) = api(responses).await;
    let (sender, mut pods) = tokio::sync::watch::channel(None);
    let orders = config::KubernetesService {
        namespace: "shop".into(),
        name: "orders".into(),
    };
    let mut watch = service_watch::ServiceWatch::new(
        api.world.clone(),
        api.server.clone(),
        orders,
        sender,
        Arc::new(outage_log::OutageLog::new(api.world.log().clone())),
        Arc::default(),
    );

    let following = tokio::spawn(async move { watch.follow_slices().await });
    let addresses = |pods: &Option<Arc<actors::service::pods::ServicePods>>| {
        let port = config::KubernetesServicePort::Number(80);
        let found = pods
            .as_ref()?
            .find(&port, config::AddressFamily::Auto, &Default::default())
            .ok()?;
        Some(
            found
                .pods
                .iter()
                .map(|pod| pod.address.ip().to_string())
                .collect::<Vec<_>>()
                .join(" "),
        )
    };

    let wanted = pods.wait_for(|pods| addresses(pods).as_deref() == Some("10.0.0.3 10.0.0.4"));
    tokio::time::timeout(Duration::from_secs(10), wanted)
        .await
        .expect("the last list is used")
        .expect("the watch runs");
    following.abort();

    let requests = requests.lock().expect("no panic");
    let asked = |request: &String| {
        request
            .split(' ')
            .nth(1)
            .and_then(|path| path.rsplit(['/', '&']).next())
            .unwrap_or_default()
            .to_string()
    };

    let asked: Vec<String> = requests.iter().take(9).map(asked).collect();
    let (watched, listed) = ("resourceVersion=5", "limit=20");
    assert_eq!(
        asked,
        [
            "orders",
            listed,
            watched,
            "orders",
            listed,
            watched,
            "orders",
            listed,
            "continue=more"
        ]
    );
}
