//! Users and ACLs.

use tidemark_controller::{AccessChange, Answer, Command, Image};
use tidemark_protocol::{
    ErrorCode,
    messages::{Mechanism, Verifier},
};

use super::cluster::Cluster;

fn set(user: &str) -> AccessChange {
    let verifier = Verifier {
        mechanism: Mechanism::ScramSha256,
        iterations: 4096,
        salt: vec![1; 16],
        stored_key: vec![2; 32],
        server_key: vec![3; 32],
    };
    AccessChange::SetVerifier { user: user.to_owned(), verifier }
}

#[test]
fn a_change_that_is_refused_leaves_the_others() {
    let mut cluster = Cluster::new(3);
    let changes = vec![set("shop"), set("no spaces"), AccessChange::Enforce(true)];
    let Answer::AccessChanged(answers) = cluster.run(&Command::ChangeAccess { changes }) else {
        panic!("another answer");
    };
    let refused: Vec<_> = answers.iter().map(Result::is_err).collect();
    assert_eq!(refused, [false, true, false]);
    let access = cluster.image.access();
    assert!(access.enforced && access.users.keys().eq(["shop"]));
    let (records, _) =
        cluster.image.decide(&Command::ChangeAccess { changes: vec![set("shop")] }).unwrap();
    assert_eq!(records, [], "it is so already");
}

#[test]
fn a_password_that_takes_long_to_check_is_refused() {
    let mut cluster = Cluster::new(1);
    let AccessChange::SetVerifier { user, verifier } = set("shop") else {
        panic!("another change")
    };
    let wrong = [
        ("iterations", Verifier { iterations: 4_000_000_000, ..verifier.clone() }),
        ("iterations", Verifier { iterations: 1, ..verifier.clone() }),
        ("32 bytes", Verifier { stored_key: Vec::new(), ..verifier.clone() }),
        ("32 bytes", Verifier { server_key: vec![3; 64], ..verifier.clone() }),
        ("64 bytes", Verifier { mechanism: Mechanism::ScramSha512, ..verifier.clone() }),
        ("salt", Verifier { salt: vec![1; 100_000], ..verifier }),
    ];
    for (why, verifier) in wrong {
        let changes = vec![AccessChange::SetVerifier { user: user.clone(), verifier }];
        let Answer::AccessChanged(answers) = cluster.run(&Command::ChangeAccess { changes }) else {
            panic!("another answer");
        };
        let refused = answers[0].clone().unwrap_err();
        assert_eq!(refused.code, ErrorCode::InvalidRequest);
        assert!(refused.message.contains(why), "{refused}");
        assert!(!cluster.image.access().is_used());
    }
}

#[test]
fn snapshots_keep_users() {
    let mut cluster = Cluster::new(1);
    cluster.run(&Command::ChangeAccess { changes: vec![set("shop")] });
    assert_eq!(Image::from_snapshot(&cluster.image.to_snapshot()).unwrap(), cluster.image);
}

#[test]
fn a_user_name_may_have_punctuation() {
    let command = Command::ChangeAccess { changes: vec![set("svc/billing"), set("a+b")] };
    assert_eq!(Cluster::new(1).run(&command), Answer::AccessChanged(vec![Ok(()), Ok(())]));
}
