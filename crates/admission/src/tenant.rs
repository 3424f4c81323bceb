//! Who sends a request, and how urgent it is.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};

use bitacora_types::PrincipalName;

/// The clients that have one fair share together.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Tenant {
    /// All clients without a valid token, on a node that requires one.
    Anonymous,
    /// The nodes of the cluster. They are never refused memory or sockets, and never evicted.
    Node,
    /// The clients whose token has this name.
    Token(PrincipalName),
    /// The clients whose certificate has this name.
    Certificate(PrincipalName),
    /// The clients at this address, on a node that requires no token.
    Address(IpAddr),
}

impl From<IpAddr> for Tenant {
    /// IPv6 addresses are reduced to their /64 prefix, because one host may have all of it.
    fn from(address: IpAddr) -> Self {
        Self::Address(match address.to_canonical() {
            IpAddr::V6(host) if !host.is_loopback() => {
                Ipv6Addr::from_bits(host.to_bits() >> 64 << 64).into()
            }
            host => host,
        })
    }
}

impl From<PrincipalName> for Tenant {
    fn from(name: PrincipalName) -> Self {
        if name.is_certificate() {
            Self::Certificate(name)
        } else {
            Self::Token(name)
        }
    }
}

impl Tenant {
    /// Parses the text that `Display` gives for a token, a certificate or an address.
    pub fn parse_client(text: &str) -> Option<Self> {
        match text.split_once(':')? {
            ("token", name) => name.parse().ok().map(Self::Token),
            ("cert", _) => text.parse().ok().map(Self::Certificate),
            ("address", address) => address.parse::<IpAddr>().ok().map(Self::from),
            _ => None,
        }
    }
}

impl fmt::Display for Tenant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Anonymous => f.write_str("anonymous"),
            Self::Node => f.write_str("node"),
            Self::Token(name) => write!(f, "token:{name}"),
            Self::Certificate(name) => name.fmt(f),
            Self::Address(address) => write!(f, "address:{address}"),
        }
    }
}

/// The priority of a request. A class never waits behind a lower one, and has a reserve of memory
/// and sockets that lower ones cannot use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Class {
    /// Holds resources for long: watches, streams and lock waiters.
    LongLived,
    /// Reads and writes.
    Regular,
    /// Releases resources or prevents their loss, like unlock and keep-alive; or monitors the node.
    Critical,
}

impl Class {
    /// Its name between nodes.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::LongLived => "long_lived",
            Self::Regular => "regular",
            Self::Critical => "critical",
        }
    }

    /// The class with this name.
    pub fn from_name(name: &str) -> Option<Self> {
        [Self::LongLived, Self::Regular, Self::Critical]
            .into_iter()
            .find(|class| class.as_str() == name)
    }

    /// Up to which total this class may fill a pool.
    pub(crate) const fn limit(self, capacity: u64) -> u64 {
        match self {
            Self::LongLived => capacity - capacity / 4,
            Self::Regular => capacity - capacity / 8,
            Self::Critical => capacity,
        }
    }
}
