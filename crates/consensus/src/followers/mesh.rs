//! Whether voters could elect a leader, given the links between them.

use super::member_status::MemberStatus;

/// Whether `quorum` of the `voters` are all linked to each other. One well-connected voter is not
/// enough: only the one with the newest log can win their votes (Raft, §5.4.1).
pub(crate) fn can_elect(voters: &[&MemberStatus], quorum: usize) -> bool {
    if quorum == 0 {
        return true;
    }
    if voters.len() < quorum {
        return false;
    }
    let Some((first, rest)) = voters.split_first() else {
        return false;
    };
    let mut neighbours = rest.to_vec();
    neighbours.retain(|other| are_linked(first, other));
    can_elect(&neighbours, quorum - 1) || can_elect(rest, quorum)
}

/// Whether the `voters` can elect a leader without any `failures` of them.
pub(super) fn can_elect_after(voters: &[&MemberStatus], quorum: usize, failures: usize) -> bool {
    if failures == 0 {
        return can_elect(voters, quorum);
    }
    (0..voters.len()).all(|failed| {
        let mut rest = voters.to_vec();
        rest.remove(failed);
        can_elect_after(&rest, quorum, failures - 1)
    })
}

/// The pairs of `members` that are not linked, each as `node2 and node3`.
pub(crate) fn unlinked_pairs(members: &[&MemberStatus]) -> Vec<String> {
    let mut pairs = Vec::new();
    for (at, one) in members.iter().enumerate() {
        for other in members.iter().skip(at + 1) {
            if !are_linked(one, other) {
                pairs.push(format!("{} and {}", one.name, other.name));
            }
        }
    }
    pairs
}

/// Both directions are needed: a leader calls its followers to replicate, and they call it to
/// forward requests.
fn are_linked(one: &MemberStatus, other: &MemberStatus) -> bool {
    let is_down = |from: &MemberStatus, to: &MemberStatus| from.links.get(&to.node) == Some(&false);
    !is_down(one, other) && !is_down(other, one)
}
