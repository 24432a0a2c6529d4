//! The addresses of a cluster node, in the order in which they are tried.

use leasehold_backend_common::net::Transport;
use leasehold_core::{BackendError, ErrorKind};
use redis::Value;

use crate::config::{Node, RedisConfig};
use crate::conn::wire::Wire;
use crate::error::{Does, refused, strange};

/// The cluster's `cluster-preferred-endpoint-type`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Endpoint {
    Ip,
    Hostname,
    /// The host that was asked, with the node's own port.
    Unknown,
}

impl Endpoint {
    /// The kind of the first endpoint in an answer to `CLUSTER SLOTS`: `[[first, last, [endpoint, port, …], …], …]`.
    pub(super) fn preferred(slots: &Value) -> Option<Self> {
        let primary = slots.as_sequence()?.first()?.as_sequence()?.get(2)?;
        match primary.as_sequence()?.first()? {
            Value::Nil => Some(Endpoint::Unknown),
            Value::BulkString(text) => {
                let is_ip =
                    text.is_empty() || std::str::from_utf8(text).ok()?.parse::<std::net::IpAddr>().is_ok();
                Some(if is_ip { Endpoint::Ip } else { Endpoint::Hostname })
            }
            _ => None,
        }
    }
}

impl Node {
    pub(super) fn at(host: &str, port: u16) -> Self {
        Node { host: host.to_owned(), fallbacks: Vec::new(), port, id: None }
    }

    /// Reads `ip:port@bus[,hostname]` in an answer of the node at `asked`, which may not know its own IP address.
    pub(super) fn read(id: &str, address: &str, asked: &str, endpoint: Endpoint) -> Option<Self> {
        let (address, more) = address.split_once(',').unwrap_or((address, ""));
        let (ip, port) = address.split('@').next()?.rsplit_once(':')?;
        let ip = if ip.is_empty() { asked } else { ip };
        let name = more.split(',').next().filter(|name| !name.is_empty() && !name.contains('='));
        let host = match endpoint {
            Endpoint::Ip => ip,
            Endpoint::Hostname => name.unwrap_or(ip),
            Endpoint::Unknown => asked,
        };
        let mut node = Node::at(host, port.parse().ok()?);
        for other in name.into_iter().chain([ip]) {
            if !node.is_at(other, node.port) {
                node.fallbacks.push(other.to_owned());
            }
        }
        node.id = node.fallbacks.first().map(|_| id.to_owned());
        Some(node)
    }

    /// The answer to `CLUSTER NODES` of the server that `wire` leads to, unless it is not in this node's cluster.
    pub(crate) async fn members(
        &self,
        op: &'static str,
        wire: &Wire,
        way: &Transport,
        config: &RedisConfig,
    ) -> Result<String, BackendError> {
        let answer = wire.ask(op, way, config, &[redis::cmd("CLUSTER").arg("NODES").take()]).await?.pop();
        let text = answer.and_then(|answer| redis::from_redis_value::<String>(answer).ok());
        let text = text.ok_or_else(|| strange(op, Does::Read))?;
        if self.id.as_ref().is_none_or(|id| text.contains(id)) {
            return Ok(text);
        }
        let message = "an address that a cluster node announces leads to a server outside that cluster: check cluster-announce-ip and cluster-announce-hostname";
        Err(refused(op, ErrorKind::Unavailable, message))
    }

    pub(super) fn is_at(&self, host: &str, port: u16) -> bool {
        self.port == port && (self.host == host || self.fallbacks.iter().any(|other| other == host))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_preferred_address_comes_first() {
        for (address, endpoint, hosts) in [
            ("10.0.0.1:1@2,h", Endpoint::Ip, &["10.0.0.1", "h"][..]),
            ("10.0.0.1:1@2,h,shard-id=1", Endpoint::Hostname, &["h", "10.0.0.1"]),
            ("10.0.0.1:1@2,,shard-id=1", Endpoint::Hostname, &["10.0.0.1"]),
            ("10.0.0.1:1@2,h", Endpoint::Unknown, &["asked", "h", "10.0.0.1"]),
            (":1@2", Endpoint::Unknown, &["asked"]),
        ] {
            let Node { host, fallbacks, .. } =
                Node::read("id", address, "asked", endpoint).expect("an address");
            assert_eq!([vec![host], fallbacks].concat(), hosts, "{address} {endpoint:?}");
        }
    }
}
