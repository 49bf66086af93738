//! Gives the translation of one Kubernetes object access to its inputs. Every read is recorded as a
//! dependency, so that the object is translated again only when one of those inputs changes.

use super::{
    GATEWAY_GROUP, Object, ObjectData, ObjectHost, ObjectKey, ObjectKind, ObjectStore,
    error::{DataError, SharedUnavailable},
    gateways::Parent,
    ingress::{HostFacts, IngressHosts},
    object::Body,
    part::BuiltPart,
    pods::pods_of,
    problem::{Problem, Reason},
    specs::{Reference, Unreadable, gateway::GrantSpec},
    unknown_fields::{DEFAULTS_KEY, UnknownFields},
};
use config::{CertificateFiles, ObjectSettings, documents::ObjectFiles};
use config_reader::shared_definitions::SharedDefinitions;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::{cell::RefCell, collections::HashMap, path::PathBuf, sync::Arc};

/// An input that a translation has read.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Dependency {
    Object(ObjectKey),
    /// All Kubernetes objects of a kind in a namespace. An empty namespace means all namespaces.
    All(ObjectKind, Arc<str>),
    /// A dependency on whether the Kubernetes API server refuses to list this kind of object in
    /// this namespace.
    Unknown(ObjectKind, Arc<str>),
    /// A dependency on whether a port of a Kubernetes Service has a pod that is ready.
    HasPods(Box<(ObjectKey, u16)>),
    /// A dependency on the Services that shoal has created for Gateways.
    GatewayServices,
    /// A dependency on those properties of a Gateway or ListenerSet that affect its routes.
    Parent(ObjectKey),
    /// A dependency on the combined settings that all Ingresses give this host.
    Host(Box<str>),
    /// A dependency on whether any Ingress has this path on this host.
    HostPath(Box<(String, String)>),
    /// A dependency on the authentication providers, limits and defaults from the node's file or
    /// the cluster's configuration documents.
    Shared,
}

/// The inputs that the translation of a Kubernetes object has read, each with the stamp that it had
/// then. A stamp is a number that changes when the input does.
pub(super) type Dependencies = Box<[(Dependency, u64)]>;

/// A snapshot of everything that the translation of Kubernetes objects may read.
#[derive(Clone, Copy)]
pub(super) struct Inputs<'a> {
    pub(super) store: &'a ObjectStore,
    pub(super) host: &'a dyn ObjectHost,
    pub(super) settings: &'a ObjectSettings,
    /// The shared providers, limits and defaults. `None` while the node does not know the defaults
    /// of its cluster.
    pub(super) shared: Option<&'a SharedDefinitions>,
    /// The shared definitions as far as the node has them, even while `shared` is `None`. The
    /// validator needs some, also for a fragment that uses none.
    pub(super) any_shared: &'a SharedDefinitions,
    /// A number that changes when `shared` does.
    pub(super) shared_stamp: u64,
    /// The translated Gateways and ListenerSets, to which routes attach.
    pub(super) parents: &'a HashMap<ObjectKey, Parent>,
    pub(super) hosts: &'a IngressHosts,
    /// Whether the translation is for `shoal convert`, which assumes what only a Kubernetes cluster
    /// knows, and prints the resulting configuration.
    pub(super) is_report: bool,
}

impl Inputs<'_> {
    /// Returns a number that changes when the input does. For a yes-or-no question, it is 1 or 0.
    fn stamp(&self, dependency: &Dependency) -> u64 {
        match dependency {
            Dependency::Object(key) => self.store.stamp(key),
            Dependency::All(kind, namespace) => self.store.collection_stamp(*kind, namespace),
            Dependency::Unknown(kind, namespace) => self.store.is_unknown(*kind, namespace).into(),
            Dependency::HasPods(service_port) => {
                let (service, port) = &**service_port;
                let pods = pods_of(self.store, self.host, service, *port);
                pods.iter().any(|pod| !pod.drain).into()
            }
            Dependency::GatewayServices => self.store.gateway_services_stamp(),
            Dependency::Parent(key) => self.parents.get(key).map_or(0, |parent| parent.stamp),
            Dependency::Host(host) => self.hosts.facts.get(&**host).map_or(0, super::fingerprint),
            Dependency::HostPath(place) => self.hosts.paths.contains(&**place).into(),
            Dependency::Shared => self.shared_stamp,
        }
    }

    pub(super) fn are_unchanged(&self, dependencies: &Dependencies) -> bool {
        dependencies
            .iter()
            .all(|(dependency, stamp)| self.stamp(dependency) == *stamp)
    }
}

