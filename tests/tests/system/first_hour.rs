//! What a new user does first: the demo, a cluster from one secret, and the shop. Commands are
//! pasted into a shell as they are printed.

use shoal_tests::{
    heavy::take_turn,
    manual::blocks,
    peers::grpc_python,
    setups::{examples, readme::Reader},
};
use std::fs;

/// Waits in a shell until a command succeeds, and fails after a minute.
const EVENTUALLY: &str = r#"
eventually() { for _ in $(seq 300); do eval "$1" >/dev/null 2>&1 && return; sleep 0.2; done; eval "$1"; }
"#;

#[tokio::test]
async fn the_demo_prints_one_screen_and_its_commands_work_as_printed() {
    take_turn().await;
    let reader = Reader::new(206);

    // A file of another node in the directory must not mislead the commands.
    let script = r#"
        printf '[admin]\nbind = "127.0.0.1:1"\n' > shoal.toml
        shoal demo > screen 2>&1 &
        eventually 'grep -q Ctrl-C screen'
        eval "$(sed -n 's/^More to try: //p' screen)" > more
        eval "$(grep -E '^  (curl|shoal) ' screen | grep -v ' status ')"
        eventually "$(grep '^  shoal status' screen)"
        source <(grep -v ' demo ' more)
        cp screen first
        kill -INT %1; wait
        ls .local/state/shoal/* shoal-demo-* 2>/dev/null | sed 's/^/left: /'
    "#;
    let (printed, failed) = reader.paste(&format!("{EVENTUALLY}{script}")).await;
    assert_eq!(failed, [""; 0], "{printed}");
    assert!(!printed.contains("left: "), "{printed}");

    let screen = reader.read("first");
    assert!(
        screen.starts_with("shoal ") && screen.lines().count() <= 24,
        "{screen}"
    );
    assert!(
        !screen.contains("export") && !screen.contains("--token"),
        "{screen}"
    );
}

#[tokio::test]
async fn identical_nodes_follow_a_rotation_and_admit_a_later_region_and_a_token() {
    take_turn().await;
    let reader = Reader::new(207);
    let script = r#"
        cat > shoal.toml <<'END'
        [cluster]
        name      = "shop"
        bind      = { expand = "127.0.0.1:790${N}" }
        join      = ["127.0.0.1:7901", "127.0.0.1:7902"]
        authority = { file = "region.secret" }
        [admin]
        bind = { expand = "127.0.0.1:990${N}" }
        [listen.main]
        bind = { expand = "127.0.0.1:808${N}" }
        [auth.keys]
        type = "api_key"
        [[route]]
        match   = "/**"
        respond = { status = 200 }
END
        node() { mkdir $1; cp shoal.toml $1; cp $2 $1/region.secret; HOSTNAME=$1 N=$3 shoal run -c $1/shoal.toml 2>$1/log & }
        accepts() { eventually "curl -sf -H 'x-api-key: $key' http://127.0.0.1:808$1/"; }
        refused() { ! "$@"; }
        export N=1

        shoal cluster secrets shop --region eu,us
        refused shoal cluster secrets shop --region ap
        stat -c 'mode %a' eu.secret cluster-root.key
        SHOAL_STATE_DIR=$PWD/us-1/state node us-1 us.secret 2
        node eu-1 eu.secret 1
        eventually 'shoal members | grep -q "us-1 .*us" && shoal status'
        key=$(shoal keys create acme)

        shoal cluster rotate hash --yes
        eventually 'shoal status -o json | grep -q secret_outdated'
        refused shoal cluster export-secret us.secret
        refused shoal cluster export-secret cluster-root.key
        refused shoal cluster export-secret --token "$(shoal admin token ana --role operator)"
        shoal cluster export-secret eu-1/region.secret
        N=2 shoal cluster export-secret us-1/region.secret
        eventually 'shoal status'
        shoal admin audit

        refused shoal cluster lock-out thief --region ue --root-key cluster-root.key --yes
        head -c 900 eu.secret > region.secret
        shoal check
        refused shoal check --strict

        refused shoal cluster secrets mall --region ap --root-key cluster-root.key --from eu.secret
        shoal cluster secrets shop --region ap --root-key cluster-root.key --from eu-1/region.secret
        node ap-1 ap.secret 3
        accepts 3

        token=$(HOSTNAME=eu-1 shoal cluster token -c eu-1/shoal.toml)
        { grep -v authority shoal.toml; printf '[node]\nname = "edge"\nregion = "eu"\nstate_dir = "edge"\n'; } > edge.toml
        N=4 shoal run -c edge.toml --join-token "$token" 2>edge.log &
        accepts 4
        eventually 'shoal members | grep -q ap-1'
        shoal actors inspect cluster/certificate --node ap-1

        stolen() { shoal cluster lock-out stolen --region ap --root-key cluster-root.key --accept-missing "$@"; }
        stolen --yes
        refused stolen --yes
        stolen --yes --again -o json | tr -d ' \n'
    "#;
    let (printed, failed) = reader.paste(&format!("{EVENTUALLY}{script}")).await;
    assert_eq!(failed, [""; 0], "{printed}");

    for part in [
        "mode 600\nmode 600",
        "cluster-root.key already exists",
        "refusing to overwrite us.secret",
        "export-secret",
        "the secret is for cluster `shop`",
        "unknown region `ue`",
        "W4041 [cluster] authority: invalid region secret",
        "already replaced by an earlier lock-out of `stolen`",
        r#""regions":["ap"]"#,
        "ap-1",
    ] {
        assert!(printed.contains(part), "no `{part}` in {printed}");
    }
}

#[tokio::test]
async fn the_page_of_the_shop_prints_what_it_shows() {
    take_turn().await;
    let reader = Reader::new(208);
    let ip = reader.ip.to_string();

    let copy = reader.folder.path().join("examples/shop");
    fs::create_dir_all(&copy).expect("a folder");
    for entry in fs::read_dir(examples::folder().join("shop")).expect("the example") {
        let file = entry.expect("an entry").path();
        let Ok(text) = fs::read_to_string(&file) else {
            continue;
        };
        let target = copy.join(file.file_name().expect("a name"));
        fs::copy(&file, &target).expect("a copy with the same mode");
        fs::write(&target, text.replace("127.0.0.1", &ip)).expect("a file");
    }

    let python = format!("export PYTHON={:?}\n", grpc_python());
    let (printed, failed) = reader
        .paste(&(python + &blocks("shop.md", "sh").concat()))
        .await;
    reader.run("examples/shop/shop.sh stop").await;

    // It reports the partition.
    assert_eq!(failed, ["shoal status"], "{printed}");

    let mut rest = printed.as_str();
    for shown in blocks("shop.md", "text")
        .concat()
        .replace("127.0.0.1", &ip)
        .split(['\n', '…'])
    {
        let found = rest.split_once(shown.trim());
        rest = found
            .unwrap_or_else(|| panic!("no `{shown}` in {printed}"))
            .1;
    }
}
