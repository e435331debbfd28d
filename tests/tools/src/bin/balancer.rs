//! `balancer PORT LOG CERTIFICATE KEY REGION...` runs the test load balancer for external clients such as Docker.
//!
//! It listens on a loopback port and distributes requests round-robin until it is killed. Each request appends a line
//! to the log: region, method, path with query, and status. Both sides use TLS with the regions' certificate.

use std::fs::File;
use std::io::Write;
use std::process::ExitCode;
use std::sync::{Mutex, PoisonError};

use tests::balancer::{Balancer, TlsSettings};

const USAGE: &str = "usage: balancer PORT LOG CERTIFICATE KEY HOST:PORT...";

#[tokio::main]
async fn main() -> ExitCode {
    let mut arguments = std::env::args().skip(1);
    let port = arguments.next().and_then(|port| port.parse().ok());
    let (Some(port), Some(log), [certificate, key, regions @ ..]) =
        (port, arguments.next(), &arguments.collect::<Vec<_>>()[..])
    else {
        eprintln!("{USAGE}");
        return ExitCode::from(64);
    };
    let file = match File::options().create(true).append(true).open(&log) {
        Ok(file) => Mutex::new(file),
        Err(error) => {
            eprintln!("error: cannot open {log}: {error}");
            return ExitCode::from(74);
        }
    };
    let log_request = move |region: &str, method: &http::Method, uri: &http::Uri, status: http::StatusCode| {
        let line = format!("{region} {method} {uri} {}\n", status.as_u16());
        let mut file = file.lock().unwrap_or_else(PoisonError::into_inner);
        file.write_all(line.as_bytes()).expect("the log is writable");
    };
    let (Ok(chain), Ok(secret)) = (std::fs::read_to_string(certificate), std::fs::read_to_string(key)) else {
        eprintln!("error: cannot read {certificate} or {key}");
        return ExitCode::from(74);
    };
    let tls_settings = TlsSettings::from_pem(&chain, &secret);
    let balancer = Balancer::listen_on(port, regions.to_vec(), Box::new(log_request), tls_settings).await;
    println!("{}", balancer.address());
    std::future::pending().await
}
