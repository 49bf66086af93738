#![expect(clippy::disallowed_methods, reason = "an instant to count from")]

use super::*;

const HOUR: Duration = Duration::from_secs(60 * 60);

fn ip(text: &str) -> IpAddr {
    text.parse().expect("an address")
}

fn bot(number: u32) -> IpAddr {
    std::net::Ipv4Addr::from_bits(0x0a00_0000 + number).into()
}

/// Attempts a login with a wrong secret, if the throttle allows it. Returns whether it was allowed.
fn guess(throttle: &LoginThrottle, name: &str, from: IpAddr, now: Instant) -> bool {
    let may = throttle.check(name, from, now).is_ok();
    if may {
        throttle.record_failure(name, from, now);
    }
    may
}

/// Returns a throttle in which `name` has had failed logins from so many addresses that only one
/// address may try at a time.
fn attacked(name: &str, now: Instant) -> LoginThrottle {
    let throttle = LoginThrottle::default();
    assert!((0..FREE_TRIES_OF_NAME).all(|number| guess(&throttle, name, bot(number), now)));
    throttle
}

#[test]
fn after_five_wrong_secrets_an_address_waits_longer_each_time() {
    let (throttle, mut now, from) = (LoginThrottle::default(), Instant::now(), ip("192.0.2.1"));
    assert!((0..5).all(|_| guess(&throttle, "ann", from, now)));

    for seconds in [10, 20, 40, 80, 160, 320, 640, 900, 900] {
        let wait = Duration::from_secs(seconds);
        assert_eq!(throttle.check("ann", from, now), Err(wait));
        assert_eq!(
            throttle.check("ann", from, now + wait / 2),
            Err(wait / 2),
            "asking makes it no longer"
        );

        now += wait;
        assert!(
            guess(&throttle, "ann", from, now),
            "after {seconds} seconds"
        );
    }

    assert!(
        (0..5).all(|_| guess(&throttle, "ann", from, now + HOUR)),
        "an hour without a wrong secret and all are forgotten"
    );
    assert!(!guess(&throttle, "ann", from, now + HOUR));
}

#[test]
fn other_names_and_addresses_do_not_wait() {
    let cases = [
        ("192.0.2.1", "192.0.2.2", false),
        ("192.0.2.1", "::ffff:192.0.2.1", true),
        ("2001:db8::1", "2001:db8::ffff:0:0:1", true),
        ("2001:db8::1", "2001:db8:0:1::1", false),
    ];
    for (attacker, other, is_same) in cases {
        let (throttle, now) = (LoginThrottle::default(), Instant::now());
        for _ in 0..5 {
            throttle.record_failure("ann", ip(attacker), now);
        }

        assert_eq!(
            throttle.check("ann", ip(other), now).is_err(),
            is_same,
            "{attacker} and {other}"
        );
        assert_eq!(throttle.check("bob", ip(attacker), now), Ok(()));
    }
}

#[test]
fn a_sign_in_forgives_wrong_secrets_once_an_hour() {
    let (throttle, now, from) = (LoginThrottle::default(), Instant::now(), ip("192.0.2.1"));
    let typing_errors = |count: u32, now| (0..count).all(|_| guess(&throttle, "ann", from, now));
    assert!(typing_errors(4, now));

    throttle.record_success("ann", from, now);
    assert!(typing_errors(4, now), "they count anew");

    throttle.record_success("ann", from, now);
    assert!(
        typing_errors(1, now) && !typing_errors(1, now),
        "somebody else at this address may be guessing between the sign-ins"
    );

    throttle.record_success("ann", from, now + HOUR);
    assert!(typing_errors(5, now + HOUR));
}

#[test]
fn a_botnet_has_few_tries_an_hour_and_the_owner_is_not_locked_out() {
    let (throttle, start, home) = (LoginThrottle::default(), Instant::now(), ip("192.0.2.1"));
    throttle.record_success("ann", home, start);
    let mut tries = 0;
    for second in (0..10 * 3600).step_by(60) {
        let now = start + Duration::from_secs(second);
        tries += (0..300)
            .filter(|number| guess(&throttle, "ann", bot(*number), now))
            .count();
        assert_eq!(throttle.check("ann", home, now), Ok(()));
    }

    assert!((100..150).contains(&tries), "{tries} tries in ten hours");
}

