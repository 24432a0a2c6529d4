//! The server of a comparison, and the requests that it has counted.

use std::net::SocketAddr;

use leasehold_testkit::Scratch;
use leasehold_testkit::etcd::{EtcdOptions, EtcdServer};
use leasehold_testkit::mysql::MysqlServer;
use leasehold_testkit::postgres::{PostgresOptions, PostgresServer};
use leasehold_testkit::redis::RedisServer;
use leasehold_testkit::zk::{ZkOptions, ZkServer};

use crate::memory::Failure;
use crate::postgres::log_to_disk;

pub(super) enum Server {
    Redis(RedisServer),
    Etcd(EtcdServer),
    Zk(ZkServer),
    Postgres { server: PostgresServer, _log: Scratch },
    Mysql(MysqlServer),
    Sqlite(Scratch),
    Memory,
}

impl Server {
    /// Connection limits are raised, because 64 clients of two libraries connect from one host.
    pub(super) fn start(store: &str) -> Result<Self, Failure> {
        Ok(match store {
            "redis" => Server::Redis(RedisServer::plain()?),
            "etcd" => Server::Etcd(EtcdOptions::new().on_disk(true).start()?),
            "zk" => Server::Zk(ZkOptions::stock().on_disk(true).line("maxClientCnxns=0").start()?),
            "postgres" => {
                let options = PostgresOptions::new().set("max_connections", "500");
                let server = options.set("shared_preload_libraries", "pg_stat_statements").start()?;
                server.sql("CREATE EXTENSION pg_stat_statements");
                Server::Postgres { _log: log_to_disk(&server)?, server }
            }
            "mysql" => {
                // MariaDB's defaults, in place of the tests' small sizes.
                let stock =
                    ["--innodb-buffer-pool-size=128M", "--innodb-log-file-size=96M"].map(String::from);
                Server::Mysql(MysqlServer::start_in(Scratch::new(), &stock)?)
            }
            "sqlite" => Server::Sqlite(Scratch::new()),
            _ => Server::Memory,
        })
    }

    pub(super) fn address(&self) -> Option<SocketAddr> {
        match self {
            Server::Redis(server) => Some(server.addr()),
            Server::Etcd(server) => Some(server.addr()),
            Server::Zk(server) => Some(server.addr()),
            Server::Postgres { server, .. } => Some(server.addr()),
            Server::Mysql(server) => Some(server.addr()),
            Server::Sqlite(_) | Server::Memory => None,
        }
    }

    pub(super) fn url(&self) -> String {
        match self {
            Server::Redis(server) => server.url(),
            Server::Etcd(server) => format!("etcd://{}/bench", server.addr()),
            Server::Zk(server) => format!("zk://{}/bench", server.addr()),
            Server::Postgres { server, .. } => format!("postgres://postgres@{}/postgres", server.addr()),
            Server::Mysql(server) => format!("mysql://root@{}/app", server.addr()),
            Server::Sqlite(dir) => format!("sqlite://{}", dir.join("leases.db").display()),
            Server::Memory => "memory://peers".to_owned(),
        }
    }

    /// None where they are not counted.
    pub(super) fn requests(&self) -> Result<Option<u64>, Failure> {
        Ok(Some(match self {
            Server::Redis(server) => ["evalsha", "eval", "subscribe", "unsubscribe", "ping"]
                .iter()
                .map(|command| server.calls(command))
                .sum(),
            Server::Etcd(server) => server.metric("grpc_server_msg_received_total"),
            Server::Zk(server) => server.number("zk_packets_received"),
            Server::Postgres { server, .. } => {
                server.sql("SELECT sum(calls) FROM pg_stat_statements").trim().parse()?
            }
            Server::Mysql(_) | Server::Sqlite(_) | Server::Memory => return Ok(None),
        }))
    }
}
