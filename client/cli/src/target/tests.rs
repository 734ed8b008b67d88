//! The order of precedence, as a table.

use tidemark_client::target::Addresses;

use super::*;

/// `old` has only addresses; `kept` has a login too.
const PROFILES: &str = "
    profiles.old = { brokers = ['old:1'] }
    profiles.kept = { brokers = ['kept:1'], login = 'kept.toml' }";

/// What is set, and the sources of: the addresses; the trust; the login; the sources to compare.
/// `$X` is the variable `TIDEMARK_X`, and `use` is the current profile.
const TABLE: &[(&str, &str)] = &[
    ("", "-; -; -; "),
    ("$BROKERS $CA", "$BROKERS; $CA; -; "),
    ("$BROKERS $CA $SECURITY_DIR", "$BROKERS; $SECURITY_DIR; -; "),
    ("$LOGIN $CA $SECURITY_DIR", "$LOGIN; $LOGIN; $LOGIN; $SECURITY_DIR"),
    ("use=kept", "kept; kept; kept; "),
    ("use=old $PROFILE=kept", "kept; kept; kept; "),
    ("use=kept $PROFILE=none $BROKERS", "$BROKERS; -; -; "),
    // Flags override the environment and the current profile.
    ("--brokers $BROKERS $PROFILE=kept", "--brokers; -; -; "),
    ("--login $BROKERS $LOGIN $SECURITY_DIR use=kept", "--login; --login; --login; "),
    ("--login --brokers --ca $LOGIN", "--brokers; --ca; --login; "),
    ("--profile=kept $BROKERS $LOGIN $SECURITY_DIR use=old", "kept; kept; kept; "),
    ("--profile=kept --login", "kept; --login; --login; "),
    ("--profile=none use=kept", "-; -; -; "),
    ("--ca $SECURITY_DIR use=kept", "kept; --ca; kept; "),
    // The environment supplies what the flags lack. Its login must belong to their cluster.
    ("--profile=old $SECURITY_DIR $BROKERS", "old; $SECURITY_DIR; -; "),
    ("--profile=old $LOGIN", "old; $LOGIN; $LOGIN; $LOGIN"),
    ("--brokers $LOGIN", "--brokers; $LOGIN; $LOGIN; $LOGIN"),
    // The environment must agree with itself and with the profile.
    ("$LOGIN $BROKERS", "$BROKERS; $LOGIN; $LOGIN; $LOGIN"),
    ("$LOGIN $PROFILE=old", "old; $LOGIN; $LOGIN; $LOGIN"),
    ("$LOGIN use=kept", "kept; $LOGIN; $LOGIN; $LOGIN"),
    ("$LOGIN=kept.toml use=kept", "kept; kept; kept; "),
    ("$LOGIN=kept.toml $SECURITY_DIR use=kept", "kept; kept; kept; $SECURITY_DIR"),
    ("$BROKERS use=kept", "$BROKERS; kept; kept; kept"),
    ("$BROKERS $LOGIN use=old", "$BROKERS; $LOGIN; $LOGIN; old $LOGIN"),
    ("$SECURITY_DIR use=kept", "kept; $SECURITY_DIR; -; "),
    ("$CA use=kept", "kept; $CA; kept; "),
];

fn resolved(settings: &str) -> Result<Choice, CliError> {
    let mut flags = Flags::default();
    let mut environment = Environment::default();
    let mut profiles: Profiles = toml::from_str(PROFILES).unwrap();
    for setting in settings.split_whitespace() {
        let (name, value) = setting.split_once('=').unwrap_or((setting, setting));
        match name {
            "--brokers" => flags.brokers = vec![value.into()],
            "--profile" => flags.profile = Some(value.into()),
            "--login" => flags.login = Some(value.into()),
            "--ca" => flags.ca = Some(value.into()),
            "$BROKERS" => environment.brokers = vec![value.into()],
            "$PROFILE" => environment.profile = Some(value.into()),
            "$LOGIN" => environment.login = Some(value.into()),
            "$SECURITY_DIR" => environment.security_dir = Some(value.into()),
            "$CA" => environment.ca = Some(value.into()),
            "--cert" => flags.identity.cert = Some(value.into()),
            "$CERT" => environment.identity.cert = Some(value.into()),
            "$TOKEN_FILE" => environment.identity.token_file = Some(value.into()),
            "use" => profiles.current = Some(value.into()),
            _ => panic!("{setting} is not a setting"),
        }
    }
    resolve(&flags, &environment, &profiles)
}

