//! Tests that an `Assembler` with cached documents builds the same configuration as a new one, and
//! rebuilds only what has changed.

use super::{Files, document};
use crate::inputs::input_size;
use config::{Document, GatewayConfig, RouteAction};
use config_reader::{Assembler, LoadResult, diff};
use std::{collections::BTreeMap, fmt::Write, path::Path, sync::Arc};

const OWN: &str = "[node]\nstate_dir = \"state\"\n[listen.main]\nbind = \"127.0.0.1:8080\"\n\
                   [config]\nsource = \"cluster\"\n";

/// For each test document, its name and a list of slots, each with alternative TOML snippets. The
/// first snippet of a slot has no error.
const PLACES: [(&str, &[&[&str]]); 5] = [
    (
        "a",
        &[
            &["", "\n", "include = [\"more.toml\"]"],
            &[
                "[service.a]\nendpoints = [\"http://a:1\"]",
                "[service.a]\nendpoints = [\"http://a:2\"]",
                "[service.a]\nendpoints = [\"http://127.0.0.1:8080\"]",
                "[service.a]\nendpoints = [\"http://a:1\"]\ndeadlines.idle = \"7s\"\nretry.max = 3",
                "[service.a]\nendpoints = [\"http://a:1\"]\nbalance = { hash = \"path:id\" }",
                "[service.a]\nendpoints = [\"http://a:1\"]\nbalance = { hash = \"header:x-user\" }",
                "[service.a]\nendpoints = [\"https://a:1\"]\ntls.ca = \"/run/ca\"",
                "[service.a]\nendpoints = [\"http://a:1\"]\n\
                 credentials = { type = \"header\", name = \"x-k\", value = { env = \"KEY\" } }",
                "[service.a]\nendpoints = []",
            ],
            &[
                "",
                "[[route]]\nmatch = \"GET /x/{id}\"\nservice = \"a\"\npriority = 1",
                "[[route]]\nmatch = \"HEAD /x/{id}\"\nrespond = {}",
                "[[route]]\nmatch = \"GET /x/id\"\nservice = \"z\"\ncors = \"none\"",
                "[[route]]\nid = \"get-x-id\"\nmatch = \"/other\"\nservice = \"z\"",
            ],
        ],
    ),
    (
        "b",
        &[
            &[
                "[[route]]\nmatch = \"GET /x/{id}\"\nservice = \"a\"\nretry.backoff_min = \"1ms\"\n\
                 deadlines.connect = \"1s\"",
                "[[route]]\nmatch = \"GET /x/{id}\"\nservice = \"a\"\n\
                 limit = [\"l\", \"5/s per client\"]\ncost = 2",
            ],
            &[
                "[[route]]\nmatch = \"/v/{version}\"\napi = \"v\"\nlimit = \"l\"",
                "[[route]]\nmatch = \"/s\"\nsplit = [{ service = \"a\" }, { service = \"z\" }]\n\
                 retry = {}\nlimit = \"none\"",
            ],
            &[
                "",
                "[[route]]\nmatch = \"/k\"\nservice = \"z\"\n\
                 request.set = { x-k = { file = \"/run/key\" }, x-l = \"{pth}\" }",
                "[node]",
            ],
        ],
    ),
    (
        "main",
        &[
            &["version = 1", "version = 1\n", "version = 1 "],
            &[
                "",
                "[defaults]\nlimit = \"9/s per client\"",
                "[defaults]\nlimit = \"8/s per client\"",
                "[defaults]\nlimit = \"l\"\ncors = \"none\"\n[defaults.response]\n\
                 set = { x-a = \"{nothing}\" }",
                "[defaults]\nrequest.set = { x-d = { env = \"KEY\", default = \"{sec}\" } }",
                "[defaults]\nlisten = [\"inner\"]",
                "[defaults]\nmax_body = true",
            ],
            &[
                "",
                "[auth.k]\ntype = \"api_key\"",
                "[auth.k]\ntype = \"api_key\"\nheader = \"x-key\"\nplan = \"free\"",
                "[auth.k]\ntype = 1",
            ],
            &["", "", "[auth.j]\ntype = \"api_key\"\nmode = \"shadow\""],
            &[
                "[redis]\naddress = \"redis:1\"",
                "[redis]\naddress = \"redis:1\"\npassword = { env = \"KEY\" }",
                "",
            ],
            &[
                "",
                "[[route]]\nmatch = \"/m\"\nrespond = {}\nauth = \"none\"",
                "[defaults.request]\nremove = [\"x-r\"]",
            ],
        ],
    ),
    (
        "n",
        &[&[
            "[[route]]\nmatch = \"/n\"\nrespond = {}\nlimit = \"none\"",
            "[[route]]\nmatch = \"/n\"\nrespond = {}\nauth = \"k\"",
            "[limit.none]\nrate = \"1/s\"",
            "[service.z]\nendpoints = [\"http://n:1\"]",
            "[[route]\nmatch = ",
        ]],
    ),
    (
        "z",
        &[
            &["", "# moved"],
            &[
                "[service.z]\nendpoints = [\"http://z:1\"]",
                "[service.z]\nendpoints = [\"http://z:1\", \"http://z:2\"]",
            ],
            &[
                "[limit.l]\nrate = \"10/s\"",
                "[limit.l]\nrate = \"20/s\"\nkey = \"header:x-tenant\"",
                "[limit.l]\nrate = \"10/s\"\nbackend = \"redis\"",
                "[limit.l]\nrate = \"1/s\"\nplan = \"free\"",
                "[limit.l\nrate = \"10/s\"",
            ],
            &[
                "[api.v.versions]\nv1.service = \"a\"\nv2.service = \"z\"",
                "[api.v.versions]\nv1.service = \"z\"\nv1.request.set = { x-v = \"{nope}\" }",
            ],
        ],
    ),
];