/// The state of one translation. Its getters record what they read as dependencies.
pub(super) struct Context<'a> {
    pub(super) inputs: Inputs<'a>,
    dependencies_read: RefCell<Vec<Dependency>>,
    /// The configuration fragments from the previous translation of the Kubernetes object, which
    /// are reused if they would be the same.
    pub(super) earlier: RefCell<Vec<BuiltPart>>,
    /// The problems to report as Kubernetes Events, each with its reason.
    notes: RefCell<Vec<Problem>>,
}

impl<'a> Context<'a> {
    pub(super) fn new(inputs: Inputs<'a>, earlier: Vec<BuiltPart>) -> Self {
        Self {
            inputs,
            dependencies_read: RefCell::default(),
            earlier: RefCell::new(earlier),
            notes: RefCell::default(),
        }
    }

    /// Returns what the translation has read, and the problems that it has noted.
    pub(super) fn finish(self) -> (Dependencies, Vec<Problem>) {
        let mut dependencies_read = self.dependencies_read.into_inner();
        dependencies_read.sort();
        dependencies_read.dedup();

        let mut dependencies = Vec::with_capacity(dependencies_read.len());
        for dependency in dependencies_read {
            let stamp = self.inputs.stamp(&dependency);
            dependencies.push((dependency, stamp));
        }

        (dependencies.into(), self.notes.into_inner())
    }

    pub(super) fn depend_on(&self, dependency: Dependency) {
        self.dependencies_read.borrow_mut().push(dependency);
    }

    /// Records a problem to be reported as an Event, unless it is recorded already.
    pub(super) fn note(&self, reason: Reason, message: impl Into<String>) {
        let note = Problem::new(reason, message);
        let mut notes = self.notes.borrow_mut();
        if !notes.contains(&note) {
            notes.push(note);
        }
    }

    pub(super) fn take_notes(&self) -> Vec<Problem> {
        self.notes.take()
    }

    fn body(&self, key: &ObjectKey) -> Option<&'a Body> {
        let found = self.inputs.store.get(key);

        // A clone of the store's key shares its strings, which saves memory.
        let key = found.map_or(key, Object::key);
        self.depend_on(Dependency::Object(key.clone()));

