//! Blocks connections to the node's own ports and to metadata services, for everything that a
//! configuration document defines, and those of tunnels to its own listeners.
//!
//! The configuration parser refuses such addresses if they are written literally. This guard covers
//! those that are learnt later: from DNS, from Kubernetes, from an issuer's OpenID configuration or
//! from a Redis redirect. It runs for each new connection, not for each request.

use arc_swap::ArcSwapOption;
use cluster::{Disk, World, lock};
use config::{
    Allowances, ConfigOrigin, GatewayConfig, MAIN_DOCUMENT, NotAllowed, ProviderName, ServiceName,
};
use std::{
    collections::{HashSet, VecDeque},
    io,
    net::SocketAddr,
    path::Path,
    sync::{Arc, Mutex},
};

/// The part of the configuration for which a connection is opened.
#[derive(Clone, PartialEq, Eq, Hash)]
pub enum ConnectingPart {
    Service(ServiceName),
    Provider(ProviderName),
    Queue(Arc<str>),
    Redis,
}

type PartOfDocument = (ConnectingPart, Box<str>);

const REMOVED_MAX: usize = 1024;

/// Checks which addresses a part of the configuration, such as a service, may connect to. All
/// clones use the live configuration, because connections outlive reloads, and a reload may change
/// the allowed addresses or move the part to another document.
#[derive(Clone, Default)]
pub struct AddressGuard {
    gateway: Arc<ArcSwapOption<GatewayConfig>>,
    /// The parts that were removed last, each with its document. Requests in flight may still
    /// connect for them.
    removed: Arc<Mutex<VecDeque<PartOfDocument>>>,
    /// The part of the configuration that connects. `None` for the node's own connections, which
    /// are not restricted.
    part: Option<ConnectingPart>,
}

impl AddressGuard {
    pub fn follow(&self, gateway: &Arc<GatewayConfig>) {
        if let Some(before) = self
            .gateway
            .load_full()
            .filter(|before| before.config.source == ConfigOrigin::Cluster)
        {
            // Most changes leave the lists as they are.
            let same = parts(&before)
                .zip(parts(gateway))
                .take_while(|(was, is)| was.0 == is.0)
                .count();
            let kept: HashSet<_> = parts(gateway).skip(same).map(|(part, _)| part).collect();
            let mut removed = lock(&self.removed);
            for (part, document) in parts(&before)
                .skip(same)
                .filter(|(part, _)| !kept.contains(part))
            {
                removed.truncate(REMOVED_MAX - 1);
                removed.push_front((part, document.unwrap_or(ANY_DOCUMENT).into()));
            }
        }

        self.gateway.store(Some(gateway.clone()));
    }

    pub(super) fn for_part(&self, part: Option<ConnectingPart>) -> Self {
        Self {
            part,
            ..self.clone()
        }
    }

    pub fn check_address(&self, address: SocketAddr) -> io::Result<()> {
        self.check(|allowances, document| allowances.check_address(document, address))
    }

    /// Checks that a tunnel's connection does not come back to this node, where it would go round
    /// or get past rules for networks.
    pub fn check_tunnel(&self, address: SocketAddr, world: &dyn World) -> io::Result<()> {
        let gateway = self.gateway.load();
        let (Some(ConnectingPart::Service(service)), Some(gateway)) =
            (&self.part, gateway.as_deref())
        else {
            return Ok(());
        };

        // A machine connects to an address of its own from that address.
        let is_of_machine = |address: SocketAddr| {
            let source = world.source_address(address);
            source.is_ok_and(|source| source == address.ip())
        };
        gateway
            .check_tunnel_address(service, address, &is_of_machine)
            .map_err(|why| io::Error::new(io::ErrorKind::PermissionDenied, why))
    }

    /// Checks that a connection to a host name is allowed. It is for connections through a proxy,
    /// where the proxy resolves the name.
    pub fn check_host(&self, host: &str, port: u16) -> io::Result<()> {
        self.check(|allowances, document| allowances.check_host(document, host, port))
    }

    /// Checks that a connection to a Unix socket is allowed. The path may have become a symbolic
    /// link since the configuration document was checked.
    pub fn check_socket(&self, path: &Path, disk: &dyn Disk) -> io::Result<()> {
        self.check(|allowances, document| {
            allowances.check_path(document, path, &|path| disk.real_path(path))
        })
    }