/// Alternative entries of `[[config.allow]]`. The first allows everything that the test documents
/// refer to.
const ALLOWED: [&str; 3] = [
    "files = \"/run\"\nenv = \"KEY\"\naddresses = \"127.0.0.1:8080\"",
    "files = \"/run\"\nenv = \"KEY\"\ndocuments = \"b\"",
    "files = \"/run/ca\"",
];

const OWN_FILES: [&str; 4] = [
    "",
    "[listen.inner]\nbind = \"127.0.0.1:8081\"",
    "[[admin.operators]]\nauth = \"k\"\nclaims = { a = { is = \"b\" } }\nroles = \"admin\"\n\
     [auth.k]\ntype = \"jwt\"\nsecret = { file = \"/run/key\" }",
    "[cluster]\nbind = \"127.0.0.1:7000\"",
];

struct SeededRandom(u64);

impl SeededRandom {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % bound
    }
}

/// The inputs of a simulated node: the snippets from `PLACES` that make up each existing document,
/// and the node's files.
#[derive(Clone, Debug)]
struct Scene {
    documents: BTreeMap<usize, Vec<usize>>,
    own: usize,
    allowed: usize,
    /// Whether `/run/key` is a link into the `state_dir`.
    is_key_linked: bool,
    key_file: Option<&'static str>,
    key_variable: Option<&'static str>,
    has_ca: bool,
}

impl Scene {
    fn new() -> Self {
        let documents = PLACES
            .iter()
            .map(|(_, places)| vec![0; places.len()])
            .enumerate()
            .collect();

        Self {
            documents,
            own: 0,
            allowed: 0,
            is_key_linked: false,
            key_file: Some("one"),
            key_variable: Some("one"),
            has_ca: true,
        }
    }

