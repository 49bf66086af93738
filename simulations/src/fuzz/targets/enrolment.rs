//! Fuzz targets for joining a cluster (tokens, requests, certificates and keys), and for the API
//! requests of peers.

use super::{
    super::{
        meter::with_memory_count,
        structure::{join_pieces, split_pieces},
    },
    FuzzTarget, InputStructure, ReadResult, TargetReader, ensure, is_one_line, membership,
    offline_node::OfflineNode,
    poll_once,
};
use admin::fuzzing::{FuzzCluster, read_verdict, send_verdict};
use base64::{Engine, engine::general_purpose::STANDARD as BASE64};
use bytes::Bytes;
use cluster::{
    World,
    join_token::{AuthorityHash, JoinToken},
    keyring::Keyring,
    peers::fuzzing::check_enrol_reply,
};
use prost::Message;
use proto::{AskRequest, EnrolReply, EnrolRequest, codec::WireMessage};
use std::fmt::Write;

/// Memory for parsing and verifying a certificate chain, in bytes.
const CHECKED: usize = 256 << 10;

fn test_cluster() -> FuzzCluster {
    FuzzCluster::new(&*membership::world()).expect("the test keys are valid")
}

pub(super) const TOKEN: FuzzTarget = FuzzTarget {
    name: "token",
    reads: "a join token",
    structure: InputStructure::Plain,
    dictionary: &[b"shoaljoin_", b" ", b"AA", b"_", b"-"],
    length_max: 1 << 10,
    extra_memory: 0,
    open: || {
        let test_cluster = test_cluster();
        let token = test_cluster.enrol_requests()[0].token.clone();
        let seeds = vec![
            token.clone().into_bytes(),
            format!(" {token}\n").into_bytes(),
        ];
        TargetReader {
            seeds,
            read: Box::new(move |input| read_token(&test_cluster, input)),
        }
    },
};

fn read_token(test_cluster: &FuzzCluster, input: &[u8]) -> ReadResult {
    let Ok(text) = std::str::from_utf8(input) else {
        return Ok(false);
    };

    let token = match with_memory_count(|| text.parse::<JoinToken>()) {
        Ok(token) => token,
        Err(error) => {
            return ensure(
                is_one_line(&error.to_string()),
                "the error of a token is one line",
            )
            .map(|()| false);
        }
    };

    ensure(
        token.reveal().reveal().parse().as_ref() == Ok(&token),
        "a token survives encoding and decoding",
    )?;

    let authority: AuthorityHash = token.unverified_grant().authority;
    let wall = membership::world().wall_time();
    if token
        .verify(test_cluster.keyring(), authority, wall)
        .is_ok()
    {
        ensure(
            JoinToken::issue(token.unverified_grant().clone(), test_cluster.keyring()) == token,
            "a valid token was issued by this cluster",
        )?;
    }

    Ok(true)
}

pub(super) const KEYRING: FuzzTarget = FuzzTarget {
    name: "keyring",
    reads: "the keyring of a cluster",
    structure: InputStructure::Split(b'"'),
    dictionary: &[
        b"version", b"hash", b"pepper", b"token", b"keys", b"use", b"{", b"}", b"[", b"]", b",",
        b":", b"1", b"null", b"\\u0000", b"\"\"",
    ],
    length_max: 64 << 10,
    extra_memory: 0,
    open: || {
        let keyring = test_cluster().keyring().reveal().reveal().to_string();
        TargetReader {
            seeds: vec![keyring.into_bytes()],
            read: Box::new(read_keyring),
        }
    },
};

fn read_keyring(input: &[u8]) -> ReadResult {
    let Ok(text) = std::str::from_utf8(input) else {
        return Ok(false);
    };
    let Ok(keyring) = with_memory_count(|| text.parse::<Keyring>()) else {
        return Ok(false);
    };

    ensure(
        keyring
            .reveal()
            .reveal()
            .parse()
            .is_ok_and(|again: Keyring| again == keyring),
        "a keyring survives encoding and decoding",
    )?;
    ensure(
        keyring.accepts(keyring.fingerprint()),
        "a keyring accepts its own fingerprint",
    )?;

    Ok(true)
}

pub(super) const JOIN_REQUEST: FuzzTarget = FuzzTarget {
    name: "petition",
    reads: "a request to join the cluster",
    structure: InputStructure::Fields,
    dictionary: &[
        b"shoaljoin_",
        b"west",
        b"a",
        b"-----BEGIN CERTIFICATE-----\n",
        b"-----END CERTIFICATE-----\n",
    ],
    length_max: 64 << 10,
    extra_memory: CHECKED,
    open: || {
        let test_cluster = test_cluster();
        let seeds = test_cluster
            .enrol_requests()
            .iter()
            .map(Message::encode_to_vec)
            .collect();
        TargetReader {
            seeds,
            read: Box::new(move |input| read_join_request(&test_cluster, input)),
        }
    },
};

