//! Tests that changing one configuration document rebuilds only the parts that depend on it.

use super::OfflineWorld;
use crate::{running_node::RunningNode, startup::start};
use config::{Document, DocumentContent, GatewayConfig};
use config_reader::Assembler;
use live::snapshot::{LiveAction, LiveRoute, Snapshot};
use std::{path::Path, sync::Arc, time::Instant};

const OWN: &str = "listen.main.bind = \"127.0.0.1:8080\"\nadmin.enabled = false\n[[config.allow]]\n\
                   files = \"/ca.pem\"";
const PROTO: &str = "syntax = \"proto3\"; message M {} service S { rpc First(M) returns (M); }";
const GRPC: &str = "[service.g]\nendpoints = [\"http://10.0.0.1:1\"]\ngrpc.proto = \"a.proto\"\n\
                    [[route]]\nmatch = \"/g\"\nservice = \"g\"";

fn document(name: &str, files: &[(&str, &str)]) -> Document {
    let files = files
        .iter()
        .map(|(path, text)| ((*path).into(), text.as_bytes().into()))
        .collect();
    Document {
        name: name.into(),
        content: Arc::new(DocumentContent {
            main: "a.toml".into(),
            files,
        }),
    }
}

/// A document with a service at this port, and routes to it.
fn team(name: &str, port: u16, routes: usize) -> Document {
    let route = |number| {
        format!(
            "[[route]]\nmatch = \"GET /{name}/{number}\"\nservice = \"{name}\"\nlimit = \"all\"\n"
        )
    };

    let routes: String = (0..routes).map(route).collect();
    document(
        name,
        &[(
            "a.toml",
            &format!("[service.{name}]\nendpoints = [\"http://10.0.0.1:{port}\"]\n{routes}"),
        )],
    )
}

fn main_document(first: &str) -> Document {
    document(
        "main",
        &[(
            "a.toml",
            &format!("[auth.k]\ntype = \"api_key\"\n{first}\n[limit.all]\nrate = \"9/s\""),
        )],
    )
}

struct Fixture {
    world: Arc<OfflineWorld>,
    assembler: Assembler,
    running: RunningNode,
}

impl Fixture {
    async fn start(documents: &[Document]) -> Self {
        let (world, mut assembler) = (OfflineWorld::new(), Assembler::default());
        write(&world, "shoal.toml", OWN.as_bytes());

        let running = start(world.clone(), assemble(&mut assembler, &world, documents))
            .await
            .expect("a node that starts");
        Self {
            world,
            assembler,
            running,
        }
    }

    /// Applies the documents, and returns the snapshots from before and after. The new snapshot
    /// must contain nothing outdated.
    async fn apply(&mut self, documents: &[Document]) -> (Arc<Snapshot>, Arc<Snapshot>) {
        let before = self.running.node.snapshot.load_full();
        self.running
            .apply(assemble(&mut self.assembler, &self.world, documents))
            .await
            .expect("a revision that can be served");

        let after = self.running.node.snapshot.load_full();
        for route in after.gateway.routes.iter() {
            let live = after.live_route(route);
            assert!(Arc::ptr_eq(&live.route, route));
            assert!(
                live.all_limits()
                    .map(|it| Arc::as_ptr(&it.limit))
                    .eq(route.limits.iter().map(Arc::as_ptr))
            );
        }

        for live in after.served_routes() {
            let LiveAction::Forward(forward) = &live.action else {
                continue;
            };

            assert!(forward.split.iter().all(|to| {
                after
                    .services
                    .iter()
                    .any(|service| Arc::ptr_eq(service, &to.service))
            }));
            assert!(live.providers.iter().all(|own| {
                after
                    .providers
                    .iter()
                    .any(|provider| Arc::ptr_eq(provider, own))
            }));
        }

        (before, after)
    }
}

fn write(world: &OfflineWorld, path: &str, content: &[u8]) {
    world
        .files
        .0
        .lock()
        .expect("no test panics with the files")
        .insert(path.into(), content.to_vec());
}

fn assemble(
    assembler: &mut Assembler,
    world: &OfflineWorld,
    documents: &[Document],
) -> GatewayConfig {
    let loaded = assembler.assemble(Path::new("shoal.toml"), world, documents);
    loaded
        .gateway
        .unwrap_or_else(|| panic!("{:#?}", loaded.problems))
}