    fn check(
        &self,
        decide: impl Fn(&Allowances, &str) -> Result<(), NotAllowed>,
    ) -> io::Result<()> {
        let gateway = self.gateway.load();
        let (Some(part), Some(gateway)) = (&self.part, gateway.as_deref()) else {
            return Ok(());
        };

        let name = match part {
            ConnectingPart::Service(name) => name.as_str(),
            ConnectingPart::Provider(name) => name.as_str(),
            ConnectingPart::Queue(_) | ConnectingPart::Redis => "",
        };

        let of_objects = match &gateway.objects {
            Some(objects) if gateway.is_of_object(name) => Some(&objects.settings.allowances),
            _ => None,
        };
        let allowances = of_objects.unwrap_or(&gateway.config.allowances);

        // Nearly every address is open to all documents, and then the part need not be searched
        // for.
        if decide(allowances, ANY_DOCUMENT).is_ok() {
            return Ok(());
        }

        let document = self.document_of(part, gateway);
        let refused = document
            .as_deref()
            .or(of_objects.map(|_| ANY_DOCUMENT))
            .and_then(|document| decide(allowances, document).err());

        refused.map_or(Ok(()), |refused| {
            Err(io::Error::new(
                io::ErrorKind::PermissionDenied,
                refused.to_string(),
            ))
        })
    }

    /// Returns the document that defines a part or did so last, or `None` if the node's own file
    /// does.
    fn document_of(&self, part: &ConnectingPart, gateway: &GatewayConfig) -> Option<Box<str>> {
        match parts(gateway).find(|(own, _)| own == part) {
            Some((_, document)) => document.map(Box::from),
            None if gateway.config.source != ConfigOrigin::Cluster => None,
            None if *part == ConnectingPart::Redis => Some(MAIN_DOCUMENT.into()),
            None => Some(
                lock(&self.removed)
                    .iter()
                    .find(|(own, _)| own == part)
                    .map_or(ANY_DOCUMENT, |(_, document)| document)
                    .into(),
            ),
        }
    }
}

/// A document name that no configuration document has. With it, a connection may go only to
/// addresses that all documents may connect to.
const ANY_DOCUMENT: &str = "";

/// Returns the named parts, each with its document.
fn parts(gateway: &GatewayConfig) -> impl Iterator<Item = (ConnectingPart, Option<&str>)> {
    let services = gateway.services.iter().map(|it| {
        (
            ConnectingPart::Service(it.name.clone()),
            it.place.document(),
        )
    });

    let providers = gateway.providers.iter().map(|it| {
        (
            ConnectingPart::Provider(it.name.clone()),
            it.place.document(),
        )
    });

    let queues = gateway.queues.iter().map(|it| {
        (
            ConnectingPart::Queue(it.config.name.clone()),
            it.config.place.document(),
        )
    });

    providers.chain(queues).chain(services)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RealWorld;
    use config::{Document, DocumentContent, OsSource};
    use config_reader::Assembler;

    #[test]
    fn a_removed_service_keeps_what_its_own_document_is_allowed() {
        let (directory, disk) = (
            tempfile::tempdir().expect("a directory"),
            RealWorld::new().disk(),
        );
        let [file, socket] = ["shoal.toml", "a.sock"].map(|name| directory.path().join(name));
        let own = "[node]\nstate_dir = 'state'\n[config]\nsource = 'cluster'\n[[config.allow]]\n\
                   documents = ['a']\nfiles = 'a.sock'";
        disk.replace(&file, own.as_bytes()).expect("a file");
        disk.replace(&socket, b"").expect("a file");

        let documents = ["a", "b"].map(|name| {
            let files = [(
                "a.toml".into(),
                format!("[service.{name}]\nendpoints = ['http://a']")
                    .into_bytes()
                    .into(),
            )]
            .into();

            Document {
                name: name.into(),
                content: Arc::new(DocumentContent {
                    main: "a.toml".into(),
                    files,
                }),
            }
        });

        let [before, after]: [Arc<GatewayConfig>; 2] = [&documents[..], &[]].map(|documents| {
            Assembler::default()
                .assemble(&file, &OsSource::default(), documents)
                .gateway
                .expect("no error")
                .into()
        });

        let guard = AddressGuard::default();
        for gateway in [&before, &after] {
            guard.follow(gateway);

            let allowed = parts(&before).filter(|(part, _)| {
                guard
                    .for_part(Some(part.clone()))
                    .check_socket(&socket, &*disk)
                    .is_ok()
            });
            assert_eq!(
                allowed.map(|(_, document)| document).collect::<Vec<_>>(),
                [Some("a")]
            );
        }
    }
}
