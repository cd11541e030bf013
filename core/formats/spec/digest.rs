//! The run digest, which nodes report in place of a spec. It is a hash of stored bytes, so that nodes of all releases
//! compute the same one, and an upgrade restarts nothing.

use quorate_model::spec::ServiceSpec;
use xxhash_rust::xxh3::xxh3_64;

use super::OMITTED_START_PERIOD;
use crate::stored::Stored;

pub trait RunDigest {
    /// Equal for specs that run the same.
    fn run_digest(&self) -> u64;

    /// True if an instance would run the same with either spec.
    fn has_same_instance_spec(&self, other: &Self) -> bool;

    /// The spec that a node starts, with these variables added. The result keeps the digest of this spec.
    #[must_use]
    fn with_variables(&self, variables: impl IntoIterator<Item = (String, String)>) -> Self;

    /// The spec that a node starts, with these numbers for its automatic ports. The result keeps the digest of this spec.
    #[must_use]
    fn with_ports(&self, drawn: &[u16]) -> Self;
}

/// The part of a spec that its digest covers. The two ways to store one start period count as the same.
fn digested_part(spec: &ServiceSpec) -> ServiceSpec {
    let mut part = spec.instance_part();
    if let Some(check) = &mut part.health.check {
        check.start_period.take_if(|period| *period == OMITTED_START_PERIOD);
    }
    part
}

impl RunDigest for ServiceSpec {
    fn run_digest(&self) -> u64 {
        if let Some(digest) = self.run.source_digest {
            return digest;
        }
        // Encoding plain data into memory cannot fail; 0 would match nothing else.
        postcard::to_vec(&Stored(&digested_part(self))).map_or(0, |bytes| xxh3_64(&bytes))
    }

    fn has_same_instance_spec(&self, other: &Self) -> bool {
        digested_part(self) == digested_part(other)
    }

    fn with_variables(&self, variables: impl IntoIterator<Item = (String, String)>) -> Self {
        let mut spec = self.clone();
        spec.run.source_digest = Some(self.run_digest());
        spec.job = None;
        if let Some(environment) = spec.workload.environment_mut() {
            environment.extend(variables);
        }
        spec
    }

    fn with_ports(&self, drawn: &[u16]) -> Self {
        self.with_variables([]).resolve_ports(drawn)
    }
}
