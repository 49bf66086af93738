//! Tests of the commands that create and extend a cluster. They run in temporary directories.

use super::*;
use crate::cli::Cli;
use ::cluster::{World, store::NodeStore};
use clap::Parser;
use membership::{
    enrolment::{EnrolmentClient, EnrolmentProof},
    join_method::JoinMethod,
};
use real_world::RealWorld;
use std::os::unix::fs::PermissionsExt;

struct NodeFolder {
    directory: tempfile::TempDir,
}

impl NodeFolder {
    fn new(name: &str, region: &str) -> Self {
        let directory = tempfile::tempdir().expect("a folder");
        let text = format!(
            "[node]\nname = \"{name}\"\nregion = \"{region}\"\nstate_dir = \"state\"\n[cluster]\n\
             name = \"shop\"\n\
             bind = \"127.0.0.1:7900\"\n[listen.main]\nbind = \"127.0.0.1:8080\"\n[[route]]\n\
             match = \"/\"\nrespond = {{ body = \"\" }}\n"
        );
        RealWorld::new()
            .disk()
            .replace(&directory.path().join("shoal.toml"), text.as_bytes())
            .expect("a file");

        Self { directory }
    }

    /// Runs a `shoal` command. `FOLDER` in the arguments stands for the node's directory.
    fn shoal(&self, arguments: &str) -> (Exit, String, String) {
        let directory = self.directory.path().display().to_string();
        let arguments = ["shoal"]
            .into_iter()
            .chain(arguments.split_whitespace())
            .map(|word| word.replace("FOLDER", &directory));

        let cli = Cli::try_parse_from(arguments).expect("arguments that are understood");
        let context = CliContext::new(Default::default(), "shoal".into(), Default::default());
        let (mut out, mut err) = (Vec::new(), Vec::new());
        let performed = cli.verb.perform(
            &context,
            &mut Terminal {
                out: &mut out,
                err: &mut err,
            },
        );

        let exit = performed.unwrap_or_else(|failure| {
            std::io::Write::write_fmt(&mut err, format_args!("{failure}"))
                .expect("a vector takes everything");
            failure.exit
        });
        let text = |bytes| String::from_utf8(bytes).expect("text");
        (exit, text(out), text(err))
    }

    #[track_caller]
    fn does(&self, arguments: &str) -> String {
        let (exit, out, err) = self.shoal(arguments);
        assert_eq!(exit, Exit::Ok, "{out}{err}");
        out
    }

    #[track_caller]
    fn refuses(&self, arguments: &str, code: &str) {
        let (exit, out, err) = self.shoal(arguments);
        assert!(exit != Exit::Ok && err.contains(code), "{out}{err}");
    }

    fn memory(&self) -> NodeStore {
        NodeStore::open_shared(
            RealWorld::new().disk(),
            Some(&self.directory.path().join("state")),
        )
        .expect("the store is not in use")
    }

    fn mode(&self, file: &str) -> u32 {
        let meta =
            std::fs::metadata(self.directory.path().join("state").join(file)).expect("a file");
        meta.permissions().mode() & 0o777
    }
}

fn never(_: &str) -> bool {
    false
}

#[test]
fn a_cluster_is_created_once_and_only_its_owner_can_read_the_secrets() {
    let node = NodeFolder::new("west-1", "west");
    let said = node.does("cluster init -c FOLDER/shoal.toml");
    for word in [
        "`shop`",
        "`west-1`",
        "cluster-root.key",
        "offline",
        "valid for 720h",
        "cluster token",
    ] {
        assert!(said.contains(word), "{word} in {said}");
    }

    assert_eq!(
        ["node.redb", ROOT_KEY].map(|file| node.mode(file)),
        [0o600, 0o600]
    );

    let key = RealWorld::new()
        .disk()
        .read(&node.directory.path().join("state").join(ROOT_KEY))
        .expect("a file");
    node.refuses("cluster init -c FOLDER/shoal.toml", "E6014");

    let again = RealWorld::new()
        .disk()
        .read(&node.directory.path().join("state").join(ROOT_KEY))
        .expect("a file");
    assert_eq!(key, again);

    // It fails too after the root key was moved away, as operators should do.
    for file in [ROOT_KEY, "cluster-root.pem"] {
        std::fs::remove_file(node.directory.path().join("state").join(file)).expect("a file");
    }

    node.refuses("cluster init -c FOLDER/shoal.toml", "E6014");
    node.refuses("cluster init -c FOLDER/shoal.toml --region east", "E6016");
}

