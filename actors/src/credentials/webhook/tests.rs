use super::*;
use WebhookSender::{GitHub, Shopify, Slack, Standard, Stripe};
use std::time::UNIX_EPOCH;

/// The example signature from GitHub's documentation.
const BY_GITHUB: &str = "757107ea0eb2509fc211221cce984b8a37570b6d7586c22c46f4379c8b043e17";

/// The example secret from the Standard Webhooks libraries.
const SECRET: &str = "MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";
const TIME: u64 = 1_614_265_330;
const ID: &str = "msg_p5jXN8AQM9LWM0D4loKWxJek";
const BY_STANDARD: &str = "g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=";

/// The signature that Stripe's Python library computes for the secret, time and body of the
/// Standard Webhooks example.
const BY_STRIPE: &str = "2e37df5d4a028c51a7f3133d64ae1e300d2c2c900f1b1d49d4369ad2530f8964";

/// The signature that Slack's Python library computes for the secret, time and body of the Standard
/// Webhooks example.
const BY_SLACK: &str = "v0=96edad161050f28f0a39cbd346f82bb60109749ea109ecb1c21c73f68ca8ebbe";

const BY_SHOPIFY: &str = "XuDo49Vkz5y+6oB+l87MbMzwsOIKooBzzCZ6KIGoOfw=";

