//! libpq's environment variables and default files, which apply to whatever the URL leaves open.
//!
//! They can only make a connection stricter. One that asks for an unsupported check is refused. So is one that would lead
//! psql to another database: following it would give hosts with the same URL different stores.

use std::net::IpAddr;
use std::path::PathBuf;

use leasehold_backend_common::ConfigError;

use super::{Host, PARAMS, PostgresConfig, SslMode};
use crate::sys::{HAS_UNIX_SOCKETS, libpq_directory};

/// A variable that has no effect with some values, and cannot be honoured with the others.
struct Demand {
    variable: &'static str,
    /// The parameter that overrides it.
    param: &'static str,
    harmless: &'static [&'static str],
    /// Whether it concerns a connection to this host.
    concerns: fn(&PostgresConfig, &Host) -> bool,
    advice: &'static str,
}

macro_rules! demand {
    ($variable:literal, $param:literal, $harmless:expr, $concerns:expr, $why:literal, $value:literal) => {
        Demand {
            variable: $variable,
            param: $param,
            harmless: &$harmless,
            concerns: $concerns,
            advice: concat!(
                $variable,
                " is set, but ",
                $why,
                ": unset it, or override it with ",
                $param,
                "=",
                $value,
                " in the store URL"
            ),
        }
    };
}

#[rustfmt::skip]
const DEMANDS: &[Demand] = &[
    demand!("PGSERVICE", "service", [], any, "service files are not read, and one can select another database", ""),
    demand!("PGCHANNELBINDING", "channel_binding", ["disable", "prefer"], any, "channel binding is not supported", "prefer&sslmode=verify-full"),
    demand!("PGGSSENCMODE", "gssencmode", ["disable", "prefer"], any, "GSSAPI encryption is not supported", "disable&sslmode=verify-full"),
    demand!("PGREQUIREAUTH", "require_auth", [], any, "the method of authentication cannot be enforced", "&sslmode=verify-full"),
    demand!("PGREQUIREPEER", "requirepeer", [], is_socket, "the server's user cannot be checked", ""),
    demand!("PGSSLCERTMODE", "sslcertmode", ["allow"], may_encrypt, "the use of a client certificate cannot be enforced", "allow"),
    demand!("PGSSLCRL", "sslcrl", [], may_encrypt, "certificate revocation lists cannot be checked", ""),
    demand!("PGSSLCRLDIR", "sslcrldir", [], may_encrypt, "certificate revocation lists cannot be checked", ""),
    demand!("PGSSLSNI", "sslsni", ["1"], may_encrypt, "the host name is always sent in the TLS handshake", "1"),
    demand!("PGSSLMINPROTOCOLVERSION", "ssl_min_protocol_version", ["TLSv1", "TLSv1.1", "TLSv1.2"], may_encrypt, "TLS 1.2 is always offered", "TLSv1.2"),
    demand!("PGSSLMAXPROTOCOLVERSION", "ssl_max_protocol_version", ["TLSv1.3"], may_encrypt, "TLS 1.3 is always offered", "TLSv1.3"),
];

fn any(_: &PostgresConfig, _: &Host) -> bool {
    true
}

fn is_socket(_: &PostgresConfig, host: &Host) -> bool {
    matches!(host, Host::Unix { .. })
}

fn may_encrypt(config: &PostgresConfig, host: &Host) -> bool {
    config.ssl_mode_of(host) != SslMode::Disable
}

/// The value of a variable that is not empty. One that is not UTF-8 still counts as set.
pub(super) fn variable(name: &str) -> Option<String> {
    path_variable(name).map(|value| value.to_string_lossy().into_owned())
}

pub(crate) fn path_variable(name: &str) -> Option<PathBuf> {
    std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from)
}

fn default_file(name: &str) -> Option<PathBuf> {
    Some(libpq_directory()?.join(name)).filter(|path| path.exists())
}