#[test]
fn the_first_node_starts_with_the_created_files() {
    let node = NodeFolder::new("west-1", "west");
    node.does("cluster init -c FOLDER/shoal.toml --certificate-life 60s");
    let world: Arc<dyn World> = Arc::new(RealWorld::new());
    let loaded = config_reader::load(
        &node.directory.path().join("shoal.toml"),
        &::config::OsSource::default(),
    );

    let gateway = loaded.gateway.expect("a good file");
    let read = |path: &Path| world.disk().read(path);
    let cluster = gateway.cluster.as_ref().expect("there is a section");
    let means = JoinMethod::choose(
        cluster,
        &gateway.node,
        false,
        None,
        &node.memory(),
        &read,
        &world,
    );

    let Ok(JoinMethod::Certificate { tls, .. }) = means else {
        panic!("{:?}", means.err())
    };

    let validity = tls.validity();
    let life = validity
        .not_after
        .duration_since(validity.not_before)
        .expect("a certificate ends after it begins");
    assert!((60..=66).contains(&life.as_secs()), "{life:?}");
}

#[test]
fn a_new_region_signs_certificates_for_its_nodes() {
    let (west, east) = (
        NodeFolder::new("west-1", "west"),
        NodeFolder::new("east-1", "east"),
    );
    west.does("cluster init -c FOLDER/shoal.toml");
    west.refuses("cluster init -c FOLDER/shoal.toml --region West", "E6000");
    west.does("cluster init -c FOLDER/shoal.toml --region east");
    west.refuses("cluster init -c FOLDER/shoal.toml --region east", "E6014");
    west.does("cluster init -c FOLDER/shoal.toml --region east --replace");

    let wall = RealWorld::new().wall_time();
    let cluster: Arc<str> = "shop".into();
    let enrol = |signer: &NodeFolder, node: &NodeFolder, name: &str, word: &str| {
        let token: JoinToken = word.trim().parse().expect("a token");
        let petitioner = EnrolmentClient::with_token(&cluster, &name.into(), token).expect("a key");
        assert!(matches!(
            petitioner.request().proof,
            EnrolmentProof::Token(_)
        ));

        let signer = EnrolmentServer::new(cluster.clone(), Arc::new(signer.memory()));
        let admitted = petitioner.accept(
            signer
                .enrol(petitioner.request(), never, wall)
                .expect("a good token"),
            wall,
        );
        admitted
            .expect("what was asked for")
            .save(&node.memory())
            .expect("a disk that can be written");
    };

    let word = west.does("cluster token -c FOLDER/shoal.toml --region east --signer --expires 1m");
    enrol(&west, &east, "east-1", &word);
    let other = NodeFolder::new("east-2", "east");
    enrol(
        &east,
        &other,
        "east-2",
        &east.does("cluster token -c FOLDER/shoal.toml"),
    );
    other.refuses("cluster token -c FOLDER/shoal.toml", "E6016");
}

#[test]
fn a_lost_region_is_restored_from_a_backup() {
    let node = NodeFolder::new("west-1", "west");
    node.does("cluster init -c FOLDER/shoal.toml");
    let directory = node.directory.path().display().to_string();
    let file = |name: &str, content: &str| {
        RealWorld::new()
            .disk()
            .replace(&node.directory.path().join(name), content.as_bytes())
            .expect("a folder of ours")
    };

    file("passphrase", "correct horse battery staple\n");
    file("wrong", "wrong horse battery staple\n");
    std::fs::create_dir(node.directory.path().join("kept")).expect("a folder of ours");

    let backup =
        "backup -c FOLDER/shoal.toml --to FOLDER/kept --keep 1 --passphrase-file FOLDER/passphrase";
    let (first, second) = (node.does(backup), node.does(backup));
    assert!(
        !Path::new(first.trim()).exists() && Path::new(second.trim()).exists(),
        "one is kept"
    );

    node.refuses("backup -c FOLDER/shoal.toml --to FOLDER/kept", "E6000");

    let restore = |node: &NodeFolder, passphrase: &str| {
        let (exit, out, err) = node.shoal(&format!(
            "restore {} -c FOLDER/shoal.toml --passphrase-file {directory}/{passphrase}",
            second.trim()
        ));
        (exit, format!("{out}{err}"))
    };

    let fails = |node: &NodeFolder, passphrase: &str, why: &str| {
        let (exit, said) = restore(node, passphrase);
        assert!(
            exit == Exit::Failed && said.contains("E6019") && said.contains(why),
            "{said}"
        );
    };

    let bare = NodeFolder::new("west-2", "west");
    fails(&bare, "wrong", "passphrase");
    fails(
        &NodeFolder::new("east-1", "east"),
        "passphrase",
        "no CA to sign",
    );
    assert_eq!(restore(&bare, "passphrase").0, Exit::Ok);

    fails(&bare, "passphrase", "already exists");
    assert_eq!(bare.memory().keyring(), node.memory().keyring());
    assert_ne!(
        bare.memory().credentials(),
        node.memory().credentials(),
        "it is another node"
    );

    bare.does("cluster token -c FOLDER/shoal.toml");
}

