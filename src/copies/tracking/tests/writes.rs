//! Changes files in every way that a service can.
#![expect(unsafe_code, reason = "the tests write through mmap and asynchronous IO, as services do")]

use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rustix::fs::{FallocateFlags, copy_file_range, fallocate};

use crate::tracking::pages::{aligned, set_direct};

/// This file keeps its name and length, and stays mapped.
pub(super) const STEADY: &str = "steady";
const NAMES: [&str; 3] = [STEADY, "one", "other"];
const LENGTH: u64 = 5 << 19;
const SECTION: u64 = 4_096;

pub(super) struct DrawnWriter {
    folder: PathBuf,
    random: StdRng,
    buffer: Vec<u8>,
    mapping: *mut libc::c_void,
    aio_context: libc::c_ulong,
}

fn open(path: &Path) -> File {
    File::options().read(true).write(true).create(true).truncate(false).open(path).unwrap()
}

impl DrawnWriter {
    pub(super) fn new(folder: &Path, seed: u64) -> Self {
        for name in NAMES {
            fs::write(folder.join(name), vec![1; LENGTH as usize]).unwrap();
        }
        let steady = open(&folder.join(STEADY));
        let mut aio_context = 0;
        // SAFETY: the kernel chooses the address, and writes one number into the context.
        let mapping = unsafe {
            assert_eq!(libc::syscall(libc::SYS_io_setup, 8, &raw mut aio_context), 0);
            libc::mmap(
                std::ptr::null_mut(),
                LENGTH as usize,
                libc::PROT_WRITE,
                libc::MAP_SHARED,
                steady.as_raw_fd(),
                0,
            )
        };
        assert_ne!(mapping, libc::MAP_FAILED);
        Self {
            folder: folder.to_owned(),
            random: StdRng::seed_from_u64(seed),
            buffer: Vec::new(),
            mapping,
            aio_context,
        }
    }

    pub(super) fn change_something(&mut self) {
        let random = &mut self.random;
        let [name, second] = [(); 2].map(|()| NAMES[random.random_range(0..NAMES.len())]);
        let file = open(&self.folder.join(name));
        let most = if random.random_bool(0.03) { LENGTH / 2 } else { 40_000 };
        let count: u64 = random.random_range(1..most);
        let whole_count = count.next_multiple_of(SECTION);
        let at: u64 = random.random_range(0..LENGTH - whole_count);
        let places: [u64; 4] =
            [(); 4].map(|()| random.random_range(0..(LENGTH - whole_count) / SECTION) * SECTION);
        let bytes = aligned(&mut self.buffer, whole_count as usize);
        bytes.fill(random.random());
        let is_inside = places[0] + whole_count < file.metadata().unwrap().len();
        match random.random_range(0..60) {
            0..8 => {
                set_direct(&file, true).unwrap();
                file.write_all_at(bytes, places[0]).unwrap();
            }
            8..14 => write_asynchronously(self.aio_context, &file, bytes, places),
            // SAFETY: the range lies within the mapping, whose file never shrinks.
            14..22 => unsafe {
                self.mapping.cast::<u8>().add(at as usize).write_bytes(bytes[0], count as usize);
            },
            22..26 => {
                fallocate(&file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, at, count).unwrap();
            }
            26..28 => fallocate(&file, FallocateFlags::ZERO_RANGE, at, count).unwrap(),
            28..30 => fallocate(&file, FallocateFlags::empty(), at, count).unwrap(),
            30..33 if name != STEADY => file.set_len(at).unwrap(),
            33 if name != STEADY && is_inside => {
                fallocate(&file, FallocateFlags::COLLAPSE_RANGE, places[0], whole_count).unwrap();
            }
            34 if name != STEADY && is_inside => {
                // A collapse of the same length would give the rest of the file its old sectors back. If that happens
                // during a read, the comparison rightly refuses the copy.
                fallocate(&file, FallocateFlags::INSERT_RANGE, places[0], whole_count + 64 * SECTION)
                    .unwrap();
            }
            35 if name != STEADY && second != STEADY => {
                fs::rename(self.folder.join(name), self.folder.join(second)).unwrap();
            }
            // XFS makes a clone of this.
            36..42 if name != second => {
                let [mut from, mut to, ..] = places;
                copy_file_range(
                    open(&self.folder.join(second)),
                    Some(&mut from),
                    &file,
                    Some(&mut to),
                    bytes.len(),
                )
                .unwrap();
            }
            42 => file.sync_data().unwrap(),
            _ => file.write_all_at(&bytes[..count as usize], at).unwrap(),
        }
    }
}

fn write_asynchronously(context: libc::c_ulong, file: &File, bytes: &[u8], places: [u64; 4]) {
    const WRITE: u64 = 1;
    set_direct(file, true).unwrap();
    let command = WRITE | (file.as_raw_fd() as u64) << 32;
    let requests = places.map(|at| [0, 0, command, bytes.as_ptr() as u64, bytes.len() as u64, at, 0, 0]);
    let mut events = [[0_u64; 4]; 4];
    // SAFETY: the arrays have the layouts of `iocb` and `io_event`, and outlive the writes.
    unsafe {
        assert_eq!(libc::syscall(libc::SYS_io_submit, context, 4_i64, requests.each_ref().as_ptr()), 4);
        assert_eq!(
            libc::syscall(libc::SYS_io_getevents, context, 4_i64, 4_i64, events.as_mut_ptr(), 0_i64),
            4
        );
    }
    assert_eq!(events.map(|event| event[2]), [bytes.len() as u64; 4]);
}

impl Drop for DrawnWriter {
    fn drop(&mut self) {
        // SAFETY: `new` has made both, and nothing uses them afterwards.
        unsafe {
            libc::munmap(self.mapping, LENGTH as usize);
            libc::syscall(libc::SYS_io_destroy, self.aio_context);
        }
    }
}