    fn change(&mut self, random: &mut SeededRandom) {
        let secret = [Some("one"), Some("{two}"), None][random.below(3)];
        let index = random.below(PLACES.len());

        match random.below(26) {
            0 => self.own = random.below(OWN_FILES.len()),
            1 | 2 => self.key_file = secret,
            3 | 4 => self.key_variable = secret,
            5 => self.has_ca = secret.is_some(),
            6 => drop(self.documents.remove(&index)),
            7 => self.allowed = random.below(ALLOWED.len()),
            8 => self.is_key_linked = !self.is_key_linked,
            _ => {
                let places = PLACES[index].1;
                let place = random.below(places.len());
                self.documents
                    .entry(index)
                    .or_insert_with(|| vec![0; places.len()])[place] =
                    random.below(places[place].len());
            }
        }
    }

    fn documents(&self) -> Vec<Document> {
        let one = |(index, chosen): (&usize, &Vec<usize>)| {
            let (name, places) = PLACES[*index];
            let text: Vec<&str> = places
                .iter()
                .zip(chosen)
                .map(|(texts, chosen)| texts[*chosen])
                .collect();

            document(
                name,
                &[
                    ("x.toml", &text.join("\n")),
                    (
                        "more.toml",
                        "[[route]]\nmatch = \"/more\"\nrespond = {}\ncost = 2",
                    ),
                ],
            )
        };

        self.documents.iter().map(one).collect()
    }

    fn files(&self) -> Files {
        let own = format!(
            "{OWN}[[config.allow]]\n{}\n{}",
            ALLOWED[self.allowed], OWN_FILES[self.own]
        )
        .replace("[node]", "[node]\nname = \"n1\"");
        let files = [
            ("shoal.toml", Some(&*own)),
            ("/run/key", self.key_file),
            ("/run/ca", self.has_ca.then_some("ca")),
        ];

        let mut files = Files::new(
            &files
                .into_iter()
                .filter_map(|(path, text)| Some((path, text?)))
                .collect::<Vec<_>>(),
        );
        files.links.extend(
            self.is_key_linked
                .then(|| ("/run/key".into(), "/state/key".into())),
        );

        self.key_variable
            .into_iter()
            .fold(files, |files, value| files.env("KEY", value))
    }
}

fn without_number(text: &str) -> &str {
    text.trim_start_matches(|c: char| c.is_ascii_digit())
}

/// Asserts that a result built with a cache equals one built from scratch, both in its debug output
/// and in the values masked there.
#[track_caller]
fn assert_same(kept: &LoadResult, fresh: &LoadResult, about: &str) {
    assert_eq!(kept.problems, fresh.problems, "{about}");

    // The number of a route depends on the routes that were there before.
    let [kept_text, fresh_text] = [kept, fresh].map(|it| {
        format!("{it:?}")
            .split("index: ")
            .map(without_number)
            .collect::<String>()
    });
    assert_eq!(kept_text, fresh_text, "{about}");

    if let (Some(kept), Some(fresh)) = (&kept.gateway, &fresh.gateway) {
        assert!(
            diff(kept, fresh).is_empty(),
            "{}: {about}",
            diff(kept, fresh)
        );

        for (position, route) in kept.routes.iter().enumerate() {
            assert_eq!(kept.routes.position(route), position, "{about}");

            let found = [kept, fresh].map(|it| {
                it.routes
                    .any_for_path("", &route.matcher.path.to_string(), |other| {
                        other.id == route.id
                    })
            });
            assert!(
                found[0] == found[1]
                    && kept
                        .routes
                        .get(route.id.as_str())
                        .is_some_and(|it| it.id == route.id),
                "{about}"
            );
            assert!(
                route.limits.iter().all(|it| kept
                    .limits
                    .iter()
                    .all(|own| own.name != it.name || Arc::ptr_eq(own, it))),
                "{about}"
            );

            let RouteAction::Forward(forward) = &route.action else {
                continue;
            };

            assert!(
                forward
                    .split
                    .iter()
                    .all(|(service, _)| kept.services.iter().any(|own| Arc::ptr_eq(own, service))),
                "{about}"
            );
        }
    }
}

