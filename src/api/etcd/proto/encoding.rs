//! The two forms of the messages, JSON and bytes, as protobuf defines them.
//!
//! In JSON, numbers of 64 bits are strings, bytes are base64, and members with the default value
//! are left out. Clients may also send numbers as numbers, and names like `rangeEnd`.

use std::cell::Cell;

use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use bytes::{Buf, BufMut};
use prost::encoding::{self, DecodeContext, WireType};
use prost::{DecodeError, Message};
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserializer, Serialize, Serializer};
use serde_json::Value as Json;

/// The `=` at the end may be missing.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Maximum parts of a message. In JSON, commas and beginnings of lists and objects count. In bytes,
/// all members count, also those of the messages inside. Each part may take much more memory than
/// it has bytes.
const PARTS_MAX: usize = 1 << 16;

thread_local! {
    /// How many members the message that is being decoded may still have.
    static PARTS_LEFT: Cell<usize> = const { Cell::new(0) };
}

/// Parses a message. An empty body stands for the default one. Unknown members are ignored.
///
/// # Errors
/// The text says what is wrong.
pub fn parse<T: DeserializeOwned + Default>(body: &[u8]) -> Result<T, serde_json::Error> {
    if body.trim_ascii().is_empty() {
        return Ok(T::default());
    }
    if memchr::memchr3_iter(b',', b'[', b'{', body).count() > PARTS_MAX {
        return Err(serde_json::Error::custom("it has too many parts"));
    }
    match serde_json::from_slice(body)? {
        json @ Json::Object(_) => serde_json::from_value(with_our_names(json)),
        _ => Err(serde_json::Error::custom("it is not a JSON object")),
    }
}

/// Turns `rangeEnd` into `range_end`, but leaves `ID` as it is.
fn with_our_names(json: Json) -> Json {
    match json {
        Json::Object(members) => {
            let member = |(name, value): (String, Json)| (snake(&name), with_our_names(value));
            Json::Object(members.into_iter().map(member).collect())
        }
        Json::Array(elements) => elements.into_iter().map(with_our_names).collect(),
        other => other,
    }
}

fn snake(name: &str) -> String {
    if !name.starts_with(|first: char| first.is_ascii_lowercase()) {
        return name.to_owned();
    }
    let mut snake = String::new();
    for letter in name.chars() {
        if letter.is_ascii_uppercase() {
            snake.push('_');
        }
        snake.push(letter.to_ascii_lowercase());
    }
    snake
}

/// Decodes the bytes of a message.
///
/// # Errors
/// The text says what is wrong.
pub fn decode<T: Message + Default>(bytes: &[u8]) -> Result<T, DecodeError> {
    PARTS_LEFT.set(PARTS_MAX);
    T::decode(bytes)
}

/// `prost` itself refuses only what it cannot read.
#[expect(deprecated, reason = "there is no other way to make such an error")]
pub(super) fn refuse(why: &'static str) -> DecodeError {
    DecodeError::new(why)
}

/// Whether a member is left out.
pub(super) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// A member of a message. Its type decides its two forms.
pub(super) trait Field: Default + PartialEq {
    fn to_json<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error>;
    fn from_json<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error>;
    fn encode(&self, tag: u32, out: &mut impl BufMut);
    fn encoded_len(&self, tag: u32) -> usize;
    fn merge(
        &mut self,
        wire: WireType,
        input: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError>;
}

/// A message, which may be a member of another one.
pub trait Part:
    std::fmt::Debug + Message + Default + PartialEq + Serialize + DeserializeOwned
{
}

/// The functions for the attributes of `serde`.
pub(super) mod field {
    use serde::{Deserializer, Serializer};

    use super::Field;

    pub(in crate::api) fn serialize<T: Field, S: Serializer>(
        value: &T,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        value.to_json(serializer)
    }

    pub(in crate::api) fn deserialize<'de, T: Field, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<T, D::Error> {
        T::from_json(deserializer)
    }
}

