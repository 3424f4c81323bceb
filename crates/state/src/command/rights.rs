//! Which rights a command needs.
//!
//! The token of a request is checked when the request arrives, and again when its entry is applied:
//! the token may have expired or been revoked meanwhile.

use std::collections::BTreeSet;

use bitacora_types::{Key, LeaseId, Right, Rights};

use super::txn::{KeyRange, LeaseUpdate, Txn, TxnKind, TxnOp};
use super::{Command, Expiry, Precondition};

/// Why a token does not allow a command.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    /// There is no such token any more, or it has lost rights since the request began.
    #[error("the token has expired, or an administrator has revoked it or reduced its rights")]
    ExpiredOrRevoked,
    /// Only an administrator may do this.
    #[error("this needs a token with the right admin")]
    NotAdmin,
    /// The command needs a token that may write any key.
    #[error("the token may write no key; use one that may write")]
    NoWriteRight,
    /// The token lacks a right.
    #[error(
        "the token has no right to {} {}; use one that has it",
        .right.as_str(), describe_range(.keys)
    )]
    Keys {
        /// The first right that it lacks.
        right: Right,
        /// For these keys.
        keys: KeyRange,
    },
    /// The lease belongs to others. The message does not reveal their keys.
    #[error(
        "lease {0} has keys that the token may not write, or it is empty and another token has \
         granted it; grant a lease of your own"
    )]
    Lease(LeaseId),
}

fn describe_range(keys: &KeyRange) -> String {
    let text = String::from_utf8_lossy;
    let start = text(&keys.start);
    match (keys.single_key(), &keys.end) {
        (Some(key), _) => format!("the key {:?}", text(key)),
        _ if keys.start.is_empty() && keys.end.is_none() => "all keys".to_owned(),
        _ if *keys == KeyRange::prefix(keys.start.clone()) => {
            format!("all keys that begin with {start:?}")
        }
        (None, Some(end)) => format!("all keys from {start:?} to {:?}", text(end)),
        (None, None) => format!("all keys from {start:?} on"),
    }
}

impl Command {
    /// Why a token with these rights does not allow the command. The state also checks the keys of
    /// the leases in [`Command::used_leases`].
    pub fn denial_reason(&self, rights: &Rights) -> Option<Denied> {
        if rights.admin {
            None
        } else {
            Authorizer { rights }.check_command(self).err()
        }
    }

    /// Whether rights to keys never allow the command. A new command needs `admin` by default.
    pub(crate) fn needs_admin(&self) -> bool {
        !matches!(
            self.without_write_id(),
            Self::Put { .. } | Self::Delete { .. } | Self::Txn(_) | Self::Cancel { .. }
        )
    }

    /// The leases that the command may revoke, or attach a key to.
    pub fn used_leases(&self) -> BTreeSet<LeaseId> {
        let mut leases = BTreeSet::new();
        match self.without_write_id() {
            Self::Put {
                expiry: Expiry::WithLease(lease),
                ..
            } => {
                leases.insert(*lease);
            }
            Self::Txn(txn) => collect_leases(txn, &mut leases),
            _ => {}
        }
        leases
    }
}

fn collect_leases(txn: &Txn, leases: &mut BTreeSet<LeaseId>) {
    for op in txn.then.iter().chain(&txn.otherwise) {
        match op {
            TxnOp::Revoke { lease, .. }
            | TxnOp::Put {
                expiry: Expiry::WithLease(lease),
                ..
            }
            | TxnOp::Update {
                lease: LeaseUpdate::Attach(lease),
                ..
            } => {
                leases.insert(*lease);
            }
            TxnOp::Txn(txn) | TxnOp::Branch(txn) => collect_leases(txn, leases),
            _ => {}
        }
    }
}

impl KeyRange {
    /// Whether `rights` include `right` for all keys of the range.
    pub fn is_allowed(&self, right: Right, rights: &Rights) -> bool {
        let prefixes = match right {
            Right::Read => &rights.read,
            Right::Write => &rights.write,
        };
        rights.admin || prefixes.iter().any(|prefix| self.is_within_prefix(prefix))
    }
}

/// Checks commands against the rights of a token that is not an administrator's.
struct Authorizer<'a> {
    rights: &'a Rights,
}

