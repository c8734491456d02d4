//! The application behind a listener.

use std::sync::Arc;

use axum::body::Body;
use futures::future::{BoxFuture, FutureExt as _};
use http::{Request, Response};
use tower::{Service, ServiceExt as _};

use crate::Routes;

type Reply = BoxFuture<'static, Result<Response<Body>, !>>;

/// A service with its type erased. The HTTP server is then compiled once, in this crate, which is
/// optimized for speed. As generic code it would be part of each caller.
#[derive(Clone)]
pub struct Handler {
    call: Arc<dyn Fn(Request<Body>) -> Reply + Send + Sync>,
    routes: Routes,
}

impl Handler {
    /// Wraps a service, such as an axum router. It is cloned for each request.
    pub fn new<S>(service: S, routes: Routes) -> Handler
    where
        S: Service<Request<Body>, Response = Response<Body>, Error = !>,
        S: Clone + Send + Sync + 'static,
        S::Future: Send,
    {
        Handler { call: Arc::new(move |request| service.clone().oneshot(request).boxed()), routes }
    }

    pub fn routes(&self) -> Routes {
        self.routes
    }

    pub fn call(&self, request: Request<Body>) -> Reply {
        (self.call)(request)
    }
}
