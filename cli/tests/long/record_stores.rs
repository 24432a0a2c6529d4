//! The program's commands on MySQL, MongoDB, Kubernetes and S3.

#![cfg(all(feature = "kubernetes", feature = "mysql", feature = "s3", feature = "sqlite"))]

use std::time::Duration;

use leasehold_testkit::kubernetes::KubeServer;
use leasehold_testkit::minio::{BUCKET, KEY_ID, MinioServer, SECRET};
use leasehold_testkit::mysql::MysqlServer;
use leasehold_testkit::proxy::{Direction, Framing, Proxy};
use leasehold_testkit::{Proc, eventually};
use rustix::process::Signal;

use crate::common::reading::creates_nothing;
use crate::common::{Bench, Ran, SOON, finish_started};

const PROGRAM: &str = env!("CARGO_BIN_EXE_leasehold");

fn ran(bench: &Bench, url: &str, args: &[&str]) -> Ran {
    bench.program_without_store().args(["--store", url]).args(args).output().expect("it starts").into()
}

#[track_caller]
fn printed(bench: &Bench, url: &str, args: &[&str]) -> String {
    let ran = ran(bench, url, args);
    assert_eq!(ran.code, 0, "{args:?}: {ran:?}");
    ran.stdout
}

/// `url` has no secret, so a job inherits it. Returns the output of `doctor`.
fn commands_work(bench: &Bench, url: &str, backend: &str) -> String {
    printed(bench, url, &["migrate", "plan", "--from", &used_source(bench), "--to", url]);
    assert!(printed(bench, url, &["init"]).contains(&format!("The {backend} store is ready")));
    let job = r#"cd / && "$0" list && "$0" run -n -E 9 nightly -- true; echo "code $?""#;
    let said = printed(bench, url, &["run", "nightly", "--", "sh", "-c", job, PROGRAM]);
    assert!(said.contains("nightly") && said.ends_with("code 9\n"), "{said}");
    assert_eq!(printed(bench, url, &["list", "-o", "json"]).trim(), "[]");
    let doctor = ran(bench, url, &["doctor"]);
    // A busy machine causes a warning about latency.
    assert!(doctor.code <= 1, "{doctor:?}");
    // Each backend's own tests run the whole suite.
    assert!(!printed(bench, url, &["conformance", "--filter", "fence/"]).contains(" 0 passed"));
    doctor.stdout
}

fn used_source(bench: &Bench) -> String {
    printed(bench, &bench.url(), &["fence", "report", "--token", "7"]);
    bench.url()
}

#[test]
fn mysql() {
    let (bench, server) = (Bench::new(), MysqlServer::start(&[]).expect("a server"));
    let url = format!("mysql://root@{}/app", server.addr());
    printed(&bench, &url, &["migrate", "plan", "--from", &used_source(&bench), "--to", &url]);
    assert_eq!(server.sql("SHOW TABLES"), "", "a plan creates nothing");
    commands_work(&bench, &url, "mysql");
    let said = printed(&bench, &url, &["conformance", "--filter", "link/lost_response"]);
    assert!(said.contains(" 1 passed"), "{said}");
}

#[cfg(feature = "mongodb")]
#[test]
fn mongodb() {
    use leasehold_testkit::mongodb::MongoSet;
    use leasehold_testkit::mongodb::bson::doc;

    let (bench, set) = (Bench::new(), MongoSet::start().expect("a replica set"));
    let url = format!("{}&retryWrites=true&w=1&readPreference=secondary&appName=shop", set.url());
    creates_nothing(&bench, &format!("{url}&namespace=unused"), || {
        set.primary().run("app", doc! { "listCollections": 1, "nameOnly": true }).remove("cursor")
    });
    commands_work(&bench, &url, "mongodb");
}

