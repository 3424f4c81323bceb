//! Options from the file, the environment, flags and the legacy Python program's variables. Also
//! the example file and the configuration reference.

#![expect(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a test stops at the first surprise"
)]

use std::path::{Path, PathBuf};
use std::time::Duration;

use bitacora_config::load::{ServeArgs, load};
use bitacora_config::options::OPTIONS;
use bitacora_config::{
    Bootstrap, CertificateFiles, Config, InsecureMode, LimitsConfig, LogConfig, LogFormat,
    TelemetryConfig, TimingConfig, docgen,
};
use clap::{ArgMatches, Args, FromArgMatches};

type Variables<'a> = &'a [(&'a str, &'a str)];

fn owned(variables: Variables<'_>) -> Vec<(String, String)> {
    variables
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
        .collect()
}

fn matches(line: &str) -> ArgMatches {
    let command = ServeArgs::augment_args(clap::Command::new("serve"));
    command
        .try_get_matches_from(["serve"].into_iter().chain(line.split(' ')))
        .unwrap()
}

fn parse_flags(line: &str) -> ServeArgs {
    ServeArgs::from_arg_matches(&matches(line)).unwrap()
}

fn from_environment(variables: Variables<'_>) -> Config {
    load(&ServeArgs::default(), owned(variables)).unwrap_or_else(|error| panic!("{error}"))
}

fn load_error(variables: Variables<'_>) -> String {
    load(&ServeArgs::default(), owned(variables))
        .unwrap_err()
        .to_string()
}

fn with_config_file(text: &str, check: impl Fn(&ServeArgs)) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("bitacora.toml");
    std::fs::write(&path, text).unwrap();
    check(&parse_flags(&format!("--config {}", path.display())));
}

fn assert_generated_file(path: &str, content: &str) {
    if std::env::var_os("UPDATE_GENERATED").is_some() {
        std::fs::write(path, content).unwrap();
    }
    let found = std::fs::read_to_string(Path::new(path)).unwrap_or_default();
    let command = "UPDATE_GENERATED=1 cargo test --test config";
    assert!(found == content, "{path} is out of date; run: {command}");
}

const REFERENCE_PATH: &str = "docs/reference/options.md";

#[test]
fn the_example_and_the_reference_table_are_generated_from_the_options() {
    assert_generated_file("deploy/bitacora.example.toml", &docgen::example_toml());
    let page = std::fs::read_to_string(REFERENCE_PATH).unwrap();
    let head = "| option | default | value | meaning |\n|---|---|---|---|\n";
    let (before, rest) = page.split_once(head).unwrap();
    let (_, after) = rest.split_once("\n\n").unwrap();
    assert_generated_file(
        REFERENCE_PATH,
        &format!("{before}{head}{}\n{after}", docgen::markdown_table()),
    );
}

#[test]
fn the_reference_states_once_per_option_whether_it_may_differ_between_nodes() {
    let page = std::fs::read_to_string(REFERENCE_PATH).unwrap();
    let (_, table) = page.split_once("| option | on other nodes |").unwrap();
    let rows = table
        .lines()
        .skip(2)
        .map_while(|line| line.strip_prefix("| ")?.split_once(" | "));
    let mut documented: Vec<_> = rows.flat_map(|(names, _)| names.split(", ")).collect();
    let mut all: Vec<_> = OPTIONS
        .iter()
        .map(|row| format!("`{}`", row.name))
        .collect();
    all.push("`MIN_CONFIRMACIONES_REQUERIDAS`".to_owned());
    documented.sort_unstable();
    all.sort_unstable();
    assert_eq!(documented, all);
}

#[test]
fn the_example_uncommented_is_the_default_and_has_every_option() {
    let defaults = load(&ServeArgs::default(), []).unwrap();
    assert_eq!(defaults.node.bootstrap, Bootstrap::SingleNode);
    assert_eq!(defaults.timing, TimingConfig::default());
    assert_eq!(defaults.log, LogConfig::default());
    assert_eq!(defaults.limits, LimitsConfig::default());
    assert_eq!(defaults.telemetry, TelemetryConfig::default());
    let option = |line: &str| {
        line.strip_prefix('#')
            .filter(|rest| !rest.starts_with(' '))
            .map(str::to_owned)
    };
    let uncommented: Vec<String> = docgen::example_toml().lines().filter_map(option).collect();
    assert_eq!(uncommented.len(), OPTIONS.len());
    with_config_file(&uncommented.join("\n"), |args| {
        let mut given = load(args, []).unwrap();
        // The file sets the address, so the address is no longer a guess.
        assert!(std::mem::take(&mut given.node.is_advertised));
        assert_eq!(given, defaults);
    });
}