impl Authorizer<'_> {
    fn check(&self, right: Right, keys: &KeyRange) -> Result<(), Denied> {
        if keys.is_allowed(right, self.rights) {
            Ok(())
        } else {
            Err(Denied::Keys {
                right,
                keys: keys.clone(),
            })
        }
    }

    fn check_read_write(&self, keys: &KeyRange) -> Result<(), Denied> {
        self.check(Right::Write, keys)?;
        self.check(Right::Read, keys)
    }

    fn check_command(&self, command: &Command) -> Result<(), Denied> {
        match command.without_write_id() {
            Command::Put {
                key, precondition, ..
            }
            | Command::Delete { key, precondition } => self.check_change(key, *precondition),
            // A transaction without operations would still become an entry of the log.
            Command::Txn(_) if self.rights.read.is_empty() && self.rights.write.is_empty() => {
                Err(Denied::NoWriteRight)
            }
            Command::Txn(txn) => self.check_txn(txn),
            Command::Cancel { .. } => self.check_any_write(),
            _ => Err(Denied::NotAdmin),
        }
    }

    fn check_change(&self, key: &Key, precondition: Precondition) -> Result<(), Denied> {
        let keys = KeyRange::from(key);
        // Whether the condition holds reveals something about the key.
        match precondition {
            Precondition::None => self.check(Right::Write, &keys),
            _ => self.check_read_write(&keys),
        }
    }

    fn check_any_write(&self) -> Result<(), Denied> {
        if self.rights.write.is_empty() {
            Err(Denied::NoWriteRight)
        } else {
            Ok(())
        }
    }

    fn check_txn(&self, txn: &Txn) -> Result<(), Denied> {
        for condition in &txn.conditions {
            self.check(Right::Read, &condition.keys)?;
        }
        for op in txn.then.iter().chain(&txn.otherwise) {
            // A write and a batch return no results, so their changes reveal nothing.
            match (txn.kind, op) {
                (TxnKind::Write | TxnKind::Batch, TxnOp::Put { key, .. }) => {
                    self.check(Right::Write, &key.into())?;
                }
                (TxnKind::Batch, TxnOp::Delete { keys }) => self.check(Right::Write, keys)?,
                _ => self.check_op(op)?,
            }
        }
        Ok(())
    }

    fn check_op(&self, op: &TxnOp) -> Result<(), Denied> {
        match op {
            TxnOp::Get { key } => self.check(Right::Read, &key.into()),
            TxnOp::List { keys, .. } | TxnOp::Scan { keys } => self.check(Right::Read, keys),
            // The results reveal whether the keys existed.
            TxnOp::Put { key, .. } | TxnOp::Update { key, .. } | TxnOp::Add { key, .. } => {
                self.check_read_write(&key.into())
            }
            TxnOp::Delete { keys } => self.check_read_write(keys),
            TxnOp::Grant { .. } | TxnOp::Revoke { .. } => self.check_any_write(),
            // A compaction removes the history of all keys.
            TxnOp::Compact { .. } => self.check(Right::Write, &KeyRange::all()),
            TxnOp::Txn(txn) | TxnOp::Branch(txn) => self.check_txn(txn),
        }
    }
}

#[cfg(test)]
mod tests {
    use bitacora_types::{Index, Prefix, TokenId, Value};

    use super::*;
    use crate::command::txn::{Condition, Field, Operand, Relation};
    use crate::command::{Expiry, TokenChange, Typing};

    fn key(text: &str) -> Key {
        text.parse().unwrap()
    }

    fn rights(read: &[&str], write: &[&str]) -> Rights {
        let prefix = |text: &&str| Prefix::from(text.as_bytes());
        let read = read.iter().map(prefix);
        let write = write.iter().map(prefix);
        Rights {
            read: read.collect(),
            write: write.collect(),
            metrics: true,
            admin: false,
        }
    }

    fn put(precondition: Precondition) -> Command {
        Command::Put {
            key: key("a/1"),
            value: Value::default(),
            typing: Typing::Exact,
            precondition,
            expiry: Expiry::Never,
        }
    }

    fn then(op: TxnOp) -> Command {
        Command::Txn(vec![op].into())
    }

    /// The rights that a command needs.
    #[derive(Clone, Copy)]
    enum Needs {
        Read,
        Write,
        Both,
    }

    fn single_key_commands() -> Vec<(Command, Needs)> {
        let with_id = put(Precondition::None).with_write_id("id".parse().ok());
        let cancel = Command::Cancel {
            timing: None,
            id: "id".parse().unwrap(),
        };
        let delete = Command::Delete {
            key: key("a/1"),
            precondition: Precondition::Present,
        };
        vec![
            (put(Precondition::None), Needs::Write),
            (put(Precondition::Absent), Needs::Both),
            (with_id, Needs::Write),
            (cancel, Needs::Write),
            (delete, Needs::Both),
        ]
    }

