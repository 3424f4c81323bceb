//! Findings about options that should be the same on every node. `docs/reference/options.md`
//! says which options may differ.

use bitacora_api_types::Options;

use super::{DiagnosisInput, Finding, Severity};

/// The reported options of each node, with its name.
fn reported_options<'a>(
    input: &'a DiagnosisInput<'_>,
) -> impl Iterator<Item = (&'a str, &'a Options)> {
    input
        .verified_reports()
        .filter_map(|report| Some((report.node.as_str(), report.options.as_ref()?)))
}

/// One node refuses bodies that another node accepts.
pub(super) fn body_limit_mismatch(input: &DiagnosisInput<'_>) -> Option<Finding> {
    let limits = || reported_options(input).map(|(node, options)| (node, options.body_max_bytes));
    let (strictest_node, min_bytes) = limits().min_by_key(|(_, bytes)| *bytes)?;
    let (laxest_node, max_bytes) = limits().max_by_key(|(_, bytes)| *bytes)?;
    if min_bytes == max_bytes {
        return None;
    }
    Some(Severity::Warning.finding(
        "body_limit_mismatch",
        format!(
            "{laxest_node} accepts bodies of up to {max_bytes} bytes from clients, \
             {strictest_node} only up to {min_bytes}"
        ),
        format!(
            "set body_max_bytes to the same value on every node, one node at a time; \
             until then, send large bodies to {laxest_node}"
        ),
    ))
}

/// Two nodes have different values of an option for which only the value of the leader, or of a
/// majority, applies. Reports the first such option.
pub(super) fn leader_option_mismatch(input: &DiagnosisInput<'_>) -> Option<Finding> {
    let (first_node, first_options) = reported_options(input).next()?;

    for (other_node, other_options) in reported_options(input) {
        for (name, value) in &first_options.leader_options {
            if let Some(other_value) = other_options.leader_options.get(name)
                && other_value != value
            {
                let what =
                    format!("{name} is {value} at {first_node}, but {other_value} at {other_node}");
                let next =
                    format!("set {name} to the same value on all nodes, so that it always applies");
                return Some(Severity::Warning.finding("option_mismatch", what, next));
            }
        }
    }
    None
}

/// As leader, one node sends heartbeats too rarely for the election timeout of another node.
pub(super) fn timing_mismatch(input: &DiagnosisInput<'_>) -> Option<Finding> {
    let (sender, heartbeat_ms) = reported_options(input)
        .map(|(node, options)| (node, options.heartbeat_interval_ms))
        .max_by_key(|(_, interval_ms)| *interval_ms)?;
    let (receiver, timeout_ms) = reported_options(input)
        .map(|(node, options)| (node, options.election_timeout_min_ms))
        .min_by_key(|(_, timeout_ms)| *timeout_ms)?;
    // `config` has the same rule for a single node.
    if heartbeat_ms.saturating_mul(2) < timeout_ms {
        return None;
    }
    Some(Severity::Warning.finding(
        "timeout_mismatch",
        format!(
            "{sender} sends heartbeats every {heartbeat_ms} ms when it leads, but {receiver} \
             starts an election after {timeout_ms} ms without one"
        ),
        "set heartbeat_interval and both election timeouts to the same values on all nodes",
    ))
}
