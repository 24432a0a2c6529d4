//! URLs, keys, credentials and faulty servers, on a mock.

#[path = "../../../object/tests/checks/mod.rs"]
mod checks;
mod mock;
#[path = "../support/mod.rs"]
mod support;

use std::time::Duration;

use checks::{assert_listed_in_order, assert_refused, awkward_names, findings, hold, request};
use leasehold_backend_common::ConfigError;
use leasehold_core::backend::Setback;
use leasehold_core::{Effect, ErrorKind, LeaseBackend, Page, Watchdog};
use leasehold_record::RecordBackend;
use leasehold_s3::{Credentials, S3Config};
use leasehold_testkit::Scratch;
use mock::{Fault, Mock, ROLE_KEY_ID};
use support::{connect, keys};

fn pairs(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.split('&').filter_map(|pair| pair.split_once('='))
}

/// `url` is what follows `s3://`, and `env` is written like a query.
fn parse(url: &str, env: &str) -> Result<S3Config, ConfigError> {
    let (place, query) = url.split_once('?').unwrap_or((url, ""));
    let (login, place) = place.split_once('@').map_or((None, place), |(login, place)| (Some(login), place));
    let split = |text: &str| match text.split_once(':') {
        Some((first, second)) => (first.to_owned(), Some(second.to_owned())),
        None => (text.to_owned(), None),
    };
    let (host, prefix) = place.split_once('/').unwrap_or((place, ""));
    let (bucket, port) = split(host);
    let hosts = [(bucket, port.map(|port| port.parse().expect("a port")))];
    let env = |name: &str| pairs(env).find(|pair| pair.0 == name).map(|pair| pair.1.to_owned());
    S3Config::from_params_and_env(&hosts, prefix, login.map(split), pairs(query), env)
}

fn config(mock: &Mock) -> S3Config {
    support::config(mock.endpoint.clone(), "app")
}

async fn connected() -> (Mock, RecordBackend) {
    let mock = Mock::start(Fault::None);
    let backend = connect(&config(&mock)).await.expect("connected");
    (mock, backend)
}

#[test]
fn the_url_overrides_the_environment_and_no_secret_is_printed() {
    let env = "AWS_ACCESS_KEY_ID=env&AWS_SECRET_ACCESS_KEY=hidden&AWS_SESSION_TOKEN=hidden&AWS_REGION=eu-west-1\
               &AWS_ENDPOINT_URL=https://env.invalid&AWS_CA_BUNDLE=ca.pem";
    let of_env = parse("leases", env).expect("valid");
    assert!(
        matches!(&of_env.credentials, Some(Credentials::Keys { id, session_token: Some(_), .. }) if id == "env")
    );
    assert_eq!((&*of_env.prefix, &*of_env.region), ("leasehold", "eu-west-1"));
    assert_eq!(
        (of_env.endpoint.as_deref(), of_env.skew),
        (Some("https://env.invalid"), Duration::from_secs(1))
    );
    assert_eq!(of_env.tls_ca, Some("ca.pem".into()));

    let of_url =
        parse("url:hidden@leases/a/b/?region=auto&endpoint=http://url.invalid&skew=0", env).expect("valid");
    assert!(
        matches!(&of_url.credentials, Some(Credentials::Keys { id, session_token: None, .. }) if id == "url")
    );
    assert_eq!((&*of_url.prefix, &*of_url.region, &of_url.tls_ca), ("a/b", "auto", &None));
    assert_eq!((of_url.endpoint.as_deref(), of_url.skew), (Some("http://url.invalid"), Duration::ZERO));
    assert!(!format!("{of_env:?}{of_url:?}").contains("hidden"));
}

#[test]
fn a_bad_url_is_refused_with_advice() {
    for (url, advice) in [
        ("localhost:9000/leases", "endpoint="),
        ("My_Bucket", "lower-case"),
        ("fast--usw2-az1--x-s3", "general purpose"),
        ("leases/a//b", "empty part"),
        ("leases/a/../b", "empty part"),
        (&format!("leases/{}", "p".repeat(181)), "at most 180"),
        ("leases?endpoint=minio:9000", "https://HOST"),
        ("leases?endpoint=http://1.2.3.999", "https://HOST"),
        ("leases?endpoint=http://host/leases", "without a login or a path"),
        ("leases?endpoint=http://id:hidden@host", "without a login or a path"),
        ("leases?endpoint=http://host&tls_ca=ca.pem", "write https://"),
        ("leases?region=a/b", "eu-west-1"),
        ("leases?sse=kms", "aws:kms"),
        ("leases?sse=AES256&sse_kms_key=1234", "write sse=aws:kms"),
        ("leases?sse=aws:kms&sse_kms_key=a*b", "ID or ARN"),
        ("leases?skew=1h", "15m"),
        ("leases?poll_interval=0", "10ms"),
        ("leases?connections=0", "1 to 1000"),
        ("leases?regoin=x", "region"),
        ("id@leases", "half a key"),
        ("id:hidden@leases?credentials=instance", "remove one"),
        ("leases?credentials=profile", "web-identity"),
        ("leases?credentials=container", "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"),
        ("leases?credentials=web-identity", "AWS_ROLE_ARN"),
    ] {
        let error = parse(url, "").expect_err(url).to_string();
        assert!(error.contains(advice) && !error.contains("hidden"), "{url}: {error}");
    }
    let error = parse("leases?credentials=instance", "AWS_EC2_METADATA_DISABLED=true").expect_err("disabled");
    assert!(error.to_string().contains("forbids"), "{error}");
}

