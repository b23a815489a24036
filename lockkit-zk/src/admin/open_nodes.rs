//! Finds nodes that anyone may change although their parent is private.

use futures_util::future::join_all;
use lockkit_core::support::{Check, Finding, Level, Status, redact};
use zookeeper_client::{Client, Error as ZkError};

use crate::acl::{Inherited, is_open};
use crate::error::{RequestResult, classify};
use crate::store::Store;

/// How many existing nodes are examined.
const MAX_EXAMINED: usize = 1000;

/// How many of the open ones are named.
const MAX_NAMED: usize = 3;

impl Store {
    /// `parent` is the parent of the lock nodes, or its nearest existing ancestor.
    pub(super) async fn check_open_nodes(&self, parent: &str) -> RequestResult<Option<Finding>> {
        let session = self.default_session().await?;
        let node = if parent.is_empty() { "/" } else { parent };
        let inherited = Inherited::from_response(node, session.zk.get_acl(node).await)?;
        let node = redact(node);
        let new_nodes = format!("anyone may change the nodes that lockkit creates below `{node}`");
        let (cause, remedy) = match (inherited, self.acls.configured()) {
            (None | Some(Inherited::Open), _) => return Ok(None),
            (_, Some(acl)) if is_open(acl) => {
                (format!("{new_nodes}, because `acl` allows that"), "remove `acl` from the URL")
            }
            (Some(Inherited::Masked | Inherited::Unreadable), None) => (
                format!("{new_nodes}, because the server does not show this user its whole ACL"),
                "grant the user the ADMIN permission (`a`) there, or set `acl` in the URL",
            ),
            _ => {
                let open = self.open_children(&session.zk).await?;
                if open.is_empty() {
                    return Ok(None);
                }
                let named = open.iter().take(MAX_NAMED).map(|path| format!("`{}`", redact(path)));
                let named = named.collect::<Vec<_>>().join(", ");
                (
                    format!("anyone may change some nodes below `{node}`, such as {named}"),
                    "give them their parent's ACL with `setAcl -R`",
                )
            }
        };
        // A note, because the documented permissions must not fail a deployment's gate.
        let finding = Finding::new(Check::OpenAcl, Status::Failed, cause);
        Ok(Some(finding.remedy(remedy).level(Level::Note)))
    }

    async fn open_children(&self, zk: &Client) -> RequestResult<Vec<String>> {
        let parent = self.namespace.parent_node();
        let mut children = match zk.list_children(parent).await {
            Err(ZkError::NoNode | ZkError::NoAuth) => Vec::new(),
            children => children.map_err(|error| classify(parent, error))?,
        };
        children.retain(|child| self.acls.covers(child));
        children.sort_unstable();
        let paths = children.iter().take(MAX_EXAMINED);
        let paths: Vec<_> =
            paths.map(|child| format!("{}/{child}", self.namespace.parent())).collect();
        let responses = join_all(paths.iter().map(|path| zk.get_acl(path))).await;
        let mut open = Vec::new();
        for (path, response) in paths.into_iter().zip(responses) {
            match response {
                Ok((acl, _)) if is_open(&acl) => open.push(path),
                Ok(_) | Err(ZkError::NoNode | ZkError::NoAuth) => {}
                Err(error) => return Err(classify(&path, error)),
            }
        }
        Ok(open)
    }
}
