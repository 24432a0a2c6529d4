//! What commands work with: option values, configuration, the connection to a store, and the job around this process.

pub(crate) mod admin;
pub(crate) mod admission;
pub(crate) mod child;
pub(crate) mod command_line;
pub(crate) mod config;
pub(crate) mod connect;
pub(crate) mod history;
pub(crate) mod in_job;
pub(crate) mod job_env;
pub(crate) mod marks;
pub(crate) mod outage;
pub(crate) mod recovery;
pub(crate) mod registry;
pub(crate) mod step_log;
pub(crate) mod step_spool;
pub(crate) mod suggest;
pub(crate) mod timing;
pub(crate) mod toml_file;
pub(crate) mod values;