/// Implements [`Field`]: each type with the module here that has its JSON form, and with the
/// functions of `prost` for its bytes.
macro_rules! fields {
    ($(
        $type:ty $(where $part:ident)? = $json:ident,
        $module:ident { $encode:ident, $encoded_len:ident, $merge:ident };
    )+) => {$(
        impl$(<$part: Part>)? Field for $type {
            fn to_json<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                $json::serialize(self, serializer)
            }

            fn from_json<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                $json::deserialize(deserializer)
            }

            fn encode(&self, tag: u32, out: &mut impl BufMut) {
                encoding::$module::$encode(tag, self, out);
            }

            fn encoded_len(&self, tag: u32) -> usize {
                encoding::$module::$encoded_len(tag, self)
            }

            fn merge(
                &mut self,
                wire: WireType,
                input: &mut impl Buf,
                context: DecodeContext,
            ) -> Result<(), DecodeError> {
                count_part()?;
                encoding::$module::$merge(wire, self, input, context)
            }
        }
    )+};
}

fields! {
    bool = plain, bool { encode, encoded_len, merge };
    u32 = plain, uint32 { encode, encoded_len, merge };
    u64 = number, uint64 { encode, encoded_len, merge };
    i64 = number, int64 { encode, encoded_len, merge };
    String = plain, string { encode, encoded_len, merge };
    Vec<u8> = binary, bytes { encode, encoded_len, merge };
    Vec<String> = plain, string { encode_repeated, encoded_len_repeated, merge_repeated };
    Vec<Vec<u8>> = binaries, bytes { encode_repeated, encoded_len_repeated, merge_repeated };
    Vec<M> where M = plain, message { encode_repeated, encoded_len_repeated, merge_repeated };
}

fn count_part() -> Result<(), DecodeError> {
    let left = PARTS_LEFT.get().checked_sub(1).ok_or_else(|| refuse("it has too many parts"))?;
    PARTS_LEFT.set(left);
    Ok(())
}

impl<M: Part> Field for Option<M> {
    fn to_json<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        plain::serialize(self, serializer)
    }

    fn from_json<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        plain::deserialize(deserializer)
    }

    fn encode(&self, tag: u32, out: &mut impl BufMut) {
        if let Some(message) = self {
            encoding::message::encode(tag, message, out);
        }
    }

    fn encoded_len(&self, tag: u32) -> usize {
        self.as_ref().map_or(0, |message| encoding::message::encoded_len(tag, message))
    }

    fn merge(
        &mut self,
        wire: WireType,
        input: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        count_part()?;
        encoding::message::merge(wire, self.get_or_insert_default(), input, context)
    }
}

/// Numbers of 64 bits.
mod number {
    use std::str::FromStr;

    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};
    use serde_json::Value as Json;

    pub(super) fn serialize<T: ToString, S: Serializer>(
        number: &T,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&number.to_string())
    }

    pub(super) fn deserialize<'de, T: FromStr + Default, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<T, D::Error> {
        let text = match Json::deserialize(deserializer)? {
            Json::Null => return Ok(T::default()),
            Json::String(text) => text,
            other => other.to_string(),
        };
        let wrong = |_| D::Error::custom(format!("{text:?} is not a whole number of 64 bits"));
        text.parse().map_err(wrong)
    }
}

/// Bytes.
mod binary {
    use base64::Engine;
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&super::BASE64.encode(bytes))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Vec<u8>, D::Error> {
        parse(&Option::<String>::deserialize(deserializer)?.unwrap_or_default())
    }

    pub(super) fn parse<E: Error>(text: &str) -> Result<Vec<u8>, E> {
        // The alphabet for URLs is allowed too.
        let text = text.replace('-', "+").replace('_', "/");
        let wrong = |error| E::custom(format!("keys and values must be base64: {error}"));
        super::BASE64.decode(text).map_err(wrong)
    }
}

/// A list of bytes.
mod binaries {
    use base64::Engine;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(
        list: &[Vec<u8>],
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(list.iter().map(|bytes| super::BASE64.encode(bytes)))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Vec<Vec<u8>>, D::Error> {
        let texts = Option::<Vec<String>>::deserialize(deserializer)?.unwrap_or_default();
        texts.iter().map(|text| super::binary::parse(text)).collect()
    }
}

/// Everything else. `null` stands for the default value.
pub(super) mod plain {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(in crate::api) fn serialize<T: Serialize, S: Serializer>(
        value: &T,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        value.serialize(serializer)
    }

