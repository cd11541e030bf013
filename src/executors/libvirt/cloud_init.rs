//! Builds the volume from which cloud-init's NoCloud source reads: an ISO 9660 image with the label `CIDATA`. It has a
//! few files in one folder, so hosts need no program for it. The same spec gives the same bytes on every node, which
//! lets a live migration leave the volume out.

use quorate_model::ids::SlotId;
use quorate_model::spec::ServiceSpec;
use xxhash_rust::xxh3::xxh3_64;

const SECTOR_BYTES: usize = 2_048;
const DESCRIPTOR_SECTOR: u32 = 16;
const LITTLE_TABLE_SECTOR: u32 = 18;
const BIG_TABLE_SECTOR: u32 = 19;
const ROOT_SECTOR: u32 = 20;
/// Programs that identify file systems read beyond the end of so few files.
const MIN_SECTORS: usize = 256;

/// The volume of an instance, if its service has data for cloud-init.
pub(super) fn build_seed(slot: &SlotId, spec: &ServiceSpec) -> Option<Vec<u8>> {
    let options = spec.machine.as_ref()?;
    if options.user_data.is_none() && options.network_config.is_none() {
        return None;
    }
    let user_data = options.user_data.as_deref().unwrap_or_default();
    let network = options.network_config.as_deref();
    let host = slot.to_string().replace(|letter: char| !letter.is_ascii_alphanumeric(), "-");
    // cloud-init applies its data once for each id, so the id changes with the data and with nothing else.
    let digest = xxh3_64(format!("{user_data}\0{}", network.unwrap_or_default()).as_bytes());
    let meta_data = format!("instance-id: \"{host}-{digest:016x}\"\nlocal-hostname: \"{host}\"\n");
    // Linux shows these names in lower case and without their endings.
    let mut files = vec![("META-DATA.;1", meta_data.as_str())];
    files.extend(network.map(|text| ("NETWORK-CONFIG.;1", text)));
    files.push(("USER-DATA.;1", user_data));
    Some(build_volume(&files))
}

fn build_volume(files: &[(&str, &str)]) -> Vec<u8> {
    let mut image = vec![0; (ROOT_SECTOR as usize + 1) * SECTOR_BYTES];
    let root = build_entry("\0", ROOT_SECTOR, SECTOR_BYTES);
    let mut listing = [root.clone(), build_entry("\x01", ROOT_SECTOR, SECTOR_BYTES)].concat();
    for (name, text) in files {
        listing.extend(build_entry(name, (image.len() / SECTOR_BYTES) as u32, text.len()));
        image.extend(text.as_bytes());
        image.resize(image.len().next_multiple_of(SECTOR_BYTES), 0);
    }
    let sectors = (image.len() / SECTOR_BYTES).max(MIN_SECTORS);
    image.resize(sectors * SECTOR_BYTES, 0);
    let mut put = |sector: u32, at: usize, bytes: &[u8]| {
        image[sector as usize * SECTOR_BYTES + at..][..bytes.len()].copy_from_slice(bytes);
    };
    put(DESCRIPTOR_SECTOR, 0, b"\x01CD001\x01");
    put(DESCRIPTOR_SECTOR, 8, format!("{:32}{:32}", "", "CIDATA").as_bytes());
    put(DESCRIPTOR_SECTOR, 80, &encode_both_ways(sectors as u32));
    // This is volume 1 of 1, with sectors of 2,048 bytes.
    put(DESCRIPTOR_SECTOR, 120, &[1, 0, 0, 1, 1, 0, 0, 1, 0, 8, 8, 0]);
    // The tables of paths have one row of ten bytes, for the root.
    put(DESCRIPTOR_SECTOR, 132, &encode_both_ways(10));
    put(DESCRIPTOR_SECTOR, 140, &LITTLE_TABLE_SECTOR.to_le_bytes());
    put(DESCRIPTOR_SECTOR, 148, &BIG_TABLE_SECTOR.to_be_bytes());
    put(LITTLE_TABLE_SECTOR, 0, &[1, 0, ROOT_SECTOR as u8, 0, 0, 0, 1, 0]);
    put(BIG_TABLE_SECTOR, 0, &[1, 0, 0, 0, 0, ROOT_SECTOR as u8, 0, 1]);
    put(DESCRIPTOR_SECTOR, 156, &root);
    // The names of the makers are blank, the four dates are unset, and the structure has version 1.
    put(DESCRIPTOR_SECTOR, 190, format!("{:623}{}\x01", "", "0000000000000000\0".repeat(4)).as_bytes());
    put(DESCRIPTOR_SECTOR + 1, 0, b"\xffCD001\x01");
    put(ROOT_SECTOR, 0, &listing);
    image
}

fn encode_both_ways(number: u32) -> Vec<u8> {
    [number.to_le_bytes(), number.to_be_bytes()].concat()
}

fn build_entry(name: &str, sector: u32, bytes: usize) -> Vec<u8> {
    const FIRST_DAY_OF_1970: [u8; 7] = [70, 1, 1, 0, 0, 0, 0];
    const IS_FOLDER: u8 = 2;
    let mut entry = vec![0, 0];
    entry.extend(encode_both_ways(sector));
    entry.extend(encode_both_ways(bytes as u32));
    entry.extend(FIRST_DAY_OF_1970);
    entry.push(if sector == ROOT_SECTOR { IS_FOLDER } else { 0 });
    // The entry is not interleaved, and lies on volume 1.
    entry.extend([0, 0, 1, 0, 0, 1, name.len() as u8]);
    entry.extend(name.as_bytes());
    entry.resize(entry.len().next_multiple_of(2), 0);
    entry[0] = entry.len() as u8;
    entry
}
