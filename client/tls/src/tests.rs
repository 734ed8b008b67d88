//! In-memory handshake tests between all kinds of clients and servers.

use std::{io, sync::Arc, time::Duration};

use rustls::{
    ClientConfig, ClientConnection, ServerConfig, ServerConnection, pki_types::ServerName,
};

use crate::{
    Authority, AuthorityError, ClientAuthority, Member, any_node_name, client_config, explain,
    node_name, own_server,
};

const DAY: Duration = Duration::from_hours(24);

fn now() -> Duration {
    Duration::from_secs(rustls::pki_types::UnixTime::now().as_secs())
}

fn authority() -> (String, Authority) {
    let text = Authority::generate(now()).unwrap();
    let authority = Authority::parse(text.as_bytes()).unwrap();
    (text, authority)
}

/// Shakes hands. Returns who the server takes the client for, or what each side says of the failure.
fn shake(
    client: ClientConfig,
    name: ServerName<'static>,
    server: ServerConfig,
) -> Result<Option<Member>, [Option<String>; 2]> {
    let mut client = ClientConnection::new(Arc::new(client), name).unwrap();
    let mut server = ServerConnection::new(Arc::new(server)).unwrap();
    let mut problems = [None, None];
    let said = |error: rustls::Error| Some(explain(&io::Error::other(error)));
    while client.wants_write() || server.wants_write() {
        let (mut up, mut down) = (Vec::new(), Vec::new());
        while client.wants_write() {
            client.write_tls(&mut up).unwrap();
        }
        let mut up = &up[..];
        while !up.is_empty() && problems[1].is_none() {
            server.read_tls(&mut up).unwrap();
            problems[1] = server.process_new_packets().err().and_then(said);
        }
        while server.wants_write() {
            server.write_tls(&mut down).unwrap();
        }
        let mut down = &down[..];
        while !down.is_empty() && problems[0].is_none() {
            client.read_tls(&mut down).unwrap();
            problems[0] = client.process_new_packets().err().and_then(said);
        }
    }
    if problems != [None, None] {
        return Err(problems);
    }
    assert!(!client.is_handshaking() && !server.is_handshaking());
    Ok(server.peer_certificates().and_then(|shown| Member::of(&shown[0])))
}

fn named(name: &str) -> ServerName<'static> {
    name.to_owned().try_into().unwrap()
}

#[test]
fn members_know_each_other() {
    let (_, authority) = authority();
    let server = || authority.member_server(3, now()).unwrap();
    for member in [Member::Node(7), Member::Administrator] {
        let client = authority.member_client(member, now()).unwrap();
        assert_eq!(shake(client.clone(), node_name(3), server()), Ok(Some(member)));
        assert_eq!(shake(client.clone(), any_node_name(), server()), Ok(Some(member)));
        // Another node is at this address than the metadata say.
        let [client_says, _] = shake(client, node_name(4), server()).unwrap_err();
        let client_says = client_says.unwrap();
        assert!(client_says.contains("not valid for node-4.tidemark.internal"), "{client_says}");
    }
}

#[test]
fn a_ca_from_the_helm_chart_signs_but_one_with_another_name_is_rejected() {
    let key_id = [7; 20];
    let parse = |name: &str| {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::default();
        let name = rcgen::DnValue::PrintableString(name.try_into().unwrap());
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.key_identifier_method = rcgen::KeyIdMethod::PreSpecified(key_id.to_vec());
        let text = [key.serialize_pem(), params.self_signed(&key).unwrap().pem()].concat();
        Authority::parse(text.as_bytes())
    };
    let authority = parse("Tidemark cluster x7k2m9qa").unwrap();
    let client = authority.member_client(Member::Node(1), now()).unwrap();
    let server = authority.member_server(3, now()).unwrap();
    assert_eq!(shake(client, node_name(3), server), Ok(Some(Member::Node(1))));
    // OpenSSL finds the CA by its key identifier.
    let issued = authority.certify_hosts(&["broker".to_owned()], now()).unwrap();
    assert!(issued.cert[0].windows(key_id.len()).any(|bytes| bytes == key_id));
    assert!(matches!(parse("Example Root CA"), Err(AuthorityError::Foreign)));
}

#[test]
fn who_has_another_authority_is_no_member() {
    let ((_, ours), (_, theirs)) = (authority(), authority());
    let client = theirs.member_client(Member::Node(1), now()).unwrap();
    let [client_says, _] =
        shake(client, node_name(3), ours.member_server(3, now()).unwrap()).unwrap_err();
    assert!(client_says.unwrap().contains("untrusted CA"));
    // One that trusts both, as if an operator had added ours to its own file.
    let (text, _) = authority();
    let both = format!("{text}{}", ours.trusted_pem());
    let other_ca = Authority::parse(both.as_bytes()).unwrap();
    let client = other_ca.member_client(Member::Administrator, now()).unwrap();
    let [_, server_says] =
        shake(client, node_name(3), ours.member_server(3, now()).unwrap()).unwrap_err();
    assert!(server_says.unwrap().contains("untrusted CA"));
}

