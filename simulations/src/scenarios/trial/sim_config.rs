//! Turns an operator's configuration into the files of simulated nodes.
//!
//! Routes, services and limits stay as they are. Everything that depends on a real machine is
//! replaced: addresses, certificates, and the other nodes. The real files are read once, before the
//! simulation begins.

use super::{
    super::{
        cluster::{PEER_PORT, SEEDS, loopback, plan::ClusterPlan},
        spike::CALLERS_NETWORK,
    },
    directory,
    service::EndpointPorts,
    store::STORE,
};
use cluster::lock;
use config::{BanRule, ConfigSource, GatewayConfig, OsSource, Rate, documents::entries_of};
use config_reader::LoadResult;
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    io,
    mem::take,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};
use toml::{Table, Value};

/// Replaces secrets that are missing. It is long enough for every setting that needs one.
const SECRET: &str = "a secret that is only good for a simulation";

/// First port of the listeners of nodes, and first port of the endpoints.
const LISTENERS: u16 = 8080;
const ENDPOINTS: u16 = 9000;

/// Added to the ports of endpoints after a move.
const MOVED: u16 = 1_000;

/// Unused networks for endpoints with host names, before and after a move.
const NAMED: Ipv4Addr = Ipv4Addr::new(10, 254, 0, 0);
const NAMED_AFTERWARDS: Ipv4Addr = Ipv4Addr::new(10, 255, 0, 0);

/// The drain times of simulated nodes. They are short, so that restarts take little simulated time.
const DRAIN: (&str, &str) = ("500ms", "4s");

/// An operator's configuration, prepared for simulated nodes.
pub(super) struct SimConfig {
    path: PathBuf,
    /// All files of the configuration by path, the same for all nodes.
    files: BTreeMap<PathBuf, Vec<u8>>,
    main: Table,
    pub(super) environment: HashMap<String, String>,
    pub(super) gateway: GatewayConfig,
    pub(super) regions: Vec<String>,
    /// The ban rules of the operator's configuration. Simulated nodes get them only in a scene that
    /// tests bans.
    pub(super) bans: Vec<Arc<BanRule>>,
}

/// Reads real files and keeps their content.
struct RecordingSource<'a> {
    made_up: &'a MadeUp,
    os: OsSource,
    files: Mutex<BTreeMap<PathBuf, Vec<u8>>>,
    environment: Mutex<HashMap<String, String>>,
    /// The variables that were asked for, and have no value.
    unset: Mutex<BTreeSet<String>>,
}

/// Which missing secrets are replaced. For other variables, the configuration's own defaults apply.
#[derive(Clone, Default)]
struct MadeUp {
    files: bool,
    /// The files that are read in place of those on the disk.
    in_place: BTreeMap<PathBuf, Vec<u8>>,
    variables: BTreeSet<String>,
}

/// A configuration, and what was read for it.
struct Recorded {
    loaded: LoadResult,
    files: BTreeMap<PathBuf, Vec<u8>>,
    environment: HashMap<String, String>,
    unset: BTreeSet<String>,
}

impl Recorded {
    fn load(path: &Path, environment: &HashMap<String, String>, made_up: &MadeUp) -> Self {
        let source = RecordingSource {
            made_up,
            os: OsSource::new(environment.clone()),
            files: Mutex::default(),
            environment: Mutex::default(),
            unset: Mutex::default(),
        };
        Self {
            loaded: config_reader::load(path, &source),
            files: take(&mut lock(&source.files)),
            environment: take(&mut lock(&source.environment)),
            unset: take(&mut lock(&source.unset)),
        }
    }

