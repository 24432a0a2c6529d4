//! Roles, passwords and certificates.

use std::path::PathBuf;

use futures_util::future::join_all;
use leasehold_backend_common::Secret;
use leasehold_core::ReleaseRequest;
use leasehold_mongodb::{AuthMechanism, role_script};
use leasehold_testkit::mongodb::MongoServer;
use leasehold_testkit::mongodb::bson::{Bson, Document, doc};
use leasehold_testkit::tls::{Identity, Pki};
use leasehold_testkit::{Port, Scratch};
use serde_json::Value;

use super::*;

const SUBJECT: &str = "CN=client";
const PASSWORD: &str = "p@ss word";

static PKI: LazyLock<Pki> = LazyLock::new(|| Pki::new().expect("certificates"));
/// It takes connections with and without TLS.
static SERVER: LazyLock<MongoServer> = LazyLock::new(|| {
    let options = tls_options("allowTLS", &PKI.server(), "server");
    let options: Vec<_> =
        options.iter().map(String::as_str).chain(["--tlsAllowConnectionsWithoutCertificates"]).collect();
    MongoServer::secured(&options).expect("a server")
});

fn joined(identity: &Identity, name: &str) -> PathBuf {
    let (path, read) = (PKI.dir().join(format!("{name}.both")), |path| std::fs::read(path).expect("written"));
    std::fs::write(&path, [read(&identity.cert), read(&identity.key)].concat()).expect("own directory");
    path
}

fn tls_options(mode: &str, identity: &Identity, name: &str) -> [String; 3] {
    [
        format!("--tlsMode={mode}"),
        format!("--tlsCAFile={}", PKI.ca().display()),
        format!("--tlsCertificateKeyFile={}", joined(identity, name).display()),
    ]
}

/// The settings of a new user with these roles, whose namespace is its name.
fn user(name: &str, roles: &[&str]) -> MongodbConfig {
    SERVER.run("app", doc! { "createUser": name, "pwd": PASSWORD, "roles": roles });
    let mut config = config(SERVER.addr(), name);
    (config.user, config.password) = (Some(name.to_owned()), Some(Secret::new(PASSWORD)));
    config
}

fn bson(value: &Value) -> Bson {
    match value {
        Value::Object(fields) => {
            fields.iter().map(|(name, value)| (name.clone(), bson(value))).collect::<Document>().into()
        }
        Value::Array(values) => values.iter().map(bson).collect(),
        _ => value.as_str().expect("the script has no numbers").into(),
    }
}

/// Runs the commands of a script. The server's package has no shell.
fn run_script(script: &str) {
    for statement in script.split("db.getSiblingDB(\"").skip(1) {
        let (database, rest) = statement.split_once("\").runCommand(").expect("a command");
        let json = rest.trim_end().strip_suffix(");").expect("its end");
        // The command's name has to stay first.
        let mut command = doc! { json.split('"').nth(1).expect("a name"): "" };
        command.extend(
            bson(&serde_json::from_str(json).expect("JSON")).as_document().expect("an object").clone(),
        );
        SERVER.run(database, command);
    }
}

#[tokio::test]
async fn the_printed_role_suffices_and_doctor_names_each_missing_action() {
    let config = user("least", &[]);
    assert_refused(connect(&config).await, ErrorKind::PermissionDenied, "init --print");
    run_script(&role_script(&config, Some("least")));
    let backend = connect(&config).await.expect("connected");
    assert_eq!(findings(&backend).await, [""; 0]);
    let held = grant(&backend, "job").await;
    backend.release(&ReleaseRequest::new(held.claim(), held.anchor)).await.expect("released");
    assert_eq!(backend.facets().admin.expect("offered").collect_garbage().await.expect("collected"), 1);

    for (action, id) in
        [("insert", "LH753"), ("update", "LH753"), ("remove", "LH754"), ("listIndexes", "LH754")]
    {
        let privileges =
            vec![doc! { "resource": { "db": "app", "collection": "least_records" }, "actions": [action] }];
        SERVER.run("app", doc! { "revokePrivilegesFromRole": "least_records", "privileges": &privileges });
        assert_eq!(findings(&backend).await, [format!("{id}: {action} is denied on app.least_records")]);
        match id {
            "LH753" => assert_refused(
                backend.acquire(&request(action)).await,
                ErrorKind::PermissionDenied,
                "init --print",
            ),
            _ => drop(grant(&backend, action).await),
        }
        SERVER.run("app", doc! { "grantPrivilegesToRole": "least_records", "privileges": privileges });
    }
}

#[tokio::test]
async fn a_wrong_or_missing_login_is_refused() {
    let right = user("login", &["readWrite"]);
    for mechanism in [None, Some(AuthMechanism::ScramSha1), Some(AuthMechanism::ScramSha256)] {
        let mut config = right.clone();
        config.auth_mechanism = mechanism;
        connect(&config).await.expect("connected");
        config.password = Some(Secret::new("wrong"));
        assert_refused(connect(&config).await, ErrorKind::PermissionDenied, "password");
    }
    let mut elsewhere = right;
    elsewhere.auth_source = Some("admin".to_owned());
    assert_refused(connect(&elsewhere).await, ErrorKind::PermissionDenied, "authSource");
    assert_refused(connect(&config(SERVER.addr(), "login")).await, ErrorKind::PermissionDenied, "log in");
}

