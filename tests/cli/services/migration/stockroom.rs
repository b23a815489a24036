//! The protected resource: a stock counter that rejects stale fencing tokens, and checks the sellers.
//!
//! A sale is two requests on a loopback connection, each `VERB PID FENCE DEADLINE STOCK`. `read`
//! returns the stock, and `write` stores it. A request is *valid* if it arrives before the deadline of
//! the seller's guard.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use lockkit::BootInstant;
use rustix::process::{Pid, Signal, kill_process};

use crate::sandbox::wait_until;

const INITIAL_STOCK: u64 = 10_000_000;

#[derive(Debug, Default)]
pub(super) struct Ledger {
    stock: u64,
    highest_fence: u64,
    /// The fencing token of the last valid `read`.
    last_grant: u64,
    /// The connection and deadline of the sale in progress.
    open_sale: Option<(usize, u64)>,
    /// The process to stop between its next `read` and `write`.
    pub(super) pause_next: Option<Pid>,
    pub(super) sales: HashMap<u64, u64>,
    pub(super) overlaps: u64,
    pub(super) tokens_out_of_order: u64,
    pub(super) valid_rejected: u64,
    pub(super) stale_rejected: u64,
}

impl Ledger {
    /// The sales that did not reduce the stock.
    pub(super) fn oversold(&self) -> u64 {
        self.total_sales() - (INITIAL_STOCK - self.stock)
    }

    pub(super) fn total_sales(&self) -> u64 {
        self.sales.values().sum()
    }

    fn handle(&mut self, connection: usize, line: &str) -> Option<u64> {
        let (verb, numbers) = line.split_once(' ').unwrap();
        let numbers: Vec<u64> = numbers.split(' ').map(|n| n.parse().unwrap()).collect();
        let [pid, fence, deadline, stock] = numbers.try_into().unwrap();
        let now = BootInstant::now().as_nanos();
        let is_read = verb == "read";
        let is_valid = now < deadline;
        self.open_sale.take_if(|(open, _)| *open == connection);
        if is_read && is_valid {
            self.overlaps += u64::from(self.open_sale.is_some_and(|(_, until)| now < until));
            self.tokens_out_of_order += u64::from(fence <= self.last_grant);
            self.last_grant = fence;
            self.open_sale = Some((connection, deadline));
        }
        if fence < self.highest_fence {
            *if is_valid { &mut self.valid_rejected } else { &mut self.stale_rejected } += 1;
            return None;
        }
        self.highest_fence = fence;
        if !is_read {
            self.stock = stock;
            *self.sales.entry(pid).or_default() += 1;
        } else if let Some(seller) = self.pause_next.take_if(|seller| number(*seller) == pid) {
            kill_process(seller, Signal::STOP).unwrap();
            // Until one thread has handled the signal, another could still complete the sale.
            let stat = || std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
            wait_until("the seller stops", || stat().contains(") T "));
        }
        Some(self.stock)
    }
}

pub(super) fn number(pid: Pid) -> u64 {
    pid.as_raw_nonzero().get().unsigned_abs().into()
}

/// Serves until the test process exits.
pub(super) fn start() -> (SocketAddr, Arc<Mutex<Ledger>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let ledger = Arc::new(Mutex::new(Ledger { stock: INITIAL_STOCK, ..Ledger::default() }));
    let shared = Arc::clone(&ledger);
    std::thread::spawn(move || {
        for (connection, stream) in listener.incoming().enumerate() {
            let ledger = Arc::clone(&shared);
            std::thread::spawn(move || serve(connection, &stream.unwrap(), &ledger));
        }
    });
    (address, ledger)
}

fn serve(connection: usize, mut stream: &TcpStream, ledger: &Mutex<Ledger>) {
    for line in BufReader::new(stream).lines().map_while(Result::ok) {
        let stock = ledger.lock().unwrap().handle(connection, &line);
        let response = stock.map_or("rejected\n".to_owned(), |stock| format!("{stock}\n"));
        if stream.write_all(response.as_bytes()).is_err() {
            return;
        }
    }
}
