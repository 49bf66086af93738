//! A request costs what its response reports, and limits count that.

use shoal_tests::{gateway::read, in_front_of, setups::cost::LIMITS};

#[test]
fn mistakes_in_a_cost_are_named() {
    for (cost, told) in [
        ("{ min = 2 }", "does not say where"),
        ("{ header = 'a', json = 'b' }", "is read from one of"),
        ("{ tokens = 'openia' }", "openai"),
        ("{ json = '**.n' }", "could set the cost"),
        ("{ json = [] }", "not 0"),
        ("{ header = 'a', limit = 'token' }", "did you mean `tokens`"),
        ("{ header = 'a', min = 2000 }", "no request could ever pass"),
        (
            "{ header = 'a', min = 20, max = 10 }",
            "`max` is below `min`",
        ),
        ("{ header = 'a', max = 10, missing = 11 }", "lies outside"),
    ] {
        let text = format!(
            "{}{LIMITS}",
            in_front_of(
                "http://127.0.0.1:1",
                &format!("limit = 'tokens'\ncost = {cost}")
            )
        );
        let error = read(&text).map(drop).expect_err("it is refused");
        assert!(error.contains(told), "{cost}: {error}");
    }
}
