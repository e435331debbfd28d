//! Obtains a login code: from a browser's redirect to a loopback port (RFC 8252), or pasted by the user.

use std::io::{self, BufRead as _, Read as _};
use std::net::Ipv4Addr;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use domain::query::Query;
use futures_util::StreamExt as _;
use rustix::termios::{self, LocalModes, OptionalActions};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_stream::wrappers::TcpListenerStream;

use crate::failure::{Failure, Result};

const LOGIN_TIMEOUT: Duration = Duration::from_mins(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Browsers open spare connections and leave them idle.
const CONNECTIONS_MAX: usize = 32;
const INPUT_BYTES_MAX: u64 = 128 * 1024;
const RETRY: &str = "run the command again";

/// Sends the user to the login page at `url`, and waits for the code.
pub(crate) async fn obtain_code(url: &str, may_open_browser: bool) -> Result<String> {
    let state = credentials::Pkce::generate().verifier;
    let url = format!("{url}&state={state}");
    if may_open_browser && let Some(browser) = find_browser() {
        match open(&browser, &url).await {
            Ok(listener) => return wait_for_redirect(listener, &state).await,
            Err(error) => Failure::new(format!("cannot start {browser}: {error}"), "open the address yourself").warn(),
        }
    }
    eprint!("Open this address in a browser on any machine:\n\n  {url}\n\nThen paste the code that it shows: ");
    let code = read_pasted_line().map_err(|error| Failure::new(format!("cannot read the code: {error}"), RETRY))?;
    eprintln!();
    match code.trim() {
        "" => Err(Failure::new("no code was entered", "run the command in a terminal, and paste the code")),
        code => Ok(code.to_owned()),
    }
}

fn find_browser() -> Option<String> {
    let variable = |name| std::env::var(name).ok().filter(|value| !value.trim().is_empty());
    variable("BROWSER").or_else(|| {
        if cfg!(target_os = "macos") {
            variable("SSH_CONNECTION").is_none().then(|| "open".to_owned())
        } else {
            variable("DISPLAY").or_else(|| variable("WAYLAND_DISPLAY")).map(|_| "xdg-open".to_owned())
        }
    })
}

async fn open(browser: &str, url: &str) -> io::Result<TcpListener> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let url = format!("{url}&port={}", listener.local_addr()?.port());
    let (program, options) = browser.split_once(' ').filter(|_| !Path::new(browser).exists()).unwrap_or((browser, ""));
    let mut command = Command::new(program);
    command.args(options.split_whitespace().filter(|option| *option != "%s")).arg(&url).process_group(0);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    eprintln!("Continue in your browser. If it does not open, go to:\n\n  {url}\n");
    eprintln!("To use a browser on another machine, press Ctrl-C and add --no-browser.");
    Ok(listener)
}

async fn wait_for_redirect(listener: TcpListener, state: &str) -> Result<String> {
    let serve =
        |stream: io::Result<_>| async move { timeout(REQUEST_TIMEOUT, answer(stream.ok()?, state)).await.ok()? };
    let requests = TcpListenerStream::new(listener).map(serve).buffer_unordered(CONNECTIONS_MAX);
    let result = timeout(LOGIN_TIMEOUT, requests.filter_map(std::future::ready).next()).await;
    result.ok().flatten().ok_or_else(|| Failure::new("the login was not completed within 10 minutes", RETRY))?
}

/// Returns `None` for any request other than this login's redirect.
async fn answer(mut stream: TcpStream, state: &str) -> Option<Result<String>> {
    let mut lines = BufReader::new((&mut stream).take(INPUT_BYTES_MAX)).split(b'\n');
    let result = parse_redirect(&String::from_utf8_lossy(&lines.next_segment().await.ok()??), state);
    // Closing a connection with unread headers would reset it.
    while !lines.next_segment().await.ok()??.trim_ascii().is_empty() {}
    let (status, title, text) = match result {
        Some(Ok(_)) => ("200 OK", "Login approved", "You can close this tab and return to your terminal."),
        Some(Err(_)) => ("200 OK", "Login failed", "Your terminal shows the reason."),
        None => ("404 Not Found", "Unknown login", "Open the address that your terminal shows."),
    };
    let page = format!(
        "<!doctype html><html lang=en><title>{title} - Longshore</title>\
         <meta name=viewport content='width=device-width'>\
         <style>html{{color-scheme:light dark;font:1rem system-ui;text-align:center;margin-top:25vh}}</style>\
         <main><h1>{title}</h1><p>{text}</p></main></html>"
    );
    let response = format!(
        "HTTP/1.1 {status}\r\nContent-Type: text/html; charset=utf-8\r\nContent-Length: {}\r\n\
         Cache-Control: no-store\r\nConnection: close\r\n\r\n{page}",
        page.len()
    );
    let _tab_closed = stream.write_all(response.as_bytes()).await;
    result
}

fn parse_redirect(request_line: &str, state: &str) -> Option<Result<String>> {
    let (query, _version) = request_line.strip_prefix("GET /callback?")?.split_once(' ')?;
    let query = Query::parse(&query.replace('+', "%20"));
    let value = |name| query.all(name).next();
    if value("state") != Some(state) {
        return None;
    }
    Some(value("code").map(str::to_owned).ok_or_else(|| {
        let reason = value("error_description").or(value("error")).unwrap_or("no reason was given");
        Failure::new(format!("the login was refused: {reason}"), RETRY)
    }))
}

/// Turns off the terminal's line editing, which would truncate a long code.
fn read_pasted_line() -> io::Result<String> {
    let stdin = io::stdin();
    let original = termios::tcgetattr(&stdin).ok();
    if let Some(mut unbuffered) = original.clone() {
        unbuffered.local_modes.remove(LocalModes::ICANON);
        termios::tcsetattr(&stdin, OptionalActions::Now, &unbuffered)?;
    }
    let mut line = String::new();
    let result = stdin.lock().take(INPUT_BYTES_MAX).read_line(&mut line);
    if let Some(original) = original {
        termios::tcsetattr(&stdin, OptionalActions::Now, &original)?;
    }
    result.map(|_| line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn idle_and_unrelated_connections_do_not_end_the_login() {
        // A blocking task keeps the paused clock from advancing while the test waits for its sockets.
        let (_running, finished) = std::sync::mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || finished.recv_timeout(Duration::from_mins(5)));
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let browser = async {
            let _idle = TcpStream::connect(address).await.unwrap();
            for path in ["/favicon.ico", "/callback?state=other&code=wrong", "/callback?state=ours&code=right"] {
                let mut stream = TcpStream::connect(address).await.unwrap();
                stream.write_all(format!("GET {path} HTTP/1.1\r\n\r\n").as_bytes()).await.unwrap();
                stream.read_to_end(&mut Vec::new()).await.unwrap();
            }
        };
        assert_eq!(tokio::join!(wait_for_redirect(listener, "ours"), browser).0.unwrap(), "right");
    }

    #[test]
    fn reason_for_a_refusal_is_printed_as_text() {
        let line = "GET /callback?state=s&error=access_denied&error_description=not+allowed%1B[2J HTTP/1.1";
        let message = parse_redirect(line, "s").unwrap().unwrap_err().to_string();
        assert!(message.contains(r"not allowed\u{1b}[2J"), "{message}");
    }
}
