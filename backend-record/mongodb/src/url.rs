//! The parameters of a connection string.

use leasehold_backend_common::dialect::Meaning::{
    Alias, Custom, DefaultTimeout, Ignored, Only, Refused, Tls,
};
use leasehold_backend_common::dialect::{Dialect, Spelling, Table, Unit};
use leasehold_backend_common::{ConfigError, Param, timeout};

use crate::config::{AuthMechanism, MongodbConfig, PARAMS};

const DIALECT: Dialect = Dialect { params: PARAMS, spelling: Spelling::Loose { prefix: "" }, table: TABLE };

#[rustfmt::skip]
const TABLE: Table = &[
    // The drivers ignore the case of a name.
    (&["replicaSet"], Alias("replicaSet")),
    (&["directConnection"], Alias("directConnection")),
    (&["authSource"], Alias("authSource")),
    (&["authMechanism"], Alias("authMechanism")),
    (&["appName"], Alias("appName")),
    (&["loadBalanced", "srvServiceName"], Custom),
    (&["tls", "ssl"], Tls),
    (&["tlsCAFile", "ssl_ca_certs"], Alias("tls_ca")),
    (&["tlsCertificateKeyFile"], Alias("tls_cert")),
    (&["tlsInsecure", "tlsAllowInvalidCertificates"], Alias("tls_insecure")),
    (&["tlsAllowInvalidHostnames", "sslInvalidHostNameAllowed"],
        Only(&["false"], "a verified certificate is always checked for its name: connect to the host that it names")),
    (&["tls_key"], Refused("the driver reads the key from the certificate's file: put both into the file of tls_cert")),
    (&["tlsCertificateKeyFilePassword"], Refused("encrypted keys are not supported: put the decrypted key into the file of tls_cert")),
    (&["tlsCRLFile"], Refused("revocation lists are not supported: remove tlsCRLFile")),
    (&["authMechanismProperties", "gssapiServiceName"], Refused("only SCRAM and MONGODB-X509 logins are supported, and they have no properties")),
    (&["proxyHost", "proxyPort", "proxyUsername", "proxyPassword"], Refused("SOCKS proxies are not supported: connect to the servers")),
    (&["connectTimeoutMS"], DefaultTimeout("connect_timeout", Unit::Millis, timeout::MAX)),
    (&["socketTimeoutMS", "timeoutMS"], DefaultTimeout("op_timeout", Unit::Millis, MongodbConfig::OP_TIMEOUT)),
    // Leases always get the strongest of each.
    (&["w", "journal", "j", "wtimeoutMS", "wtimeout", "safe", "fsync", "readConcernLevel", "readPreference", "readPreferenceTags",
        "maxStalenessSeconds", "slaveOk", "retryWrites", "retryReads", "adaptiveRetries", "maxAdaptiveRetries",
        "enableOverloadRetargeting"], Ignored),
    (&["serverSelectionTimeoutMS", "serverSelectionTryOnce", "localThresholdMS", "heartbeatFrequencyMS", "serverMonitoringMode",
        "maxPoolSize", "minPoolSize", "maxConnecting", "maxIdleTimeMS", "maxLifeTimeMS", "waitQueueTimeoutMS", "waitQueueMultiple",
        "compressors", "zlibCompressionLevel", "uuidRepresentation", "srvMaxHosts", "tlsDisableOCSPEndpointCheck",
        "tlsDisableCertificateRevocationCheck"], Ignored),
];

/// Whether the value of a driver's parameter is no secret. Those that can hold one are all refused.
pub(crate) fn is_public(name: &str) -> bool {
    DIALECT.is_foreign(name) && DIALECT.translate(None, [(name, "0")]).is_ok()
}

impl MongodbConfig {
    /// Whether `name` is a parameter of MongoDB's drivers that [`MongodbConfig::from_params`] understands.
    pub fn is_foreign_param(name: &str) -> bool {
        DIALECT.is_foreign(name)
    }

    /// Reads the parts of a URL, whose scheme `is_srv` if it is `mongodb+srv`. `database` may be empty.
    /// `docs/stores/mongodb.md` lists the parameters.
    ///
    /// # Errors
    /// [`ConfigError`].
    pub fn from_params<K: AsRef<str>, V: AsRef<str>>(
        is_srv: bool,
        hosts: &[(String, Option<u16>)],
        database: &str,
        login: Option<(String, Option<String>)>,
        params: impl IntoIterator<Item = (K, V)>,
    ) -> Result<Self, ConfigError> {
        let config = Self::unchecked(is_srv, hosts, database, login, params)?;
        config.validate()?;
        Ok(config)
    }

    /// As [`MongodbConfig::from_params`], but the settings need not make a whole.
    pub(crate) fn unchecked<K: AsRef<str>, V: AsRef<str>>(
        is_srv: bool,
        hosts: &[(String, Option<u16>)],
        database: &str,
        login: Option<(String, Option<String>)>,
        params: impl IntoIterator<Item = (K, V)>,
    ) -> Result<Self, ConfigError> {
        let url = DIALECT.translate(login, params)?;
        let mut config = MongodbConfig::new("", Self::PORT);
        (config.hosts, config.srv_service) = (hosts.to_vec(), is_srv.then(|| "mongodb".to_owned()));
        config.database = Some(database.to_owned()).filter(|name| !name.is_empty());
        (config.user, config.password, config.tls) = (url.user, url.password, url.tls);
        for param in &url.params {
            config.set(param)?;
        }
        Ok(config)
    }

