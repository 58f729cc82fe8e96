//! The web console. It is a client of the API, without state or permissions of its own, so the
//! controllers and `cloudctl web` serve the same pages.
//!
//! ```text
//! guard (origin, headers) ─► route ─► access (whose client?) ─► pages/<resource> ─► view ─► HTML
//! ```

#![forbid(unsafe_code)]
// A panic aborts the controller.
#![cfg_attr(
    not(test),
    deny(clippy::indexing_slicing, clippy::string_slice, clippy::expect_used)
)]

mod access;
mod action;
mod assets;
mod events;
mod guard;
mod login;
mod pages;
mod route;
mod sitemap;
mod terminal;
mod values;
mod view;
mod visit;

use std::sync::Arc;

use axum::Router;
use axum::routing::{get, post};

pub use access::{Access, Loopback, Services};

/// Returns the console's address for a new configuration: the API's host, 1000 ports higher.
pub fn address_beside(api: &str) -> Option<String> {
    let (host, port) = api.rsplit_once(':')?;
    let port = port.parse::<u16>().ok()?.checked_add(1_000)?;
    Some(format!("{host}:{port}"))
}

pub fn router(access: Access) -> Router {
    let access = Arc::new(access);
    let mut router = Router::new()
        .route("/login", get(login::show).post(login::submit))
        .route("/logout", post(login::log_out))
        .merge(login::person::routes())
        .route("/assets/{name}", get(assets::serve))
        .route("/modules/{version}/{*name}", get(assets::serve_module));
    let routes = [pages::routes(), events::routes(), terminal::routes()];
    for route in routes.into_iter().flatten() {
        router = route.add_to(router);
    }
    let guard = axum::middleware::from_fn_with_state(Arc::clone(&access), guard::check);
    router
        .fallback(route::not_found)
        .layer(guard)
        .with_state(access)
}