/// Verifies a webhook with the headers in `lines` against two secrets, of which the second is
/// correct. Also checks that the webhook is refused if a byte is appended to its body.
#[track_caller]
fn check(sender: WebhookSender, lines: &str, now: u64, expected: &str) {
    let (secret, body) = match sender {
        GitHub => ("It's a Secret to Everybody".to_string(), "Hello, World!"),
        Stripe => (format!("whsec_{SECRET}"), r#"{"test": 2432232314}"#),
        Standard | Slack | Shopify => (SECRET.to_string(), r#"{"test": 2432232314}"#),
    };

    let secrets = vec![Secret::new("b3RoZXI"), Secret::new(secret)];
    let policy = WebhookPolicy {
        sender,
        secrets,
        is_base64: sender == Standard,
        tolerance: Duration::from_secs(300),
    };
    let verifier = WebhookVerifier::new("hook", sender.header(), &policy);

    let fields = lines
        .lines()
        .map(|line| line.split_once(": ").expect("a header"));
    let headers = fields
        .map(|(name, value)| {
            (
                name.parse::<HeaderName>().expect("a name"),
                config::header_text(value).expect("a value"),
            )
        })
        .collect();

    let result = |body: &str| {
        let head = verifier.read_head(&headers, UNIX_EPOCH + Duration::from_secs(now));
        head.and_then(|head| verifier.verify(&head, body.as_bytes()))
            .map_or_else(|why| why.as_str(), |_| "granted")
    };
    assert_eq!(result(body), expected, "{lines}");
    assert_ne!(result(&format!("{body}\n")), "granted", "{lines}");
}

fn standard_lines(family: &str, signatures: &str) -> String {
    format!("{family}-id: {ID}\n{family}-timestamp: {TIME}\n{family}-signature: {signatures}\n")
}

#[test]
fn github_signs_the_body_alone_and_only_with_sha256() {
    for (value, expected) in [
        (format!("sha256={BY_GITHUB}"), "granted"),
        (format!("sha256={}", BY_GITHUB.to_uppercase()), "granted"),
        (format!("sha256={BY_STRIPE}"), "wrong_signature"),
        (format!("sha256={}", &BY_GITHUB[..62]), "malformed"),
        (format!("sha256={BY_GITHUB}00"), "malformed"),
        (format!("sha256={}", "é".repeat(32)), "malformed"),
        (format!("sha1={BY_GITHUB}"), "malformed"),
        (
            format!("sha256={BY_GITHUB}\nx-hub-signature-256: sha256={BY_STRIPE}"),
            "malformed",
        ),
        ("sha256=".to_string(), "malformed"),
        (String::new(), "nothing_shown"),
    ] {
        check(
            GitHub,
            &format!("x-hub-signature-256: {value}"),
            0,
            expected,
        );
    }
}

#[test]
fn slack_signs_the_time_with_the_body_and_shopify_the_body_alone() {
    let of_slack =
        |time: u64| format!("x-slack-request-timestamp: {time}\nx-slack-signature: {BY_SLACK}");
    check(Slack, &of_slack(TIME), TIME, "granted");
    check(Slack, &of_slack(TIME + 1), TIME, "wrong_signature");
    check(Slack, &of_slack(TIME), TIME + 301, "too_old");
    check(
        Slack,
        &format!("x-slack-signature: {BY_SLACK}"),
        TIME,
        "malformed",
    );

    for (value, expected) in [
        (BY_SHOPIFY, "granted"),
        (BY_STANDARD, "wrong_signature"),
        (BY_GITHUB, "malformed"),
    ] {
        check(
            Shopify,
            &format!("x-shopify-hmac-sha256: {value}"),
            0,
            expected,
        );
    }
}

#[test]
fn any_v1_of_stripe_counts_and_nothing_else_does() {
    for (value, expected) in [
        (format!("t={TIME},v1={BY_STRIPE}"), "granted"),
        (
            format!("t={TIME},v1={BY_GITHUB},v1={BY_STRIPE},v0={BY_GITHUB}"),
            "granted",
        ),
        (
            format!("v1={BY_STRIPE}, v1=short, v1, t, t={TIME}"),
            "granted",
        ),
        (
            format!("t={TIME},v1={BY_GITHUB},v0={BY_STRIPE}"),
            "wrong_signature",
        ),
        (format!("t={},v1={BY_STRIPE}", TIME + 1), "wrong_signature"),
        (format!("t={TIME},v0={BY_STRIPE}"), "malformed"),
        (format!("t={TIME},t={TIME},v1={BY_STRIPE}"), "malformed"),
        (format!("t=NaN,v1={BY_STRIPE}"), "malformed"),
        (format!("t={TIME}{TIME}{TIME},v1={BY_STRIPE}"), "malformed"),
        (format!("v1={BY_STRIPE}"), "malformed"),
    ] {
        check(
            Stripe,
            &format!("stripe-signature: {value}"),
            TIME,
            expected,
        );
    }
}

#[test]
fn standard_webhooks_have_two_families_of_headers_which_must_agree() {
    let right = format!("v1,{BY_STANDARD}");
    for (lines, expected) in [
        (standard_lines("webhook", &right), "granted"),
        (standard_lines("svix", &right), "granted"),
        (
            standard_lines("webhook", &right) + &standard_lines("svix", &right),
            "granted",
        ),
        (
            standard_lines(
                "webhook",
                &format!("v1a,AAAA v1 v1,! v1,{}= {right}", "A".repeat(43)),
            ),
            "granted",
        ),
        (
            standard_lines("webhook", &right).replace(ID, "msg_other"),
            "wrong_signature",
        ),
        (
            standard_lines("webhook", &right) + "svix-id: msg_other",
            "malformed",
        ),
        (
            standard_lines("webhook", &right).replace("webhook-id", "id"),
            "malformed",
        ),
        (
            standard_lines("webhook", &format!("v2,{BY_STANDARD}")),
            "malformed",
        ),
        (standard_lines("other", &right), "nothing_shown"),
    ] {
        check(Standard, &lines, TIME, expected);
    }
}

#[test]
fn the_tolerance_holds_in_both_directions() {
    for (now, expected) in [
        (TIME + 300, "granted"),
        (TIME + 301, "too_old"),
        (TIME - 300, "granted"),
        (TIME - 301, "too_new"),
    ] {
        check(
            Stripe,
            &format!("stripe-signature: t={TIME},v1={BY_STRIPE}"),
            now,
            expected,
        );
        check(
            Standard,
            &standard_lines("webhook", &format!("v1,{BY_STANDARD}")),
            now,
            expected,
        );
    }
}