#[test]
fn kubernetes() {
    let (bench, server) = (Bench::new(), KubeServer::start(&[]).expect("a server"));
    let write = |name: &str, text: String| std::fs::write(bench.path(name), text).expect("own directory");
    // Unquoted, YAML would read it as a number.
    server.kubectl(&["create", "namespace", "123"]);
    write(
        "role.yaml",
        printed(&bench, "k8s://123?kubeconfig=absent", &["init", "--print", "--role", "worker"]),
    );
    assert_eq!(ran(&bench, "k8s://123", &["init", "--print", "--role", "a: b"]).code, 64);
    server.kubectl(&["apply", "-f", &bench.path("role.yaml")]);
    let token = server.kubectl(&["create", "token", "worker", "--namespace", "123"]);
    write("worker", server.kubeconfig(server.addr(), &format!("token: {token}")));
    let worker = "k8s://123?kubeconfig=worker&skew=0";
    let job = r#"cd / && env && "$0" inspect first"#;
    let said = printed(&bench, worker, &["run", "first", "--", "sh", "-c", job, PROGRAM]);
    assert!(said.contains("LEASEHOLD_BACKEND=k8s") && !said.contains(&token), "{said}");
    assert!(ran(&bench, worker, &["doctor"]).stdout.contains("LH803"));
    assert_eq!(ran(&bench, worker, &["list"]).code, 77, "the minimal Role cannot list");
    let reader = ran(&bench, worker, &["run", "--shared", "read", "--", PROGRAM, "inspect", "read"]);
    assert!(reader.stdout.contains("readers   1\n"), "readers are found without a listing: {reader:?}");

    let names = r#"[{"op": "add", "path": "/rules/0/resourceNames", "value": ["first", "leasehold-meta"]}]"#;
    server.kubectl(&["patch", "role", "worker", "--namespace", "123", "--type=json", "-p", names]);
    let limited = eventually(3 * SOON, "the Role applies", || {
        Some(ran(&bench, worker, &["doctor"])).filter(|doctor| doctor.stdout.contains("LH806"))
    });
    assert!(limited.code < 2, "a Role with resourceNames is fit: {limited:?}");

    let url = format!("k8s://123?kubeconfig={}&skew=0", server.admin().display());
    let findings = commands_work(&bench, &url, "k8s");
    assert!(findings.contains("LH805") && !findings.contains("LH803"), "{findings}");
}

#[test]
fn reading_creates_no_kubernetes_object() {
    let server = KubeServer::start(&[]).expect("a server");
    server.kubectl(&["create", "namespace", "jobs"]);
    let url = format!("k8s://jobs?kubeconfig={}&skew=0", server.admin().display());
    creates_nothing(&Bench::new(), &url, || {
        server.kubectl(&["get", "leases", "--namespace", "jobs", "-o", "name"])
    });
}

#[test]
fn reading_creates_no_s3_object() {
    let server = MinioServer::start().expect("a server");
    let url = format!("s3://{KEY_ID}:{SECRET}@{BUCKET}/app?endpoint={}&skew=0", server.endpoint());
    creates_nothing(&Bench::new(), &url, || {
        server.request("GET", &format!("/{BUCKET}"), &[], "").matches("<Key>").count()
    });
}

#[test]
fn s3() {
    let (bench, server) = (Bench::new(), MinioServer::start().expect("a server"));
    let place = format!("{BUCKET}/app?endpoint={}&skew=0", server.endpoint());
    std::fs::write(bench.path("secret"), SECRET).expect("own directory");
    commands_work(&bench, &format!("s3://{KEY_ID}@{place}&password_file=secret"), "s3");

    let with_secret = format!("s3://{KEY_ID}:{SECRET}@{place}");
    let environment = printed(&bench, &with_secret, &["run", "first", "--", "env"]);
    assert!(environment.contains("LEASEHOLD_BACKEND=s3") && !environment.contains(SECRET), "{environment}");
    let findings = ran(&bench, &with_secret, &["doctor"]).stdout;
    assert!(findings.contains(&format!("s3://***@{place}")) && !findings.contains(SECRET), "{findings}");
    let without_keys = ran(&bench, &format!("s3://{place}"), &["list"]);
    assert!(without_keys.code == 78 && without_keys.stderr.contains("no credentials"), "{without_keys:?}");
}

#[cfg(feature = "azure")]
mod azure {
    use leasehold_testkit::azurite::{self, ACCOUNT, AzuriteServer, CONTAINER, KEY};

    use super::*;

