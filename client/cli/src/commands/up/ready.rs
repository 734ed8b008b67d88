//! Checks the readiness of nodes with a minimal HTTP client.

use std::time::Duration;

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::{Instant, sleep, timeout},
};

use crate::exit::{CliError, Exit};

const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Time limit for one answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Most bytes of an answer that are read; a real one has a few lines.
const ANSWER_BYTES_MAX: u64 = 64 << 10;

/// Waits until all nodes (id and HTTP address) are ready.
pub(super) async fn wait_for_all(
    nodes: &[(u16, String)],
    deadline: Instant,
) -> Result<(), CliError> {
    for (id, address) in nodes {
        loop {
            let state = ask(address).await;
            if state == State::Ready {
                break;
            }
            if Instant::now() >= deadline {
                let why = match state {
                    State::NotReady(why) => why,
                    _ => "it is not responding".to_owned(),
                };
                let message = format!("node {id} did not become ready in time: {why}");
                return Err(CliError::new(Exit::Timeout, message)
                    .with_hint("see its log lines above; raise --timeout to wait longer"));
            }
            // Polls, because no event tells when a node is ready.
            sleep(CHECK_INTERVAL).await;
        }
    }
    Ok(())
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum State {
    Ready,
    /// With the node's reasons.
    NotReady(String),
    Silent,
}

async fn ask(address: &str) -> State {
    match timeout(ANSWER_TIMEOUT, get_ready(address)).await {
        Ok(Ok(answer)) => parse(&answer),
        _ => State::Silent,
    }
}

async fn get_ready(address: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(address).await?;
    let request = format!("GET /health/ready HTTP/1.0\r\nHost: {address}\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut answer = Vec::new();
    stream.take(ANSWER_BYTES_MAX).read_to_end(&mut answer).await?;
    Ok(String::from_utf8_lossy(&answer).into_owned())
}

fn parse(answer: &str) -> State {
    let status = answer.split_whitespace().nth(1);
    match status {
        Some("200") => State::Ready,
        Some(_) => {
            let body = answer.split_once("\r\n\r\n").map_or("", |(_, body)| body);
            State::NotReady(body.split_whitespace().collect::<Vec<_>>().join(" "))
        }
        None => State::Silent,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_is_ready_or_not_ready_with_reasons_or_invalid() {
        assert_eq!(parse("HTTP/1.0 200 OK\r\n\r\nready\n"), State::Ready);
        let not_ready =
            "HTTP/1.1 503 Service Unavailable\r\na: b\r\n\r\nstarting\n  recovering logs\n";
        assert_eq!(parse(not_ready), State::NotReady("starting recovering logs".to_owned()));
        assert_eq!(parse(""), State::Silent);
    }
}