#[tokio::test]
async fn a_denial_names_the_database_and_offers_the_users_own() {
    let mut config = user("placeless", &["readWrite"]);
    (config.database, config.auth_source) = (None, Some("app".to_owned()));
    assert_refused(
        connect(&config).await,
        ErrorKind::PermissionDenied,
        "database leasehold: write /app after",
    );
}

#[tokio::test]
async fn no_call_fails_after_a_new_password_or_a_new_user_of_the_same_name() {
    let (mut config, dir) = (user("rotated", &["readWrite"]), Scratch::in_memory());
    let file = dir.join("password");
    std::fs::write(&file, PASSWORD).expect("own directory");
    let (login, params) =
        (Some(("rotated".to_owned(), None)), [("password_file", file.display().to_string())]);
    config.password =
        MongodbConfig::from_params(false, &config.hosts, "app", login, params).expect("legal").password;
    let backend = connect(&config).await.expect("connected");
    // These need more sockets than the client has.
    let burst = async |round: &str| {
        let names: Vec<_> = (0..8).map(|at| format!("{round}{at}")).collect();
        join_all(names.iter().map(|name| grant(&backend, name))).await
    };

    SERVER.run("app", doc! { "updateUser": "rotated", "pwd": "second" });
    std::fs::write(&file, "second").expect("own directory");
    burst("rotated").await;

    SERVER.run("app", doc! { "dropUser": "rotated" });
    SERVER.run("app", doc! { "createUser": "rotated", "pwd": "second", "roles": ["readWrite"] });
    burst("recreated").await;

    SERVER.run("app", doc! { "dropUser": "rotated" });
    assert_refused(backend.acquire(&request("job")).await, ErrorKind::PermissionDenied, "rejected the login");
    SERVER.run("app", doc! { "createUser": "rotated", "pwd": "second", "roles": ["readWrite"] });
    burst("restored").await;
}

#[tokio::test]
async fn a_server_without_a_load_balancer_names_that_parameter() {
    let mut config = user("balanced", &["readWrite"]);
    config.is_load_balanced = true;
    assert_refused(connect(&config).await, ErrorKind::ConfigInvalid, "remove loadBalanced");
}

#[tokio::test]
async fn a_certificate_can_be_the_login() {
    let mut config = config(SERVER.addr(), "certified");
    (config.tls_ca, config.tls_cert) = (Some(PKI.ca()), Some(joined(&PKI.client(), "login")));
    config.auth_mechanism = Some(AuthMechanism::X509);
    assert_refused(connect(&config).await, ErrorKind::PermissionDenied, "rejected the login");
    SERVER.run("$external", doc! { "createUser": SUBJECT, "roles": [] });
    run_script(&role_script(&config, Some(SUBJECT)));
    grant(&connect(&config).await.expect("connected"), "job").await;
}

#[tokio::test]
async fn the_server_is_verified_and_each_tls_mistake_has_its_advice() {
    let start = |identity, name| {
        MongoServer::start(&tls_options("requireTLS", &identity, name).each_ref().map(String::as_str))
            .expect("a server")
    };
    let server = start(PKI.server(), "strict");
    let mut config = config(server.addr(), "tls");
    assert_refused(connect(&config).await, ErrorKind::Unavailable, "tls=true");
    config.tls = Some(true);
    assert_refused(connect(&config).await, ErrorKind::ConfigInvalid, "tls_ca");
    config.tls_ca = Some(PKI.ca());
    assert!(connect(&config).await.expect_err("no certificate").message().contains("tls_cert"));
    config.tls_cert = Some(PKI.client().cert);
    assert_refused(connect(&config).await, ErrorKind::ConfigInvalid, "unencrypted key");
    config.tls_cert = Some(joined(&PKI.client(), "client"));
    grant(&connect(&config).await.expect("connected"), "job").await;

    let misnamed = start(PKI.wrong_host_server(), "misnamed");
    config.hosts[0].1 = Some(misnamed.addr().port());
    assert_refused(connect(&config).await, ErrorKind::ConfigInvalid, "name");
    (config.tls_ca, config.tls_insecure) = (None, true);
    connect(&config).await.expect("nothing is verified");

    let plain = MongoServer::start(&[]).expect("a server");
    config.hosts[0].1 = Some(plain.addr().port());
    assert_refused(connect(&config).await, ErrorKind::Unavailable, "tls=false");
}

#[tokio::test]
async fn blocked_writes_are_refused_without_effect() {
    let server = MongoServer::secured(&[]).expect("a server");
    server.run("app", doc! { "createUser": "app", "pwd": PASSWORD, "roles": ["readWrite"] });
    let mut config = config(server.addr(), "blocked");
    (config.user, config.password) = (Some("app".to_owned()), Some(Secret::new(PASSWORD)));
    let backend = connect(&config).await.expect("connected");
    grant(&backend, "first").await;
    server.run("admin", doc! { "setUserWriteBlockMode": 1, "global": true });
    assert_refused(backend.acquire(&request("job")).await, ErrorKind::Unavailable, "read-only");
    server.run("admin", doc! { "setUserWriteBlockMode": 1, "global": false });
    grant(&backend, "job").await;
}

#[tokio::test]
async fn a_closed_port_is_reported_without_waiting_for_the_timeout() {
    let (port, began) = (Port::pick().expect("a port"), std::time::Instant::now());
    assert_refused(connect(&config(port.addr(), "closed")).await, ErrorKind::Unavailable, "refused");
    assert!(began.elapsed() < PATIENCE);
}