#[test]
fn object_keys_keep_the_order_of_names_and_fit() {
    assert_eq!(S3Config::new("leases", "app").object_key("lease/job"), "app/lease/D9NM4.json");
    let config = parse(&format!("leases/{}", "p".repeat(180)), "").expect("the longest prefix");
    let objects: Vec<_> =
        awkward_names().iter().map(|name| config.object_key(&format!("values/{name}"))).collect();
    assert!(objects.is_sorted_by(|a, b| a < b));
    for object in objects {
        assert!(object.len() <= 1024 && object.split('/').all(|segment| segment.len() <= 255), "{object}");
    }
}

#[tokio::test]
async fn a_list_spans_pages_skips_other_objects_and_refuses_disorder() {
    let (mock, backend) = connected().await;
    for other in ["lease/0.json", "lease/C5.json", "lease/notes.txt", "lease/lease/C4.json", "other.json"] {
        mock.state().objects.insert(format!("/leases/app/{other}"), Default::default());
    }
    assert_listed_in_order(&backend, &awkward_names()).await;
    mock.state().fault = Fault::ListsBackwards;
    let listed = backend.facets().admin.expect("offered").list("", &Page::first()).await;
    assert_refused(listed, ErrorKind::Unsupported, "byte order");
}

#[tokio::test]
async fn a_list_that_is_cut_short_or_is_no_list_is_refused() {
    let (mock, backend) = connected().await;
    for number in 0..8 {
        hold(&backend, &number.to_string()).await;
    }
    for fault in [Fault::ListsWithoutToken, Fault::Answers("GET", 200, "InternalError")] {
        mock.state().fault = fault;
        let listed = backend.facets().admin.expect("offered").list("", &Page::first()).await;
        assert_refused(listed, ErrorKind::Unsupported, "not understood");
    }
}

/// The variables of every kind of role, which all lead to the mock.
fn roles(mock: &Mock, dir: &Scratch) -> String {
    std::fs::write(dir.join("token"), "token").expect("written");
    let (url, token) = (&mock.endpoint, dir.join("token").display().to_string());
    format!(
        "AWS_ENDPOINT_URL={url}&AWS_EC2_METADATA_SERVICE_ENDPOINT={url}&AWS_ENDPOINT_URL_STS={url}&AWS_ROLE_ARN=role\
         &AWS_WEB_IDENTITY_TOKEN_FILE={token}&AWS_CONTAINER_CREDENTIALS_FULL_URI={url}/worker\
         &AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE={token}"
    )
}

#[tokio::test]
async fn without_usable_keys_nothing_is_contacted() {
    let (mock, dir) = (Mock::start(Fault::None), Scratch::new());
    let mut config = parse("leases", &roles(&mock, &dir)).expect("valid");
    assert!(config.credentials.is_none());
    assert_refused(connect(&config).await, ErrorKind::ConfigInvalid, "AWS_ACCESS_KEY_ID");
    config.credentials = keys("id", "secret", Some("token\n"));
    assert_refused(connect(&config).await, ErrorKind::ConfigInvalid, "line break");
    assert_eq!(mock.state().connections, 0);
}

#[tokio::test]
async fn a_role_is_used_on_request_and_its_keys_are_kept() {
    for (source, method, path) in [
        ("instance", "PUT", "/latest/api/token"),
        ("container", "GET", "/worker"),
        ("web-identity", "POST", "AssumeRole"),
    ] {
        let (mock, dir) = (Mock::start(Fault::Answers(method, 403, "AccessDenied")), Scratch::new());
        let config = parse(&format!("leases?credentials={source}"), &roles(&mock, &dir)).expect("valid");
        assert_refused(connect(&config).await, ErrorKind::PermissionDenied, "has a role");
        *mock.state() = Default::default();
        hold(&connect(&config).await.expect(source), "job").await;
        assert!((1..=2).contains(&mock.count(method, path)), "the refused connect may have one in flight");
        let (.., headers) = mock.state().requests.pop().expect("a request");
        assert!(headers["authorization"].contains(ROLE_KEY_ID), "{source}: {headers:?}");
    }
}

