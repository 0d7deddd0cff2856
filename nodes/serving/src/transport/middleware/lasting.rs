//! What goes on while a stream is open: its caller's rights are checked again, and its application stays listed.

use std::future::pending;
use std::sync::Arc;

use axum::http::Request;
use featureops_core::access;
use featureops_core::access::grant::Grant;

use crate::fronts::applications::Visit;
use crate::host::Host;
use crate::transport::outgoing::Lasting;

/// Resolves with an error when an admitted stream must end.
pub(super) fn of<B>(
    host: &Arc<Host>,
    request: &mut Request<B>,
    grant: Option<Arc<Grant>>,
) -> Lasting {
    let lapsed: Lasting = match grant {
        None => open(host, request.uri().path()),
        Some(grant) if grant.principal().is_some() => standing(host, grant),
        Some(_) => Box::pin(pending()),
    };
    let Some(visit) = Visit::of_stream(host, request) else {
        return lapsed;
    };

    Box::pin(async move {
        tokio::select! {
            biased;
            status = lapsed => status,
            status = visit.keep_noting() => status,
        }
    })
}

/// Resolves with an error when the grant is revoked or expires, since a stream can last for days.
fn standing(host: &Arc<Host>, grant: Arc<Grant>) -> Lasting {
    let host = Arc::clone(host);
    Box::pin(async move {
        host.access.revoked(&grant, || host.log_time_ms()).await;
        access::lapsed(&grant)
    })
}

/// Resolves with an error when anonymous access ends, so that streams opened before the first token was
/// created need one too.
fn open(host: &Arc<Host>, path: &str) -> Lasting {
    let host = Arc::clone(host);
    let rule = access::rules::of(path);
    Box::pin(async move {
        host.access.closed(rule).await;
        access::no_token()
    })
}
