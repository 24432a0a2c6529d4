//! One module per subcommand, with its arguments and its entry function `run`. No command imports another.
//!
//! To add one, register it in `Command` and `dispatch` (`lib.rs`), and give it a heading in `output/help.rs`.

pub(crate) mod acquire;
pub(crate) mod check;
pub(crate) mod completions;
pub(crate) mod conformance;
pub(crate) mod doctor;
pub(crate) mod elect;
pub(crate) mod epoch;
pub(crate) mod explain;
pub(crate) mod fence;
pub(crate) mod force_release;
pub(crate) mod gc;
pub(crate) mod history;
pub(crate) mod init;
pub(crate) mod inspect;
pub(crate) mod limit;
pub(crate) mod list;
pub(crate) mod man;
pub(crate) mod migrate;
pub(crate) mod periods;
pub(crate) mod release;
pub(crate) mod reset_periods;
pub(crate) mod revoke;
pub(crate) mod run;
pub(crate) mod step;
pub(crate) mod supervise;
pub(crate) mod timeline;
pub(crate) mod top;
pub(crate) mod version;
pub(crate) mod watch;