    /// Makes up missing files, and each variable whose value adds no error. So one that has a
    /// default, such as an address, keeps that.
    fn load_with_made_up_secrets(
        path: &Path,
        environment: &HashMap<String, String>,
        made_up: MadeUp,
    ) -> Self {
        let mut made_up = MadeUp {
            files: true,
            ..made_up
        };
        let mut best = Self::load(path, environment, &made_up);

        for name in best.unset.clone() {
            if best.errors() == 0 {
                break;
            }

            let mut more = made_up.clone();
            more.variables.insert(name);
            let tried = Self::load(path, environment, &more);
            if tried.errors() <= best.errors() {
                (best, made_up) = (tried, more);
            }
        }
        best
    }

    fn errors(&self) -> usize {
        let problems = self.loaded.problems.iter();
        problems.filter(|problem| problem.is_error()).count()
    }
}

/// The content, or a made-up secret if the file does not exist.
fn or_made_up(path: &Path, read: io::Result<Vec<u8>>) -> io::Result<Vec<u8>> {
    let is_text = path
        .extension()
        .is_some_and(|extension| extension == "toml");
    match read {
        Err(error) if error.kind() == io::ErrorKind::NotFound && !is_text => Ok(SECRET.into()),
        read => read,
    }
}

impl ConfigSource for RecordingSource<'_> {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let in_place = self.made_up.in_place.get(path).cloned();
        let read = in_place.map_or_else(|| self.os.read(path), Ok);
        let content = if self.made_up.files {
            or_made_up(path, read)?
        } else {
            read?
        };
        lock(&self.files).insert(path.to_owned(), content.clone());
        Ok(content)
    }

    fn list(&self, folder: &Path) -> io::Result<Vec<PathBuf>> {
        self.os.list(folder)
    }

    fn env(&self, name: &str) -> Option<String> {
        let value = match self.os.env(name) {
            Some(value) => value,
            None if self.made_up.variables.contains(name) => SECRET.to_owned(),
            None => {
                lock(&self.unset).insert(name.to_owned());
                return None;
            }
        };
        lock(&self.environment).insert(name.to_owned(), value.clone());
        Some(value)
    }
}

/// Files that have been read before.
struct StoredSource<'a> {
    files: &'a BTreeMap<PathBuf, Vec<u8>>,
    environment: &'a HashMap<String, String>,
}

impl ConfigSource for StoredSource<'_> {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        or_made_up(
            path,
            self.files
                .get(path)
                .cloned()
                .ok_or_else(|| io::ErrorKind::NotFound.into()),
        )
    }

    fn list(&self, folder: &Path) -> io::Result<Vec<PathBuf>> {
        Ok(entries_of(folder, self.files.keys().map(PathBuf::as_path)))
    }

    fn env(&self, name: &str) -> Option<String> {
        self.environment.get(name).cloned()
    }
}

/// The gateway, or all problems of its files.
fn gateway_or_problems(loaded: LoadResult) -> Result<GatewayConfig, String> {
    let problems: String = loaded
        .problems
        .iter()
        .map(|problem| format!("{problem}\n"))
        .collect();
    loaded
        .gateway
        .ok_or_else(|| format!("the configuration has errors:\n{problems}"))
}

impl SimConfig {
    /// Reads an operator's file, or a directory of documents with a node's file, if there is one.
    pub(super) fn read(
        path: &Path,
        own: Option<&Path>,
        mut environment: HashMap<String, String>,
    ) -> Result<Self, String> {
        // Simulated nodes have names of their own.
        environment.insert(config_reader::HOST_NAME_VARIABLE.into(), "node".into());

        let mut made_up = MadeUp::default();
        let source = OsSource::new(environment.clone());
        let is_directory = source.list(path).is_ok();
        let path = if is_directory {
            // Only a node's file says which variables a document may read.
            environment
                .retain(|name, _| own.is_some() || name == config_reader::HOST_NAME_VARIABLE);
            let main;
            (main, made_up.in_place) = directory::as_files(path, own, &source)?;
            main
        } else if own.is_some() {
            return Err(format!("{} is no directory of documents", path.display()));
        } else {
            std::path::absolute(path).map_err(|error| format!("{}: {error}", path.display()))?
        };

        let mut recorded = Recorded::load(&path, &environment, &made_up);
        if recorded.errors() > 0 {
            // If made-up secrets do not help, the original problems are reported.
            let with_secrets = Recorded::load_with_made_up_secrets(&path, &environment, made_up);
            if with_secrets.errors() == 0 {
                recorded = with_secrets;
            }
        }

        let written = gateway_or_problems(recorded.loaded).map_err(|problems| match own {
            None if is_directory => problems + "documents get variables only with `-c FILE`",
            _ => problems,
        })?;
        Self::prepare(path, written, recorded.files, recorded.environment)
    }