fn compare(seeds: u64) {
    let (mut valid, mut invalid, mut copies) = (0, 0, 0);
    for seed in 0..seeds {
        let (mut random, mut assembler, mut served) =
            (SeededRandom(seed), Assembler::default(), Scene::new());
        let mut last: Option<(GatewayConfig, GatewayConfig)> = None;
        for step in 0..60 {
            let mut scene = served.clone();
            (0..random.below(3)).for_each(|_| scene.change(&mut random));
            let (documents, files, about) = (
                scene.documents(),
                scene.files(),
                format!("seed {seed}, step {step}: {scene:?}"),
            );

            if random.below(3) == 0 {
                assert_same(
                    &assembler.check_documents(&documents),
                    &Assembler::default().check_documents(&documents),
                    &about,
                );
            }

            let assemble = |assembler: &mut Assembler| {
                assembler.assemble(Path::new("shoal.toml"), &files, &documents)
            };
            let (kept, fresh) = (
                assemble(&mut assembler),
                assemble(&mut Assembler::default()),
            );
            assert_same(&kept, &fresh, &about);

            let Some((kept, fresh)) = kept.gateway.zip(fresh.gateway) else {
                invalid += 1;
                continue;
            };

            valid += 1;
            if let Some((kept_before, fresh_before)) = &last {
                assert_eq!(
                    diff(kept_before, &kept),
                    diff(fresh_before, &fresh),
                    "{about}"
                );

                copies += kept
                    .routes
                    .iter()
                    .filter(|route| {
                        kept_before
                            .routes
                            .iter()
                            .any(|before| route.is_copy_of(before))
                    })
                    .count();
            }

            // The others stay drafts.
            if random.below(3) > 0 {
                (served, last) = (scene, Some((kept, fresh)));
            }
        }
    }

    // The test would prove nothing if all results were errors, or nothing were used again.
    assert!(
        valid > invalid && invalid > valid / 20 && copies > valid,
        "{valid} valid, {invalid} invalid, {copies} copies"
    );
}

#[test]
fn what_was_assembled_before_never_changes_a_result() {
    compare(input_size(3, 30));
}

#[test]
#[ignore = "minutes in a debug build"]
fn what_was_assembled_before_never_changes_a_result_with_many_seeds() {
    compare(500);
}