    #[test]
    fn every_command_works_and_reading_creates_no_container() {
        let (bench, server) = (Bench::new(), AzuriteServer::start().expect("a server"));
        std::fs::write(bench.path("key"), KEY).expect("own directory");
        let url = |container: &str, endpoint: &str| {
            format!("az://{container}/app?account={ACCOUNT}&endpoint={endpoint}&skew=0&password_file=key")
        };
        creates_nothing(&bench, &url("unused", &server.endpoint()), || {
            let containers = server.request("GET", "/?comp=list", &[], "");
            let path = "/unused?restype=container&comp=list";
            containers
                .contains("unused")
                .then(|| server.request("GET", path, &[], "").matches("<Name>").count())
        });
        commands_work(&bench, &url(CONTAINER, &server.endpoint()), "az");
        let elsewhere = ran(&bench, &url(CONTAINER, &format!("http://{}/other", server.addr())), &["list"]);
        assert_eq!(elsewhere.code, 78, "a wrong endpoint is no empty store: {elsewhere:?}");
    }

    #[test]
    fn each_spelling_runs_the_first_job_on_the_same_leases_and_prints_no_secret() {
        let server = AzuriteServer::start().expect("a server");
        let (url, endpoint) = (azurite::url(server.addr(), "leasehold"), server.endpoint());
        let of_key = format!(
            "DefaultEndpointsProtocol=http;AccountName={ACCOUNT};AccountKey={KEY};BlobEndpoint={endpoint};"
        );
        let sas = server.sas(CONTAINER, "rwdl");
        let stores = [
            url.clone(),
            format!("{of_key}ContainerName={CONTAINER}"),
            format!("BlobEndpoint={endpoint}/;SharedAccessSignature={sas};ContainerName={CONTAINER}"),
            format!("az://{CONTAINER}?credentials=connection-string&endpoint={endpoint}"),
        ];
        let bench = Bench { env: vec![("AZURE_STORAGE_CONNECTION_STRING", of_key.clone())], ..Bench::new() };
        let first_job = ["run", "hello", "--", "echo", "this job holds the lease"];
        for store in &stores {
            assert_eq!(printed(&bench, store, &first_job), "this job holds the lease\n");
            let rival = [
                "run", "hello", "--", "env", "-i", PROGRAM, "--store", &url, "run", "-n", "-E", "9", "hello",
                "--", "true",
            ];
            assert_eq!(ran(&bench, store, &rival).code, 9, "{store}");
        }
        assert_eq!(printed(&bench, &of_key, &first_job), "this job holds the lease\n");
        assert!(server.request("GET", "/?comp=list", &[], "").contains("<Name>leasehold<"));

        let (bench, signature) = (Bench::new(), sas.split_once("sig=").expect("signed").1);
        let mistakes =
            [format!("{of_key}Container=x"), format!("az://{ACCOUNT}:{KEY}@{CONTAINER}?endpoint={endpoint}")];
        for store in stores[..3].iter().chain(&mistakes) {
            for args in [&["doctor"][..], &["run", "-vv", "hello", "--", "env"]] {
                let said = format!("{:?}", ran(&bench, store, args));
                let mut parts = signature.split('%').filter(|part| part.len() > 8).chain(["dummyQ"]);
                assert!(parts.all(|part| !said.contains(part)), "{said}");
            }
        }
    }
}

#[test]
fn a_distant_reader_that_is_stopped_while_it_acquires_leaves_the_name_free() {
    let (bench, server) = (Bench::new(), MinioServer::start().expect("a server"));
    let link = Proxy::start(server.addr(), Framing::Reads).expect("a proxy");
    link.latency(Direction::ToClient, Duration::from_millis(100), Duration::ZERO);
    let [near, far] = [server.addr(), link.addr()]
        .map(|addr| format!("s3://{KEY_ID}:{SECRET}@{BUCKET}/app?endpoint=http://{addr}&skew=0"));
    printed(&bench, &near, &["init"]);
    let leases = || server.request("GET", &format!("/{BUCKET}"), &[], "").matches("/lease/").count();
    let before = leases();
    let args = ["--store", &far, "run", "--shared", "doc", "--", "echo", "ran"];
    let reader = Proc::spawn(bench.program_without_store().args(args)).expect("it starts");
    eventually(SOON, "the reader has its slot", || (leases() > before).then_some(()));
    assert!(reader.signal(Signal::TERM));
    let ended = finish_started(reader);
    assert_eq!((ended.code, ended.stdout.as_str()), (143, ""), "{ended:?}");
    printed(&bench, &near, &["run", "-n", "doc", "--", "true"]);
}
