//! The tokens that the credentials file of a member declares.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The id of the token of each name. `None` if its token file is unusable.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeclaredTokens(pub BTreeMap<String, Option<u64>>);