#[test]
fn clients_reach_a_broker_by_the_names_in_its_certificate() {
    let (_, authority) = authority();
    let hosts = ["kafka.example", "10.0.0.7", "::1", "node-2.tidemark.internal", "no name"];
    let hosts = hosts.map(str::to_owned);
    let client = || client_config(authority.trusted_pem().as_bytes()).unwrap();
    let server = || authority.host_server(&hosts, &ClientAuthority::default(), now()).unwrap();
    for name in ["kafka.example", "10.0.0.7", "::1"] {
        assert_eq!(shake(client(), named(name), server()), Ok(None), "{name}");
    }
    // What a client asks for never makes this broker another node.
    for name in ["other.example", "10.0.0.8", "node-2.tidemark.internal"] {
        let [client_says, server_says] = shake(client(), named(name), server()).unwrap_err();
        let client_says = client_says.unwrap();
        assert!(client_says.contains(&format!("not valid for {name}, only for ")), "{client_says}");
        assert!(server_says.unwrap().contains("does not trust the local certificate"));
    }
}

#[test]
fn a_certificate_that_is_too_old_or_too_young_is_explained() {
    let (_, authority) = authority();
    let client = || client_config(authority.trusted_pem().as_bytes()).unwrap();
    let server = |at| {
        authority.host_server(&["broker".to_owned()], &ClientAuthority::default(), at).unwrap()
    };
    let problem =
        |at| shake(client(), named("broker"), server(at)).unwrap_err()[0].clone().unwrap();
    assert!(problem(now().saturating_sub(8 * DAY)).contains("has expired"));
    assert!(problem(now() + DAY).contains("is not valid yet"));
    assert_eq!(shake(client(), named("broker"), server(now().saturating_sub(6 * DAY))), Ok(None));
}

#[test]
fn an_authority_is_replaced_without_a_gap() {
    let ((old_text, old), (new_text, new)) = (authority(), authority());
    // First all trust both, then the new one signs, then the old one goes.
    let first = Authority::parse(format!("{old_text}{}", new.trusted_pem()).as_bytes()).unwrap();
    let second = Authority::parse(format!("{new_text}{}", old.trusted_pem()).as_bytes()).unwrap();
    for steps in [[&old, &first], [&first, &second], [&second, &new]] {
        for [one, other] in [steps, [steps[1], steps[0]]] {
            let client = one.member_client(Member::Node(1), now()).unwrap();
            let server = other.member_server(2, now()).unwrap();
            assert_eq!(shake(client, node_name(2), server), Ok(Some(Member::Node(1))));
        }
    }
}

#[test]
fn what_is_no_authority_is_refused_with_the_reason() {
    let ((text, one), (other_text, _)) = (authority(), authority());
    let (key, _) = text.split_once("-----BEGIN CERTIFICATE").unwrap();
    let refused = |text: &str| Authority::parse(text.as_bytes()).unwrap_err();
    assert!(matches!(refused(""), AuthorityError::NoKey));
    assert!(matches!(refused(one.trusted_pem()), AuthorityError::NoKey));
    assert!(matches!(refused(key), AuthorityError::NoCertificate));
    let (other_key, _) = other_text.split_once("-----BEGIN CERTIFICATE").unwrap();
    let mixed = format!("{other_key}{}", one.trusted_pem());
    assert!(matches!(refused(&mixed), AuthorityError::Mismatch));
    let cut = &text[..text.len() / 2];
    refused(cut);
    assert!(!one.trusted_pem().contains("PRIVATE"), "clients get no key");
    assert!(client_config(key.as_bytes()).is_err());
    assert!(own_server(one.trusted_pem().as_bytes(), b"", &ClientAuthority::default()).is_err());
}

#[test]
fn pem_is_read_as_editors_and_cat_leave_it() {
    let (text, authority) = authority();
    let certificate = authority.trusted_pem();
    let marked = format!("\u{feff}{certificate}");
    let count = |content: &[u8]| crate::pem_certificates(content).unwrap().len();
    assert_eq!(count(marked.as_bytes()), 1);
    assert_eq!(count(marked.repeat(2).as_bytes()), 2);
    assert_eq!(count(&[b"friendlyName: M\xfcller\n", certificate.as_bytes()].concat()), 1);
    let utf16: Vec<u8> =
        format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_eq!(Authority::parse(&utf16).unwrap().trusted_pem(), certificate);
}
