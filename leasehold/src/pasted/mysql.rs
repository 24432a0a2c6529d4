//! The connection strings of MySQL's clients.

use leasehold_backend_common::boolean;

use super::postgres::{folded, libpq_name, npgsql_pairs};
use super::{Options, encoded, endpoint};
use crate::UrlError;

const FORM: &str = "mysql://user:password@host:3306/database?sslmode=verify-full";

/// Our name of an option, and its names in ADO.NET and PDO, as [`folded`]. The options without a name affect only the
/// application's own pool and queries.
const OPTIONS: &[(&str, &str)] = &[
    ("host", "host server datasource address addr networkaddress"),
    ("port", "port"),
    ("database", "database dbname initialcatalog"),
    ("user", "user userid username uid"),
    ("password", "password pwd"),
    ("socket", "unixsocket"),
    ("namespace", "namespace"),
    ("sslmode", "sslmode"),
    ("tls_ca", "sslca cacertificatefile"),
    ("tls_cert", "sslcert"),
    ("tls_key", "sslkey"),
    ("connectTimeout", "connecttimeout connectiontimeout"),
    (
        "",
        "charset characterset pooling minpoolsize minimumpoolsize maxpoolsize maximumpoolsize connectionlifetime \
         connectionidletimeout connectionreset defaultcommandtimeout commandtimeout keepalive persistsecurityinfo \
         allowuservariables allowpublickeyretrieval allowzerodatetime convertzerodatetime treattinyasboolean \
         useaffectedrows guidformat oldguids autoenlist applicationname",
    ),
];

fn our_name(key: &str) -> Option<&'static str> {
    let key = folded(key.trim());
    OPTIONS.iter().find(|(_, theirs)| theirs.split(' ').any(|name| name == key)).map(|(ours, _)| *ours)
}

/// Whether `text` has a host, and an option or an SSL mode that only MySQL's drivers know. Otherwise it is Npgsql's.
pub(super) fn is_ado_net(text: &str) -> bool {
    let pairs = npgsql_pairs(text).unwrap_or_default();
    let is_only_mysql = |(key, value): &(&str, String)| match our_name(key) {
        Some("sslmode") => matches!(&*folded(value), "none" | "disabled" | "preferred" | "required"),
        // Other databases use these too.
        None | Some("host" | "database" | "connectTimeout") => false,
        Some(_) => libpq_name(key).is_none(),
    };
    pairs.iter().any(|(key, _)| our_name(key) == Some("host")) && pairs.iter().any(is_only_mysql)
}

/// `Server=h;Database=d;Uid=u` (ADO.NET), or what follows `mysql:` in PDO's `mysql:host=h;dbname=d`.
pub(super) fn keywords(text: &str) -> Result<String, UrlError> {
    let malformed = |_| {
        UrlError::Shape(
            "the connection string is malformed: quote values that contain ';', or write mysql://user:password@host/database",
        )
    };
    let mut options = Options::default();
    for (position, (key, value)) in (1..).zip(npgsql_pairs(text).map_err(malformed)?) {
        // After a missing `;`, another value would show the password.
        let name = our_name(key).filter(|name| *name == "password" || !value.contains('='));
        match (name.ok_or(UrlError::UnsupportedOption { position, form: FORM })?, &*folded(&value)) {
            ("", _) => {}
            ("sslmode", "none") => options.set("sslmode", "disable"),
            ("sslmode", "verifyca" | "verifyfull") => options.set("sslmode", "verify-full"),
            ("connectTimeout", seconds) => options.set("connectTimeout", &format!("{seconds}s")),
            (name, _) => options.set(name, &value),
        }
    }
    let mut server = options.take("host").unwrap_or_else(|| "localhost".to_owned());
    if server.starts_with('/') {
        options.set("socket", &std::mem::replace(&mut server, "localhost".to_owned()));
    } else if server.parse::<std::net::Ipv6Addr>().is_ok() {
        server = format!("[{server}]");
    }
    if let Some(port) = options.take("port") {
        server = format!("{server}:{port}");
    }
    if endpoint(&server).is_none() {
        return Err(UrlError::Shape(
            "the connection string must name one host and port, those of the primary: write mysql://user@host:3306/database",
        ));
    }
    let database = encoded(&options.take("database").unwrap_or_default());
    Ok(format!("mysql://{}{server}/{database}{}", options.take_user_info(), options.query()))
}

/// What follows `jdbc:mysql:` or `jdbc:mariadb:`.
pub(super) fn jdbc(driver: &str, rest: &str) -> Result<String, UrlError> {
    if rest.starts_with("//") {
        let check = if implies_verification(driver, rest) { "&verifyServerCertificate=true" } else { "" };
        return Ok(format!("mysql:{rest}{check}"));
    }
    Err(UrlError::Shape(
        "leases need the primary, not a failover or balancing mode: write mysql://user@host/database",
    ))
}

/// MariaDB's Connector/J verifies the server with `useSSL=true`, unless another parameter decides. MySQL's does not.
fn implies_verification(driver: &str, rest: &str) -> bool {
    let query = rest.split_once('?').map_or("", |(_, query)| query);
    let value = |name: &str| {
        let mut pairs = query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        pairs.find(|(key, _)| folded(key).replace('-', "") == name).map(|(_, value)| value)
    };
    (driver.eq_ignore_ascii_case("mariadb") || value("permitmysqlscheme").is_some())
        && value("usessl").and_then(boolean) == Some(true)
        && ["sslmode", "trustservercertificate", "verifyservercertificate"]
            .into_iter()
            .all(|name| value(name).is_none())
}

/// `user:password@tcp(host:3306)/database?name=value` or `…@unix(/path)/…`, as Go's driver takes it. The password is not
/// encoded, except after the `mysql://` that golang-migrate puts in front.
pub(super) fn go_dsn(text: &str) -> Option<String> {
    // `tcp` may be left out. The port then tells the form from a password or a path that contains `@(`.
    let bare = text.rsplit_once("@(").filter(|(_, rest)| {
        matches!(rest.split_once(")/").and_then(|(server, _)| endpoint(server)), Some((_, Some(_))))
    });
    let (login, rest) = text.rsplit_once("@tcp(").or_else(|| text.rsplit_once("@unix(")).or(bare)?;
    let (server, path) = rest.split_once(")/")?;
    let login = match (login.strip_prefix("mysql://"), login.split_once(':')) {
        (Some(login), _) => login.to_owned(),
        _ if login.contains("://") => return None,
        (_, Some((user, password))) => format!("{}:{}", encoded(user), encoded(password)),
        _ => encoded(login),
    };
    if !server.starts_with('/') {
        return Some(format!("mysql://{login}@{server}/{path}"));
    }
    let separator = if path.contains('?') { '&' } else { '?' };
    Some(format!("mysql://{login}@localhost/{path}{separator}socket={}", encoded(server)))
}