    /// Uses a text as the configuration, which must not refer to other files.
    pub(super) fn from_text(text: &str) -> Result<Self, String> {
        let path = PathBuf::from("/etc/shoal.toml");
        let files = BTreeMap::from([(path.clone(), text.as_bytes().to_vec())]);
        let environment = HashMap::new();
        let written = gateway_or_problems(config_reader::load(
            &path,
            &StoredSource {
                files: &files,
                environment: &environment,
            },
        ))?;
        Self::prepare(path, written, files, environment)
    }

    fn prepare(
        path: PathBuf,
        written: GatewayConfig,
        mut files: BTreeMap<PathBuf, Vec<u8>>,
        environment: HashMap<String, String>,
    ) -> Result<Self, String> {
        if let Some(service) = written
            .services
            .iter()
            .find(|service| service.endpoints.is_empty())
        {
            return Err(format!(
                "service `{}` finds its endpoints by SRV records, which the simulation does not \
                 have; set `endpoints` to try it",
                service.name
            ));
        }

        let listeners: BTreeMap<String, u16> = written
            .listeners
            .iter()
            .map(|listener| listener.name.to_string())
            .zip(LISTENERS..)
            .collect();

        let mut main = Table::new();
        let mut node = None;
        for (source, text) in &written.sources {
            let mut table: Table =
                toml::from_str(text).map_err(|error| format!("{}: {error}", source.display()))?;
            node = node.or(table.remove("node"));
            remove_machine_settings(&mut table, &listeners);
            remove_body_settings(&mut table);
            remove_queues(&mut table, &written);
            remove_rules(&mut table);

            if *source == path {
                main = table;
            } else {
                files.insert(source.clone(), write(&table)?.into_bytes());
            }
        }

        let silent = Table::from_iter([(
            "access_log".to_owned(),
            Table::from_iter([("to".to_owned(), "off".into())]).into(),
        )]);
        main.insert("telemetry".into(), silent.into());

        // The default burst follows from the rate. Scenes change rates, which must not change the
        // burst.
        for limit in &written.limits {
            let table = main
                .get_mut("limit")
                .and_then(|limits| limits.get_mut(&*limit.name.to_string())?.as_table_mut());
            if let Some(table) =
                table.filter(|table| table.contains_key("rate") && !table.contains_key("burst"))
            {
                table.insert(
                    "burst".into(),
                    i64::try_from(limit.burst).unwrap_or(i64::MAX).into(),
                );
            }
        }

        main.insert("node".into(), node.unwrap_or_else(|| Table::new().into()));
        let mut regions = vec![written.node.region.to_string()];
        let named = written
            .services
            .iter()
            .flat_map(|service| &service.endpoints)
            .filter_map(|endpoint| endpoint.region.as_ref());

        // A secret that was made up names no region.
        let authority = written
            .cluster
            .as_ref()
            .and_then(|it| it.authority.as_ref());
        if authority.is_some_and(|secret| secret.reveal() == SECRET)
            && named.clone().next().is_some()
        {
            regions.clear();
        }

        for region in named {
            if !regions.iter().any(|known| **known == **region) {
                regions.push(region.to_string());
            }
        }

        if regions.len() == 1 {
            regions.push(format!("not-{}", regions[0]));
        }

        let mut sim_config = Self {
            path,
            files,
            main,
            environment,
            bans: written.bans.clone(),
            gateway: written,
            regions,
        };
        sim_config.load().map_err(|problems| {
            format!("the simulator cannot play this configuration; after its changes, {problems}")
        })?;

        Ok(sim_config)
    }