#[tokio::test]
async fn a_containers_token_goes_only_to_its_agent() {
    let (mock, dir) = (Mock::start(Fault::None), Scratch::new());
    let variables =
        roles(&mock, &dir).replace("AUTHORIZATION_TOKEN_FILE=", "AUTHORIZATION_TOKEN=hidden&UNUSED=");
    let config = parse("leases?credentials=container", &variables).expect("valid");
    let backend = connect(&config).await.expect("connected");
    hold(&backend, "job").await;
    assert!(!format!("{config:?} {backend:?}").contains("hidden"));
    assert_eq!(mock.count("GET", "/worker"), 1);
    for (_, path, headers) in &mock.state().requests {
        assert_eq!(headers["authorization"] == "hidden", path == "/worker", "{path}");
    }
}

#[tokio::test]
async fn a_roles_keys_stay_in_use_until_the_next_ones_arrive() {
    let (mock, dir) = (Mock::start(Fault::None), Scratch::new());
    // They are due for renewal from the start.
    mock.state().role = Some(("OLDKEY", "2001-01-01T00:00:00Z"));
    let config = parse("leases?credentials=web-identity", &roles(&mock, &dir)).expect("valid");
    let (backend, name) = (connect(&config).await.expect("connected"), request("job").name);
    let read_until = async |is_done: &dyn Fn() -> bool| {
        let began = std::time::Instant::now();
        while !is_done() {
            backend.inspect(&name).await.expect("no call fails");
            assert!(began.elapsed() < Duration::from_secs(60), "the keys are not fetched again");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    mock.state().fault = Fault::Answers("POST", 500, "InternalFailure");
    let fetches = mock.count("POST", "AssumeRole");
    read_until(&|| mock.count("POST", "AssumeRole") >= fetches + 2).await;
    mock.state().role = None;
    mock.state().fault = Fault::None;
    let is_new = |header: &String| header.contains(ROLE_KEY_ID);
    read_until(&|| mock.state().requests.iter().any(|it| it.2.get("authorization").is_some_and(is_new)))
        .await;
}

#[tokio::test]
async fn writes_ask_for_encryption_and_have_a_checksum_only_on_request() {
    const HEADERS: [&str; 3] = [
        "x-amz-server-side-encryption",
        "x-amz-server-side-encryption-aws-kms-key-id",
        "x-amz-checksum-sha256",
    ];
    for (query, expected) in [("", 0), ("&sse=aws:kms&sse_kms_key=arn:aws:kms:r:1:key/a-b&checksum=1", 3)] {
        let mock = Mock::start(Fault::None);
        let config =
            parse(&format!("id:secret@leases?endpoint={}{query}", mock.endpoint), "").expect("valid");
        hold(&connect(&config).await.expect("connected"), "job").await;
        let requests = mock.state().requests.clone();
        for (method, path, headers) in requests {
            let sent = HEADERS.iter().filter(|name| headers.contains_key(**name)).count();
            assert_eq!(sent, if method == "PUT" { expected } else { 0 }, "{method} {path}");
        }
    }
}

#[tokio::test]
async fn a_throttled_credentials_service_is_unavailable() {
    for (source, method, status, code) in
        [("instance", "PUT", 429, ""), ("web-identity", "POST", 400, "Throttling")]
    {
        let (mock, dir) = (Mock::start(Fault::Answers(method, status, code)), Scratch::new());
        mock.state().headers = "retry-after: 30\r\n";
        let config = parse(&format!("leases?credentials={source}"), &roles(&mock, &dir)).expect("valid");
        assert_refused(connect(&config).await, ErrorKind::Unavailable, &format!("HTTP {status}"));
    }
}

#[tokio::test]
async fn only_listed_refusals_of_a_credentials_service_are_permanent() {
    let (mock, dir) = (Mock::start(Fault::None), Scratch::new());
    for (source, method, status, code, kind) in [
        ("web-identity", "POST", 400, "IDPCommunicationError", ErrorKind::Unavailable),
        ("web-identity", "POST", 400, "SomethingNew", ErrorKind::Unavailable),
        (
            "web-identity",
            "POST",
            400,
            "InvalidIdentityToken<Message>Couldn't retrieve verification key",
            ErrorKind::Unavailable,
        ),
        ("web-identity", "POST", 400, "InvalidIdentityToken", ErrorKind::PermissionDenied),
        ("web-identity", "POST", 400, "ExpiredTokenException", ErrorKind::PermissionDenied),
        ("container", "GET", 408, "", ErrorKind::Unavailable),
        // A machine without a role.
        ("instance", "GET", 404, "", ErrorKind::PermissionDenied),
    ] {
        mock.state().fault = Fault::Answers(method, status, code);
        let config = parse(&format!("leases?credentials={source}"), &roles(&mock, &dir)).expect("valid");
        assert_refused(connect(&config).await, kind, &format!("gave no keys (HTTP {status}"));
    }
}

#[tokio::test]
async fn a_server_that_cannot_be_trusted_is_refused() {
    for (fault, advice) in [
        (Fault::Ignores("If-None-Match"), "ignores If-None-Match"),
        (Fault::Ignores("If-Match"), "ignores If-Match"),
        (Fault::HidesBehindRace, "ignores If-Match"),
        (Fault::RejectsEveryReplace, "rejects writes"),
        (Fault::WeakensETags, "rejects writes"),
        (Fault::Answers("PUT", 501, "NotImplemented"), "conditional writes"),
        (Fault::HasNoDate, "Date"),
    ] {
        let mock = Mock::start(fault);
        // The second client finds the first one's object.
        for _ in 0..2 {
            assert_refused(connect(&config(&mock)).await, ErrorKind::Unsupported, advice);
        }
        assert_eq!(mock.count("PUT", ".json"), 0);
    }
}

#[tokio::test]
async fn clients_connect_at_one_write_a_second_and_later_ones_change_nothing() {
    let mock = Mock::start(Fault::OneWriteASecond);
    connect(&config(&mock)).await.expect("the first client");
    assert!(mock.count("PUT", "probe") > 4, "none was throttled");
    let objects = mock.state().objects.clone();
    connect(&config(&mock)).await.expect("the second client");
    assert_eq!(mock.state().objects, objects);
}

#[tokio::test]
async fn each_request_of_connecting_has_its_own_timeout() {
    let (mock, watchdog) = (Mock::start(Fault::None), Watchdog::start().expect("a watchdog"));
    let config = config(&mock);
    mock.state().delay = config.op_timeout / 4;
    leasehold_s3::connect(config, watchdog.context()).await.expect("connected");
    assert!(mock.state().requests.len() > 4);
}

#[tokio::test]
async fn throttling_keeps_the_connection_and_retry_after_holds_requests_back() {
    for (status, code, retry_after) in [
        (429, "", "retry-after: 60\r\n"),
        (503, "SlowDown", "retry-after: 60\r\n"),
        (400, "KMS.ThrottlingException", "retry-after: 60\r\n"),
        (400, "ThrottlingException", "retry-after: Fri, 01 Jan 2100 00:00:00 GMT\r\n"),
    ] {
        let (mock, backend) = connected().await;
        let (name, connections) = (request("job").name, mock.state().connections);
        let fenced = backend.facets().fenced.expect("offered");
        mock.state().fault = Fault::Answers("GET", status, code);
        for headers in ["", "", retry_after, ""] {
            mock.state().headers = headers;
            assert_refused(fenced.get(&name, "key").await, ErrorKind::Unavailable, "rate of requests");
        }
        assert_eq!(mock.count("GET", "/values/"), 3, "{code}");
        assert_eq!(mock.state().connections, connections, "{code}");
    }
}

#[tokio::test]
async fn only_throttling_proves_that_a_write_was_not_applied() {
    for (code, effect) in
        [("SlowDown", Effect::None), ("SlowDownWrite", Effect::Unknown), ("", Effect::Unknown)]
    {
        let (mock, backend) = connected().await;
        mock.state().fault = Fault::Answers("PUT", 503, code);
        let error = backend.acquire(&request("job")).await.expect_err(code);
        assert_eq!((error.kind(), error.effect()), (ErrorKind::Unavailable, effect), "{error}");
    }
}

#[tokio::test]
async fn an_unlisted_refusal_is_retried_and_may_have_been_applied() {
    let (mock, backend) = connected().await;
    for (status, code) in [
        (400, "KMS.KMSInternalException"),
        (400, "SomethingNew"),
        (404, "SomethingNew"),
        (409, "SomethingNew"),
    ] {
        mock.state().fault = Fault::Answers("PUT", status, code);
        let error = backend.acquire(&request("job")).await.expect_err(code);
        assert_eq!((error.kind(), error.effect()), (ErrorKind::Unavailable, Effect::Unknown), "{error}");
        assert!(error.message().contains(code), "{error}");
    }
}

#[tokio::test]
async fn a_write_that_may_have_been_applied_is_unknown_and_sent_once() {
    for fault in [Fault::CutsWrites, Fault::FailsWrites] {
        let (mock, backend) = connected().await;
        let (request, probes) = (request("job"), mock.count("PUT", "probe"));
        mock.state().fault = fault;
        let error = backend.acquire(&request).await.expect_err("no answer");
        assert_eq!((error.kind(), error.effect()), (ErrorKind::Unavailable, Effect::Unknown), "{error}");
        assert_eq!(mock.count("PUT", "/lease/"), 1);
        assert!(backend.inspect(&request.name).await.expect("inspected").holder().is_some());
        // Four on an empty bucket, and none for the connection that has replaced the broken one.
        assert_eq!((probes, mock.count("PUT", "probe")), (4, 4));
    }
}

#[tokio::test]
async fn a_write_that_loses_a_race_is_decided_again() {
    let mock = Mock::start(Fault::LosesRaces(8));
    let backend = connect(&config(&mock)).await.expect("connected");
    mock.state().fault = Fault::LosesRaces(1);
    hold(&backend, "job").await;
    assert_eq!(mock.count("PUT", "/lease/"), 2);
}

#[tokio::test]
async fn a_refusal_says_what_to_do_and_repeats_no_token() {
    let mock = Mock::start(Fault::None);
    let mut config = config(&mock);
    config.credentials = keys("id", "secret", Some("hidden"));
    let backend = connect(&config).await.expect("connected");
    mock.state().headers = "x-amz-bucket-region: eu-west-1\r\n";
    for (method, status, code, kind, advice) in [
        ("PUT", 403, "AccessDenied", ErrorKind::PermissionDenied, "s3:PutObject"),
        ("GET", 403, "AccessDenied", ErrorKind::PermissionDenied, "s3:ListBucket"),
        ("GET", 400, "ExpiredToken", ErrorKind::PermissionDenied, "new keys"),
        ("GET", 403, "RequestTimeTooSkewed", ErrorKind::Unavailable, "clock"),
        ("GET", 301, "PermanentRedirect", ErrorKind::ConfigInvalid, "region=eu-west-1"),
        ("GET", 404, "", ErrorKind::ConfigInvalid, "S3 API"),
        ("PUT", 404, "NoSuchBucket", ErrorKind::ConfigInvalid, "does not exist"),
        (
            "PUT",
            400,
            "KMS.NotFoundException",
            ErrorKind::ConfigInvalid,
            "KMS.NotFoundException; check that the key",
        ),
        ("PUT", 400, "InvalidArgument", ErrorKind::ConfigInvalid, "InvalidArgument; check the URL's"),
        ("PUT", 413, "", ErrorKind::ConfigInvalid, "too large"),
        ("GET", 503, "SlowDown", ErrorKind::Unavailable, "503 SlowDown"),
    ] {
        mock.state().fault = Fault::Answers(method, status, code);
        let result = backend.acquire(&request("job")).await;
        assert!(!format!("{result:?}").contains("hidden"), "{result:?}");
        assert_refused(result, kind, advice);
    }
}

#[tokio::test]
async fn a_proxy_without_a_route_is_an_outage_only_for_a_client_that_has_connected() {
    let (mock, backend) = connected().await;
    mock.state().fault = Fault::Answers("GET", 404, "");
    let later = backend.acquire(&request("job")).await.expect_err("no route");
    assert_eq!(Setback::of(&later), Setback::Outage, "{later}");
    let first = connect(&config(&mock)).await.expect_err("no route");
    assert_eq!(Setback::of_first_connection(&first), Setback::Permanent, "{first}");
}

#[tokio::test]
async fn a_huge_object_is_not_read_to_its_end() {
    let (mock, backend) = connected().await;
    mock.state()
        .objects
        .insert("/leases/app/lease/D9NM4.json".to_owned(), ("1".to_owned(), vec![0; 5 << 20]));
    assert_refused(backend.acquire(&request("job")).await, ErrorKind::Corrupt, "too large");
}

#[tokio::test]
async fn doctor_reports_replication_and_a_wrong_clock() {
    let (mock, backend) = connected().await;
    mock.state().headers = "x-amz-version-id: null\r\n";
    assert_eq!(findings(&backend).await, [""; 0]);
    mock.state().headers = "x-amz-replication-status: COMPLETED\r\n";
    mock.state().clock_ahead = Duration::from_secs(300);
    assert_eq!(findings(&backend).await, ["LH903", "LH030"]);
}