fn short(source: &Source) -> String {
    match source {
        Source::Flag(name) | Source::Variable(name) => name.replace("TIDEMARK_", "$"),
        Source::Profile(name) => name.clone(),
        Source::Default => "-".to_owned(),
    }
}

#[test]
fn addresses_trust_and_login_are_resolved_together() {
    for (settings, expected) in TABLE {
        let Choice { addresses, trust, login, others, unused_dir, .. } =
            resolved(settings).unwrap();
        let others: Vec<_> = others
            .iter()
            .map(|other| &other.source)
            .chain(unused_dir.iter().map(|dir| &dir.source))
            .map(short)
            .collect();
        let sources = [addresses.source, trust.source, login.unwrap_or_default().source];
        let found = format!("{}; {}", sources.map(|it| short(&it)).join("; "), others.join(" "));
        assert_eq!(found, *expected, "{settings}");
    }
}

#[test]
fn no_combination_takes_parts_from_a_login_that_it_does_not_use() {
    let all = [
        "--brokers",
        "--profile=old",
        "--profile=kept",
        "--login",
        "--ca",
        "$BROKERS",
        "$PROFILE=old",
        "$LOGIN",
        "$SECURITY_DIR",
        "$CA",
        "use=kept",
    ];
    for set in 0..1_u32 << all.len() {
        let settings = (0..).zip(all).filter(|(bit, _)| set & (1 << bit) != 0);
        let settings = settings.map(|(_, setting)| setting).collect::<Vec<_>>().join(" ");
        let Choice { addresses, trust, login, others, .. } = resolved(&settings).unwrap();
        let login = login.map(|login| login.source);
        if trust.value == Trust::OfLogin {
            assert_eq!(Some(trust.source), login, "{settings}");
        }
        let named: Vec<_> = [addresses].into_iter().chain(others).collect();
        let of_login = named.iter().find(|named| named.value == Addresses::OfLogin);
        if of_login.is_some() || login == Some(Source::Variable(LOGIN)) {
            assert_eq!(of_login.map(|named| named.source.clone()), login, "{settings}");
        }
    }
}

#[test]
fn a_missing_profile_is_an_error_unless_a_flag_overrides_it() {
    assert!(resolved("$BROKERS $PROFILE=gone").unwrap_err().message.contains("no profile `gone`"));
    assert!(resolved("--brokers $PROFILE=gone").is_ok());
}

#[test]
fn a_token_or_certificate_needs_tls_and_stays_with_its_cluster() {
    let user = |settings| resolved(settings).map(|it| it.identity.map(|it| short(&it.source)));
    assert_eq!(user("$BROKERS $CA $TOKEN_FILE"), Ok(Some("$TOKEN_FILE".to_owned())));
    assert_eq!(user("$BROKERS $CA $TOKEN_FILE --cert"), Ok(Some("--cert".to_owned())));
    for elsewhere in ["--brokers $CA $TOKEN_FILE", "use=old $CA $CERT"] {
        assert_eq!(user(elsewhere), Ok(None), "{elsewhere}");
    }
    for unusable in ["$TOKEN_FILE", "$CA $CERT $TOKEN_FILE", "$LOGIN --cert", "$SECURITY_DIR $CERT"]
    {
        assert!(user(unusable).is_err(), "{unusable}");
    }
}