#[test]
fn flag_and_variable_names_derive_from_the_option_name() {
    for row in OPTIONS {
        assert_eq!(row.flag(), row.name.replace('_', "-"));
        assert_eq!(
            row.env_var(),
            format!("BITACORA_{}", row.name.to_uppercase())
        );
    }
}

#[test]
fn flags_override_the_environment_which_overrides_the_file() {
    with_config_file(
        "log_level = \"error\"\nbackups_kept = 7\nhttp_threads = 9",
        |args| {
            let variables = owned(&[
                ("BITACORA_LOG_LEVEL", "debug"),
                ("BITACORA_BACKUPS_KEPT", "8"),
            ]);
            let mut args = args.clone();
            args.update_from_arg_matches(&matches("--log-level trace"))
                .unwrap();
            let config = load(&args, variables).unwrap();
            assert_eq!(config.telemetry.log_level, "trace");
            assert_eq!(config.backups.kept, 8);
            assert_eq!(config.http_threads, 9);
        },
    );
    let config = load(
        &parse_flags("--log-format text --request-timeout 250ms"),
        [],
    )
    .unwrap();
    assert_eq!(config.telemetry.log_format, LogFormat::Text);
    assert_eq!(config.limits.request_timeout, Duration::from_millis(250));
}

#[test]
fn a_boolean_option_accepts_only_a_bare_flag_true_or_false() {
    let is_on = |line: &str| load(&parse_flags(line), []).unwrap().enable_faults;
    assert!(is_on("--enable-faults") && is_on("--enable-faults=true"));
    assert!(!is_on("--enable-faults=false") && !is_on("--log-format text"));
    assert!(from_environment(&[("BITACORA_ENABLE_FAULTS", "true")]).enable_faults);
    with_config_file("enable_faults = true", |args| {
        assert!(load(args, []).unwrap().enable_faults);
    });
    let error = load_error(&[("BITACORA_ENABLE_FAULTS", "1")]);
    assert!(
        error.contains("expected true|false, found \"1\""),
        "{error}"
    );
    with_config_file("enable_faults = \"true\"", |args| {
        let error = load(args, []).unwrap_err().to_string();
        assert!(
            error.contains("enable_faults: expected true|false without quotes"),
            "{error}"
        );
    });
}

#[test]
fn unknown_names_are_errors_that_suggest_the_nearest() {
    with_config_file(
        "\nlog_levle = \"info\"\nbananas = 1\nconfig = \"x\"",
        |args| {
            let error = load(args, owned(&[("BITACORA_PEER", "")]))
                .unwrap_err()
                .to_string();
            assert!(
                error.contains("line 2, log_levle: unknown option; did you mean log_level?"),
                "{error}"
            );
            assert!(
                error.contains("line 3, bananas: unknown option\n"),
                "{error}"
            );
            assert!(
                error.contains("not allowed in a configuration file"),
                "{error}"
            );
            assert!(
                error.contains("BITACORA_PEER: unknown option; did you mean BITACORA_PEERS?"),
                "{error}"
            );
        },
    );
}

#[test]
fn variables_of_an_orchestrator_or_of_the_command_line_are_not_options() {
    from_environment(&[
        ("BITACORA_URL", "http://localhost:5000"),
        ("BITACORA_TOKEN", "bita_0"),
        ("BITACORA_TOKEN_FILE", "/run/secrets/token"),
        ("BITACORA_CA_FILE", "/run/secrets/ca.pem"),
        ("BITACORA_SERVICE_HOST", "10.0.0.1"),
        ("BITACORA_SERVICE_PORT", "5000"),
        ("BITACORA_SERVICE_PORT_HTTP", "5000"),
        ("BITACORA_PORT", "tcp://10.0.0.1:5000"),
        ("BITACORA_PORT_5000_TCP", "tcp://10.0.0.1:5000"),
        ("BITACORA_PORT_5000_TCP_ADDR", "10.0.0.1"),
    ]);
    assert!(load_error(&[("BITACORA_PORT", "5001")]).contains("unknown option"));
}

