//! `xebec secrets-encrypt`: shows and rotates the keys that encrypt Secrets at rest. The masters do the work.

use admin::key_rotation;
use anyhow::{Context, Result};
use comfy_table::{Table, presets::NOTHING};
use serde_json::Value;

use crate::cli::secrets_encrypt::{SecretsEncryptArgs, SecretsEncryptCommand};

/// The provider name under which the encryption status counts the stored values that are not encrypted.
const PLAIN: &str = "identity";

pub async fn run(args: SecretsEncryptArgs) -> Result<()> {
    let cluster = args.cluster.access();
    let client = cluster.client().await?;
    match args.command {
        SecretsEncryptCommand::Status => {}
        SecretsEncryptCommand::RotateKeys if !key_rotation::has_own_root_key(&client).await => {
            key_rotation::rotate_data_key(&client).await?;
        }
        SecretsEncryptCommand::RotateKeys | SecretsEncryptCommand::RotateRootKey => {
            key_rotation::rotate_root_key(&cluster, &client).await?;
        }
    }
    let encryption = client.request(http::Request::get(key_rotation::DATA_KEYS).body(Vec::new())?).await;
    let encryption: Value = encryption.context("failed to get the encryption status")?;
    println!("{}", table(&encryption));
    Ok(())
}

fn table(encryption: &Value) -> Table {
    let mut table = Table::new();
    table.load_preset(NOTHING).set_header(["KEY", "STATE", "SECRETS"]);
    let count = |name: &str| encryption["values"][name].as_u64().unwrap_or(0);
    for key in encryption["keys"].as_array().into_iter().flatten() {
        let (name, state) = (key["name"].as_str(), key["state"].as_str());
        let name = name.unwrap_or_default();
        table.add_row([name, state.unwrap_or_default(), &count(name).to_string()]);
    }
    if count(PLAIN) > 0 {
        table.add_row(["<none>", "Plain", &count(PLAIN).to_string()]);
    }
    table
}
