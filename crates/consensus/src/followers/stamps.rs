//! The age of a follower's state, measured on the follower's clock alone.
//!
//! A follower stamps each response to its leader. Once a majority has followed the leader after
//! that, no later leader can have committed anything before the stamp. The leader then returns the
//! stamp with its commit index, which covers all writes that were acknowledged before the stamp.

use std::time::Duration;

use bitacora_types::Index;

/// The moment before a follower has accepted a message of its leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ResponseStamp {
    /// A random number. The monotonic clock of another process has another origin.
    pub(crate) process: u64,
    /// On the follower's monotonic clock.
    pub(crate) at: Duration,
}

/// All writes that were acknowledged before `stamp` are in the log up to `committed`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Confirmation {
    pub(crate) stamp: ResponseStamp,
    pub(crate) committed: Index,
}

#[derive(Debug, Clone, Copy)]
struct Received {
    stamp: ResponseStamp,
    /// On the leader's monotonic clock.
    at: Duration,
}

/// The stamps that a leader has of one follower.
#[derive(Debug, Default)]
pub(crate) struct Stamps {
    newest: Option<Received>,
    /// The oldest one that is not confirmed. A follower that responds faster than the majority
    /// always has a newer one.
    pending: Option<Received>,
    confirmed: Option<ResponseStamp>,
}

impl Stamps {
    pub(crate) fn record(&mut self, stamp: ResponseStamp, at: Duration) {
        let received = Received { stamp, at };
        self.newest = Some(received);
        self.pending.get_or_insert(received);
    }

    /// The newest stamp that had arrived when the leader sent the messages that a majority has
    /// accepted.
    pub(crate) fn confirm(&mut self, quorum_contact: Duration) -> Option<ResponseStamp> {
        let pending = self.pending.take_if(|stamp| stamp.at <= quorum_contact);
        let newest = self.newest.filter(|stamp| stamp.at <= quorum_contact);
        if let Some(received) = newest.or(pending) {
            self.confirmed = Some(received.stamp);
        }
        self.confirmed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stamp_is_confirmed_only_by_later_contact_even_if_newer_ones_keep_arriving() {
        let ms = Duration::from_millis;
        let stamp = |at| ResponseStamp {
            process: 1,
            at: ms(at),
        };
        let mut stamps = Stamps::default();
        stamps.record(stamp(1), ms(100));
        assert_eq!(stamps.confirm(ms(99)), None);
        stamps.record(stamp(2), ms(200));
        assert_eq!(stamps.confirm(ms(150)), Some(stamp(1)));
        stamps.record(stamp(3), ms(300));
        assert_eq!(stamps.confirm(ms(150)), Some(stamp(1)));
        assert_eq!(stamps.confirm(ms(300)), Some(stamp(3)));
    }
}