/// Alternative TOML snippets for each slot of a generated document. `$` stands for the document's
/// number, and `&` for that of a random document. The first snippet of each list is chosen most
/// often.
const OF_MANY: [&[&str]; 4] = [
    &["", "\n"],
    &[
        "[service.s$]\nendpoints = [\"http://a:1\"]",
        "[service.s$]\nendpoints = [\"http://a:2\"]",
        "[service.s$]\nendpoints = [\"http://a:3\"]\nretry.max = 3",
        "[service.s$]\nendpoints = [\"http://127.0.0.1:8080\"]",
        "[service.s&]\nendpoints = [\"http://a:1\"]",
        "[service.s$]\nendpoints = [\"https://a:1\"]\ntls.ca = \"/run/ca\"",
        "[service.s$]\nendpoints = [\"http://a:1\"]\n\
         credentials = { type = \"header\", name = \"x-k\", value = { env = \"KEY\" } }",
        "",
    ],
    &[
        "[[route]]\nmatch = \"/t$/**\"\nservice = \"s$\"",
        "[[route]]\nmatch = \"/t$/**\"\nservice = \"s$\"\nlimit = \"l&\"",
        "[[route]]\nmatch = \"/t$/**\"\nservice = \"s$\"\ncors = \"none\"",
        "[[route]]\nmatch = \"/t$/**\"\nservice = \"s$\"\nrequest.set.x-k.env = \"KEY\"",
        "[[route]]\nmatch = [\"/t$/**\", \"/u$\"]\nservice = \"s$\"",
        "[[route]]\nmatch = \"/t$/**\"\nservice = \"s&\"",
        "",
    ],
    &[
        "",
        "[[route]]\nmatch = \"/x$\"\nservice = \"s&\"",
        "[[route]]\nmatch = \"GET /shared\"\nservice = \"s$\"\npriority = $\nquery.q$ = \"1\"",
        "[[route]]\nid = \"h$\"\nmatch = \"HEAD /shared\"\nrespond = {}\npriority = $\nquery.q$ = \"1\"",
        "[[route]]\nid = \"g$\"\nmatch = \"GET /shared\"\nrespond = {}\nauth = \"none\"\n\
         headers.x-a = \"$\"",
        "[[route]]\nid = \"c$\"\nmatch = \"/T&/**\"\nrespond = {}\npath_case = \"ignore\"",
        "[[route]]\nid = \"o$\"\nmatch = \"PUT /t&/**\"\nrespond = {}\npriority = $",
        "[service.v$]\nendpoints = [\"http://b:1\"]\n[[route]]\nmatch = \"/v$/**\"\nservice = \"v$\"\n\
         allow = [\"10.0.0.0/8\"]",
        "[service.w$]\nendpoints = [\"http://b:1\"]\n[[route]]\nmatch = \"/w$/**\"\nservice = \"w$\"\n\
         request.strip_prefix = \"/w$\"",
        "[[route]]\nid = \"get-shared-2\"\nmatch = \"/y$\"\nrespond = {}",
        "[[route]]\nid = \"t&\"\nmatch = \"/y$\"\nrespond = {}",
        "[[route]]\nmatch = \"POST /p$\"\nservice = \"s$\"",
        "[limit.l$]\nrate = \"1/s\"\n[[route]]\nmatch = \"/l$\"\nrespond = {}\nlimit = \"l$\"",
        "[limit.l$]\nrate = \"2/s\"\nplan = \"free\"",
        "[queue.q$]\ndeliver.service = \"s&\"\n[[route]]\nmatch = \"POST /q$\"\nservice = \"s$\"\n\
         enqueue = \"q$\"",
        "[processor.p$]\nservice = \"s&\"\n[[route]]\nmatch = \"/z$\"\nrespond = {}\n\
         process = \"p$\"",
    ],
];

fn one_of_many(number: usize, random: &mut SeededRandom, one_in: usize) -> Document {
    let other = random.below(MANY).to_string();
    let texts = OF_MANY.map(|texts| {
        if random.below(one_in) == 0 {
            texts[random.below(texts.len())]
        } else {
            texts[0]
        }
    });

    document(
        &format!("d{number:02}"),
        &[(
            "x.toml",
            &texts
                .join("\n")
                .replace('$', &number.to_string())
                .replace('&', &other),
        )],
    )
}

const MANY: usize = 24;

fn compare_among_many(seeds: u64) {
    let (mut valid, mut shared_tables, mut kept_routes) = (0, 0, 0);
    for seed in 0..seeds {
        let (mut random, mut assembler, mut scene) =
            (SeededRandom(seed), Assembler::default(), Scene::new());
        let main = document(
            "main",
            &[(
                "x.toml",
                ["version = 1", "[auth.k]\ntype = \"api_key\""][random.below(2)],
            )],
        );

        let mut served: BTreeMap<usize, Document> = (0..MANY)
            .map(|number| (number, one_of_many(number, &mut random, 1 << 20)))
            .collect();
        let mut last: Option<GatewayConfig> = None;
        for step in 0..40 {
            let mut draft = served.clone();
            for _ in 0..usize::from(step > 0) * (1 + random.below(2)) {
                let number = random.below(MANY);
                match random.below(12) {
                    0 => drop(draft.remove(&number)),
                    1 => scene.key_variable = Some(["one", "two"][random.below(2)]),
                    _ => drop(draft.insert(number, one_of_many(number, &mut random, 3))),
                }
            }

            let documents: Vec<Document> = draft.values().chain([&main]).cloned().collect();
            let changed: Vec<Arc<str>> = draft
                .iter()
                .filter(|(at, it)| served.get(at) != Some(it))
                .map(|(_, it)| it.name.clone())
                .collect();
            let about = format!("seed {seed}, step {step}, changed: {changed:?}");
            assert_same(
                &assembler.check_change(&documents, &changed),
                &Assembler::default().check_change(&documents, &changed),
                &about,
            );

            let assemble = |assembler: &mut Assembler| {
                assembler.assemble(Path::new("shoal.toml"), &scene.files(), &documents)
            };
            let kept = assemble(&mut assembler);
            assert_same(&kept, &assemble(&mut Assembler::default()), &about);

            let Some(kept) = kept.gateway else { continue };
            valid += 1;
            if let Some(last) = &last {
                shared_tables += usize::from(kept.routes.shares_index_with(&last.routes));
                kept_routes += kept
                    .routes
                    .iter()
                    .filter(|route| last.routes.iter().any(|before| Arc::ptr_eq(route, before)))
                    .count();
            }

            last = Some(kept);
            if random.below(4) > 0 {
                served = draft;
            }
        }
    }

    // Only an amendment shares the index of its table, so the test would prove nothing without
    // these.
    assert!(
        shared_tables > valid / 10 && kept_routes > valid * MANY / 2,
        "{valid} valid, {shared_tables} tables, {kept_routes} routes"
    );
}