#[test]
fn all_violations_are_reported_at_once_with_their_sources() {
    let error = load_error(&[
        ("BITACORA_LISTEN", "127.0.0.1:0"),
        ("BITACORA_HEARTBEAT_INTERVAL", "250ms"),
        ("BITACORA_ELECTION_TIMEOUT_MAX", "100ms"),
        ("BITACORA_MEMORY_MAX_BYTES", "67108863"),
        ("BITACORA_BACKUPS_KEPT", "0"),
        ("BITACORA_LOG_LEVEL", "loud"),
        ("BITACORA_LOG_FORMAT", "xml"),
        ("BITACORA_DATA_DIR", ""),
    ]);
    for expected in [
        "BITACORA_LISTEN: expected an address and a port from 1 to 65535",
        "BITACORA_HEARTBEAT_INTERVAL and election_timeout_min (default): expected",
        "environment BITACORA_ELECTION_TIMEOUT_MAX: expected the minimum",
        "BITACORA_MEMORY_MAX_BYTES: expected 0 or at least 64MiB, found 67108863 bytes",
        "a whole number of generations from 1 to 1000000, found \"0\"",
        "BITACORA_LOG_LEVEL: expected error, warn",
        "BITACORA_LOG_FORMAT: expected auto, json or text",
        "BITACORA_DATA_DIR: expected the path",
    ] {
        assert!(error.contains(expected), "{expected}\nis not in\n{error}");
    }
    assert_eq!(error.lines().count(), 9, "{error}");
}

#[test]
fn a_broken_file_is_reported_with_its_line() {
    with_config_file("log_level = \"info\"\nlisten = = 3\n", |args| {
        let error = load(args, []).unwrap_err().to_string();
        assert!(error.contains("bitacora.toml line 2: "), "{error}");
    });
    with_config_file(
        "log_level = 3\nbackups_kept = \"3\"\nlisten = \"[::1]:5003\"",
        |args| {
            let error = load(args, []).unwrap_err().to_string();
            assert!(
                error.contains("expected a quoted string (LEVEL), found integer"),
                "{error}"
            );
            assert!(
                error.contains("expected a whole number of generations, found string"),
                "{error}"
            );
        },
    );
    let missing = load(&parse_flags("--config /nonexistent/x.toml"), [])
        .unwrap_err()
        .to_string();
    assert!(
        missing.contains("file /nonexistent/x.toml: expected a readable"),
        "{missing}"
    );
}

const PEERS: &str = "node2=http://b:5000, node1=http://a:5000/,node3=http://c:5000";

#[test]
fn with_peers_a_node_finds_its_own_url_among_them() {
    let config = from_environment(&[
        ("BITACORA_PEERS", PEERS),
        ("BITACORA_NODE_ID", "node1"),
        ("BITACORA_LISTEN", "0.0.0.0:5000"),
        ("BITACORA_INSECURE", "all"),
    ]);
    assert_eq!(config.node.advertise.as_str(), "http://a:5000");
    let Bootstrap::Static { members, .. } = config.node.bootstrap else {
        panic!("peers make it static")
    };
    let names: Vec<_> = members.iter().map(|member| member.name.as_str()).collect();
    assert_eq!(names, ["node1", "node2", "node3"]);
}

