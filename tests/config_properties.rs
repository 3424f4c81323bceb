//! Property tests of the options: no text causes a panic, every way to write a value means the
//! same, and a printed configuration is read back unchanged.

#![cfg(test)]

use std::fmt::Write as _;
use std::path::PathBuf;

use bitacora_config::docgen::example_toml;
use bitacora_config::load::{ServeArgs, from_text, load};
use bitacora_config::options::{OPTIONS, OptionKind};
use bitacora_config::{Bootstrap, Config, JoinAs, LogFormat};
use bitacora_types::NodeUrl;
use clap::{Args as _, FromArgMatches as _};
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;

/// Writes a configuration as a file with the same meaning.
fn config_toml(config: &Config) -> String {
    let mut file = String::new();
    let mut text = |name: &str, value: &str| {
        let value = serde_json::to_string(value).unwrap();
        writeln!(file, "{name} = {value}").unwrap();
    };
    let node = &config.node;
    text("node_id", node.name.as_str());
    text("listen", &node.listen.to_string());
    text(
        "etcd_listen",
        &config
            .etcd_listen
            .map_or(String::new(), |listen| listen.to_string()),
    );
    if node.is_advertised {
        text("advertise", node.advertise.as_str());
    }
    let url = |url: Option<&NodeUrl>| url.map_or(String::new(), ToString::to_string);
    text("advertise_client", &url(node.advertise_client.as_ref()));
    text("moved_from", &url(config.moved_from.as_ref()));
    text("data_dir", node.data_dir.to_str().unwrap());
    text(
        "join_as",
        if node.join_as == JoinAs::Voter {
            "voter"
        } else {
            "learner"
        },
    );
    let listed = |urls: &[NodeUrl]| {
        urls.iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
            .join(",")
    };
    match &node.bootstrap {
        Bootstrap::SingleNode => {}
        Bootstrap::Static {
            members,
            join_urls: ask,
        } => {
            let member = |member: &bitacora_config::Peer| format!("{}={}", member.name, member.url);
            text(
                "peers",
                &members.iter().map(member).collect::<Vec<_>>().join(","),
            );
            text("join", &listed(ask));
        }
        Bootstrap::Join(urls) => text("join", &listed(urls)),
        Bootstrap::LegacyLeader(_) | Bootstrap::LegacyFollower(_) => {
            panic!("a file cannot express a legacy bootstrap")
        }
    }
    let path = |path: Option<&PathBuf>| path.map_or("", |path| path.to_str().unwrap()).to_owned();
    let security = &config.security;
    text("cluster_secret_file", &path(security.secret_file.as_ref()));
    let own = security.custom_certificate.as_ref();
    text("tls_cert", &path(own.map(|files| &files.chain)));
    text("tls_key", &path(own.map(|files| &files.key)));
    text("client_ca", &path(config.security.client_ca.as_ref()));
    text(
        "credentials_file",
        &path(security.credentials_file.as_ref()),
    );
    text("allowed_hosts", &security.allowed_hosts.join(","));
    text("insecure", security.insecure.as_str());
    let location = |location: Option<&bitacora_config::Location>| {
        location.map_or(String::new(), ToString::to_string)
    };
    text("backup_dir", &location(config.backups.dir.as_ref()));
    text(
        "restore_from",
        &location(config.backups.restore_from.as_ref()),
    );
    let point = config.backups.restore_to.map(|point| point.to_string());
    text("restore_to", &point.unwrap_or_default());
    let key_file = config.backups.key_file.clone().unwrap_or_default();
    text("backup_key_file", &key_file.to_string_lossy());
    text("log_level", &config.telemetry.log_level);
    let format = match config.telemetry.log_format {
        LogFormat::Auto => "auto",
        LogFormat::Json => "json",
        LogFormat::Text => "text",
    };
    text("log_format", format);
    for (name, number) in numeric_options(config) {
        let is_time = OPTIONS
            .iter()
            .any(|option| option.name == name && matches!(option.kind, OptionKind::Time(..)));
        file += &as_file(&[(name, format!("{number}{}", if is_time { "ms" } else { "" }))]);
    }
    writeln!(file, "preferred_leader = {}", config.is_preferred_leader).unwrap();
    writeln!(file, "enable_faults = {}", config.enable_faults).unwrap();
    file
}

