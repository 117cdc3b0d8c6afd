//! An installed Tauri app without a window, which updates itself: `tauri-app ENDPOINT PUBLIC_KEY VERSION`.

use std::error::Error;

use tauri::test::{mock_builder, mock_context, noop_assets};
use tauri_plugin_updater::{ResponseBuilder, UpdaterExt};

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [endpoint, public_key, version] = arguments.as_slice() else {
        return Err("usage: tauri-app ENDPOINT PUBLIC_KEY VERSION".into());
    };
    let mut context = mock_context(noop_assets());
    context.package_info_mut().version = version.parse()?;
    let updater = serde_json::json!({
        "endpoints": [endpoint],
        "pubkey": public_key,
        "dangerousInsecureTransportProtocol": true,
    });
    context.config_mut().plugins.0.insert("updater".to_owned(), updater);
    let app = mock_builder().plugin(ResponseBuilder::new().build()).build(context)?;
    tauri::async_runtime::block_on(async {
        match app.updater()?.check().await? {
            Some(update) => {
                // This also checks the signature.
                let file = update.download(|_, _| (), || ()).await?;
                println!("updated to {}: {} bytes", update.version, file.len());
            }
            None => println!("nothing new"),
        }
        Ok(())
    })
}
