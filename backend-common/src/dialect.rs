//! Translates the URL parameters of other clients into a store's own, by a table that each backend supplies.
//!
//! A parameter is honoured, or refused with what to write instead. A table may ignore only tuning that has no bearing on
//! security or on who excludes whom. A setting that is given two different values is refused. Errors never contain a value.

use std::time::Duration;

use crate::params::{Param, Params, boolean};
use crate::{ConfigError, Secret, timeout};

/// The parameters of one store, and those of other clients that it understands.
#[derive(Clone, Copy, Debug)]
pub struct Dialect {
    /// The store's own parameters. They match exactly, and before the table.
    pub params: Params,
    /// How names match the table.
    pub spelling: Spelling,
    /// The parameters of other clients.
    pub table: Table,
}

/// Names and their meaning. With [`Spelling::Loose`], `*word` stands for every name that contains the word.
pub type Table = &'static [(&'static [&'static str], Meaning)];

/// How names match a [`Table`].
#[derive(Clone, Copy, Debug)]
pub enum Spelling {
    /// Byte for byte.
    Exact,
    /// Case, `.`, `_`, `-` and an optional prefix do not count.
    Loose {
        /// In lower case; empty for none.
        prefix: &'static str,
    },
}

/// What a parameter of another client means to a store.
#[derive(Clone, Copy, Debug)]
pub enum Meaning {
    /// Another name of this parameter of the store.
    Alias(&'static str),
    /// Another name of this timeout. A longer one than [`timeout::MAX`] is lowered.
    Timeout(&'static str, Unit),
    /// The default of this timeout, with an upper limit. Zero or less means no limit, which a lease cannot afford: the
    /// store's default stays.
    DefaultTimeout(&'static str, Unit, Duration),
    /// The user.
    User,
    /// `USER` or `USER:PASSWORD`.
    Login,
    /// The password.
    Password,
    /// A boolean that switches TLS on.
    Tls,
    /// A boolean that switches TLS off.
    NoTls,
    /// `https` or `http`.
    HttpScheme,
    /// The backend reads it, under the name in the table.
    Custom,
    /// The backend reads it, under this name.
    CustomAs(&'static str),
    /// Tuning of the other client.
    Ignored,
    /// Ignored if the value is empty or one of these, and otherwise refused with this advice.
    Only(&'static [&'static str], &'static str),
    /// Refused with this advice.
    Refused(&'static str),
    /// Belongs in the hosts or the path of the URL, as this advice says.
    Misplaced(&'static str),
}

/// The unit of a timeout that is a bare number.
#[derive(Clone, Copy, Debug)]
pub enum Unit {
    /// Seconds.
    Seconds,
    /// Milliseconds.
    Millis,
    /// Seconds if [`is_seconds_by_size`], and otherwise milliseconds.
    BySize,
    /// Clients disagree, so a bare number is an error.
    Required,
}

/// The login and the parameters of a URL, in the store's own terms.
#[derive(Debug)]
pub struct Translated {
    /// From the user information or from a parameter.
    pub user: Option<String>,
    /// From the user information or from a parameter.
    pub password: Option<Secret>,
    /// Whether the parameters switch TLS on or off.
    pub tls: Option<bool>,
    /// The store's own and the custom parameters. Apply them in order, because the defaults of timeouts come first.
    pub params: Vec<Param<String>>,
}

impl Dialect {
    /// Whether `name` is in the table, and not one of the store's own parameters.
    pub fn is_foreign(&self, name: &str) -> bool {
        !self.params.known().contains(&name) && self.lookup(name).is_some()
    }

    /// The store's own parameter for which `name` is another client's name.
    pub fn alias_of(&self, name: &str) -> Option<&'static str> {
        match self.lookup(name)? {
            (_, Meaning::Alias(own) | Meaning::Timeout(own, _)) => Some(own),
            _ => None,
        }
    }

    fn lookup(&self, name: &str) -> Option<(&'static str, Meaning)> {
        let mut entries =
            self.table.iter().flat_map(|(names, meaning)| names.iter().map(|known| (*known, *meaning)));
        let Spelling::Loose { prefix } = self.spelling else {
            return entries.find(|(known, _)| *known == name);
        };
        let fold = |name: &str| name.replace(['.', '_', '-'], "").to_ascii_lowercase();
        let folded = fold(name);
        let matches = entries.filter(|(known, _)| match known.strip_prefix('*') {
            Some(word) => folded.contains(word),
            None => fold(known) == folded.strip_prefix(prefix).unwrap_or(&folded),
        });
        // `socket_timeout` and `socketTimeout` belong to different clients, and differ in their unit.
        matches.min_by_key(|(known, _)| known.contains('_') != name.contains('_'))
    }

    /// Translates a URL's user information and parameters.
    ///
    /// # Errors
    /// [`ConfigError`] for a parameter that is unknown, refused or invalid, or that contradicts another.
    pub fn translate<K: AsRef<str>, V: AsRef<str>>(
        &self,
        login: Option<(String, Option<String>)>,
        params: impl IntoIterator<Item = (K, V)>,
    ) -> Result<Translated, ConfigError> {
        let (user, password) = login.unwrap_or_default();
        let user = Some(user).filter(|user| !user.is_empty());
        let mut url = Translated { user, password: password.map(Secret::new), tls: None, params: Vec::new() };
        let mut defaults = Vec::new();
        let params: Vec<(K, V)> = params.into_iter().collect();
        let mut given = Vec::new();
        for (name, value) in params.iter().map(|(name, value)| (name.as_ref(), value.as_ref())) {
            let own = self.params.known().iter().find(|own| **own == name);
            let entry = own.map(|own| (*own, Meaning::Alias(own))).or_else(|| self.lookup(name));
            let (known, meaning) = entry.ok_or_else(|| self.params.unknown(name))?;
            if let Meaning::Alias(setting) | Meaning::Timeout(setting, _) = meaning {
                if given.iter().any(|&(other, was)| other == setting && was != value) {
                    return Err(self.params.conflict(setting));
                }
                given.push((setting, value));
            }
            let param = self.apply(meaning, &self.params.param(known, value), &mut url)?;
            match meaning {
                Meaning::DefaultTimeout(..) => defaults.extend(param),
                _ => url.params.extend(param),
            }
        }
        url.params = defaults.into_iter().chain(url.params).collect();
        Ok(url)
    }

    /// Records a login or a TLS switch in `url`. Returns the parameter that the backend has to read, if any.
    fn apply(
        &self,
        meaning: Meaning,
        param: &Param<&str>,
        url: &mut Translated,
    ) -> Result<Option<Param<String>>, ConfigError> {
        let value = param.value();
        let renamed = |name| Ok(Some(self.params.param(name, value.to_owned())));
        let millis = |name, time: Duration| Some(self.params.param(name, format!("{}ms", time.as_millis())));
        match meaning {
            Meaning::Alias(name) | Meaning::CustomAs(name) => return renamed(name),
            Meaning::Custom => return renamed(param.name()),
            Meaning::Timeout(name, unit) => {
                return Ok(millis(name, duration(param, unit)?.min(timeout::MAX)));
            }
            Meaning::DefaultTimeout(name, unit, max) => {
                let time = duration(param, unit)?;
                return Ok(millis(name, time.clamp(timeout::MIN, max)).filter(|_| !time.is_zero()));
            }
            Meaning::Login if value.contains(':') => {
                let (user, password) = value.split_once(':').unwrap_or_default();
                self.set_user(url, user)?;
                self.set_password(url, password)?;
            }
            Meaning::User | Meaning::Login => self.set_user(url, value)?,
            Meaning::Password => self.set_password(url, value)?,
            Meaning::Tls => self.set_tls(url, param.flag()?)?,
            Meaning::NoTls => self.set_tls(url, !param.flag()?)?,
            Meaning::HttpScheme => {
                self.set_tls(url, param.choice(&[("https", true), ("http", false)], "http or https")?)?;
            }
            Meaning::Ignored => {}
            Meaning::Only(harmless, _) if value.is_empty() || harmless.contains(&value) => {}
            Meaning::Only(harmless, _)
                if harmless.iter().filter_map(|word| boolean(word)).any(|on| boolean(value) == Some(on)) => {}
            Meaning::Only(_, why) | Meaning::Refused(why) => return Err(self.params.contradiction(why)),
            Meaning::Misplaced(why) => return Err(self.params.place(why)),
        }
        Ok(None)
    }

    fn set_user(&self, url: &mut Translated, user: &str) -> Result<(), ConfigError> {
        if url.user.replace(user.to_owned()).is_some_and(|other| !other.is_empty() && other != user) {
            return Err(self.params.contradiction("the store URL names two users: keep one"));
        }
        Ok(())
    }

    fn set_password(&self, url: &mut Translated, password: &str) -> Result<(), ConfigError> {
        if url.password.replace(Secret::new(password)).is_some_and(|other| other.expose() != password) {
            return Err(self.params.contradiction("the store URL gives two passwords: keep one"));
        }
        Ok(())
    }

    fn set_tls(&self, url: &mut Translated, on: bool) -> Result<(), ConfigError> {
        if url.tls.replace(on) == Some(!on) {
            return Err(self.params.contradiction(TLS_CONFLICT));
        }
        Ok(())
    }

    /// Whether connections use TLS, given what the scheme says.
    ///
    /// # Errors
    /// [`ConfigError::Contradiction`] if the scheme asks for TLS and a parameter switches it off.
    pub fn is_encrypted(&self, url: &Translated, by_scheme: bool) -> Result<bool, ConfigError> {
        match url.tls {
            Some(false) if by_scheme => Err(self.params.contradiction(TLS_CONFLICT)),
            tls => Ok(tls.unwrap_or(by_scheme)),
        }
    }
}

const TLS_CONFLICT: &str = "the store URL switches TLS both on and off: remove the parameter that is wrong";

/// Whether a bare number of unknown unit is seconds: no client has a timeout below 100 ms or above 100 s.
pub fn is_seconds_by_size(number: f64) -> bool {
    number < 100.0
}

/// A timeout as other clients write it: a decimal number, with or without a unit, or Go's `1m30s`. A negative one is zero.
///
/// # Errors
/// [`ConfigError::BadValue`].
pub fn duration<V: AsRef<str>>(param: &Param<V>, bare: Unit) -> Result<Duration, ConfigError> {
    let bad = || param.bad("a time with a unit; or write op_timeout=2s or connect_timeout=2s");
    let millis = match (param.value().parse::<f64>().ok().filter(|number| number.is_finite()), bare) {
        (None, _) => sum_millis(param.value()).ok_or_else(bad)?,
        (Some(_), Unit::Required) => return Err(bad()),
        (Some(number), Unit::Seconds) => number * 1_000.0,
        (Some(number), Unit::BySize) if is_seconds_by_size(number) => number * 1_000.0,
        (Some(number), Unit::Millis | Unit::BySize) => number,
    };
    Duration::try_from_secs_f64(millis.max(0.0) / 1_000.0).map_err(|_| bad())
}

/// The milliseconds in one or more numbers that each have a unit.
fn sum_millis(text: &str) -> Option<f64> {
    let (sign, mut rest) = text.strip_prefix('-').map_or((1.0, text), |rest| (-1.0, rest));
    let mut sum = 0.0;
    loop {
        let (number, tail) = rest.split_at(rest.find(['h', 'm', 's', 'H', 'M', 'S'])?);
        rest = tail.trim_start_matches(|c: char| c.is_ascii_alphabetic());
        let unit = crate::params::unit_millis(&tail[..tail.len() - rest.len()])?;
        sum += number.parse::<f64>().ok().filter(|number| *number >= 0.0)? * f64::from(unit);
        if rest.is_empty() {
            return Some(sign * sum);
        }
    }
}

/// Splits `host`, `host:port` or `[v6]:port`, and keeps the brackets. None for any other text.
pub fn endpoint(text: &str) -> Option<(&str, Option<u16>)> {
    let (host, port) = match text.rsplit_once(':').filter(|_| !text.ends_with(']')) {
        Some((host, port)) => (host, Some(port.parse().ok()?)),
        None => (text, None),
    };
    let is_host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
        None => !host.is_empty() && host.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b)),
    };
    is_host.then_some((host, port))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: Table = &[
        (&["ca_file"], Meaning::Alias("tls_ca")),
        (&["socketTimeout"], Meaning::Timeout("op_timeout", Unit::Millis)),
        (&["socket_timeout"], Meaning::Timeout("op_timeout", Unit::Seconds)),
        (&["read_timeout"], Meaning::DefaultTimeout("op_timeout", Unit::BySize, Duration::from_secs(5))),
        (&["ssl", "tls"], Meaning::Tls),
        (&["user"], Meaning::Login),
        (&["password"], Meaning::Password),
        (&["*sasl"], Meaning::Refused("no SASL")),
    ];

    fn translate(query: &str) -> Result<Translated, ConfigError> {
        let params = Params::new("test", &["tls_ca", "op_timeout"]);
        let dialect = Dialect { params, spelling: Spelling::Loose { prefix: "test" }, table: TABLE };
        dialect.translate(None, query.split('&').map(|pair| pair.split_once('=').expect("a pair")))
    }

    /// The parameter that the backend reads last.
    fn last(query: &str) -> Option<String> {
        let param = translate(query).expect(query).params.pop()?;
        Some(format!("{}={}", param.name(), param.value()))
    }

    #[test]
    fn names_and_timeouts_are_translated() {
        for (query, own) in [
            ("Test.CA-File=a", Some("tls_ca=a")),
            ("SOCKET_TIMEOUT=1.5", Some("op_timeout=1500ms")),
            ("socket-timeout=300", Some("op_timeout=300ms")),
            ("socketTimeout=0.3S", Some("op_timeout=300ms")),
            ("socketTimeout=1h", Some("op_timeout=60000ms")),
            ("socketTimeout=0m1s500ms", Some("op_timeout=1500ms")),
            ("read_timeout=-1m30s", None),
            ("read_timeout=99", Some("op_timeout=5000ms")),
            ("read_timeout=100", Some("op_timeout=100ms")),
            ("read_timeout=-1", None),
            ("op_timeout=9s&read_timeout=1", Some("op_timeout=9s")),
        ] {
            assert_eq!(last(query).as_deref(), own, "{query}");
        }
        for query in [
            "socketTimeout=5M",
            "socketTimeout=inf",
            "socketTimeout=1m30",
            "socketTimeout=1d",
            "x.SASL.y=1",
            "TLS_CA=a",
        ] {
            assert!(translate(query).is_err(), "{query}");
        }
    }

    #[test]
    fn two_values_for_one_setting_are_refused() {
        for query in ["ca_file=hunter2&tls_ca=b", "tls_ca=b&ca_file=hunter2", "tls_ca=hunter2&tls_ca=b"] {
            let error = translate(query).expect_err(query);
            assert!(matches!(error, ConfigError::Conflict { setting: "tls_ca", .. }), "{error}");
            assert!(
                error.to_string().contains("tls_ca") && !error.to_string().contains("hunter2"),
                "{error}"
            );
        }
        assert!(translate("op_timeout=1s&socket_timeout=2").is_err());
        assert_eq!(last("ca_file=a&tls_ca=a").as_deref(), Some("tls_ca=a"));
    }

    #[test]
    fn no_parameter_overrides_tls_or_a_password() {
        for query in ["ssl=yes&tls=no", "ssl=no&tls=yes", "user=u:hunter2&password=other"] {
            let error = translate(query).expect_err(query);
            assert!(!error.to_string().contains("hunter2"), "{error}");
        }
    }
}
