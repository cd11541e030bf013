//! A client that keeps placing numbered orders, and remembers when the shop confirmed each.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use quorate_rig::wait::await_within;

use super::PATIENCE;
use crate::partition::lab::Lab;

const PLACE: usize = 4;
const PAUSE: Duration = Duration::from_millis(300);
const TIMEOUT: Duration = Duration::from_secs(5);

/// A query, and where its answer goes.
type ShopQuestion = (&'static str, Sender<Result<String, String>>);

struct OrderBook {
    shop: Ipv4Addr,
    confirmed: Vec<(u32, Instant)>,
}

/// Its thread ends when it is dropped.
pub struct Customer {
    book: Arc<Mutex<OrderBook>>,
    questions: Sender<ShopQuestion>,
}

/// The shop ends every answer that has succeeded with `ok`.
fn request(shop: Ipv4Addr, query: &str) -> Result<String, String> {
    let fetch = || {
        let mut stream = TcpStream::connect_timeout(&(shop, 8080).into(), TIMEOUT)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.write_all(format!("GET /cgi-bin/shop?{query} HTTP/1.0\r\n\r\n").as_bytes())?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        io::Result::Ok(answer)
    };
    let answer = fetch().map_err(|error| error.to_string())?;
    let body = answer.split_once("\r\n\r\n").and_then(|(_, body)| body.strip_suffix("ok\n"));
    body.map(str::to_owned).ok_or_else(|| answer.clone())
}

impl Customer {
    pub fn start(lab: &Lab, shop: Ipv4Addr) -> Self {
        let book = Arc::new(Mutex::new(OrderBook { shop, confirmed: Vec::new() }));
        let (questions, asked) = mpsc::channel::<ShopQuestion>();
        let (enter, own) = (lab.mover(PLACE), book.clone());
        std::thread::spawn(move || {
            enter();
            for number in 1..u32::MAX {
                let question = asked.recv_timeout(PAUSE);
                let shop = own.lock().unwrap().shop;
                match question {
                    Ok((query, answer)) => drop(answer.send(request(shop, query))),
                    Err(RecvTimeoutError::Disconnected) => return,
                    Err(RecvTimeoutError::Timeout) => {
                        if request(shop, &number.to_string()).is_ok() {
                            own.lock().unwrap().confirmed.push((number, Instant::now()));
                        }
                    }
                }
            }
        });
        Self { book, questions }
    }

    pub fn turn_to(&self, shop: Ipv4Addr) {
        self.book.lock().unwrap().shop = shop;
    }

    /// Waits until so many further orders are confirmed.
    #[track_caller]
    pub fn await_orders(&self, more: usize) {
        let count = || self.book.lock().unwrap().confirmed.len();
        let wanted = count() + more;
        await_within(PATIENCE, "the shop confirms orders", || {
            if count() >= wanted { Ok(()) } else { Err(format!("{} of {wanted}", count())) }
        });
    }

    #[track_caller]
    pub fn ask(&self, query: &'static str) -> String {
        await_within(PATIENCE, query, || {
            let (sender, answer) = mpsc::channel();
            self.questions.send((query, sender)).unwrap();
            answer.recv().unwrap()
        })
    }

    /// The confirmed orders that lack their row in the database, or their file in the shared volume.
    pub fn list_lost(&self) -> Vec<(u32, Instant)> {
        let mut confirmed = self.book.lock().unwrap().confirmed.clone();
        let [rows, files] = ["rows", "files"].map(|query| {
            BTreeSet::from_iter(self.ask(query).lines().map(|line| line.parse::<u32>().unwrap()))
        });
        confirmed.retain(|(number, _)| !rows.contains(number) || !files.contains(number));
        confirmed
    }
}