    fn load(&mut self) -> Result<(), String> {
        self.files.insert(
            self.path.clone(),
            self.text(0, "node", 0, "sim")?.into_bytes(),
        );

        let stored_source = StoredSource {
            files: &self.files,
            environment: &self.environment,
        };
        self.gateway = gateway_or_problems(config_reader::load(&self.path, &stored_source))
            .map_err(|error| format!("adapted for the simulation, {error}"))?;
        Ok(())
    }

    pub(super) fn play_bans(&mut self) -> Result<(), String> {
        super::guessers::add_rules(&mut self.main, &self.bans);
        self.trust_callers();
        self.load()
    }

    /// Has nodes take the addresses of callers from `X-Forwarded-For`.
    pub(super) fn trust_callers(&mut self) {
        if let Some(Value::Table(node)) = self.main.get_mut("node") {
            node.insert("trusted_proxies".into(), vec![CALLERS_NETWORK].into());
        }
    }

    /// The main file of one node.
    fn text(
        &self,
        number: usize,
        name: &str,
        region: usize,
        cluster: &str,
    ) -> Result<String, String> {
        let mut main = self.main.clone();
        if let Some(Value::Table(node)) = main.get_mut("node") {
            for key in [
                "workers",
                "dns",
                "max_connections_per_address",
                "memory",
                "overload",
            ] {
                node.remove(key);
            }

            let drain = Table::from_iter(
                [("wait", DRAIN.0), ("bound", DRAIN.1)]
                    .map(|(key, value)| (key.to_owned(), value.into())),
            );
            node.insert("drain".into(), drain.into());

            for (key, value) in [
                ("name", name),
                ("region", &self.regions[region]),
                ("zone", "one"),
                ("state_dir", "/var/lib/shoal"),
            ] {
                node.insert(key.into(), value.into());
            }
        }

        let address = format!("{}:{PEER_PORT}", loopback(number));
        let seeds = vec![Value::from(format!("dns:{SEEDS}:{PEER_PORT}"))];
        let own = [
            ("name", cluster.into()),
            ("bind", address.clone().into()),
            ("advertise", address.into()),
            ("join", seeds.into()),
            // The name lists only the first node.
            ("only_replica", true.into()),
        ];
        main.insert(
            "cluster".into(),
            Table::from_iter(own.map(|(key, value)| (key.to_owned(), value))).into(),
        );

        write(&main)
    }

    /// The rate of a limit that a scene can change: a named one in the main file.
    pub(super) fn scalable_rate(&self, limit: &str) -> Option<Rate> {
        let rate = self.main.get("limit")?.get(limit)?.get("rate")?.as_str()?;
        Rate::parse(rate).ok()
    }

    /// Path of the main file, both real and simulated.
    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// The files on the disk of a node.
    pub(super) fn files(&self, plan: &ClusterPlan, node: usize) -> Vec<(PathBuf, Vec<u8>)> {
        let text = self
            .text(node, plan.nodes[node], plan.places[node].region, "sim")
            .expect("the text has been generated before");
        let mut files = self.files.clone();
        files.insert(self.path.clone(), text.into_bytes());
        files.into_iter().collect()
    }