        found.map(|object| &*object.body)
    }

    pub(super) fn get<T: DeserializeOwned>(&self, key: &ObjectKey) -> Option<T> {
        self.readable(self.body(key)?.read())
    }

    /// Returns a Kubernetes object that could be parsed. An unreadable one counts as missing, and
    /// an Event says so.
    pub(super) fn readable<T>(&self, read: Result<T, Unreadable>) -> Option<T> {
        if let Err(why) = &read {
            self.note(Reason::Unreadable, why.to_string());
        }
        read.ok()
    }

    /// Answers a yes-or-no question about the inputs, and records the dependency on the answer.
    fn ask(&self, question: Dependency) -> bool {
        let is_yes = self.inputs.stamp(&question) != 0;
        self.depend_on(question);
        is_yes
    }

    /// Whether the API server refuses to list this kind in this namespace, so that objects which
    /// are not in the store may still exist.
    pub(super) fn is_unknown(&self, kind: ObjectKind, namespace: &Arc<str>) -> bool {
        self.ask(Dependency::Unknown(kind, Arc::clone(namespace)))
    }

    /// Whether a port of a Service has a ready pod. `shoal convert` sees no pods, and assumes so.
    pub(super) fn has_pods(&self, service: &ObjectKey, port: u16) -> bool {
        self.inputs.is_report || self.ask(Dependency::HasPods(Box::new((service.clone(), port))))
    }

    /// Returns the Kubernetes objects of a kind in a namespace, oldest first, and records the
    /// dependency on them.
    pub(super) fn all(&self, kind: ObjectKind, namespace: &Arc<str>) -> Vec<&'a Arc<Body>> {
        self.depend_on(Dependency::All(kind, Arc::clone(namespace)));
        let mut all: Vec<_> = self.inputs.store.all(kind, namespace).collect();
        all.sort_by_key(|body| body.age());
        all
    }

    pub(super) fn parent(&self, key: &ObjectKey) -> Option<&'a Parent> {
        let found = self.inputs.parents.get_key_value(key);
        let key = found.map_or(key, |(stored_key, _)| stored_key);
        self.depend_on(Dependency::Parent(key.clone()));

        found.map(|(_, parent)| parent)
    }

    pub(super) fn host_facts(&self, host: &str) -> Option<&'a HostFacts> {
        self.depend_on(Dependency::Host(host.into()));
        self.inputs.hosts.facts.get(host)
    }

    pub(super) fn host_has_path(&self, host: &str, path: &str) -> bool {
        let host_path = Box::new((host.to_string(), path.to_string()));
        self.ask(Dependency::HostPath(host_path))
    }

    pub(super) fn shared(&self) -> Result<&'a SharedDefinitions, SharedUnavailable> {
        self.depend_on(Dependency::Shared);
        self.inputs.shared.ok_or(SharedUnavailable)
    }

    /// Returns the data of a Secret or ConfigMap. The error says why it cannot be read.
    pub(super) fn data(&self, key: &ObjectKey) -> Result<&'a ObjectData, DataError> {
        let readable = &self.inputs.settings.secret_namespaces;
        if !readable.is_empty() && !readable.contains(&key.namespace) {
            return Err(DataError::NamespaceNotListed(key.clone()));
        }

        if self.body(key).is_none() {
            let is_forbidden = self.is_unknown(key.kind, &key.namespace);
            return Err(if is_forbidden {
                DataError::Forbidden(key.clone())
            } else {
                DataError::NotFound(key.clone())
            });
        }

        self.inputs
            .store
            .data(key)
            .ok_or_else(|| DataError::NotLoaded(key.clone()))
    }

    /// Returns the defaults that the installed CRD of a kind has, each with the path of its field.
    /// There are none while shoal cannot read that CRD.
    pub(super) fn defaults_of(&self, kind: ObjectKind) -> Vec<(String, Value)> {
        let defaults = kind.definition().and_then(|definition| {
            self.body(&definition)?;
            let data = self.inputs.store.data(&definition)?;
            serde_json::from_slice(data.files.get(DEFAULTS_KEY)?).ok()
        });

        defaults.unwrap_or_default()
    }

    /// Adds one key of a Secret or ConfigMap to `files`, and returns its path.
    pub(super) fn file(
        &self,
        owner: &ObjectKey,
        key: &str,
        files: &mut ObjectFiles,
    ) -> Result<PathBuf, DataError> {
        let Some((path, content)) = self.data(owner)?.file(owner, key) else {
            return Err(DataError::MissingKey {
                owner: owner.clone(),
                key: key.into(),
            });
        };

        files.insert(path.clone(), content);
        Ok(path)
    }

    /// Adds the certificate and key of a Secret to `files`, and returns their paths.
    pub(super) fn certificate(
        &self,
        secret: &ObjectKey,
        files: &mut ObjectFiles,
    ) -> Result<CertificateFiles, DataError> {
        let data = self.data(secret)?;
        if let Some(why) = &data.pair_problem {
            return Err(DataError::InvalidCertificate {
                secret: secret.clone(),
                why: why.clone(),
            });
        }

        if let Some(why) = &data.renewal_problem {
            self.note(
                Reason::BrokenRenewal,
                format!("still using the previous certificate from {secret}: {why}"),
            );
        }

        Ok(CertificateFiles {
            cert: self.file(secret, "tls.crt", files)?,
            key: self.file(secret, "tls.key", files)?,
        })
    }

    /// The host names of a Secret's certificate. `None` if they are not known.
    pub(super) fn certificate_names(&self, secret: &ObjectKey) -> Option<Vec<String>> {
        let data = self.data(secret).ok()?;
        if data.is_assumed || data.pair_problem.is_some() {
            return None;
        }

        let certificate = data.files.get("tls.crt")?;
        let key = data.files.get("tls.key")?;
        Some(self.inputs.host.certificate_names(certificate, key))
    }

    /// Joins the CA certificates of these Secrets or ConfigMaps in one file, and returns its path.
    pub(super) fn authorities(
        &self,
        owners: &[ObjectKey],
        files: &mut ObjectFiles,
    ) -> Result<PathBuf, DataError> {
        let mut ca_files = ObjectFiles::new();
        for owner in owners {
            if let Some(why) = &self.data(owner)?.authorities_problem {
                return Err(DataError::InvalidAuthorities {
                    owner: owner.clone(),
                    why: why.clone(),
                });
            }

            self.file(owner, "ca.crt", &mut ca_files)?;
        }

        let first = ca_files.keys().next().ok_or(DataError::NoAuthorities)?;
        let path = if ca_files.len() == 1 {
            first.clone()
        } else {
            first.with_file_name(format!("{:016x}.crt", super::fingerprint(&ca_files)))
        };

        let contents: Vec<&[u8]> = ca_files.values().map(|content| &**content).collect();
        files.insert(path.clone(), contents.join(&b'\n').into());

        Ok(path)
    }

    /// Resolves a Gateway API reference to an object of the core API group. A target in another
    /// namespace needs a ReferenceGrant there. `kinds` lists the allowed kinds, the default first.
    /// `wrong_kind` is the reason that is reported for any other kind.
    pub(super) fn reference(
        &self,
        from: &ObjectKey,
        written: &Reference,
        kinds: &[ObjectKind],
        wrong_kind: Reason,
    ) -> Result<ObjectKey, Problem> {
        let kind = referenced_kind(written, kinds, wrong_kind)?;
        let namespace = written.namespace.as_deref().unwrap_or(&from.namespace);
        let to = ObjectKey::new(kind, namespace, &written.name);
        if to.namespace != from.namespace {
            self.check_grant(from, &to)?;
        }

        Ok(to)
    }

    fn check_grant(&self, from: &ObjectKey, to: &ObjectKey) -> Result<(), Problem> {
        let mut message = format!(
            "reference to {to} requires a ReferenceGrant in the target namespace that allows {} \
             from namespace `{}`",
            from.kind.name(),
            from.namespace
        );

        // An empty namespace would select the grants of all namespaces.
        if to.namespace.is_empty() {
            return Err(Problem::new(Reason::RefNotPermitted, message));
        }

        for grant in self.all(ObjectKind::ReferenceGrant, &to.namespace) {
            if let Some(spec) = self.readable(grant.spec())
                && grants(&spec, from, to)
            {
                match UnknownFields::find(grant, &spec, self).first() {
                    Some(problem) => message = format!("{}: {problem}", grant.key),
                    None => return Ok(()),
                }
            }
        }

        Err(Problem::new(Reason::RefNotPermitted, message))
    }
}

fn referenced_kind(
    reference: &Reference,
    allowed: &[ObjectKind],
    wrong_kind: Reason,
) -> Result<ObjectKind, Problem> {
    let Reference { group, name, .. } = reference;
    let kind = reference.kind.as_deref().unwrap_or(allowed[0].name());
    if group.is_empty()
        && let Some(found) = allowed.iter().find(|known| known.name() == kind)
    {
        return Ok(*found);
    }

    let names: Vec<_> = allowed.iter().map(|kind| kind.name()).collect();
    let message = format!(
        "`{name}` has unsupported kind `{kind}` (group `{group}`): expected a {}",
        names.join(" or a ")
    );
    Err(Problem::new(wrong_kind, message))
}

fn grants(grant: &GrantSpec, from: &ObjectKey, to: &ObjectKey) -> bool {
    let allows_source = grant.from.iter().any(|source| {
        source.group == GATEWAY_GROUP
            && source.kind == from.kind.name()
            && source.namespace == *from.namespace
    });
    let allows_target = grant.to.iter().any(|target| {
        target.group.is_empty()
            && target.kind == to.kind.name()
            && (target.name.is_empty() || target.name == *to.name)
    });

    allows_source && allows_target
}