impl PostgresConfig {
    /// Applies the environment, or refuses it.
    pub(crate) fn apply_environment(&mut self) -> Result<(), ConfigError> {
        self.refuse_other_database()?;
        if !self.hosts.iter().all(|host| is_socket(self, host)) {
            self.raise_ssl_mode()?;
        }
        for demand in DEMANDS {
            let value = self.default_of(demand.param, demand.variable);
            if value
                .is_some_and(|value| !demand.harmless.iter().any(|word| word.eq_ignore_ascii_case(&value)))
                && self.hosts.iter().any(|host| (demand.concerns)(self, host))
            {
                return Err(PARAMS.contradiction(demand.advice));
            }
        }
        if self.hosts.iter().any(|host| self.ca_file(host).is_some()) && default_file("root.crl").is_some() {
            return Err(PARAMS.contradiction(
                "~/.postgresql/root.crl exists, but certificate revocation lists cannot be checked: move it away, \
                 and give sslrootcert an authority that signed no revoked certificate",
            ));
        }
        Ok(())
    }

    /// The file of the only authorities that are trusted for `host`; none for the system's, or for no check.
    pub(crate) fn ca_file(&self, host: &Host) -> Option<PathBuf> {
        let implicit = || path_variable("PGSSLROOTCERT").or_else(|| default_file("root.crt"));
        match self.ssl_mode_of(host) {
            SslMode::Disable => None,
            _ if self.tls.ca.is_some() || self.system_roots => self.tls.ca.clone(),
            // Windows cannot use a file, and this mode needs no check.
            SslMode::Prefer => implicit().filter(|path| HAS_UNIX_SOCKETS && path.exists()),
            _ => implicit(),
        }
    }

    /// The value of the variable `name`, unless the URL has `param`.
    fn default_of(&self, param: &str, name: &str) -> Option<String> {
        variable(name).filter(|_| !self.stated.iter().any(|stated| stated == param))
    }

    fn refuse_other_database(&self) -> Result<(), ConfigError> {
        if self.default_of("dbname", "PGDATABASE").is_some_and(|database| database != self.database) {
            return Err(PARAMS.place(
                "the store URL names no database, so leasehold would use the role's name, and psql would use \
                 PGDATABASE: write the database that holds the leases, as in postgres://USER@HOST/DATABASE",
            ));
        }
        let is_other_port = match self.default_of("port", "PGPORT") {
            Some(port) => port.trim().parse() != Ok(Self::PORT),
            // Debian's psql derives the port from it.
            None => self.default_of("port", "PGCLUSTER").is_some(),
        };
        if is_other_port {
            return Err(PARAMS.place(
                "the store URL names no port, so leasehold would use 5432, and psql would follow PGPORT or \
                 PGCLUSTER: write the port of the server that holds the leases, as in postgres://USER@HOST:5432/DATABASE",
            ));
        }
        // sqlx also reads this variable, and only another address overrides it.
        let wanted = self.default_of("hostaddr", "PGHOSTADDR").map(|text| text.parse::<IpAddr>().ok());
        let fits = |host: &Host| host.address().is_some_and(|ip| wanted.is_none_or(|it| it == Some(ip)));
        if variable("PGHOSTADDR").is_some() && !self.hosts.iter().all(fits) {
            return Err(PARAMS.place(
                "PGHOSTADDR would replace the host of the store URL: unset it, or write the address of the server \
                 that holds the leases as hostaddr=ADDRESS",
            ));
        }
        Ok(())
    }

    fn raise_ssl_mode(&mut self) -> Result<(), ConfigError> {
        if self.tls.ca.is_none()
            && !self.system_roots
            && variable("PGSSLROOTCERT").as_deref() == Some("system")
        {
            if matches!(self.ssl_mode, Some(SslMode::Disable | SslMode::Prefer | SslMode::Require)) {
                return Err(PARAMS.contradiction(
                    "PGSSLROOTCERT=system asks for a verified certificate, and the store URL does not: unset it, \
                     or write sslmode=verify-full",
                ));
            }
            self.system_roots = true;
        }
        if self.ssl_mode.is_none() {
            self.local_ssl_mode = match variable("PGSSLMODE").as_deref() {
                None if variable("PGREQUIRESSL").is_some_and(|flag| flag.starts_with('1')) => {
                    SslMode::Require
                }
                None | Some("disable" | "allow" | "prefer") => SslMode::Prefer,
                // The second is node-postgres's.
                Some("require" | "no-verify") => SslMode::Require,
                Some("verify-ca") => SslMode::VerifyCa,
                Some("verify-full") => SslMode::VerifyFull,
                Some(_) => {
                    let expected = "disable, allow, prefer, require, verify-ca or verify-full";
                    return Err(PARAMS.bad_value("PGSSLMODE", expected));
                }
            };
        }
        Ok(())
    }
}
