//! Generates a configuration from a seed: picks settings from the catalog, and writes them as
//! flags, environment variables or a file, in one of the many spellings that etcd accepts.
//!
//! Invariant: the seed and the release determine everything except the port numbers.

use std::collections::BTreeMap;

use kit::choices::Random;
use serde_json::json;

use super::catalog::{DURATIONS, INVALID, Kind, SETTINGS};
use super::launch::{Addresses, Configuration};

/// A value as a flag or variable has it, and as a YAML file has it.
struct Spelling {
    flag: String,
    yaml: String,
}

type Settings = BTreeMap<&'static str, Spelling>;

/// Returns the configuration of `seed` for etcd 3.`minor`.
pub fn configuration(seed: u64, minor: u64, addresses: &Addresses) -> Configuration {
    let random = &mut Random::new(seed);
    let mut settings = base(random, minor, addresses);
    let known: Vec<_> = SETTINGS.iter().filter(|(_, minors, _)| minors.contains(&minor)).collect();
    for _ in 0..random.between(4, 24) {
        let (name, _, kind) = random.pick(&known);
        settings.insert(name, spell(random, *kind));
    }
    if random.chance(120) && 7 <= minor {
        let (name, value) = *random.pick(INVALID);
        settings.insert(name, Spelling { flag: value.to_owned(), yaml: value.to_owned() });
    }
    // etcd does not know these keys and variables. They keep corestone small and on a free port.
    let own = [("listen-binary-urls", &addresses.binary[..]), ("space-reserve-bytes", "0")];
    if random.chance(500) {
        settings.extend(own.map(|(name, value)| (name, text(random, value))));
        return Configuration { file: Some(file(random, settings)), ..Configuration::default() };
    }
    let mut configuration = command_line(random, settings);
    configuration.environment.extend(own.map(|(name, value)| (variable(name), value.to_owned())));
    configuration
}

/// Returns the settings of a member that starts quickly on free ports.
fn base(random: &mut Random, minor: u64, addresses: &Addresses) -> Settings {
    let Addresses { client, peer, .. } = addresses;
    let respell = |random: &mut Random, url: &str| match random.slot(8) {
        0 => url.replace("http", "HTTP"),
        1 => format!(" {url} "),
        2 => url.replace("127.0.0.1", "localhost"),
        _ => url.to_owned(),
    };
    let mut texts = vec![
        ("name", "m".to_owned()),
        ("data-dir", "d".to_owned()),
        ("listen-client-urls", respell(random, client)),
        (
            "advertise-client-urls",
            respell(random, client) + *random.pick(&["", ",http://0.0.0.0:1"]),
        ),
    ];
    if random.chance(60) {
        texts.push(("listen-peer-urls", peer.replace("127.0.0.1", "0.0.0.0")));
    } else {
        texts.push(("listen-peer-urls", respell(random, peer)));
        texts.push(("initial-advertise-peer-urls", respell(random, peer)));
    }
    let mut settings: Settings = texts.iter().map(|(name, it)| (*name, text(random, it))).collect();
    settings.insert("heartbeat-interval", integer(random, 10));
    settings.insert("election-timeout", integer(random, 100));
    if minor < 6 {
        // These defaults differ from those of later releases.
        settings.insert("logger", text(random, "zap"));
        settings.insert("log-outputs", spell(random, Kind::List(&["stderr"])));
        settings.insert("pre-vote", spell(random, Kind::Switch));
        settings.insert("auto-compaction-mode", text(random, "periodic"));
    }
    settings
}

fn spell(random: &mut Random, kind: Kind) -> Spelling {
    match kind {
        Kind::Switch => {
            let (flag, yaml) = random.pick(&[
                (["true", "1", "T", "True"], ["true", "yes", "Y", "On", "TRUE"]),
                (["false", "0", "f", "FALSE"], ["false", "No", "n", "OFF", "False"]),
            ]);
            Spelling { flag: random.pick(flag).to_string(), yaml: random.pick(yaml).to_string() }
        }
        Kind::Integer(numbers) => {
            let number = *random.pick(numbers);
            integer(random, number)
        }
        Kind::Duration => {
            let (flag, ns) = *random.pick(DURATIONS);
            Spelling { flag: flag.to_owned(), yaml: integer(random, ns).yaml }
        }
        Kind::Text(texts) => {
            let value = *random.pick(texts);
            text(random, value)
        }
        Kind::List(lists) => {
            let list = random.pick(lists);
            Spelling { flag: list.to_string(), yaml: format!("[{list}]") }
        }
    }
}

