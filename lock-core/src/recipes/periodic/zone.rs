//! Finds a time zone by its name, and the local one as the C library does.

use std::borrow::Cow;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use jiff::tz::TimeZone;

use crate::recipes::lock::InvalidLock;

/// The database's names for UTC, each also under `Etc/`.
const UTC_NAMES: [&str; 9] =
    ["UTC", "UCT", "Universal", "Zulu", "GMT", "GMT0", "GMT+0", "GMT-0", "Greenwich"];
const LOCALTIME: &str = "/etc/localtime";
/// Ends a cycle of symbolic links.
const LINKS_MAX: usize = 10;
/// What glibc assumes if `TZ` has a summer time without dates.
const DEFAULT_SUMMER: &str = "M3.2.0,M11.1.0";

/// The time zone of a job's calendar. See [`Lock::once_per_calendar`](crate::recipes::lock::Lock::once_per_calendar).
#[derive(Clone, Debug)]
pub struct Zone {
    pub(super) rules: TimeZone,
    name: Option<Cow<'static, str>>,
}

impl Zone {
    /// Coordinated Universal Time, which needs no time zone database.
    pub const UTC: Zone = Zone { rules: TimeZone::UTC, name: Some(Cow::Borrowed("UTC")) };

    /// The zone with this name in the host's time zone database, such as `Europe/Athens`. The names of UTC, such as
    /// `Etc/UTC`, need no database.
    ///
    /// # Errors
    /// [`InvalidLock::UnknownZone`].
    pub fn named(name: &str) -> Result<Self, InvalidLock> {
        Self::utc(name).or_else(|| Self::known(TimeZone::get(name).ok()?)).ok_or(InvalidLock::UnknownZone)
    }

    /// The zone of this process, as date(1) finds it: `TZ`, or else `/etc/localtime`, or else UTC.
    ///
    /// # Errors
    /// [`InvalidLock::NoLocalZone`] if the setting names a zone whose rules are missing. date(1) assumes UTC then, with
    /// which the job would skip days unnoticed.
    pub fn local() -> Result<Self, InvalidLock> {
        let found = match std::env::var_os("TZ") {
            _ if !cfg!(unix) => None,
            Some(setting) => setting.to_str().and_then(Self::of_setting),
            None => Self::of_setting(LOCALTIME),
        };
        // Windows, and databases in other places.
        found.or_else(|| Self::known(TimeZone::try_system().ok()?)).ok_or(InvalidLock::NoLocalZone)
    }

    /// The zone's name. A POSIX rule in `TZ` or a copied `/etc/localtime` has none.
    pub fn name(&self) -> Option<&str> {
        self.name.as_deref()
    }

    /// The rules come from the file that the setting leads to, whatever its name suggests.
    fn of_setting(setting: &str) -> Option<Self> {
        let setting = setting.strip_prefix(':').unwrap_or(setting);
        if setting.is_empty() {
            return Some(Self::UTC);
        }
        let database = std::env::var_os("TZDIR").filter(|directory| !directory.is_empty());
        let path = PathBuf::from(database.unwrap_or_else(|| "/usr/share/zoneinfo".into())).join(setting);
        let name = if setting.starts_with('/') { name_of(&path) } else { Some(setting.to_owned()) };
        let utc = name.as_deref().and_then(Self::utc);
        match path.metadata() {
            Ok(file) if file.is_file() && file.len() > 0 => {
                let rules = TimeZone::tzif(setting, &std::fs::read(path).ok()?).ok()?;
                // A mount on /etc/localtime follows the link, and so replaces the image's file for UTC.
                let is_utc = rules.to_offset(Timestamp::UNIX_EPOCH).seconds() == 0
                    && rules.following(Timestamp::UNIX_EPOCH).all(|change| change.offset().seconds() == 0);
                Some(Zone { rules, name: name.filter(|_| utc.is_none() || is_utc).map(Into::into) })
            }
            Err(error) if setting == LOCALTIME && error.kind() != ErrorKind::NotFound => None,
            _ if setting == LOCALTIME && name.is_none() => Some(Self::UTC),
            _ => utc.or_else(|| {
                let with_dates = |_| TimeZone::posix(&format!("{setting},{DEFAULT_SUMMER}"));
                Self::known(TimeZone::posix(setting).or_else(with_dates).ok()?)
            }),
        }
    }

    fn utc(name: &str) -> Option<Self> {
        let mut names = UTC_NAMES.into_iter().flat_map(|name| [name.to_owned(), format!("Etc/{name}")]);
        let name = names.find(|known| known.eq_ignore_ascii_case(name))?;
        Some(Zone { rules: TimeZone::UTC, name: Some(name.into()) })
    }

    fn known(rules: TimeZone) -> Option<Self> {
        let name = rules.iana_name().map(|name| name.to_owned().into());
        (!rules.is_unknown()).then_some(Zone { rules, name })
    }
}

/// The zone that `path`, or a link that it leads through, is named after.
fn name_of(path: &Path) -> Option<String> {
    std::iter::successors(Some(path.to_owned()), |link| Some(link.parent()?.join(link.read_link().ok()?)))
        .take(LINKS_MAX)
        .find_map(|path| Some(path.to_str()?.rsplit_once("zoneinfo/")?.1.to_owned()))
}
