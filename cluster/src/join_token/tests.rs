use super::*;
use crate::keyring::SecretKey;
use proptest::prelude::*;

const AUTHORITY: AuthorityHash = AuthorityHash([5; 32]);

fn keyring(token: u8) -> Keyring {
    Keyring::new([
        SecretKey::new([1; 32]),
        SecretKey::new([2; 32]),
        SecretKey::new([token; 32]),
    ])
}

fn at(seconds: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(seconds)
}

fn grant() -> JoinGrant {
    JoinGrant {
        number: 7,
        authority: AUTHORITY,
        region: "westeurope".into(),
        role: JoinRole::Member,
        expires: at(1000),
    }
}

#[test]
fn a_token_is_valid_until_it_expires() {
    let ring = keyring(3);
    for grant in [
        grant(),
        JoinGrant {
            role: JoinRole::Signer,
            region: "e".into(),
            ..grant()
        },
    ] {
        let token: JoinToken = JoinToken::issue(grant.clone(), &ring)
            .reveal()
            .reveal()
            .parse()
            .expect("its own text");
        assert_eq!(token.unverified_grant(), &grant);
        assert_eq!(token.verify(&ring, AUTHORITY, at(999)), Ok(&grant));
        assert_eq!(
            token.verify(&ring, AUTHORITY, at(1060)),
            Err(JoinTokenRefusal::Expired {
                ago: Duration::from_secs(60)
            })
        );
    }
}

#[test]
fn tokens_of_other_clusters_are_refused() {
    let token = JoinToken::issue(grant(), &keyring(3));
    let unknown = keyring(3).active_key_id(KeyPurpose::Token);
    assert_eq!(
        token.verify(&keyring(4), AUTHORITY, at(0)),
        Err(JoinTokenRefusal::UnknownKey(unknown))
    );
    assert_eq!(
        token.verify(&keyring(3), AuthorityHash([6; 32]), at(0)),
        Err(JoinTokenRefusal::OtherAuthority)
    );
}

#[test]
fn a_token_outlives_the_first_two_steps_of_a_rotation() {
    let mut ring = keyring(3);
    let token = JoinToken::issue(grant(), &ring);
    let old = ring.active_key_id(KeyPurpose::Token);
    let new = ring
        .add(KeyPurpose::Token, SecretKey::new([9; 32]))
        .expect("there is room");
    ring.activate(KeyPurpose::Token, new).expect("it is held");
    assert!(token.verify(&ring, AUTHORITY, at(0)).is_ok());

    ring.remove(KeyPurpose::Token, old).expect("it is not used");
    assert_eq!(
        token.verify(&ring, AUTHORITY, at(0)),
        Err(JoinTokenRefusal::UnknownKey(old))
    );
}

#[test]
fn malformed_tokens_are_refused_with_a_reason() {
    let whole = JoinToken::issue(grant(), &keyring(3))
        .reveal()
        .reveal()
        .to_string();

    for (text, expected) in [
        ("hello".to_string(), JoinTokenError::NotAToken),
        (whole[1..].to_string(), JoinTokenError::NotAToken),
        (
            whole[..whole.len() - 4].to_string(),
            JoinTokenError::Incomplete,
        ),
        (format!("{whole}AAAA"), JoinTokenError::Incomplete),
        (format!("{whole}!"), JoinTokenError::Incomplete),
        (PREFIX.to_string(), JoinTokenError::Incomplete),
        (format!("{PREFIX}Ag"), JoinTokenError::OtherVersion(2)),
        (
            format!("{PREFIX}{}", "A".repeat(LENGTH_MAX + 1)),
            JoinTokenError::NotAToken,
        ),
    ] {
        assert_eq!(text.parse::<JoinToken>(), Err(expected), "{text}");
    }

    assert!(
        format!(" {whole}\n").parse::<JoinToken>().is_ok(),
        "white space around it is not part of it"
    );
}

#[test]
fn a_token_is_not_shown() {
    let token = JoinToken::issue(grant(), &keyring(3));
    let shown = format!("{token:?} {:?}", token.reveal());
    let word = token.reveal().reveal().to_string();
    assert!(!shown.contains(&word[word.len() - 20..]), "{shown}");
}

proptest! {
    #[test]
    fn a_token_with_one_changed_bit_is_refused(bit in 0usize..8 * 97) {
        let mut signed = JoinToken::issue(grant(), &keyring(3)).signed.to_vec();
        prop_assume!(bit / 8 < signed.len());
        signed[bit / 8] ^= 1 << (bit % 8);
        let text = format!("{PREFIX}{}", BASE64.encode(&signed));
        if let Ok(token) = text.parse::<JoinToken>() {
            prop_assert!(token.verify(&keyring(3), AUTHORITY, at(0)).is_err());
        }
    }

    #[test]
    fn any_text_is_read_or_refused(
        text in ".{0,200}",
        bytes in prop::collection::vec(any::<u8>(), 0..200),
    ) {
        let _ = text.parse::<JoinToken>();
        let _ = format!("{PREFIX}{}", BASE64.encode([vec![VERSION], bytes].concat()))
            .parse::<JoinToken>();
    }
}
