use super::*;
use std::net::Ipv4Addr;

const CAUSE: UnreadableCause = UnreadableCause {
    status: Some(StatusCode::BAD_REQUEST),
    code: ErrorCode::MalformedRequest,
    reason: "because",
    proto: "HTTP/1.1",
};

fn from(number: u32) -> IpAddr {
    Ipv4Addr::from(number).into()
}

#[test]
fn a_flood_from_one_address_is_logged_once_and_then_every_ten_seconds() {
    let (mut kinds, start) = (UnreadableCounts::default(), Instant::now());
    let at = |second| start + Duration::from_secs(second);
    let other = UnreadableCause {
        code: ErrorCode::HeadTooLarge,
        ..CAUSE
    };

    assert!(kinds.count(from(1), CAUSE, at(0)));
    assert!(kinds.count(from(1), other, at(0)));
    assert!(kinds.count(from(2), CAUSE, at(0)));
    assert!((0..1000).all(|_| !kinds.count(from(1), CAUSE, at(3))));
    assert_eq!(kinds.take(at(9), false), []);
    assert_eq!(kinds.take(at(10), false), [(Some(from(1)), CAUSE, 1000)]);
    assert!(!kinds.count(from(1), CAUSE, at(12)));
    assert!(kinds.count(from(2), CAUSE, at(12)));
    assert_eq!(kinds.take(at(13), true), [(Some(from(1)), CAUSE, 1)]);
    assert_eq!(kinds.take(at(23), false), []);
    assert!(kinds.0.is_empty());
}

#[test]
fn a_flood_from_many_addresses_uses_bounded_memory() {
    let (mut kinds, now) = (UnreadableCounts::default(), Instant::now());
    let at_once = (0..5000)
        .filter(|number| kinds.count(from(*number), CAUSE, now))
        .count();
    assert_eq!((at_once, kinds.0.len()), (KINDS_MAX, KINDS_MAX + 1));
    assert_eq!(
        kinds.take(now, true),
        [(None, CAUSE, 5000 - KINDS_MAX as u64)]
    );
}