    /// The ports of the endpoints of a region: those that stay, and those that stop after a move.
    pub(super) fn ports(&self) -> (EndpointPorts, EndpointPorts) {
        let speaks = self.gateway.services.iter().flat_map(|service| {
            service.endpoints.iter().map(|endpoint| {
                (
                    service.protocol == config::EndpointProtocol::H2,
                    endpoint.host.parse::<IpAddr>().is_ok(),
                )
            })
        });

        let mut stay = Vec::new();
        let mut leave = Vec::new();
        for (port, (h2, is_address)) in (ENDPOINTS..).zip(speaks) {
            // Endpoints with an address instead of a name do not move.
            if is_address { &mut stay } else { &mut leave }.push((port, h2));
            stay.push((port + MOVED, h2));
        }

        (stay, leave)
    }

    /// The host names of endpoints and stores with their simulated addresses, before or after a
    /// move.
    pub(super) fn names(&self, moved: bool) -> BTreeMap<String, IpAddr> {
        let hosts = self
            .gateway
            .services
            .iter()
            .flat_map(|service| &service.endpoints)
            .map(|endpoint| &endpoint.host);

        let stores = self
            .gateway
            .redis
            .iter()
            .flat_map(|redis| &redis.servers)
            .map(|server| &server.host);
        let named: BTreeSet<_> = hosts
            .chain(stores)
            .filter(|host| host.parse::<IpAddr>().is_err())
            .collect();

        let first = u32::from(if moved { NAMED_AFTERWARDS } else { NAMED });
        named
            .into_iter()
            .zip(1..)
            .map(|(host, number)| (host.to_string(), Ipv4Addr::from(first + number).into()))
            .collect()
    }

    /// Each endpoint with the region whose host stands for it. An endpoint without a region is
    /// assumed to be in the caller's region.
    fn endpoints(
        &self,
        region: usize,
    ) -> impl Iterator<Item = (&config::ServiceName, &config::Endpoint, usize)> {
        let services = self.gateway.services.iter();
        services
            .flat_map(|service| {
                service
                    .endpoints
                    .iter()
                    .map(|endpoint| (&service.name, endpoint))
            })
            .map(move |(name, endpoint)| {
                let named = endpoint
                    .region
                    .as_ref()
                    .and_then(|named| self.regions.iter().position(|known| **known == **named));
                (name, endpoint, named.unwrap_or(region))
            })
    }

    /// Regions in which a service has endpoints, seen from a node of `region`.
    pub(super) fn regions_of(&self, service: &config::ServiceName, region: usize) -> Vec<usize> {
        self.endpoints(region)
            .filter(|(name, ..)| *name == service)
            .map(|(.., at)| at)
            .collect()
    }

    /// Maps the configured addresses of endpoints and stores to simulated hosts. `hosts` has the
    /// host of each region's endpoints.
    pub(super) fn replacements(
        &self,
        region: usize,
        hosts: &[IpAddr],
        store: Option<IpAddr>,
    ) -> BTreeMap<SocketAddr, SocketAddr> {
        let mut replaced = BTreeMap::new();
        for moved in [false, true] {
            let names = self.names(moved);
            let address = |host: &str| host.parse().ok().or_else(|| names.get(host).copied());
            for (port, (_, endpoint, at)) in
                (if moved { ENDPOINTS + MOVED } else { ENDPOINTS }..).zip(self.endpoints(region))
            {
                if let Some(ip) = address(&endpoint.host) {
                    replaced
                        .entry(SocketAddr::new(ip, endpoint.port))
                        .or_insert(SocketAddr::new(hosts[at], port));
                }
            }

            for server in self.gateway.redis.iter().flat_map(|redis| &redis.servers) {
                replaced.extend(address(&server.host).zip(store).map(|(ip, store)| {
                    (
                        SocketAddr::new(ip, server.port),
                        SocketAddr::new(store, STORE),
                    )
                }));
            }
        }

        replaced
    }
}