/// Returns the names of the services that were rebuilt between two snapshots, and of the routes
/// whose limit was rebuilt.
fn prepared((before, after): &(Arc<Snapshot>, Arc<Snapshot>)) -> Vec<&str> {
    let services = after
        .services
        .iter()
        .filter(|live| !before.services.iter().any(|other| Arc::ptr_eq(live, other)));

    let policy = |live: &LiveRoute| live.limits.first().map(|limit| Arc::as_ptr(&limit.policy));
    let routes = after.routes.iter().filter(|live| {
        !before
            .routes
            .iter()
            .any(|other| policy(live) == policy(other))
    });

    services
        .map(|live| live.service.name.as_str())
        .chain(routes.map(|live| live.route.id.as_str()))
        .collect()
}

#[tokio::test]
async fn what_has_not_changed_is_taken_over() {
    let api = "api.v.versions = { v1.service = \"a\", v2.service = \"b\" }\n[[route]]\n\
               match = \"/{version}\"\napi = \"v\"\nlimit = \"all\"";
    let mut documents = [
        team("a", 1, 1),
        team("b", 1, 1),
        main_document(""),
        document("v", &[("a.toml", api)]),
    ];
    let mut fixture = Fixture::start(&documents).await;
    let (before, after) = fixture.apply(&documents).await;
    assert!(
        before
            .routes
            .iter()
            .map(Arc::as_ptr)
            .eq(after.routes.iter().map(Arc::as_ptr))
    );

    for (index, changed, expected) in [
        (0, team("a", 1, 2), &["get-a-0", "get-a-1"][..]),
        (1, team("b", 2, 1), &["b", "get-b-0"]),
        (2, main_document("\n"), &[]),
        (
            2,
            main_document("cookie = \"key\""),
            &["get-a-0", "get-a-1", "get-b-0", "version"],
        ),
    ] {
        documents[index] = changed;
        assert_eq!(prepared(&fixture.apply(&documents).await), expected);
    }
}

#[tokio::test]
async fn a_service_is_prepared_again_when_a_file_of_it_changes() {
    let with = |proto: &str| {
        let tls = "[service.t]\nendpoints = [\"https://10.0.0.1:1\"]\ntls.ca = \"/ca.pem\"";
        [
            document("g", &[("a.toml", GRPC), ("a.proto", proto)]),
            document("t", &[("a.toml", tls)]),
        ]
    };

    let mut fixture = Fixture::start(&[]).await;
    let certificate = || {
        config::ConfigSource::read(&*OfflineWorld::new(), Path::new("a.pem"))
            .expect("a certificate")
    };

    write(&fixture.world, "/ca.pem", &certificate());
    fixture.apply(&with(PROTO)).await;
    assert_eq!(prepared(&fixture.apply(&with(PROTO)).await), [""; 0]);

    let renamed = with(&PROTO.replace("First", "Second"));
    assert_eq!(prepared(&fixture.apply(&renamed).await), ["g"]);

    write(&fixture.world, "/ca.pem", &certificate());
    let snapshots = fixture.apply(&renamed).await;
    assert_eq!(prepared(&snapshots), ["t"]);
    assert!(
        !Arc::ptr_eq(
            &snapshots.0.services[1].service,
            &snapshots.1.services[1].service
        ),
        "its actor publishes its endpoints again"
    );
}

#[tokio::test]
#[ignore = "prints times, which mean something only with --release"]
#[expect(
    clippy::disallowed_methods,
    clippy::print_stdout,
    reason = "this test measures"
)]
async fn a_change_among_ten_thousand_routes_takes_a_fraction_of_a_reload() {
    let mut documents: Vec<Document> = (100..200)
        .map(|number| team(&format!("t{number}"), 1, 100))
        .collect();
    documents.insert(0, main_document(""));

    let Fixture {
        world,
        mut assembler,
        running,
    } = Fixture::start(&documents).await;

    for (what, more_routes, keeps) in [
        ("as many routes", 0, true),
        ("a route more before all others", 1, true),
        ("without reuse", 0, false),
    ] {
        let mut times = Vec::new();
        for step in 0..5 {
            documents[1] = team("t100", 2 + step, 100 + more_routes * usize::from(step + 1));
            if !keeps {
                assembler = Assembler::default();
            }

            let begun = Instant::now();
            let gateway = assemble(&mut assembler, &world, &documents);
            let assembled = begun.elapsed();
            running
                .apply(gateway)
                .await
                .expect("a revision that can be served");
            times.push((begun.elapsed(), assembled));
            tokio::task::yield_now().await;
        }

        times.sort();
        println!(
            "{what}: {:.1?}, of which {:.1?} to assemble",
            times[0].0, times[0].1
        );
    }
}
