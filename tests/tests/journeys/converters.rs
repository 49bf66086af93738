//! `shoal convert` for nginx, with files as people have them.

mod kong;
mod unknown;

use shoal_tests::setups::converters::convert;

#[tokio::test]
async fn a_limit_by_a_map_leaves_out_the_networks_of_geo() {
    let file = "geo $inside { default 0; 10.0.0.0/8 1; }
        map $inside $counted { 0 $binary_remote_addr; 1 ''; }
        limit_req_zone $counted zone=outside:1m rate=5r/s;
        server { location / { limit_req zone=outside; proxy_pass http://app; } }";
    let converted = convert(&[("nginx.conf", file)], &[]).await;
    assert!(
        converted.status == 0
            && converted
                .text
                .contains("when  = '((cidr(\"10.0.0.0/8\").containsIP(client_ip)"),
        "{}",
        converted.text
    );
}

#[tokio::test]
async fn a_header_that_refusals_lose_on_the_way_to_a_named_location_gets_a_comment() {
    let file = "server { add_header X-Frame-Options DENY always;
        location /guarded { deny 10.0.0.0/8; try_files /dev/null @app; }
        location /open { try_files /dev/null @app; }
        location @app { add_header X-App shop; proxy_pass http://app; } }";
    let converted = convert(&[("nginx.conf", file)], &[]).await;
    let has_comment = |id| converted.route(id).contains("`add_header` (nginx.conf:1)");
    assert_eq!(
        ["guarded", "open"].map(has_comment),
        [true, false],
        "{}",
        converted.text
    );
}

#[tokio::test]
async fn a_rewritten_prefix_that_an_if_divides_stays_open() {
    let file = "server { location /shop { if ($http_x_beta != 1) { set $stage plain; } proxy_set_header X-Stage $stage;
        rewrite ^/shop(.*) /v1/$1 break; proxy_pass http://app; } }";
    let converted = convert(&[("nginx.conf", file)], &[]).await;
    assert!(
        converted.status == 0 && !converted.text.contains("This route is closed"),
        "{}",
        converted.text
    );
}

#[tokio::test]
async fn includes_are_read_from_a_copy_of_the_folder_or_from_what_nginx_prints() {
    let main = "events {}\r\n\
                http {\r\n  include mime.types;\r\n  include /etc/nginx/conf.d/*.conf;\r\n}\r\n";
    let site = "server {\n  location /a/ {\n    include parts/a;\n  }\n}\n";
    let part = "deny 10.0.0.0/8;\nproxy_pass http://a:1;\n";
    let files = [
        ("nginx.conf", &*format!("\u{feff}{main}")),
        ("conf.d/site.conf", site),
        ("conf.d/old.conf~", "{"),
        ("parts/a", part),
    ];
    let from_disk = convert(&files, &[]).await;

    let sections = [
        ("nginx.conf", main),
        ("conf.d/site.conf", site),
        ("parts/a", part),
    ];
    let printed: String = sections
        .iter()
        .map(|(name, text)| format!("# configuration file /etc/nginx/{name}:\n{text}\n"))
        .collect();

    let printed =
        format!("nginx: the configuration file /etc/nginx/nginx.conf syntax is ok\n{printed}");
    let from_dump = convert(&[("nginx.conf", &printed)], &[]).await;
    assert_eq!(
        (from_disk.status, &from_disk.text),
        (0, &from_dump.text),
        "{}",
        from_disk.said
    );

    assert!(
        from_disk
            .route("a")
            .contains("# conf.d/site.conf:2: location /a/\n")
            && from_disk.route("a").contains("deny = [\"10.0.0.0/8\"]")
    );
    assert!(from_disk.said.ends_with(
        "4 converted, 3 not needed, 0 with differences, 0 lost, 0 ignored, 0 causing closed \
         routes; 0 of 3 routes are closed (respond with 503)\n"
    ));
}

#[tokio::test]
async fn what_is_unknown_or_missing_closes_its_block_and_no_other_unless_it_is_ignored() {
    let text = "server { server_name a.test; geoip_country x; location / { return 200; } }
        server { server_name b.test;
            location /open/ { return 200; }
            location /missing/ { include auth.conf; return 200; }
            location /script/ { access_by_lua_block { if a then b = {} end } return 200; }
            location /if/ { if ($http_x_token != 1) { return 403; } return 200; }
            location /file/ { if (-f /maintenance) { return 503; } root /www; }
            location /query/ { set $args a=1; return 200; }
            location /refused/ { proxy_set_header Proxy-A b; proxy_pass http://a:1; }
            location ~ ^/ahead/(?!x) { return 200; }
        }
        server { server_name c.test; if ($request_body ~ evil) { rewrite ^ /refused last; } location / { return 200; } }";

    let converted = convert(&[("site.conf", text)], &[]).await;
    assert!(
        converted.status == 1
            && converted
                .said
                .contains("closed: `include` (site.conf:4): included file `auth.conf` is missing"),
        "{}",
        converted.said
    );

    for id in [
        "a-test-root",
        "c-test-root",
        "b-test-missing",
        "b-test-script",
        "b-test-if",
        "b-test-file",
        "b-test-query",
        "b-test-refused",
        "b-test-ahead-x",
    ] {
        assert!(converted.is_closed(id), "{id}");
    }

    assert!(
        !converted.is_closed("b-test-open")
            && converted
                .route("b-test-if")
                .contains("\n# respond = { status = 200 }\n")
    );

    let ignoring = convert(&[("site.conf", text)], &["--ignore", "geoip_country"]).await;
    assert!(
        !ignoring.is_closed("a-test-root")
            && ignoring
                .route("a-test-root")
                .contains("# ignored: `geoip_country` (site.conf:1)")
    );
}

#[tokio::test]
async fn variables_of_templates_stay_variables_and_no_secret_is_printed() {
    let text = "server { listen ${PORT}; server_name {{ domain }};
        location /a/ { proxy_pass http://$APP_HOST:3000; proxy_set_header X-Api-Key hush1; proxy_set_header X-Inner hush2hush2hush2; }
        location /b/ { proxy_pass http://b:1; proxy_set_header X-Api-Key hush3; rewrite ^/b/(.*) /$1?token=hush4 break; }
        location /c/ { secure_link_secret hush5; if ($arg_a = hush6) { return 403; } proxy_pass http://ann:hush7@c:1; } # hush8
    }";
    let converted = convert(&[("default.conf.template", text)], &[]).await;
    assert!(
        !converted.text.contains("hush") && !converted.said.contains("hush"),
        "{}{}",
        converted.text,
        converted.said
    );

    for part in [
        "\"0.0.0.0:${PORT}\"",
        "\"http://${APP_HOST}:3000\"",
        "{ env = \"X_API_KEY\" }",
        "{ env = \"X_API_KEY_2\" }",
    ] {
        assert!(
            converted.text.contains(part),
            "{part} in {}",
            converted.text
        );
    }
}

#[tokio::test]
async fn a_route_is_closed_if_its_guards_would_believe_other_senders_than_in_nginx() {
    let file = |trusted: &str, told: &str| {
        format!(
            "limit_req_zone $http_x_forwarded_for zone=all:1m rate=5r/s;
             server {{ server_name admin.test; {trusted}
                 location = /office {{ allow 192.0.2.7; deny all; proxy_pass http://app; }}
                 location = /asked {{ auth_request /ask; proxy_pass http://app; }}
                 location = /limited {{ limit_req zone=all; proxy_pass http://app; }}
                 location = /open {{ proxy_set_header X-Forwarded-Host $host; proxy_pass http://app; }}
                 location = /ask {{ internal; proxy_set_header X-Forwarded-Host {told}; proxy_pass http://auth; }} }}"
        )
    };

    let from = |network: &str, more: &str| {
        format!("set_real_ip_from {network}; real_ip_header X-Forwarded-For; {more}")
    };

    for (trusted, told, closed) in [
        (String::new(), "$host", [false, false, false, false]),
        (String::new(), "$server_name", [false, true, false, false]),
        (
            from("10.0.0.0/8", ""),
            "$host",
            [false, false, false, false],
        ),
        (from("0.0.0.0/0", ""), "$host", [true, true, true, false]),
        (
            from("0.0.0.0/0", "real_ip_recursive on;"),
            "$host",
            [false, true, false, false],
        ),
    ] {
        let converted = convert(&[("nginx.conf", &file(&trusted, told))], &[]).await;
        assert_eq!(
            ["office", "asked", "limited", "open"].map(|id| converted.is_closed(id)),
            closed,
            "{}",
            converted.text
        );
        assert!(
            converted.text.contains("\"client_ip\"")
                && !converted.text.contains("header:x-forwarded"),
            "{}",
            converted.text
        );
        assert_eq!(
            converted
                .route("open")
                .contains("x-forwarded-host = \"{host}\""),
            !trusted.is_empty(),
            "{}",
            converted.text
        );
    }
}

#[tokio::test]
async fn a_setting_stays_with_its_location_and_a_route_that_is_too_wide_offers_nothing_for_reopening()
 {
    let file = "upstream pool { ip_hash; server a:80; server b:80; }
        server { root /www;
            location / { expires 1y; try_files $uri @app; }
            location @app { proxy_pass http://pool; }
            location /uploads/ { types { } default_type application/octet-stream; }
            location /pictures/ { types { image/png png; } }
            location /download/ { internal; proxy_pass http://127.0.0.1:9000; }
            location = /first { gzip on; proxy_pass http://127.0.0.1:9381; }
            location = /second { gzip on; proxy_pass http://127.0.0.1:9381; }
            location /api { proxy_pass http://pool; location ~ ^/api/(?!public) { proxy_pass http://pool; } } }";

    let converted = convert(&[("nginx.conf", file)], &[]).await;
    let text = &converted.text;
    assert!(
        converted
            .route("root")
            .contains("headers = { cache-control = \"max-age=31536000\" }")
            && !text.contains("on_success"),
        "{text}"
    );

    assert!(
        converted
            .route("uploads")
            .contains("content-type = \"application/octet-stream\"")
            && converted.is_closed("pictures"),
        "{text}"
    );
    assert!(
        converted.said.contains("X-Accel-Redirect") && text.contains("bound = 100"),
        "{text}"
    );
    assert!(
        converted.route("second").contains("compress = true\n")
            && converted.route("second").contains("service = \"first\""),
        "{text}"
    );
    assert!(
        converted.is_closed("api-public") && !converted.route("api-public").contains("# service"),
        "{text}"
    );
}

#[tokio::test]
async fn a_secret_in_a_map_or_an_if_closes_its_route_or_becomes_a_variable() {
    let file = "map $http_x_api_key $who { hunter2 ann; }
        map $host $upstream_token { default k7Qw2mZp9Lr4Xv8T; }
        server {
            location = /a { proxy_set_header X-User $who; proxy_pass http://app; }
            location = /b { proxy_set_header X-Tenant $upstream_token; proxy_pass http://app; }
            location = /c { if ($http_x_token != hunter2) { return 403; } proxy_pass http://app; }
            location = /d { if ($http_x_forwarded_for ~ ^10) { return 403; } proxy_pass http://app; }
            location = /e { if ($http_user_agent = '') { return 444; } proxy_pass http://app; } }";

    let converted = convert(&[("nginx.conf", file)], &[]).await;
    assert_eq!(
        ["a", "b", "c", "d", "e"].map(|id| converted.is_closed(id)),
        [true, false, true, true, false],
        "{}",
        converted.text
    );
    assert!(
        converted.route("b").contains("{ env = \"X_TENANT\" }"),
        "{}",
        converted.text
    );
    assert!(
        !converted.text.contains("hunter2") && !converted.text.contains("k7Qw"),
        "{}",
        converted.text
    );
}

#[tokio::test]
async fn a_broken_or_endless_file_is_refused_with_its_place() {
    for (text, said) in [
        ("server {\n  listen 80\n}", "n.conf:3: missing `;`"),
        (
            "server { }\ninclude n.conf;",
            "nested more than 32 levels deep",
        ),
        (
            "http { include /no/such/folder/*.conf; }",
            "`/no/such/folder/*.conf` is missing",
        ),
        (
            &format!("server {{ }} #{}", "x".repeat(17 << 20)),
            "exceed 16 MiB",
        ),
    ] {
        let converted = convert(&[("n.conf", text)], &[]).await;
        assert!(
            converted.status == 1 && converted.text.is_empty() && converted.said.contains(said),
            "{}",
            converted.said
        );
    }
}

#[tokio::test]
async fn an_include_takes_classes_and_wildcards_in_directories() {
    let location = |name: &str| format!("location /{name} {{ return 204; }}");
    let files = [
        ("a/1.conf", "one"),
        ("b/2.conf", "two"),
        ("b/x.conf", "letter"),
        (".c/3.conf", "hidden"),
        ("d/4.conf", "excluded"),
    ];
    let files = files.map(|(path, name)| (format!("sites/{path}"), location(name)));

    let main = (
        "nginx.conf",
        "server { listen 8080; include sites/[!d]*/[[:digit:]].con[e-g]; }",
    );
    let converted = convert(
        &[main]
            .into_iter()
            .chain(files.iter().map(|(path, text)| (&**path, &**text)))
            .collect::<Vec<_>>(),
        &[],
    )
    .await;

    let found = ["one", "two", "letter", "hidden", "excluded"]
        .map(|name| converted.text.contains(&format!("/{name}*")));
    assert_eq!(
        (converted.status, found),
        (0, [true, true, false, false, false]),
        "{}",
        converted.text
    );
}

#[tokio::test]
async fn an_if_of_a_server_multiplies_only_the_locations_that_read_its_result() {
    let text = "server { listen 8080; set $kind a; if ($http_x_b) { set $kind b; } if ($request_method = POST) { set $kind c; }
        location /plain { return 204; } location /reading { return 200 $kind; } location /passing { rewrite ^ /reading last; } }";
    let converted = convert(&[("nginx.conf", text)], &[]).await;
    let counts =
        ["/plain*", "/reading*", "/passing*"].map(|path| converted.text.matches(path).count());
    assert_eq!(
        (converted.status, counts),
        (0, [1, 3, 3]),
        "{}",
        converted.text
    );
}

#[tokio::test]
async fn a_file_of_which_nothing_can_be_served_becomes_a_closed_one() {
    for text in [
        "events {} http {}",
        "server { listen 8080; set_real_ip_from proxy.internal; return 204; }",
    ] {
        let converted = convert(&[("nginx.conf", text)], &[]).await;
        assert!(
            converted.status == 1 && converted.is_closed("closed"),
            "{}",
            converted.text
        );
    }
}

#[tokio::test]
async fn an_operation_is_not_opened_by_a_public_one_with_the_same_id() {
    let document = r#"{
        "openapi": "3.0.3",
        "info": { "title": "shop", "version": "1" },
        "security": [{ "key": [] }],
        "components": { "securitySchemes": { "key": { "type": "apiKey", "in": "header", "name": "x-key" } } },
        "paths": {
            "/articles": { "get": { "operationId": "list", "security": [] } },
            "/users": { "get": { "operationId": "list" } }
        }
    }"#;

    let text = convert(&[("api.json", document)], &[]).await.text;
    let opened: Vec<&str> = text
        .lines()
        .filter(|line| line.contains("\"none\""))
        .collect();
    assert_eq!(opened, [r#""GET /articles" = { auth = "none" }"#], "{text}");
}
