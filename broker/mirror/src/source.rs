//! Reads the file that describes a source. [`tidemark_source`] interprets it.

use std::{ops::Deref, path::Path, sync::Arc};

use tidemark_controller::names::{check_topic_name, quote};
use tidemark_node::Node;

use crate::client::Client;

#[derive(Clone, Debug)]
pub(super) struct Source {
    name: String,
    pub(super) bootstrap: Vec<(String, u16)>,
    settings: Arc<tidemark_source::Source>,
}

impl Deref for Source {
    type Target = tidemark_source::Source;

    fn deref(&self) -> &Self::Target {
        &self.settings
    }
}

impl Source {
    pub(super) async fn read(node: &Node, name: &str) -> Result<Self, String> {
        let settings = if node.tasks.sandbox.is_some() {
            // In the simulator, a source is named after its first host.
            Arc::new(tidemark_source::Source::simulated(name, 9092))
        } else {
            if check_topic_name(name).is_err() {
                return Err(format!(
                    "{} is not the name of a source; give that of a file in `sources_dir`",
                    quote(name)
                ));
            }
            let Some(dir) = node.config.sources_dir.clone() else {
                return Err(format!(
                    "broker {} has no `sources_dir`; set it, and put {name}.properties or \
                     {name}.toml there",
                    node.id
                ));
            };
            let (sources, name) = (Arc::clone(&node.sources), name.to_owned());
            let read = move || sources.read(&dir, &name);
            node.tasks.blocking().run("source", read).await.ok_or("the broker is stopping")??
        };
        Ok(Self { name: name.to_owned(), bootstrap: settings.bootstrap.clone(), settings })
    }

    /// The source as its files describe it now, if one of them has changed.
    pub(super) async fn changed(&self, node: &Node) -> Result<Option<Self>, String> {
        let now = Self::read(node, &self.name).await?;
        Ok((!Arc::ptr_eq(&now.settings, &self.settings)).then_some(now))
    }
}

/// Why no mirror may be started with this source: other users can read its password. A running one goes on.
pub(super) async fn refusal(node: &Node, name: &str) -> Option<String> {
    let source = Source::read(node, name).await.ok()?;
    let find = move || source.world_readable_secret().map(Path::to_owned);
    let path = node.tasks.blocking().run("source", find).await??;
    Some(format!(
        "{} contains a password or a key and is world-readable; `chmod 600` it, or for a Kubernetes \
         Secret set `defaultMode: 0440` on the volume and `fsGroup` on the pod",
        path.display()
    ))
}

/// The weaker settings of a source, and the weaknesses that this broker has seen in its certificates.
pub(super) async fn warnings(node: &Node, name: &str) -> Vec<String> {
    // A file that cannot be read is reported by the attempt to connect.
    Source::read(node, name).await.map_or_default(|source| source.warnings())
}

/// The commands that grant the rights which the source has denied to this client.
pub(super) async fn grants(client: &mut Client) -> Vec<String> {
    let Ok(source) = Source::read(&client.node, &client.origin.name).await else {
        return Vec::new();
    };
    let Some((host, port)) = source.bootstrap.first() else { return Vec::new() };
    let address =
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
    // The id of a delegation token is a credential, and no principal.
    let user = source.password().filter(|it| !it.is_delegation_token).map(|it| it.user.as_str());
    client.missing_rights.commands(&address, user)
}