/// Removes what depends on a real machine from a file.
fn remove_machine_settings(table: &mut Table, listeners: &BTreeMap<String, u16>) {
    for key in ["cluster", "admin", "telemetry", "drills"] {
        table.remove(key);
    }

    for (name, listener) in tables(table, "listen") {
        // Simulated callers use HTTP/1.1 without TLS.
        for key in ["proxy_protocol", "redirect", "http"] {
            listener.remove(key);
        }

        // Envoy's service needs certificates off loopback. A simulated node takes this address for
        // all of its own.
        let is_for_envoy = listener
            .get("serve")
            .and_then(Value::as_array)
            .is_some_and(|pages| pages.contains(&"envoy_ratelimit".into()));
        let address = if is_for_envoy {
            loopback(0).to_string()
        } else {
            Ipv4Addr::UNSPECIFIED.to_string()
        };

        listener.insert(
            "bind".into(),
            format!(
                "{address}:{}",
                listeners.get(name).copied().unwrap_or(LISTENERS)
            )
            .into(),
        );
        listener.insert("tls".into(), "none".into());
    }

    if let Some(Value::Table(redis)) = table.get_mut("redis") {
        for key in ["tls", "ca", "cert", "key", "credentials"] {
            redis.remove(key);
        }
    }

    // Simulated callers have no API keys.
    for (_, provider) in tables(table, "auth") {
        provider.insert("mode".into(), "shadow".into());
    }

    for (_, service) in tables(table, "service") {
        service.remove("tls");
        if let Some(Value::Array(endpoints)) = service.get_mut("endpoints") {
            endpoints.iter_mut().for_each(as_plain_tcp);
        }
    }
}

/// Removes the settings for bodies, because simulated callers and endpoints send nothing that would
/// fit a schema, a template or a gRPC method. Paths go too, because one may need a credential.
fn remove_body_settings(table: &mut Table) {
    fn remove_from(table: &mut Table) {
        for key in ["openapi", "operations", "operations_by", "validate", "grpc"] {
            table.remove(key);
        }

        // The endpoints of scenes report no cost.
        table.retain(|key, value| key != "cost" || !value.is_table());

        for (_, side) in table
            .iter_mut()
            .filter(|(key, _)| matches!(key.as_str(), "request" | "response"))
        {
            side.as_table_mut()
                .into_iter()
                .for_each(|side| side.retain(|key, _| !matches!(key, "json" | "body" | "path")));
        }
    }

    tables(table, "service").for_each(|(_, service)| remove_from(service));
    table
        .get_mut("defaults")
        .and_then(Value::as_table_mut)
        .into_iter()
        .for_each(remove_from);

    tables(table, "api")
        .flat_map(|(_, api)| tables(api, "versions"))
        .for_each(|(_, version)| remove_from(version));
    table
        .get_mut("route")
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten()
        .filter_map(Value::as_table_mut)
        .for_each(remove_from);
}

/// Removes conditions, ban rules and processors. Simulated callers meet no conditions and exceed
/// limits on purpose, and no simulated service is a processor.
fn remove_rules(table: &mut Table) {
    let remove_from =
        |table: &mut Table| table.retain(|key, _| !matches!(key, "require" | "when" | "process"));
    table.retain(|key, _| !matches!(key, "ban" | "processor"));
    tables(table, "limit").for_each(|(_, limit)| remove_from(limit));
    table
        .get_mut("defaults")
        .and_then(Value::as_table_mut)
        .into_iter()
        .for_each(remove_from);

    table
        .get_mut("route")
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten()
        .filter_map(Value::as_table_mut)
        .for_each(remove_from);
}

/// Makes routes with `enqueue` forward directly to their queue's service, because the invariants
/// are about the responses of endpoints.
fn remove_queues(table: &mut Table, written: &GatewayConfig) {
    table.remove("queue");
    for route in table
        .get_mut("route")
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten()
        .filter_map(Value::as_table_mut)
    {
        let Some(enqueue) = route.remove("enqueue") else {
            continue;
        };
        let name = enqueue.get("queue").unwrap_or(&enqueue).as_str();
        let queue = written
            .queues
            .iter()
            .find(|queue| Some(&*queue.config.name) == name);

        let mut instead = Table::new();
        match queue.and_then(|queue| queue.config.deliver.as_ref()) {
            _ if route.contains_key("service") => {}
            Some(deliver) => drop(instead.insert("service".into(), Value::from(&*deliver.service))),
            None => drop(instead.insert(
                "respond".into(),
                Table::from_iter([("status".to_string(), Value::from(202))]).into(),
            )),
        }

        route.extend(instead);
    }
}

