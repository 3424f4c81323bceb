//! Measures the JSON of a transaction. It allocates nothing for the elements, so a transaction that
//! is too large is refused before it takes memory.

use std::fmt;

use bitacora_state::command::txn::NESTING_MAX;
use serde::de::{DeserializeSeed, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

use crate::api::common::error::ApiError;
use crate::store::ErrorCode;

/// Maximum conditions and operations in a transaction, nested ones included.
const ELEMENTS_MAX: usize = 4096;

#[derive(Default)]
pub(super) struct TxnSize {
    elements: usize,
    /// How many transactions enclose the place that is being read.
    depth: u32,
}

impl TxnSize {
    /// Reads until the end, an error of the JSON, or a limit, which [`Self::check`] then names.
    pub(super) fn measure(&mut self, json: &str) -> serde_json::Result<()> {
        let mut input = serde_json::Deserializer::from_str(json);
        Object(self).deserialize(&mut input)?;
        input.end()
    }

    pub(super) fn check(&self) -> Result<(), ApiError> {
        if self.depth > NESTING_MAX {
            let detail = format!("at most {NESTING_MAX} transactions can be inside each other");
            return Err(ApiError::new(ErrorCode::BadJson, detail));
        }
        if self.elements > ELEMENTS_MAX {
            let detail =
                format!("a transaction can have at most {ELEMENTS_MAX} conditions and operations");
            return Err(ApiError::new(ErrorCode::BodyTooLarge, detail));
        }
        Ok(())
    }
}

#[derive(Deserialize)]
#[serde(field_identifier, rename_all = "lowercase")]
enum Name {
    If,
    Then,
    Else,
    Txn,
    #[serde(other)]
    Other,
}

/// A transaction, a condition or an operation.
struct Object<'a>(&'a mut TxnSize);

/// The conditions or the operations of a transaction.
struct List<'a>(&'a mut TxnSize);

impl<'de> DeserializeSeed<'de> for Object<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, input: D) -> Result<(), D::Error> {
        self.0.check().map_err(|_| Error::custom("too large"))?;
        input.deserialize_map(self)
    }
}

impl<'de> Visitor<'de> for Object<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<(), A::Error> {
        while let Some(name) = fields.next_key()? {
            match name {
                Name::If | Name::Then | Name::Else => fields.next_value_seed(List(self.0))?,
                Name::Txn => {
                    self.0.depth += 1;
                    fields.next_value_seed(Object(self.0))?;
                    self.0.depth -= 1;
                }
                Name::Other => {
                    fields.next_value::<IgnoredAny>()?;
                }
            }
        }
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for List<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, input: D) -> Result<(), D::Error> {
        input.deserialize_seq(self)
    }
}

impl<'de> Visitor<'de> for List<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<(), A::Error> {
        while elements.next_element_seed(Object(self.0))?.is_some() {
            self.0.elements += 1;
        }
        Ok(())
    }
}
