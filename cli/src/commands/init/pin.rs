//! What `leasehold init` adds for a quorum: the URL that pins its identity.

use leasehold::BackendContext;

use crate::context::config::Store;
use crate::output::exit::{Ending, Exit, Failure, of_kind};
use crate::output::stdout::print;

/// Prints nothing for another store, or for a URL that is pinned already.
pub(crate) async fn print_pinned_url(store: &Store, context: &BackendContext) -> Result<Ending, Failure> {
    let id = crate::context::registry::registry().quorum_id(&store.url, context.clone()).await;
    let Some(id) = id.map_err(|e| Failure::new(of_kind(e.kind()), e))? else { return Ok(Exit::Ok.into()) };
    let separator = if store.text.contains('?') { '&' } else { '?' };
    let advice = if store.url.is_public() {
        format!("Give all clients this URL:\n{}{separator}quorum_id={id}", store.text)
    } else {
        format!(
            "Its URL may contain a secret, so it is not shown. Append this to it for all clients:\n{separator}quorum_id={id}"
        )
    };
    print(format!("{advice}\n"))
}
