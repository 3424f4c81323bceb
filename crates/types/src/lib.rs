//! Validated types for names, numbers, keys and values.
//!
//! All modules use them. A value of one of these types is always valid, so input is checked once,
//! where it enters the program.

mod hidden;
mod json;
mod key;
mod message;
mod number;
mod shell;
mod syntax;
mod text;
mod timeline;
mod token;
mod typed;
mod value;

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::num::NonZeroU64;
use std::str::FromStr;
use std::sync::Arc;

pub use self::hidden::{escape_hidden, is_hidden};
pub use self::json::{JsonError, check_json, is_json};
pub use self::key::Key;
pub use self::message::Message;
pub use self::number::{narrow, subtract};
pub use self::shell::ShellCommand;
pub use self::syntax::Syntax;
pub use self::text::{
    TEXT_FILE_MAX_BYTES, TextError, decode_stream, decode_text, read_bytes, read_pem, read_text,
};
pub use self::timeline::{
    ErasedKey, Removals, RestoreRecord, Timeline, TimelineEnd, TimelineId, TimelineOrigin,
};
pub use self::token::{PREFIXES_MAX, Prefix, PrincipalName, Right, Rights, TokenId, TokenName};
pub use self::typed::{
    format_duration, is_quoted, parse_duration, parse_index, parse_path, parse_size, whole_ms,
};
pub use self::value::{Content, IndexEntry, KeyEntry, KeyMetadata, Value, ValueRef};

/// Maximum length of a key in bytes.
pub const KEY_MAX_BYTES: usize = 4096;
/// Maximum length of a value in bytes.
pub const VALUE_MAX_BYTES: usize = 3 << 19;
/// Maximum size of a file that becomes one value. UTF-16 may take twice the bytes, and has a mark.
pub const VALUE_FILE_MAX_BYTES: u64 = 2 * VALUE_MAX_BYTES as u64 + 2;
/// Maximum size of a request body that a node can be configured to accept.
pub const BODY_MAX_BYTES: u64 = 64 << 20;
/// Maximum length of a [`WriteId`] in bytes.
pub const WRITE_ID_MAX_BYTES: usize = 128;
/// Maximum length of a node name in bytes, as for a DNS label.
pub const NODE_NAME_MAX_BYTES: usize = 63;

/// The addresses that the name `localhost` resolves to, in order. 127.0.0.1 comes first, because a
/// node listens there by default. Most systems resolve it to `::1` first, where another program may
/// use the port (on macOS one uses port 5000).
pub const LOCALHOST: [SocketAddr; 2] = [
    SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0),
    SocketAddr::new(IpAddr::V6(Ipv6Addr::LOCALHOST), 0),
];

/// Maximum length of a node URL in bytes. A DNS name has at most 253.
pub const NODE_URL_MAX_BYTES: usize = 512;

impl From<ValidationError> for String {
    fn from(invalid: ValidationError) -> Self {
        invalid.to_string()
    }
}

/// Defines an enum whose values have names.
#[macro_export]
macro_rules! names {
    ($(#[$meta:meta])* $name:ident { $($(#[$doc:meta])* $value:ident = $text:literal,)+ }) => {
        $(#[$meta])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum $name { $($(#[$doc])* #[doc = concat!("`", $text, "`")] $value,)+ }

        impl $name {
            /// Every value.
            pub const ALL: &'static [Self] = &[$(Self::$value,)+];

            /// The name.
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$value => $text,)+ }
            }
        }

        $crate::json_string!($name, {"type": "string", "enum": [$($text,)+]});
    };
}

/// Serializes a type as the result of its `as_str`, with this JSON schema.
#[macro_export]
macro_rules! json_string {
    ($name:ident, $schema:tt) => {
        const _: () = {
            use $crate::__private::{schemars as schema, serde as ser};

            impl ser::Serialize for $name {
                fn serialize<S: ser::Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
                    out.serialize_str(self.as_str())
                }
            }

            impl schema::JsonSchema for $name {
                fn schema_name() -> ::std::borrow::Cow<'static, str> {
                    stringify!($name).into()
                }

                fn json_schema(_: &mut schema::SchemaGenerator) -> schema::Schema {
                    schema::json_schema!($schema)
                }
            }
        };
    };
}

/// For the macros.
#[doc(hidden)]
pub mod __private {
    pub use {schemars, serde};
}

