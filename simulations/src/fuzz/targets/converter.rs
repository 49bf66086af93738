//! The fuzz target for the nginx configuration converter, which reads untrusted files.

use super::{FuzzTarget, InputStructure, ReadResult, TargetReader, ensure};
use config::ConfigSource;
use std::{
    io,
    path::{Path, PathBuf},
};

pub(super) const NGINX: FuzzTarget = FuzzTarget {
    name: "nginx",
    reads: "a configuration of nginx",
    structure: InputStructure::Split(b' '),
    dictionary: &[
        b"{",
        b"}",
        b";",
        b"\"",
        b"'",
        b"\\",
        b"#",
        b"\n",
        b"$",
        b"${A}",
        b"{{ a }}",
        b"$1",
        b"~",
        b"^~",
        b"=",
        b"@a",
        b"(",
        b")",
        b"[",
        b"?",
        b"/",
        b"location",
        b"return",
        b"if",
        b"x_by_lua_block",
        "ä".as_bytes(),
    ],
    length_max: 1 << 10,
    // Compiled expressions, and the check of the result.
    extra_memory: 64 << 20,
    open: || TargetReader {
        seeds: SEEDS.map(|seed| seed.as_bytes().to_vec()).into(),
        read: Box::new(convert),
    },
};

const SEEDS: [&str; 5] = [
    "upstream u { server a:1 weight=2 ; } server { listen 80 ; server_name a.test ; \
     location /a/ { proxy_pass http://u/b/ ; } }",
    "server { location ~ ^/a/(\\d+)$ { return 301 https://$host/$1 ; } location ^~ /a { allow \
     10.0.0.0/8 ; deny all ; alias /www ; } }",
    "location /a { if ( $request_method = GET ) { return 204 ; } rewrite ^/a/(.*) /$1?b=c break ; \
     set $u a:1 ; proxy_pass http://$u ; }",
    "server { root /www ; error_page 404 @a ; add_header A \"b c\" ; location / { try_files $uri \
     /i.html ; } location @a { return 404 a ; } }",
    "server { location /a\0 { return 200 ; } location /b { return 204 ; } }",
];

struct NoFiles;

impl ConfigSource for NoFiles {
    fn read(&self, _: &Path) -> io::Result<Vec<u8>> {
        Err(io::ErrorKind::NotFound.into())
    }

    fn list(&self, _: &Path) -> io::Result<Vec<PathBuf>> {
        Err(io::ErrorKind::NotFound.into())
    }

    fn env(&self, _: &str) -> Option<String> {
        None
    }
}

fn convert(input: &[u8]) -> ReadResult {
    let Ok(conversion) = translate::convert_nginx(
        Path::new("f"),
        &String::from_utf8_lossy(input),
        &NoFiles,
        &[],
    ) else {
        return Ok(false);
    };

    let count = |start: &str| {
        conversion
            .text
            .lines()
            .filter(|line| line.starts_with(start))
            .count()
    };

    // A result that cannot be repaired has one closed route for all requests, and the converted
    // routes as comments.
    let (routes, closed_routes) = if count("[listen.closed]") == 1 {
        ensure(
            count("# [[route]]").max(1) == conversion.routes,
            "a result that serves nothing keeps each route as a comment",
        )?;
        ensure(
            conversion.closed_routes == conversion.routes,
            "a result that serves nothing counts each route as closed",
        )?;
        (1, 1)
    } else {
        (conversion.routes, conversion.closed_routes)
    };

    ensure(
        count("[[route]]") == routes,
        "no text of the original becomes a table",
    )?;
    ensure(
        count("# closed: ") >= closed_routes,
        "each closed route says why",
    )?;

    Ok(true)
}
