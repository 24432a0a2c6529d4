//! Real ZooKeeper servers for one test: private, known by their processes, frozen and killed at will; alone, or three
//! of them as an ensemble.
//!
//! 1. [`ZkOptions`] say how a server is to run; [`ZkOptions::start`] reserves its ports, looks that nobody answers on
//!    them, and starts Java in an empty directory so that it dies with the test process.
//! 2. A server is ready when it tells its mode (`srvr`), which it does not before it serves, and when the kernel's
//!    tables show the very process that was started listening on its ports.
//! 3. [`ZkServer::freeze`], [`kill`](ZkServer::kill), [`restart`](ZkServer::restart) do to it what machines do.
//! 4. [`ZkEnsemble`] is three servers that elect a leader, and finds out who it is.
//! 5. Dropped, each server is killed by its own pid, reaped, and its directory removed.
//!
//! What can go wrong, and where it is handled:
//! * Another server sits on a port: [`StartError::NoPort`], before anything is started.
//! * Another process answers all the same: [`StartError::NotOurs`].
//! * Java or its archives are missing, it ends, or never gets ready: typed, with the end of its log.

mod ensemble;
mod options;
mod server;

pub use crate::redis::StartError;
pub use ensemble::ZkEnsemble;
pub use options::ZkOptions;
pub use server::{ZkServer, class_path, is_installed};
