//! Finds the resources that an API server serves.

use anyhow::{Context, Result};
use serde_json::Value;

use crate::Connection;

/// The path of every resource that can be watched, in its preferred version.
pub async fn watchable(connection: &Connection) -> Result<Vec<String>> {
    let list = async |path: &str, field: &str| {
        let mut document: Value = serde_json::from_slice(&connection.get(path).await?)?;
        anyhow::Ok(serde_json::from_value::<Vec<Value>>(document[field].take())?)
    };
    let mut roots = vec!["/api/v1".to_owned()];
    for group in list("/apis", "groups").await? {
        let version = group["preferredVersion"]["groupVersion"].as_str();
        roots.push(format!("/apis/{}", version.context("a group has no version")?));
    }
    let mut paths = Vec::new();
    for root in roots {
        for resource in list(&root, "resources").await? {
            let mut verbs = resource["verbs"].as_array().into_iter().flatten();
            if let Some(name) = resource["name"].as_str()
                && verbs.any(|verb| verb == "watch")
            {
                paths.push(format!("{root}/{name}"));
            }
        }
    }
    Ok(paths)
}
