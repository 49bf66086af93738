use super::{password_hash::PasswordHash, *};
use base64::{Engine, engine::general_purpose::STANDARD};
use real_world::RealWorld;
use std::{
    future::Future,
    net::Ipv4Addr,
    pin::pin,
    task::{Context, Poll, Waker},
    time::UNIX_EPOCH,
};

const NOW: SystemTime = UNIX_EPOCH;
const FROM: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

fn basic(text: &str) -> Vec<u8> {
    format!("Basic {}", STANDARD.encode(text)).into_bytes()
}

fn parsed(content: &str) -> Arc<PasswordFile> {
    Arc::new(PasswordFile::parse(content.as_bytes(), [1, 2]).expect("the file is good"))
}

fn attempt(login: &str) -> LoginAttempt {
    LoginAttempt::parse(&basic(login), "staff", FROM).expect("a name and a password")
}

/// Checks a login as a request does, first in the cache and then by hashing, but on the current
/// thread.
fn check(file: &PasswordFile, login: &str) -> Result<String, PasswordRefusal> {
    let (login, throttle) = (attempt(login), LoginThrottle::default());
    let checked = file
        .check_remembered(&login, NOW)
        .unwrap_or_else(|| file.check_hash(&login, &throttle, NOW, RealWorld::new().now()));
    checked.map(|identity| identity.client.name.to_string())
}

/// Passwords and their hashes, made with `htpasswd -nb` of Apache 2.4 and `openssl passwd` 3.0
/// unless another source is noted.
const HASHES: &[(&str, &str)] = &[
    (
        "a:b ü",
        "$2y$04$qi2rwEPkE4Vc56EPrpNK2.8BmCNSMnRNvv0FdgoE4H0wV3lwB/HOe",
    ),
    (
        "",
        "$2y$05$5ZG6oAhSHaKCXW6S0Q6c3OGAtiiRQc13UNxUdLtHnjm2.SLfoOTn2",
    ),
    ("a:b ü", "$apr1$ZioxQGvR$H1FVmlgtNEnIhUlvQAuA71"),
    ("myPassword", "$apr1$r31.....$HqJZimcKQFAMYayBlzkrA/"),
    ("password", "$1$xxxxxxxx$UYCIxa628.9qXjpQCjM4a."),
    ("a:b ü", "{SHA}TPR1tzC4yJrXZHDI6lBVuv/AsXE="),
    (
        "a:b ü",
        "$5$m6sgxMYyEXBWk8kE$rTBo.InIXNweHcl7.mRzekAg/vQs824nexQv6T.EuV/",
    ),
    (
        "a:b ü",
        "$6$fNUgxof9JbMZlzDz$CY7W8oNX2RYITTpggYLCGWC7tkdyWhp2ZTNUBJJAo3pwxEDe4sU2giCQZN6ImyfQsqPi/wlgQWtlPqo.vm2B0/",
    ),
    // jBCrypt, TestBCrypt.java
    (
        "a",
        "$2a$06$m0CrhHm10qJ3lXRY.5zDGO3rS2KdeeWLuGmsfGlMfOxih58VYVfxe",
    ),
    // The crypt of glibc, with inputs of Ulrich Drepper's "Unix crypt using SHA-256 and SHA-512"
    (
        "Hello world!",
        "$5$saltstring$5B8vYYiY.CVt1RlTTf8KbXBH3hsxY/GNooZaBBGWEc5",
    ),
    (
        "the minimum number is still observed",
        "$5$rounds=1000$roundstoolow$yfvwcWrQ8l/K0DAWyuPMDNHpIVlTQebY9l/gL972bIC",
    ),
];

#[test]
fn every_usual_hash_fits_its_password_and_no_other() {
    for (password, hash) in HASHES {
        let parsed = PasswordHash::parse(hash).unwrap_or_else(|why| panic!("{hash} {why}"));
        assert!(parsed.verify(password.as_bytes()), "{hash}");
        assert!(!parsed.verify(format!("{password}.").as_bytes()), "{hash}");
    }
}