#[test]
fn peers_must_list_this_node_exactly_once() {
    let no_name = load_error(&[("BITACORA_PEERS", PEERS)]);
    assert!(
        no_name.contains("expected node_id, the name of this node in peers"),
        "{no_name}"
    );
    let non_member = load_error(&[("BITACORA_PEERS", PEERS), ("BITACORA_NODE_ID", "node4")]);
    assert!(
        non_member.contains("expected this node among the peers node1, node2, node3"),
        "{non_member}"
    );
    // A member that has moved. Its `peers` option still has the addresses from the start of the
    // cluster.
    let elsewhere = from_environment(&[
        ("BITACORA_PEERS", PEERS),
        ("BITACORA_NODE_ID", "node1"),
        ("BITACORA_ADVERTISE", "http://z:5000"),
    ]);
    assert_eq!(elsewhere.node.advertise.as_str(), "http://z:5000");
    let twice = load_error(&[("BITACORA_PEERS", "a=http://x:1,b=http://x:1")]);
    assert!(twice.contains("expected every URL once"), "{twice}");
    let same_name = load_error(&[("BITACORA_PEERS", "a=http://x:1,a=http://x:2")]);
    assert!(
        same_name.contains("expected every name once"),
        "{same_name}"
    );
    let no_sign = load_error(&[("BITACORA_PEERS", "http://x:1")]);
    assert!(
        no_sign.contains("expected name=http://host:port"),
        "{no_sign}"
    );
}

#[test]
fn a_single_node_on_all_interfaces_advertises_loopback() {
    let listen = ("BITACORA_LISTEN", "0.0.0.0:5009");
    let config = from_environment(&[listen, ("BITACORA_CLUSTER_SECRET_FILE", "cluster.secret")]);
    assert_eq!(config.node.advertise.as_str(), "http://127.0.0.1:5009");
    assert_eq!(config.node.name.as_str(), "node1");
}

/// A node on all interfaces, with these options.
fn on_all_interfaces<'a>(more: &[(&'a str, &'a str)]) -> Vec<(&'a str, &'a str)> {
    [&[("BITACORA_LISTEN", "0.0.0.0:5000")], more].concat()
}

#[test]
fn a_reachable_node_requires_a_secret_or_insecure_all() {
    for more in [&[][..], &[("BITACORA_INSECURE", "clients")]] {
        let error = load_error(&on_all_interfaces(more));
        for remedy in [
            "bitacora secret new --file cluster.secret",
            "--cluster-secret-file",
            "--insecure all",
        ] {
            assert!(error.contains(remedy), "{remedy}\nis not in\n{error}");
        }
    }
    let secret = ("BITACORA_CLUSTER_SECRET_FILE", "cluster.secret");
    for (insecure, expected) in [
        ("", InsecureMode::Off),
        ("clients", InsecureMode::Clients),
        ("all", InsecureMode::All),
    ] {
        let set = on_all_interfaces(&[secret, ("BITACORA_INSECURE", insecure)]);
        let security = from_environment(&set).security;
        assert_eq!(security.insecure, expected);
        assert_eq!(security.secret_file, Some("cluster.secret".into()));
    }
    from_environment(&on_all_interfaces(&[("BITACORA_INSECURE", "all")]));
}

#[test]
fn inconsistent_security_options_are_refused() {
    let secret = ("BITACORA_CLUSTER_SECRET_FILE", "cluster.secret");
    let certificate = ("BITACORA_TLS_CERT", "a.pem");
    let key = ("BITACORA_TLS_KEY", "a.key");
    assert!(load_error(&[("BITACORA_INSECURE", "clients")]).contains("expected a cluster secret"));
    assert!(load_error(&[("BITACORA_INSECURE", "yes")]).contains("expected clients or all"));
    for some in [[secret, certificate], [secret, key], [certificate, key]] {
        assert!(load_error(&some).contains("expected all three"), "{some:?}");
    }
    let own = from_environment(&[secret, certificate, key])
        .security
        .custom_certificate;
    let expected = CertificateFiles {
        chain: "a.pem".into(),
        key: "a.key".into(),
    };
    assert_eq!(own, Some(expected));
}

