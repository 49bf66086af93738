//! Tests that the nginx snippet annotations of Ingresses have the same effect as in nginx.

use super::{Site, ingresses::ingress};

#[test]
fn a_location_in_a_server_snippet_holds_for_all_ingresses_of_its_host_and_for_its_aliases() {
    let mut site = Site::new();
    site.put(ingress(
        "shop/web",
        &[("server-alias", "www.shop.test")],
        &[("shop.test/", "Prefix", "web")],
    ));
    site.put(ingress(
        "shop/guard",
        &[("server-snippet", "location /internal { return 403; }")],
        &[("shop.test/a", "Prefix", "api")],
    ));
    site.check(&[
        ("http://shop.test/internal/1", "respond"),
        ("http://www.shop.test/internal", "respond"),
    ]);
    site.check(&[
        ("http://shop.test/", "shop/web"),
        ("http://shop.test/a/b", "shop/api"),
        ("http://shop.test/ab", "shop/web"),
    ]);
}

#[test]
fn a_refusal_by_a_header_becomes_a_condition_unless_it_would_copy_a_secret() {
    let mut site = Site::new();
    let snippet = |condition| [("configuration-snippet", condition)];
    site.put(ingress(
        "shop/web",
        &snippet("if ($http_x_key != 'a') { return 403; }"),
        &[("shop.test/", "Prefix", "web")],
    ));

    site.put(ingress(
        "blog/web",
        &snippet("if ($http_x_team != 'a') { return 403; }"),
        &[("blog.test/", "Prefix", "web")],
    ));
    site.check(&[
        ("http://shop.test/", "503"),
        ("http://blog.test/", "blog/web"),
    ]);

    assert_eq!(
        site.route("http://blog.test/")
            .expect("a route")
            .conditions()
            .len(),
        1
    );
}

#[test]
fn the_snippet_of_one_namespace_takes_no_path_of_an_older_one() {
    let mut site = Site::new();
    site.put(ingress("shop/web", &[], &[("shop.test/", "Prefix", "web")]));
    site.put(ingress(
        "blog/web",
        &[(
            "server-snippet",
            "location /pay { return 302 https://blog.test/; }",
        )],
        &[("shop.test/blog", "Prefix", "web")],
    ));

    site.check(&[
        ("http://shop.test/pay", "shop/web"),
        ("http://shop.test/blog", "blog/web"),
    ]);
}
