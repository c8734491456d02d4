//! An app on a local port with scripted answers, which records its requests.

use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// An app that sends the given responses one after another, and then repeats the last one. An empty
/// response is never sent.
pub(super) struct App {
    pub(super) addr: SocketAddr,
    state: Arc<AppState>,
    serving: tokio::task::JoinHandle<()>,
}

struct AppState {
    answers: Vec<String>,
    requests: Mutex<Vec<String>>,
}

pub(super) fn answer(status: &str, body: &str) -> String {
    let length = body.len();
    format!("HTTP/1.1 {status}\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{body}")
}

impl App {
    pub(super) async fn start(answers: Vec<String>) -> App {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let state = Arc::new(AppState { answers, requests: Mutex::default() });
        let serving = tokio::spawn(serve(listener, state.clone()));
        App { addr, state, serving }
    }

    pub(super) fn url(&self) -> String {
        format!("http://{}/healthz", self.addr)
    }

    pub(super) fn requests(&self) -> Vec<String> {
        self.state.requests.lock().clone()
    }

    /// Stops the app. Its port is closed when this returns.
    pub(super) async fn die(self) {
        self.serving.abort();
        let _ = self.serving.await;
    }
}

async fn serve(listener: TcpListener, state: Arc<AppState>) {
    let mut connections = tokio::task::JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        connections.spawn(talk(stream, state.clone()));
    }
}

async fn talk(mut stream: TcpStream, state: Arc<AppState>) {
    let mut request = vec![0; 64 * 1024];
    let read = stream.read(&mut request).await.unwrap_or(0);
    let turn = {
        let mut requests = state.requests.lock();
        requests.push(String::from_utf8_lossy(&request[..read]).into_owned());
        requests.len() - 1
    };
    let answer = &state.answers[turn.min(state.answers.len() - 1)];
    let _ = stream.write_all(answer.as_bytes()).await;
    // Sends nothing more until the client closes the connection.
    let _ = stream.read(&mut request).await;
}