#[test]
fn a_change_among_many_documents_gives_what_a_fresh_assembly_gives() {
    compare_among_many(input_size(4, 20));
}

#[test]
#[ignore = "minutes in a debug build"]
fn a_change_among_many_documents_gives_what_a_fresh_assembly_gives_with_many_seeds() {
    compare_among_many(300);
}

#[test]
fn a_new_document_leaves_the_routes_after_it_as_they_are() {
    let mut assembler = Assembler::default();
    let mut documents: Vec<Document> = [main_document("", "")]
        .into_iter()
        .chain((1..20).map(|number| team(number, 2, "")))
        .collect();
    let before = served(&mut assembler, &documents);
    documents.insert(1, team(0, 2, ""));

    let after = served(&mut assembler, &documents);
    assert!(
        before
            .routes
            .iter()
            .zip(after.routes.iter().skip(2))
            .all(|(before, after)| Arc::ptr_eq(before, after))
    );
}

/// A document with a service and routes to it. `more` follows them.
fn team(number: usize, routes: usize, more: &str) -> Document {
    let mut text = format!(
        "[service.s{number}]\nendpoints = [\"http://10.0.0.1:{}\"]\n",
        1000 + number
    );

    for route in 0..routes {
        let _ = writeln!(
            text,
            "[[route]]\nmatch = \"GET /t{number}/r{route}/{{id}}\"\nservice = \"s{number}\"\n\
             limit = \"all\""
        );
    }

    document(&format!("team{number:05}"), &[("a.toml", &(text + more))])
}

fn main_document(defaults: &str, more: &str) -> Document {
    document(
        "main",
        &[(
            "a.toml",
            &format!(
                "[defaults]\n{defaults}\n{more}\n[limit.all]\nrate = \"1000/s\"\n[auth.k]\n\
                 type = \"api_key\""
            ),
        )],
    )
}

fn served(assembler: &mut Assembler, documents: &[Document]) -> GatewayConfig {
    let loaded = assembler.assemble(
        Path::new("shoal.toml"),
        &Files::new(&[("shoal.toml", OWN)]),
        documents,
    );
    loaded
        .gateway
        .unwrap_or_else(|| panic!("{:#?}", loaded.problems))
}

fn built_again(old: &GatewayConfig, new: &GatewayConfig) -> usize {
    new.routes
        .iter()
        .filter(|route| {
            !old.routes
                .get(route.id.as_str())
                .is_some_and(|before| route.is_copy_of(before))
        })
        .count()
}

const NEW_ROUTE: &str = "[[route]]\nmatch = \"/new\"\nrespond = {}\n";