    fn transactions() -> Vec<(Command, Needs)> {
        let one = key("a/1");
        let all = KeyRange::prefix(b"a/".to_vec());
        let write = Command::put_all(vec![(one.clone(), Value::default())]);
        let exists = Condition {
            keys: all.clone(),
            relation: Relation::Greater,
            operand: Operand::Number(Field::Version, 0),
        };
        let compare = Txn {
            conditions: vec![exists],
            ..Txn::default()
        };
        let batch = Txn {
            kind: TxnKind::Batch,
            then: vec![TxnOp::Delete {
                keys: (&one).into(),
            }],
            ..Txn::default()
        };
        let get = Txn {
            otherwise: vec![TxnOp::Get { key: one.clone() }],
            ..Txn::default()
        };
        let list = TxnOp::List {
            keys: all.clone(),
            limit: 1,
        };
        let set = TxnOp::Put {
            key: one.clone(),
            value: Value::default(),
            typing: Typing::Exact,
            expiry: Expiry::Never,
        };
        let add = TxnOp::Add {
            key: one.clone(),
            amount: 1,
        };
        let update = TxnOp::Update {
            key: one.clone(),
            value: None,
            typing: Typing::Exact,
            lease: LeaseUpdate::Keep,
        };
        let grant = TxnOp::Grant {
            lease: None,
            ttl_ms: 1,
        };
        let revoke = TxnOp::Revoke {
            lease: LeaseId::new(7).unwrap(),
            granted: None,
        };
        vec![
            (write, Needs::Write),
            (Command::Txn(batch), Needs::Write),
            (Command::Txn(compare), Needs::Read),
            (then(TxnOp::Get { key: one }), Needs::Read),
            (then(list), Needs::Read),
            (then(set), Needs::Both),
            (then(add), Needs::Both),
            (then(TxnOp::Delete { keys: all }), Needs::Both),
            (then(grant), Needs::Write),
            (then(revoke), Needs::Write),
            (then(TxnOp::Txn(get.clone())), Needs::Read),
            (then(TxnOp::Branch(get)), Needs::Read),
            (then(update), Needs::Both),
        ]
    }

    #[test]
    fn a_command_needs_rights_for_all_keys_that_it_writes_or_reveals() {
        let compact = then(TxnOp::Compact {
            before: Index::new(1),
        });
        assert!(compact.denial_reason(&rights(&["a/"], &["a/"])).is_some());
        assert_eq!(compact.denial_reason(&rights(&[], &[""])), None);
        for (command, needs) in [single_key_commands(), transactions()].concat() {
            for (may_read, may_write) in
                [(false, false), (true, false), (false, true), (true, true)]
            {
                let prefixes = |is_given: bool| if is_given { &["b", "a/"][..] } else { &[] };
                let denied =
                    command.denial_reason(&rights(prefixes(may_read), prefixes(may_write)));
                let is_allowed = match needs {
                    Needs::Read => may_read,
                    Needs::Write => may_write,
                    Needs::Both => may_read && may_write,
                };
                assert_eq!(denied.is_none(), is_allowed, "{command:?}: {denied:?}");
            }
            assert_eq!(command.denial_reason(&Rights::ADMIN), None);
        }
    }

    #[test]
    fn only_an_administrator_changes_tokens() {
        let end = TokenChange::Expire {
            id: TokenId::new(7),
            expires_unix_ms: 0,
        };
        let command = Command::Token(end);
        assert_eq!(
            command.denial_reason(&rights(&[""], &[""])),
            Some(Denied::NotAdmin)
        );
        assert_eq!(command.denial_reason(&Rights::ADMIN), None);
    }

    #[test]
    fn a_refusal_names_the_right_and_the_keys() {
        let message = |command: Command| {
            command
                .denial_reason(&rights(&["a/"], &["b"]))
                .map(|denied| denied.to_string())
        };
        let list = |start: &str, end: Option<&str>| {
            let keys = KeyRange {
                start: start.into(),
                end: end.map(Vec::from),
            };
            message(then(TxnOp::List { keys, limit: 1 })).unwrap()
        };
        let write = message(put(Precondition::None)).unwrap();
        assert_eq!(
            write,
            r#"the token has no right to write the key "a/1"; use one that has it"#
        );
        for (start, end, keys) in [
            ("", None, "all keys"),
            ("b", Some("c"), r#"all keys that begin with "b""#),
            ("a/", Some("a1"), r#"all keys from "a/" to "a1""#),
            ("a/", None, r#"all keys from "a/" on"#),
        ] {
            assert!(
                list(start, end).contains(&format!("no right to read {keys};")),
                "{start}"
            );
        }
        assert_eq!(
            message(then(TxnOp::List {
                keys: KeyRange::prefix("a/b".into()),
                limit: 1
            })),
            None
        );
    }

    #[test]
    fn a_range_is_within_a_prefix_if_all_its_keys_are() {
        let is_within = |start: &[u8], end: Option<&[u8]>, prefix: &[u8]| {
            KeyRange {
                start: start.to_vec(),
                end: end.map(<[u8]>::to_vec),
            }
            .is_within_prefix(prefix)
        };
        assert!(is_within(b"", None, b""));
        assert!(is_within(b"a/", Some(b"a0"), b"a/"));
        assert!(is_within(b"a/x", Some(b"a/y"), b"a/"));
        assert!(is_within(b"\xff\x01", None, b"\xff"));
        assert!(!is_within(b"a/", Some(b"a0\0"), b"a/"));
        assert!(!is_within(b"a/", None, b"a/"));
        assert!(!is_within(b"a", Some(b"a0"), b"a/"));
        assert!(KeyRange::from(&key("a/")).is_within_prefix(b"a/"));
        assert!(!KeyRange::from(&key("a")).is_within_prefix(b"a/"));
    }
}
