//! A file is refused if the node has no place for what it has to keep across a restart.

use crate::{BASE, Files, allowances::errors};

#[test]
fn what_has_to_outlast_a_restart_needs_a_place() {
    let rabbit = "[queue.a]\ntype = 'amqp'\nurl = 'amqp://127.0.0.1/queues/a'\n\
                  deliver.service = 'hello'";
    let redis = "[auth.keys]\ntype = 'api_key'\n[redis]\naddress = '127.0.0.1'\n\
                 [[route]]\nmatch = 'POST /a'\nenqueue = 'a'\n\
                 [queue.a]\ntype = 'redis'\ndeliver.service = 'hello'";

    for (text, without_state_dir) in [
        ("[limit.a]\nquota = '5/day'".to_string(), "E2057"),
        ("[limit.a]\nquota = '5/hour'".to_string(), ""),
        (rabbit.to_string(), "E2057"),
        (format!("{rabbit}\nbroker_keeps_dead_letters = true"), ""),
        (redis.to_string(), "E2057"),
        (format!("{redis}\nsecret.env = 'KEY'"), ""),
    ] {
        for (node, expected) in [("", without_state_dir), ("[node]\nstate_dir = '/s'", "")] {
            let main = format!("{node}\n{text}\n{BASE}");
            let loaded = Files::new(&[("shoal.toml", &main)])
                .env("KEY", "0123456789abcdef")
                .load("shoal.toml");
            assert_eq!(errors(&loaded).concat(), expected, "{main}");
        }
    }
}