fn integer(random: &mut Random, number: i128) -> Spelling {
    let (sign, size) = (if number < 0 { "-" } else { "" }, number.unsigned_abs());
    let separated: Vec<_> = size.to_string().chars().map(String::from).collect();
    let mut forms = vec![
        format!("{number}"),
        format!("{sign}{}", separated.join("_")),
        format!("{sign}0x{size:x}"),
        format!("{sign}0X{size:X}"),
        format!("{sign}0{size:o}"),
        format!("{sign}0o{size:o}"),
        format!("{sign}0b{size:b}"),
    ];
    let flag = random.pick(&forms).clone();
    if size < 1 << 53 {
        let float = number as f64;
        forms.extend([format!("{number:+}"), format!("{float:.1}"), format!("{float:e}")]);
    }
    Spelling { flag, yaml: random.pick(&forms).clone() }
}

fn text(random: &mut Random, value: &str) -> Spelling {
    let mut forms = vec![json!(value).to_string(), format!("'{value}'")];
    let is_word = value.starts_with(char::is_alphabetic) && !value.contains([' ', ',']);
    if is_word && !["no", "off", "true", "null"].contains(&value) {
        forms.extend([value.to_owned(), format!("!!str {value}")]);
    }
    Spelling { flag: value.to_owned(), yaml: random.pick(&forms).clone() }
}

fn variable(name: &str) -> String {
    format!("ETCD_{}", name.to_uppercase().replace('-', "_"))
}

fn command_line(random: &mut Random, settings: Settings) -> Configuration {
    let (mut arguments, mut environment) = (Vec::new(), Vec::new());
    let variables_permille = *random.pick(&[0, 400, 1000]);
    if random.chance(200) {
        arguments.push(random.pick(&["-v", "--config=old.conf", "--version=false"]).to_string());
    }
    for (name, Spelling { flag: value, .. }) in settings {
        let flag = format!("{}{name}", random.pick(&["-", "--"]));
        let is_switch =
            SETTINGS.iter().any(|(known, _, kind)| *known == name && matches!(kind, Kind::Switch));
        // etcd refuses an empty --cors, but not an empty variable.
        if random.chance(variables_permille) || (name == "cors" && value.is_empty()) {
            environment.push((variable(name), value));
        } else if is_switch && value == "true" {
            arguments.push(flag);
        } else if is_switch || random.chance(500) {
            if ["name", "election-timeout"].contains(&name) && random.chance(300) {
                arguments.push(format!("{flag}=7"));
            }
            arguments.push(format!("{flag}={value}"));
        } else {
            arguments.extend([flag, value]);
        }
    }
    if random.chance(300) {
        let stray = random.pick(&["ETCD_MAX_LEARNER", "ETCD_PORT", "ETCD_VERSION"]);
        environment.push((stray.to_string(), "5".to_owned()));
    }
    if random.chance(100) {
        arguments.push("--".to_owned());
    }
    Configuration { arguments, environment, file: None }
}

fn file(random: &mut Random, settings: Settings) -> Vec<u8> {
    let (mut pairs, mut merged) = (Vec::new(), Vec::new());
    if !settings.contains_key("wal-dir") {
        pairs.push(format!("wal-dir: {}", random.pick(&["", "~", "NULL"])));
    }
    for (name, Spelling { yaml, .. }) in settings {
        // etcd matches these keys with Go fields of another type, or only in lower case.
        let keeps_case = name == "cors" || name.starts_with("experimental-");
        let key = match random.slot(10) {
            0 if !keeps_case => name.to_uppercase(),
            1 if !keeps_case => name[..1].to_uppercase() + &name[1..],
            2 | 3 => format!("\"{name}\""),
            _ => name.to_owned(),
        };
        match random.slot(12) {
            0 => merged.push(format!("{key}: {yaml} ")),
            1 => pairs.extend([format!("{key}: 7"), format!("{key}: {yaml}")]),
            _ => pairs.push(format!("{key}: {yaml}")),
        }
    }
    pairs.extend([format!("shared: &shared {{{}}}", merged.join(", ")), "<<: *shared".to_owned()]);
    if random.chance(300) {
        pairs.push("Client-Transport-Security: {auto-tls: off, cert-file: ~}".to_owned());
    }
    let text = match random.slot(4) {
        0 => format!("{{\n\t{}\n}}", pairs.join(" ,\n\t")),
        1 => format!("# etcd\n---\n{}\n---\nname: other\n", pairs.join("  # comment\n\n")),
        _ => pairs.join("\n"),
    };
    let text = text.replace('\n', random.pick::<&str>(&["\n", "\n", "\r\n", "\r"]));
    let marked = format!("\u{feff}{text}");
    match random.slot(6) {
        0 => marked.into_bytes(),
        1 => marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        2 => marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        _ => text.into_bytes(),
    }
}