json_string!(NodeName, {"type": "string", "maxLength": NODE_NAME_MAX_BYTES});
json_string!(PrincipalName, {"type": "string", "maxLength": PrincipalName::MAX_BYTES});
json_string!(TokenName, {"type": "string", "maxLength": NODE_NAME_MAX_BYTES});

/// Why a value was refused. The text says what is allowed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ValidationError {
    #[error("a key must have at least one byte")]
    KeyEmpty,
    #[error("a key may have at most {KEY_MAX_BYTES} bytes; this one has {0}")]
    KeyTooLong(usize),
    #[error("a value may have at most {VALUE_MAX_BYTES} bytes; this one has {0}")]
    ValueTooLong(usize),
    #[error("a content type is text like application/json, of at most 255 bytes")]
    ContentType,
    #[error(
        "a node name has 1 to {NODE_NAME_MAX_BYTES} characters of a-z A-Z 0-9 . _ -; found {0:?}"
    )]
    NodeName(String),
    #[error(
        "a token name has 1 to {NODE_NAME_MAX_BYTES} characters of a-z A-Z 0-9 . _ -; found {0:?}"
    )]
    TokenName(String),
    #[error("a token may have at most {PREFIXES_MAX} prefixes; this one has {0}")]
    TooManyPrefixes(usize),
    #[error(
        "an Idempotency-Key has 1 to {WRITE_ID_MAX_BYTES} characters of a-z A-Z 0-9 - _ ~ . : and \
         not only dots; found {0:?}"
    )]
    WriteId(String),
    #[error(
        "a message is one line of text, of 1 to {} bytes in UTF-8",
        Message::MAX_BYTES
    )]
    Message,
    #[error("a cluster id has 32 hexadecimal digits; found {0:?}")]
    ClusterId(String),
    #[error("{0:?} is not a node URL like http://host:port: {1}")]
    NodeUrl(String, &'static str),
    #[error("a node URL may have at most {NODE_URL_MAX_BYTES} bytes; this one has {0}")]
    NodeUrlTooLong(usize),
    #[error("{0:?} is not the id of a lease: 1 to 16 hexadecimal digits, not all zero")]
    LeaseId(String),
    #[error("{0:?} is not a duration like 500ms, 2s, 1h30m, 30d or 2w, in whole numbers")]
    Duration(String),
    #[error("the M in {0:?} may mean months or minutes; write days with d, and minutes with m")]
    MonthsOrMinutes(String),
}

/// Whether a node or a token can have this name.
fn is_valid_name(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    (1..=NODE_NAME_MAX_BYTES).contains(&text.len()) && text.bytes().all(is_allowed)
}

/// The name of a node, chosen by the operator. Unique among the members of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeName(Arc<str>);

impl NodeName {
    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for NodeName {
    type Err = ValidationError;

    fn from_str(text: &str) -> Result<Self, ValidationError> {
        if is_valid_name(text) {
            Ok(Self(text.into()))
        } else {
            Err(ValidationError::NodeName(text.to_owned()))
        }
    }
}

impl fmt::Display for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The idempotency key that a client gives to a write, so that it can retry the write.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WriteId(Arc<str>);

impl WriteId {
    /// The id as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for WriteId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for WriteId {
    type Err = ValidationError;

    fn from_str(text: &str) -> Result<Self, ValidationError> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_~.:".contains(&byte);
        // The id appears in the path of a URL, where `.` and `..` have a meaning of their own.
        let is_valid = (1..=WRITE_ID_MAX_BYTES).contains(&text.len())
            && text.bytes().all(is_allowed)
            && text.bytes().any(|byte| byte != b'.');
        if is_valid {
            Ok(Self(text.into()))
        } else {
            Err(ValidationError::WriteId(text.to_owned()))
        }
    }
}

/// The id of a lease, which is not 0. etcd's API shows its bits as a signed number. As text it has
/// 16 hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseId(NonZeroU64);

impl LeaseId {
    /// Wraps the number; `None` if it is 0.
    pub fn new(number: u64) -> Option<Self> {
        NonZeroU64::new(number).map(Self)
    }

    /// The number.
    pub const fn get(self) -> u64 {
        self.0.get()
    }
}

impl fmt::Display for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for LeaseId {
    type Err = ValidationError;

    fn from_str(text: &str) -> Result<Self, ValidationError> {
        let is_hex = (1..=16).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_hexdigit());
        let invalid = || ValidationError::LeaseId(text.to_owned());
        if !is_hex {
            return Err(invalid());
        }
        let number = u64::from_str_radix(text, 16).map_err(|_| invalid())?;
        Self::new(number).ok_or_else(invalid)
    }
}