fn read_join_request(test_cluster: &FuzzCluster, input: &[u8]) -> ReadResult {
    let Ok(request) = EnrolRequest::take(Bytes::copy_from_slice(input)) else {
        return Ok(false);
    };

    if let Some(again) = FuzzCluster::reencoded(&request) {
        // With a token, the other fields are ignored.
        let same = again.node == request.node
            && again.region == request.region
            && again.signing_request == request.signing_request;
        ensure(
            same && again.token.trim() == request.token.trim(),
            "a relayed join request is unchanged",
        )?;
    }

    match with_memory_count(|| test_cluster.admit(&request)) {
        Ok(reply) => {
            let named = test_cluster
                .identity_of_chain(&reply.chain)
                .map_err(|why| format!("broken: an issued certificate is trusted: {why}"))?;
            ensure(
                *named.node == *request.node && named.region.as_deref() == Some("west"),
                "a certificate names the node that requested it",
            )?;
            Ok(true)
        }
        Err(refusal) => {
            ensure(is_one_line(&refusal.message), "a refusal is one line").map(|()| false)
        }
    }
}

pub(super) const JOIN_REPLY: FuzzTarget = FuzzTarget {
    name: "admission",
    reads: "the reply to a join request",
    structure: InputStructure::Fields,
    dictionary: &[
        b"-----BEGIN CERTIFICATE-----\n",
        b"-----END CERTIFICATE-----\n",
        b"\n",
        b"{",
        b"}",
    ],
    length_max: 256 << 10,
    extra_memory: CHECKED,
    open: || {
        let test_cluster = test_cluster();
        let admitted = test_cluster
            .admit(&test_cluster.enrol_requests()[0])
            .expect("the join request is valid");
        TargetReader {
            seeds: vec![admitted.encode_to_vec()],
            read: Box::new(move |input| read_join_reply(&test_cluster, input)),
        }
    },
};

fn read_join_reply(test_cluster: &FuzzCluster, input: &[u8]) -> ReadResult {
    let Ok(reply) = EnrolReply::take(Bytes::copy_from_slice(input)) else {
        return Ok(false);
    };

    let reply = match check_enrol_reply(reply) {
        Ok(reply) => reply,
        Err(refusal) => {
            return ensure(is_one_line(&refusal.to_string()), "a refusal is one line")
                .map(|()| false);
        }
    };

    match with_memory_count(|| test_cluster.accept(reply)) {
        Ok(admitted) => {
            let named = test_cluster
                .identity_of_chain(&admitted.credentials.chain)
                .map_err(|why| format!("broken: an accepted certificate is trusted: {why}"))?;
            ensure(
                *named.node == *"a",
                "an accepted certificate names this node",
            )?;
            Ok(true)
        }
        Err(why) => ensure(
            is_one_line(&why.to_string()),
            "the error of a join reply is one line",
        )
        .map(|()| false),
    }
}

pub(super) const CERTIFICATE: FuzzTarget = FuzzTarget {
    name: "certificate",
    reads: "the names in a certificate",
    structure: InputStructure::Plain,
    dictionary: &[
        b"spiffe://shop/west/a",
        b"a.west.shop",
        &[0x06, 0x03, 0x55, 0x1d, 0x11],
        &[0x86],
        &[0x82],
        &[0x30, 0x80],
        &[0x30, 0x84],
    ],
    length_max: 16 << 10,
    extra_memory: 0,
    open: || {
        let test_cluster = test_cluster();
        let seeds = test_cluster.certificates().into_iter().take(1).collect();
        TargetReader {
            seeds,
            read: Box::new(move |input| read_certificate(&test_cluster, input)),
        }
    },
};

fn read_certificate(test_cluster: &FuzzCluster, input: &[u8]) -> ReadResult {
    let named = with_memory_count(|| test_cluster.identities_of_certificate(input));
    for identity in named.iter().flatten() {
        ensure(
            config::is_dns_name(&identity.node),
            "the node name in a certificate is a DNS name",
        )?;
        ensure(
            identity.region.as_deref().is_none_or(config::is_dns_label),
            "a region is a label",
        )?;
    }

    for why in named.iter().filter_map(|identity| identity.as_ref().err()) {
        ensure(
            is_one_line(&why.to_string()),
            "the error of a certificate is one line",
        )?;
    }

    Ok(named.iter().any(Result::is_ok))
}

pub(super) const CHAIN: FuzzTarget = FuzzTarget {
    name: "chain",
    reads: "a certificate chain",
    structure: InputStructure::Pieces,
    dictionary: &[
        b"spiffe://shop/west/a",
        b"a.west.shop",
        &[0x30, 0x82],
        &[0x30, 0x80],
    ],
    length_max: 32 << 10,
    extra_memory: CHECKED,
    open: || {
        let test_cluster = test_cluster();
        let certificates = test_cluster.certificates();
        let seeds = vec![join_pieces(&certificates), join_pieces(&certificates[..2])];
        TargetReader {
            seeds,
            read: Box::new(move |input| read_chain(&test_cluster, input)),
        }
    },
};