    fn set(&mut self, param: &Param<String>) -> Result<(), ConfigError> {
        let text =
            || Some(param.value().to_owned()).filter(|text| !text.is_empty()).ok_or(param.bad("a name"));
        match param.name() {
            "namespace" => self.namespace = param.value().to_owned(),
            "skew" => self.skew = Some(param.time()?),
            "poll_interval" => self.poll_interval = param.time()?,
            "connections" => self.connections = param.number("a number from 1 to 1000")?,
            "connect_timeout" => self.connect_timeout = param.time()?,
            "op_timeout" => self.op_timeout = param.time()?,
            "password_file" => self.password = Some(param.password_file()?),
            "tls_ca" => self.tls_ca = Some(param.value().into()),
            "tls_cert" => self.tls_cert = Some(param.value().into()),
            "tls_insecure" => self.tls_insecure = param.flag()?,
            "replicaSet" => self.replica_set = Some(text()?),
            "directConnection" => self.is_direct = param.flag()?,
            "loadBalanced" => self.is_load_balanced = param.flag()?,
            "srvServiceName" if self.srv_service.is_some() => self.srv_service = Some(text()?),
            "srvServiceName" => return Err(PARAMS.contradiction("srvServiceName needs a mongodb+srv:// URL")),
            "authSource" => self.auth_source = Some(text()?),
            "authMechanism" => self.auth_mechanism = mechanism(param)?,
            "appName" => self.app_name = param.value().to_owned(),
            _ => return Err(param.unknown()),
        }
        Ok(())
    }
}

fn mechanism(param: &Param<String>) -> Result<Option<AuthMechanism>, ConfigError> {
    let known = [
        // Compass writes it.
        ("DEFAULT", None),
        ("SCRAM-SHA-1", Some(AuthMechanism::ScramSha1)),
        ("SCRAM-SHA-256", Some(AuthMechanism::ScramSha256)),
        ("MONGODB-X509", Some(AuthMechanism::X509)),
    ];
    param.choice(&known, "SCRAM-SHA-256, SCRAM-SHA-1 or MONGODB-X509")
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// `place` is `HOST[:PORT],…/DATABASE`, after `+` for SRV records.
    pub(crate) fn parse(place: &str, query: &str) -> Result<MongodbConfig, ConfigError> {
        let (hosts, database) = place.trim_start_matches('+').split_once('/').expect("a slash");
        let host = |text: &str| match text.split_once(':') {
            Some((host, port)) => (host.to_owned(), port.parse().ok()),
            None => (text.to_owned(), None),
        };
        let (hosts, login) =
            (hosts.split(',').map(host).collect::<Vec<_>>(), ("me".to_owned(), Some("pw".to_owned())));
        let params = query.split('&').filter_map(|pair| pair.split_once('='));
        MongodbConfig::from_params(place.starts_with('+'), &hosts, database, Some(login), params)
    }

    #[test]
    fn consistency_options_and_tuning_change_nothing() {
        let pasted = "retryWrites=true&w=0&journal=false&readPreference=secondary&readPreferenceTags=dc:a&\
            readPreferenceTags=&readConcernLevel=available&maxPoolSize=1&compressors=zstd&authMechanism=DEFAULT";
        assert_eq!(format!("{:?}", parse("db/", pasted)), format!("{:?}", parse("db/", "")));
    }

    #[test]
    fn tls_is_on_with_srv_records_or_any_of_its_settings() {
        for (place, query, is_encrypted) in [
            ("db/", "", false),
            ("db/", "ssl=true", true),
            ("db/", "tlsCAFile=Cargo.toml", true),
            ("db/", "tlsinsecure=true", true),
            ("+a.b.example/", "", true),
            ("+a.b.example/", "tls=false", false),
        ] {
            assert_eq!(parse(place, query).expect(query).is_encrypted(), is_encrypted, "{place}?{query}");
        }
    }

    #[test]
    fn only_parameters_without_secrets_are_shown() {
        for name in ["retryWrites", "w", "tls", "tlsCAFile", "replicaset", "connectTimeoutMS"] {
            assert!(is_public(name), "{name}");
        }
        for name in ["tlsCertificateKeyFilePassword", "proxyPassword", "authMechanismProperties", "unknown"] {
            assert!(!is_public(name), "{name}");
        }
    }

    #[test]
    fn leases_are_never_in_the_database_admin() {
        for (place, database) in [("db/", "leasehold"), ("db/admin", "leasehold"), ("db/app", "app")] {
            assert_eq!(parse(place, "").expect(place).lease_database(), database);
        }
    }

    #[test]
    fn what_cannot_be_honoured_is_refused_with_advice() {
        for (place, query, advice) in [
            ("db/local", "", "name another"),
            ("db/a.b", "", "63 bytes"),
            ("x.mongo.cosmos.azure.com:10255/", "", "Cosmos DB"),
            ("x.eu-west-1.docdb.amazonaws.com/", "", "DocumentDB"),
            ("+a.b.example:1/", "", "without a port"),
            ("a,b/", "directConnection=true", "one host"),
            ("db/", "srvServiceName=x", "mongodb+srv://"),
            ("db/", "authMechanism=MONGODB-AWS", "SCRAM-SHA-256"),
            ("db/", "authMechanism=MONGODB-X509", "tls_cert"),
            ("db/", "tls=false&tlsCAFile=Cargo.toml", "remove one"),
            ("db/", "tls=true&ssl=false", "both on and off"),
            ("db/", "tlsCAFile=absent", "tls_ca"),
            ("db/", "tls_key=key.pem", "put both"),
            ("db/", "namespace=a.b", "lower-case"),
            ("db/", "conections=2", "connections"),
        ] {
            let error = parse(place, query).expect_err(advice);
            assert!(error.to_string().contains(advice), "{place}?{query}: {error}");
        }
    }
}