#[test]
fn legacy_variables_configure_a_leader_and_its_followers() {
    let leader = from_environment(&[
        ("NODE_ID", "node_1"),
        ("ES_LIDER", "1"),
        (
            "SEGUIDORES",
            "[\"http://localhost:5001\", \"http://localhost:5002/\"]",
        ),
        ("PUERTO", "5000"),
    ]);
    let followers =
        ["http://localhost:5001", "http://localhost:5002"].map(|url| url.parse().unwrap());
    assert_eq!(
        leader.node.bootstrap,
        Bootstrap::LegacyLeader(followers.to_vec())
    );
    assert_eq!(leader.node.name.as_str(), "node_1");
    assert_eq!(leader.node.listen.to_string(), "127.0.0.1:5000");
    assert_eq!(leader.node.advertise.as_str(), "http://127.0.0.1:5000");
    assert_eq!(leader.node.data_dir, PathBuf::from("bitacora-data/node_1"));
    assert_eq!(leader.legacy_min_acks, None);
    assert_eq!(leader.journal, Some("registro_node_1.log".into()));
    let follower = from_environment(&[
        ("NODE_ID", "node_2"),
        ("ES_LIDER", "0"),
        ("SEGUIDORES", "[]"),
        ("URL_LIDER", "http://localhost:5000"),
        ("PUERTO", "5001"),
    ]);
    let url = "http://localhost:5000".parse().unwrap();
    assert_eq!(follower.node.bootstrap, Bootstrap::LegacyFollower(url));
    assert_eq!(follower.node.advertise.as_str(), "http://127.0.0.1:5001");
}

#[test]
fn legacy_variables_set_confirmations_heartbeats_and_the_journal() {
    let config = from_environment(&[
        ("NODE_ID", "node_1"),
        ("ES_LIDER", "1"),
        ("SEGUIDORES", "[\"http://localhost:5001\"]"),
        ("MIN_CONFIRMACIONES_REQUERIDAS", "1"),
        ("HEARTBEAT_INTERVAL", "0.5"),
        ("HEARTBEAT_TIMEOUT", "2"),
        ("ARCHIVO_LOG", "registro.log"),
    ]);
    assert_eq!(config.legacy_min_acks, Some(1));
    assert_eq!(config.timing.heartbeat_interval, Duration::from_millis(500));
    assert_eq!(config.timing.election_timeout_min, Duration::from_secs(2));
    assert_eq!(config.timing.election_timeout_max, Duration::from_secs(4));
    assert_eq!(config.node.data_dir, PathBuf::from("bitacora-data/node_1"));
    assert_eq!(config.journal, Some("registro.log".into()));
    let short = from_environment(&[
        ("PUERTO", "5001"),
        ("HEARTBEAT_INTERVAL", "5"),
        ("HEARTBEAT_TIMEOUT", "2"),
    ]);
    assert_eq!(short.timing.election_timeout_min, Duration::from_secs(15));
    assert_eq!(
        (short.node.name.as_str(), short.journal),
        ("node_5001", None)
    );
    assert_eq!(
        from_environment(&[("ARCHIVO_LOG", "a")]).journal,
        Some("a".into())
    );
    let only_timeout = from_environment(&[("PUERTO", "5001"), ("HEARTBEAT_TIMEOUT", "0.06")]);
    assert_eq!(
        only_timeout.timing.heartbeat_interval,
        Duration::from_millis(20)
    );
}

#[test]
fn new_options_override_legacy_variables_which_apply_only_in_legacy_mode() {
    let config = from_environment(&[
        ("NODE_ID", "node_1"),
        ("PUERTO", "6000"),
        ("BITACORA_LISTEN", "127.0.0.2:6000"),
        ("BITACORA_DATA_DIR", "/var/lib/bitacora"),
    ]);
    assert_eq!(config.node.listen.to_string(), "127.0.0.2:6000");
    assert_eq!(config.node.data_dir, PathBuf::from("/var/lib/bitacora"));
    assert_eq!(config.node.bootstrap, Bootstrap::SingleNode);
    let two_ports = load_error(&[("PUERTO", "5001"), ("BITACORA_LISTEN", "0.0.0.0:5000")]);
    assert!(
        two_ports.contains("expected the port of BITACORA_LISTEN"),
        "{two_ports}"
    );
    let ignored = from_environment(&[("HEARTBEAT_INTERVAL", "many"), ("URL_LIDER", "?")]);
    assert_eq!(ignored, from_environment(&[]));
}

