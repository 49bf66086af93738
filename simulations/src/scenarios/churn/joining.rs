//! Gives each node what admits it to the cluster, as `shoal cluster`, `shoal kubernetes init` or an
//! external CA would.
//!
//! The shared secrets come from the seed, because they decide which node owns the key of a limit.
//! The keys of certificates do not.

use super::{
    files::{CLUSTER, NODES, REGIONS},
    plan::{Episode, Joining, Place, Plan},
};
use crate::{rng::SeededRng, scenarios::cluster::STATE, shim, world::SimWorld};
use cluster::{
    World as _,
    join_token::{JoinGrant, JoinRole, JoinToken},
    keyring::{Keyring, SecretKey},
    store::{NodeStore, RegionAuthority},
};
use membership::{
    authority::{CertificateSigner, NODE_LIFE, RootAuthority},
    region_secret::RegionSecret,
};
use std::{
    array,
    path::Path,
    time::{Duration, UNIX_EPOCH},
};
use turmoil::Result;

const TOKEN_LIFE: Duration = Duration::from_secs(60 * 60);

/// The life of certificates in `years`, whose clocks skip two months at a time.
const LONG_LIFE: Duration = Duration::from_secs(400 * 24 * 60 * 60);

/// The zone whose nodes get no CA with their token in `years`.
pub(super) const MEMBER_ZONE: usize = 2;

pub(super) struct ClusterSecrets {
    joining: Joining,
    is_of_years: bool,
    root: RootAuthority,
    authorities: Vec<RegionAuthority>,
    keyring: Keyring,
}

impl ClusterSecrets {
    pub(super) fn create(plan: &Plan, rng: &mut SeededRng) -> Self {
        let wall = UNIX_EPOCH + shim::EPOCH;
        let root = RootAuthority::create(CLUSTER, wall).expect("the name of the cluster is valid");
        let is_of_years = plan.episode == Episode::Years;
        let life = if is_of_years { LONG_LIFE } else { NODE_LIFE };
        let authority = |region| {
            root.create_region_authority(CLUSTER, REGIONS[region], life, wall)
                .expect("its name is valid")
        };

        let keyring = Keyring::new(array::from_fn(|_| {
            SecretKey::new(array::from_fn(|_| rng.draw() as u8))
        }));
        let authorities = (0..plan.regions.len()).map(authority).collect();
        Self {
            joining: plan.joining,
            is_of_years,
            root,
            authorities,
            keyring,
        }
    }

    /// Gives later nodes the keyring and the CA of this one, as `shoal cluster token` or an updated
    /// Secret would.
    pub(super) fn follow(&mut self, store: &NodeStore, region: usize) -> Result {
        self.keyring = store.keyring().ok_or("a member has no keyring")?;
        self.authorities[region] = store
            .region_authority(REGIONS[region])
            .ok_or("a signer has no CA")?;
        Ok(())
    }

    pub(super) fn new_authority(&self, region: &str, world: &SimWorld) -> Result<RegionAuthority> {
        Ok(self
            .root
            .create_region_authority(CLUSTER, region, LONG_LIFE, world.wall_time())?)
    }

    /// Writes a node's secrets to its disk, and returns the keys of `[cluster]` that name them.
    pub(super) fn provide(
        &self,
        world: &SimWorld,
        node: usize,
        Place { region, zone }: Place,
    ) -> Result<String> {
        let (authority, wall) = (&self.authorities[region], world.wall_time());
        let signer = CertificateSigner::open(CLUSTER, authority)?;
        let file = |key: &str, content: &str| {
            let path = format!("/run/secrets/{key}");
            world
                .disk()
                .replace(Path::new(&path), content.as_bytes())
                .expect("the disks of this scenario do not fail");
            format!("{key} = '{path}'\n")
        };

        Ok(match self.joining {
            Joining::InsecureDev => String::new(),
            Joining::Authority => {
                let secret = RegionSecret {
                    authority: authority.clone(),
                    keyring: self.keyring.clone(),
                }
                .reveal();
                file("authority.file", secret.reveal()) + "forget_after = '10m'"
            }
            Joining::ExternalCertificates => {
                let own = signer.issue_first(NODES[node], wall)?;
                let secrets = file("secrets.file", self.keyring.reveal().reveal());
                [
                    file("tls.cert", &own.chain),
                    file("tls.key", own.key.reveal()),
                    file("tls.ca", &own.roots),
                    secrets,
                ]
                .concat()
            }
            Joining::Token if node == 0 => {
                let store = NodeStore::open_shared(world.disk(), Some(Path::new(STATE)))?;
                store.keep_keyring(&self.keyring)?;
                self.authorities
                    .iter()
                    .try_for_each(|authority| store.save_region_authority(authority))?;
                store.keep_credentials(&signer.issue_first(NODES[node], wall)?)?;
                String::new()
            }
            Joining::Token => {
                // Except in `years`, every node signs, because any of them may be the last one of
                // its region.
                let grant = JoinGrant {
                    number: node as u64,
                    authority: signer.hash(),
                    region: REGIONS[region].into(),
                    role: if self.is_of_years && zone == MEMBER_ZONE {
                        JoinRole::Member
                    } else {
                        JoinRole::Signer
                    },
                    expires: wall + TOKEN_LIFE,
                };
                file(
                    "token.file",
                    JoinToken::issue(grant, &self.keyring).reveal().reveal(),
                )
            }
        })
    }
}
