//! The reason that a client gives for a write.

use std::str::FromStr;
use std::sync::Arc;

use crate::ValidationError;

/// One line of text, without control characters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message(Arc<str>);

impl Message {
    /// Maximum length in bytes.
    pub const MAX_BYTES: usize = 255;

    /// The message as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for Message {
    type Err = ValidationError;

    fn from_str(text: &str) -> Result<Self, ValidationError> {
        if !(1..=Self::MAX_BYTES).contains(&text.len()) || text.contains(char::is_control) {
            return Err(ValidationError::Message);
        }
        Ok(Self(text.into()))
    }
}
