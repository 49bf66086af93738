//! An external store for limits that speaks the Redis protocol. Instead of running the nodes' Lua
//! script it does the same in Rust.

use super::super::client::AdminError;
use crate::shim;
use cluster::lock;
use std::{
    collections::HashMap,
    net::{IpAddr, Ipv4Addr},
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use turmoil::net::{TcpListener, TcpStream};

/// Port of the store.
pub(super) const STORE: u16 = 6379;

/// When each bucket will be full again, in microseconds.
type StoreBuckets = Arc<Mutex<HashMap<Vec<u8>, f64>>>;

/// When the store was asked to decide, and by which address.
pub(super) type StoreDecisions = Arc<Mutex<Vec<(Duration, IpAddr)>>>;

/// Runs the mock Redis server. Its token buckets are lost when it restarts, but the log `asked` is
/// kept.
pub(super) async fn serve(asked: StoreDecisions) -> Result<(), AdminError> {
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, STORE)).await?;
    let buckets = StoreBuckets::default();
    loop {
        let (stream, _) = listener.accept().await?;

        // An error shows at the node.
        tokio::spawn(serve_connection(
            stream,
            Arc::clone(&buckets),
            Arc::clone(&asked),
        ));
    }
}

async fn serve_connection(
    mut stream: TcpStream,
    buckets: StoreBuckets,
    asked: StoreDecisions,
) -> std::io::Result<()> {
    let mut received = Vec::new();
    let from = stream.peer_addr()?.ip();
    while stream.read_buf(&mut received).await? > 0 {
        let mut answers = Vec::new();
        while let Some((words, read)) = command(&received) {
            if words.first().is_some_and(|word| word.starts_with(b"EVAL")) {
                lock(&asked).push((shim::elapsed(), from));
            }
            answers.extend(answer(&words, &buckets));
            received.drain(..read);
        }

        stream.write_all(&answers).await?;
    }

    Ok(())
}

/// The words of the first command (a RESP array of strings), and its length in bytes; `None` while
/// it is incomplete.
fn command(received: &[u8]) -> Option<(Vec<Vec<u8>>, usize)> {
    let mut at = 0;
    let number = |sign: u8, at: &mut usize| {
        let rest = received.get(*at..)?;
        let end = rest.windows(2).position(|two| two == b"\r\n")?;
        let digits = rest[..end].strip_prefix(&[sign])?;
        *at += end + 2;
        std::str::from_utf8(digits).ok()?.parse::<usize>().ok()
    };

    let count = number(b'*', &mut at)?;
    let mut words = Vec::new();
    for _ in 0..count {
        let len = number(b'$', &mut at)?;
        words.push(received.get(at..at + len)?.to_vec());
        received.get(at + len + 1)?;
        at += len + 2;
    }

    Some((words, at))
}

fn answer(words: &[Vec<u8>], buckets: &StoreBuckets) -> Vec<u8> {
    let verb = words
        .first()
        .map(|verb| verb.to_ascii_uppercase())
        .unwrap_or_default();

    match &*verb {
        b"EVALSHA" => take(&words[2..], &mut lock(buckets)).into_bytes(),
        b"DEL" => {
            let gone = lock(buckets).remove(&words[1]).is_some();
            format!(":{}\r\n", u8::from(gone)).into_bytes()
        }
        _ => b"+OK\r\n".to_vec(),
    }
}

/// The same as the Lua script in `node/outbound/src/redis.rs`. The arguments are the
/// number of keys, the keys, and for each key the interval between tokens, the greatest debt, the
/// cost, and whether the limit is enforced.
fn take(words: &[Vec<u8>], buckets: &mut HashMap<Vec<u8>, f64>) -> String {
    let number = |word: &Vec<u8>| {
        std::str::from_utf8(word)
            .ok()
            .and_then(|word| word.parse::<f64>().ok())
            .expect("nodes send numbers")
    };

    let count = number(&words[0]) as usize;
    let (keys, rest) = words[1..].split_at(count);
    let now = shim::elapsed().as_secs_f64() * 1e6;
    let asked: Vec<[f64; 4]> = rest
        .chunks(4)
        .map(|four| std::array::from_fn(|at| number(&four[at])))
        .collect();

    let full: Vec<f64> = keys
        .iter()
        .zip(&asked)
        .map(|(key, [_, most, ..])| {
            buckets
                .get(key)
                .copied()
                .unwrap_or(now)
                .clamp(now, now + most)
        })
        .collect();

    let grants: Vec<bool> = full
        .iter()
        .zip(&asked)
        .map(|(full, [interval, most, cost, _])| full - now + cost * interval <= most + 0.01)
        .collect();
    let taken = grants
        .iter()
        .zip(&asked)
        .all(|(grants, [.., enforced])| *grants || *enforced == 0.0);

    let mut answer = format!("*{}\r\n", 2 * count);
    for at in 0..count {
        let [interval, _, cost, _] = asked[at];
        let full = if taken && grants[at] {
            full[at] + cost * interval
        } else {
            full[at]
        };

        if taken && grants[at] {
            buckets.insert(keys[at].clone(), full);
        }
        answer += &format!(":{}\r\n:{}\r\n", u8::from(grants[at]), (full - now) as i64);
    }

    answer
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_is_read_when_it_is_complete() {
        let received = b"*2\r\n$3\r\nDEL\r\n$1\r\na\r\n*1\r\n";
        let whole = (vec![b"DEL".to_vec(), b"a".to_vec()], received.len() - 4);
        for len in 0..=received.len() {
            assert_eq!(
                command(&received[..len]),
                (len >= whole.1).then(|| whole.clone()),
                "{len}"
            );
        }
    }
}