    pub(in crate::api) fn deserialize<'de, T, D>(deserializer: D) -> Result<T, D::Error>
    where
        T: Deserialize<'de> + Default,
        D: Deserializer<'de>,
    {
        Ok(Option::<T>::deserialize(deserializer)?.unwrap_or_default())
    }
}

/// Defines enumerations. The first word is the default. A client sends a word, or its number from
/// 0.
macro_rules! words {
    ($($(#[$about:meta])* $name:ident { $($value:ident = $word:literal,)+ })+) => {$(
        $(#[$about])*
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(try_from = "serde_json::Value", into = "&'static str")]
        #[allow(missing_docs, reason = "the words are those of etcd")]
        pub enum $name {
            #[default]
            $($value,)+
        }

        impl $name {
            const ALL: &[(Self, &str)] = &[$((Self::$value, $word),)+];

            fn numbered(number: i32) -> Option<Self> {
                Some(Self::ALL.get(usize::try_from(number).ok()?)?.0)
            }
        }

        impl From<$name> for &'static str {
            fn from(value: $name) -> Self {
                match value { $($name::$value => $word,)+ }
            }
        }

        impl TryFrom<serde_json::Value> for $name {
            type Error = String;

            fn try_from(json: serde_json::Value) -> Result<Self, String> {
                let number = || i32::try_from(json.as_i64()?).ok();
                let found = match json.as_str() {
                    Some(word) => Self::ALL.iter().find(|(_, known)| *known == word).map(|it| it.0),
                    None => number().and_then(Self::numbered),
                };
                let words = || Self::ALL.iter().map(|(_, word)| *word).collect::<Vec<_>>();
                found.ok_or_else(|| format!("found {json}, expected one of {}", words().join(", ")))
            }
        }

        impl Field for $name {
            fn to_json<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                plain::serialize(self, serializer)
            }

            fn from_json<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                plain::deserialize(deserializer)
            }

            fn encode(&self, tag: u32, out: &mut impl BufMut) {
                encoding::int32::encode(tag, &(*self as i32), out);
            }

            fn encoded_len(&self, tag: u32) -> usize {
                encoding::int32::encoded_len(tag, &(*self as i32))
            }

            fn merge(
                &mut self,
                wire: WireType,
                input: &mut impl Buf,
                context: DecodeContext,
            ) -> Result<(), DecodeError> {
                let mut number = 0;
                encoding::int32::merge(wire, &mut number, input, context)?;
                *self = Self::numbered(number).ok_or_else(|| refuse("an option is unknown"))?;
                Ok(())
            }
        }
    )+};
}
pub(super) use words;

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::messages::{RangeRequest, SortOrder};
    use super::*;

    #[test]
    fn names_numbers_and_bytes_may_come_in_each_form_that_protobuf_allows() {
        let expected = RangeRequest {
            key: b"\xfb\xff".to_vec(),
            range_end: b"b".to_vec(),
            limit: 7,
            sort_order: SortOrder::Descending,
            ..RangeRequest::default()
        };
        for form in [
            json!({"key": "+/8=", "range_end": "Yg==", "limit": "7", "sort_order": "DESCEND"}),
            json!({"key": "-_8", "rangeEnd": "Yg", "limit": 7, "sortOrder": 2, "new": [1]}),
        ] {
            let parsed: RangeRequest = parse(form.to_string().as_bytes()).unwrap();
            assert_eq!(parsed, expected);
        }
        assert_eq!(parse::<RangeRequest>(b" ").unwrap(), RangeRequest::default());
        assert_eq!(parse::<RangeRequest>(b"{\"key\":null}").unwrap(), RangeRequest::default());
        let many = format!("{{\"x\":[0{}]}}", ",0".repeat(PARTS_MAX + 1));
        for wrong in [&many, r#"{"limit":"x"}"#, r#"{"limit":1.5}"#, r#"{"key":"%"}"#, "[]", "{"] {
            assert!(parse::<RangeRequest>(wrong.as_bytes()).is_err(), "{wrong}");
        }
    }
}
