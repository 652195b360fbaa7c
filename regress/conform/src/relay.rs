// Copyright (c) 2026 The dfsd authors
//
// Permission to use, copy, modify, and distribute this software for any
// purpose with or without fee is hereby granted, provided that the above
// copyright notice and this permission notice appear in all copies.
//
// THE SOFTWARE IS PROVIDED "AS IS" AND THE AUTHOR DISCLAIMS ALL WARRANTIES
// WITH REGARD TO THIS SOFTWARE INCLUDING ALL IMPLIED WARRANTIES OF
// MERCHANTABILITY AND FITNESS. IN NO EVENT SHALL THE AUTHOR BE LIABLE FOR
// ANY SPECIAL, DIRECT, INDIRECT, OR CONSEQUENTIAL DAMAGES OR ANY DAMAGES
// WHATSOEVER RESULTING FROM LOSS OF USE, DATA OR PROFITS, WHETHER IN AN
// ACTION OF CONTRACT, NEGLIGENCE OR OTHER TORTIOUS ACTION, ARISING OUT OF
// OR IN CONNECTION WITH THE USE OR PERFORMANCE OF THIS SOFTWARE.

//! A TCP relay that delays traffic, for systems without network namespaces.

use crate::fault::{During, Fault, Result};
use crate::options::{number, usage};
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::process::ExitCode;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

const CHUNK_BYTES: usize = 64 << 10;
const CHUNKS_IN_FLIGHT: usize = 1024;

/// Prints "ready" once it listens, and runs until it is killed.
pub fn main(args: &[String]) -> Result<ExitCode> {
    if args.len() < 3 || args.len() % 2 != 1 {
        return Err(usage("relay: needs a time and pairs of addresses"));
    }
    let delay = Duration::from_millis(number(&args[0])? as u64) / 2;
    for pair in args[1..].chunks(2) {
        let from = address(&pair[0])?;
        let to = address(&pair[1])?;
        let listener = TcpListener::bind(from).during(format_args!("listen on {from}"))?;
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                // The client of a stopped node sees its connection close.
                let _ = connect(client, to, delay);
            }
        });
    }
    println!("ready");
    loop {
        thread::park();
    }
}

fn address(text: &str) -> Result<SocketAddr> {
    text.parse()
        .map_err(|_| Fault::new(format!("{text}: not an address:port")))
}

fn connect(client: TcpStream, to: SocketAddr, delay: Duration) -> io::Result<()> {
    let client = Arc::new(client);
    let server = Arc::new(TcpStream::connect(to)?);
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    forward(client.clone(), server.clone(), delay);
    forward(server, client, delay);
    Ok(())
}

/// Reads and writes in separate threads, so that the delay does not limit the throughput.
fn forward(from: Arc<TcpStream>, to: Arc<TcpStream>, delay: Duration) {
    let (sender, receiver) = mpsc::sync_channel(CHUNKS_IN_FLIGHT);
    thread::spawn(move || {
        let mut buffer = vec![0; CHUNK_BYTES];
        while let Ok(len @ 1..) = (&*from).read(&mut buffer) {
            if sender
                .send((Instant::now() + delay, buffer[..len].to_vec()))
                .is_err()
            {
                break;
            }
        }
    });
    thread::spawn(move || {
        for (due, chunk) in receiver {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            if (&*to).write_all(&chunk).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Both);
    });
}
