//! URLs and connection strings. Nothing here connects.

use leasehold_azure::{AzureConfig, Credentials};

use crate::parse;

#[test]
fn the_url_overrides_the_environment_and_no_secret_is_printed() {
    let env = "AZURE_STORAGE_ACCOUNT_NAME=env AZURE_STORAGE_ACCOUNT_KEY=hiddenEnv";
    let of_env = parse("leases?credentials=key", env).expect("valid");
    assert_eq!((&*of_env.account, &*of_env.prefix, &of_env.endpoint), ("env", "leasehold", &None));
    assert!(matches!(&of_env.credentials, Some(Credentials::Key(key)) if key.expose() == "hiddenEnv"));

    let of_url = parse("url:hiddenUrl@leases/a/b/?credentials=key&account=url", env).expect("valid");
    assert_eq!((&*of_url.account, &*of_url.prefix), ("url", "a/b"));
    assert!(matches!(&of_url.credentials, Some(Credentials::Key(key)) if key.expose() == "hiddenUrl"));
    assert!(!format!("{of_env:?}{of_url:?}").contains("hidden"));
}

#[test]
fn a_bad_url_is_refused_with_advice() {
    for (url, advice) in [
        ("localhost:10000/leases", "one container and no server"),
        ("My-Leases?account=shop", "lower-case"),
        ("a--b?account=shop", "single hyphens"),
        ("leases@shop.blob.core.windows.net/app", "az://CONTAINER/PREFIX?account=ACCOUNT"),
        ("leases/a/../b?account=shop", "empty part"),
        ("leases", "AZURE_STORAGE_ACCOUNT"),
        (":hidden@leases?endpoint=http://host", "AZURE_STORAGE_ACCOUNT"),
        ("leases?account=evil.example/", "3 to 24"),
        ("shop:hidden@leases?account=other", "two storage accounts"),
        ("leases?endpoint=azurite:10000", "https://HOST"),
        ("leases?endpoint=https://host/?sig=hidden", "without a login or a query"),
        ("leases?endpoint=https://shop-secondary.blob.core.windows.net", "lags behind"),
        ("leases?endpoint=https://shop-secondary.privatelink.blob.core.windows.net", "lags behind"),
        ("leases?endpoint=https://shop-secondary.z12.blob.storage.azure.net", "lags behind"),
        ("leases?endpoint=http://host/shop-secondary/", "lags behind"),
        ("leases?endpoint=https://shop.blob.core.windows.net/leases", "container in its path"),
        ("leases?account=shop&endpoint=http://host/shop/leases", "container in its path"),
        ("leases?account=shop&endpoint=https://files.example/jobs", "container in its path"),
        ("leases?endpoint=https://files.example/leases", "container in its path"),
        ("leases?endpoint=http://host&tls_ca=ca.pem", "write https://"),
        ("leases?account=shop&skew=1h", "15m"),
        ("leases?acount=shop", "did you mean \"account\""),
        ("leases?credentials=hidden", "managed-identity"),
        ("leases?credentials=key", "AZURE_STORAGE_KEY"),
        ("leases?credentials=sas", "AZURE_STORAGE_SAS_TOKEN"),
        ("leases?credentials=connection-string", "AZURE_STORAGE_CONNECTION_STRING"),
        ("leases?credentials=client-secret", "AZURE_TENANT_ID"),
        ("leases?credentials=workload-identity", "AZURE_CLIENT_ID"),
        ("shop:hidden@leases?credentials=managed-identity", "remove one"),
    ] {
        let error = parse(url, "").expect_err(url).to_string();
        assert!(error.contains(advice) && !error.contains("hidden"), "{url}: {error}");
    }
}

fn of_string(string: &str) -> Result<AzureConfig, String> {
    let env = format!("AZURE_STORAGE_CONNECTION_STRING={string}");
    parse("leases?credentials=connection-string", &env).map_err(|error| error.to_string())
}

#[test]
fn a_connection_string_names_the_account_and_its_endpoint() {
    for (string, account, endpoint) in [
        (
            "DefaultEndpointsProtocol=https;AccountName=shop;AccountKey=a2V5;EndpointSuffix=core.windows.net",
            "shop",
            None,
        ),
        ("accountkey=a2V5;ACCOUNTNAME=shop;ContainerName=leases;", "shop", None),
        (
            "AccountName=shop;AccountKey=a2V5;EndpointSuffix=core.chinacloudapi.cn",
            "shop",
            Some("https://shop.blob.core.chinacloudapi.cn"),
        ),
        (
            "BlobEndpoint=https://shop.blob.core.windows.net/;QueueEndpoint=https://q/;SharedAccessSignature=sv=1&sig=x",
            "",
            Some("https://shop.blob.core.windows.net/"),
        ),
        ("UseDevelopmentStorage=true", "devstoreaccount1", Some("http://127.0.0.1:10000/devstoreaccount1")),
    ] {
        let config = of_string(string).expect(string);
        assert_eq!((&*config.account, config.endpoint.as_deref()), (account, endpoint));
        assert!(
            matches!(config.credentials, Some(Credentials::ConnectionString(text)) if text.expose() == string)
        );
    }
}

#[test]
fn a_bad_connection_string_is_refused_and_not_repeated() {
    for (string, advice) in [
        ("AccountName=shop", "either AccountKey or SharedAccessSignature"),
        ("AccountName=shop;AccountKey=hidden;SharedAccessSignature=sig=hidden", "either"),
        ("AccountKey=hidden;BlobEndpoint=https://host", "add AccountName"),
        ("SharedAccessSignature=sig=hidden", "add AccountName"),
        ("AccountName=shop;AccountKey=hidden;AccountKey=hidden", "twice"),
        ("AccountName=shop;AccountKey=a2V5;hidden=", "unknown option"),
        ("AccountName=shop;AccountKey=a2V5;hidden", "unknown option"),
        ("AccountName=shop;AccountKey=hidden;DefaultEndpointsProtocol=ftp", "https://HOST"),
        ("AccountName=shop;AccountKey=hidden;ContainerName=other", "different containers"),
        ("UseDevelopmentStorage=true;AccountKey=hidden", "without an account"),
    ] {
        let error = of_string(string).expect_err(string);
        assert!(error.contains(advice) && !error.contains("hidden"), "{string}: {error}");
    }
}

#[test]
fn blob_names_are_a_stored_format() {
    let config = AzureConfig::new("shop", "leases", "app");
    let names = ["lease/job", "values/job", "meta"].map(|record| config.blob_name(record));
    assert_eq!(names, ["app/lease/D9NM4.json", "app/values/D9NM4.json", "app/meta.json"]);
}

#[test]
fn a_string_with_a_mistyped_first_option_is_still_recognised() {
    let convert = leasehold_azure::DESCRIPTOR.convert.expect("offered");
    assert!(convert("AcountName=shop;AccountKey=a2V5").is_err());
    assert!(matches!(convert("other://host?label=a;AccountName=b"), Ok(None)));
}
