//! Writes and reads the attributes of netlink messages, and runs the firewall's programs.

use std::time::Duration;

use anyhow::{Context, ensure};
use netlink_packet_core::NlasIterator;
use quorate_host::subprocess::{ProgramCall, find_program, run_program};

const TOOL_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_OUTPUT_BYTES: usize = 16 << 20;
const MAX_ERROR_CHARS: usize = 300;
pub(crate) const NESTED: u16 = 1 << 15;
/// `struct nfgenmsg` for IPv4, with which each message to netfilter begins.
pub(crate) const NETFILTER_HEADER: [u8; 4] = [libc::AF_INET as u8, 0, 0, 0];

pub(crate) fn push_attribute(message: &mut Vec<u8>, kind: u16, value: &[u8]) {
    message.extend((value.len() as u16 + 4).to_ne_bytes());
    message.extend(kind.to_ne_bytes());
    message.extend(value);
    message.resize(message.len().next_multiple_of(4), 0);
}

/// Follows a path of nested attributes.
pub(crate) fn find_attribute<'a>(mut attributes: &'a [u8], path: &[u16]) -> Option<&'a [u8]> {
    for kind in path {
        attributes =
            NlasIterator::new(attributes).ok()?.find(|attribute| attribute.kind_bare() == *kind)?.value();
    }
    Some(attributes)
}

pub(crate) fn read_attribute<const N: usize>(attributes: &[u8], path: &[u16]) -> Option<[u8; N]> {
    read_bytes(find_attribute(attributes, path)?, 0)
}

pub(crate) fn read_bytes<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

pub(crate) async fn run_tool(name: &str, arguments: &[&str], input: String) -> anyhow::Result<String> {
    run_tool_within(TOOL_TIMEOUT, name, arguments, input).await
}

pub(crate) async fn run_tool_within(
    limit: Duration,
    name: &str,
    arguments: &[&str],
    input: String,
) -> anyhow::Result<String> {
    let program = find_program(name).with_context(|| format!("{name} is not installed"))?;
    let call = ProgramCall {
        input,
        max_output_bytes: MAX_OUTPUT_BYTES,
        ..ProgramCall::new(program).args(arguments)
    };
    let output = run_program(call, limit).await?;
    ensure!(output.status.success(), "{name}: {:.MAX_ERROR_CHARS$}", output.describe_output());
    Ok(output.stdout)
}
