//! Regular expressions for the schemas of requests.

pub const BASE64: &str =
    "^([A-Za-z0-9+/]{4})*([A-Za-z0-9+/][AQgw]==|[A-Za-z0-9+/]{2}[AEIMQUYcgkosw048]=)?$";
pub const DURATION: &str = "^([0-9]{1,11}(ms|s|m|h|d|w)){1,6}$";
pub const LEASE_ID: &str = "^(0*[1-9a-fA-F][0-9a-fA-F]{0,14}|[1-7][0-9a-fA-F]{15})$";
/// Of a node or a token.
pub const NAME: &str = "^[A-Za-z0-9._-]{1,63}$";