#[test]
fn invalid_legacy_variables_are_reported_by_name() {
    let error = load_error(&[
        ("NODE_ID", "node 1"),
        ("ES_LIDER", "si"),
        ("PUERTO", "70000"),
        ("SEGUIDORES", "http://localhost:5001"),
        ("MIN_CONFIRMACIONES_REQUERIDAS", "-1"),
        ("HEARTBEAT_INTERVAL", "0"),
    ]);
    for name in [
        "NODE_ID",
        "ES_LIDER",
        "PUERTO",
        "SEGUIDORES",
        "MIN_CONFIRMACIONES_REQUERIDAS",
        "HEARTBEAT_INTERVAL",
    ] {
        assert!(
            error.contains(&format!("environment {name}: ")),
            "{name}\n{error}"
        );
    }
    let no_leader = load_error(&[("ES_LIDER", "0")]);
    assert!(
        no_leader.contains("environment URL_LIDER: expected the leader's URL"),
        "{no_leader}"
    );
    let too_many = load_error(&[
        ("ES_LIDER", "1"),
        ("SEGUIDORES", "[\"http://localhost:5001\"]"),
        ("MIN_CONFIRMACIONES_REQUERIDAS", "2"),
    ]);
    assert!(
        too_many.contains("expected at most the 1 SEGUIDORES, found 2"),
        "{too_many}"
    );
}

#[test]
fn sizes_and_durations_have_units() {
    let config = load(
        &parse_flags("--memory-max-bytes 4GiB --backup-interval 2h"),
        [],
    )
    .unwrap();
    assert_eq!(
        (
            config.limits.memory_max_bytes,
            config.backups.interval.as_secs()
        ),
        (4 << 30, 7200)
    );
    let error = load(&parse_flags("--drain-timeout 500 --log-keep-bytes 4x"), []).unwrap_err();
    for part in [
        "(ms, s, m, h, d, w) from 1ms to 1h",
        "a size (B, KiB, MiB, GiB), found",
    ] {
        assert!(error.to_string().contains(part), "{error}");
    }
}

#[test]
fn join_takes_an_address_without_a_scheme() {
    let join = |url| load(&parse_flags(&format!("--node-id node4 --join {url}")), []);
    assert_eq!(
        join("127.0.0.1:5001").unwrap(),
        join("http://127.0.0.1:5001").unwrap()
    );
    assert!(join("host1").is_err());
}

#[test]
fn an_https_url_is_accepted_only_with_a_secret() {
    let flags = "--node-id node4 --join https://host1:5000";
    assert!(
        load(&parse_flags(flags), [])
            .unwrap_err()
            .to_string()
            .contains("expected the secret")
    );
    load(
        &parse_flags(&format!("{flags} --cluster-secret-file s")),
        [],
    )
    .unwrap();
    let flags = "--advertise-client https://db --cluster-secret-file s --insecure clients";
    assert!(
        load(&parse_flags(flags), [])
            .unwrap_err()
            .to_string()
            .contains("expected http://")
    );
}

#[test]
fn a_segment_size_is_rounded_up_to_whole_blocks() {
    let config = load(&parse_flags("--segment-size-bytes 1MB"), []).unwrap();
    assert_eq!(config.log.segment_size_bytes, 245 * 4096);
}

#[test]
fn values_are_understood_as_people_type_them_or_their_fault_is_named() {
    let load = |name: &str, value: &str| {
        let variables = [(format!("BITACORA_{name}"), value.to_owned())];
        bitacora_config::load::from_text("node_id = 'a'", variables)
    };
    for (name, typed, clean) in [
        ("LOG_FORMAT", "JSON\r", "json"),
        ("PREFERRED_LEADER", "True", "true"),
        ("HISTORY_MAX_AGE", "1D 12H", "36h"),
        (
            "PEERS",
            " a=http://127.0.0.1:5000, ",
            "a=http://127.0.0.1:5000",
        ),
    ] {
        assert_eq!(load(name, typed).unwrap(), load(name, clean).unwrap());
    }
    for (name, typed, cause) in [
        ("DATA_DIR", "data\r", "carriage return"),
        ("BACKUP_DIR", "\"backups\"", "quotes"),
        ("LOG_LEVEL", "'info'", "quotes"),
        ("HISTORY_MAX_AGE", "6M", "months"),
        ("PEERS", ",", "only commas"),
    ] {
        let error = load(name, typed).unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
}
