//! A link whose requests reach different agents.

use super::*;

/// Responds as several agents behind a load balancer do: none knows the cursor of another.
#[derive(Debug, Default)]
struct Balanced(Mutex<usize>);

impl RemoteServer for Balanced {
    fn address(&self) -> &str {
        "balancer"
    }

    fn send(
        &self,
        request: Request<Bytes>,
        _: Duration,
    ) -> BoxFuture<'_, Result<Response<Body>, CallError>> {
        Box::pin(async move {
            let query = request.uri().query().unwrap();
            let response = Response::builder().header("x-consul-index", 1);
            if !query.contains("cursor=0") {
                return Ok(response.status(410).body(Body::empty()).unwrap());
            }
            if !query.contains("index=0") {
                tokio::time::sleep(Duration::from_secs(30)).await;
            }
            *self.0.lock().unwrap() += 1;
            let catalog = json!([node("a", json!([]), json!([]))]).to_string();
            Ok(response.header(crate::CURSOR_HEADER, 7).body(catalog.into()).unwrap())
        })
    }
}

#[tokio::test(start_paused = true)]
async fn behind_a_balancer_an_idle_link_blocks_and_the_status_says_why() {
    let remote = Arc::new(Balanced::default());
    let link = Link::new(LinkConfig { servers: vec![remote.clone()], ..config(&[]) });
    let (observed, mut receiver) = watch::channel(Observation::Pending);
    let (turn, status_board) = (&tokio::sync::Mutex::new(()), &Default::default());
    let reader = fetch::Reader {
        link: &link,
        observed: &observed,
        stored: &State::default,
        turn,
        status_board,
    };
    let writer = async {
        loop {
            drop(receiver.wait_for(|it| matches!(it, Observation::Catalog(_))).await);
            observed.send_replace(Observation::Committed { is_complete: true });
        }
    };
    let check = async {
        tokio::time::sleep(Duration::from_secs(100)).await;
        assert_eq!(*remote.0.lock().unwrap(), 7);
        assert!(status_board.entries()[0].1.text.contains("load balancer"));
    };
    tokio::select! {
        never = reader.run(Denials::default()) => match never {},
        () = writer => {}
        () = check => {}
    }
    assert!(status_board.entries().is_empty());
}