fn numeric_options(config: &Config) -> [(&'static str, u128); 18] {
    let timing = &config.timing;
    let log = &config.log;
    let limits = &config.limits;
    [
        ("heartbeat_interval", timing.heartbeat_interval.as_millis()),
        (
            "election_timeout_min",
            timing.election_timeout_min.as_millis(),
        ),
        (
            "election_timeout_max",
            timing.election_timeout_max.as_millis(),
        ),
        ("segment_size_bytes", log.segment_size_bytes.into()),
        ("snapshot_entries", log.snapshot_entries.into()),
        ("snapshot_log_bytes", log.snapshot_log_bytes.into()),
        ("log_keep_bytes", log.keep_bytes.into()),
        ("history_max_bytes", log.history_max_bytes.into()),
        (
            "history_max_age",
            log.history_max_age.unwrap_or_default().as_millis(),
        ),
        ("disk_reserve_bytes", log.disk_reserve_bytes.into()),
        ("body_max_bytes", limits.body_max_bytes.into()),
        ("memory_max_bytes", limits.memory_max_bytes.into()),
        ("http_threads", config.http_threads.into()),
        ("backup_interval", config.backups.interval.as_millis()),
        ("backups_kept", config.backups.kept.into()),
        ("header_timeout", limits.header_timeout.as_millis()),
        ("request_timeout", limits.request_timeout.as_millis()),
        ("drain_timeout", limits.drain_timeout.as_millis()),
    ]
}

/// A value for an option. Most values are valid, some are not.
fn any_value(name: &'static str) -> BoxedStrategy<String> {
    let row = OPTIONS.iter().find(|row| row.name == name).unwrap();
    let unit = if matches!(row.kind, OptionKind::Time(..)) {
        "ms"
    } else {
        ""
    };
    let url = "http://(host[1-4]|10\\.0\\.0\\.[1-9]|\\[::1\\]):[1-9][0-9]{3}";
    match row.kind {
        OptionKind::Number(min, max, _)
        | OptionKind::Size(min, max, _)
        | OptionKind::Time(min, max, _) => prop_oneof![
            8 => min..=max.min(min + 200_000),
            4 => min..=max,
            1 => any::<u64>(),
            1 => Just(max),
        ]
        .prop_map(move |number| format!("{number}{unit}"))
        .boxed(),
        OptionKind::Switch(_) => {
            prop_oneof![Just("true".to_owned()), Just("false".to_owned())].boxed()
        }
        OptionKind::Text(_) | OptionKind::Path(_) => match name {
            "node_id" => "node[1-3]|[a-zA-Z0-9._-]{1,10}".boxed(),
            "listen" => "(127\\.0\\.0\\.1|0\\.0\\.0\\.0|\\[::\\]):[1-9][0-9]{3}".boxed(),
            "etcd_listen" => "|(127\\.0\\.0\\.1|0\\.0\\.0\\.0):2379".boxed(),
            "advertise" | "advertise_client" | "moved_from" => url.boxed(),
            "peers" => vec(url, 1..4)
                .prop_map(|urls| {
                    let peer = |(at, url): (usize, &String)| format!("node{}={url}", at + 1);
                    urls.iter()
                        .enumerate()
                        .map(peer)
                        .collect::<Vec<_>>()
                        .join(",")
                })
                .boxed(),
            "join" => prop_oneof![
                vec(url, 1..4).prop_map(|urls| urls.join(", ")),
                Just(String::new()),
            ]
            .boxed(),
            "join_as" => "voter|learner".boxed(),
            "cluster_secret_file"
            | "tls_cert"
            | "tls_key"
            | "client_ca"
            | "credentials_file"
            | "backup_key_file" => "[a-z/]{0,4}".boxed(),
            "allowed_hosts" => "[a-z.,:]{0,8}".boxed(),
            "insecure" => "|clients|all".boxed(),
            "backup_dir" | "restore_from" => "s3://bucket/[a-z]{0,3}|[a-z \"\\\\/é]{0,12}".boxed(),
            "restore_to" => "[0-9]{1,2}:[0-9]{1,3}|[a:]{0,3}".boxed(),
            "data_dir" => "[a-z \"\\\\/é]{1,12}".boxed(),
            "log_level" => "info|warn,bitacora::wal=debug|TRACE|off".boxed(),
            "log_format" => "auto|json|text".boxed(),
            other => panic!("no values are known for {other}"),
        },
    }
}

/// Some options, each with a value.
fn any_options() -> impl Strategy<Value = Vec<(&'static str, String)>> {
    let names: Vec<&'static str> = OPTIONS.iter().map(|row| row.name).collect();
    btree_map(proptest::sample::select(names), any::<u64>(), 0..6).prop_flat_map(|chosen| {
        let one = |name: &'static str| any_value(name).prop_map(move |value| (name, value));
        chosen.into_keys().map(one).collect::<Vec<_>>()
    })
}

fn as_file(options: &[(&'static str, String)]) -> String {
    let line = |(name, value): &(&'static str, String)| {
        let row = OPTIONS.iter().find(|row| row.name == *name).unwrap();
        match row.kind {
            OptionKind::Text(_) | OptionKind::Path(_) | OptionKind::Time(..) => {
                format!("{name} = {}\n", serde_json::to_string(value).unwrap())
            }
            OptionKind::Number(..) | OptionKind::Size(..) | OptionKind::Switch(_) => {
                format!("{name} = {value}\n")
            }
        }
    };
    options.iter().map(line).collect()
}

fn as_variables(options: &[(&'static str, String)]) -> Vec<(String, String)> {
    let variable = |name: &str| format!("BITACORA_{}", name.to_uppercase());
    options
        .iter()
        .map(|(name, value)| (variable(name), value.clone()))
        .collect()
}

fn as_flags(options: &[(&'static str, String)]) -> ServeArgs {
    let flag =
        |(name, value): &(&'static str, String)| format!("--{}={value}", name.replace('_', "-"));
    let words = ["serve".to_owned()]
        .into_iter()
        .chain(options.iter().map(flag));
    let command = ServeArgs::augment_args(clap::Command::new("serve"));
    ServeArgs::from_arg_matches(&command.try_get_matches_from(words).unwrap()).unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 2_000,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn file_environment_and_flags_are_equivalent_and_a_config_round_trips(
        options in any_options(),
    ) {
        let file = from_text(&as_file(&options), []);
        let environment = from_text("", as_variables(&options));
        let flags = load(&as_flags(&options), []);
        prop_assert_eq!(file.clone().ok(), environment.clone().ok(), "{:?}", environment.err());
        prop_assert_eq!(file.clone().ok(), flags.ok());
        if let Ok(config) = file {
            let config_toml = config_toml(&config);
            prop_assert_eq!(from_text(&config_toml, []), Ok(config), "{}", config_toml);
        }
    }

    #[test]
    fn loading_arbitrary_text_and_variables_never_panics(
        text in "\\PC{0,60}",
        variables in vec(("(BITACORA_)?\\PC{0,20}", "\\PC{0,20}"), 0..4),
        legacy in vec(("NODE_ID|PUERTO|ES_LIDER|SEGUIDORES|URL_LIDER|ARCHIVO_LOG|HEARTBEAT_TIMEOUT\
                     |HEARTBEAT_INTERVAL|MIN_CONFIRMACIONES_REQUERIDAS", "[\\PC0-9\\[\"]{0,12}"), 0..4),
    ) {
        if let Err(error) = from_text(&text, variables.into_iter().chain(legacy)) {
            prop_assert!(!error.0.is_empty(), "refused without a reason");
        }
    }

    #[test]
    fn loading_a_mutated_example_never_panics(
        at in any::<prop::sample::Index>(),
        length in 0_usize..30,
        insertion in "[#\"=\\[\\]{}.\n'0-9a-z_]{0,8}",
    ) {
        let mut text: Vec<char> = example_toml().replace("\n#", "\n").chars().collect();
        let from = at.index(text.len());
        let to = text.len().min(from + length);
        text.splice(from..to, insertion.chars());
        let text: String = text.into_iter().collect();
        if let Err(error) = from_text(&text, []) {
            prop_assert!(!error.to_string().is_empty());
        }
    }
}