#[test]
fn an_ordinary_file_works_as_it_is() {
    let [(_, strong), .., (_, other)] = HASHES else {
        unreachable!()
    };
    let text = format!(
        "\u{feff}# staff\r\n\r\n  ann:{strong} \t\r\nbob:{other}:Bob Lee:x\r\n\n#ann:{other}\n\
         ann:{other}\nbjörn ö:{strong}"
    );

    let file = parsed(&text);
    assert_eq!(
        check(&file, "ann:a:b ü").as_deref(),
        Ok("ann"),
        "the first of two lines counts"
    );
    assert_eq!(check(&file, "björn ö:a:b ü").as_deref(), Ok("björn ö"));
    assert_eq!(
        check(&file, "bob:the minimum number is still observed").as_deref(),
        Ok("bob")
    );

    for wrong in [
        "ann:the minimum number is still observed",
        "ann:",
        "carl:a:b ü",
        ":",
        "# staff:",
    ] {
        assert_eq!(check(&file, wrong), Err(PasswordRefusal::Wrong), "{wrong}");
    }

    assert_eq!(
        file.warnings()
            .iter()
            .map(|warning| warning.line)
            .collect::<Vec<_>>(),
        [7]
    );
}

#[test]
fn an_unusable_line_is_named_and_not_quoted() {
    let cases = [
        ("ann", "line 2: missing `:`"),
        (":secret", "line 2: missing user name"),
        ("ann:secret", "line 2: password is in plain text"),
        ("ann:b/Wjq5dqRiH6U", "line 2: unsupported DES crypt hash"),
        (
            "ann:{SSHA}secret",
            "line 2: password is in plain text or an unknown hash format",
        ),
        (
            "ann:{SHA}secret",
            "line 2: malformed or truncated `{SHA}` hash",
        ),
        ("ann:$y$j9T$secret$secret", "line 2: unsupported hash type"),
        (
            "ann:$2y$05$secret",
            "line 2: malformed or truncated `$2y$` hash",
        ),
        (
            "ann:$2y$31$5ZG6oAhSHaKCXW6S0Q6c3OGAtiiRQc13UNxUdLtHnjm2.SLfoOTn2",
            "line 2: the hash's cost exceeds 17",
        ),
        (
            "ann:$apr1$salt$secret",
            "line 2: malformed or truncated `$apr1$` hash",
        ),
        (
            "ann:$5$salt$secret",
            "line 2: malformed or truncated `$5$` hash",
        ),
        (
            "ann:$5$rounds=1$saltstring$5B8vYYiY.CVt1RlTTf8KbXBH3hsxY/GNooZaBBGWEc5",
            "line 2: malformed or truncated `$5$` hash",
        ),
        (
            "ann:$5$rounds=90000000$saltstring$5B8vYYiY.CVt1RlTTf8KbXBH3hsxY/GNooZaBBGWEc5",
            "line 2: the hash's number of rounds",
        ),
    ];

    for (line, expected) in cases {
        let error = PasswordFile::parse(format!("#\n{line}\n").as_bytes(), [1, 2])
            .err()
            .expect(line)
            .to_string();
        assert!(
            error.starts_with(expected) && !error.contains("secret"),
            "{line}: {error}"
        );
    }

    assert!(
        PasswordFile::parse(b"\xe4:x", [1, 2])
            .is_err_and(|why| why.to_string().contains("line 1: invalid UTF-8"))
    );
}

#[test]
fn weak_hashes_and_an_empty_file_are_warned_of() {
    let file =
        parsed("a:$apr1$r31.....$HqJZimcKQFAMYayBlzkrA/\nb:{SHA}TPR1tzC4yJrXZHDI6lBVuv/AsXE=\n");
    let [warning] = file.warnings() else {
        panic!("{:?}", file.warnings())
    };
    assert!(
        warning.line == 1 && warning.message.starts_with("2 passwords"),
        "{warning:?}"
    );

    let empty = parsed("# nobody\n");
    assert_eq!(empty.warnings().len(), 1);
    assert_eq!(check(&empty, "a:b"), Err(PasswordRefusal::Wrong));
}