fn tables<'a>(
    table: &'a mut Table,
    called: &str,
) -> impl Iterator<Item = (&'a String, &'a mut Table)> {
    let all = table.get_mut(called).and_then(Value::as_table_mut);
    all.into_iter()
        .flatten()
        .filter_map(|(name, value)| Some((name, value.as_table_mut()?)))
}

fn as_plain_tcp(endpoint: &mut Value) {
    match endpoint {
        Value::String(url) => {
            if let Some(("https" | "h2c", rest)) = url.split_once("://") {
                *url = format!("http://{rest}");
            } else if url.starts_with("unix:") {
                *url = format!(
                    "http://socket-{:x}.invalid",
                    crate::trace::content_hash(url.as_bytes())
                );
            }
        }
        Value::Table(table) => table.get_mut("url").into_iter().for_each(as_plain_tcp),
        _ => {}
    }
}

fn write(table: &Table) -> Result<String, String> {
    toml::to_string(table).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_and_limits_stay_and_machine_settings_are_replaced() {
        let text = r#"
            [node]
            name = "eu-1"
            region = "eu"
            state_dir = "here"
            [cluster]
            name = "shop"
            bind = "10.0.0.1:7946"
            [listen.main]
            bind = ["10.0.0.1:443", "[::1]:443"]
            tls = { cert = "cert.pem", key = "key.pem" }
            [service.shop]
            endpoints = ["https://shop.internal", { url = "https://10.0.0.9:8443", region = "us" }]
            tls = { ca = "ca.pem" }
            [auth.keys]
            type = "api_key"
            [limit.few]
            rate = "5/s"
            [[route]]
            match = "/shop/{id}"
            service = "shop"
            limit = "few"
            request.path = "/users/{client}"
            response.json.remove = "cost"
        "#;

        let sim_config = SimConfig::from_text(text).expect("it can be played");
        let gateway = &sim_config.gateway;
        assert_eq!(sim_config.regions, ["eu", "us"]);
        assert_eq!(
            gateway.listeners[0].bind,
            [SocketAddr::from(([0, 0, 0, 0], LISTENERS))]
        );

        assert!(
            gateway.listeners[0].tls.is_none()
                && gateway.services[0]
                    .endpoints
                    .iter()
                    .all(|endpoint| !endpoint.tls)
        );
        assert_eq!(gateway.limits[0].rate.count, 5);
        assert!(
            gateway
                .routes
                .iter()
                .all(|route| route.response.body.is_empty())
        );

        let hosts = [
            IpAddr::from([192, 168, 0, 1]),
            IpAddr::from([192, 168, 0, 2]),
        ];
        let replaced = |region| {
            sim_config
                .replacements(region, &hosts, None)
                .into_values()
                .map(|to| to.ip())
                .collect::<Vec<_>>()
        };

        // An endpoint with a name appears twice, with its addresses before and after a move.
        assert_eq!(
            (replaced(0), replaced(1)),
            (vec![hosts[1], hosts[0], hosts[0]], vec![hosts[1]; 3]),
            "each region has its own, and us is us"
        );
    }

    #[test]
    fn errors_are_reported_with_their_line() {
        let error = SimConfig::from_text("[[route]]\nmatch = \"/\"\nservice = \"shop\"\n")
            .err()
            .expect("there is no service `shop`");
        assert!(error.contains("/etc/shoal.toml:3"), "{error}");
    }
}