fn read_chain(test_cluster: &FuzzCluster, input: &[u8]) -> ReadResult {
    let mut pem = String::new();
    for certificate in split_pieces(input) {
        // Writing to a string cannot fail.
        let _ = write!(
            pem,
            "-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n",
            BASE64.encode(certificate)
        );
    }

    // An empty piece takes about fifty bytes as PEM, but the memory bound depends on the length of
    // the input. The target `admission` covers texts that are longer than this.
    if pem.len() > 2 * CHAIN.length_max {
        return Ok(false);
    }

    match with_memory_count(|| test_cluster.identity_of_chain(&pem)) {
        Ok(identity) => ensure(
            *identity.node == *"a",
            "only nodes with a certificate of this cluster are trusted",
        )
        .map(|()| true),
        Err(why) => ensure(
            is_one_line(&why.to_string()),
            "the error of a chain is one line",
        )
        .map(|()| false),
    }
}

pub(super) const AUTHORITY: FuzzTarget = FuzzTarget {
    name: "authority",
    reads: "the certificate and key that a signer gets",
    structure: InputStructure::Split(b'-'),
    dictionary: &[
        b"-----BEGIN CERTIFICATE-----\n",
        b"-----END CERTIFICATE-----\n",
        b"-----BEGIN PRIVATE KEY-----\n",
        b"\0",
    ],
    length_max: 32 << 10,
    extra_memory: CHECKED,
    open: || {
        let test_cluster = test_cluster();
        let signer = test_cluster
            .admit(&test_cluster.enrol_requests()[0])
            .expect("the join request is valid")
            .signer
            .expect("the reply is for a signer");
        let seed = format!("{}\0{}", signer.chain, signer.key).into_bytes();
        TargetReader {
            seeds: vec![seed],
            read: Box::new(move |input| read_authority(&test_cluster, input)),
        }
    },
};

/// The input is a chain and a key with a zero byte between them.
fn read_authority(test_cluster: &FuzzCluster, input: &[u8]) -> ReadResult {
    let Some((chain, key)) = std::str::from_utf8(input)
        .ok()
        .and_then(|text| text.split_once('\0'))
    else {
        return Ok(false);
    };

    Ok(with_memory_count(|| test_cluster.can_sign(chain, key)))
}

pub(super) const VERDICT: FuzzTarget = FuzzTarget {
    name: "verdict",
    reads: "the handshake verdict of a peer",
    structure: InputStructure::Split(b' '),
    dictionary: &[b"ok\n", b"no ", b"\n"],
    length_max: 1 << 10,
    extra_memory: 0,
    open: || {
        let mut ok = Vec::new();
        poll_once(send_verdict(&mut ok, Ok(())))
            .expect("a vector never waits")
            .expect("a vector takes everything");
        TargetReader {
            seeds: vec![ok, b"ok\nand what follows".to_vec()],
            read: Box::new(check_verdict),
        }
    },
};

fn check_verdict(input: &[u8]) -> ReadResult {
    let mut rest = input;
    let verdict = with_memory_count(|| poll_once(read_verdict(&mut rest)))
        .ok_or("broken: a complete line is read without waiting")?;

    match verdict {
        Ok(()) => {
            ensure(
                input.starts_with(b"ok\n") && rest.len() == input.len() - 3,
                "bytes after the verdict are not consumed",
            )?;
            Ok(true)
        }
        Err(error) => {
            ensure(is_one_line(&error.to_string()), "a verdict is one line").map(|()| false)
        }
    }
}

pub(super) const PAGE: FuzzTarget = FuzzTarget {
    name: "page",
    reads: "a peer's request for a page of this node",
    structure: InputStructure::Fields,
    dictionary: &[
        b"/v1/",
        b"/v1/members",
        b"/v1/actors/",
        b"/history",
        b"/drain",
        b"%2F",
        b"%ff",
        b"%",
        b"limit=",
        b"cursor=",
        b"depth=",
        b"under=",
        b"&",
    ],
    length_max: 16 << 10,
    // The response body. The list of all actors takes about 300 KiB while it is built.
    extra_memory: 512 << 10,
    open: || {
        let ask = |path: &str, query: &str| AskRequest {
            to: "a".into(),
            path: path.into(),
            query: query.into(),
            hops_left: 3,
        };

        let asked = [
            ask("/v1/actors", "depth=1&limit=5&kind=pool"),
            ask("/v1/routes/shop", ""),
            ask("/v1/routes", "limit=1"),
            ask("/metrics", ""),
        ];
        let node = OfflineNode::start();
        TargetReader {
            seeds: asked.iter().map(Message::encode_to_vec).collect(),
            read: Box::new(move |input| read_page(&node, input)),
        }
    },
};

fn read_page(node: &OfflineNode, input: &[u8]) -> ReadResult {
    let Ok(ask) = AskRequest::take(Bytes::copy_from_slice(input)) else {
        return Ok(false);
    };

    let status = with_memory_count(|| node.peer_request_status(&ask.path, &ask.query))
        .ok_or("broken: pages for peers are about this node only")?;
    ensure(status < 500, "a page request never causes a server error")?;
    Ok(status == 200)
}