#[test]
fn what_is_no_name_and_password_is_refused_unhashed() {
    let long = format!("a:{}", "b".repeat(2 * CREDENTIALS_MAX));
    for value in [
        &b""[..],
        b"Basic",
        b"Basic ",
        b"Basic !",
        b"Basic YQ",
        b"Bearer YTpi",
        &basic("a"),
        &basic("a:b\0"),
        &basic("a\n:b"),
        &basic(&long),
    ] {
        let read = LoginAttempt::parse(value, "staff", FROM).map(drop);
        assert_eq!(
            read,
            Err(PasswordRefusal::Malformed),
            "{}",
            value.escape_ascii()
        );
    }

    let read = LoginAttempt::parse(b"bAsIc  YTpi", "staff", FROM)
        .expect("the scheme may be written in any case");
    assert_eq!(
        (read.name(), read.password(), &*read.counted_name),
        (&b"a"[..], &b"b"[..], "basic:staff:a")
    );
}

#[test]
fn a_password_is_remembered_for_minutes_after_its_last_use() {
    let file = parsed(&format!("a:{}", HASHES[0].1));
    let remembered = |login: &str, after: u64| {
        let checked = file.check_remembered(&attempt(login), NOW + Duration::from_secs(after));
        checked.map(|checked| checked.map(drop))
    };
    assert_eq!(remembered("a:a:b ü", 0), None);

    check(&file, "a:a:b ü").expect("the password is right");
    check(&file, "a:other").expect_err("the password is wrong");
    assert_eq!(
        (remembered("a:a:b ü", 299), remembered("a:other", 299)),
        (Some(Ok(())), Some(Err(PasswordRefusal::Wrong)))
    );
    assert_eq!(
        (remembered("a:a:b ü", 598), remembered("a:other", 598)),
        (Some(Ok(())), None)
    );
    assert_eq!(remembered("a:a:b ü", 898), None);
}

#[test]
fn wrong_passwords_fill_no_memory() {
    let file = parsed("");
    for number in 0..3 * WRONG_MAX as u64 {
        file.remember_wrong(number.into(), number / 1000);
    }
    assert!(file.wrong.lock().expect("no panic").len() <= WRONG_MAX);
}

#[tokio::test]
async fn too_many_passwords_at_once_are_refused_and_none_is_hashed_twice() {
    let (file, world) = (parsed(&format!("a:{}", HASHES[0].1)), RealWorld::new());
    let cores = file
        .cores
        .clone()
        .acquire_many_owned(file.cores.available_permits() as u32)
        .await
        .expect("it is open");

    let throttle = Arc::default();
    let mut waiting: Vec<_> = (0..WAITING_MAX)
        .map(|_| Box::pin(file.check(&world, &throttle, attempt("a:a:b ü"))))
        .collect();
    let mut context = Context::from_waker(Waker::noop());
    assert!(
        waiting
            .iter_mut()
            .all(|check| check.as_mut().poll(&mut context).is_pending())
    );

    let one_more = pin!(file.check(&world, &throttle, attempt("a:a:b ü"))).poll(&mut context);
    assert!(matches!(one_more, Poll::Ready(Err(PasswordRefusal::Busy))));

    drop(cores);
    for check in waiting {
        assert!(check.await.is_ok());
    }
    assert_eq!(file.places.available_permits(), WAITING_MAX);
}

#[tokio::test]
async fn of_a_hundred_passwords_at_once_few_are_hashed_after_the_fifth_wrong_one() {
    let (file, world, throttle) = (
        parsed(&format!("a:{}", HASHES[0].1)),
        RealWorld::new(),
        Arc::default(),
    );
    let guesses = (0..WAITING_MAX)
        .map(|number| file.check(&world, &throttle, attempt(&format!("a:{number}"))));
    let results = futures_util::future::join_all(guesses).await;
    let hashed = results
        .iter()
        .filter(|result| matches!(result, Err(PasswordRefusal::Wrong)))
        .count();

    let at_once = file.cores.available_permits();
    assert!(
        (5..5 + at_once).contains(&hashed),
        "{hashed}, {at_once} at once"
    );

    let right = file.check(&world, &throttle, attempt("a:a:b ü")).await;
    assert!(
        matches!(right, Err(PasswordRefusal::Throttled(_))),
        "the right one has to wait, too"
    );
}
