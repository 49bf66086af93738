//! The volumes and environment variables of a pod.

use super::{Objects, text};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::Value;
use std::{
    collections::{BTreeMap, HashMap},
    fs,
    net::IpAddr,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

/// The folders of a pod's volumes.
pub(super) struct Volumes {
    folder: PathBuf,
    /// The files of each ConfigMap and Secret, as they were written last.
    written: HashMap<String, BTreeMap<String, Vec<u8>>>,
}

impl Volumes {
    pub(super) fn new(folder: PathBuf) -> Self {
        Self {
            folder,
            written: HashMap::new(),
        }
    }

    pub(super) fn path(&self, volume: &str) -> PathBuf {
        self.folder.join(volume)
    }

    /// Makes the folders, and brings ConfigMaps and Secrets up to date. Returns what is still
    /// missing.
    pub(super) fn update(
        &mut self,
        pod: &Value,
        address: IpAddr,
        objects: &Objects,
    ) -> Result<(), String> {
        let namespace = text(&pod["metadata"]["namespace"]);
        for volume in pod["spec"]["volumes"].as_array().into_iter().flatten() {
            let name = text(&volume["name"]);
            let files = if let Some(map) = volume.get("configMap") {
                let found = objects.get("configmaps", &namespace, &text(&map["name"]));
                let data =
                    found.ok_or_else(|| format!("the ConfigMap {} is missing", map["name"]))?;
                files(data, map, |content| {
                    as_in_its_own_network(content, address).into_bytes()
                })
            } else if let Some(secret) = volume.get("secret") {
                let found = objects.get("secrets", &namespace, &text(&secret["secretName"]));
                let data = found
                    .ok_or_else(|| format!("the Secret {} is missing", secret["secretName"]))?;
                files(data, secret, |content| {
                    STANDARD.decode(content).expect("base64")
                })
            } else if let Some(claim) = volume.get("persistentVolumeClaim") {
                let kept = self
                    .folder
                    .parent()
                    .expect("the folder of all pods")
                    .join(format!("{namespace}.{}", text(&claim["claimName"])));
                fs::create_dir_all(&kept).expect("a folder");

                if !self.path(&name).exists() {
                    fs::create_dir_all(&self.folder).expect("a folder");
                    symlink(&kept, self.path(&name)).expect("a link");
                }

                continue;
            } else {
                assert!(
                    volume.get("emptyDir").is_some(),
                    "{volume} is not known to the kubelet of the tests"
                );
                fs::create_dir_all(self.path(&name)).expect("a folder");
                continue;
            };

            if self.written.get(&name) != Some(&files) {
                replace_files(&self.path(&name), &files);
                self.written.insert(name, files);
            }
        }

        Ok(())
    }
}

/// Replaces wildcard addresses and the loopback admin address in a file with the pod's address,
/// because all pods share the host's network.
fn as_in_its_own_network(content: &str, address: IpAddr) -> String {
    content
        .replace("0.0.0.0:", &format!("{address}:"))
        .replace("127.0.0.1:9901", &format!("{address}:9901"))
}

/// The files of a ConfigMap or Secret: all, or those that `items` of the volume names.
fn files(
    object: &Value,
    volume: &Value,
    read: impl Fn(&str) -> Vec<u8>,
) -> BTreeMap<String, Vec<u8>> {
    let data = object["data"].as_object().into_iter().flatten();
    let all = data.map(|(key, content)| (key.clone(), read(content.as_str().expect("text"))));
    let Some(items) = volume["items"].as_array() else {
        return all.collect();
    };

    let named = |key: &str| {
        items
            .iter()
            .find(|item| item["key"] == key)
            .map(|item| text(&item["path"]))
    };

    all.filter_map(|(key, content)| Some((named(&key)?, content)))
        .collect()
}

/// Replaces all files at once, as a kubelet does: they are links into `..data`, which is a link to
/// the folder that has them.
fn replace_files(volume: &Path, files: &BTreeMap<String, Vec<u8>>) {
    fs::create_dir_all(volume).expect("a folder");
    let data = volume.join("..data");
    let old = fs::read_link(&data).ok();
    let version = old.as_ref().map_or(0, |old| {
        old.display().to_string()[2..]
            .parse::<u32>()
            .expect("a number")
    }) + 1;
    let new = volume.join(format!("..{version}"));
    fs::create_dir(&new).expect("a folder");

    for (name, content) in files {
        fs::write(new.join(name), content).expect("a file");
    }

    symlink(new.file_name().expect("a name"), volume.join("..data_tmp")).expect("a link");
    fs::rename(volume.join("..data_tmp"), &data).expect("a link can be replaced");
    for name in files
        .keys()
        .filter(|name| fs::symlink_metadata(volume.join(name)).is_err())
    {
        symlink(Path::new("..data").join(name), volume.join(name)).expect("a link");
    }

    if let Some(old) = old {
        for entry in fs::read_dir(volume.join(&old)).expect("a folder").flatten() {
            let name = entry.file_name();
            if !files.contains_key(&*name.to_string_lossy()) {
                fs::remove_file(volume.join(name)).expect("a link");
            }
        }

        fs::remove_dir_all(volume.join(old)).expect("a folder");
    }
}

/// The variables of a container, or what is still missing for them.
pub(super) fn environment(
    container: &Value,
    pod: &Value,
    address: IpAddr,
    objects: &Objects,
) -> Result<Vec<(String, String)>, String> {
    let variables = container["env"].as_array().into_iter().flatten();
    variables
        .map(|variable| {
            Ok((
                text(&variable["name"]),
                value(variable, pod, address, objects)?,
            ))
        })
        .collect()
}

fn value(
    variable: &Value,
    pod: &Value,
    address: IpAddr,
    objects: &Objects,
) -> Result<String, String> {
    let from = &variable["valueFrom"];
    if let Some(field) = from["fieldRef"]["fieldPath"].as_str() {
        let label = field
            .strip_prefix("metadata.labels['")
            .and_then(|rest| rest.strip_suffix("']"));
        return Ok(match (field, label) {
            (_, Some(label)) => text(&pod["metadata"]["labels"][label]),
            ("metadata.name", _) => text(&pod["metadata"]["name"]),
            ("metadata.namespace", _) => text(&pod["metadata"]["namespace"]),
            ("status.podIP", _) => address.to_string(),
            _ => panic!("{field} is not known to the kubelet of the tests"),
        });
    }

    if let Some(secret) = from.get("secretKeyRef") {
        let found = objects.get(
            "secrets",
            &text(&pod["metadata"]["namespace"]),
            &text(&secret["name"]),
        );
        let content = found.and_then(|found| found["data"][text(&secret["key"])].as_str());
        let content = content.ok_or_else(|| {
            format!(
                "the Secret {} is missing, or has no {}",
                secret["name"], secret["key"]
            )
        })?;
        return Ok(String::from_utf8(STANDARD.decode(content).expect("base64")).expect("text"));
    }

    Ok(text(&variable["value"]))
}