#[test]
fn a_node_without_a_cluster_gets_a_helpful_error() {
    let node = NodeFolder::new("west-1", "west");
    node.refuses("cluster token -c FOLDER/shoal.toml", "E6013");
    node.refuses("keyring list -c FOLDER/shoal.toml", "E6017");
    node.refuses(
        "cluster init -c FOLDER/shoal.toml --certificate-life 1s",
        "E6000",
    );

    let alone = "[listen.main]\nbind = \"127.0.0.1:8080\"\n[[route]]\nmatch = \"/\"\n\
                 respond = { body = \"\" }\n";
    RealWorld::new()
        .disk()
        .replace(&node.directory.path().join("shoal.toml"), alone.as_bytes())
        .expect("a file");
    node.refuses("cluster init -c FOLDER/shoal.toml", "E6013");
}

#[test]
fn a_damaged_state_file_is_not_overwritten() {
    let node = NodeFolder::new("west-1", "west");
    let file = node.directory.path().join("state/node.redb");
    std::fs::create_dir(node.directory.path().join("state")).expect("a folder");
    RealWorld::new()
        .disk()
        .replace(&file, b"something else")
        .expect("a file");

    node.refuses("cluster init -c FOLDER/shoal.toml", "E6015");
    assert_eq!(
        RealWorld::new().disk().read(&file).expect("a file"),
        b"something else"
    );
}

#[test]
fn a_key_is_replaced_in_three_steps_on_every_node() {
    let (first, second) = (NodeFolder::new("a", "west"), NodeFolder::new("b", "west"));
    first.does("cluster init -c FOLDER/shoal.toml");
    let ring = first.memory().keyring().expect("it was made");
    second
        .memory()
        .keep_keyring(&ring)
        .expect("a disk that can be written");

    let accept = || {
        let (a, b) = (
            first.memory().keyring().expect("a keyring"),
            second.memory().keyring().expect("a keyring"),
        );
        assert!(a.accepts(b.fingerprint()) && b.accepts(a.fingerprint()));
    };

    first.does("keyring rotate token -c FOLDER/shoal.toml --write FOLDER/key");
    accept();
    first.refuses("keyring rotate token -c FOLDER/shoal.toml", "E6017");

    let key = first.directory.path().join("key");
    assert_eq!(
        std::fs::metadata(&key)
            .expect("a file")
            .permissions()
            .mode()
            & 0o777,
        0o600
    );

    second.does(&format!(
        "keyring rotate token -c FOLDER/shoal.toml --key {}",
        key.display()
    ));

    for _ in 0..2 {
        for node in [&first, &second] {
            node.does("keyring rotate token -c FOLDER/shoal.toml --everywhere");
            accept();
        }
    }

    let listed = first.does("keyring list -c FOLDER/shoal.toml");
    assert_eq!(listed.lines().count(), 3, "{listed}");
    assert!(
        listed.lines().all(|line| line.ends_with("in use")),
        "{listed}"
    );
    assert_ne!(first.memory().keyring(), Some(ring));
}

#[test]
fn a_keyring_file_can_be_rotated_by_hand() {
    let node = NodeFolder::new("a", "west");
    node.does("keyring new FOLDER/ring");
    node.refuses("keyring new FOLDER/ring", "E6017");
    node.does("keyring add hash --file FOLDER/ring");

    let listed = node.does("keyring list --file FOLDER/ring");
    let ids: Vec<&str> = listed
        .lines()
        .filter(|line| line.starts_with("hash"))
        .filter_map(|line| line.split_whitespace().nth(1))
        .collect();
    let [old, new] = ids[..] else {
        panic!("{listed}")
    };

    node.refuses(
        &format!("keyring remove hash {old} --file FOLDER/ring"),
        "E6017",
    );

    node.does(&format!("keyring use hash {new} --file FOLDER/ring"));
    node.does(&format!("keyring remove hash {old} --file FOLDER/ring"));
    node.refuses(
        &format!("keyring use hash {old} --file FOLDER/ring"),
        "E6017",
    );
    node.refuses("keyring use hash xyz --file FOLDER/ring", "E6017");
    assert!(!listed.contains("=="), "{listed}");
}

#[test]
fn members_create_tokens_with_which_nodes_can_join() {
    let node = NodeFolder::new("a", "eu");
    let (exit, out, err) = node.shoal("cluster token -c FOLDER/shoal.toml");
    assert!(
        exit != Exit::Ok
            && out.is_empty()
            && err.contains(error::NO_CLUSTER)
            && err.contains("shoal cluster init"),
        "{out}{err}"
    );

    node.does("cluster init -c FOLDER/shoal.toml");
    for (expires, good) in [("0s", false), ("999ms", false), ("1s", true)] {
        let (exit, out, err) = node.shoal(&format!(
            "cluster token -c FOLDER/shoal.toml --expires {expires}"
        ));
        assert_eq!(
            (
                exit == Exit::Ok,
                out.is_empty(),
                err.contains("at least 1s")
            ),
            (good, !good, !good),
            "{out}{err}"
        );
    }
}