#[test]
fn only_the_routes_of_a_changed_document_are_built_again() {
    let mut assembler = Assembler::default();
    let documents = [
        main_document("compress = true", ""),
        team(0, 3, ""),
        team(1, 3, ""),
    ];
    let before = served(&mut assembler, &documents);
    for (index, changed, expected) in [
        (1, team(0, 3, NEW_ROUTE), 4),
        // The limit and the provider move to other lines.
        (0, main_document("compress = true", NEW_ROUTE), 1),
        (0, main_document("compress = false", ""), 6),
    ] {
        let mut draft = documents.clone();
        draft[index] = changed;
        assembler.check_documents(&draft);
        assert_eq!(
            built_again(&before, &served(&mut assembler, &draft)),
            expected
        );
        assert_eq!(
            built_again(&before, &served(&mut assembler, &documents)),
            0,
            "a draft leaves what is served in the cache"
        );
    }
}

#[test]
fn a_route_does_not_lose_a_limit_that_was_hidden_by_a_syntax_error() {
    let mut assembler = Assembler::default();
    let with = |header: &str| {
        [
            document("main", &[("a.toml", &format!("{header}\nrate = \"1/s\""))]),
            team(0, 1, ""),
        ]
    };

    assert!(
        assembler
            .check_documents(&with("[limit.all"))
            .gateway
            .is_none()
    );

    let gateway = assembler
        .check_documents(&with("[limit.all]"))
        .gateway
        .expect("no error");
    assert!(gateway.routes.iter().all(|route| route.limits.len() == 1));
}

#[test]
fn old_versions_and_removed_documents_are_forgotten() {
    let mut assembler = Assembler::default();
    let mut contents = Vec::new();
    for step in 0..100 {
        let documents = [main_document("", &format!("# {step}")), team(step, 1, "")];
        served(&mut assembler, &documents);
        contents.extend(documents.map(|document| Arc::downgrade(&document.content)));
    }

    assert_eq!(
        contents
            .iter()
            .filter(|content| content.strong_count() > 0)
            .count(),
        3 + 16
    );
}

#[test]
#[ignore = "prints times, which mean something only with --release"]
#[expect(
    clippy::disallowed_methods,
    clippy::print_stdout,
    reason = "this test measures"
)]
fn a_change_among_ten_thousand_routes_takes_a_fraction_of_the_first_assembly() {
    for (teams, routes) in [(100, 100), (10_000, 1)] {
        let mut documents: Vec<Document> =
            (0..teams).map(|number| team(number, routes, "")).collect();
        documents.insert(0, main_document("compress = true", ""));

        let mut assembler = Assembler::default();
        let begun = std::time::Instant::now();
        let mut gateway = served(&mut assembler, &documents);
        let first = begun.elapsed();
        println!("{teams} documents of {routes} routes: {first:.1?} at first");
        type Change<'a> = &'a dyn Fn(usize) -> Document;

        let changes: [(&str, usize, Change<'_>); 4] = [
            ("a document with as many routes", 1, &|step| {
                team(0, routes, &format!("# {step}"))
            }),
            ("a route more before all others", 1, &|step| {
                team(0, routes + step + 1, "")
            }),
            ("what all routes use has moved", 0, &|step| {
                main_document("compress = true", &"\n".repeat(step + 1))
            }),
            ("[defaults]", 0, &|step| {
                main_document(&format!("max_body = \"{}KiB\"", step + 1), "")
            }),
        ];

        for (what, index, change) in changes {
            let mut times = Vec::new();
            for step in 0..15 {
                documents[index] = change(step);
                let begun = std::time::Instant::now();
                let next = served(&mut assembler, &documents);
                let assembled = begun.elapsed();
                diff(&gateway, &next);
                let compared = begun.elapsed();
                gateway = next;
                times.push((begun.elapsed(), assembled, compared - assembled));
            }

            times.sort();
            let (all, assembled, compared) = times[0];
            println!(
                "  {what}: {all:.1?}, of which {assembled:.1?} to assemble, {compared:.1?} to \
                 compare, the rest to free"
            );
            assert!(what == "[defaults]" || all < first / 2);
        }
    }
}
