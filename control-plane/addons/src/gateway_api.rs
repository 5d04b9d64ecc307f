//! The CRDs of the Gateway API, which the packages install as a file (`packaging/gateway-api.sh`).
//!
//! Other controllers share these CRDs, and may need a newer release. So Xebec never deletes one, and leaves alone each that somebody
//! else has created or changed.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use api_machinery::ObjectExt;
use file_util::text_file;
use serde_json::Value;

use crate::objects::FIELD_MANAGER;

/// The name of the bundled manifest that holds the Gateway API CRDs.
pub const GATEWAY_CRDS: &str = "--gateway-api-crd";
/// The path of the file with the Gateway API CRDs, relative to a data directory such as `/usr/share`.
const FILE: &str = "xebec/gateway-api.yaml";
/// The `share` folders in which Xebec may have been installed: by the plain archive, by the deb or rpm package, or by the node archive,
/// which also contains the programs that a node needs.
const PACKAGE_FOLDERS: [&str; 3] = ["/usr/local/share", "/usr/share", "/opt/xebec/share"];
/// The URL of the Gateway API release that the bundled Traefik is built for.
pub(crate) const RELEASE_URL: &str =
    "https://github.com/kubernetes-sigs/gateway-api/releases/download/v1.5.1/standard-install.yaml";

#[derive(Debug, thiserror::Error)]
pub enum GatewayCrdsError {
    #[error("this machine has no share/{FILE}, which Xebec's packages bring")]
    Missing,
    #[error("cannot read {}: {cause}", path.display())]
    Unreadable { path: PathBuf, cause: io::Error },
}

impl GatewayCrdsError {
    /// Returns advice for the administrator on how to install the Gateway API CRDs by hand.
    pub fn fix(&self) -> String {
        format!("unless the cluster has the CRDs, run kubectl apply --server-side -f {RELEASE_URL}")
    }
}

/// Returns the text of the Gateway API CRD file. It reads the first copy that it finds, looking in `data_folders` and then in the
/// directories where the packages install the file.
pub fn read_gateway_crds(data_folders: &[PathBuf]) -> Result<String, GatewayCrdsError> {
    let folders = data_folders.iter().map(PathBuf::as_path);
    read_first(folders.chain(PACKAGE_FOLDERS.map(Path::new)))
}

fn read_first<'a>(folders: impl Iterator<Item = &'a Path>) -> Result<String, GatewayCrdsError> {
    for path in folders.map(|folder| folder.join(FILE)) {
        match text_file::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            read => return read.map_err(|cause| GatewayCrdsError::Unreadable { path, cause }),
        }
    }
    Err(GatewayCrdsError::Missing)
}

/// Returns whether anybody but the add-on controller has written the spec of this CRD.
pub(crate) fn is_taken_over(live: &Value) -> bool {
    let mut entries = live.list(&["metadata", "managedFields"]).iter();
    entries.any(|entry| entry["manager"] != FIELD_MANAGER && !entry["fieldsV1"]["f:spec"].is_null())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn gateway_crds_are_read_from_the_first_folder_that_has_the_file() {
        let folders = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let read = || read_first(folders.iter().map(tempfile::TempDir::path));
        assert!(matches!(read(), Err(GatewayCrdsError::Missing)));
        for (at, text) in [(2, "last"), (1, "earlier")] {
            std::fs::create_dir(folders[at].path().join("xebec")).unwrap();
            std::fs::write(folders[at].path().join(FILE), text).unwrap();
            assert_eq!(read().unwrap(), text);
        }
        std::fs::create_dir_all(folders[0].path().join(FILE)).unwrap();
        assert!(matches!(read(), Err(GatewayCrdsError::Unreadable { .. })));
    }

    #[test]
    fn gateway_crd_is_owned_by_someone_else_only_if_another_field_manager_wrote_its_spec() {
        for (manager, field, expected) in [
            (FIELD_MANAGER, "f:spec", false),
            ("kube-apiserver", "f:status", false),
            ("kubectl-label", "f:metadata", false),
            ("kubectl", "f:spec", true),
        ] {
            let entry = json!({"manager": manager, "fieldsV1": {field: {}}});
            let live = json!({"metadata": {"managedFields": [entry]}});
            assert_eq!(is_taken_over(&live), expected, "{manager}");
        }
    }

    #[test]
    fn packaged_gateway_api_version_matches_the_url_in_error_messages() {
        let pin = include_str!("../../../scripts/fetch-gateway-api.sh");
        let version = RELEASE_URL.rsplit('/').nth(1).unwrap();
        assert!(pin.contains(&format!("gateway-api {version} ")));
    }
}
