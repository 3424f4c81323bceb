//! Findings about options that should be the same on every node. `docs/reference/configuration.md`
//! says which options may differ.

use bitacora_api::Options;

use super::{DiagnosisInput, Finding, Severity};

/// The reported options of each node, with its name.
fn reported_options<'a>(
    input: &'a DiagnosisInput<'_>,
) -> impl Iterator<Item = (&'a str, &'a Options)> {
    let reports = input
        .members
        .iter()
        .filter_map(|member| member.verified_report(input.cluster));
    reports.filter_map(|report| Some((report.node.as_str(), report.options.as_ref()?)))
}

/// One node refuses bodies that another node accepts.
pub(super) fn body_limit_mismatch(input: &DiagnosisInput<'_>) -> Option<Finding> {
    let (small, least) =
        reported_options(input).min_by_key(|(_, options)| options.body_max_bytes)?;
    let (large, most) =
        reported_options(input).max_by_key(|(_, options)| options.body_max_bytes)?;
    let least = least.body_max_bytes;
    let most = most.body_max_bytes;
    (least != most).then(|| {
        Severity::Warning.finding(
            "body_limit_mismatch",
            format!(
                "{large} accepts bodies of up to {most} bytes from clients, {small} only up to \
                 {least}"
            ),
            format!(
                "set body_max_bytes to the same value on every node, one node at a time; \
                 until then, send large bodies to {large}"
            ),
        )
    })
}

/// Two nodes have different values of an option of which only the leader's or a majority's value applies.
pub(super) fn leader_option_mismatch(input: &DiagnosisInput<'_>) -> Option<Finding> {
    // Older releases do not report these options.
    let (one, known) =
        reported_options(input).find(|(_, options)| !options.leader_options.is_empty())?;
    let (name, what) = reported_options(input).find_map(|(other, options)| {
        known.leader_options.iter().find_map(|(name, value)| {
            let differs = options
                .leader_options
                .get(name)
                .filter(|other| *other != value)?;
            Some((
                name,
                format!("{name} is {value} at {one}, but {differs} at {other}"),
            ))
        })
    })?;
    let next = format!("set {name} to the same value on all nodes, so that it always applies");
    Some(Severity::Warning.finding("option_mismatch", what, next))
}

/// As leader, one node sends heartbeats too rarely for the election timeout of another node.
pub(super) fn timing_mismatch(input: &DiagnosisInput<'_>) -> Option<Finding> {
    let (slow, heartbeat) =
        reported_options(input).max_by_key(|(_, options)| options.heartbeat_interval_ms)?;
    let (hasty, timeout) =
        reported_options(input).min_by_key(|(_, options)| options.election_timeout_min_ms)?;
    let heartbeat = heartbeat.heartbeat_interval_ms;
    let timeout = timeout.election_timeout_min_ms;
    // `config` has the same rule for a single node.
    (heartbeat.saturating_mul(2) >= timeout).then(|| {
        Severity::Warning.finding(
            "timeout_mismatch",
            format!(
                "{slow} sends heartbeats every {heartbeat} ms when it leads, but {hasty} starts an \
                 election after {timeout} ms without one"
            ),
            "set heartbeat_interval and both election timeouts to the same values on all nodes",
        )
    })
}
