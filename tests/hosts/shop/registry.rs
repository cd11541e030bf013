//! A registry in the lab, and a second port on which it sends slowly.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command};
use std::time::Duration;

use quorate_rig::parts::require;
use quorate_rig::servers::spawn_server_by;
use quorate_rig::wait::await_some;

use crate::hosts::fleet::Fleet;

pub const FAST: &str = "10.61.1.4:5000";
pub const SLOW: &str = "10.61.1.4:5001";
pub const SLOW_PULL: Duration = Duration::from_secs(50);
/// The worker's image is a compressed busybox of a little over a megabyte, and so takes [`SLOW_PULL`].
const BYTES_PER_SECOND: f64 = 20_000.0;
const PLACE: usize = 3;
const PROGRAM: &str = "/usr/bin/docker-registry";

pub struct ShopRegistry(Child);

impl ShopRegistry {
    pub fn start(fleet: &Fleet) -> Self {
        require("registry", Path::new(PROGRAM).exists());
        let storage = fleet.shared("registry");
        let config = format!(
            "version: 0.1\nstorage: {{filesystem: {{rootdirectory: {}}}}}\nhttp: {{addr: '{FAST}'}}\n",
            storage.display()
        );
        fleet.share("registry.yaml", &config);
        let mut command = Command::new(PROGRAM);
        command.arg("serve").arg(fleet.shared("registry.yaml"));
        let registry =
            Self(spawn_server_by("the registry", &mut command, |it| fleet.lab.within(PLACE, || it.spawn())));
        await_some("the registry listens", || {
            fleet.lab.within(PLACE, || TcpStream::connect(FAST)).map_err(|error| error.to_string())
        });
        let listener = fleet.lab.within(PLACE, || TcpListener::bind(SLOW)).unwrap();
        let enter = fleet.lab.mover(PLACE);
        // The thread ends with the test's process.
        std::thread::spawn(move || {
            enter();
            for client in listener.incoming().flatten() {
                std::thread::spawn(move || relay_slowly(&client));
            }
        });
        registry
    }
}

fn relay_slowly(mut client: &TcpStream) -> io::Result<()> {
    let mut registry = TcpStream::connect(FAST)?;
    let (mut from, mut to) = (client.try_clone()?, registry.try_clone()?);
    std::thread::spawn(move || {
        let _either_way = io::copy(&mut from, &mut to);
        to.shutdown(Shutdown::Both)
    });
    let mut piece = [0; 4_096];
    loop {
        let length = registry.read(&mut piece)?;
        if length == 0 {
            return client.shutdown(Shutdown::Both);
        }
        client.write_all(&piece[..length])?;
        std::thread::sleep(Duration::from_secs_f64(length as f64 / BYTES_PER_SECOND));
    }
}

impl Drop for ShopRegistry {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
