//! Lets translated connections pass the iptables rules of ufw and Docker. A packet has to pass every table, so accepting
//! it in our own would not help.

use quorate_host::subprocess::find_program;
use quorate_model::names::AddressRange;

use crate::messages::run_tool;

const MARK: &str = "-m comment --comment quorate-names";
/// Docker puts its own rules first in FORWARD, and only DOCKER-USER comes before them.
const CHAINS: [&str; 3] = ["INPUT", "FORWARD", "DOCKER-USER"];

/// Returns the arguments of each call that is needed, given the output of `iptables -S`.
fn list_changes(listing: &str, range: Option<AddressRange>) -> Vec<String> {
    let mut changes = Vec::new();
    for chain in CHAINS {
        let prefix = format!("-A {chain} ");
        let rules = listing.lines().filter_map(|line| line.strip_prefix(prefix.as_str()));
        let (own, others): (Vec<&str>, Vec<&str>) = rules.partition(|rule| rule.contains(MARK));
        let signs_of_use = [format!("-P {chain} DROP"), format!("-N {chain}")];
        let is_used =
            !others.is_empty() || listing.lines().any(|line| signs_of_use.iter().any(|sign| sign == line));
        let wanted = range
            .filter(|_| is_used)
            .map(|range| format!("-m conntrack --ctstate DNAT --ctorigdst {range} {MARK} -j ACCEPT"));
        if own != Vec::from_iter(wanted.as_deref()) {
            changes.extend(own.iter().map(|rule| format!("-D {chain} {rule}")));
            changes.extend(wanted.map(|rule| format!("-I {chain} {rule}")));
        }
    }
    changes
}

/// Without a range, removes the rules. Returns what `iptables -S` printed before.
pub(crate) async fn admit_range(range: Option<AddressRange>) -> anyhow::Result<String> {
    if find_program("iptables").is_none() {
        return Ok(String::new());
    }
    let listing = run_tool("iptables", &["-w", "1", "-S"], String::new()).await?;
    for change in list_changes(&listing, range) {
        let arguments: Vec<&str> = ["-w", "1"].into_iter().chain(change.split(' ')).collect();
        run_tool("iptables", &arguments, String::new()).await?;
    }
    Ok(listing)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_chains_in_use_get_a_rule_and_only_that_rule_is_removed() {
        let range = "10.9.0.0/16".parse().ok();
        let before = "-P INPUT DROP\n-P FORWARD ACCEPT\n-A INPUT -i lo -j ACCEPT\n";
        let added = list_changes(before, range);
        assert!(added.len() == 1 && added[0].starts_with("-I INPUT "), "{added:?}");
        let after = format!("{before}{}\n", added[0].replace("-I", "-A"));
        assert!(list_changes(&after, range).is_empty());
        assert_eq!(list_changes(&after, None), [added[0].replace("-I", "-D")]);
    }
}
