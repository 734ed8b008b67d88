//! Finds the address for clients in Kafka's listener settings, and whether they ask for security.

use std::collections::BTreeMap;

use tidemark_runtime::config::listeners::split_address;

const PLAINTEXT: &str = "PLAINTEXT";
const SECURED: [&str; 3] = ["SSL", "SASL_SSL", "SASL_PLAINTEXT"];

/// An entry of `listeners`: `NAME://HOST:PORT`.
#[derive(Debug)]
pub(super) struct Listener {
    name: String,
    host: String,
    pub(super) port: u16,
}

impl Listener {
    pub(super) fn is_loopback(&self) -> bool {
        ["localhost", "127.0.0.1"].contains(&self.host.as_str())
    }
}

fn items(list: &str) -> impl Iterator<Item = String> {
    list.split(',').map(|item| item.trim().to_owned()).filter(|item| !item.is_empty())
}

fn parse(list: &str) -> Result<Vec<Listener>, String> {
    let listener = |item: &str| {
        let (name, address) = item.split_once("://")?;
        let (host, port) = split_address(address)?;
        Some(Listener { name: name.to_ascii_uppercase(), host, port })
    };
    let wanted =
        |item| format!("must list listeners such as PLAINTEXT://localhost:9092, not `{item}`");
    items(list).map(|item| listener(&item).ok_or_else(|| wanted(item))).collect()
}

/// The listeners that are not for controllers, without the one between brokers unless it is the only one.
pub(super) fn for_clients(
    list: &str,
    given: &BTreeMap<String, String>,
) -> Result<Vec<Listener>, String> {
    let is_in = |setting: &str, default: &str, listener: &Listener| {
        let names = given.get(setting).map_or(default, String::as_str);
        items(names).any(|name| name.eq_ignore_ascii_case(&listener.name))
    };
    let mut all = parse(list)?;
    all.retain(|it| !is_in("controller.listener.names", "CONTROLLER", it));
    if all.len() > 1 {
        all.retain(|it| !is_in("inter.broker.listener.name", "", it));
    }
    Ok(all)
}

/// Whether this setting makes a listener use TLS or SASL.
pub(super) fn is_secured(name: &str, value: &str) -> bool {
    let value = value.to_ascii_uppercase();
    match name {
        "listeners" | "advertised.listeners" => {
            parse(&value).is_ok_and(|all| all.iter().any(|it| SECURED.contains(&it.name.as_str())))
        }
        // Kafka's default maps each protocol to itself, whether a listener uses it or not.
        "listener.security.protocol.map" => items(&value).any(|item| {
            item.split_once(':').is_some_and(|(listener, protocol)| {
                protocol.trim() != PLAINTEXT && protocol.trim() != listener.trim()
            })
        }),
        "security.inter.broker.protocol" => value != PLAINTEXT,
        // Kafka's default, which has no effect without a SASL listener.
        "sasl.enabled.mechanisms" if value == "GSSAPI" => false,
        _ => {
            let enabling = ["sasl.enabled.mechanisms", "sasl.jaas.config", "ssl.keystore.location"];
            !value.is_empty() && enabling.iter().any(|suffix| name.ends_with(suffix))
        }
    }
}
