//! `updraft init`: creates a repository and its keys.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use clap::Args;
use serde::Serialize;
use updraft_api::members::GuestsRequest;
use updraft_api::messages::ApiRequest;
use updraft_api::views::Schema;
use updraft_daemon::runtime::startup::inspect;
use updraft_daemon::runtime::startup::open::NodeStorage;
use updraft_platform::access;
use updraft_protocol::digest::Digest;
use updraft_protocol::names::Product;

use super::{CommandError, ExitCode, GlobalArgs, Output, api};

#[derive(Debug, Args)]
pub(crate) struct InitArgs {
    /// A product to publish; repeatable. More can be added later
    #[arg(long = "product", value_name = "P")]
    pub products: Vec<Product>,
    /// Allow guest access: everybody can download all releases, not only enrolled machines
    #[arg(long)]
    pub guests: bool,
}

/// Output of `updraft init --json`.
#[derive(Debug, Serialize)]
pub(super) struct InitView {
    schema: Schema,
    repository: Digest,
    data_dir: PathBuf,
    products: Vec<Product>,
    /// Key files that should be moved offline.
    offline_keys: Vec<PathBuf>,
}

/// Creates the repository.
pub(crate) fn run(args: InitArgs, global: &GlobalArgs, output: &mut Output) -> Result<ExitCode, CommandError> {
    let view = create(&global.data_dir()?, args, output)?;
    output.print(&view, |view, _| {
        format!("{}Next: updraft seed, and updraft publish PATH --product P --version V\n", render(view))
    })?;
    Ok(ExitCode::Ok)
}

/// Creates the repository with the rights of the directory's owner.
pub(super) fn create(data_dir: &Path, args: InitArgs, output: &mut Output) -> Result<InitView, CommandError> {
    let InitArgs { mut products, guests } = args;
    products.sort();
    if let Some((twice, _)) = products.iter().zip(products.iter().skip(1)).find(|(one, next)| one == next) {
        return Err(CommandError::usage(format!("the product '{twice}' is named twice")));
    }
    let view = access::as_owner(data_dir, || create_repository(data_dir, products))?;
    if guests {
        let request = ApiRequest::Guests(GuestsRequest::all());
        api::call_offline(data_dir, request, Vec::new(), None, output)?;
    }
    Ok(view)
}

fn create_repository(data_dir: &Path, products: Vec<Product>) -> Result<InitView, CommandError> {
    let opened = NodeStorage::create(data_dir, &products).map_err(|error| CommandError::error(error.to_string()))?;
    let offline = opened.keys.local_offline_keys(&inspect::repository(data_dir)?.view.trusted)?;
    let offline_keys = offline.into_iter().map(|(_, label)| opened.keys.path(&label)).collect();
    let repository = opened.repository;
    Ok(InitView { schema: Schema, repository, data_dir: data_dir.to_owned(), products, offline_keys })
}

/// Describes the new repository, and the keys to move offline.
pub(super) fn render(view: &InitView) -> String {
    let mut text = format!("repository {} is made in {}\n", view.repository, view.data_dir.display());
    if !view.products.is_empty() {
        let products: Vec<&str> = view.products.iter().map(Product::as_str).collect();
        let _ = writeln!(text, "products: {}", products.join(", "));
    }
    text.push_str(
        "These keys decide what is trusted. Keep copies where this machine cannot reach them, and take them\n",
    );
    text.push_str("away from here before the seed faces a network that you do not trust:\n");
    for key in &view.offline_keys {
        let _ = writeln!(text, "  {}", key.display());
    }
    text + "with: updraft key export NAME --output FILE --move\n"
}