#[test]
fn the_owner_at_a_new_address_comes_before_all_who_have_guessed_wrong() {
    let (start, hotel) = (Instant::now(), ip("198.51.100.1"));
    let throttle = attacked("ann", start);
    let mut now = start;
    let mut waits = 0;
    while let Err(wait) = throttle.check("ann", hotel, now) {
        assert!(wait <= turns::ROUND);

        for second in 1..=wait.as_secs() {
            assert!((0..FREE_TRIES_OF_NAME).all(|number| !guess(
                &throttle,
                "ann",
                bot(number),
                now + Duration::from_secs(second)
            )));
        }

        now += wait;
        waits += 1;
    }

    assert_eq!(waits, 1);
    assert!(
        (0..100).all(|_| throttle.check("ann", hotel, now).is_ok()),
        "requests with the right secret pass together"
    );

    throttle.record_success("ann", hotel, now);
    assert_eq!(
        throttle.check("ann", hotel, now + HOUR / 2),
        Ok(()),
        "the address is known from now on"
    );
}

#[test]
fn asking_often_wins_no_turn() {
    let (start, polite) = (Instant::now(), ip("198.51.100.1"));
    let mut turns = 0;
    for _ in 0..200 {
        let throttle = attacked("ann", start);
        assert!((0..100).all(|_| throttle.check("ann", bot(1000), start).is_err()));

        let wait = throttle
            .check("ann", polite, start)
            .expect_err("it is nobody's turn yet");
        let is_others = (0..100).all(|_| throttle.check("ann", bot(1000), start + wait).is_ok());
        assert_ne!(
            throttle.check("ann", polite, start + wait).is_ok(),
            is_others
        );

        turns += u32::from(!is_others);
    }

    assert!((50..150).contains(&turns), "{turns} of 200");
}

#[test]
fn invented_names_neither_fill_the_memory_nor_free_an_attacker() {
    let (throttle, now, from) = (
        LoginThrottle::with_capacity(64),
        Instant::now(),
        ip("192.0.2.1"),
    );
    for _ in 0..6 {
        throttle.record_failure("ann", from, now);
    }

    for number in 0..10_000 {
        throttle.record_failure(&format!("invented{number}"), from, now);
    }

    let size = |throttle: &LoginThrottle| {
        let state = throttle.lock();
        (state.callers.len(), state.names.len())
    };
    assert!(size(&throttle) <= (64, 64));
    assert_eq!(
        throttle.check("ann", from, now),
        Err(Duration::from_secs(20))
    );

    for number in 0..1000 {
        for _ in 0..9 {
            throttle.record_failure(&format!("costly{number}"), from, now);
        }
    }

    assert!(
        guess(&throttle, "ann", from, now),
        "flushed with nine tries for each entry"
    );
    assert!(!guess(&throttle, "ann", from, now), "for a single one");
}

#[test]
fn known_addresses_have_a_fixed_size_too() {
    let (throttle, now) = (LoginThrottle::default(), Instant::now());
    throttle.record_success("ann", ip("192.0.2.1"), now);
    for number in 0..1000 {
        throttle.record_success("service", bot(number), now);
    }

    assert_eq!(
        throttle.lock().known.len(),
        1 + 50,
        "a name with many addresses displaces its own"
    );

    for number in 0..20_000 {
        throttle.record_success(&format!("user{number}"), bot(0), now + HOUR);
    }
    assert!(throttle.lock().known.len() <= 8192);
}

#[test]
fn once_all_is_forgotten_no_lock_is_taken() {
    let (throttle, now, from) = (LoginThrottle::default(), Instant::now(), ip("192.0.2.1"));
    throttle.record_failure("ann", from, now);

    assert_eq!(
        (
            throttle.check("ann", from, now),
            throttle.has_wrong.load(Relaxed)
        ),
        (Ok(()), true)
    );
    assert_eq!(
        (
            throttle.check("bob", from, now + HOUR),
            throttle.has_wrong.load(Relaxed)
        ),
        (Ok(()), false)
    );
}
