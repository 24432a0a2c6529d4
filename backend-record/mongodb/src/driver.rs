//! The driver's options.

use mongodb::options::{
    self, ClientOptions, ConnectionString, Credential, HostInfo, ServerAddress, ServerMonitoringMode, Tls,
    TlsOptions,
};

use crate::config::{AuthMechanism, MongodbConfig};

/// Looks up SRV and TXT records, if the configuration has them, and reads the password's file again.
pub(crate) async fn options(config: &MongodbConfig) -> mongodb::error::Result<ClientOptions> {
    ClientOptions::parse(connection_string(config)).await
}

fn connection_string(config: &MongodbConfig) -> ConnectionString {
    let mut string = ConnectionString::default();
    // The driver compares addresses with those that the servers report, in lower case.
    let address = |(host, port): &(String, _)| ServerAddress::Tcp { host: host.to_lowercase(), port: *port };
    string.host_info = match config.srv_service {
        Some(_) => HostInfo::DnsRecord(config.hosts[0].0.to_lowercase()),
        None => HostInfo::HostIdentifiers(config.hosts.iter().map(address).collect()),
    };
    string.srv_service_name.clone_from(&config.srv_service);
    string.replica_set.clone_from(&config.replica_set);
    string.direct_connection = config.is_direct.then_some(true);
    string.load_balanced = config.is_load_balanced.then_some(true);
    string.default_database.clone_from(&config.database);
    string.app_name = Some(config.app_name.clone());
    (string.credential, string.tls) = (credential(config), Some(tls(config)));
    // A repeated write would report the first one's success as a conflict.
    (string.retry_reads, string.retry_writes, string.max_adaptive_retries) =
        (Some(false), Some(false), Some(0));
    (string.connect_timeout, string.server_selection_timeout) =
        (Some(config.connect_timeout), Some(config.connect_timeout));
    // The record layer bounds the requests: calls, renewals and abandoned renewals. None may queue again in the driver.
    let sockets = u32::try_from(3 * config.connections).unwrap_or(u32::MAX);
    (string.max_pool_size, string.max_connecting) = (Some(sockets), Some(sockets));
    // Streaming would take a second socket to each member, and a former primary's error starts a new search anyway.
    string.server_monitoring_mode = Some(ServerMonitoringMode::Poll);
    string
}

fn credential(config: &MongodbConfig) -> Option<Credential> {
    let mut credential = Credential::default();
    credential.username.clone_from(&config.user);
    credential.password = config.password.as_ref().map(|password| password.current().expose().to_owned());
    credential.source.clone_from(&config.auth_source);
    credential.mechanism = config.auth_mechanism.map(|mechanism| match mechanism {
        AuthMechanism::ScramSha1 => options::AuthMechanism::ScramSha1,
        AuthMechanism::ScramSha256 => options::AuthMechanism::ScramSha256,
        AuthMechanism::X509 => options::AuthMechanism::MongoDbX509,
    });
    config.has_login().then_some(credential)
}

fn tls(config: &MongodbConfig) -> Tls {
    if !config.is_encrypted() {
        return Tls::Disabled;
    }
    let mut tls = TlsOptions::default();
    tls.ca_file_path.clone_from(&config.tls_ca);
    tls.cert_key_file_path.clone_from(&config.tls_cert);
    tls.allow_invalid_certificates = Some(config.tls_insecure);
    Tls::Enabled(tls)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::url::tests::parse;

    #[test]
    fn a_string_of_atlas_asks_for_srv_records_and_verified_tls_and_gets_no_retries() {
        let config =
            parse("+Cluster0.ab12c.example/", "retryWrites=true&w=majority&appName=shop").expect("legal");
        let string = connection_string(&config);
        assert_eq!(string.host_info, HostInfo::DnsRecord("cluster0.ab12c.example".to_owned()));
        assert!(
            matches!(&string.tls, Some(Tls::Enabled(tls)) if tls.allow_invalid_certificates == Some(false))
        );
        assert_eq!((string.retry_reads, string.retry_writes), (Some(false), Some(false)));
        assert_eq!(string.app_name.as_deref(), Some("shop"));
        // The TXT record decides.
        assert_eq!((string.credential.expect("a login").source, string.replica_set), (None, None));
    }

    #[tokio::test]
    async fn the_user_is_defined_where_other_drivers_look() {
        for (place, query, source) in
            [("db/", "", "admin"), ("db/app", "", "app"), ("db/app", "authSource=x", "x")]
        {
            let options = options(&parse(place, query).expect("legal")).await.expect("no look-up");
            assert_eq!(
                options.credential.expect("a login").source.as_deref(),
                Some(source),
                "{place}?{query}"
            );
        }
    }
}
