//! The pipeline of the guide "shoal in CI", with git and 40 documents.

use shoal_tests::{heavy::take_turn, manual::recipe, setups::readme::Reader};

const REPOSITORY: &str = r#"
    eventually() { for _ in $(seq 300); do eval "$1" >/dev/null 2>&1 && return; sleep 0.2; done; eval "$1"; }
    git config --global user.name ci; git config --global user.email ci@example.com
    git init -q -b main repository; cd repository; mkdir -p gateway/main; echo tests.xml > .gitignore

    cat > node.toml <<END
[node]
state_dir = "$HOME/state"
[listen.main]
bind = "127.0.0.1:8080"
[admin]
bind  = "127.0.0.1:9901"
token = { env = "ADMIN_TOKEN" }
[config]
source = "cluster"
trial  = ["node 1s"]
[[config.allow]]
env = ["TEAM_*"]
END
    printf '[auth.keys]\ntype = "api_key"\n' > gateway/main/main.toml
    printf '[main]\nfile = "main/main.toml"\n' > gateway/documents.toml
    for team in $(seq -f team%02g 39); do
        mkdir gateway/$team
        printf '[%s]\nfile = "%s/routes.toml"\n' $team $team >> gateway/documents.toml
        cat > gateway/$team/routes.toml <<END
[[test]]
request = "GET /$team/orders/7"
as      = "acme"
expect  = { service = "$team", path = "/orders/7", headers = { authorization = true } }

[service.$team]
endpoints   = ["http://127.0.0.1:30${team#team}"]
credentials = { type = "bearer", token = { env = "TEAM_TOKEN" } }

[[route]]
match   = "/$team/**"
service = "$team"
request = { strip_prefix = "/$team" }
END
    done
    git add -A; git commit -qm "first version"; git update-ref refs/remotes/origin/main HEAD
"#;

const STORY: &str = r#"
    token=$(printf %032d 7)
    ADMIN_TOKEN=$token TEAM_TOKEN=hush shoal run -c node.toml &> ~/log &
    python3 -c 'import signal, socket
endpoints = [socket.create_server(("127.0.0.1", 3001 + n)) for n in range(39)]
print("listening", flush=True); signal.pause()' > ~/endpoints &
    eventually 'grep listening ~/endpoints'
    with() { SHOAL_ADMIN=127.0.0.1:9901 SHOAL_TOKEN=$1 "${@:2}"; }
    eventually 'with $token shoal config list'
    viewer=$(with $token shoal admin token drift --role viewer)
    deployer=$(with $token shoal admin token deploy --role config-admin)

    job() { echo "== $1"; "${@:2}" && echo "-- passed" || echo "-- stopped with $?"; }
    propose() { eval "$2"; job "$1" bash -e ~/check; }
    discard() { git reset -q --hard; git clean -qfd; }

    job deploy with $deployer bash -e ~/deploy
    job "no drift" with $viewer bash -e ~/drift

    propose open "echo 'auth = \"none\"' >> gateway/team01/routes.toml"; discard
    propose steal "printf '[[route]]\nmatch = \"/team02/orders/**\"\nservice = \"team01\"\n' >> gateway/team01/routes.toml"; discard
    propose delete "rm -r gateway/team03; sed -i /team03/d gateway/documents.toml"; discard
    propose unlist "sed -i /team03/d gateway/documents.toml"; discard
    propose remove "rm -r gateway/team03; sed -i 's|^file = \"team03.*|remove = true|' gateway/documents.toml"
    git commit -qam "remove team03"
    job "deploy removal" with $deployer bash -e ~/deploy

    printf '[[route]]\nmatch = "/by-hand"\nrespond = {}\n' > ~/by-hand.toml
    with $token shoal apply ~/by-hand.toml --now
    job drift with $viewer bash -e ~/drift
    job "deploy over drift" with $deployer bash -e ~/deploy
    job "no drift again" with $viewer bash -e ~/drift
    job "simulate" shoal sim partition gateway -c node.toml --picture ~/partition.svg
"#;

#[tokio::test]
async fn the_pipeline_of_the_guide_stops_harmful_pull_requests_and_finds_drift() {
    take_turn().await;
    let reader = Reader::new(209);
    for (job, text) in [
        ("check", "--junit"),
        ("deploy", "apply gateway"),
        ("drift", "--exit-code"),
    ] {
        std::fs::write(reader.folder.path().join(job), recipe("ci.md", text)).expect("a file");
    }

    let (printed, failed) = reader.paste(&format!("{REPOSITORY}{STORY}")).await;
    assert_eq!(failed, [""; 0], "{printed}");

    for (job, ending, part) in [
        ("deploy", "passed", "routes +39"),
        ("no drift", "passed", "no difference"),
        ("open", "stopped with 1", "--allow-open"),
        ("steal", "stopped with 3", "gateway/team02/routes.toml:1:1"),
        ("delete", "stopped with 1", "no longer lists team03"),
        ("unlist", "stopped with 3", "E6034"),
        ("remove", "passed", "38 tests passed"),
        ("deploy removal", "passed", "team03: removed"),
        ("drift", "stopped with 1", "by-hand: removed"),
        ("deploy over drift", "passed", "by-hand: removed"),
        ("no drift again", "passed", "no difference"),
        ("simulate", "passed", "every promise was kept"),
    ] {
        let after = printed.split(&format!("== {job}\n")).nth(1);
        let said = after.and_then(|after| after.split("\n== ").next());
        let said = said.unwrap_or_else(|| panic!("no job {job} in {printed}"));
        assert!(
            said.contains(&format!("-- {ending}")) && said.contains(part),
            "{job}: {said}"
        );
        assert!(!said.contains("team05: no difference"), "{job}: {said}");
    }
}