/// The identity of a cluster: 128 random bits, created with the cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId([u8; 16]);

impl ClusterId {
    /// Wraps the 16 bytes.
    pub const fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }

    /// The 16 bytes, as in files and in messages between nodes.
    pub const fn to_bytes(self) -> [u8; 16] {
        self.0
    }
}

impl FromStr for ClusterId {
    type Err = ValidationError;

    fn from_str(text: &str) -> Result<Self, ValidationError> {
        let invalid = || ValidationError::ClusterId(text.to_owned());
        if text.len() != 32 || !text.chars().all(|c| c.is_ascii_hexdigit()) {
            return Err(invalid());
        }
        let number = u128::from_str_radix(text, 16).map_err(|_| invalid())?;
        Ok(Self(number.to_be_bytes()))
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClusterId({self})")
    }
}

/// Defines a type for numbers of one kind.
macro_rules! number {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(u64);

        impl $name {
            /// Wraps the number.
            pub const fn new(number: u64) -> Self {
                Self(number)
            }

            /// The number.
            pub const fn get(self) -> u64 {
                self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", self.0)
            }
        }
    };
}

number! {
    /// The number of a node in the consensus protocol. Never reused: a node that starts with an
    /// empty disk gets a new number.
    RaftId
}
number! {
    /// A random number for one run of a node's process. A node that receives its own number from an
    /// address knows that the address is its own, however it was written.
    InstanceId
}
number! {
    /// A period in which at most one node leads. Increases with every election.
    Term
}
number! {
    /// The position of an entry in the replicated log. Indexes are consecutive and start at 0.
    #[derive(serde::Serialize, serde::Deserialize)]
    Index
}

impl Index {
    /// The next index. Saturates at 2^64-1, which no log reaches.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// The previous index; `None` for index 0.
    pub const fn previous(self) -> Option<Self> {
        match self.0.checked_sub(1) {
            Some(previous) => Some(Self(previous)),
            None => None,
        }
    }
}

/// The index of an entry and the term in which it was appended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position {
    /// Term of the leader that appended the entry.
    pub term: Term,
    /// Index of the entry.
    pub index: Index,
}

/// The root of a node's HTTP server, in the normal form `http://host:port`. Two different URLs can
/// still reach the same node (`localhost` and `127.0.0.1`); [`InstanceId`] detects that.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeUrl(Arc<str>);

impl NodeUrl {
    /// The URL as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Host and port, like `host1:5000`.
    pub fn authority(&self) -> &str {
        self.0.strip_prefix("http://").unwrap_or_default()
    }

    /// The host name, or the IP address without brackets.
    pub fn host(&self) -> &str {
        let host = self.authority().rsplit_once(':');
        host.map_or("", |(host, _)| {
            host.trim_start_matches('[').trim_end_matches(']')
        })
    }

    /// Whether both have the same host and port. People use `localhost` and `127.0.0.1` alike.
    pub fn is_same_address(&self, other: &Self) -> bool {
        let numeric = |url: &Self| match url.authority().strip_prefix("localhost:") {
            Some(port) => format!("127.0.0.1:{port}"),
            None => url.authority().to_owned(),
        };
        numeric(self) == numeric(other)
    }

    /// The same URL for TLS: it begins with `https://`.
    pub fn with_tls(&self) -> String {
        self.0.replacen("http://", "https://", 1)
    }

    /// Whether the URL leads to the machine that uses it.
    pub fn is_loopback(&self) -> bool {
        let host = self.host();
        host == "localhost" || host.parse::<Ipv4Addr>().is_ok_and(|ip| ip.is_loopback())
    }

    /// Whether its host is a name that DNS resolves.
    pub fn has_host_name(&self) -> bool {
        let host = self.host();
        host != "localhost" && host.parse::<IpAddr>().is_err()
    }
}

impl FromStr for NodeUrl {
    type Err = ValidationError;

    fn from_str(text: &str) -> Result<Self, ValidationError> {
        // Membership entries store the length of a URL in two bytes, so longer texts are refused
        // here.
        if text.len() > NODE_URL_MAX_BYTES {
            return Err(ValidationError::NodeUrlTooLong(text.len()));
        }
        let invalid = |reason| ValidationError::NodeUrl(text.to_owned(), reason);
        // The cluster secret decides whether nodes use TLS, so both schemes name the same node.
        let (scheme, rest) = text.split_once("://").unwrap_or_default();
        let default_port = match scheme.to_ascii_lowercase().as_str() {
            "http" => "80",
            "https" => "443",
            _ => return Err(invalid("it must begin with http:// or https://")),
        };
        let authority = rest.strip_suffix('/').unwrap_or(rest);
        if authority.contains(['/', '?', '#']) {
            return Err(invalid("it must have no path, query or fragment"));
        }
        let (host, port) = match authority.rsplit_once(':') {
            // Otherwise the last colon belongs to an IPv6 address.
            Some((host, port)) if !port.ends_with(']') => (host, port),
            _ => (authority, default_port),
        };

        let bare_ipv6 = host.contains(':') && !host.starts_with('[');
        let forbidden = |c: char| c.is_whitespace() || c.is_control() || "@\\".contains(c);
        if host.is_empty() || bare_ipv6 || host.chars().any(forbidden) {
            return Err(invalid("the host must be a name or an IP address"));
        }
        if !host.is_ascii() {
            return Err(invalid(
                "the host must be ASCII: write the form that begins with xn--",
            ));
        }
        let Some(port) = port.parse::<u16>().ok().filter(|port| *port != 0) else {
            return Err(invalid("the port must be a number from 1 to 65535"));
        };

        let normalized = format!("http://{}:{port}", normalize_host(host));
        match normalized.len() {
            0..=NODE_URL_MAX_BYTES => Ok(Self(normalized.into())),
            long => Err(ValidationError::NodeUrlTooLong(long)),
        }
    }
}

/// The host in lower case, or the canonical form of an IPv6 address in brackets.
fn normalize_host(host: &str) -> String {
    let host = host.to_ascii_lowercase();
    let ipv6 = host
        .strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'));
    match ipv6.and_then(|ipv6| ipv6.parse::<Ipv6Addr>().ok()) {
        // Nodes and clients try all addresses of `localhost`, and a node listens at only one.
        Some(Ipv6Addr::LOCALHOST) => "localhost".to_owned(),
        Some(ipv6) => format!("[{ipv6}]"),
        None => host,
    }
}

impl fmt::Display for NodeUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_with_its_entry_is_small_because_a_state_has_millions_of_them() {
        assert_eq!(
            (size_of::<(Key, KeyEntry)>(), size_of::<Option<KeyEntry>>()),
            (32, 8)
        );
    }

    #[test]
    fn a_node_name_is_a_label_and_legacy_names_are_valid() {
        assert!("node_1".parse::<NodeName>().is_ok());
        for wrong in ["", "a b", "ñ", "a/b", &"x".repeat(64)] {
            assert!(wrong.parse::<NodeName>().is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn a_node_url_is_normalized() {
        for (given, normalized) in [
            ("http://localhost:5001/", "http://localhost:5001"),
            ("HTTP://LocalHost:05001", "http://localhost:5001"),
            ("http://Node1.Example", "http://node1.example:80"),
            ("http://[::1]:5000", "http://localhost:5000"),
            ("http://[0FD0:0::0001]/", "http://[fd0::1]:80"),
        ] {
            let url: NodeUrl = given.parse().unwrap();
            assert_eq!(url.as_str(), normalized, "{given}");
            assert_eq!(normalized.parse(), Ok(url));
        }
        for wrong in [
            "localhost:5000",
            "ftp://a:1",
            "http://",
            "http://:1",
            "http://a:0",
            "http://a:1/x",
        ] {
            assert!(wrong.parse::<NodeUrl>().is_err(), "{wrong}");
        }
        assert!(
            "http://::1:5000".parse::<NodeUrl>().is_err(),
            "an IPv6 address without brackets"
        );
        let foreign = "http://b\u{fc}cher:5000"
            .parse::<NodeUrl>()
            .unwrap_err()
            .to_string();
        assert!(foreign.contains("xn--"), "{foreign}");
        // An HTTP client ignores these zeros, so such a URL could even be reachable.
        let long = format!("http://{}127.0.0.1:5000", "0".repeat(70_000));
        assert_eq!(
            long.parse::<NodeUrl>(),
            Err(ValidationError::NodeUrlTooLong(70_021))
        );
    }

    #[test]
    fn a_cluster_id_round_trips_through_text() {
        let id = ClusterId::from_bytes([7; 16]);
        assert_eq!(id.to_string().parse::<ClusterId>(), Ok(id));
        assert!(
            "+0000000000000000000000000000000"
                .parse::<ClusterId>()
                .is_err()
        );
    }
}
